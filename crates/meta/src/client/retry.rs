//! Leader discovery, retries with backoff, and request timeouts.

use enfilade_net::Backoff;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use enfilade_placement::{EnclosureId, PartitionId, RequestId};

use super::hints::Hints;
use super::in_process::lost;
use super::route::WATCH_WAIT_MAX;
use super::successor::{PROBE_INTERVAL, Probes};
use super::usage::PastShares;
use super::views::{RoutedView, ViewCache};
use crate::api::command::{GroupTime, Refusal};
use crate::api::error::{self, MetadataError, Retry};
use crate::api::root::{RootRefusal, RootView};
use crate::api::{IsAbandoned, Result};
use crate::call::{Answer, Call};
use crate::env::Env;

/// A transport to the metadata replicas.
#[async_trait]
pub trait Transport: Send + Sync + 'static {
    /// The candidate replicas, in a stable order.
    fn replicas(&self) -> Vec<EnclosureId>;

    /// Sends one request to one replica, without retries, and waits up to `limit` for the response.
    ///
    /// Fails with [`MetadataError::Unavailable`] if the request certainly had no effect, and with
    /// [`MetadataError::UnknownOutcome`] if it is a write that may have been applied.
    async fn call(&self, replica: EnclosureId, call: &Call, limit: Duration) -> Result<Answer>;

    /// Like [`Self::call`], unless the request is abandoned before it leaves this process. A
    /// transport that queues requests must check at the end of its queue.
    async fn call_unless(
        &self,
        replica: EnclosureId,
        call: &Call,
        limit: Duration,
        is_abandoned: &IsAbandoned,
    ) -> Result<Answer> {
        if is_abandoned() {
            return Err(error::abandoned());
        }
        self.call(replica, call, limit).await
    }

    /// Passes on a root view so that the transport can update its replica addresses.
    fn learn(&self, _view: &RootView) {}

    /// Whether a failed request is sent again. Test doubles pass their errors on to the caller.
    fn is_retried(&self) -> bool {
        true
    }
}

/// Client timeouts and backoff.
#[derive(Debug, Clone)]
pub struct ClientSettings {
    /// Timeout of one API call, including all retries.
    pub total: Duration,
    /// Timeout of one attempt. It ends earlier if another replica takes its group over.
    pub attempt: Duration,
    /// Initial backoff between attempts; it doubles up to `pause_max`.
    pub pause: Duration,
    /// Maximum backoff between attempts.
    pub pause_max: Duration,
}

impl Default for ClientSettings {
    fn default() -> Self {
        Self {
            total: Duration::from_secs(20),
            attempt: Duration::from_secs(3),
            pause: Duration::from_millis(20),
            pause_max: Duration::from_millis(500),
        }
    }
}

/// Leader redirects followed without backoff. Leaders change rarely, so a few are enough.
const HINTS_MAX: u32 = 3;

/// A metadata client over any transport.
pub struct Client<T> {
    pub(crate) transport: T,
    pub(super) env: Env,
    pub(super) settings: ClientSettings,
    pub(super) views: ViewCache,
    pub(super) past_shares: Mutex<PastShares>,
    leaders: Hints<EnclosureId>,
    pub(super) probes: Probes,
    times: Hints<(GroupTime, Duration)>,
}

/// The deadline and backoff state of one API call.
pub(super) struct RetryState {
    end: Duration,
    backoff: Backoff,
    turn: usize,
    hints: u32,
    /// Set once an attempt may have been applied.
    uncertain: Option<MetadataError>,
    /// Checked before every attempt.
    pub(super) is_abandoned: Option<IsAbandoned>,
}

impl<T: Transport> Client<T> {
    /// Creates a client with empty caches.
    pub fn new(transport: T, env: Env, settings: ClientSettings) -> Self {
        Self {
            transport,
            env,
            settings,
            views: ViewCache::default(),
            past_shares: Mutex::default(),
            leaders: Hints::default(),
            probes: Probes::default(),
            times: Hints::default(),
        }
    }

    pub(super) fn effort(&self) -> RetryState {
        RetryState {
            end: self.env.clock.now().saturating_add(self.settings.total),
            backoff: Backoff::new(self.settings.pause, self.settings.pause_max),
            turn: 0,
            hints: 0,
            uncertain: None,
            is_abandoned: None,
        }
    }

    /// A new random request id.
    pub(super) fn request_id(&self) -> RequestId {
        RequestId::new(self.env.random.next_u128())
    }

    /// Sends a request to its group's leader, retrying until it succeeds, fails permanently or
    /// times out. The caller handles stale routes.
    pub(super) async fn perform(&self, call: &Call, effort: &mut RetryState) -> Result<Answer> {
        let group = call.group().unwrap_or(PartitionId::ROOT);
        // A long poll does not wait again after a failure: its caller's view is getting old.
        let repeated = call.without_wait();
        let mut call = call;
        loop {
            let Some((replica, hinted)) = self.next_replica(group, effort) else {
                return Err(MetadataError::Unavailable(
                    "no metadata replica address is known".to_owned(),
                ));
            };
            let limit = self.settings.attempt.saturating_add(call.wait());
            let attempt = match &effort.is_abandoned {
                Some(check) => self.transport.call_unless(replica, call, limit, check),
                None => self.transport.call(replica, call, limit),
            };
            let began = self.env.clock.now();
            let replaced = async {
                let patience = PROBE_INTERVAL + call.wait().min(WATCH_WAIT_MAX);
                self.env.clock.sleep(patience).await;
                Box::pin(self.successor(group, replica, began)).await
            };
            let result = tokio::select! {
                biased;
                result = attempt => result,
                _ = replaced => Err(lost(call, "the leader changed")),
            };
            let error = match result {
                Ok(answer) => {
                    self.leaders.set(group, Some(replica));
                    return Ok(answer);
                }
                Err(error) => error,
            };
            call = repeated.as_deref().unwrap_or(call);
            if matches!(error, MetadataError::UnknownOutcome(_)) {
                effort.uncertain = Some(error.clone());
            }
            let is_final = error.retry() == Retry::Never || !self.transport.is_retried();
            if is_final || error.is_abandoned() || matches!(error, MetadataError::StaleRoute(_)) {
                return Err(effort.uncertain.take().unwrap_or(error));
            }
            if self.follow_hint(group, replica, &error, effort) {
                continue;
            }
            if hinted {
                self.leaders.set(group, None);
            }
            // The backoff ends once a new leader is known; at once if that ended the attempt.
            let successor = Box::pin(self.successor(group, replica, began));
            tokio::select! {
                biased;
                paused = self.pause(effort, error) => paused?,
                leader = successor => self.leaders.set(group, Some(leader)),
            }
        }
    }

