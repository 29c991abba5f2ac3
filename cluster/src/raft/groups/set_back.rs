//! Replicas that have gone back in time, as on a device from a snapshot (PROTOCOLS 9).
//!
//! A chain of saved changes holds only entries that are committed, and durable in the log of its
//! replica. A log that lacks one was therefore set back, and no crash can cause that. Such a
//! replica is treated like one that has lost its log: it serves nothing and does not vote until a
//! leader has brought it up to date. If a majority was set back, the group has no leader, so that
//! nothing is written or erased until a restore.
//!
//! The replicas of a process share one store, so the others have gone back too. Their chains need
//! not show it: one ends some seconds before its log, and is removed after its replica has left.

use std::io;
use std::path::PathBuf;

use enfilade_meta::api::Result;
use enfilade_meta::api::encoding::decode;
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::bugs::Bug;
use enfilade_placement::PartitionId;
use openraft::entry::RaftEntry as _;

use super::{Group, Groups};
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
    /// Finds the stored replicas that lack the end of their chains, and marks all that have gone
    /// back with them as catching up. None may be open yet. Returns the errors to report, by group.
    ///
    /// # Errors
    /// [`SetBack`] if there is no other process to catch up from, or a failure of the storage.
    pub(super) fn mark_set_back(
        &self,
        saved: &SavedEnds,
    ) -> io::Result<Vec<(PartitionId, SetBack)>> {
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
            found.push((group, set_back));
        }
        if let Some(proof) = self.mark_store(&held, &found)? {
            // An only member has no leader to catch up from, so its operator needs the advice too.
            for group in held {
                if !self.has_other_members(group)? && found.iter().all(|one| one.0 != group) {
                    found.push((group, proof.clone()));
                }
            }
        }
        Ok(found)
    }

    /// Marks all replicas as catching up, if one that was `found` proves a rollback of the store.
    /// Returns that proof.
    fn mark_store(
        &self,
        held: &[PartitionId],
        found: &[(PartitionId, SetBack)],
    ) -> io::Result<Option<SetBack>> {
        let rows = &self.parts.rows;
        for (witness, proof) in found {
            // A replica that is catching up proves nothing: it may be new, and the chain that of a
            // predecessor, or an earlier start has dealt with its rollback.
            if rows.is_young(*witness)? {
                continue;
            }
            // The witness comes last, so that it is still one if the process ends in between.
            let others = held.iter().filter(|group| *group != witness);
            for group in others.chain([witness]) {
                rows.set_young(*group, true)?;
            }
            return Ok(Some(proof.clone()));
        }
        Ok(None)
    }

    /// Has the running followers catch up before they vote again, because the store has gone back.
    pub(crate) fn doubt_followers(&self) {
        for group in self.all().iter().filter(|group| group.is_voting_follower()) {
            tracing::warn!(group = %group.id, "the metadata device has gone back in time; the \
                replica will not vote until it has caught up");
            group.lose();
        }
    }

    /// Whether neither a stored replica nor the configuration names another process.
    fn is_alone(&self, group: PartitionId) -> io::Result<bool> {
        let parts = &self.parts;
        let has_peers = parts.peers.known().iter().any(|id| *id != parts.replica);
        Ok(!has_peers && !self.has_other_members(group)?)
    }

    /// Whether a stored replica knows another member of its group.
    fn has_other_members(&self, group: PartitionId) -> io::Result<bool> {
        let position = self.parts.rows.position(group)?;
        let position = position.map(|bytes| decode::<Position>(&bytes)).transpose();
        let position = position.map_err(io::Error::other)?.unwrap_or_default();
        Ok(position.membership.nodes().count() > 1)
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
    /// Keeps the replica from serving requests and from voting, until it has caught up from a
    /// leader. Returns whether that is new.
    pub(crate) fn mark_set_back(&self, set_back: SetBack) -> bool {
        let error = set_back.to_string();
        let mut known = self.set_back.lock();
        let is_new = known.replace(set_back).is_none();
        self.eligibility.set_behind(true);
        drop(known);
        if is_new {
            tracing::trace!(target: "guard", "saved changes that a replica lacks are kept");
            tracing::error!(error, "a metadata replica has gone back in time");
        }
        is_new
    }

    /// Whether the log reaches an index, or did before it was purged.
    pub(crate) fn has_reached(&self, index: u64) -> bool {
        let last = self.log.reached(0).last.map_or(0, |last| last.index);
        last.max(*self.state.applied().borrow()) >= index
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
