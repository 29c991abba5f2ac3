//! Restores a cluster's metadata from a backup into an empty directory.

use std::io;
use std::path::{Path, PathBuf};

use enfilade_meta::api::encoding::encode;
use enfilade_meta::partition;
use enfilade_meta::partition::restored::RemoteCounts;
use enfilade_meta::root::restored::{NewIncarnation, RestoredPartition, RootRestorer};
use enfilade_meta::rows::{RowWrite, Table};
use enfilade_placement::{ClusterId, EnclosureId, Incarnation, PartitionId};

use super::{BackupError, GroupFile, Manifest, read, verify};
use crate::raft::bootstrap::lone_birth;
use crate::raft::database::Database;
use crate::raft::store::StateStore;
use crate::settings::StorageSettings;

/// The destination of a restore.
#[derive(Debug, Clone)]
pub struct Target {
    /// The folder of the metadata service; new or empty.
    pub folder: PathBuf,
    /// The enclosure that initially holds the only replica of every group.
    pub enclosure: EnclosureId,
    /// Where other replicas reach it, `host:port`; empty when there are none.
    pub address: String,
    /// The new incarnation, higher than all earlier ones.
    pub incarnation: Incarnation,
}

/// Summary of a completed restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RestoreSummary {
    /// The cluster.
    pub cluster: ClusterId,
    /// The new incarnation.
    pub incarnation: Incarnation,
    /// Partitions.
    pub partitions: usize,
    /// Rows that were read.
    pub rows: u64,
}

/// Verifies a backup and restores the metadata from it. The result is durable on `Ok`; on error,
/// remove the target directory. Blocks.
///
/// A service started on the result is read-only until
/// [`enfilade_meta::api::root::RootCommand::EndRecovery`].
///
/// # Errors
/// When the backup is corrupt, from a newer release or does not match the target, or the device
/// fails.
pub fn restore(backup: &Path, target: &Target) -> Result<RestoreSummary, BackupError> {
    let manifest = verify(backup)?;
    into_store(&target.folder, |store| {
        fill(store, backup, &manifest, target)
    })
}

/// Lets `fill` write the store of a metadata service in a folder, and closes it.
pub(super) fn into_store<T>(
    folder: &Path,
    fill: impl FnOnce(&dyn StateStore) -> Result<T, BackupError>,
) -> Result<T, BackupError> {
    #[cfg(any(test, feature = "test-util"))]
    if enfilade_meta::env::is_simulated() {
        let (_, device) = crate::simulation::device_in(folder).map_err(BackupError::io(folder))?;
        return fill(&device);
    }
    let database = Database::open(folder.join("db"), StorageSettings::default());
    let filled = fill(&database.map_err(BackupError::io(folder))?)?;
    super::write::sync(folder).map(|()| filled)
}

pub(super) fn unfit(error: impl std::error::Error + Send + Sync + 'static) -> BackupError {
    BackupError::Unfit(Box::new(error))
}

/// Imports a backup's rows into empty storage.
pub(super) fn fill(
    store: &dyn StateStore,
    backup: &Path,
    manifest: &Manifest,
    target: &Target,
) -> Result<RestoreSummary, BackupError> {
    if target.incarnation <= manifest.incarnation {
        let text = format!("incarnation {} was already used", target.incarnation);
        return Err(unfit(io::Error::other(text)));
    }
    let position = lone_birth(target.enclosure, &target.address);
    let position = encode(&position.map_err(BackupError::io(&target.folder))?);
    let importer = Importer {
        store,
        backup,
        folder: &target.folder,
        incarnation: target.incarnation,
        position,
    };
    let mut root = RootRestorer::new(NewIncarnation {
        incarnation: target.incarnation,
        replica: target.enclosure,
        backup_ms: manifest.begun_ms,
    });
    let is_root = |file: &&GroupFile| file.head.group == PartitionId::ROOT;
    let mut rows = 0;
    for file in manifest.files.iter().filter(is_root) {
        rows += file.rows;
        importer.group(file, &mut |_, key, value| {
            root.row(key, value).map_err(unfit)
        })?;
    }
    let elapsed = target.incarnation.get() - manifest.incarnation.get();
    let mut partitions = Vec::new();
    for file in manifest.files.iter().filter(|file| !is_root(file)) {
        rows += file.rows;
        let (buckets, mut dropped) = (root.buckets(), RemoteCounts::new());
        importer.group(file, &mut |table, key, value| {
            partition::restored::row(buckets, elapsed, table, key, value, &mut dropped)
                .map_err(unfit)
        })?;
        let id = file.head.group;
        let (info, settings) = importer.look(id, buckets, &dropped)?;
        partitions.push(info);
        importer.add(id, settings)?;
    }
    let count = partitions.len();
    importer.add(PartitionId::ROOT, root.end(&partitions).map_err(unfit)?)?;
    Ok(RestoreSummary {
        cluster: manifest.cluster,
        incarnation: target.incarnation,
        partitions: count,
        rows,
    })
}

/// Transforms a row; `None` drops it.
type Change<'a> = dyn FnMut(Table, &[u8], Vec<u8>) -> Result<Option<Vec<u8>>, BackupError> + 'a;

type Buckets =
    std::collections::BTreeMap<enfilade_placement::BucketId, enfilade_meta::api::root::Bucket>;

struct Importer<'a> {
    store: &'a dyn StateStore,
    backup: &'a Path,
    folder: &'a Path,
    incarnation: Incarnation,
    /// The encoded initial position of every group.
    position: Vec<u8>,
}

impl Importer<'_> {
    /// Imports a group's rows, transformed by `change`.
    fn group(&self, file: &GroupFile, change: &mut Change<'_>) -> Result<(), BackupError> {
        read(self.backup, file, &mut |table, rows| {
            let unknown = || unfit(io::Error::other("the backup contains an unknown table"));
            let table = Table::ALL.get(usize::from(table)).copied();
            let table = table.ok_or_else(unknown)?;
            let mut writes = Vec::with_capacity(rows.len());
            for (key, value) in rows {
                if let Some(value) = change(table, &key, value)? {
                    let value = Some(value);
                    writes.push(RowWrite { table, key, value });
                }
            }
            let committed = self.store.commit(file.head.group, writes, &self.position);
            committed.map_err(BackupError::io(self.folder))
        })
    }

    /// Adds rows and makes all writes so far durable.
    fn add(&self, group: PartitionId, writes: Vec<RowWrite>) -> Result<(), BackupError> {
        let mut writes = Some(writes);
        let mut source = || Ok(writes.take());
        let added = self.store.import(group, &[], &mut source, &self.position);
        added.map_err(BackupError::io(self.folder))
    }

    /// Reads an imported partition's range and builds its bucket settings rows.
    fn look(
        &self,
        id: PartitionId,
        buckets: &Buckets,
        dropped: &RemoteCounts,
    ) -> Result<(RestoredPartition, Vec<RowWrite>), BackupError> {
        let mut found = Ok(None);
        let read = self.store.read(&mut |rows| {
            found = partition::read::info(rows, id).and_then(|info| {
                let settings =
                    partition::restored::settings(rows, id, self.incarnation, buckets, dropped)?;
                Ok(info.map(|info| (info, settings)))
            });
            Ok(())
        });
        read.map_err(BackupError::io(self.folder))?;
        let empty = || unfit(io::Error::other(format!("partition {id} has no range")));
        let (info, settings) = found.map_err(unfit)?.ok_or_else(empty)?;
        let partition = RestoredPartition {
            id,
            epoch: info.epoch,
            start: info.start,
            end: info.end,
        };
        Ok((partition, settings))
    }
}
