//! A FUSE file system that loses unsynced writes in a simulated power cut.
//!
//! Names are kept in memory and bytes in a backing folder; both track what the last syncs made
//! durable. A power cut stops all requests at one moment and discards a random part of the rest.
//! The model is the strictest that POSIX allows: each page and each name survives independently,
//! and syncing a file does not sync its name. Renames and truncations are atomic.
//!
//! Modes and times are durable at once. `syncfs` makes nothing durable, because the kernel does not
//! forward it to FUSE.

mod content;
mod fate;
mod gate;
mod image;
mod mount;
mod names;
mod serve;

pub(crate) use fate::Fate;
pub(crate) use mount::Volatile;

/// Counts of the unsynced changes at a power cut, and of those lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lost {
    /// Files with bytes or a length that were not synced.
    pub(crate) files_unsynced: u64,
    /// Pages of files that were not synced.
    pub(crate) pages_unsynced: u64,
    /// Of these, pages that are old again, at least in part.
    pub(crate) pages: u64,
    /// Changes of names that were not synced.
    pub(crate) names_unsynced: u64,
    /// Of these, changes that did not happen.
    pub(crate) names: u64,
}

#[cfg(test)]
mod tests;
