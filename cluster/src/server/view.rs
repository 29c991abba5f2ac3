//! This process's view of the root state, and watches on it.
//!
//! A process with a root replica reads the state from its own rows. A process without one watches
//! the root leader, as gateways do. So does a process whose replica no longer receives entries,
//! since it may have been removed from the group.

use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::command::GroupTime;
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::level::Level;
use enfilade_meta::api::root::RootView;
use enfilade_meta::api::watch::{RootUpdate, WatchQuery};
use enfilade_meta::api::{MetadataClient, Result};
use enfilade_meta::client::in_process;
use enfilade_meta::reports::leases::ViewLeases;
use enfilade_meta::root;
use enfilade_meta::root::watch::ChangeHistory;
use enfilade_placement::PartitionId;
use parking_lot::Mutex;

use super::classes::{ClassState, ShortageWatch};
use super::{MetadataService, read};

/// Maximum long-poll time of a watch.
const WATCH_MAX: Duration = Duration::from_secs(60);

/// Long-poll time of this process's own watch requests.
const FOLLOW_WAIT: Duration = Duration::from_secs(2);

/// Cached views of the root state.
#[derive(Default)]
pub(super) struct Views {
    own: Mutex<LocalViews>,
    /// The latest view received from other replicas.
    heard: Mutex<Option<Arc<RootView>>>,
    pub(super) classes: ClassState,
    pub(super) leases: ViewLeases,
}

/// The views built from local rows.
#[derive(Default)]
struct LocalViews {
    history: ChangeHistory,
    /// The latest view, and the applied index at which it was read.
    last: Option<(u64, Arc<RootView>)>,
}

impl MetadataService {
    /// The root group's time as this replica has applied it.
    pub(super) fn root_time(&self) -> Result<GroupTime> {
        let group = self.group(PartitionId::ROOT)?;
        group.with_rows(|rows| root::read::time(rows).map_err(read::failed))
    }

    /// The root state as this replica has applied it, which may be stale unless the caller has
    /// linearized. The view's time is that of its last change.
    pub(crate) fn local_view(&self) -> Result<Arc<RootView>> {
        let group = self.group(PartitionId::ROOT)?;
        // Locked before the rows are read, so that they are never older than the history.
        let mut own = self.0.views.own.lock();
        let applied = *group.applied().borrow();
        if let Some((_, view)) = own.last.as_ref().filter(|(at, _)| *at == applied) {
            return Ok(Arc::clone(view));
        }
        let view = group.with_rows(|rows| {
            let view = own
                .history
                .catch_up(rows, |from, to| group.written(from, to));
            view.map_err(read::failed)
        })?;
        self.levels().learn(Level::new(view.level));
        own.last = Some((applied, Arc::clone(&view)));
        Ok(view)
    }

    /// How often the local view was cloned since it was last rebuilt.
    #[cfg(test)]
    pub(super) fn view_clones(&self) -> u64 {
        self.0.views.own.lock().history.clones()
    }

    /// The newest root view known to this process; `None` before bootstrap or until one is
    /// received.
    pub(crate) fn known_view(&self) -> Option<Arc<RootView>> {
        let own = self.local_view().ok().filter(|view| view.revision > 0);
        let heard = self.0.views.heard.lock().clone();
        match (own, heard) {
            (Some(own), Some(heard)) if heard.revision > own.revision => Some(heard),
            (own, heard) => own.or(heard),
        }
    }

    /// Caches a root view received from another replica.
    pub(super) fn hear(&self, view: Arc<RootView>) {
        *self.0.views.heard.lock() = Some(view);
    }

    /// Watches the root state whenever the local rows do not track it, until the service stops.
    pub(super) async fn follow(self) {
        let client = in_process::client(&self);
        let mut quiet = (0, self.0.env.clock.now());
        let mut pause = self.0.settings.keeper.period;
        let mut shortage = ShortageWatch::new(in_process::shared(Box::new(self.clone())));
        while self.pause(pause).await {
            pause = self.0.settings.keeper.period;
            let is_local = self.sees_root(&mut quiet);
            if !self.levels().is_below_floor() {
                shortage.check(&self, is_local).await;
            }
            if is_local {
                continue;
            }
            let since = self.known_view().map_or(0, |view| view.revision);
            let ask = client.watch_shared(since, FOLLOW_WAIT);
            let Some(heard) = self.0.stop.run_until_cancelled(ask).await else {
                return;
            };
            match heard {
                Ok(view) if view.cluster == self.0.peers.identity().cluster => {
                    self.hear(view);
                }
                // The cluster is not bootstrapped yet.
                Ok(_) => {}
                Err(error) => {
                    tracing::debug!(%error, "failed to fetch the root state; will retry");
                    pause = FOLLOW_WAIT;
                }
            }
        }
    }

    /// Whether the local root replica leads or has applied an entry recently; its leader ticks at
    /// least once a minute. A non-voter does not count, since it may have been removed and would
    /// then receive nothing.
    fn sees_root(&self, quiet: &mut (u64, Duration)) -> bool {
        let Ok(root) = self.group(PartitionId::ROOT) else {
            return false;
        };
        let (applied, now) = (*root.applied().borrow(), self.0.env.clock.now());
        if !root.is_voter() {
            return false;
        }
        if applied != quiet.0 || root.is_followed() {
            *quiet = (applied, now);
        }
        now.saturating_sub(quiet.1) < self.0.settings.keeper.root_quiet
    }

    /// Long-polls the root state until it is newer than requested or the wait elapses. The result
    /// is linearizable.
    pub(super) async fn watch(&self, query: &WatchQuery) -> Result<RootUpdate> {
        let group = self.group(PartitionId::ROOT)?;
        let wait = query.wait.min(WATCH_MAX);
        let end = self.0.env.clock.now().saturating_add(wait);
        let mut applied = group.applied();
        loop {
            applied.borrow_and_update();
            group.linearize().await?;
            let view = self.local_view()?;
            let left = end.saturating_sub(self.0.env.clock.now());
            if view.revision > query.since || left.is_zero() {
                let time = self.root_time()?;
                let own = self.0.views.own.lock();
                return Ok(own.history.news(&view, query.have, time));
            }
            drop(view);
            tokio::select! {
                changed = applied.changed() => if changed.is_err() {
                    let text = "the replica has stopped".to_owned();
                    return Err(MetadataError::Unavailable(text));
                },
                () = self.0.env.clock.sleep(left) => {}
            }
        }
    }
}
