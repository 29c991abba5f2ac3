//! The status of the local replicas, for operators and metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use enfilade_meta::api::query::{GroupStatus, Usage};
use enfilade_meta::api::root::RootView;
use enfilade_meta::partition;
use enfilade_placement::{EnclosureId, Epoch, PartitionId};

use super::MetadataService;
use crate::metrics::metrics;
use crate::raft::database::DatabaseGuard;
use crate::raft::groups::Group;

/// The pause after an update of the usage gauges, per bucket. It bounds their cost to a constant.
const USAGE_PAUSE: Duration = Duration::from_millis(2);

fn enclosure(id: u64) -> Option<EnclosureId> {
    u32::try_from(id).ok().map(EnclosureId::new)
}

impl MetadataService {
    pub(super) fn statuses(&self) -> Vec<GroupStatus> {
        self.0
            .groups
            .all()
            .iter()
            .map(|group| self.status(group))
            .collect()
    }

    fn status(&self, group: &Group) -> GroupStatus {
        let state = group.metrics();
        let info = group.with_rows(|rows| Ok(partition::read::info(rows, group.id).ok().flatten()));
        let epoch = match (group.id, info) {
            (PartitionId::ROOT, _) => Epoch::FIRST,
            (_, Ok(Some(info))) => info.epoch,
            _ => Epoch::default(),
        };
        GroupStatus {
            group: group.id,
            replica: self.0.replica,
            leader: state.current_leader.and_then(enclosure),
            term: state.current_term,
            applied: state.last_applied.map_or(0, |applied| applied.index),
            voters: state
                .membership_config
                .membership()
                .voter_ids()
                .filter_map(enclosure)
                .collect(),
            learners: state
                .membership_config
                .membership()
                .non_write_voter_ids()
                .filter_map(enclosure)
                .collect(),
            usage: self.usage_of(group),
            epoch,
            votes: group.may_vote(),
            weight: match group.leads() {
                true => self.0.weights.of(group.id),
                false => 0,
            },
        }
    }

    /// Total usage of all buckets in a partition; zero unless this replica leads it.
    fn usage_of(&self, group: &Group) -> Usage {
        let mut sum = Usage::default();
        if group.id == PartitionId::ROOT || !group.leads() {
            return sum;
        }
        let usages = group
            .with_rows(|rows| partition::read::usages(rows, group.id).map_err(super::read::failed));
        for (_, usage) in usages.unwrap_or_default() {
            sum += usage;
        }
        sum
    }

    /// Updates the gauges.
    pub(super) fn gauge(&self) {
        let signed = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
        for group in self.0.groups.all() {
            let (id, state) = (group.id.to_string(), group.metrics());
            let label = [id.as_str()];
            let metrics = metrics();
            metrics
                .group_leader
                .with_label_values(&label)
                .set(i64::from(group.leads()));
            let stopped = i64::from(group.failure().is_some());
            metrics.group_stopped.with_label_values(&label).set(stopped);
            if group.leads() {
                let members = state.membership_config.membership();
                let voters = i64::try_from(members.voter_ids().count()).unwrap_or(i64::MAX);
                metrics.group_voters.with_label_values(&label).set(voters);
            } else {
                let _ = metrics.group_voters.remove_label_values(&label);
            }
            metrics
                .group_term
                .with_label_values(&label)
                .set(signed(state.current_term));
            let applied = state.last_applied.map_or(0, |applied| applied.index);
            metrics
                .group_applied
                .with_label_values(&label)
                .set(signed(applied));
            let last = state.last_log_index.unwrap_or(0);
            metrics
                .group_log
                .with_label_values(&label)
                .set(signed(last));
        }
        match self.0.groups.get(PartitionId::ROOT) {
            Some(root) if root.leads() => metrics().lead_root(),
            _ => metrics().follow_root(),
        }
        let held = self.0.rocks.as_ref().and_then(|rocks| rocks.hold().ok());
        if let Some(Ok(rocks)) = held.as_ref().map(DatabaseGuard::rocks) {
            let [memtables, cache, tables] = rocks.sizes();
            metrics().memtable_bytes.set(signed(memtables));
            metrics().block_cache_bytes.set(signed(cache));
            metrics().table_bytes.set(signed(tables));
        }
    }
}

/// The per-bucket usage gauges of the partitions that this process leads.
#[derive(Default)]
pub(super) struct UsageGauges {
    /// The root revision and the partitions' applied indices that the gauges show.
    shown: Option<(u64, Vec<(PartitionId, u64)>)>,
    next: Duration,
}

impl UsageGauges {
    /// Updates the gauges if their inputs have changed.
    pub(super) fn update(
        &mut self,
        service: &MetadataService,
        view: &RootView,
        led: &BTreeSet<PartitionId>,
    ) {
        let led = led.iter().filter(|id| **id != PartitionId::ROOT);
        let groups: Vec<_> = led.filter_map(|id| service.group(*id).ok()).collect();
        let applied = groups.iter().map(|one| (one.id, *one.applied().borrow()));
        let basis = (view.revision, applied.collect());
        if !self.is_due(basis, view.buckets.len(), service.0.env.clock.now()) {
            return;
        }
        let mut sums: BTreeMap<_, Usage> = BTreeMap::new();
        for group in groups {
            let usages = group.with_rows(|rows| {
                partition::read::usages(rows, group.id).map_err(super::read::failed)
            });
            for (bucket, usage) in usages.unwrap_or_default() {
                *sums.entry(bucket).or_default() += usage;
            }
        }
        // Drop the series of deleted buckets and of partitions now led elsewhere.
        metrics().bucket_objects.reset();
        metrics().bucket_bytes.reset();
        for bucket in view.buckets.values() {
            let Some(usage) = sums.get(&bucket.id) else {
                continue;
            };
            let bytes = usage.bytes + usage.older_bytes + usage.part_bytes;
            let label = [bucket.name.as_str()];
            let objects = metrics().bucket_objects.with_label_values(&label);
            objects.set(usage.objects);
            metrics().bucket_bytes.with_label_values(&label).set(bytes);
        }
    }

    /// Returns whether to update the gauges now, and if so records that they show `basis`.
    fn is_due(
        &mut self,
        basis: (u64, Vec<(PartitionId, u64)>),
        buckets: usize,
        now: Duration,
    ) -> bool {
        if now < self.next || self.shown.as_ref() == Some(&basis) {
            return false;
        }
        self.shown = Some(basis);
        self.next = now + USAGE_PAUSE * u32::try_from(buckets).unwrap_or(u32::MAX);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_read_only_after_a_change_and_at_a_bounded_rate_of_buckets() {
        // The updates in a minute of control loop rounds.
        let updates = |buckets, busy: bool| {
            let mut gauges = UsageGauges::default();
            let due = |round: &u64| {
                let basis = (1, vec![(PartitionId::new(1), round * u64::from(busy))]);
                gauges.is_due(basis, buckets, Duration::from_millis(round * 500))
            };
            (0..120).filter(due).count()
        };
        assert_eq!([updates(50, false), updates(5000, false)], [1, 1]);
        assert_eq!([updates(50, true), updates(5000, true)], [120, 6]);
    }
}
