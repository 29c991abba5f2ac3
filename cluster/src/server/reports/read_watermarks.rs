//! The oldest running read of each gateway, kept in the root leader's memory. Blobs deleted after
//! that read began are retained for it (PROTOCOLS 20). The grace period, also defined here, covers
//! reads that no gateway has reported yet.

use std::collections::BTreeMap;
use std::time::Duration;

use enfilade_placement::GatewayId;
use parking_lot::{Mutex, MutexGuard};

use crate::api::heartbeat::GatewayHeartbeat;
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

/// The latest reports of gateways, and whether space is short.
#[derive(Default)]
pub(crate) struct ReadWatermarks {
    heard: Mutex<GatewayReads>,
    shortage: Mutex<Option<Shortage>>,
}

/// A period in which the cluster was short of space.
#[derive(Clone, Copy)]
struct Shortage {
    began: Duration,
    last_seen: Duration,
}

#[derive(Default)]
struct GatewayReads {
    /// The term of these reports, and when it was first observed.
    lead: Option<(u64, Duration)>,
    /// The age of each gateway's oldest read, if any, and when it was reported.
    gateways: BTreeMap<GatewayId, (Option<Duration>, Duration)>,
}

impl ReadWatermarks {
    /// Locks the reports of this term. Reports from an earlier term are stale and are discarded.
    fn heard(&self, term: u64, now: Duration) -> MutexGuard<'_, GatewayReads> {
        let mut heard = self.heard.lock();
        if heard.lead.is_none_or(|(of, _)| of != term) {
            *heard = GatewayReads {
                lead: Some((term, now)),
                gateways: BTreeMap::new(),
            };
        }
        heard
    }

    /// Records a gateway's report.
    pub(crate) fn hear(&self, beat: &GatewayHeartbeat, term: u64, now: Duration) {
        let mut heard = self.heard(term, now);
        heard.gateways.insert(beat.gateway, (beat.oldest_read, now));
    }

    /// Returns the age below which dead blobs may still be read and must be retained.
    pub(crate) fn spare(&self, term: u64, now: Duration) -> Duration {
        let mut heard = self.heard(term, now);
        let since = heard.lead.map_or(now, |(_, since)| since);
        if now.saturating_sub(since) < SETTLE {
            return WAIT_MAX;
        }
        let silence = |last: &Duration| now.saturating_sub(*last);
        let gateways = &mut heard.gateways;
        gateways.retain(|_, (_, last)| silence(last) < SILENCE_MAX);
        let ages = gateways.values().filter_map(|(age, last)| {
            let unreported = (OVERDUE..OVERDUE_MAX)
                .contains(&silence(last))
                .then_some(Duration::ZERO);
            Some(age.or(unreported)?.saturating_add(silence(last)))
        });
        let oldest = ages.max();
        oldest.map_or(Duration::ZERO, |age| {
            age.saturating_add(MARGIN).min(WAIT_MAX)
        })
    }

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
        shortage.is_some()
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
    /// The minimum retention of a dead blob before nodes may delete it (PROTOCOLS 20).
    pub(crate) fn garbage_grace(&self) -> Duration {
        let normal = self.0.settings.keeper.garbage_grace;
        self.0.reads.grace(normal, self.0.env.clock.now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use enfilade_placement::{ClusterId, Incarnation};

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
        let (reads, normal) = (ReadWatermarks::default(), seconds(600));
        let at = |now, short| {
            let in_effect = reads.note_space(short, normal, seconds(now));
            (in_effect, reads.grace(normal, seconds(now)).as_secs())
        };
        assert_eq!(at(0, false), (false, 600));
        assert_eq!(at(100, true), (true, 600));
        assert_eq!(at(130, true), (true, 30));
        assert_eq!(at(730, false), (true, 30));
        assert_eq!(at(731, false), (false, 600));
        assert_eq!(at(732, true), (true, 600));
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
