//! Reads the metadata stores that have survived a loss (PROTOCOLS 9). Everything blocks.
//!
//! A store's state includes the entries of its log that it has not applied. They may have been
//! acknowledged, and one that was not may still take effect, as after an election.

use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use enfilade_meta::api::command::{PartitionCommand, PartitionEnvelope};
use enfilade_meta::api::encoding::decode;
use enfilade_meta::backup::changes::Range;
use enfilade_meta::partition::{self, restored};
use enfilade_placement::{BucketId, Incarnation, PartitionId};

use super::BackupError;
use super::replay::Scratch;
use super::restore::unfit;
use super::verdict::{LogPosition, Medium, SavedState};
use super::writes::{SEARCHED, last_write};
use crate::raft::database::Database;
use crate::raft::groups::{Applied, applied};
use crate::raft::snapshot::{import_path, ranges_of};
use crate::raft::store::{LogStore, RowSink, StateStore};
use crate::raft::types::{Entry, Position};
use crate::settings::StorageSettings;

/// The bytes of rows or entries that are read at once.
const CHUNK_BYTES: usize = 1 << 20;

/// The entries of a metadata folder whose names begin with a word.
fn named(metadata: &Path, word: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(metadata).into_iter().flatten().flatten();
    let found = entries.filter(|one| one.file_name().to_string_lossy().starts_with(word));
    let mut found = Vec::from_iter(found.map(|one| one.path()));
    found.sort();
    found
}

/// The stores that restores have set aside in a metadata folder.
pub fn former_stores(metadata: &Path) -> Vec<PathBuf> {
    named(metadata, "db.before-")
}

/// The store of a stopped replica.
#[derive(Clone)]
pub(super) struct Store {
    folder: PathBuf,
    rows: Arc<dyn StateStore>,
    log: Arc<dyn LogStore>,
}

impl Store {
    pub(super) fn open(folder: &Path) -> io::Result<Self> {
        #[cfg(any(test, feature = "test-util"))]
        if enfilade_meta::env::is_simulated() {
            return Ok(Self::of(folder, crate::simulation::content_of(folder)?));
        }
        // RocksDB would create an empty one.
        std::fs::metadata(folder.join("CURRENT"))?;
        let settings = StorageSettings {
            block_cache: 8 << 20,
            write_buffers: 16 << 20,
            reserve: 0,
            ..StorageSettings::default()
        };
        Ok(Self::of(
            folder,
            Database::open(folder.to_owned(), settings)?,
        ))
    }

    fn of(folder: &Path, store: impl StateStore + LogStore) -> Self {
        let store = Arc::new(store);
        Self {
            folder: folder.to_owned(),
            rows: Arc::clone(&store) as _,
            log: store,
        }
    }

    /// The groups whose rows are whole. The installation of a snapshot replaces them in steps.
    pub(super) fn groups(&self) -> io::Result<Vec<PartitionId>> {
        let staging = named(self.folder.parent().unwrap_or(Path::new("")), "snapshots");
        let mut groups = self.rows.groups()?;
        groups.retain(|group| staging.iter().all(|one| !import_path(one, *group).exists()));
        Ok(groups)
    }

    /// The incarnation that a partition's own rows name.
    pub(super) fn incarnation(&self, group: PartitionId) -> io::Result<Option<Incarnation>> {
        let mut found = None;
        self.rows.read(&mut |rows| {
            found = restored::incarnation(rows, group).map_err(io::Error::other)?;
            Ok(())
        })?;
        Ok(found)
    }

    /// The buckets of which a partition has objects.
    pub(super) fn buckets(&self, group: PartitionId) -> io::Result<Vec<BucketId>> {
        let mut usages = Vec::new();
        self.rows.read(&mut |rows| {
            usages = partition::read::usages(rows, group).map_err(io::Error::other)?;
            Ok(())
        })?;
        usages.retain(|(_, usage)| usage.objects + usage.older > 0);
        Ok(usages.into_iter().map(|(bucket, _)| bucket).collect())
    }

    fn applied(&self, group: PartitionId) -> io::Result<Option<LogPosition>> {
        let position = self
            .rows
            .position(group)?
            .map(|one| decode::<Position>(&one));
        let applied = position.transpose().map_err(io::Error::other)?;
        let applied = applied.and_then(|position| position.applied);
        Ok(applied.map(|id| LogPosition::new(id.leader_id.term, id.index)))
    }

