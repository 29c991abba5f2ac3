//! Routing of keys to partitions, and deadlines for proposals.

use std::sync::Arc;
use std::time::Duration;

use enfilade_placement::{Epoch, PartitionId};

use super::retry::{Client, RetryState, Transport, unexpected};
use super::views::RoutedView;
use crate::api::Result;
use crate::api::command::GroupTime;
use crate::api::error::MetadataError;
use crate::api::key::RowPrefix;
use crate::api::level::Level;
use crate::api::root::RootView;
use crate::api::watch::{LeaseHolder, RootUpdate, WatchQuery};
use crate::call::{Answer, Call};
use crate::partition::DEADLINE_MS;

/// Lifetime of a cached group time. Well below the 10-minute deadline; group time never runs faster
/// than the monotonic clock (PROTOCOLS 3).
const TIME_KEPT: Duration = Duration::from_secs(180);

/// Maximum long-poll time of one watch attempt. Only after it does a client look for the successor
/// of a paused leader, so it must be shorter than an election (PROTOCOLS 6).
pub(super) const WATCH_WAIT_MAX: Duration = Duration::from_secs(2);

impl<T: Transport> Client<T> {
    /// Returns the cached root view, fetching one if there is none.
    pub(super) async fn view(&self, effort: &mut RetryState) -> Result<Arc<RoutedView>> {
        match self.known_view() {
            Some(view) => Ok(view),
            None => self.refresh(effort).await,
        }
    }

    /// Fetches the current root view.
    pub(super) async fn refresh(&self, effort: &mut RetryState) -> Result<Arc<RoutedView>> {
        Ok(self.follow(0, Duration::ZERO, None, effort).await?.0)
    }

    /// As [`crate::api::MetadataClient::watch_shared`], or with a `holder` as
    /// [`crate::api::MetadataClient::lease_view`]. Also returns the group's time.
    pub(super) async fn long_poll(
        &self,
        since: u64,
        wait: Duration,
        holder: Option<LeaseHolder>,
    ) -> Result<(Arc<RootView>, GroupTime)> {
        let tracks_leases = |view: &RootView| Level::new(view.level) >= Level::FIFTH;
        let end = self.env.clock.now().saturating_add(wait);
        loop {
            let left = end.saturating_sub(self.env.clock.now());
            let wait = left.min(WATCH_WAIT_MAX);
            let named = holder.filter(|_| self.known_view().is_some_and(|it| tracks_leases(&it)));
            let (view, time) = self.follow(since, wait, named, &mut self.effort()).await?;
            if named != holder && tracks_leases(&view) {
                // The leader has not recorded this lease, so the response must not begin one.
                continue;
            }
            if view.revision > since || self.env.clock.now() >= end {
                return Ok((Arc::clone(&view.root), time.max(view.time)));
            }
        }
    }

