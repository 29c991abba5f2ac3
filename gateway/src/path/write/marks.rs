//! Commit marks tell nodes that a blob is referenced. That saves them an orphan check (PROTOCOLS
//! 19), and proves to a restore that a write was made (PROTOCOLS 9).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::record::{Blob, Place};
use enfilade_meta::api::root::RootView;
use enfilade_meta::env::Env;
use enfilade_meta::workers::Supervisor;
use enfilade_placement::{BlobId, Volume, VolumeId};
use enfilade_storage_node::api::append::{AppendHeader, AppendRequest};
use enfilade_storage_node::api::{CommitMarks, Nodes};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::path::view::View;
use crate::path::{shard, within};

/// Marks that no append has taken for this long are sent alone, and wait as long for a response.
const LINGER: Duration = Duration::from_secs(1);

/// The most marks piggybacked on one append: 16 KiB of header.
const MARKS_PER_APPEND_MAX: usize = 1024;

/// The most volumes with queued marks, which bounds their memory to 16 MiB.
const VOLUMES_MAX: usize = 1024;

/// Marks queued for the next append to their volume. A mark is dropped if the queue is full or the
/// append fails; the nodes then check that blob once it is old enough.
#[derive(Default)]
pub(crate) struct Marks {
    queues: Mutex<BTreeMap<VolumeId, CommitMarks>>,
    added: Notify,
}

impl Marks {
    /// Queues a mark for each volume of the blob that still takes appends.
    pub(crate) fn add(&self, blob: &Blob, view: &RootView) {
        let Place::Striped { extents, .. } = &blob.place else {
            return;
        };
        let mut queues = self.queues.lock();
        for extent in extents {
            if !view.volumes.contains_key(&extent.volume) {
                continue;
            }
            if queues.len() >= VOLUMES_MAX {
                queues.retain(|volume, _| view.volumes.contains_key(volume));
            }
            if queues.len() >= VOLUMES_MAX && !queues.contains_key(&extent.volume) {
                continue;
            }
            push(queues.entry(extent.volume).or_default(), blob.id);
        }
        self.added.notify_one();
    }

    /// Takes the marks of a volume, for an append to all its members.
    pub(crate) fn take(&self, volume: VolumeId) -> CommitMarks {
        let mut queues = self.queues.lock();
        queues.remove(&volume).unwrap_or_default()
    }

    /// The oldest mark of each volume.
    fn oldest(&self) -> Vec<(VolumeId, BlobId)> {
        let queues = self.queues.lock();
        let oldest = |(volume, queue): (&VolumeId, &CommitMarks)| Some((*volume, *queue.first()?));
        queues.iter().filter_map(oldest).collect()
    }

    /// Starts the worker that sends the marks of volumes without further appends.
    pub(crate) fn start(
        workers: &Supervisor,
        shared: (Env, Arc<dyn Nodes>, Arc<View>),
    ) -> Arc<Self> {
        let marks = Arc::<Self>::default();
        let its = Arc::clone(&marks);
        workers.spawn("gateway_commit_marks", move || {
            Arc::clone(&its).send_lingering(shared.clone())
        });
        marks
    }

    async fn send_lingering(self: Arc<Self>, (env, nodes, view): (Env, Arc<dyn Nodes>, Arc<View>)) {
        loop {
            self.added.notified().await;
            let waiting = self.oldest();
            env.clock.sleep(LINGER).await;
            let root = view.root();
            let mut lingering = self.oldest();
            lingering.retain(|oldest| waiting.binary_search(oldest).is_ok());
            let volumes = lingering.iter().filter_map(|(id, _)| root.volumes.get(id));
            let sends = volumes.map(|volume| send((&*nodes, &root), volume, self.take(volume.id)));
            within(&*env.clock, LINGER, join_all(sends)).await;
        }
    }
}

async fn send((nodes, root): (&dyn Nodes, &RootView), volume: &Volume, marks: CommitMarks) {
    let Some(&blob) = marks.first() else {
        return;
    };
    let shards = (0..volume.members.len()).flat_map(|member| shard(nodes, root, volume, member));
    let appends = shards.map(|(client, at)| {
        let header = AppendHeader {
            at,
            blob,
            first_stripe: 0,
            fragments: Vec::new(),
            owner: None,
            committed: marks.clone(),
        };
        let fragments = Vec::new();
        async move {
            if let Err(error) = client.append(AppendRequest { header, fragments }).await {
                tracing::debug!(volume = %volume.id, %error, "failed to send commit marks");
            }
        }
    });
    join_all(appends).await;
}

fn push(queue: &mut CommitMarks, blob: BlobId) {
    if queue.len() < MARKS_PER_APPEND_MAX && queue.last() != Some(&blob) {
        queue.push(blob);
    }
}
