//! Writes one backup to one drive, within the space that backups may take there.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result, bail};
use async_trait::async_trait;
use enfilade_cluster::backup;
use enfilade_host::files;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::encoding::encode;
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::restore::{ExportPart, ExportQuery};
use enfilade_meta::backup::changes;
use enfilade_meta::env::{self, Env};
use enfilade_placement::choose::FILL_LIMIT_PERCENT;
use enfilade_storage_node::engine::{Engine, SpaceUsage};
use enfilade_storage_node::server::StorageNode;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::catalog::{self, Backup, PARTIAL};

/// The drive has no space for the backup.
#[derive(Debug, thiserror::Error)]
#[error(
    "no space for the backup: backups take at most half of a drive, and do not fill it beyond \
     {FILL_LIMIT_PERCENT} %; add drives or delete objects"
)]
pub(super) struct NoSpace;

/// The backup folder of a drive that is served.
pub(super) struct Store {
    /// Keeps `folder` valid.
    pub(super) engine: Arc<Engine>,
    pub(super) folder: PathBuf,
    /// The size of the saved changes in it, which have an allowance of their own.
    changes: u64,
}

impl Store {
    /// Removes what a crash left of a backup, and reports the size of the rest to the engine.
    /// Blocks.
    pub(super) fn open(engine: Arc<Engine>) -> Option<Self> {
        let folder = engine.backup_folder()?;
        // A failure is reported by the next backup to this drive.
        let _ = catalog::remove(&folder.join(PARTIAL));
        let changes = catalog::bytes_in(&folder.join(changes::FOLDER));
        let store = Self {
            engine,
            folder,
            changes,
        };
        store.measure();
        Some(store)
    }

    /// Reports the size of the folder to the engine, with the changes as they were. Blocks.
    pub(super) fn measure(&self) {
        let entries = fs::read_dir(&self.folder).into_iter().flatten();
        let others = entries
            .flatten()
            .filter(|one| one.file_name() != changes::FOLDER);
        let bytes: u64 = others.filter_map(catalog::bytes_of).sum();
        self.engine.set_backup_bytes(bytes + self.changes);
    }

    /// The bytes that backups may still add.
    pub(super) fn space(&self) -> u64 {
        self.space_without(0)
    }

    /// The bytes that backups could add after `freed` bytes of them were removed.
    pub(super) fn space_without(&self, freed: u64) -> u64 {
        let backups = (self.engine.backup_bytes()).saturating_sub(freed + self.changes);
        self.engine.fill().map_or(0, |fill| {
            let used = fill.used.saturating_sub(freed);
            space(SpaceUsage { used, ..fill }, backups)
        })
    }

    /// Counts bytes as used before they are written.
    fn reserve(&self, bytes: u64) -> Result<(), NoSpace> {
        if bytes > self.space() {
            return Err(NoSpace);
        }
        let before = self.engine.backup_bytes();
        self.engine.set_backup_bytes(before + bytes);
        Ok(())
    }

    /// Writes and verifies a backup, then durably names it after those in `stores`. Blocks;
    /// returns none when `stop` is cancelled. A backup that fails leaves nothing behind.
    pub(super) fn write(
        &self,
        stores: &[PathBuf],
        node: &StorageNode,
        metadata: &dyn MetadataClient,
        env: &Env,
        stop: &CancellationToken,
    ) -> Result<Option<Backup>> {
        let partial = self.folder.join(PARTIAL);
        let (abort, mut aborted) = mpsc::channel(1);
        let source = MeteredSource {
            store: self,
            node,
            metadata,
            abort,
        };
        let written = env::block_on(async {
            catalog::remove(&partial)?;
            let manifest = tokio::select! {
                () = stop.cancelled() => return Ok(None),
                Some(error) = aborted.recv() => return Err(error),
                written = backup::write(&source, &partial, env) => written?,
            };
            let folder = self.folder.join(catalog::name(&manifest, stores));
            self.name(&folder)?;
            Ok(Some(Backup { folder, manifest }))
        });
        let _ = catalog::remove(&partial);
        written
    }

    /// Copies a backup from another drive, and verifies the copy. Blocks.
    pub(super) fn copy(&self, original: &Backup, stop: &CancellationToken) -> Result<()> {
        let partial = self.folder.join(PARTIAL);
        let copy = || {
            self.reserve(original.bytes())?;
            catalog::remove(&partial)?;
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&partial)?;
            for file in fs::read_dir(&original.folder)? {
                if stop.is_cancelled() {
                    return Ok(());
                }
                let file = file?;
                let to = partial.join(file.file_name());
                fs::copy(file.path(), &to)?;
                fs::File::open(to)?.sync_all()?;
            }
            files::sync_folder(&partial)?;
            backup::verify(&partial)?;
            self.name(&self.folder.join(original.name()))
        };
        let copied = copy();
        let _ = catalog::remove(&partial);
        copied
    }

    /// Durably gives the backup that was just verified its name.
    fn name(&self, folder: &Path) -> Result<()> {
        fs::rename(self.folder.join(PARTIAL), folder)
            .and_then(|()| files::sync_folder(&self.folder))
            .and_then(|()| files::sync_folder(&self.folder.join("..")))
            .context("cannot rename the finished backup")
    }
}

