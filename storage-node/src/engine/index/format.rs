//! The index format version, stored in a separate file and checked before the index is opened.
//!
//! A corrupt index is rebuilt, and one written by a newer release must not be mistaken for corrupt
//! (PROTOCOLS 10). Layout, with little-endian integers:
//!
//! ```text
//! "ENFINDEX" | version: u32 | CRC32C of the preceding bytes: u32
//! ```

use enfilade_digest::crc::{CrcAlgorithm, checksum};
use enfilade_meta::api::level::{self};

use crate::drive::{Drive, DriveError, Open, read_up_to, replace};

const NAME: &str = "index-format";
const MAGIC: &[u8; 8] = b"ENFINDEX";
const VERSION: u32 = level::version(level::Format::Index) as u32;
const LEN: usize = 16;

/// The index format according to the version file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    /// The current version.
    Ours,
    /// No index exists, or it has an older format. It is rebuilt.
    Unnamed,
    /// The version file is corrupt, so the format is unknown.
    Rotten,
    /// A newer version.
    Newer(u32),
}

/// Reads the version file.
///
/// # Errors
/// Device errors.
pub(crate) fn read(drive: &dyn Drive) -> Result<Format, DriveError> {
    let file = match drive.open(NAME, Open::Existing) {
        Ok(file) => file,
        Err(DriveError::NotFound(_)) => return Ok(Format::Unnamed),
        Err(error) => return Err(error),
    };
    Ok(decode(&read_up_to(file.as_ref(), 0, LEN)?))
}

/// Durably writes the version file.
///
/// # Errors
/// Device errors.
pub(crate) fn write(drive: &dyn Drive) -> Result<(), DriveError> {
    replace(drive, NAME, &encode(VERSION))
}

fn encode(version: u32) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    bytes.extend_from_slice(&version.to_le_bytes());
    bytes.extend_from_slice(&crc(&bytes).to_le_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Format {
    let Some((covered, sum)) = bytes.split_at_checked(LEN - 4) else {
        return Format::Rotten;
    };
    if sum != crc(covered).to_le_bytes() {
        return Format::Rotten;
    }
    let version = covered.strip_prefix(MAGIC).and_then(|v| v.try_into().ok());
    match version.map(u32::from_le_bytes) {
        Some(VERSION) => Format::Ours,
        Some(older) if older < VERSION => Format::Unnamed,
        Some(newer) => Format::Newer(newer),
        None => Format::Rotten,
    }
}

fn crc(bytes: &[u8]) -> u32 {
    u32::try_from(checksum(CrcAlgorithm::Crc32Iscsi, bytes)).expect("CRC32C fits in u32")
}

#[cfg(test)]
pub(crate) fn store_newer(drive: &dyn Drive) {
    replace(drive, NAME, &encode(VERSION + 1)).unwrap();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::drive::memory::MemoryDrive;

    #[test]
    fn the_format_is_the_one_on_the_drives() {
        let golden = "454e46494e444558020000009911e7ac";
        assert_eq!(hex::encode(encode(VERSION)), golden);
    }

    #[test]
    fn rot_and_a_newer_version_are_told_apart() {
        let drive = MemoryDrive::default();
        assert_eq!(read(&drive), Ok(Format::Unnamed));
        write(&drive).unwrap();
        assert_eq!(read(&drive), Ok(Format::Ours));
        store_newer(&drive);
        assert_eq!(read(&drive), Ok(Format::Newer(VERSION + 1)));
        for at in 0..LEN as u64 {
            assert!(drive.rot(NAME, at));
            assert_eq!(read(&drive), Ok(Format::Rotten), "{at}");
            assert!(drive.rot(NAME, at));
        }
    }
}
