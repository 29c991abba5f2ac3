//! Lists the garbage that is due, without the blobs that running reads need (PROTOCOLS 20).

use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::MetadataClient as _;
use enfilade_meta::api::Result;
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::garbage::{GarbageEntry, GarbageQuery};
use enfilade_meta::api::reads::Retention;
use enfilade_meta::bugs::Bug;
use enfilade_meta::client::in_process;
use enfilade_meta::{env, partition};

use crate::server::{MetadataService, read};

/// How long after a request its response may be used. The short grace period allows for this, as
/// it does for a node's heartbeat.
const FRESH: Duration = Duration::from_secs(3);

impl MetadataService {
    /// Serves a node's query. Its `spare` covers all reads of the cluster, so it is safe whenever
    /// the root leader cannot tell what they need.
    pub(super) async fn garbage(&self, query: &GarbageQuery) -> Result<Vec<GarbageEntry>> {
        let group = self.group(query.partition)?;
        if !group.is_current() {
            Box::pin(group.linearize()).await?;
        }
        let grace = self.migrated_grace();
        let mut query = query.clone();
        if Bug::EarlyGarbage.is_on() {
            query.spare = Duration::ZERO;
        }
        let retention = match query.spare > grace {
            true => Box::pin(self.recent_retention()).await,
            false => None,
        };
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let grace_ms = (millis(grace), millis(self.garbage_grace()));
        let listed = env::spawn_blocking(move || {
            group.with_rows(|rows| {
                partition::read::unread_garbage(rows, &query, grace_ms, retention.as_deref())
                    .map_err(read::failed)
            })
        });
        (listed.await).map_err(|error| MetadataError::Unavailable(error.to_string()))?
    }

    /// Asks the root leader, once for all queries that arrive within [`FRESH`].
    async fn recent_retention(&self) -> Option<Arc<Retention>> {
        let (mut last, clock) = (self.0.reads.fetched.lock().await, &self.0.env.clock);
        let now = clock.now();
        if last.as_ref().is_none_or(|(asked, _)| now >= *asked + FRESH) {
            let client = in_process::client(self);
            *last = Some(tokio::select! {
                biased;
                () = clock.sleep(FRESH) => (clock.now(), None),
                retention = client.retention() => (now, retention.ok().map(Arc::new)),
            });
        }
        last.as_ref().and_then(|(_, retention)| retention.clone())
    }
}
