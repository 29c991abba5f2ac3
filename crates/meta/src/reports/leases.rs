//! The leases of the gateways' views, by which the root leader tells when a change is in force
//! (PROTOCOLS 6).
//!
//! A lease is recorded *before* the state is read that it covers. A gateway that is missing from
//! the table when a change has been committed therefore gets that change with its next view.

use std::collections::BTreeMap;
use std::time::Duration;

use enfilade_placement::GatewayId;
use tokio::sync::watch;

use crate::api::watch::{LeaseHolder, VIEW_LEASE_WAIT};
use crate::env::Clock;

/// The leases that this process has granted. They are not stored, so a new leader waits out those
/// of its predecessors.
#[derive(Default)]
pub struct ViewLeases(watch::Sender<Table>);

#[derive(Default)]
struct Table {
    /// Gateways that have gone are removed when a new one appears.
    leases: BTreeMap<GatewayId, Lease>,
    /// The latest term in which this process is known to have led.
    term: Option<u64>,
    /// The time by which the leases of earlier terms have ended.
    inherited_until: Duration,
}

struct Lease {
    in_force: u64,
    until: Duration,
}

impl ViewLeases {
    /// Records that this process leads in `term`.
    pub fn lead(&self, term: u64, now: Duration) {
        self.begin(term, now + VIEW_LEASE_WAIT);
    }

    /// Like [`Self::lead`], before the cluster is created. There are no earlier leases then.
    pub fn lead_first(&self, term: u64) {
        self.begin(term, Duration::ZERO);
    }

    fn begin(&self, term: u64, inherited_until: Duration) {
        self.0.send_if_modified(|table| {
            let is_new = table.term < Some(term);
            if is_new {
                table.term = Some(term);
                table.inherited_until = inherited_until;
            }
            is_new
        });
    }

    /// Records a gateway's request for a view.
    pub fn renew(&self, holder: LeaseHolder, now: Duration) {
        self.0.send_modify(|table| {
            // Concurrent requests of one gateway may overtake each other.
            let known = table.leases.get(&holder.gateway).map(|it| it.in_force);
            if known.is_none() {
                table.leases.retain(|_, lease| lease.until > now);
            }
            let lease = Lease {
                in_force: holder.in_force.max(known.unwrap_or(0)),
                until: now + VIEW_LEASE_WAIT,
            };
            table.leases.insert(holder.gateway, lease);
        });
    }

    /// Waits until every gateway has confirmed `revision` or has lost its lease. The revision must
    /// be committed, and [`Self::lead`] must have been called for the current term.
    pub async fn await_in_force(&self, revision: u64, clock: &dyn Clock) {
        // A lease that is renewed from now on comes with the revision.
        let latest = clock.now() + VIEW_LEASE_WAIT;
        let mut changes = self.0.subscribe();
        loop {
            let until = changes.borrow_and_update().older_until(revision);
            let left = until.min(latest).saturating_sub(clock.now());
            if left.is_zero() {
                return;
            }
            tokio::select! {
                _ = changes.changed() => {}
                () = clock.sleep(left) => {}
            }
        }
    }
}

impl Table {
    /// The time until which a gateway may be using a state older than `revision`.
    fn older_until(&self, revision: u64) -> Duration {
        let behind = self.leases.values().filter(|it| it.in_force < revision);
        let ends = behind.map(|lease| lease.until);
        ends.fold(self.inherited_until, Duration::max)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;
    use crate::env::Env;

    const SECOND: Duration = Duration::from_secs(1);

    fn holder(gateway: u128, in_force: u64) -> LeaseHolder {
        let gateway = GatewayId::new(gateway);
        LeaseHolder { gateway, in_force }
    }

    /// The whole seconds that revision 7 takes to be in force.
    async fn wait(leases: &ViewLeases, clock: &dyn Clock) -> u64 {
        let began = clock.now();
        leases.await_in_force(7, clock).await;
        (clock.now() - began).as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_waits_for_the_last_confirmation_or_the_end_of_a_lease() {
        let clock = &*Env::real().clock;
        let leases = ViewLeases::default();
        leases.lead_first(1);
        leases.renew(holder(1, 7), clock.now());
        leases.renew(holder(1, 6), clock.now());
        assert_eq!(wait(&leases, clock).await, 0);

        leases.renew(holder(2, 6), clock.now());
        let confirm = async {
            sleep(SECOND).await;
            leases.renew(holder(2, 7), clock.now());
        };
        assert_eq!(tokio::join!(wait(&leases, clock), confirm).0, 1);

        leases.renew(holder(3, 6), clock.now());
        sleep(2 * SECOND).await;
        assert_eq!(wait(&leases, clock).await, 3);
        assert_eq!(wait(&leases, clock).await, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_gateway_that_renews_and_never_confirms_delays_a_change_by_one_lease() {
        let clock = &*Env::real().clock;
        let leases = ViewLeases::default();
        leases.lead_first(1);
        let renew = async {
            for _ in 0..10 {
                leases.renew(holder(1, 6), clock.now());
                sleep(SECOND).await;
            }
        };
        assert_eq!(tokio::join!(biased; renew, wait(&leases, clock)).1, 5);
    }

    #[tokio::test(start_paused = true)]
    async fn each_new_term_waits_out_the_leases_of_earlier_ones_once() {
        let clock = &*Env::real().clock;
        let leases = ViewLeases::default();
        for (term, seconds) in [(1, 5), (1, 0), (3, 5), (3, 0)] {
            leases.lead(term, clock.now());
            assert_eq!(wait(&leases, clock).await, seconds, "term {term}");
        }
    }
}
