//! Backups of the metadata, in a folder: the root group and every partition, each as it was at one
//! moment, and a cluster that is restored from them (PROTOCOLS 9).
//!
//! Partitions come first, the root group last. So every volume that a record names is known, with
//! the members that it had last. Ranges are taken from the partitions: they follow one another, and
//! each begins where the one before ended when it was read, whatever was split meanwhile. What the
//! root state changed after a partition was read is made good when it is restored
//! (`partition::restored`).

mod file;
mod restore;
mod write;

#[cfg(test)]
pub(crate) mod tests;

use std::io;
use std::path::{Path, PathBuf};

use enfilade_placement::{ClusterId, Incarnation, PartitionId};
use serde::{Deserialize, Serialize};

use crate::api::error::MetadataError;
use crate::api::restore::{ExportHead, ExportPart};

use file::Reader;

pub use restore::{RestoreSummary, Restored, Target, restore};
pub use write::{Source, write};

/// The file that says what there is; a folder without it holds no backup, or half a one.
const MANIFEST: &str = "manifest";

/// What a backup holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The cluster.
    pub cluster: ClusterId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// When the backup was begun, in milliseconds of Unix time.
    pub begun_ms: u64,
    /// Its files: partitions in order of their keys, then the root group.
    pub files: Vec<GroupFile>,
}

/// The rows of one group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupFile {
    /// Whose they are.
    pub head: ExportHead,
    /// How many.
    pub rows: u64,
    /// Bytes of the file.
    pub bytes: u64,
    /// CRC-64/NVME of the file.
    pub digest: u64,
}

/// Why there is no backup, or none to restore from.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The device fails, or the folder cannot be used.
    #[error("{path}")]
    Io {
        /// The file or folder.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// The folder holds something.
    #[error("{0} is not empty: specify a new or empty directory")]
    NotEmpty(PathBuf),
    /// The folder holds no backup.
    #[error("{0} holds no backup, or an incomplete one: the manifest is missing")]
    None(PathBuf),
    /// A newer program wrote it.
    #[error(
        "{path} has format version {version} (supported: {known}): use the release that wrote it"
    )]
    Newer {
        /// The file.
        path: PathBuf,
        /// Its version.
        version: u32,
        /// The newest that this program reads.
        known: u32,
    },
    /// It is not as it was written. Nothing is restored from it: take another backup.
    #[error("{path} is damaged: {reason}")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// In what way.
        reason: String,
    },
    /// The metadata service does not give its rows out.
    #[error("failed to export rows from the metadata service")]
    Service(#[source] MetadataError),
    /// The rows make no cluster, or not one that can be where it is to be.
    #[error("cannot restore the backup")]
    Unfit(#[source] Box<dyn std::error::Error + Send + Sync>),
}

impl BackupError {
    fn io(path: &Path) -> impl Fn(io::Error) -> Self + '_ {
        move |source| Self::Io {
            path: path.to_owned(),
            source,
        }
    }

    fn damaged(path: &Path, reason: impl Into<String>) -> Self {
        Self::Damaged {
            path: path.to_owned(),
            reason: reason.into(),
        }
    }
}

/// Where the rows of a group are.
fn path_of(folder: &Path, group: PartitionId) -> PathBuf {
    match group {
        PartitionId::ROOT => folder.join("root"),
        partition => folder.join(format!("partition-{partition}")),
    }
}

/// Reads a whole backup, and compares all of it with its checksums. Blocks.
///
/// # Errors
/// When it is incomplete, damaged or newer than this program.
pub fn verify(folder: &Path) -> Result<Manifest, BackupError> {
    let manifest = manifest(folder)?;
    for file in &manifest.files {
        read(folder, file, &mut |_, _| Ok(()))?;
    }
    Ok(manifest)
}

/// What a backup says that it holds. Only this is read, and compared with its checksums.
///
/// # Errors
/// When there is no backup, or its manifest is damaged or newer than this program.
pub fn manifest(folder: &Path) -> Result<Manifest, BackupError> {
    let path = folder.join(MANIFEST);
    if !path.exists() {
        return Err(BackupError::None(folder.to_owned()));
    }
    let mut reader = Reader::open(&path)?;
    let manifest: Option<Manifest> = reader.next()?;
    let manifest = manifest.ok_or_else(|| BackupError::damaged(&path, "the file is empty"))?;
    if reader.next::<Manifest>()?.is_some() {
        return Err(BackupError::damaged(&path, "unexpected trailing data"));
    }
    Ok(manifest)
}

/// Is given rows of a table, by its index.
type RowVisitor<'a> = dyn FnMut(u8, Vec<(Vec<u8>, Vec<u8>)>) -> Result<(), BackupError> + 'a;

/// Reads the rows of a group, which are as the manifest says when this returns `Ok`.
fn read(folder: &Path, file: &GroupFile, take: &mut RowVisitor<'_>) -> Result<(), BackupError> {
    let path = path_of(folder, file.head.group);
    let damaged = |reason: &str| BackupError::damaged(&path, reason);
    let mut reader = Reader::open(&path)?;
    if reader.next()? != Some(ExportPart::Begin(file.head.clone())) {
        return Err(damaged("the header does not match the manifest"));
    }
    let mut count = 0;
    loop {
        match reader.next()? {
            Some(ExportPart::Rows { table, rows }) => {
                count += rows.len() as u64;
                take(table, rows)?;
            }
            Some(ExportPart::End) => break,
            Some(ExportPart::Begin(_)) => return Err(damaged("duplicate header")),
            None => return Err(damaged("the end marker is missing")),
        }
    }
    if reader.next::<ExportPart>()?.is_some() {
        return Err(damaged("unexpected trailing data"));
    }
    let (bytes, digest) = reader.summary();
    if (count, bytes, digest) != (file.rows, file.bytes, file.digest) {
        return Err(damaged("the contents do not match the manifest"));
    }
    Ok(())
}