/// The bytes that backups may add to a drive on which they already take `backups` bytes.
fn space(fill: SpaceUsage, backups: u64) -> u64 {
    let below_limit = (fill.capacity / 100 * FILL_LIMIT_PERCENT).saturating_sub(fill.used);
    below_limit.min((fill.capacity / 2).saturating_sub(backups))
}

/// Passes exported rows on while the drive is served and has space for them.
struct MeteredSource<'a> {
    store: &'a Store,
    node: &'a StorageNode,
    metadata: &'a dyn MetadataClient,
    /// Ends the backup. An error of the source would make the backup retry instead.
    abort: mpsc::Sender<anyhow::Error>,
}

impl MeteredSource<'_> {
    /// Reads the export of a group to its end. An abandoned export would occupy one of the few
    /// slots of its replica for a minute, and so block other backups.
    async fn skip_rest(&self, mut query: ExportQuery) {
        loop {
            query.part += 1;
            let next = self.metadata.export(query.clone()).await;
            if !matches!(next, Ok(ExportPart::Rows { .. })) {
                return;
            }
        }
    }

    fn admit(&self, part: &ExportPart) -> Result<()> {
        let ours = &self.store.engine;
        // The node cannot reopen a drive while a backup holds its engine.
        if !self.node.engines().iter().any(|one| Arc::ptr_eq(one, ours)) {
            bail!("the drive is no longer served");
        }
        Ok(self.store.reserve(encode(part).len() as u64)?)
    }
}

#[async_trait]
impl backup::Source for MeteredSource<'_> {
    async fn part(&self, query: ExportQuery) -> Result<ExportPart, MetadataError> {
        let part = self.metadata.export(query.clone()).await?;
        if let Err(error) = self.admit(&part) {
            if error.is::<NoSpace>() && part != ExportPart::End {
                self.skip_rest(query).await;
            }
            let _ = self.abort.try_send(error);
            return std::future::pending().await;
        }
        Ok(part)
    }
}

#[cfg(test)]
mod tests {
    use enfilade_meta::api::restore::FIRST_LIFE;
    use enfilade_placement::{ClusterId, DriveId, Generation};
    use enfilade_storage_node::drive::file::{BACKUPS, FileDrive};
    use enfilade_storage_node::drive::superblock::Superblock;
    use enfilade_storage_node::host::Host;
    use enfilade_storage_node::settings::Settings;

    use super::*;

    #[test]
    fn backups_count_as_used_space_and_leftovers_are_removed() {
        let root = tempfile::tempdir().unwrap();
        let id = DriveId::new(1);
        let superblock = Superblock {
            revision: 1,
            cluster: ClusterId::new(1),
            incarnation: FIRST_LIFE,
            drive: id,
            file_system: 0,
            generation: Generation::default(),
            pending: None,
        };
        FileDrive::format(root.path(), &superblock).unwrap();
        for name in ["backup-1", PARTIAL] {
            let folder = root.path().join(BACKUPS).join(name);
            fs::create_dir_all(&folder).unwrap();
            fs::write(folder.join("root"), [0; 4000]).unwrap();
        }
        let host = Host::new(Env::real(), Settings::default());
        let drive = Arc::new(FileDrive::open(root.path(), id).unwrap().0);
        let store = Store::open(Engine::open(&host, drive, id, Some(100_000)).unwrap()).unwrap();
        let used = || store.engine.fill().unwrap().used;
        assert_eq!(used(), 4000);
        assert!(!store.folder.join(PARTIAL).exists());
        store.reserve(46_000).unwrap();
        assert!(store.reserve(1).is_err());
        assert_eq!(used(), 50_000);
    }

    #[test]
    fn backups_stay_below_the_fill_limit_and_within_half_of_a_drive() {
        let fill = |used| SpaceUsage {
            capacity: 1000,
            used,
            ..SpaceUsage::default()
        };
        assert_eq!(space(fill(0), 0), 500);
        assert_eq!(space(fill(450), 450), 50);
        assert_eq!(space(fill(880), 10), 20);
        assert_eq!(space(fill(950), 0), 0);
    }
}
