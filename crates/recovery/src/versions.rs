//! Walks the versions of a bucket outside any job, so that it also works during a recovery.

use std::time::Duration;

use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::key::{ObjectKey, RowPrefix};
use enfilade_meta::api::work::{ScanCursor, ScanQuery, ScannedVersion};
use enfilade_meta::api::{MetadataClient, Result};
use enfilade_placement::{BucketId, PartitionId};

/// Versions per page.
const PAGE: u32 = 500;

/// A walk over the versions under a prefix. A split may repeat versions, but never hides one.
pub struct VersionWalk {
    query: ScanQuery,
    /// The first row that is left to the current partition; `None` at the end.
    row: Option<RowPrefix>,
    partition: Option<PartitionId>,
}

impl VersionWalk {
    /// Starts at the first version under `prefix`.
    pub fn new(bucket: BucketId, prefix: &str) -> Self {
        Self {
            query: ScanQuery {
                bucket,
                prefix: prefix.to_owned(),
                after: None,
                limit: PAGE,
                inline_min: 0,
            },
            row: Some(RowPrefix::of_keys_from(bucket, prefix)),
            partition: None,
        }
    }

    /// Continues a walk over a whole bucket.
    pub fn after(cursor: ScanCursor) -> Self {
        let mut walk = Self::new(cursor.bucket, "");
        walk.row = Some(ObjectKey::new(cursor.bucket, &cursor.key).row_prefix());
        walk.query.after = Some(cursor);
        walk
    }

    /// The next page, which may be empty; `None` at the end.
    ///
    /// # Errors
    /// When the metadata service is unavailable. The call may be repeated.
    pub async fn next(
        &mut self,
        metadata: &dyn MetadataClient,
    ) -> Result<Option<Vec<ScannedVersion>>> {
        let Some(row) = self.row.clone() else {
            return Ok(None);
        };
        let splitting = || MetadataError::Unavailable("a partition is being split".to_owned());
        let partition = match self.partition.take() {
            Some(partition) => partition,
            None => {
                let view = metadata.watch_shared(0, Duration::ZERO).await?;
                view.partition_of(row.as_bytes()).ok_or_else(splitting)?.id
            }
        };
        let page = metadata.work().scan(partition, self.query.clone()).await?;
        if page.next.is_some() {
            (self.partition, self.query.after) = (Some(partition), page.next);
            return Ok(Some(page.versions));
        }
        // Read second: a split only takes keys from the end, so all before this one were scanned.
        let end = metadata.work().partition_status(partition).await?.end;
        self.query.after = None;
        if end.as_ref().is_some_and(|end| *end <= row) {
            return Err(splitting());
        }
        let prefix = RowPrefix::of_keys_from(self.query.bucket, &self.query.prefix);
        self.row = end.filter(|end| end.as_bytes().starts_with(prefix.as_bytes()));
        Ok(Some(page.versions))
    }
}
