//! The state of scheduled backups, for metrics and `status`.

pub mod changes;

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use enfilade_host::plural::duration;
use enfilade_host::transport::Transport;
use enfilade_meta::api::root::RootView;
use enfilade_meta::env::Env;
use enfilade_placement::{Enclosure, EnclosureId};
use enfilade_recovery::Peers;
use enfilade_recovery::holders::{chosen, savers};
use enfilade_recovery::online::Holdings;
use enfilade_recovery::progress::can_be_saved;
pub use enfilade_recovery::reports::Report;
use enfilade_recovery::reports::local_report;
pub(crate) use enfilade_recovery::reports::{Request, local_reports, request_locally};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::api::routes::Admin;
use crate::client::AdminClient;

/// `status` waits this long for the report of another process.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Each enclosure has its own schedule. Its backup counts as current until it is an interval and
/// this much older than the newest.
const LATENESS_SECONDS: u64 = 60;

/// The difference between two clocks that is tolerated.
const SKEW_SECONDS: u64 = 60;

/// The warning for [`Summary::tier_unrecoverable`].
pub const TIER_UNRECOVERABLE: &str = "the backup tier is sealed, and cannot be recovered \
    after a loss of the cluster until you run `enfilade keyring export`";

/// The scheduled metadata backups.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[schema(as = Backups)]
pub struct Summary {
    /// The time between backups; `null` if they are off, or paused by a recovery.
    pub interval_seconds: Option<u64>,
    /// The age of the newest backup.
    pub age_seconds: Option<u64>,
    /// The enclosures that take backups and hold one as recent as the schedule allows.
    pub enclosures: Vec<u32>,
    /// The number of enclosures that take backups.
    pub wanted: usize,
    /// The age of the state that `meta restore --latest` would restore; `null` if there is none.
    pub changes_age_seconds: Option<u64>,
    /// Whether a replica has failed to save its changes for two minutes.
    pub changes_overdue: bool,
    /// Whether the backup tier is more than ten minutes behind.
    pub tier_overdue: bool,
    /// Whether the backup tier is sealed with a key that has not been exported.
    pub tier_unrecoverable: bool,
    /// How far back `meta restore --until` is known to find the data of deleted and overwritten
    /// objects; `null` without saved changes.
    pub undo_seconds: Option<u64>,
}

/// Passes a request to the enclosures that take backups. Returns the age of the state that both
/// the newest backup and the saved changes have, as far as the cluster relies on them.
pub(crate) async fn request(view: &RootView, admin: &Admin, ask: Request) -> Option<u64> {
    let transport = &admin.transport;
    let reports = reports(view, transport, takers(view)).await;
    let any = |is: fn(&Report) -> bool| reports.iter().flatten().any(is);
    let is_off = any(|one| one.interval_seconds.is_none());
    let are_saved = can_be_saved(view) && !is_off;
    let changes_ms = match are_saved {
        true => {
            let asked = admin.clock.now();
            let found = changes::of_cluster(view, transport).await;
            let mut restorable = admin.restorable.lock();
            found.and_then(|new| restorable.age_ms(new, asked, admin.clock.now()))
        }
        false => Some(0),
    };
    if are_saved && any(|one| one.rolls_forward) {
        return changes_ms;
    }
    let one = async |id: EnclosureId| {
        if local_report(id).is_some() {
            return request_locally(ask);
        }
        let address = &view.topology.enclosures.get(&id)?.admin_address;
        let client = AdminClient::peer(address, transport, false).ok()?;
        let asked = tokio::time::timeout(REPORT_TIMEOUT, client.post("backups", &ask));
        asked.await.ok()?.ok()?
    };
    let ages = futures::future::join_all(chosen(view).into_iter().map(&one)).await;
    Some(ages.into_iter().flatten().min()?.max(changes_ms?))
}

/// Reaches other enclosures on their admin ports.
pub(crate) struct AdminPorts(pub(crate) Transport);

#[async_trait::async_trait]
impl Peers for AdminPorts {
    async fn holdings(&self, enclosure: &Enclosure) -> anyhow::Result<Option<Holdings>> {
        let client = AdminClient::peer(&enclosure.admin_address, &self.0, false)?;
        client.post("restore/holdings", &()).await
    }
}

