//! The usage of several buckets, summed over the partitions.

use std::collections::{BTreeMap, BTreeSet};

use enfilade_placement::BucketId;
use futures::{StreamExt, TryStreamExt, stream};

use super::retry::{Client, Transport, unexpected};
use crate::api::Result;
use crate::api::error::MetadataError;
use crate::api::key::RowPrefix;
use crate::api::query::Usage;
use crate::api::root::Partition;
use crate::call::{Answer, Call};

/// The number of partitions that are asked at once.
const REQUESTS_MAX: usize = 16;

/// The most buckets whose past shares are kept.
const KEPT_MAX: usize = 1 << 16;

/// Counters stay with the parent in a split, so a partition may have a share of a bucket that now
/// begins after its range. Such a share never changes, so their sum holds until the next split.
#[derive(Default)]
pub(super) struct PastShares {
    /// The number of partitions for which the sums hold.
    partitions: usize,
    sums: BTreeMap<BucketId, Usage>,
}

/// Whether a partition's range ends before a bucket.
fn precedes(partition: &Partition, bucket: BucketId) -> bool {
    let end = partition.end.as_ref();
    end.is_some_and(|end| *end <= RowPrefix::of_bucket(bucket))
}

/// Whether it begins after a bucket.
fn follows(partition: &Partition, bucket: BucketId) -> bool {
    let end = RowPrefix::of_bucket(bucket).after();
    end.is_some_and(|end| partition.start.as_bytes() >= end.as_slice())
}

impl<T: Transport> Client<T> {
    /// Implements [`crate::api::MetadataClient::usage_of`].
    pub(super) async fn sum_usages(
        &self,
        buckets: &BTreeSet<BucketId>,
    ) -> Result<BTreeMap<BucketId, Usage>> {
        if buckets.is_empty() {
            return Ok(BTreeMap::new());
        }
        let mut effort = self.effort();
        loop {
            let partitions = self.view(&mut effort).await?.covering(&[], None);
            match self.sum_over(partitions, buckets).await {
                Err(MetadataError::StaleRoute(why)) => self.reroute(&mut effort, why).await?,
                sums => return sums,
            }
        }
    }

    async fn sum_over(
        &self,
        partitions: Vec<Partition>,
        buckets: &BTreeSet<BucketId>,
    ) -> Result<BTreeMap<BucketId, Usage>> {
        let (count, mut known) = (partitions.len(), BTreeMap::new());
        {
            let past = self.past_shares.lock();
            for bucket in buckets.iter().filter(|_| past.partitions == count) {
                known.extend(past.sums.get(bucket).map(|sum| (*bucket, *sum)));
            }
        }
        let mut requests = Vec::new();
        for partition in partitions {
            let is_wanted = |bucket: &BucketId| match precedes(&partition, *bucket) {
                true => !known.contains_key(bucket),
                false => !follows(&partition, *bucket),
            };
            let wanted = Vec::from_iter(buckets.iter().copied().filter(is_wanted));
            if !wanted.is_empty() {
                requests.push(self.shares(partition, wanted));
            }
        }
        let shares = stream::iter(requests).buffered(REQUESTS_MAX);
        let mut sums = BTreeMap::<_, Usage>::new();
        for (bucket, share, is_past) in shares.try_concat().await? {
            let sum = if is_past { &mut known } else { &mut sums };
            *sum.entry(bucket).or_default() += share;
        }
        let mut past = self.past_shares.lock();
        if past.partitions != count || past.sums.len() > KEPT_MAX {
            (past.partitions, past.sums) = (count, BTreeMap::new());
        }
        for bucket in buckets {
            let share = known.get(bucket).copied().unwrap_or_default();
            past.sums.insert(*bucket, share);
            if share != Usage::default() {
                *sums.entry(*bucket).or_default() += share;
            }
        }
        Ok(sums)
    }

    /// A partition's shares, and whether each is of a bucket that has left it.
    async fn shares(
        &self,
        partition: Partition,
        buckets: Vec<BucketId>,
    ) -> Result<Vec<(BucketId, Usage, bool)>> {
        let call = Call::Usages {
            partition: partition.id,
            epoch: partition.epoch,
            buckets,
        };
        let Answer::Usages(shares) = self.perform(&call, &mut self.effort()).await? else {
            return Err(unexpected(&call));
        };
        let told = |(bucket, share)| (bucket, share, precedes(&partition, bucket));
        Ok(shares.into_iter().map(told).collect())
    }
}
