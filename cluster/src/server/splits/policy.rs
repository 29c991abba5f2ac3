//! The automatic split policy. A partition is split when it has grown large, or when its write rate
//! is too high for one leader and other processes could share the load.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use enfilade_meta::api::MetadataClient as _;
use enfilade_meta::api::Result;
use enfilade_meta::api::command::{PartitionCommand, PartitionEnvelope};
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::key::{ObjectKey, RowPrefix};
use enfilade_meta::api::root::{Partition, RootCommand, RootView};
use enfilade_meta::client::in_process;
use enfilade_placement::{PartitionId, RequestId};
use parking_lot::Mutex;

use crate::raft::groups::Group;
use crate::raft::split_point;
use crate::server::MetadataService;
use crate::settings::KeeperSettings;

/// One in this many writes is sampled. Must be a power of two.
const SAMPLED: u128 = 64;
/// Number of most recent samples kept per partition.
const SAMPLES_MAX: usize = 256;
/// Minimum number of samples needed to choose a split point.
const SAMPLES_MIN: usize = 32;

/// Recently written keys, sampled per partition.
#[derive(Default)]
pub(crate) struct Samples(Mutex<BTreeMap<PartitionId, VecDeque<RowPrefix>>>);

impl Samples {
    /// Samples a write's key. Request ids are random, so they select the sample.
    pub(crate) fn note(&self, partition: PartitionId, envelope: &PartitionEnvelope) {
        if !envelope.request.get().is_multiple_of(SAMPLED) {
            return;
        }
        let PartitionCommand::Key { bucket, key, .. } = &envelope.command else {
            return;
        };
        let row = ObjectKey::new(*bucket, key.as_str()).row_prefix();
        let mut all = self.0.lock();
        let samples = all.entry(partition).or_default();
        if samples.len() >= SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back(row);
    }

    /// Returns the median sampled key; `None` if there are too few samples or a split there would
    /// not divide the load.
    fn middle(&self, partition: &Partition) -> Option<RowPrefix> {
        let mut keys: Vec<RowPrefix> = self.0.lock().get(&partition.id)?.iter().cloned().collect();
        let inside = |key: &RowPrefix| {
            *key > partition.start && partition.end.as_ref().is_none_or(|end| key < end)
        };
        keys.retain(inside);
        keys.sort_unstable();
        if keys.len() < SAMPLES_MIN {
            return None;
        }
        let middle = keys.get(keys.len() / 2)?.clone();
        let before = keys.partition_point(|key| *key < middle);
        (before >= keys.len() / 4).then_some(middle)
    }

    fn forget(&self, led: &BTreeSet<PartitionId>) {
        self.0.lock().retain(|id, _| led.contains(id));
    }
}

/// Why a partition is split.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SplitReason {
    Size,
    Load,
}

/// The last load measurement of a partition that this process leads.
#[derive(Debug, Clone, Copy, Default)]
struct LoadSample {
    /// The time of the measurement, and the applied index at that time.
    at: Duration,
    applied: u64,
    /// Consecutive checks in which the partition was busy.
    busy: u32,
}

/// Consecutive busy checks required for a split, so that a one-minute burst does not cause one.
const BUSY_LOOKS: u32 = 4;

/// Once every process has a partition, a busy one needs this size. Ascending keys keep the last
/// partition busy however often it is split, and partitions are never merged.
const BUSY_BYTES_MIN: u64 = 1 << 30;

/// Decides whether to split a partition, given its size and its entries per second.
fn judge(
    settings: &KeeperSettings,
    view: &RootView,
    bytes: u64,
    rate: u64,
    busy: &mut u32,
) -> Option<SplitReason> {
    let is_busy = settings.split_load > 0 && rate >= settings.split_load;
    *busy = if is_busy { *busy + 1 } else { 0 };
    // Run one split at a time, then evaluate again.
    if !view.splits.is_empty() {
        return None;
    }
    if settings.split_size > 0 && bytes >= settings.split_size {
        return Some(SplitReason::Size);
    }
    let hosts: BTreeSet<_> = view
        .groups()
        .flat_map(|group| view.replicas_of(group))
        .collect();
    // The other partitions may be idle, so their number says nothing about the load of the hosts.
    let is_large = hosts.len() > 1 && bytes >= BUSY_BYTES_MIN;
    let spreads = is_large || view.partitions.len() < hosts.len();
    (*busy >= BUSY_LOOKS && spreads).then_some(SplitReason::Load)
}

/// Evaluates the partitions that this process leads for automatic splits.
#[derive(Default)]
pub(crate) struct SplitPolicy {
    at: Duration,
    seen: BTreeMap<PartitionId, LoadSample>,
}