async fn report_of(view: &RootView, transport: &Transport, id: EnclosureId) -> Option<Report> {
    let local = local_report(id);
    if local.is_some() {
        return local;
    }
    let address = &view.topology.enclosures.get(&id)?.admin_address;
    let client = AdminClient::peer(address, transport, false).ok()?;
    let asked = tokio::time::timeout(REPORT_TIMEOUT, client.get::<Vec<Report>>("backups"));
    let mut reports = asked.await.ok()?.ok()?.into_iter();
    reports.find(|report| report.enclosure == id.get())
}

/// The enclosures that take backups, and those that did until their drives were full.
fn keepers(view: &RootView) -> BTreeSet<EnclosureId> {
    chosen(view).into_iter().chain(savers(view)).collect()
}

/// The enclosures that take backups or, if all drives are full, those that would.
fn takers(view: &RootView) -> Vec<EnclosureId> {
    let takers = Some(chosen(view)).filter(|ids| !ids.is_empty());
    takers.unwrap_or_else(|| savers(view))
}

async fn reports(
    view: &RootView,
    transport: &Transport,
    asked: impl IntoIterator<Item = EnclosureId>,
) -> Vec<Option<Report>> {
    let asked = asked.into_iter().map(|id| report_of(view, transport, id));
    futures::future::join_all(asked).await
}

/// The state of the backups; `None` if no enclosure that takes them responds.
pub(crate) async fn summary(view: &RootView, transport: &Transport) -> Option<Summary> {
    let (answers, changes) = tokio::join!(
        reports(view, transport, keepers(view)),
        changes::of_cluster(view, transport)
    );
    let summary = summarize(&answers, Env::real().clock.wall_ms() / 1000)?;
    Some(Summary {
        wanted: takers(view).len().max(summary.enclosures.len()),
        changes_age_seconds: changes.and_then(|one| Some(one.age_ms? / 1000)),
        changes_overdue: changes.is_some_and(|one| one.overdue),
        tier_overdue: changes.is_some_and(|one| one.tier_overdue),
        undo_seconds: changes.map(|one| one.undo_seconds),
        ..summary
    })
}

/// Whether a Unix time is later than `now` by more than clocks may differ.
pub const fn is_ahead(time: u64, now: u64) -> bool {
    time > now.saturating_add(SKEW_SECONDS)
}

fn summarize(answers: &[Option<Report>], now: u64) -> Option<Summary> {
    let reports = || answers.iter().flatten();
    reports().next()?;
    // A backup that a wrong clock has dated ahead may be of any age.
    let time_of = |report: &Report| report.newest_time.filter(|time| !is_ahead(*time, now));
    let newest = reports().filter_map(time_of).max();
    let holders = reports().filter(|report| {
        let lag_max = report.interval_seconds.unwrap_or(u64::MAX);
        let lag_max = lag_max.saturating_add(LATENESS_SECONDS);
        let reach = time_of(report).map(|time| time.saturating_add(lag_max));
        reach.is_some() && reach >= newest
    });
    Some(Summary {
        interval_seconds: reports().filter_map(|one| one.interval_seconds).min(),
        age_seconds: newest.map(|time| now.saturating_sub(time)),
        enclosures: holders.map(|report| report.enclosure).collect(),
        wanted: answers.len(),
        ..Summary::default()
    })
}

impl Summary {
    /// The warnings about backups, saved changes and the backup tier.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> + use<> {
        let changes = "a metadata replica cannot save its changes: check the free space of the \
                       drives and the logs of the nodes";
        let tier = "the backup tier is more than 10 min behind: see `enfilade tier list` and the \
                    logs of the nodes";
        let others = [
            (self.changes_overdue, changes),
            (self.tier_overdue, tier),
            (self.tier_unrecoverable, TIER_UNRECOVERABLE),
        ];
        let others = others.into_iter().filter(|(is_due, _)| *is_due);
        self.warning()
            .into_iter()
            .chain(others.map(|(_, text)| text.to_owned()))
    }

    /// A warning when the newest backup is more than three intervals old.
    pub fn warning(&self) -> Option<String> {
        let overdue = self.interval_seconds?.saturating_mul(3);
        let age = duration(self.age_seconds.filter(|age| *age > overdue)?);
        Some(format!(
            "scheduled metadata backups are failing, and the newest is {age} old: check the free \
             space of the drives and the logs of the nodes"
        ))
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (holders, wanted) = (self.enclosures.len(), self.wanted);
        match self.age_seconds.map(duration) {
            Some(age) => write!(
                f,
                "newest is {age} old, on {holders} of {wanted} enclosures"
            )?,
            None => write!(f, "none yet")?,
        }
        match self.interval_seconds.map(duration) {
            Some(interval) => write!(f, "; taken every {interval}")?,
            None => write!(f, "; the schedule is off or paused")?,
        }
        let changes = self.changes_age_seconds.map(duration);
        changes.map_or(Ok(()), |age| write!(f, "; changes saved {age} ago"))?;
        let undone = self
            .undo_seconds
            .filter(|seconds| *seconds > 0)
            .map(duration);
        undone.map_or(Ok(()), |time| {
            write!(f, "; a restore finds the data of the last {time}")
        })
    }
}

