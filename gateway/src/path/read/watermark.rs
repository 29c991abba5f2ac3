//! Tracks in-flight reads and reports the oldest to the root leader, so that garbage collection
//! keeps data deleted since that read began (PROTOCOLS 20).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use enfilade_cluster::api::MetadataClient;
use enfilade_cluster::api::heartbeat::GatewayHeartbeat;
use enfilade_cluster::env::Env;
use enfilade_cluster::workers::Supervisor;
use enfilade_placement::GatewayId;
use parking_lot::Mutex;

use crate::view::View;

/// Prime, so that start times spread over all tables whatever the clock's resolution.
const TABLES: usize = 31;

/// The in-flight reads, spread over several tables so that they rarely contend for a lock.
#[derive(Default)]
pub(crate) struct ActiveReads([Table; TABLES]);

/// The number of reads, by start time. Aligned so that tables do not share a cache line.
#[derive(Default)]
#[repr(align(64))]
struct Table(Mutex<BTreeMap<Duration, usize>>);

/// Counts a read as in flight until dropped.
pub(crate) struct ReadGuard {
    reads: Arc<ActiveReads>,
    began: Duration,
}

impl ActiveReads {
    /// Counts a read that begins now.
    pub(crate) fn begin(self: &Arc<Self>, now: Duration) -> ReadGuard {
        *self.table(now).lock().entry(now).or_default() += 1;
        ReadGuard {
            reads: Arc::clone(self),
            began: now,
        }
    }

    /// The start time of the oldest in-flight read.
    fn oldest(&self) -> Option<Duration> {
        let oldest = |table: &Table| table.0.lock().keys().next().copied();
        self.0.iter().filter_map(oldest).min()
    }

    fn table(&self, began: Duration) -> &Mutex<BTreeMap<Duration, usize>> {
        &self.0[began.subsec_nanos() as usize % TABLES].0
    }
}

impl Drop for ReadGuard {
    fn drop(&mut self) {
        let mut counts = self.reads.table(self.began).lock();
        if let Some(count) = counts.get_mut(&self.began) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.began);
            }
        }
    }
}

/// Starts a worker that sends the gateway's heartbeat, with the age of the oldest read, every
/// `interval`. Must be called within a tokio runtime.
pub(crate) fn report(
    workers: &Supervisor,
    reads: &Arc<ActiveReads>,
    (env, metadata, view): (Env, Arc<dyn MetadataClient>, Arc<View>),
    interval: Duration,
) {
    let reads = Arc::clone(reads);
    let gateway = GatewayId::new(env.random.next_u128());
    workers.spawn("gateway_read_watermark", move || {
        let (env, metadata) = (env.clone(), Arc::clone(&metadata));
        let (view, reads) = (Arc::clone(&view), Arc::clone(&reads));
        async move {
            loop {
                env.clock.sleep(interval).await;
                let (root, oldest) = (view.root(), reads.oldest());
                if root.revision == 0 {
                    continue;
                }
                let beat = GatewayHeartbeat {
                    cluster: root.cluster,
                    incarnation: root.incarnation,
                    gateway,
                    oldest_read: oldest.map(|began| env.clock.now().saturating_sub(began)),
                };
                if let Err(error) = metadata.gateway_beat(beat).await {
                    tracing::debug!(%error, "failed to report the read watermark");
                }
            }
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_read_is_the_first_that_has_not_ended() {
        let (reads, at) = (Arc::new(ActiveReads::default()), Duration::from_secs);
        let (first, twin, later) = (reads.begin(at(1)), reads.begin(at(1)), reads.begin(at(5)));
        drop(first);
        assert_eq!(reads.oldest(), Some(at(1)));
        drop(twin);
        assert_eq!(reads.oldest(), Some(at(5)));
        drop(later);
        assert_eq!(reads.oldest(), None);
    }

    #[test]
    fn the_oldest_read_is_found_in_any_table() {
        let reads = Arc::new(ActiveReads::default());
        let times = (0..100).map(Duration::from_micros);
        let guards: Vec<_> = times.map(|now| reads.begin(now)).collect();
        for guard in guards {
            assert_eq!(reads.oldest(), Some(guard.began));
        }
        assert_eq!(reads.oldest(), None);
    }
}
