//! Level checks, and reads of the extensions of uploads and listed versions.

use std::collections::BTreeMap;

use enfilade_placement::BlobId;
use enfilade_placement::{BucketId, PartitionId};

use super::retry::{Client, RetryState, Transport, unexpected};
use crate::api::Result;
use crate::api::error::MetadataError;
use crate::api::key::ObjectKey;
use crate::api::level::Level;
use crate::api::query::PAGE_MAX;
use crate::api::record::Blob;
use crate::call::{Answer, Call};

impl<T: Transport> Client<T> {
    /// The cluster's level. A cached level below `wanted` is confirmed first, because the level may
    /// have been raised since.
    pub(super) async fn level(&self, wanted: Level, effort: &mut RetryState) -> Result<Level> {
        match self.known_view().map(|view| Level::new(view.level)) {
            Some(level) if level >= wanted => Ok(level),
            _ => Ok(Level::new(self.refresh(effort).await?.level)),
        }
    }

    /// Fails unless the cluster has reached the level that a command requires (PROTOCOLS 10).
    pub(super) async fn require(&self, since: Level, effort: &mut RetryState) -> Result<()> {
        if since == Level::FIRST {
            return Ok(());
        }
        let allowed = self
            .level(since, effort)
            .await?
            .allows("this feature", since);
        allowed.map_err(|error| MetadataError::Invalid(error.to_string()))
    }

    /// Implements [`crate::api::MetadataClient::references`].
    pub(super) async fn look_up_blobs(
        &self,
        blobs: &[(ObjectKey, BlobId)],
    ) -> Result<Vec<Option<Blob>>> {
        let mut buckets = BTreeMap::<BucketId, (Vec<usize>, Vec<(String, BlobId)>)>::new();
        for (index, (at, blob)) in blobs.iter().enumerate() {
            let (indices, entries) = buckets.entry(at.bucket).or_default();
            indices.push(index);
            entries.push((at.key.clone(), *blob));
        }
        let mut all = vec![None; blobs.len()];
        for (bucket, (indices, entries)) in buckets {
            let request = |partition, entries| Call::References {
                partition,
                bucket,
                entries,
            };
            let response = |answer| match answer {
                Answer::References(found) => Some(found),
                _ => None,
            };
            let found = self.look_up(bucket, &entries, request, response).await?;
            for (index, blob) in indices.into_iter().zip(found) {
                all[index] = blob;
            }
        }
        Ok(all)
    }

    /// Looks up a value for each entry, with one request per partition and page.
    pub(super) async fn look_up<E: Clone + Sync, V: Clone + Default + Send>(
        &self,
        bucket: BucketId,
        entries: &[(String, E)],
        request: impl Fn(PartitionId, Vec<(String, E)>) -> Call + Send,
        response: impl Fn(Answer) -> Option<Vec<V>> + Send,
    ) -> Result<Vec<V>> {
        let mut effort = self.effort();
        let mut values = vec![V::default(); entries.len()];
        if entries.is_empty() {
            return Ok(values);
        }
        'routes: loop {
            let mut batches: BTreeMap<PartitionId, Vec<usize>> = BTreeMap::new();
            for (index, (key, _)) in entries.iter().enumerate() {
                let row = ObjectKey::new(bucket, key.as_str()).row_prefix();
                let (partition, _) = self.route(&row, &mut effort).await?;
                batches.entry(partition).or_default().push(index);
            }
            for (partition, batch) in batches {
                for page in batch.chunks(PAGE_MAX as usize) {
                    let asked = page.iter().map(|index| entries[*index].clone()).collect();
                    let call = request(partition, asked);
                    let answer = match self.perform(&call, &mut effort).await {
                        Err(MetadataError::StaleRoute(why)) => {
                            self.reroute(&mut effort, why).await?;
                            continue 'routes;
                        }
                        answer => answer?,
                    };
                    let found = response(answer).filter(|found| found.len() == page.len());
                    for (index, value) in page.iter().zip(found.ok_or_else(|| unexpected(&call))?) {
                        values[*index] = value;
                    }
                }
            }
            return Ok(values);
        }
    }
}