#[cfg(test)]
mod tests {
    use enfilade_placement::{ChainId, Drive, DriveId, DriveState, EnclosureState, Generation};

    use super::*;

    #[test]
    fn the_summary_has_the_age_of_the_newest_backup_and_counts_its_holders() {
        let report = |enclosure, newest_time| {
            Some(Report {
                enclosure,
                interval_seconds: Some(600),
                newest_time,
                newest_ms: None,
                rolls_forward: false,
                changes: None,
            })
        };
        assert_eq!(summarize(&[None, None], 1000), None);
        let answers = [report(1, Some(400)), report(2, None), report(3, Some(880))];
        assert_eq!(
            summarize(&answers, 1000).unwrap().to_string(),
            "newest is 2 min old, on 2 of 3 enclosures; taken every 10 min"
        );
        let stale = [report(1, Some(219)), report(2, Some(220)), answers[2]];
        assert_eq!(summarize(&stale, 1000).unwrap().enclosures, [2, 3]);
        assert_eq!(summarize(&answers, 2680).unwrap().warning(), None);
        let warning = summarize(&answers, 2681).unwrap().warning().unwrap();
        assert!(warning.contains("backups are failing"), "{warning}");
        let misdated = [answers[0], answers[2], report(4, Some(1_000_000))];
        let summary = summarize(&misdated, 2681).unwrap();
        assert_eq!(summary.warning(), Some(warning));
        assert_eq!(summary.enclosures, [1, 3]);
    }

    /// A 4+2 cluster with one drive in each enclosure, given as chain and states.
    fn view_of(enclosures: &[(u32, EnclosureState, DriveState)]) -> RootView {
        let mut view = RootView {
            profile: Some("4+2".parse().unwrap()),
            ..RootView::default()
        };
        for (number, (chain, state, drive_state)) in (1u32..).zip(enclosures) {
            let id = EnclosureId::new(number);
            let enclosure = Enclosure {
                id,
                chain: ChainId::new(*chain),
                position: number,
                state: *state,
                shard_address: String::new(),
                meta_address: String::new(),
                admin_address: String::new(),
            };
            let drive = Drive {
                id: DriveId::new(number.into()),
                enclosure: id,
                slot: 0,
                capacity: 1,
                state: *drive_state,
                generation: Generation::default(),
            };
            view.topology.enclosures.insert(id, enclosure);
            view.topology.drives.insert(drive.id, drive);
        }
        view
    }

    fn choice(enclosures: &[(u32, EnclosureState, DriveState)]) -> Vec<u32> {
        let view = view_of(enclosures);
        chosen(&view).into_iter().map(EnclosureId::get).collect()
    }

    #[test]
    fn the_backups_on_full_drives_count_whichever_enclosures_are_full() {
        for full in 0..64_usize {
            let state = |at: usize| [DriveState::Healthy, DriveState::Full][(full >> at) & 1];
            let view = view_of(&[0, 1, 2, 3, 4, 5].map(|at| (1, EnclosureState::Up, state(at))));
            let (asked, former) = (keepers(&view), [1, 2, 3].map(EnclosureId::new));
            let mut holders = chosen(&view).into_iter().chain(former);
            assert!(holders.all(|id| asked.contains(&id)), "{full:06b}");
        }
    }

    #[test]
    fn m_plus_one_working_enclosures_are_chosen_across_chains() {
        let well = |chain| (chain, EnclosureState::Up, DriveState::Healthy);
        let down = (1, EnclosureState::Down, DriveState::Healthy);
        let full = (1, EnclosureState::Up, DriveState::Full);
        assert_eq!(choice(&[well(1); 6]), [1, 2, 3]);
        assert_eq!(choice(&[well(1); 2]), [1, 2]);
        assert_eq!(choice(&[well(1), well(1), well(1), well(2)]), [1, 4, 2]);
        assert_eq!(choice(&[down, well(1), full, well(1), well(1)]), [2, 4, 5]);
    }
}
