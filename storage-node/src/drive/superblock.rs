//! The superblock, which identifies a drive and its cluster (PROTOCOLS 26).
//!
//! Two copies are written in turn, each replaced atomically. A corrupt copy is restored from the
//! other. If both are corrupt, the drive is rejected and never reformatted. Layout:
//!
//! ```text
//! "ENFSUPER" | version: u32 | length: u32 | body, in cluster::api::encoding | CRC32C: u32
//! ```
//!
//! Integers are little-endian; the CRC covers everything before it.

use enfilade_digest::crc::{CrcAlgorithm, checksum};
use enfilade_meta::api::encoding;
use enfilade_meta::api::level::{Format, version};
use enfilade_placement::{ClusterId, DriveId, Generation, Incarnation, RequestId};
use serde::{Deserialize, Serialize};

use super::{Drive, DriveError, Open, read_up_to, replace};

const NAMES: [&str; 2] = ["superblock", "superblock.copy"];
const MAGIC: &[u8; 8] = b"ENFSUPER";
const VERSION: u32 = version(Format::Superblock) as u32;
const LEN_MAX: usize = 4096;

/// The identity of a drive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Superblock {
    /// Incremented on every write. The copy with the higher revision wins.
    pub revision: u64,
    /// The cluster.
    pub cluster: ClusterId,
    /// The cluster's incarnation.
    pub incarnation: Incarnation,
    /// The drive's UUID.
    pub drive: DriveId,
    /// The UUID of the file system that the drive was formatted on. 0 if unknown, or if the drive
    /// may be copied along with its cluster, as in an embedded cluster.
    pub file_system: u128,
    /// The latest attach generation granted by the root group.
    pub generation: Generation,
    /// The request for the next generation, recorded before it is sent. If the root group has
    /// already granted it, the node crashed before storing the result. An earlier copy of the drive
    /// does not know this ID.
    pub pending: Option<RequestId>,
}

/// An error reading or writing the superblock.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SuperblockError {
    /// Neither copy exists.
    #[error("no superblock found")]
    Missing,
    /// Neither copy is valid. Restore one, or remove the drive and rebuild its data elsewhere.
    #[error("both copies of the superblock are corrupt: {0}")]
    Corrupt(String),
    /// Written by a newer release.
    #[error("unsupported superblock version {0}; this release reads version {VERSION}")]
    Version(u32),
    /// The drive failed.
    #[error(transparent)]
    Drive(#[from] DriveError),
}

enum CopyState {
    Whole(Superblock),
    Absent,
    Rotten(String),
}

/// The names of the files.
pub(crate) const fn names() -> [&'static str; 2] {
    NAMES
}

/// Reads the superblock and restores any copy that is corrupt, missing or stale.
///
/// # Errors
/// If no copy is valid, or either has a newer version; see [`SuperblockError`].
pub fn load(drive: &dyn Drive) -> Result<Superblock, SuperblockError> {
    let copies = NAMES.into_iter().map(|name| read(drive, name));
    let Selection {
        best,
        whole,
        rotten,
    } = choose(copies)?;
    if !whole {
        tracing::warn!(drive = %best.drive, ?rotten, "restoring a copy of the superblock");
        store(drive, &best)?;
    }
    Ok(best)
}

/// Reads the superblock without repairing copies.
///
/// # Errors
/// As for [`load`].
pub fn peek(drive: &dyn Drive) -> Result<Superblock, SuperblockError> {
    choose(NAMES.into_iter().map(|name| read(drive, name))).map(|found| found.best)
}

/// Decodes the superblock from the contents of its files.
///
/// # Errors
/// As for [`load`].
pub(crate) fn of_bytes(
    files: impl Iterator<Item = Option<Vec<u8>>>,
) -> Result<Superblock, SuperblockError> {
    let copy = |bytes: Option<Vec<u8>>| bytes.map_or(Ok(CopyState::Absent), |bytes| decode(&bytes));
    choose(files.map(copy)).map(|found| found.best)
}

struct Selection {
    best: Superblock,
    /// Whether all copies equal `best`.
    whole: bool,
    rotten: Vec<String>,
}

