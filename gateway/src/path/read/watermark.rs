//! The reads that run here, and telling the root leader of the oldest: what dies while it runs is
//! kept for it (PROTOCOLS 20).

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use enfilade_cluster::api::MetadataClient;
use enfilade_cluster::api::heartbeat::GatewayBeat;
use enfilade_cluster::env::Env;
use enfilade_placement::GatewayId;
use tokio_util::task::AbortOnDropHandle;

use crate::view::View;

/// How many reads run, by when they began.
#[derive(Default)]
pub(crate) struct Reads(Mutex<BTreeMap<Duration, usize>>);

/// A read that runs until this is dropped.
pub(crate) struct Running {
    reads: Arc<Reads>,
    began: Duration,
}

impl Reads {
    fn counts(&self) -> MutexGuard<'_, BTreeMap<Duration, usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a read that begins now.
    pub(crate) fn begin(self: &Arc<Self>, now: Duration) -> Running {
        *self.counts().entry(now).or_default() += 1;
        Running {
            reads: Arc::clone(self),
            began: now,
        }
    }

    /// When the oldest read began that runs.
    fn oldest(&self) -> Option<Duration> {
        self.counts().keys().next().copied()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let mut counts = self.reads.counts();
        if let Some(count) = counts.get_mut(&self.began) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.began);
            }
        }
    }
}

/// Tells that this gateway lives, and of the oldest read, now and then. Ends when the handle is
/// dropped; must be called within a tokio runtime.
pub(crate) fn report(
    reads: &Arc<Reads>,
    (env, metadata, view): (Env, Arc<dyn MetadataClient>, Arc<View>),
    interval: Duration,
) -> AbortOnDropHandle<()> {
    let reads = Arc::clone(reads);
    let gateway = GatewayId::new(env.random.next_u128());
    AbortOnDropHandle::new(tokio::spawn(async move {
        loop {
            env.clock.sleep(interval).await;
            let (root, oldest) = (view.root(), reads.oldest());
            if root.revision == 0 {
                continue;
            }
            let beat = GatewayBeat {
                cluster: root.cluster,
                incarnation: root.incarnation,
                gateway,
                oldest_read: oldest.map(|began| env.clock.now().saturating_sub(began)),
            };
            if let Err(error) = metadata.gateway_beat(beat).await {
                tracing::debug!(%error, "the oldest read is not told");
            }
        }
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_read_is_the_first_that_has_not_ended() {
        let (reads, at) = (Arc::new(Reads::default()), Duration::from_secs);
        let (first, twin, later) = (reads.begin(at(1)), reads.begin(at(1)), reads.begin(at(5)));
        drop(first);
        assert_eq!(reads.oldest(), Some(at(1)));
        drop(twin);
        assert_eq!(reads.oldest(), Some(at(5)));
        drop(later);
        assert_eq!(reads.oldest(), None);
    }
}
