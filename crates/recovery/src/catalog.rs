//! The backups on drives: their folders, their sizes and their rotation. Everything here blocks.
//!
//! A drive holds `meta-backups/backup-MILLISECONDS` for each verified backup, and
//! `meta-backups/partial` while one is being written. Other entries count as used space, and are
//! never removed here.
//!
//! The names give the order. Each is above all earlier ones of the enclosure, even if its clock was
//! wrong then or is now (PROTOCOLS 3).

use std::cmp::Reverse;
use std::ffi::OsStr;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow};
use enfilade_cluster::backup::verdict::{Medium, SavedState, newest_root};
use enfilade_cluster::backup::{self, BackupError, Manifest, Places, Survey};
use enfilade_cluster::server::StartError;
use enfilade_host::plural::duration;
use enfilade_host::settings::NodeConfig;
use enfilade_host::shell;
use enfilade_meta::env::Env;
use enfilade_placement::{ClusterId, Incarnation};
use enfilade_storage_node::drive::file::{BACKUPS, FileDrive};

/// The folder of a backup that has not been verified yet.
pub(super) const PARTIAL: &str = "partial";

const PREFIX: &str = "backup-";

/// A complete backup. Only its manifest has been checked.
#[derive(Debug, Clone)]
pub struct Backup {
    /// The folder that `meta restore` and `meta verify` read.
    pub folder: PathBuf,
    /// The manifest of the backup.
    pub manifest: Manifest,
}

impl Backup {
    /// The name of its folder, which its copies on other drives have too.
    pub(super) fn name(&self) -> &OsStr {
        self.folder.file_name().unwrap_or_default()
    }

    /// The size of its files.
    pub(super) fn bytes(&self) -> u64 {
        self.manifest.files.iter().map(|file| file.bytes).sum()
    }

    /// The time since the backup began, in seconds.
    pub fn age_seconds(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.manifest.begun_ms) / 1000
    }
}

/// The name of the folder of a verified backup, which follows those in `stores`.
pub(super) fn name(manifest: &Manifest, stores: &[PathBuf]) -> String {
    let folders = stores.iter().flat_map(|store| named(store));
    let last = folders.filter_map(|folder| number(&folder)).max();
    let next = last.map_or(0, |last| last.saturating_add(1));
    format!("{PREFIX}{}", manifest.begun_ms.max(next))
}

/// The number in the name of a backup's folder.
fn number(folder: &Path) -> Option<u64> {
    let name = folder.file_name()?.to_str()?;
    name.strip_prefix(PREFIX)?.parse().ok()
}

/// The folders in a drive's backup folder that the scheduler has named.
fn named(store: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let folders = FileDrive::folders(store).into_iter();
    folders.filter(|folder| number(folder).is_some())
}

/// The backups of a cluster in the backup folders of some drives, newest first.
pub(super) fn in_stores(stores: &[PathBuf], cluster: ClusterId) -> Vec<Backup> {
    let read = |folder: PathBuf| {
        let manifest = backup::manifest(&folder).ok()?;
        (manifest.cluster == cluster).then_some(Backup { folder, manifest })
    };
    let folders = stores.iter().flat_map(|store| named(store));
    let mut found: Vec<Backup> = folders.filter_map(read).collect();
    found.sort_by_key(|backup| Reverse(number(&backup.folder)));
    found
}

/// The backups of a cluster on some drives, newest first. The drives need not be served.
pub fn list(drives: &[PathBuf], cluster: ClusterId) -> Vec<Backup> {
    let stores = stores_of(drives);
    in_stores(&stores, cluster)
}

/// The newest root state among the saved changes on some drives. The drives need not be served.
pub fn newest_changes(drives: &[PathBuf], cluster: ClusterId) -> Option<SavedState> {
    let places = Places {
        cluster,
        drives: stores_of(drives),
        ..Places::default()
    };
    let survey = Survey::open(places);
    let states = survey.roots.iter().map(|root| ((), &root.state));
    let saved = states.filter(|(_, one)| one.is_loadable && one.medium == Medium::Changes);
    newest_root(saved).map(|(_, state)| state.clone())
}

/// The drive folders found in the given shelf folders.
pub fn shelved_drives(shelves: impl IntoIterator<Item = PathBuf>) -> Vec<PathBuf> {
    let shelves = shelves.into_iter();
    shelves
        .flat_map(|shelf| FileDrive::folders(&shelf))
        .collect()
}

/// The drive folders of a node: the configured ones, and those on its shelf.
pub fn drive_folders(config: &NodeConfig) -> Vec<PathBuf> {
    let Some(node) = &config.node else {
        return Vec::new();
    };
    let mut folders = shelved_drives(node.shelf.clone());
    folders.extend(node.drives.iter().map(|drive| drive.folder.clone()));
    folders.sort();
    folders.dedup();
    folders
}

