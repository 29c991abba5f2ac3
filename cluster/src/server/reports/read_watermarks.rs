//! The running reads of each gateway, kept in the root leader's memory. A dead blob is retained for
//! the reads that need it, and for all earlier reads whose needs are unknown (PROTOCOLS 20). The
//! grace period, also defined here, covers reads that no gateway has reported yet.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::Result;
use enfilade_meta::api::heartbeat::GatewayHeartbeat;
use enfilade_meta::api::level::Level;
use enfilade_meta::api::reads::{DataId, ReadReport, Retention};
use enfilade_meta::api::roles::Role;
use enfilade_placement::GatewayId;
use parking_lot::{Mutex, MutexGuard};

use crate::server::MetadataService;

/// A gateway with running reads reports every few seconds. After this much silence it is presumed
/// dead and no longer delays garbage collection.
const SILENCE_MAX: Duration = Duration::from_secs(600);

/// Maximum time that a read can delay garbage collection.
const WAIT_MAX: Duration = Duration::from_secs(24 * 3600);

/// Time for a new leader to receive reports of all running reads. Nothing is collected until then.
const SETTLE: Duration = Duration::from_secs(60);

/// Allowance for overestimating a dead blob's age: an idle partition ticks only once a minute, and
/// a read starts some time after its record lookup.
const MARGIN: Duration = Duration::from_secs(120);

/// The grace period while space is short. It covers a partition tick (5 s), the time until a
/// gateway is [`OVERDUE`], and the heartbeat that informs the nodes.
const SHORT_GRACE: Duration = Duration::from_secs(30);

/// A gateway that has been silent this long may have started a read since its last report.
const OVERDUE: Duration = Duration::from_secs(15);

/// How long garbage collection waits for such a read. Usually the gateway has simply stopped.
const OVERDUE_MAX: Duration = Duration::from_secs(60);

/// The most needs of a cluster: 32 full reports, in a response of 5 MiB. The reads of further
/// gateways count as unknown.
const NEEDS_MAX: usize = 1 << 18;

/// When the root leader was asked what reads need, and its response if it gave one.
type FetchedRetention = (Duration, Option<Arc<Retention>>);

/// The latest reports of gateways, and whether space is short.
#[derive(Default)]
pub(crate) struct ReadWatermarks {
    heard: Mutex<GatewayReads>,
    /// Shortened while space has run out.
    pub(in crate::server) deleted: GracePeriod,
    /// Also shortened while the cluster spills.
    pub(in crate::server) migrated: GracePeriod,
    /// The copy of a process that leads partitions.
    pub(in crate::server) fetched: tokio::sync::Mutex<Option<FetchedRetention>>,
}

/// The time for which dead blobs of one kind are kept.
#[derive(Default)]
pub(in crate::server) struct GracePeriod {
    shortage: Mutex<Option<Shortage>>,
    /// The time since which no shortage has been in effect.
    calm_since: Mutex<Option<Duration>>,
}

/// A period in which the cluster was short of space.
#[derive(Clone, Copy)]
struct Shortage {
    began: Duration,
    last_seen: Duration,
}

#[derive(Default)]
struct GatewayReads {
    /// The term of these reports, and when all gateways have had the time to send one.
    lead: Option<(u64, Duration)>,
    gateways: BTreeMap<GatewayId, Reads>,
}

/// The latest report of one gateway; see [`ReadReport`].
struct Reads {
    at: Duration,
    oldest: Option<Duration>,
    unnamed: Option<Duration>,
    needs: BTreeMap<DataId, Duration>,
}

impl Reads {
    /// The age at `now` of a read that was reported with `age`.
    fn aged(&self, age: Duration, now: Duration) -> Duration {
        age.saturating_add(now.saturating_sub(self.at))
    }

    /// The age of a read that an overdue gateway may have begun right after its report.
    fn unreported(&self, now: Duration) -> Option<Duration> {
        let silence = now.saturating_sub(self.at);
        let is_awaited = self.oldest.is_some() || silence < OVERDUE_MAX;
        (silence >= OVERDUE && is_awaited).then_some(silence)
    }
}

/// The age below which a dead blob is retained for a read of this age.
fn spare_for(read: Duration) -> Duration {
    read.saturating_add(MARGIN).min(WAIT_MAX)
}

