//! Routing of keys to partitions, and deadlines for proposals.

use std::sync::Arc;
use std::time::Duration;

use enfilade_placement::{Epoch, PartitionId};

use super::retry::{Client, RetryState, Transport, unexpected};
use crate::api::Result;
use crate::api::command::GroupTime;
use crate::api::error::MetadataError;
use crate::api::key::RowPrefix;
use crate::api::root::RootView;
use crate::api::watch::WatchQuery;
use crate::call::{Answer, Call};
use crate::partition::DEADLINE_MS;

/// Lifetime of a cached group time. Well below the 10-minute deadline; group time never runs faster
/// than the monotonic clock (PROTOCOLS 3).
const TIME_KEPT: Duration = Duration::from_secs(180);

impl<T: Transport> Client<T> {
    /// Returns the cached root view, fetching one if there is none.
    pub(super) async fn view(&self, effort: &mut RetryState) -> Result<Arc<RootView>> {
        match self.known_view() {
            Some(view) => Ok(view),
            None => self.refresh(effort).await,
        }
    }

    /// Fetches the current root view.
    pub(super) async fn refresh(&self, effort: &mut RetryState) -> Result<Arc<RootView>> {
        self.follow((0, Duration::ZERO), effort).await
    }

    /// Long-polls the root view until its revision exceeds `since` or `wait` elapses. Only the
    /// delta is transferred.
    pub(super) async fn follow(
        &self,
        (since, wait): (u64, Duration),
        effort: &mut RetryState,
    ) -> Result<Arc<RootView>> {
        let had = self.known_view();
        let have = had.as_ref().map_or(0, |view| view.revision);
        let call = Call::Watch(WatchQuery { since, wait, have });
        let Answer::News(news) = self.perform(&call, effort).await? else {
            return Err(unexpected(&call));
        };
        let view = news.view(had.as_deref()).ok_or_else(|| unexpected(&call))?;
        let view = Arc::new(view);
        self.learn(&view);
        Ok(view)
    }

    /// Returns the partition that covers a row, and its epoch.
    pub(super) async fn route(
        &self,
        row: &RowPrefix,
        effort: &mut RetryState,
    ) -> Result<(PartitionId, Epoch)> {
        loop {
            let view = self.view(effort).await?;
            if let Some(partition) = view.partition_of(row.as_bytes()) {
                return Ok((partition.id, partition.epoch));
            }
            let error = MetadataError::Unavailable("no partition covers the key".to_owned());
            self.pause(effort, error).await?;
            self.refresh(effort).await?;
        }
    }

    /// Backs off and refreshes the routes after a stale-route error.
    pub(super) async fn reroute(&self, effort: &mut RetryState, why: String) -> Result<()> {
        self.pause(effort, MetadataError::StaleRoute(why)).await?;
        self.refresh(effort).await?;
        Ok(())
    }

    /// The deadline for a command that is first proposed now (PROTOCOLS 2).
    pub(super) async fn deadline(
        &self,
        group: PartitionId,
        effort: &mut RetryState,
    ) -> Result<GroupTime> {
        let now = self.env.clock.now();
        let known = self.known_time(group);
        if let Some((time, _)) = known.filter(|(_, asked)| now.saturating_sub(*asked) < TIME_KEPT) {
            return Ok(GroupTime(time.0.saturating_add(DEADLINE_MS)));
        }
        let call = Call::Time { group };
        let Answer::Time(time) = self.perform(&call, effort).await? else {
            return Err(unexpected(&call));
        };
        self.keep_time(group, time, now);
        Ok(GroupTime(time.0.saturating_add(DEADLINE_MS)))
    }
}
