//! Paginated bucket listings, merged across the partitions that cover the bucket.

use enfilade_placement::{BucketId, Stamp, UploadId};

use super::retry::{Client, Transport, unexpected};
use crate::api::Result;
use crate::api::error::MetadataError;
use crate::api::key::RowPrefix;
use crate::api::query::{
    ListEntry, ListPage, ListQuery, UploadsPage, UploadsQuery, Usage, VersionsPage, VersionsQuery,
};
use crate::api::root::Partition;
use crate::call::{Answer, Call};

/// The first row to list: the prefix or the previous page's last key, whichever is greater.
fn from(bucket: BucketId, prefix: &str, after: Option<&str>) -> RowPrefix {
    RowPrefix::of_keys_from(bucket, after.map_or(prefix, |after| after.max(prefix)))
}

/// A page of one kind of listing, and the query that produces it.
pub(super) trait Paged: Default + Send {
    /// The listing query.
    type Query: Clone + Send + Sync;

    /// The query's prefix and start-after key.
    fn place(query: &Self::Query) -> (&str, Option<&str>);
    /// The number of entries still wanted.
    fn limit(query: &mut Self::Query) -> &mut u32;
    /// Builds the request for one partition.
    fn call(partition: &Partition, bucket: BucketId, query: Self::Query) -> Call;
    /// Extracts the page from a response.
    fn of(answer: Answer) -> Option<Self>;
    /// The number of entries in the page.
    fn count(&self) -> usize;
    /// Whether the partition has more entries.
    fn has_next(&self) -> bool;
    /// Advances the query past the page's last entry, if any.
    fn advance(&self, query: &mut Self::Query);
    /// Appends the following page and adopts its continuation marker.
    fn append(&mut self, page: Self);
    /// Sets the continuation marker to the query's start position.
    fn end_before(&mut self, query: Self::Query);
}

impl<T: Transport> Client<T> {
    /// Lists one page of a bucket, spanning as many partitions as needed.
    pub(super) async fn pages<P: Paged>(&self, bucket: BucketId, mut query: P::Query) -> Result<P> {
        let mut effort = self.effort();
        let mut gathered = P::default();
        'routes: loop {
            let view = self.view(&mut effort).await?;
            let partitions = {
                let (prefix, after) = P::place(&query);
                let first = from(bucket, prefix, after);
                let end = RowPrefix::of_keys_from(bucket, prefix).after();
                view.covering(first.as_bytes(), end.as_deref())
            };
            let last = partitions.len().saturating_sub(1);
            for (index, partition) in partitions.iter().enumerate() {
                let call = P::call(partition, bucket, query.clone());
                let page = match self.perform(&call, &mut effort).await {
                    Ok(answer) => P::of(answer).ok_or_else(|| unexpected(&call))?,
                    Err(MetadataError::StaleRoute(why)) => {
                        self.reroute(&mut effort, why).await?;
                        continue 'routes;
                    }
                    Err(error) => return Err(error),
                };
                let limit = P::limit(&mut query);
                *limit = limit.saturating_sub(u32::try_from(page.count()).unwrap_or(u32::MAX));
                page.advance(&mut query);
                gathered.append(page);
                if gathered.has_next() || index == last {
                    return Ok(gathered);
                }
                if *P::limit(&mut query) == 0 {
                    gathered.end_before(query);
                    return Ok(gathered);
                }
            }
            self.reroute(&mut effort, "no partition covers the bucket".to_owned())
                .await?;
        }
    }

    /// Sums a bucket's usage over its partitions and all preceding ones: after a split the counters
    /// stay with the parent, even if the child takes the whole bucket.
    pub(super) async fn usages(&self, bucket: BucketId) -> Result<Usage> {
        let (mut effort, end) = (self.effort(), RowPrefix::of_bucket(bucket).after());
        'routes: loop {
            let view = self.view(&mut effort).await?;
            let mut sum = Usage::default();
            for partition in view.covering(&[], end.as_deref()) {
                let call = Call::Usage {
                    partition: partition.id,
                    epoch: partition.epoch,
                    bucket,
                };
                match self.perform(&call, &mut effort).await {
                    Ok(Answer::Usage(share)) => sum += share,
                    Ok(_) => return Err(unexpected(&call)),
                    Err(MetadataError::StaleRoute(why)) => {
                        self.reroute(&mut effort, why).await?;
                        continue 'routes;
                    }
                    Err(error) => return Err(error),
                }
            }
            return Ok(sum);
        }
    }
}

