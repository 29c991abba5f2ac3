//! The inodes that the kernel remembers.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::backing::{Found, Place};
use crate::filesystem::{FileId, Handle};

#[derive(Default)]
struct Node {
    generation: u32,
    lookups: u64,
    /// The name under which it was last seen.
    place: Option<Place>,
    /// A handle cannot open an inode without links, and its number must not be reused yet.
    kept: Option<Handle>,
    /// Whether an object has taken its name, so that a write to it would be lost.
    is_replaced: bool,
}

/// The nodes by inode number, without the root.
#[derive(Default)]
pub(crate) struct Nodes(Mutex<HashMap<u64, Node>>);

impl Nodes {
    /// Counts a lookup.
    pub(crate) fn remember(&self, id: FileId, place: Option<Place>) {
        let mut nodes = self.0.lock();
        let node = nodes.entry(id.inode).or_default();
        if node.generation != id.generation {
            *node = Node {
                generation: id.generation,
                lookups: node.lookups,
                ..Node::default()
            };
        }
        node.lookups += 1;
        node.place = place.or(node.place.take());
    }

    pub(crate) fn forget(&self, inode: u64, lookups: u64) {
        let mut nodes = self.0.lock();
        let Entry::Occupied(mut node) = nodes.entry(inode) else {
            return;
        };
        node.get_mut().lookups = node.get().lookups.saturating_sub(lookups);
        let removed = (node.get().lookups == 0).then(|| node.remove());
        // Closing the last descriptor of a large file takes long.
        drop(nodes);
        drop(removed);
    }

    /// The id of an inode, and its descriptor if it may have no links.
    pub(crate) fn get(&self, inode: u64) -> Option<(FileId, Option<Handle>)> {
        let nodes = self.0.lock();
        let Node {
            generation, kept, ..
        } = nodes.get(&inode)?;
        let generation = *generation;
        Some((FileId { inode, generation }, kept.clone()))
    }

    fn with<T>(&self, id: FileId, work: impl FnOnce(&mut Node) -> T) -> Option<T> {
        let mut nodes = self.0.lock();
        let node = nodes.get_mut(&id.inode);
        node.filter(|node| node.generation == id.generation)
            .map(work)
    }

    pub(crate) fn place(&self, id: FileId) -> Option<Place> {
        self.with(id, |node| node.place.clone())?
    }

    pub(crate) fn set_place(&self, id: FileId, place: Place) {
        self.with(id, |node| node.place = Some(place));
    }

    /// Keeps an inode that has lost its last name.
    pub(crate) fn keep(&self, found: Found, is_replaced: bool) {
        let kept = found.file;
        self.with(found.id, |node| {
            (node.kept, node.is_replaced) = (Some(Arc::clone(&kept)), is_replaced);
        });
    }

    pub(crate) fn is_replaced(&self, id: FileId) -> bool {
        self.with(id, |node| node.is_replaced) == Some(true)
    }
}
