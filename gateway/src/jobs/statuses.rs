//! A gateway's copy of the status of all partitions. While the queues are unchanged, it reads a
//! partition only when time has made a task due there, so idle jobs cost one request per round.

use std::time::Duration;

use enfilade_meta::api::Result;
use enfilade_meta::api::work::{WorkClient, WorkStatus};

/// After a change, every round reads all partitions for this long. That finds new entries sooner
/// than their leaders report them.
const ALERT: Duration = Duration::from_secs(10);

/// The longest time without a read of a partition, multiplied by the number of partitions.
const REST_MAX: Duration = Duration::from_secs(60);

/// The latest status of each partition, and the time at which to read it again.
#[derive(Default)]
pub(super) struct Statuses {
    all: Vec<WorkStatus>,
    /// The wall time of each read, in milliseconds.
    read_ms: Vec<u64>,
    /// The wall time of the next read of each partition, with its index; the earliest first.
    due: Vec<(u64, usize)>,
    /// The wall time of the latest read.
    latest_ms: u64,
    /// The latest hash of all queues.
    hash: Option<u64>,
    /// Every round reads all partitions, until one has succeeded after this monotonic time.
    alert_until: Option<Duration>,
}

impl Statuses {
    /// The partitions in key order.
    pub(super) fn all(&self) -> &[WorkStatus] {
        &self.all
    }

    /// Records that tasks or jobs have changed, so that the next rounds read all partitions.
    pub(super) fn invalidate(&mut self) {
        self.hash = None;
    }

    /// Reads the partitions that may have work, and returns their number. Unless that is zero, the
    /// caller must then call [`Self::plan`].
    pub(super) async fn refresh(
        &mut self,
        work: &dyn WorkClient,
        now: Duration,
        now_ms: u64,
    ) -> Result<usize> {
        let hash = work.queues_hash().await.ok().flatten();
        if hash.is_none() || hash != self.hash || now_ms < self.latest_ms {
            (self.hash, self.alert_until) = (hash, Some(now + ALERT));
        }
        let due = &self.due[..self.due.partition_point(|(at, _)| *at <= now_ms)];
        match (self.alert_until, due) {
            (None, []) => return Ok(0),
            (None, &[(_, index)]) => {
                let status = work.partition_status(self.all[index].partition).await?;
                // After a split, the ranges would have a gap.
                if status.end == self.all[index].end {
                    (self.all[index], self.read_ms[index]) = (status, now_ms);
                    self.latest_ms = now_ms;
                    return Ok(1);
                }
            }
            _ => {}
        }
        self.all = work.status().await?;
        (self.read_ms, self.latest_ms) = (vec![now_ms; self.all.len()], now_ms);
        self.due.clear();
        self.alert_until.take_if(|until| now >= *until);
        Ok(self.all.len())
    }