impl Paged for ListPage {
    type Query = ListQuery;

    fn place(query: &ListQuery) -> (&str, Option<&str>) {
        (&query.prefix, query.after.as_deref())
    }

    fn limit(query: &mut ListQuery) -> &mut u32 {
        &mut query.limit
    }

    fn call(partition: &Partition, bucket: BucketId, query: ListQuery) -> Call {
        Call::List {
            partition: partition.id,
            epoch: partition.epoch,
            bucket,
            query,
        }
    }

    fn of(answer: Answer) -> Option<Self> {
        match answer {
            Answer::List(page) => Some(page),
            _ => None,
        }
    }

    fn count(&self) -> usize {
        self.entries.len()
    }

    fn has_next(&self) -> bool {
        self.next.is_some()
    }

    fn advance(&self, query: &mut ListQuery) {
        let name = match self.entries.last() {
            Some(ListEntry::Object(object)) => &object.key,
            Some(ListEntry::Prefix(prefix)) => prefix,
            None => return,
        };
        (query.after, query.inside) = (Some(name.clone()), false);
    }

    fn append(&mut self, page: Self) {
        self.entries.extend(page.entries);
        (self.next, self.inside) = (page.next, page.inside);
    }

    fn end_before(&mut self, query: ListQuery) {
        (self.next, self.inside) = (query.after, query.inside);
    }
}

/// Implements [`Paged`] for listings ordered by key and a secondary id: uploads and versions.
macro_rules! paged_by_key_and {
    ($id:ty, $page:ty, $query:ty, $variant:ident, $entries:ident, $entry:ident => $place:expr) => {
        impl Paged for $page {
            type Query = $query;

            fn place(query: &$query) -> (&str, Option<&str>) {
                let after = query.after.as_ref().map(|(key, _)| key.as_str());
                (&query.prefix, after)
            }

            fn limit(query: &mut $query) -> &mut u32 {
                &mut query.limit
            }

            fn call(partition: &Partition, bucket: BucketId, query: $query) -> Call {
                Call::$variant {
                    partition: partition.id,
                    epoch: partition.epoch,
                    bucket,
                    query,
                }
            }

            fn of(answer: Answer) -> Option<Self> {
                match answer {
                    Answer::$variant(page) => Some(page),
                    _ => None,
                }
            }

            fn count(&self) -> usize {
                self.$entries.len() + self.prefixes.len()
            }

            fn has_next(&self) -> bool {
                self.next.is_some()
            }

            fn advance(&self, query: &mut $query) {
                let last: Option<(String, $id)> = self.$entries.last().map(|$entry| $place);
                let last = last.map(|(key, id)| (key, Some(id)));
                let prefix = self.prefixes.last().map(|prefix| (prefix.clone(), None));
                let furthest = match (last, prefix) {
                    (Some(last), Some(prefix)) if prefix.0 > last.0 => Some(prefix),
                    (last, prefix) => last.or(prefix),
                };
                query.after = furthest.or_else(|| query.after.take());
            }

            fn append(&mut self, page: Self) {
                self.$entries.extend(page.$entries);
                self.prefixes.extend(page.prefixes);
                self.next = page.next;
            }

            fn end_before(&mut self, query: $query) {
                self.next = query.after;
            }
        }
    };
}

paged_by_key_and!(UploadId, UploadsPage, UploadsQuery, Uploads, uploads, upload => {
    (upload.key.clone(), upload.upload)
});
paged_by_key_and!(Stamp, VersionsPage, VersionsQuery, Versions, versions, version => {
    (version.object.key.clone(), version.object.stamp)
});
