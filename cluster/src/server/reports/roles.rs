//! The latest report of every role, kept in the root leader's memory: the levels that processes
//! support (PROTOCOLS 10) and the usage of the metadata devices (PROTOCOLS 8).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use enfilade_meta::api::MetadataClient as _;
use enfilade_meta::api::Result;
use enfilade_meta::api::device::{DeviceStatus, FillLevel};
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::level::Level;
use enfilade_meta::api::roles::{MetaHeartbeat, Role, RoleReport, behind, holders};
use enfilade_meta::api::root::{RootCommand, RootRefusal, RootView};
use enfilade_meta::client::in_process;
use enfilade_placement::EnclosureId;
use parking_lot::{Mutex, MutexGuard};

use crate::server::MetadataService;

/// Heartbeats that a metadata service sends per silence timeout.
const BEATS: u32 = 5;

/// A gateway's entry expires after this much silence, because each gateway start uses a new id.
const FORGET: Duration = Duration::from_secs(600);

/// The latest report of each role.
#[derive(Default)]
pub(crate) struct RoleTracker(Mutex<TermReports>);

#[derive(Default)]
struct TermReports {
    /// The term of these reports, and when it was first observed.
    lead: Option<(u64, Duration)>,
    roles: BTreeMap<Role, LastReport>,
}

struct LastReport {
    at: Duration,
    newest: Level,
    device: Option<DeviceStatus>,
}

impl RoleTracker {
    /// Locks the reports of this term. Reports from an earlier term are stale and are discarded.
    fn heard(&self, (term, now): (u64, Duration)) -> MutexGuard<'_, TermReports> {
        let mut heard = self.0.lock();
        if heard.lead.is_none_or(|(of, _)| of != term) {
            *heard = TermReports {
                lead: Some((term, now)),
                roles: BTreeMap::new(),
            };
        }
        heard
    }

    /// Records a role's heartbeat.
    pub(crate) fn hear(
        &self,
        role: Role,
        newest: Level,
        device: Option<DeviceStatus>,
        (term, now): (u64, Duration),
    ) {
        let mut heard = self.heard((term, now));
        let word = LastReport {
            at: now,
            newest,
            device,
        };
        if heard.roles.insert(role, word).is_none() {
            heard.roles.retain(|role, word| {
                !matches!(role, Role::Gateway(_)) || now.saturating_sub(word.at) < FORGET
            });
        }
    }

    /// Returns all reports, and how long this leader has been collecting them.
    fn reports(&self, (term, now): (u64, Duration)) -> (Vec<RoleReport>, Duration) {
        let heard = self.heard((term, now));
        let report = |(role, word): (&Role, &LastReport)| RoleReport {
            role: *role,
            age: now.saturating_sub(word.at),
            newest: word.newest,
            device: word.device.clone(),
        };
        let since = heard.lead.map_or(now, |(_, since)| since);
        let reports = heard.roles.iter().map(report).collect();
        (reports, now.saturating_sub(since))
    }
}

/// Whether any device that holds replicas is nearly full. `None` if it is too early to rule that
/// out.
fn tight(
    holders: &BTreeSet<EnclosureId>,
    (reports, listened): &(Vec<RoleReport>, Duration),
    silence: Duration,
) -> Option<bool> {
    let devices = reports.iter().filter(|report| report.age <= silence);
    let mut devices = devices.filter_map(|report| match report.role {
        Role::Meta(id) if holders.contains(&id) => report.device.as_ref(),
        _ => None,
    });
    let tight = devices.any(|device| device.room >= FillLevel::Tight);
    (tight || *listened > silence).then_some(tight)
}

impl MetadataService {
    /// Sends this process's heartbeats to the root leader until the service stops.
    pub(crate) async fn tell_roles(self) {
        let client = in_process::client(&self);
        let identity = self.0.peers.identity();
        while self.pause(self.0.settings.keeper.silence / BEATS).await {
            let device = self.0.device.get();
            let beat = MetaHeartbeat {
                cluster: identity.cluster,
                incarnation: identity.incarnation,
                enclosure: self.0.replica,
                device: (device.capacity > 0).then_some(device),
            };
            match self
                .0
                .stop
                .run_until_cancelled(client.meta_beat(beat))
                .await
            {
                Some(Ok(())) => {}
                Some(Err(error)) => tracing::debug!(%error, "failed to send a metadata heartbeat"),
                None => return,
            }
        }
    }