impl ReadWatermarks {
    /// Locks the reports of this term. Reports from an earlier term are stale and are discarded.
    fn heard(&self, term: u64, now: Duration) -> MutexGuard<'_, GatewayReads> {
        let mut heard = self.heard.lock();
        if heard.lead.is_none_or(|(of, _)| of != term) {
            *heard = GatewayReads {
                lead: Some((term, now + SETTLE)),
                gateways: BTreeMap::new(),
            };
        }
        heard
    }

    /// Records the heartbeat of a gateway that does not tell what its reads need.
    pub(crate) fn hear(&self, beat: &GatewayHeartbeat, term: u64, now: Duration) {
        let report = ReadReport {
            beat: beat.clone(),
            unnamed: beat.oldest_read,
            needs: BTreeMap::new(),
        };
        self.hear_report(report, term, now);
    }

    fn hear_report(&self, report: ReadReport, term: u64, now: Duration) {
        let reads = Reads {
            at: now,
            oldest: report.beat.oldest_read,
            unnamed: report.unnamed,
            needs: report.needs,
        };
        let mut heard = self.heard(term, now);
        heard.gateways.insert(report.beat.gateway, reads);
    }

    /// Locks the reports of the gateways that are waited for; `None` while some may be missing.
    fn settled(&self, term: u64, now: Duration) -> Option<MutexGuard<'_, GatewayReads>> {
        let mut heard = self.heard(term, now);
        let is_settled = heard.lead.is_some_and(|(_, settles)| now >= settles);
        (heard.gateways).retain(|_, reads| now.saturating_sub(reads.at) < SILENCE_MAX);
        is_settled.then_some(heard)
    }

    /// Ends the wait of a new leader.
    #[cfg(test)]
    pub(crate) fn skip_settling(&self) {
        if let Some((_, settles)) = &mut self.heard.lock().lead {
            *settles = Duration::ZERO;
        }
    }

    /// Returns the age below which some dead blobs may still be read.
    pub(crate) fn spare(&self, term: u64, now: Duration) -> Duration {
        let Some(heard) = self.settled(term, now) else {
            return WAIT_MAX;
        };
        let ages = heard.gateways.values().filter_map(|reads| {
            let oldest = reads.oldest.map(|age| reads.aged(age, now));
            oldest.or_else(|| reads.unreported(now))
        });
        ages.max().map_or(Duration::ZERO, spare_for)
    }

    /// Returns which dead blobs those are.
    fn retention(&self, term: u64, now: Duration) -> Retention {
        let mut retention = Retention::default();
        let Some(heard) = self.settled(term, now) else {
            retention.spare = WAIT_MAX;
            return retention;
        };
        for reads in heard.gateways.values() {
            let mut unnamed = reads.oldest;
            if retention.needs.len() + reads.needs.len() <= NEEDS_MAX {
                unnamed = reads.unnamed;
                for (id, age) in &reads.needs {
                    let spare = retention.needs.entry(*id).or_default();
                    *spare = spare_for(reads.aged(*age, now)).max(*spare);
                }
            }
            // The grace period covers a young read, as it does one that began after the report.
            let unnamed = unnamed.map(|age| reads.aged(age, now));
            let unknown = unnamed.filter(|age| *age >= OVERDUE);
            if let Some(age) = unknown.or_else(|| reads.unreported(now)) {
                retention.spare = retention.spare.max(spare_for(age));
            }
        }
        retention
    }
}

impl GracePeriod {
    /// Records whether space is short now, and returns whether a shortage is in effect. Partitions
    /// must then tick even when idle, so that their time measures the short grace period.
    ///
    /// A shortage stays in effect for the normal `grace` after it was last seen: the first space
    /// that is freed ends it, and the remaining garbage must not wait because of that.
    pub(crate) fn note_space(&self, short: bool, grace: Duration, now: Duration) -> bool {
        let mut shortage = self.shortage.lock();
        if short {
            let began = shortage.map_or(now, |shortage| shortage.began);
            let last_seen = now;
            *shortage = Some(Shortage { began, last_seen });
        }
        *shortage = shortage.filter(|one| now.saturating_sub(one.last_seen) <= grace);
        let mut calm_since = self.calm_since.lock();
        *calm_since = shortage.is_none().then(|| calm_since.unwrap_or(now));
        shortage.is_some()
    }

    /// The age up to which all dead blobs are known to be kept.
    fn covered(&self, normal: Duration, now: Duration) -> Duration {
        let calm = now.saturating_sub(self.calm_since.lock().unwrap_or(now));
        normal.min(SHORT_GRACE + calm)
    }