    /// The consecutive entries of a range of indexes, from the first that the log has.
    fn entries(&self, group: PartitionId, mut from: u64, to: u64) -> io::Result<Vec<Applied>> {
        let mut entries = Vec::<Applied>::new();
        while from < to {
            let page = self.log.entries(group, from..to, CHUNK_BYTES)?;
            from = page.last().map_or(to, |(index, _)| index + 1);
            for (index, bytes) in page {
                if entries.last().is_some_and(|(last, ..)| last + 1 != index) {
                    entries.clear();
                }
                entries.push(applied(decode::<Entry>(&bytes).map_err(io::Error::other)?));
            }
        }
        Ok(entries)
    }

    /// The entries that continue the applied state.
    fn tail(&self, group: PartitionId, after: LogPosition) -> io::Result<Vec<Applied>> {
        let mut tail = self.entries(group, after.index + 1, u64::MAX)?;
        // Entries of an older term are left from before a snapshot.
        if tail
            .first()
            .is_some_and(|one| one.0 != after.index + 1 || one.1 < after.term)
        {
            tail.clear();
        }
        Ok(tail)
    }

    /// The last state of a group that can be built, and then that at the end of its log. A split
    /// that was not applied lies between them. Their incarnation and revision are not set.
    pub(super) fn states(&self, group: PartitionId) -> io::Result<Option<[SavedState; 2]>> {
        let Some(applied) = self.applied(group)? else {
            return Ok(None);
        };
        let mut range = Range::default();
        if group != PartitionId::ROOT {
            self.rows.read(&mut |rows| {
                let info = partition::read::info(rows, group).map_err(io::Error::other)?;
                range = info.ok_or(io::ErrorKind::NotFound)?.into();
                Ok(())
            })?;
        }
        let state = |entries: &[Applied]| {
            let position = entries
                .last()
                .map_or(applied, |one| LogPosition::new(one.1, one.0));
            let first = position.index.saturating_sub(SEARCHED);
            let recent = self.entries(group, first, position.index + 1)?;
            Ok::<_, io::Error>(SavedState {
                medium: Medium::Store,
                folder: self.folder.display().to_string(),
                group,
                range: range.clone(),
                position,
                last_write: last_write(group, &recent, position),
                ..SavedState::default()
            })
        };
        let tail = self.tail(group, applied)?;
        let splits = |(_, _, command): &Applied| {
            let envelope = command
                .as_ref()
                .and_then(|one| decode::<PartitionEnvelope>(one).ok());
            group != PartitionId::ROOT
                && envelope.is_some_and(|one| matches!(one.command, PartitionCommand::Split { .. }))
        };
        let before = tail.iter().position(splits).unwrap_or(tail.len());
        Ok(Some([state(&tail[..before])?, state(&tail)?]))
    }

    fn export(&self, group: PartitionId, sink: &mut RowSink<'_>) -> io::Result<()> {
        let mut begin = |rows: &dyn enfilade_meta::rows::Rows, _| ranges_of(group, rows);
        self.rows.export(group, CHUNK_BYTES, &mut begin, sink)
    }

    /// Reads all rows of a group, which verifies their checksums, and returns their size.
    pub(super) fn verify(&self, group: PartitionId) -> io::Result<u64> {
        let mut bytes = 0;
        self.export(group, &mut |_, rows| {
            bytes += rows
                .iter()
                .map(|(key, value)| key.len() + value.len())
                .sum::<usize>();
            ControlFlow::Continue(())
        })?;
        Ok(bytes as u64)
    }

    /// Builds a state of [`Self::states`].
    pub(super) fn copy(&self, state: &SavedState, scratch: &Scratch) -> Result<(), BackupError> {
        let (group, failed) = (state.group, BackupError::io(&self.folder));
        let mut ranges = Vec::new();
        let found = self
            .rows
            .read(&mut |rows| ranges_of(group, rows).map(|all| ranges = all));
        found.map_err(&failed)?;
        let mut added = Ok(());
        let exported = self.export(group, &mut |range, rows| {
            added = scratch.add(ranges[range].table, rows);
            match added {
                Ok(()) => ControlFlow::Continue(()),
                Err(_) => ControlFlow::Break(()),
            }
        });
        added.and(exported.map_err(&failed))?;
        let applied = self.applied(group).map_err(&failed)?;
        let applied = applied.ok_or_else(|| unfit(io::Error::other("the store has changed")))?;
        let tail = self.tail(group, applied).map_err(&failed)?.into_iter();
        let tail = tail.filter(|(index, ..)| *index <= state.position.index);
        let mut commands = Vec::from_iter(tail.filter_map(|(.., command)| Some(command?.to_vec())));
        scratch.apply(group, &mut commands, None).map(drop)
    }
}
