//! Commit marks tell nodes that a blob is referenced, which saves them an orphan check (PROTOCOLS
//! 19).

use std::collections::HashMap;

use enfilade_core::api::record::{Blob, Place};
use enfilade_core::api::root::RootView;
use enfilade_placement::{BlobId, VolumeId};
use enfilade_storage_node::api::CommitMarks;
use parking_lot::Mutex;

/// The most marks piggybacked on one append: 16 KiB of header.
const MARKS_PER_APPEND_MAX: usize = 1024;

/// The most volumes with queued marks, which bounds their memory to 16 MiB.
const VOLUMES_MAX: usize = 1024;

/// Marks queued for the next append to their volume. A mark is dropped if the queue is full or the
/// append fails; the nodes then check that blob once it is old enough.
#[derive(Default)]
pub(crate) struct Marks(Mutex<HashMap<VolumeId, CommitMarks>>);

impl Marks {
    /// Queues a mark for each volume of the blob that still takes appends.
    pub(crate) fn add(&self, blob: &Blob, view: &RootView) {
        let Place::Striped { extents, .. } = &blob.place else {
            return;
        };
        let mut queues = self.0.lock();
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
    }

    /// Takes the marks of a volume, for an append to all its members.
    pub(crate) fn take(&self, volume: VolumeId) -> CommitMarks {
        let mut queues = self.0.lock();
        queues.remove(&volume).unwrap_or_default()
    }
}

fn push(queue: &mut CommitMarks, blob: BlobId) {
    if queue.len() < MARKS_PER_APPEND_MAX && queue.last() != Some(&blob) {
        queue.push(blob);
    }
}
