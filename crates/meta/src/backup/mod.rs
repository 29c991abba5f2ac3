//! The files of a metadata backup, of saved changes and of the move journal.

pub mod changes;
pub mod file;
pub mod journal;

use std::io;
use std::path::{Path, PathBuf};

use enfilade_placement::{ClusterId, Incarnation, PartitionId};
use serde::{Deserialize, Serialize};

use crate::api::error::MetadataError;
use crate::api::restore::{ExportHead, ExportPart};

use file::Reader;

/// The manifest's file name. A directory without it holds no backup, or an incomplete one.
pub const MANIFEST: &str = "manifest";

/// At level 4, the first rows of a group are in this table, which no store has. Its only row tells
/// where in the group's log the backup was taken.
pub const POSITION_TABLE: u8 = u8::MAX;

/// The contents of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The cluster.
    pub cluster: ClusterId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// Start of the backup, in milliseconds of Unix time.
    pub begun_ms: u64,
    /// Its files: partitions in order of their keys, then the root group.
    pub files: Vec<GroupFile>,
}

/// The file with one group's rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupFile {
    /// The group and its range.
    pub head: ExportHead,
    /// Number of rows.
    pub rows: u64,
    /// Bytes of the file.
    pub bytes: u64,
    /// CRC-64/NVME of the file.
    pub digest: u64,
}

/// A failed backup or restore.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// An I/O error on the device or directory.
    #[error("{path}")]
    Io {
        /// The file or folder.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The target directory is not empty.
    #[error("{0} is not empty: specify a new or empty directory")]
    NotEmpty(PathBuf),
    /// The folder holds no backup.
    #[error("{0} holds no backup, or an incomplete one: the manifest is missing")]
    None(PathBuf),
    /// A newer release wrote the backup.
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
    /// A file is corrupt. Nothing is restored; use another backup.
    #[error("{path} is damaged: {reason}")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The kind of corruption.
        reason: String,
    },
    /// The export from the metadata service failed.
    #[error("failed to export rows from the metadata service")]
    Service(#[source] MetadataError),
    /// The rows do not form a valid cluster, or do not match the restore target.
    #[error("cannot restore the backup")]
    Unfit(#[source] Box<dyn std::error::Error + Send + Sync>),
}

impl BackupError {
    pub fn io(path: &Path) -> impl Fn(io::Error) -> Self + '_ {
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

/// The path of a group's file.
pub fn path_of(folder: &Path, group: PartitionId) -> PathBuf {
    match group {
        PartitionId::ROOT => folder.join("root"),
        partition => folder.join(format!("partition-{partition}")),
    }
}

/// Reads a whole backup and verifies all checksums. Blocks.
///
/// # Errors
/// When the backup is incomplete, corrupt or from a newer release.
pub fn verify(folder: &Path) -> Result<Manifest, BackupError> {
    let manifest = manifest(folder)?;
    for file in &manifest.files {
        read(folder, file, &mut |_, _| Ok(()))?;
    }
    Ok(manifest)
}

/// Reads and verifies only the manifest.
///
/// # Errors
/// When the manifest is missing, corrupt or from a newer release.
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

/// Receives a table index and a batch of its rows.
type RowVisitor<'a> = dyn FnMut(u8, Vec<(Vec<u8>, Vec<u8>)>) -> Result<(), BackupError> + 'a;

/// Reads a group's rows. They are known to match the manifest only once this returns `Ok`.
pub fn read(folder: &Path, file: &GroupFile, take: &mut RowVisitor<'_>) -> Result<(), BackupError> {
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
                if table != POSITION_TABLE {
                    take(table, rows)?;
                }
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

/// The value of a group's row in [`POSITION_TABLE`], if it has one that is intact.
pub fn position_row(folder: &Path, file: &GroupFile) -> Option<Vec<u8>> {
    let mut reader = Reader::open(&path_of(folder, file.head.group)).ok()?;
    reader.next::<ExportPart>().ok()?;
    match reader.next().ok()?? {
        ExportPart::Rows { table, mut rows } if table == POSITION_TABLE => Some(rows.pop()?.1),
        _ => None,
    }
}
