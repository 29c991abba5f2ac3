//! Searches across the partitions that cover a bucket.

use enfilade_placement::PartitionId;
use futures::{StreamExt, stream};

use super::retry::{Client, RetryState, Transport, unexpected};
use crate::api::Result;
use crate::api::error::MetadataError;
use crate::api::search::{SearchPage, SearchQuery};
use crate::call::{Answer, Call, WorkAnswer, WorkCall};

/// The most partitions that are searched at once.
const PARTITIONS_MAX: usize = 4;

impl<T: Transport> Client<T> {
    /// As [`crate::api::work::WorkClient::search`].
    ///
    /// A partition's page counts only if all earlier partitions were searched to their ends. The
    /// first partition is therefore asked alone: while it has more rows, the others would work in
    /// vain. Once it ends, the following ones are asked at once.
    pub(super) async fn search_partitions(&self, query: SearchQuery) -> Result<SearchPage> {
        let mut effort = self.effort();
        let (from, end) = query.span();
        if end.as_deref().is_some_and(|end| from.as_bytes() >= end) {
            return Ok(SearchPage::default());
        }
        let mut page = loop {
            let (partition, _) = self.route(&from, &mut effort).await?;
            match self.search_one(partition, query.clone(), &mut effort).await {
                Err(MetadataError::StaleRoute(why)) => self.reroute(&mut effort, why).await?,
                page => break page?,
            }
        };
        let Some(next) = &page.next else {
            return Ok(page);
        };
        let view = self.view(&mut effort).await?;
        let mut following = view.covering(next.as_bytes(), end.as_deref());
        drop(view);
        following.truncate(PARTITIONS_MAX);
        let starts: Vec<_> = following.iter().map(|one| one.start.clone()).collect();
        let query = &query;
        let requests = stream::iter(following).map(|partition| async move {
            let query = SearchQuery {
                from: partition.start,
                ..query.clone()
            };
            let mut effort = self.effort();
            self.search_one(partition.id, query, &mut effort).await
        });
        let mut responses = requests.buffered(PARTITIONS_MAX);
        for start in starts {
            // The previous page ends elsewhere if it is incomplete, or if its partition has split.
            if page.next != Some(start) || page.matches.len() >= query.limit as usize {
                break;
            }
            // After a failure, the next call starts with this partition and reports the error.
            let Some(Ok(more)) = responses.next().await else {
                break;
            };
            page.matches.extend(more.matches);
            page.scanned += more.scanned;
            page.next = more.next;
        }
        Ok(page)
    }

    async fn search_one(
        &self,
        partition: PartitionId,
        query: SearchQuery,
        effort: &mut RetryState,
    ) -> Result<SearchPage> {
        let call = WorkCall::Search(Box::new(query));
        let call = Call::Work { partition, call };
        match self.perform(&call, effort).await? {
            Answer::Work(WorkAnswer::Search(page)) => Ok(page),
            _ => Err(unexpected(&call)),
        }
    }
}