fn choose(
    copies: impl Iterator<Item = Result<CopyState, SuperblockError>>,
) -> Result<Selection, SuperblockError> {
    let mut whole: Vec<Superblock> = Vec::new();
    let (mut rotten, mut found) = (Vec::new(), false);
    for (name, copy) in NAMES.into_iter().zip(copies) {
        match copy? {
            CopyState::Whole(superblock) => whole.push(superblock),
            CopyState::Absent => {}
            CopyState::Rotten(reason) => rotten.push(format!("{name}: {reason}")),
        }
        found |= !whole.is_empty() || !rotten.is_empty();
    }
    let Some(best) = whole
        .iter()
        .max_by_key(|superblock| superblock.revision)
        .cloned()
    else {
        return Err(match found {
            true => SuperblockError::Corrupt(rotten.join("; ")),
            false => SuperblockError::Missing,
        });
    };
    let same = whole.iter().all(|superblock| *superblock == best);
    Ok(Selection {
        whole: same && whole.len() == NAMES.len(),
        best,
        rotten,
    })
}

/// Durably writes both copies.
///
/// # Errors
/// Drive errors. At least one copy, old or new, then remains valid.
pub fn store(drive: &dyn Drive, superblock: &Superblock) -> Result<(), SuperblockError> {
    let bytes = encode(superblock);
    for name in NAMES {
        replace(drive, name, &bytes)?;
    }
    Ok(())
}

fn read(drive: &dyn Drive, name: &str) -> Result<CopyState, SuperblockError> {
    let file = match drive.open(name, Open::Existing) {
        Ok(file) => file,
        Err(DriveError::NotFound(_)) => return Ok(CopyState::Absent),
        Err(error) => return Err(error.into()),
    };
    // Treat an unreadable sector as corruption of this copy. The other may be intact.
    match read_up_to(file.as_ref(), 0, LEN_MAX) {
        Ok(bytes) => decode(&bytes),
        Err(error) => Ok(CopyState::Rotten(error.to_string())),
    }
}

fn encode(superblock: &Superblock) -> Vec<u8> {
    let body = encoding::encode(superblock);
    let mut bytes = MAGIC.to_vec();
    bytes.extend_from_slice(&VERSION.to_le_bytes());
    let len = u32::try_from(body.len()).expect("superblock length fits in u32");
    bytes.extend_from_slice(&len.to_le_bytes());
    bytes.extend_from_slice(&body);
    bytes.extend_from_slice(&crc(&bytes).to_le_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Result<CopyState, SuperblockError> {
    let rotten = |reason: &str| Ok(CopyState::Rotten(reason.to_owned()));
    let Some((magic, rest)) = bytes.split_first_chunk::<8>() else {
        return rotten("too short");
    };
    if magic != MAGIC {
        return rotten("bad magic number");
    }
    let Some((version, rest)) = rest.split_first_chunk::<4>() else {
        return rotten("too short");
    };
    let Some((len, rest)) = rest.split_first_chunk::<4>() else {
        return rotten("too short");
    };
    let len = u32::from_le_bytes(*len) as usize;
    let Some((body, sum)) = rest.split_at_checked(len) else {
        return rotten("too short");
    };
    if sum != crc(&bytes[..16 + len]).to_le_bytes() {
        return rotten("checksum mismatch");
    }
    // The checksum matches, so an unknown version is genuine and not corruption.
    match u32::from_le_bytes(*version) {
        VERSION => {}
        newer => return Err(SuperblockError::Version(newer)),
    }
    match encoding::decode(body) {
        Ok(superblock) => Ok(CopyState::Whole(superblock)),
        Err(encoding::EncodingError::Version { version, .. }) => {
            Err(SuperblockError::Version(u32::from(version)))
        }
        Err(error) => rotten(&error.to_string()),
    }
}

fn crc(bytes: &[u8]) -> u32 {
    u32::try_from(checksum(CrcAlgorithm::Crc32Iscsi, bytes)).expect("CRC32C fits in u32")
}

#[cfg(test)]
mod tests;
