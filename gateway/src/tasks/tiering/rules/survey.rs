//! Measures the live data on the drives, and how cold the part is that may spill.

use std::collections::BTreeMap;
use std::ops::AddAssign;

use enfilade_meta::api::class::{BucketStorage, ClassCatalog};
use enfilade_meta::api::key::RowPrefix;
use enfilade_meta::api::query::PAGE_MAX;
use enfilade_meta::api::record::{Blob, Layout, ObjectRecord, Place};
use enfilade_meta::api::root::{Bucket, Partition};
use enfilade_meta::api::work::{ScanQuery, ScannedVersion};
use enfilade_placement::{PartitionId, Profile};

use super::goal::{last_use_ms, spill_tier};
use super::{buckets, objection, policy_of};
use crate::jobs::{JobError, TaskContext};
use crate::path::watermarks::Watermarks;

/// The most bins: 2 MiB or so. They resolve ten years of continuous writes to 2.3 hours.
const BINS_MAX: usize = 1 << 16;

/// An amount of data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Tally {
    pub(super) objects: u64,
    /// The size of the objects.
    pub(super) bytes: u64,
    /// Their size on the drives, with parity.
    pub(super) raw: u64,
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.objects += other.objects;
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.raw = self.raw.saturating_add(other.raw);
    }
}

/// Data by the time of its last use. The bins widen as needed to bound the memory.
#[derive(Debug, Default)]
pub(super) struct Histogram {
    /// A bin spans two to the power of `shift` milliseconds.
    shift: u32,
    bins: BTreeMap<u64, Tally>,
    pub(super) total: Tally,
}

impl Histogram {
    pub(super) fn add(&mut self, used_ms: u64, tally: Tally) {
        self.total += tally;
        *self.bins.entry(used_ms >> self.shift).or_default() += tally;
        while self.bins.len() > BINS_MAX {
            self.shift += 1;
            for (bin, tally) in std::mem::take(&mut self.bins) {
                *self.bins.entry(bin >> 1).or_default() += tally;
            }
        }
    }

    /// The coldest data that occupies at least `raw` bytes, or else all data, and a time before
    /// which exactly that data was last used. `None` if that is nothing.
    pub(super) fn coldest(&self, raw: u64) -> Option<(u64, Tally)> {
        let (mut sum, mut found) = (Tally::default(), None);
        for (bin, tally) in &self.bins {
            if sum.raw >= raw {
                break;
            }
            sum += *tally;
            found = Some((bin.saturating_add(1).saturating_mul(1 << self.shift), sum));
        }
        found
    }
}

/// The result of a scan of all records.
#[derive(Debug, Default)]
pub(super) struct Survey {
    /// The bytes that live versions and parts occupy on the drives. Unlike the drives' own figures,
    /// this leaves out deleted and migrated data that awaits garbage collection.
    pub(super) live: u64,
    /// The versions that may spill.
    pub(super) movable: Histogram,
}

impl Survey {
    /// Scans every bucket.
    pub(super) async fn take(task: &TaskContext, marks: Watermarks) -> Result<Self, JobError> {
        let (store, mut survey) = (task.store(), Self::default());
        let Some(catalog) = store.view.catalog() else {
            return Ok(survey);
        };
        for bucket in buckets(store) {
            let parts = store.metadata.usage(bucket.id).await?.part_bytes;
            let parts = u64::try_from(parts).unwrap_or(0);
            let settings = BucketStorage::of(&store.view.documents(), bucket.id);
            // One bucket must not stop the spilling of all, and this is only an estimate.
            let profile = profile_of(&catalog, settings.unwrap_or_default().class_name());
            survey.live = survey.live.saturating_add(striped_len(profile, parts));
            // Nothing spills from a bucket whose rules cannot be read.
            let (policy, now_ms) = (policy_of(store, &bucket).ok(), task.now_ms());
            let add = |ScannedVersion { key, record, .. }: &ScannedVersion| {
                let tally = Tally {
                    objects: 1,
                    bytes: record.len,
                    raw: raw_len(record, &catalog),
                };
                survey.live = survey.live.saturating_add(tally.raw);
                let tier = (policy.as_ref()).and_then(|it| spill_tier(marks, it, key, record));
                if tier.is_some_and(|tier| objection(store, tier, record, now_ms).is_none()) {
                    survey.movable.add(last_use_ms(record), tally);
                }
            };
            for_each_version(task, &bucket, add).await?;
        }
        Ok(survey)
    }
}