    /// Performs a proposal. A group that catches up after a pause can pass a deadline at once, so a
    /// command that was certainly never applied gets a new one (PROTOCOLS 2).
    pub(super) async fn submit(&self, call: &mut Call, effort: &mut RetryState) -> Result<Answer> {
        let group = call.group().unwrap_or(PartitionId::ROOT);
        let answer = self.perform(call, effort).await?;
        let (Answer::Outcome(Err(Refusal::Expired)) | Answer::Root(Err(RootRefusal::Expired))) =
            answer
        else {
            return Ok(answer);
        };
        self.times.set(group, None);
        let is_new = effort.uncertain.is_none() && self.env.clock.now() < effort.end;
        match call {
            _ if !is_new || !self.transport.is_retried() => return Ok(answer),
            Call::Root(envelope) => envelope.deadline = self.deadline(group, effort).await?,
            Call::Propose { envelope, .. } => {
                envelope.deadline = self.deadline(group, effort).await?;
            }
            _ => return Ok(answer),
        }
        self.perform(call, effort).await
    }

    /// Backs off, with jitter, before the next attempt.
    ///
    /// # Errors
    /// Once the deadline has passed: an unknown outcome if any attempt may have been applied,
    /// otherwise unavailability.
    pub(super) async fn pause(&self, effort: &mut RetryState, error: MetadataError) -> Result<()> {
        let now = self.env.clock.now();
        if now >= effort.end {
            let last = match error {
                MetadataError::NotLeader { .. } => {
                    MetadataError::Unavailable("no leader was found".to_owned())
                }
                MetadataError::StaleRoute(text) => MetadataError::Unavailable(text),
                other => other,
            };
            return Err(effort.uncertain.take().unwrap_or(last));
        }
        let random = self.env.random.next_u64();
        let pause = effort.backoff.failed_with_jitter(random);
        self.env
            .clock
            .sleep(pause.min(effort.end.saturating_sub(now)))
            .await;
        Ok(())
    }

    /// The next replica to try, and whether it is the cached leader.
    fn next_replica(
        &self,
        group: PartitionId,
        effort: &mut RetryState,
    ) -> Option<(EnclosureId, bool)> {
        if let Some(leader) = self.leaders.get(group) {
            return Some((leader, true));
        }
        let mut replicas = self.transport.replicas();
        // Try the group's known members first. The others may still know its leader.
        let members = self.members(group);
        replicas.sort_by_key(|id| !members.contains(id));
        let replica = replicas.get(effort.turn % replicas.len().max(1)).copied()?;
        effort.turn += 1;
        Some((replica, false))
    }

    /// The present and future replicas of a group; without a view, all processes.
    pub(super) fn members(&self, group: PartitionId) -> Vec<EnclosureId> {
        let mut replicas = self.transport.replicas();
        if let Some(view) = self.known_view() {
            let (placed, _) = view.placed(group);
            let before = view.replicas_of(group);
            replicas.retain(|id| placed.contains(id) || before.contains(id));
        }
        replicas
    }

    /// Caches the leader that a redirect names. Returns whether to retry without backoff.
    fn follow_hint(
        &self,
        group: PartitionId,
        asked: EnclosureId,
        error: &MetadataError,
        effort: &mut RetryState,
    ) -> bool {
        let MetadataError::NotLeader {
            leader: Some(leader),
        } = error
        else {
            return false;
        };
        let Ok(leader) = u32::try_from(*leader).map(EnclosureId::new) else {
            return false;
        };
        if leader == asked || effort.hints >= HINTS_MAX {
            return false;
        }
        effort.hints += 1;
        self.leaders.set(group, Some(leader));
        true
    }

    pub(super) fn known_view(&self) -> Option<Arc<RoutedView>> {
        self.views.current()
    }

    /// The cached group time, and the local time at which it was requested.
    pub(super) fn known_time(&self, group: PartitionId) -> Option<(GroupTime, Duration)> {
        self.times.get(group)
    }

    pub(super) fn keep_time(&self, group: PartitionId, time: GroupTime, asked: Duration) {
        self.times.set(group, Some((time, asked)));
    }

    /// Clears the cached group times.
    #[cfg(any(test, feature = "test-util"))]
    pub(crate) fn forget_times(&self) {
        self.times.clear();
    }
}

/// The error for a response variant that does not match its request, which is a replica bug.
pub(super) fn unexpected(call: &Call) -> MetadataError {
    MetadataError::Undecodable(format!(
        "unexpected response type for a {} request",
        call.name()
    ))
}