/// The folders in which these drives keep backups.
pub fn stores_of(drives: &[PathBuf]) -> Vec<PathBuf> {
    drives.iter().map(|drive| drive.join(BACKUPS)).collect()
}

/// The size of all files below a folder.
pub(super) fn bytes_in(folder: &Path) -> u64 {
    fs::read_dir(folder).map_or(0, |entries| entries.flatten().filter_map(bytes_of).sum())
}

/// Like [`bytes_in`], for a file or a folder.
pub(super) fn bytes_of(entry: fs::DirEntry) -> Option<u64> {
    match entry.file_type().ok()?.is_dir() {
        true => Some(bytes_in(&entry.path())),
        false => Some(entry.metadata().ok()?.len()),
    }
}

/// Removes a folder if it exists.
pub(super) fn remove(folder: &Path) -> Result<()> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", folder.display()))
        }
        _ => Ok(()),
    }
}

/// Removes a backup. The rename keeps a crash from leaving half of it under its name.
pub(super) fn discard(folder: &Path) -> Result<()> {
    let partial = folder.with_file_name(PARTIAL);
    remove(&partial)?;
    fs::rename(folder, &partial).with_context(|| format!("cannot remove {}", folder.display()))?;
    remove(&partial)
}

/// Which backups outlast a rotation.
#[derive(Debug, Clone, Copy)]
pub(super) struct Retention {
    /// The number of backups to keep.
    pub(super) keep: usize,
    /// Backups from before this incarnation are kept in addition: the restore can still be undone.
    pub(super) keep_before: Option<Incarnation>,
}

impl Retention {
    pub(super) fn protects(self, backup: &Backup) -> bool {
        let incarnation = backup.manifest.incarnation;
        self.keep_before.is_some_and(|now| incarnation < now)
    }
}

/// Removes the oldest backups, and those with a damaged manifest, after `new` was verified.
pub(super) fn rotate(stores: &[PathBuf], new: &Backup, retention: Retention) -> Result<()> {
    let mut others = in_stores(stores, new.manifest.cluster);
    others.retain(|other| other.name() != new.name() && !retention.protects(other));
    let backups = others.chunk_by(|one, other| one.name() == other.name());
    let surplus = backups.skip(retention.keep.saturating_sub(1)).flatten();
    let damaged = stores.iter().flat_map(|store| named(store));
    let damaged = damaged.filter(|folder| *folder != new.folder && is_damaged(folder));
    let mut folders = surplus.map(|old| old.folder.clone()).chain(damaged);
    folders.try_for_each(|folder| discard(&folder))
}

/// Whether the manifest is corrupt or missing. An I/O error or a newer format proves neither.
fn is_damaged(folder: &Path) -> bool {
    match backup::manifest(folder) {
        Err(BackupError::Damaged { .. }) => true,
        Err(BackupError::None(_)) => matches!(folder.join("manifest").try_exists(), Ok(false)),
        _ => false,
    }
}

/// Adds the recovery steps to the error of a metadata service that does not start: the newest
/// backup on `drives` that verifies, and the command that restores it. `target` is the flag of
/// `meta restore` that names the cluster, with its value.
pub fn with_restore_steps(
    error: anyhow::Error,
    drives: &[PathBuf],
    cluster: ClusterId,
    (flag, target): (&str, &Path),
) -> anyhow::Error {
    const FINISH: &str = "Then start the cluster, check `enfilade meta restore status`, and run \
                          `enfilade meta restore finish`.";
    let target = shell::quote(target);
    if error.downcast_ref().is_some_and(StartError::is_set_back) {
        return anyhow!(
            "{error:#}:\n  enfilade meta restore --latest {flag} {target} --replace {cluster}\n\
             {FINISH}"
        );
    }
    let mut backups = list(drives, cluster).into_iter();
    let (found, folder) = match backups.find(|one| backup::verify(&one.folder).is_ok()) {
        Some(newest) => {
            let age = duration(newest.age_seconds(Env::real().clock.wall_ms()));
            let text = format!("The newest intact backup on the drives is {age} old.");
            (text, shell::quote(&newest.folder))
        }
        None => (
            "The drives hold no intact backup: use one that `enfilade meta backup` wrote.".into(),
            "BACKUP".to_owned(),
        ),
    };
    let changes = newest_changes(drives, cluster);
    let changes = changes.map_or_else(String::new, |root| {
        let age = duration(Env::real().clock.wall_ms().saturating_sub(root.saved_ms) / 1000);
        format!(
            "To lose less, use --latest in place of the folder: the root group saved {age} ago.\n"
        )
    });
    anyhow!(
        "{error:#}\n\
         If the metadata is lost or corrupt, restore a backup. Objects written after it are lost \
         from their buckets.\n\
         {found}\n  \
         enfilade meta restore {folder} {flag} {target} --replace {cluster}\n\
         {changes}{FINISH}"
    )
}

#[cfg(test)]
mod tests;