/// Visits the versions of a bucket in all partitions, and counts them as scanned.
pub(super) async fn for_each_version(
    task: &TaskContext,
    bucket: &Bucket,
    mut visit: impl FnMut(&ScannedVersion) + Send,
) -> Result<(), JobError> {
    let visit_all = |versions: Vec<ScannedVersion>| {
        versions.iter().for_each(&mut visit);
        std::future::ready(Ok(()))
    };
    for_each_page(task, bucket, visit_all).await
}

/// As [`for_each_version`], for a visit that awaits something.
pub(super) async fn for_each_page<F: Future<Output = Result<(), JobError>> + Send>(
    task: &TaskContext,
    bucket: &Bucket,
    mut visit: impl FnMut(Vec<ScannedVersion>) -> F + Send,
) -> Result<(), JobError> {
    let (root, work) = (task.store().view.root(), task.store().metadata.work());
    let partitions = root.partitions.values().filter(|one| covers(one, bucket));
    let partitions: Vec<PartitionId> = partitions.map(|one| one.id).collect();
    for partition in partitions {
        let mut after = None;
        loop {
            let query = ScanQuery {
                bucket: bucket.id,
                prefix: String::new(),
                after,
                limit: PAGE_MAX,
                inline_min: 0,
            };
            let page = work.scan(partition, query).await?;
            task.progress(|progress| progress.scanned += page.versions.len() as u64);
            visit(page.versions).await?;
            after = page.next;
            if after.is_none() {
                break;
            }
            // An in-process client may never yield, and the lease is renewed on this task.
            tokio::task::yield_now().await;
        }
    }
    Ok(())
}

fn covers(partition: &Partition, bucket: &Bucket) -> bool {
    let first = RowPrefix::of_bucket(bucket.id);
    partition.end.as_ref().is_none_or(|end| first < *end)
        && (first.after()).is_none_or(|after| partition.start.as_bytes() < after.as_slice())
}

/// The bytes that a version occupies on the drives, without padding and log headers.
fn raw_len(record: &ObjectRecord, catalog: &ClassCatalog) -> u64 {
    let of_blob = |blob: &Blob| match blob.place {
        Place::Inline => 0,
        Place::Striped {
            profile, layout, ..
        } => match layout {
            Layout::Full => striped_len(profile, blob.len),
            Layout::Shortened => blob.len * (1 + profile.m() as u64),
        },
    };
    match record.content.in_record() {
        _ if !record.is_local() => 0,
        Some(blobs) => blobs.iter().map(of_blob).sum(),
        None => {
            let profile = profile_of(catalog, record.extensions().class_name());
            striped_len(profile, record.stored_len())
        }
    }
}

fn profile_of(catalog: &ClassCatalog, class: &str) -> Profile {
    let class = catalog.storing(class);
    class.unwrap_or(catalog.standard()).profile
}

fn striped_len(profile: Profile, len: u64) -> u64 {
    let unit = len.div_ceil(profile.k() as u64);
    unit.saturating_mul(profile.width() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: Tally = Tally {
        objects: 1,
        bytes: 10,
        raw: 15,
    };

    #[test]
    fn the_cutoff_selects_just_enough_of_the_coldest_data() {
        let mut histogram = Histogram::default();
        assert_eq!(histogram.coldest(1), None);
        for used_ms in [300, 100, 200] {
            histogram.add(used_ms, ONE);
        }
        let coldest = |raw| histogram.coldest(raw).map(|(at, sum)| (at, sum.objects));
        assert_eq!(coldest(0), None);
        assert_eq!(coldest(15), Some((101, 1)));
        assert_eq!(coldest(16), Some((201, 2)));
        assert_eq!(coldest(u64::MAX), Some((301, 3)));
    }

    #[test]
    fn many_distinct_times_widen_the_bins_and_keep_the_cutoff_exact() {
        let mut histogram = Histogram::default();
        let times = || (0..300_000u64).map(|number| 1_700_000_000_000 + number * 997);
        times().for_each(|used_ms| histogram.add(used_ms, ONE));
        assert!(histogram.bins.len() <= BINS_MAX);
        let (cutoff, sum) = histogram.coldest(100_000 * ONE.raw).unwrap();
        assert_eq!(
            times().filter(|at| *at < cutoff).count() as u64,
            sum.objects
        );
        assert!((100_000..100_010).contains(&sum.objects), "{sum:?}");
    }
}
