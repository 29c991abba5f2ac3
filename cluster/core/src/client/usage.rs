//! The usage of several buckets, summed over the partitions.

use std::collections::{BTreeMap, BTreeSet};

use enfilade_placement::BucketId;
use futures::{StreamExt, TryStreamExt, stream};

use super::retry::{Client, Transport, unexpected};
use crate::api::Result;
use crate::api::error::MetadataError;
use crate::api::key::RowPrefix;
use crate::api::level::Level;
use crate::api::query::Usage;
use crate::api::root::Partition;
use crate::call::{Answer, Call};

/// The number of partitions that are asked at once.
const REQUESTS_MAX: usize = 16;

impl<T: Transport> Client<T> {
    /// Implements [`crate::api::MetadataClient::usage_of`].
    pub(super) async fn sum_usages(
        &self,
        buckets: &BTreeSet<BucketId>,
    ) -> Result<BTreeMap<BucketId, Usage>> {
        let Some(last) = buckets.last() else {
            return Ok(BTreeMap::new());
        };
        let (mut effort, end) = (self.effort(), RowPrefix::of_bucket(*last).after());
        self.require(Level::SECOND, &mut effort).await?;
        loop {
            let partitions = self.view(&mut effort).await?.covering(&[], end.as_deref());
            let requests = stream::iter(partitions).map(|one| self.shares(one, buckets));
            match requests.buffered(REQUESTS_MAX).try_concat().await {
                Ok(shares) => {
                    let mut sums = BTreeMap::<_, Usage>::new();
                    for (bucket, share) in shares {
                        *sums.entry(bucket).or_default() += share;
                    }
                    return Ok(sums);
                }
                Err(MetadataError::StaleRoute(why)) => self.reroute(&mut effort, why).await?,
                Err(error) => return Err(error),
            }
        }
    }

    /// Counters stay with the parent in a split, so a partition may have a share of any bucket
    /// that does not end before its range.
    async fn shares(
        &self,
        partition: Partition,
        buckets: &BTreeSet<BucketId>,
    ) -> Result<Vec<(BucketId, Usage)>> {
        let may_have_share = |bucket: &BucketId| {
            let end = RowPrefix::of_bucket(*bucket).after();
            end.is_none_or(|end| partition.start.as_bytes() < end.as_slice())
        };
        let call = Call::Usages {
            partition: partition.id,
            epoch: partition.epoch,
            buckets: buckets.iter().copied().filter(may_have_share).collect(),
        };
        match self.perform(&call, &mut self.effort()).await? {
            Answer::Usages(shares) => Ok(shares),
            _ => Err(unexpected(&call)),
        }
    }
}