    /// The minimum retention of a dead blob. The short period applies only once the shortage is
    /// that old, because a blob deleted earlier in an idle partition can appear up to a minute
    /// older.
    fn grace(&self, normal: Duration, now: Duration) -> Duration {
        match *self.shortage.lock() {
            Some(one) if now.saturating_sub(one.began) >= SHORT_GRACE => normal.min(SHORT_GRACE),
            _ => normal,
        }
    }
}

impl MetadataService {
    /// Records a gateway's report, if this replica leads the root group.
    pub(in crate::server) fn hear_reads(&self, report: &ReadReport, newest: Level) -> Result<()> {
        self.check_identity(report.beat.cluster, report.beat.incarnation)?;
        let (term, now) = (self.check_root_leader()?, self.0.env.clock.now());
        self.0.reads.hear_report(report.clone(), term, now);
        let role = Role::Gateway(report.beat.gateway);
        self.0.roles.hear(role, newest, None, (term, now));
        Ok(())
    }

    /// The data that running reads need, if this replica leads the root group.
    pub(in crate::server) fn retention(&self) -> Result<Retention> {
        let term = self.check_root_leader()?;
        Ok(self.0.reads.retention(term, self.0.env.clock.now()))
    }

    /// The minimum retention of a dead blob before nodes may delete it (PROTOCOLS 20).
    pub(crate) fn garbage_grace(&self) -> Duration {
        self.grace_of(&self.0.reads.deleted)
    }

    /// The same for a blob whose version was migrated. It is never longer.
    pub(crate) fn migrated_grace(&self) -> Duration {
        self.grace_of(&self.0.reads.migrated)
    }

    fn grace_of(&self, period: &GracePeriod) -> Duration {
        if enfilade_meta::bugs::Bug::EarlyGarbage.is_on() {
            return Duration::ZERO;
        }
        period.grace(self.0.settings.keeper.garbage_grace, self.0.env.clock.now())
    }