    /// Schedules the next reads. `rest` takes an index into [`Self::all`], and returns the time for
    /// which that partition has no due task unless a queue changes.
    pub(super) fn plan(&mut self, rest: impl Fn(usize, &WorkStatus) -> Duration) {
        let longest = REST_MAX * u32::try_from(self.all.len()).unwrap_or(u32::MAX);
        let due = |(index, status)| {
            let rest = rest(index, status).min(longest).as_millis();
            let rest = u64::try_from(rest).unwrap_or(u64::MAX);
            (self.read_ms[index].saturating_add(rest), index)
        };
        self.due = self.all.iter().enumerate().map(due).collect();
        self.due.sort_unstable();
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use enfilade_meta::api::MetadataClient;
    use enfilade_meta::api::command::{Conditions, KeyOp, NewObject, WriteRequest};
    use enfilade_meta::api::key::RowPrefix;
    use enfilade_meta::api::memory::MemoryMetadata;
    use enfilade_meta::api::record::{Attributes, Blob, Place};
    use enfilade_meta::api::root::{BootstrapParams, RootCommand};
    use enfilade_meta::api::work::{Message, Queue};
    use enfilade_meta::env::Env;
    use enfilade_placement::{BlobId, BucketId, ClusterId, EnclosureId, Profile, RequestId};

    use super::*;

    const BUCKET: BucketId = BucketId::new(1);

    struct Rig {
        metadata: MemoryMetadata,
        statuses: Statuses,
        seconds: u64,
        /// The rest of the first partition. The others have no tasks.
        rest: Duration,
    }

    impl Rig {
        async fn new(partitions: u128) -> Self {
            let birth = BootstrapParams {
                cluster: ClusterId::new(1),
                profile: Profile::new(4, 2).unwrap(),
                volume_target: 1 << 30,
                open_volumes: 0,
                replicas: vec![EnclosureId::new(1)],
            };
            let mut rig = Self {
                metadata: MemoryMetadata::born(birth, Env::seeded(1)),
                statuses: Statuses::default(),
                seconds: 0,
                rest: Duration::MAX,
            };
            let create = RootCommand::CreateBucket {
                name: "bucket".to_owned(),
                owner: "owner".to_owned(),
                created_ms: 1,
            };
            let created = rig.metadata.root(RequestId::new(1000), create).await;
            created.unwrap().unwrap();
            for number in 1..partitions {
                rig.split(number).await;
            }
            assert_eq!(rig.reads(11).await, 11 * partitions as usize);
            rig
        }

        /// Splits the last partition.
        async fn split(&self, number: u128) {
            let view = self.metadata.watch(0, Duration::ZERO).await.unwrap();
            let last = view.partitions.values().find(|one| one.end.is_none());
            let split = RootCommand::BeginSplit {
                partition: last.unwrap().id,
                epoch: last.unwrap().epoch,
                at: RowPrefix::of_keys_from(BUCKET, &format!("{number:02}")),
            };
            let outcome = self.metadata.root(RequestId::new(number), split).await;
            outcome.unwrap().unwrap();
        }

        /// Runs one round per second, and returns the number of partitions that they read.
        async fn reads(&mut self, rounds: u64) -> usize {
            let mut total = 0;
            for _ in 0..rounds {
                self.seconds += 1;
                let (now, work) = (Duration::from_secs(self.seconds), self.metadata.work());
                let read = self.statuses.refresh(work, now, self.seconds * 1000).await;
                total += read.unwrap();
                let rest = self.rest;
                self.statuses
                    .plan(|index, _| if index == 0 { rest } else { Duration::MAX });
            }
            total
        }
    }

    #[tokio::test(start_paused = true)]
    async fn idle_reads_do_not_grow_with_the_partitions() {
        for partitions in [1, 2, 20] {
            let mut rig = Rig::new(partitions).await;
            assert_eq!(rig.reads(1200).await, 20, "{partitions} partitions");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_that_time_makes_due_costs_only_its_partition() {
        let mut rig = Rig::new(20).await;
        rig.rest = Duration::from_secs(5);
        assert_eq!(rig.reads(100).await, 20);
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_entry_a_split_and_an_invalidation_are_seen_in_the_next_round() {
        let mut rig = Rig::new(3).await;
        let blob = Blob {
            id: BlobId::new(7),
            len: 0,
            crc64: 0,
            place: Place::Inline,
        };
        let put = KeyOp::Put {
            object: NewObject {
                etag: "etag".to_owned(),
                modified_ms: 1,
                attributes: Attributes::default(),
                checksum: None,
                blob,
                inline: Bytes::new(),
            },
            conditions: Conditions::default(),
        };
        let message = Message {
            queue: Queue::Placement,
            body: Bytes::new(),
        };
        let write = WriteRequest {
            request: BlobId::new(7).into(),
            bucket: BUCKET,
            revision: 1,
            key: "z".to_owned(),
            op: put.publishing(vec![message]),
        };
        rig.metadata.write(write).await.unwrap().unwrap();
        assert_eq!(rig.reads(1).await, 3);
        assert!(rig.statuses.all()[2].queue(Queue::Placement).is_some());
        assert_eq!(rig.reads(20).await, 30);
        rig.split(3).await;
        assert_eq!(rig.reads(20).await, 44);
        rig.statuses.invalidate();
        assert_eq!(rig.reads(20).await, 44);
    }
}