impl SplitPolicy {
    /// Checks the partitions if a check is due, and asks root to order at most one split.
    pub(crate) fn keep(
        &mut self,
        service: &MetadataService,
        view: &RootView,
        led: &BTreeSet<PartitionId>,
    ) {
        let (now, settings) = (service.0.env.clock.now(), &service.0.settings.keeper);
        if now.saturating_sub(self.at) < settings.splits {
            return;
        }
        self.at = now;
        self.seen.retain(|id, _| led.contains(id));
        service.0.samples.forget(led);
        service.0.weights.forget(led);
        for id in led {
            let (Some(partition), Ok(group)) = (view.partitions.get(id), service.group(*id)) else {
                continue;
            };
            let applied = *group.applied().borrow();
            let seen = self.seen.entry(*id).or_insert(LoadSample {
                at: now,
                applied,
                busy: 0,
            });
            let millis = now.saturating_sub(seen.at).as_millis().max(1);
            let entries = u128::from(applied.saturating_sub(seen.applied));
            let rate = u64::try_from(entries * 1000 / millis).unwrap_or(u64::MAX);
            let seen_before = seen.at < now;
            (seen.at, seen.applied) = (now, applied);
            let bytes = match size(service, &group) {
                Ok(bytes) => bytes,
                Err(error) => {
                    tracing::warn!(partition = %id, %error, "failed to estimate partition size");
                    continue;
                }
            };
            if seen_before {
                service.0.weights.note(*id, bytes, rate);
            }
            if let Some(why) = judge(settings, view, bytes, rate, &mut seen.busy) {
                tracing::info!(partition = %id, ?why, bytes, rate, "requesting automatic split");
                let (service, partition) = (service.clone(), partition.clone());
                let (tasks, stop) = (service.0.tasks.clone(), service.0.stop.clone());
                let order = async move {
                    if let Err(error) = service.order_split(&partition, why).await {
                        tracing::warn!(partition = %partition.id, %error,
                            "failed to start automatic partition split");
                    }
                };
                tasks.spawn(async move { stop.run_until_cancelled(order).await });
                return;
            }
        }
    }
}

fn size(service: &MetadataService, group: &Group) -> std::io::Result<u64> {
    let rows = &*service.0.groups.parts.rows;
    let range = split_point::range(rows, group.id)?;
    range.map_or(Ok(0), |range| split_point::size(rows, &range))
}

impl MetadataService {
    async fn order_split(&self, partition: &Partition, why: SplitReason) -> Result<()> {
        let busiest = match why {
            SplitReason::Load => self.0.samples.middle(partition),
            SplitReason::Size => None,
        };
        let at = match busiest {
            Some(at) => Some(at),
            None => self.middle(partition.id).await?,
        };
        let few = || MetadataError::Unavailable("the partition has no split point".to_owned());
        let command = RootCommand::BeginSplit {
            partition: partition.id,
            epoch: partition.epoch,
            at: at.ok_or_else(few)?,
        };
        let request = RequestId::new(self.0.env.random.next_u128());
        let ordered = in_process::client(self).root(request, command).await?;
        ordered
            .map(drop)
            .map_err(|refusal| MetadataError::Unavailable(refusal.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use enfilade_placement::{BucketId, EnclosureId, Epoch, IntentId};

    use super::*;
    use enfilade_meta::api::command::{GroupTime, KeyOp};

    fn partition(id: u32) -> Partition {
        Partition {
            id: PartitionId::new(id),
            epoch: Epoch::FIRST,
            start: RowPrefix::default(),
            end: None,
            replicas: (1..=3).map(EnclosureId::new).collect(),
            change: IntentId::new(0),
        }
    }

    fn view(partitions: u32) -> RootView {
        let mut view = RootView::default();
        for id in 1..=partitions {
            view.partitions.insert(PartitionId::new(id), partition(id));
        }
        view
    }

    #[test]
    fn a_large_partition_is_split_and_a_busy_one_while_that_spreads_its_load() {
        let settings = KeeperSettings::default();
        let ask = |view: &RootView, bytes, rates: &[u64]| {
            let (mut busy, mut last) = (0, None);
            for rate in rates {
                last = judge(&settings, view, bytes, *rate, &mut busy);
            }
            last
        };
        let (rush, calm) = (settings.split_load, settings.split_load - 1);
        assert_eq!(
            ask(&view(9), settings.split_size, &[0]),
            Some(SplitReason::Size)
        );
        assert_eq!(ask(&view(2), settings.split_size - 1, &[0]), None);
        assert_eq!(ask(&view(2), 0, &[rush; 4]), Some(SplitReason::Load));
        assert_eq!(ask(&view(2), 0, &[rush, rush, calm, rush]), None);
        assert_eq!(ask(&view(3), 0, &[rush; 9]), None, "each process leads one");
        let large = ask(&view(200), BUSY_BYTES_MIN, &[rush; 4]);
        assert_eq!(large, Some(SplitReason::Load));
        assert_eq!(ask(&view(200), BUSY_BYTES_MIN, &[calm; 4]), None);
        let mut other = view(2);
        let split = enfilade_meta::api::split::Split {
            id: IntentId::new(1),
            partition: PartitionId::new(2),
            child: PartitionId::new(3),
            at: RowPrefix::of_bucket(BucketId::new(1)),
        };
        other.splits.insert(split.partition, split);
        assert_eq!(ask(&other, u64::MAX, &[rush; 9]), None, "one at a time");
    }

    #[test]
    fn a_busy_partition_is_split_where_its_writes_are_halved() {
        let samples = Samples::default();
        let id = PartitionId::new(1);
        let write = |number: u64, key: &str| {
            let envelope = PartitionEnvelope {
                request: RequestId::new(u128::from(number) * SAMPLED),
                deadline: GroupTime(0),
                epoch: Epoch::FIRST,
                command: PartitionCommand::Key {
                    bucket: BucketId::new(1),
                    revision: 1,
                    key: key.to_owned(),
                    op: KeyOp::AbortUpload {
                        upload: enfilade_placement::UploadId::new(1),
                    },
                },
            };
            samples.note(id, &envelope);
        };
        for number in 0..30 {
            write(number, "a");
        }
        assert_eq!(samples.middle(&partition(1)), None, "too few");
        for number in 0..30 {
            write(number, "a");
        }
        assert_eq!(
            samples.middle(&partition(1)),
            None,
            "one key cannot be split"
        );
        for number in 0..200 {
            write(number, &format!("k{number:03}"));
        }
        let middle = samples.middle(&partition(1)).unwrap();
        let (_, key) = middle.parts().unwrap();
        assert!(("k050".."k150").contains(&key.as_str()), "{key}");
    }
}
