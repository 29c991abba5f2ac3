//! Replicas that have gone back in time, as on a device from a snapshot (PROTOCOLS 9).
//!
//! A chain of saved changes holds only entries that are committed, and durable in the log of its
//! replica. A log that lacks one was therefore set back, and no crash can cause that. Such a
//! replica is treated like one that has lost its log: it serves nothing and does not vote until a
//! leader has brought it up to date. If a majority was set back, the group has no leader, so that
//! nothing is written or erased until a restore.

use std::io;
use std::path::PathBuf;

use enfilade_core::bugs::Bug;
use enfilade_placement::PartitionId;
use openraft::entry::RaftEntry as _;

use super::{Group, Groups};
use crate::api::Result;
use crate::api::encoding::decode;
use crate::api::error::MetadataError;
use crate::raft::types::Position;

/// The last entry of a chain.
#[derive(Debug, Clone)]
pub(crate) struct SavedEnd {
    pub(crate) group: PartitionId,
    pub(crate) index: u64,
    pub(crate) term: u64,
    pub(crate) folder: PathBuf,
}

/// The ends of the chains that a starting process has found.
#[derive(Default)]
pub(crate) struct SavedEnds {
    pub(crate) ends: Vec<SavedEnd>,
    /// Whether the store and the chains were just copied from a cluster, which keeps its own. A
    /// chain may then be ahead only because it was copied later.
    pub(crate) are_copies: bool,
}

/// A replica lacks changes that were saved.
#[derive(Debug, Clone, thiserror::Error)]
#[error(
    "the metadata of group {group} is older than its saved changes in {}, as after a rollback to \
     a snapshot. Unless another replica is up to date, stop the cluster and run `enfilade meta \
     restore --latest`",
    folder.display()
)]
pub(crate) struct SetBack {
    pub(crate) group: PartitionId,
    pub(crate) folder: PathBuf,
}

impl Groups {
    /// Marks the stored replicas that lack the end of their chains. None may be open yet.
    ///
    /// # Errors
    /// [`SetBack`] if there is no other process to catch up from, or a failure of the storage.
    pub(super) fn mark_set_back(&self, saved: &SavedEnds) -> io::Result<Vec<SetBack>> {
        let parts = &self.parts;
        let held = parts.rows.groups()?;
        let mut found = Vec::new();
        for end in saved.ends.iter().filter(|end| held.contains(&end.group)) {
            let group = end.group;
            if Bug::UnnoticedSetBack.is_on() || self.has_entry(group, end)? {
                continue;
            }
            if saved.are_copies {
                tracing::warn!(%group, "discarding saved changes that were copied after the store");
                std::fs::remove_dir_all(&end.folder)?;
                continue;
            }
            let folder = end.folder.clone();
            let set_back = SetBack { group, folder };
            if self.is_alone(group)? {
                return Err(io::Error::other(set_back));
            }
            parts.rows.set_young(group, true)?;
            found.push(set_back);
        }
        Ok(found)
    }

    /// Whether neither a stored replica nor the configuration names another process.
    fn is_alone(&self, group: PartitionId) -> io::Result<bool> {
        let parts = &self.parts;
        let position = parts.rows.position(group)?;
        let position = position.map(|bytes| decode::<Position>(&bytes)).transpose();
        let position = position.map_err(io::Error::other)?.unwrap_or_default();
        let has_members = position.membership.nodes().count() > 1;
        Ok(!has_members && parts.peers.known().iter().all(|id| *id == parts.replica))
    }

    /// Whether a stored replica has an entry in its log, or has purged or applied it.
    fn has_entry(&self, group: PartitionId, end: &SavedEnd) -> io::Result<bool> {
        let (log, state) = self.storage_of(group)?;
        if let Some(entry) = log.read_unsaved(end.index, end.index + 1, 1)?.first() {
            return Ok(entry.log_id().leader_id.term == end.term);
        }
        let last = log.reached(0).last.map_or(0, |last| last.index);
        Ok(last.max(*state.applied().borrow()) >= end.index)
    }
}

impl Group {
    /// Keeps the replica from serving requests, until it has caught up from a leader.
    pub(crate) fn mark_set_back(&self, set_back: SetBack) {
        let error = set_back.to_string();
        if self.set_back.lock().replace(set_back).is_none() {
            tracing::trace!(target: "guard", "saved changes that a replica lacks are kept");
            tracing::error!(error, "a metadata replica has gone back in time");
        }
    }

    /// The error to report while the replica is known to lack saved changes.
    pub(crate) fn set_back(&self) -> Option<String> {
        self.set_back.lock().as_ref().map(SetBack::to_string)
    }

    pub(crate) fn check_not_set_back(&self) -> Result<()> {
        let error = self.set_back().map(MetadataError::Unavailable);
        error.map_or(Ok(()), Err)
    }

    /// Whether a crash cannot take an applied entry from this replica's log. Another majority may
    /// commit an entry before the local write has ended.
    pub(crate) fn has_synced(&self, index: u64) -> bool {
        self.log.reached(index).stored >= Some(index)
    }
}
