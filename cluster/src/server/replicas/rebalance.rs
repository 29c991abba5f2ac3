//! Replicas are evened out over the enclosures, one at a time, when nothing else is to be done
//! (PROTOCOLS 1): the root leader asks the leaders what their partitions cost, and begins the move
//! that evens out most. Where it goes, `placement/src/replicas/even.rs` decides.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use enfilade_placement::{EnclosureId, EnclosureState, PartitionId};
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::{even, is_calm};
use crate::api::MetadataClient as _;
use crate::api::root::RootView;
use crate::client::in_process;
use crate::server::MetadataService;

/// What a replica costs that does nothing. An estimate, as are the next two: what matters is that
/// large and busy partitions count for several others.
const IDLE: u64 = 1000;
/// So many bytes of rows cost as much.
const BYTES: u64 = 1 << 30;
/// So many commands a second do.
const RATE: u64 = 500;

/// What replicas of the partitions cost that are led here.
#[derive(Default)]
pub(crate) struct Weights(Mutex<BTreeMap<PartitionId, u64>>);

impl Weights {
    /// Notes how many bytes the rows of a partition take, and how many commands a second come.
    pub(crate) fn note(&self, partition: PartitionId, bytes: u64, rate: u64) {
        let part = |of: u64, unit: u64| u128::from(of) * u128::from(IDLE) / u128::from(unit);
        let weight = u128::from(IDLE) + part(bytes, BYTES) + part(rate, RATE);
        let weight = u64::try_from(weight).unwrap_or(u64::MAX);
        self.0.lock().insert(partition, weight);
    }

    /// What is known of a partition; 0 when nothing is.
    pub(crate) fn of(&self, partition: PartitionId) -> u64 {
        self.0.lock().get(&partition).copied().unwrap_or(0)
    }

    /// Forgets partitions that others lead now.
    pub(crate) fn forget(&self, led: &BTreeSet<PartitionId>) {
        self.0.lock().retain(|id, _| led.contains(id));
    }
}

/// What the root leader remembers.
#[derive(Default)]
pub(crate) struct ReplicaBalancer {
    /// The enclosures as they are, and since when: those that come and go are waited for.
    seen: BTreeMap<EnclosureId, EnclosureState>,
    since: Duration,
    /// When nothing was found to do.
    idle: Option<Duration>,
    /// A look that is under way; answers whether a replica is moved.
    look: Option<JoinHandle<Option<bool>>>,
}

impl ReplicaBalancer {
    /// Looks whether a replica is to move, when all has been calm for some time.
    pub(crate) async fn keep(&mut self, service: &MetadataService, view: &RootView, now: Duration) {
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
        if waits || !is_calm(view) {
            return;
        }
        let (tasks, stop) = (service.0.tasks.clone(), service.0.stop.clone());
        let service = service.clone();
        let look = async move { service.even_replicas().await };
        self.look = Some(tasks.spawn(async move { stop.run_until_cancelled(look).await }));
    }
}

impl MetadataService {
    /// Begins the move that evens replicas out most; whether there is one. None while a partition
    /// has no leader that knows what it costs.
    async fn even_replicas(&self) -> bool {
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
        let Some(command) = even(&view, weight) else {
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