    fn reports(&self) -> Result<(Vec<RoleReport>, Duration)> {
        let (term, now) = (self.check_root_leader()?, self.0.env.clock.now());
        Ok(self.0.roles.reports((term, now)))
    }

    /// Returns the role reports, if this replica leads the root group.
    pub(crate) fn role_reports(&self) -> Result<Vec<RoleReport>> {
        self.reports().map(|(reports, _)| reports)
    }

    /// Returns the command that stops inlining object data when a metadata device is nearly full,
    /// or resumes it when none is (PROTOCOLS 8). `None` if no change is needed.
    pub(crate) fn note_room(&self, view: &RootView) -> Option<RootCommand> {
        let (heard, silence) = (self.reports().ok()?, self.0.settings.keeper.silence);
        let tight = tight(&holders(view), &heard, silence)?;
        (tight != view.tight).then_some(RootCommand::NoteRoom { tight })
    }

    /// Returns a refusal if the command would raise the cluster level before every process supports
    /// it. A refused command is not proposed (PROTOCOLS 10). A new leader is unavailable until it
    /// can have heard from every process.
    pub(crate) fn refuse_level(&self, command: &RootCommand) -> Result<Option<RootRefusal>> {
        let RootCommand::RaiseLevel { to } = command else {
            return Ok(None);
        };
        let (reports, listened) = self.reports()?;
        let silence = self.0.settings.keeper.silence;
        let view = self.local_view()?;
        let too_old = |report: &RoleReport| report.newest < *to && report.age <= silence;
        if listened <= silence && !reports.iter().any(too_old) {
            // Clients retry this error for longer than the wait.
            let left = silence.saturating_sub(listened).as_secs() + 1;
            return Err(MetadataError::Unavailable(format!(
                "the metadata leader changed recently and may lack reports from some gateways; \
                 try again in {left} seconds"
            )));
        }
        let why = behind(&view, &reports, silence, *to);
        let refusal = || {
            RootRefusal::Unfit(format!(
                "not every process supports level {to}: {}",
                why.join("; ")
            ))
        };
        Ok((!why.is_empty()).then(refusal))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use enfilade_placement::GatewayId;

    const fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn device(room: FillLevel) -> Option<DeviceStatus> {
        Some(DeviceStatus {
            room,
            ..DeviceStatus::default()
        })
    }

    /// PROTOCOLS 8.
    #[test]
    fn one_device_that_is_nearly_full_is_enough_and_all_must_have_room_again() {
        let (roles, silence) = (RoleTracker::default(), seconds(15));
        let [one, two, other] = [1, 2, 3].map(EnclosureId::new);
        let holders = BTreeSet::from([one, two]);
        let tight = |now| tight(&holders, &roles.reports((1, now)), silence);
        let hear = |id, room, now| {
            roles.hear(Role::Meta(id), Level::FIRST, device(room), (1, now));
        };
        hear(one, FillLevel::Ample, seconds(100));
        hear(other, FillLevel::Full, seconds(100));
        assert_eq!(tight(seconds(101)), None);
        hear(two, FillLevel::Tight, seconds(101));
        assert_eq!(tight(seconds(101)), Some(true));
        hear(one, FillLevel::Ample, seconds(116));
        hear(two, FillLevel::Ample, seconds(116));
        assert_eq!(tight(seconds(116)), Some(false));
        hear(two, FillLevel::Full, seconds(117));
        // It is gone: others take its place.
        assert_eq!(tight(seconds(133)), Some(false));
    }

    #[test]
    fn gateways_that_are_gone_are_forgotten_and_another_term_begins_anew() {
        let roles = RoleTracker::default();
        for id in 0..100 {
            let role = Role::Gateway(GatewayId::new(id));
            let now = FORGET / 10 * u32::try_from(id).unwrap();
            roles.hear(role, Level::FIRST, None, (1, now));
        }
        let (reports, listened) = roles.reports((1, FORGET * 10));
        assert_eq!((reports.len(), listened), (10, FORGET * 10));
        assert_eq!(
            roles.reports((2, FORGET * 10)),
            (Vec::new(), Duration::ZERO)
        );
    }
}
