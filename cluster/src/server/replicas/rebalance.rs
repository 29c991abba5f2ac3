//! Balances replicas across enclosures, one at a time and only when no other change is pending
//! (PROTOCOLS 1). The root leader collects partition weights from their leaders and starts the most
//! effective move, which `placement/src/replicas/even.rs` selects.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use enfilade_meta::api::MetadataClient as _;
use enfilade_meta::api::root::RootView;
use enfilade_meta::client::in_process;
use enfilade_placement::{EnclosureId, EnclosureState, PartitionId};
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::{even, is_calm};
use crate::server::MetadataService;

/// Weight of an idle replica. This and the next two constants are estimates; they only need to make
/// a large or busy partition count as several idle ones.
const IDLE: u64 = 1000;
/// Bytes of rows that weigh as much as an idle replica.
const BYTES: u64 = 1 << 30;
/// Commands per second that weigh as much as an idle replica.
const RATE: u64 = 500;

/// Replica weights of the partitions that this process leads.
#[derive(Default)]
pub(crate) struct Weights(Mutex<BTreeMap<PartitionId, u64>>);

impl Weights {
    /// Records a partition's weight from its size in bytes and its commands per second.
    pub(crate) fn note(&self, partition: PartitionId, bytes: u64, rate: u64) {
        let part = |of: u64, unit: u64| u128::from(of) * u128::from(IDLE) / u128::from(unit);
        let weight = u128::from(IDLE) + part(bytes, BYTES) + part(rate, RATE);
        let weight = u64::try_from(weight).unwrap_or(u64::MAX);
        self.0.lock().insert(partition, weight);
    }

    /// Returns a partition's weight, or 0 if it is unknown.
    pub(crate) fn of(&self, partition: PartitionId) -> u64 {
        self.0.lock().get(&partition).copied().unwrap_or(0)
    }

    /// Drops the partitions that this process no longer leads.
    pub(crate) fn forget(&self, led: &BTreeSet<PartitionId>) {
        self.0.lock().retain(|id, _| led.contains(id));
    }
}

/// The root leader's replica balancing state.
#[derive(Default)]
pub(crate) struct ReplicaBalancer {
    /// The enclosure states and when they last changed. Balancing waits until they are stable.
    seen: BTreeMap<EnclosureId, EnclosureState>,
    since: Duration,
    /// When the last check found nothing to move.
    idle: Option<Duration>,
    /// The running check, which returns whether it started a move.
    look: Option<JoinHandle<Option<bool>>>,
}

impl ReplicaBalancer {
    /// Starts a balancing check once the cluster has been stable for the configured time.
    pub(crate) async fn keep(
        &mut self,
        service: &MetadataService,
        view: &RootView,
        m: usize,
        now: Duration,
    ) {
        if let Some(look) = self.look.take_if(|look| look.is_finished()) {
            let moves = matches!(look.await, Ok(Some(true)));
            self.idle = (!moves).then_some(now);
        }
        let enclosures = view.topology.enclosures.values();
        let seen: BTreeMap<_, _> = enclosures.map(|one| (one.id, one.state)).collect();
        if self.seen != seen {
            (self.seen, self.since, self.idle) = (seen, now, None);
        }
        let pause = service.0.settings.keeper.even_replicas;
        let recent = |at: Duration| now.saturating_sub(at) < pause;
        let waits = recent(self.since) || self.idle.is_some_and(recent) || self.look.is_some();
        if waits || !is_calm(view, m) {
            return;
        }
        let (tasks, stop) = (service.0.tasks.clone(), service.0.stop.clone());
        let service = service.clone();
        let look = async move { service.even_replicas(m).await };
        self.look = Some(tasks.spawn(async move { stop.run_until_cancelled(look).await }));
    }
}

impl MetadataService {
    /// Starts the most effective balancing move and returns whether there was one. Does nothing
    /// while any partition's weight is unknown.
    async fn even_replicas(&self, m: usize) -> bool {
        let Ok(statuses) = in_process::client(self).groups().await else {
            return false;
        };
        let known = statuses.iter().filter(|status| status.weight > 0);
        let weights: BTreeMap<_, _> = known.map(|one| (one.group, one.weight)).collect();
        let Ok(view) = self.local_view() else {
            return false;
        };
        if !view.partitions.keys().all(|id| weights.contains_key(id)) {
            return false;
        }
        let weight = |group| weights.get(&group).copied().unwrap_or(IDLE);
        let Some(command) = even(&view, m, weight) else {
            return false;
        };
        tracing::info!(?command, "moving a metadata replica to balance load");
        self.keep(command).await;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_or_busy_partition_counts_for_several_idle_ones() {
        let (weights, one) = (Weights::default(), PartitionId::new(1));
        assert_eq!(weights.of(one), 0, "not known");
        for (bytes, rate, idle) in [(0, 0, 1), (16 << 30, 0, 17), (1 << 30, 1000, 4)] {
            weights.note(one, bytes, rate);
            assert_eq!(weights.of(one), idle * IDLE);
        }
        weights.note(one, u64::MAX, u64::MAX);
        weights.forget(&BTreeSet::new());
        assert_eq!(weights.of(one), 0);
    }
}
