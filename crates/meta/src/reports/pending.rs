//! The work that waits in each partition, as its leader reports it to the root leader's memory
//! (PROTOCOLS 20). A partition without a recent report counts as having work.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use enfilade_placement::PartitionId;
use parking_lot::Mutex;

use crate::api::pending::{DueGarbage, DueVolumes, PendingAnswer, PendingCall, PendingReport};
use crate::api::root::RootView;
use crate::partition;
use crate::rows::{Rows, RowsError};

/// The most volumes that one look for garbage examines.
const VOLUMES_MAX: usize = 1024;

/// The latest report on each partition.
#[derive(Default)]
pub struct PendingTable(Mutex<TermReports>);

#[derive(Default)]
struct TermReports {
    term: u64,
    /// The reports, with their arrival times.
    partitions: BTreeMap<PartitionId, (Duration, PendingReport)>,
    /// Spares each request a pass over the partitions. Dropped when a report changes.
    summary: Option<Summary>,
}

struct Summary {
    /// The revision of the root state that named the partitions.
    revision: u64,
    /// When the oldest of the reports expires.
    until: Duration,
    garbage: DueGarbage,
    queues: Option<u64>,
}

impl PendingTable {
    /// Serves a request. Reports expire after `silence`, and with the root leader's term.
    pub fn answer(
        &self,
        call: &PendingCall,
        view: &RootView,
        (term, now): (u64, Duration),
        silence: Duration,
    ) -> PendingAnswer {
        let mut heard = self.0.lock();
        if heard.term != term {
            *heard = TermReports {
                term,
                ..TermReports::default()
            };
        }
        match call {
            PendingCall::Report(reports) => {
                for report in reports {
                    let old = heard
                        .partitions
                        .insert(report.partition, (now, report.clone()));
                    if old.is_none_or(|(_, old)| old != *report) {
                        heard.summary = None;
                    }
                }
                PendingAnswer::Report
            }
            PendingCall::Garbage => {
                PendingAnswer::Garbage(heard.summary(view, now, silence).garbage.clone())
            }
            PendingCall::Queues => PendingAnswer::Queues(heard.summary(view, now, silence).queues),
        }
    }
}

impl TermReports {
    fn summary(&mut self, view: &RootView, now: Duration, silence: Duration) -> &Summary {
        self.summary
            .take_if(|summary| summary.revision != view.revision || summary.until <= now);
        self.summary.get_or_insert_with(|| {
            self.partitions.retain(|_, (at, _)| now < *at + silence);
            let arrivals = self.partitions.values().map(|(at, _)| *at);
            let (mut garbage, mut hasher) = (Vec::new(), DefaultHasher::new());
            let mut complete = true;
            for id in view.partitions.keys() {
                let Some((_, report)) = self.partitions.get(id) else {
                    garbage.push((*id, DueVolumes::Any));
                    complete = false;
                    continue;
                };
                if !report.garbage.is_empty() {
                    garbage.push((*id, report.garbage.clone()));
                }
                (id, report.queues).hash(&mut hasher);
            }
            Summary {
                revision: view.revision,
                until: arrivals.min().unwrap_or(now) + silence,
                garbage,
                queues: complete.then(|| hasher.finish()),
            }
        })
    }
}

/// Reads the volumes of a partition with garbage that is at least `grace` old.
pub fn due_volumes(
    rows: &dyn Rows,
    group: PartitionId,
    grace: Duration,
) -> Result<DueVolumes, RowsError> {
    let grace_ms = u64::try_from(grace.as_millis()).unwrap_or(u64::MAX);
    let (volumes, more) = partition::read::old_garbage(rows, group, None, grace_ms, VOLUMES_MAX)?;
    Ok(more.map_or(DueVolumes::Only(volumes), |_| DueVolumes::Any))
}

/// Reads [`PendingReport::queues`].
pub fn queues_hash(rows: &dyn Rows, group: PartitionId) -> Result<u64, RowsError> {
    let mut hasher = DefaultHasher::new();
    for queue in partition::read::queues(rows, group)? {
        let head = queue.head.map(|(sequence, _)| sequence);
        (queue.queue, head, queue.len, queue.dropped).hash(&mut hasher);
    }
    Ok(hasher.finish())
}

#[cfg(test)]
mod tests {
    use enfilade_placement::{Epoch, IntentId, VolumeId};

    use super::*;
    use crate::api::key::RowPrefix;
    use crate::api::root::Partition;

    const SILENCE: Duration = Duration::from_secs(15);

    struct Root {
        table: PendingTable,
        view: RootView,
        at: (u64, Duration),
    }

    impl Root {
        /// A root leader whose partitions have all reported that they are idle.
        fn idle(partitions: u32) -> Self {
            let mut root = Self {
                table: PendingTable::default(),
                view: RootView::default(),
                at: (1, Duration::ZERO),
            };
            for id in 1..=partitions {
                root.add(id);
                root.report(id, &[], 0);
            }
            root
        }

        fn add(&mut self, id: u32) {
            let partition = Partition {
                id: PartitionId::new(id),
                epoch: Epoch::FIRST,
                start: RowPrefix::default(),
                end: None,
                replicas: Vec::new(),
                change: IntentId::new(0),
            };
            self.view.partitions.insert(partition.id, partition);
            self.view.revision += 1;
        }

        fn ask(&self, call: &PendingCall) -> PendingAnswer {
            self.table.answer(call, &self.view, self.at, SILENCE)
        }

        fn report(&self, id: u32, volumes: &[VolumeId], queues: u64) {
            self.ask(&PendingCall::Report(vec![PendingReport {
                partition: PartitionId::new(id),
                garbage: DueVolumes::Only(volumes.to_vec()),
                queues,
            }]));
        }

        fn hints(&self) -> (DueGarbage, Option<u64>) {
            match [PendingCall::Garbage, PendingCall::Queues].map(|call| self.ask(&call)) {
                [PendingAnswer::Garbage(due), PendingAnswer::Queues(hash)] => (due, hash),
                other => panic!("{other:?}"),
            }
        }
    }

    /// PROTOCOLS 20.
    #[test]
    fn only_partitions_with_garbage_are_named_and_only_queues_change_the_hash() {
        let root = Root::idle(500);
        let (due, idle) = root.hints();
        assert!(due.is_empty() && idle.is_some());
        let volumes = vec![VolumeId::new(9)];
        root.report(7, &volumes, 0);
        let due = vec![(PartitionId::new(7), DueVolumes::Only(volumes))];
        assert_eq!(root.hints(), (due, idle));
        root.report(7, &[], 1);
        let (due, busy) = root.hints();
        assert!(due.is_empty() && busy.is_some() && busy != idle);
    }

    /// PROTOCOLS 20.
    #[test]
    fn a_partition_without_a_recent_report_counts_as_having_work() {
        let unknown = |id| (vec![(PartitionId::new(id), DueVolumes::Any)], None);
        let mut root = Root::idle(1);
        let idle = root.hints();
        root.at.1 += SILENCE;
        assert_eq!(root.hints(), unknown(1), "the report expired");
        root.report(1, &[], 0);
        assert_eq!(root.hints(), idle);
        root.at.0 += 1;
        assert_eq!(root.hints(), unknown(1), "another term began");
        root.report(1, &[], 0);
        assert_eq!(root.hints(), idle);
        root.add(2);
        assert_eq!(root.hints(), unknown(2), "a split ended");
    }
}