    /// Long-polls the root view until its revision exceeds `since` or `wait` elapses. Only the
    /// delta is transferred. The view is at least as new as the response, whose time is returned.
    async fn follow(
        &self,
        since: u64,
        mut wait: Duration,
        holder: Option<LeaseHolder>,
        effort: &mut RetryState,
    ) -> Result<(Arc<RoutedView>, GroupTime)> {
        // The lowest revision that a response has confirmed.
        let mut needed = u64::MAX;
        loop {
            let have = self.known_view().map_or(0, |view| view.revision);
            let query = WatchQuery { since, wait, have };
            let call = holder.map_or(Call::Watch(query), |holder| Call::Lease(query, holder));
            let Answer::News(update) = self.perform(&call, effort).await? else {
                return Err(unexpected(&call));
            };
            let (revision, time) = match update {
                RootUpdate::Same(time) => (have, time),
                RootUpdate::Changes(changes) => {
                    let reached = (changes.head.revision, changes.head.time);
                    self.views.advance(have, changes);
                    reached
                }
                RootUpdate::Whole(view) => {
                    let time = view.time;
                    let (view, is_newest) = self.views.replace(view);
                    if is_newest {
                        self.transport.learn(&view);
                    }
                    return Ok((view, time));
                }
            };
            let view = self.known_view().ok_or_else(|| unexpected(&call))?;
            // A plain confirmation is on the path of requests, so it does not visit the topology.
            if revision != have || !wait.is_zero() {
                self.transport.learn(&view);
            }
            needed = needed.min(revision);
            if view.revision >= needed {
                return Ok((view, time));
            }
            // A concurrent call has moved the cache past the base of the delta.
            wait = Duration::ZERO;
        }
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

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use enfilade_placement::{BucketId, ClusterId, EnclosureId, Profile, RequestId};

    use super::*;
    use crate::api::MetadataClient as _;
    use crate::api::command::{Conditions, KeyOp, Refusal, WriteRequest};
    use crate::api::memory::MemoryMetadata;
    use crate::api::root::{BootstrapParams, RootCommand, RootRefusal};
    use crate::client::ClientSettings;
    use crate::env::Env;

    /// A service that can leave the outcome of the next proposal unknown.
    struct Doubtful(MemoryMetadata, AtomicBool);

    #[async_trait::async_trait]
    impl Transport for Doubtful {
        fn replicas(&self) -> Vec<EnclosureId> {
            self.0.transport.replicas()
        }

        async fn call(&self, to: EnclosureId, call: &Call, limit: Duration) -> Result<Answer> {
            let proposes = matches!(call, Call::Root(_) | Call::Propose { .. });
            match proposes && self.1.swap(false, Ordering::SeqCst) {
                true => Err(MetadataError::UnknownOutcome("lost".to_owned())),
                false => self.0.transport.call(to, call, limit).await,
            }
        }
    }

    fn client() -> Client<Doubtful> {
        let birth = BootstrapParams {
            cluster: ClusterId::new(1),
            profile: Profile::new(4, 2).unwrap(),
            volume_target: 1 << 30,
            open_volumes: 0,
            replicas: vec![EnclosureId::new(1)],
        };
        let env = Env::seeded(1);
        let service = Doubtful(MemoryMetadata::born(birth, env.clone()), false.into());
        Client::new(service, env, ClientSettings::default())
    }

    fn delete(request: RequestId) -> WriteRequest {
        WriteRequest {
            request,
            bucket: BucketId::new(1),
            revision: 1,
            key: "key".to_owned(),
            op: KeyOp::Delete {
                version: None,
                conditions: Conditions::default(),
                modified_ms: 0,
            },
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_abandoned_write_is_neither_sent_nor_resent() {
        let client = Arc::new(client());
        let write = |number, is_abandoned: crate::api::IsAbandoned| {
            client.transport.1.store(true, Ordering::SeqCst);
            client.write_unless(delete(RequestId::new(number)), is_abandoned)
        };
        assert!(write(1, Arc::new(|| false)).await.is_ok());

        let unsent = write(2, Arc::new(|| true)).await;
        assert!(unsent.unwrap_err().is_abandoned());
        assert!(client.transport.1.load(Ordering::SeqCst));

        let same = Arc::clone(&client);
        let was_sent = move || !same.transport.1.load(Ordering::SeqCst);
        let in_doubt = write(3, Arc::new(was_sent)).await;
        assert!(matches!(in_doubt, Err(MetadataError::UnknownOutcome(_))));
    }

    #[tokio::test(start_paused = true)]
    async fn a_group_that_catches_up_expires_only_commands_in_doubt() {
        let client = client();
        let Doubtful(service, doubt) = &client.transport;
        let expired = async |number, in_doubt| {
            let request = RequestId::new(number);
            let root = client.root(request, RootCommand::EndMoves(Vec::new()));
            let write = client.write(delete(request));
            doubt.store(in_doubt, Ordering::SeqCst);
            let root = root.await.unwrap() == Err(RootRefusal::Expired);
            doubt.store(in_doubt, Ordering::SeqCst);
            [root, write.await.unwrap() == Err(Refusal::Expired)]
        };
        assert_eq!(expired(1, false).await, [false; 2]);
        service.advance(Duration::from_secs(3600));
        assert_eq!(expired(2, false).await, [false; 2]);
        service.advance(Duration::from_secs(3600));
        assert_eq!(expired(3, true).await, [true; 2]);
        assert_eq!(expired(4, true).await, [false; 2]);
    }
}