    /// How far back a restore is known to find the data of deleted versions on the drives.
    pub fn deleted_data_kept(&self) -> Duration {
        let normal = self.0.settings.keeper.garbage_grace;
        self.0.reads.deleted.covered(normal, self.0.env.clock.now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use enfilade_placement::{BlobId, ClusterId, Incarnation};

    const fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn beat(gateway: u128, oldest_read: Option<Duration>) -> GatewayHeartbeat {
        GatewayHeartbeat {
            cluster: ClusterId::new(1),
            incarnation: Incarnation::new(1),
            gateway: GatewayId::new(gateway),
            oldest_read,
        }
    }

    fn blob(id: u128) -> DataId {
        DataId::of_blob(BlobId::new(id))
    }

    /// A report of reads of `blobs` that are 100 seconds old, and of a read that has just begun.
    fn report(gateway: u128, blobs: std::ops::Range<u128>) -> ReadReport {
        ReadReport {
            beat: beat(gateway, Some(seconds(100))),
            unnamed: Some(seconds(4)),
            needs: blobs.map(|id| (blob(id), seconds(100))).collect(),
        }
    }

    /// The reports of a leader that has been in office long enough at [`SETTLE`].
    fn settled() -> ReadWatermarks {
        let reads = ReadWatermarks::default();
        assert_eq!(reads.retention(1, Duration::ZERO).spare, WAIT_MAX);
        reads
    }

    /// PROTOCOLS 20.
    #[test]
    fn named_reads_retain_only_their_data_until_their_gateway_is_overdue() {
        let (reads, now) = (settled(), SETTLE);
        reads.hear_report(report(1, 7..8), 1, now);
        let after = |time| {
            let Retention { spare, needs } = reads.retention(1, now + seconds(time));
            (spare, needs.get(&blob(7)).copied())
        };
        assert_eq!(after(10), (Duration::ZERO, Some(seconds(110) + MARGIN)));
        assert_eq!(reads.spare(1, now), seconds(100) + MARGIN);
        // The young read may still run, and is no longer covered by the grace period.
        assert_eq!(after(11).0, seconds(15) + MARGIN);
        let silent = (seconds(603) + MARGIN, Some(seconds(699) + MARGIN));
        assert_eq!(after(599), silent);
        assert_eq!(after(600), (Duration::ZERO, None));
        assert_eq!(reads.retention(2, now + SILENCE_MAX).spare, WAIT_MAX);
    }

    /// PROTOCOLS 20.
    #[test]
    fn reads_that_are_not_named_retain_everything() {
        let (reads, now) = (settled(), SETTLE);
        reads.hear(&beat(1, Some(seconds(50))), 1, now);
        assert_eq!(reads.retention(1, now).spare, seconds(50) + MARGIN);
        reads.hear_report(report(1, 0..NEEDS_MAX as u128), 1, now);
        assert_eq!(reads.retention(1, now).spare, Duration::ZERO);
        reads.hear_report(report(2, 1 << 30..(1 << 30) + 1), 1, now);
        let Retention { spare, needs } = reads.retention(1, now);
        assert_eq!((spare, needs.len()), (seconds(100) + MARGIN, NEEDS_MAX));
    }

    /// PROTOCOLS 20.
    #[test]
    fn garbage_waits_for_the_oldest_read_of_all_gateways_and_a_day_at_most() {
        let (reads, start) = (ReadWatermarks::default(), seconds(1_000_000));
        assert_eq!(reads.spare(1, start), WAIT_MAX);
        let now = start + SETTLE;
        assert_eq!(reads.spare(1, now), Duration::ZERO);
        reads.hear(&beat(1, Some(seconds(700))), 1, now);
        reads.hear(&beat(2, Some(seconds(5000))), 1, now);
        assert_eq!(reads.spare(1, now), seconds(5000) + MARGIN);
        // It goes on, whether it was said again or not.
        assert_eq!(reads.spare(1, now + seconds(9)), seconds(5009) + MARGIN);
        reads.hear(&beat(2, None), 1, now);
        assert_eq!(reads.spare(1, now), seconds(700) + MARGIN);
        reads.hear(&beat(1, Some(seconds(90_000))), 1, now);
        assert_eq!(reads.spare(1, now), WAIT_MAX);
    }

    /// PROTOCOLS 20.
    #[test]
    fn a_gateway_that_fell_silent_is_waited_for_and_not_for_ever() {
        let (reads, now) = (ReadWatermarks::default(), seconds(1_000_000));
        reads.hear(&beat(1, Some(seconds(50))), 1, now);
        let later = now + SILENCE_MAX - seconds(1);
        assert_eq!(reads.spare(1, later), seconds(649) + MARGIN);
        assert_eq!(reads.spare(1, now + SILENCE_MAX), Duration::ZERO);
    }

    /// PROTOCOLS 20.
    #[test]
    fn an_overdue_gateway_may_have_begun_a_read_after_its_last_report() {
        let (reads, start) = (ReadWatermarks::default(), seconds(1_000_000));
        assert_eq!(reads.spare(1, start), WAIT_MAX);
        let now = start + SETTLE;
        reads.hear(&beat(1, None), 1, now);
        assert_eq!(reads.spare(1, now + seconds(14)), Duration::ZERO);
        assert_eq!(reads.spare(1, now + seconds(20)), seconds(20) + MARGIN);
        assert_eq!(reads.spare(1, now + OVERDUE_MAX), Duration::ZERO);
    }

    /// PROTOCOLS 20.
    #[test]
    fn the_grace_period_is_short_during_a_shortage_and_until_its_garbage_is_due() {
        let (reads, normal) = (GracePeriod::default(), seconds(600));
        let at = |now, short| {
            let in_effect = reads.note_space(short, normal, seconds(now));
            (in_effect, reads.grace(normal, seconds(now)).as_secs())
        };
        assert_eq!(at(0, false), (false, 600));
        assert_eq!(at(100, true), (true, 600));
        assert_eq!(at(130, true), (true, 30));
        assert_eq!(at(730, false), (true, 30));
        assert_eq!(at(731, false), (false, 600));
        let covered = |now| reads.covered(normal, seconds(now)).as_secs();
        assert_eq!([731, 831, 2000].map(covered), [30, 130, 600]);
        assert_eq!(at(732, true), (true, 600));
        assert_eq!(covered(732), 30);
    }

    /// PROTOCOLS 20.
    #[test]
    fn a_new_leader_lets_nothing_be_dropped_before_it_has_heard_of_all_reads() {
        let (reads, now) = (ReadWatermarks::default(), seconds(1_000_000));
        reads.hear(&beat(1, Some(seconds(50))), 1, now);
        let later = now + SETTLE;
        assert_eq!(reads.spare(1, later), seconds(110) + MARGIN);
        assert_eq!(reads.spare(3, later), WAIT_MAX);
        assert_eq!(reads.spare(3, later + SETTLE), Duration::ZERO);
    }
}
