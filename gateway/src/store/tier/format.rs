//! The names and the layout of the objects on a tier; see docs/internals/tier-format.md.

use std::fmt;
use std::ops::Range;

use bytes::{BufMut, Bytes, BytesMut};
use enfilade_digest::crc::{CrcAlgorithm, Digest};
use enfilade_meta::api::work::JobId;
use enfilade_placement::{BucketId, ClusterId, Incarnation, Stamp};
use enfilade_remote::{Listed, RemoteError, TierStore};
use futures::{StreamExt, TryStreamExt, stream};

use super::pack::{self, Folder, Part};
use crate::path::types::TierError;

/// Stored bytes in a block.
pub(crate) const BLOCK_LEN: u64 = 64 << 10;

/// Stored bytes in a chunk.
pub(crate) const CHUNK_LEN: u64 = 256 * BLOCK_LEN;

/// Bytes of the CRC that follows each block.
pub(crate) const CRC_LEN: u64 = 8;

/// The folder of all copies. It has 256 subfolders, `00/` to `ff/`.
pub(crate) const OBJECTS: &str = "objects/";

/// The last bytes of a chunk: a signature and the format version.
const MAGIC: [u8; 8] = *b"ENFTIER\x01";

/// Bytes of a trailer apart from its key: bucket id, stamp, key length, CRC and [`MAGIC`].
const TRAILER_FIXED: u64 = 8 + 8 + 2 + 8 + 8;

/// The longest trailer.
const TRAILER_MAX: u64 = TRAILER_FIXED + enfilade_meta::api::key::KEY_LEN_MAX as u64;

/// Chunks of one copy that are deleted at the same time.
pub(crate) const DELETES_IN_FLIGHT: usize = 8;

/// The name of a copy. It is never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CopyName {
    pub(crate) random: u128,
    pub(crate) cluster: ClusterId,
    pub(crate) incarnation: Incarnation,
    /// The job that wrote the copy.
    pub(crate) job: JobId,
    pub(crate) chunks: u64,
    /// Its place in a [`pack`], whose other members have the same fields otherwise.
    pub(crate) slot: Option<u8>,
}

impl CopyName {
    /// Parses the form that `Display` writes, and no other.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split('-');
        let slot = pack::member(text).map(|(_, slot)| slot);
        let name = Self {
            random: u128::from_str_radix(fields.next()?, 16).ok()?,
            cluster: fields.next()?.parse().ok()?,
            incarnation: fields.next()?.parse().ok()?,
            job: JobId(u64::from_str_radix(fields.next()?, 16).ok()?),
            chunks: match slot {
                Some(_) => 1,
                None => fields.next()?.parse().ok()?,
            },
            slot,
        };
        (name.to_string() == text).then_some(name)
    }

    /// A number that no other copy has.
    pub(crate) fn id(&self) -> u128 {
        self.random ^ u128::from(self.slot.unwrap_or(0)) << 64
    }
}

impl fmt::Display for CopyName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (random, cluster, incarnation) = (self.random, self.cluster, self.incarnation);
        write!(f, "{random:032x}-{cluster}-{incarnation}-{:x}-", self.job.0)?;
        match self.slot {
            Some(slot) => write!(f, "p{slot:03}"),
            None => write!(f, "{}", self.chunks),
        }
    }
}

/// One of the objects that make up a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Component {
    Chunk(u64),
    Manifest,
    /// Marks a copy that is no longer referenced.
    Tombstone,
}

impl Component {
    /// The name of this object of the copy `name`. A member of a pack shares the object of its
    /// chunk, and has one for its manifest only once that has changed. It may share its tombstone
    /// too, so use [`find`] to look for one.
    pub(crate) fn object(self, name: &str) -> String {
        let stem = match (pack::member(name), self) {
            (Some((pack, _)), Self::Chunk(_)) => return Part::Data.object(pack),
            (Some((pack, slot)), _) => format!("{}/{slot:03}", pack::folder(pack)),
            (None, _) => format!("{OBJECTS}{}/{name}", name.get(..2).unwrap_or("00")),
        };
        match self {
            Self::Chunk(index) => format!("{stem}.{index}"),
            Self::Manifest => format!("{stem}.json"),
            Self::Tombstone => format!("{stem}.deleted"),
        }
    }

    /// The copy and the component that a listed object is; `None` for any of a pack, or a
    /// foreign one.
    pub(crate) fn parse(object: &str) -> Option<(&str, Self)> {
        let (name, suffix) = object.rsplit_once('/')?.1.split_once('.')?;
        CopyName::parse(name).filter(|name| name.slot.is_none())?;
        let component = match suffix {
            "json" => Self::Manifest,
            "deleted" => Self::Tombstone,
            index => Self::Chunk(index.parse().ok()?),
        };
        (component.object(name) == object).then_some((name, component))
    }
}

/// The number of chunks of a copy of `len` stored bytes.
pub(crate) const fn chunk_count(len: u64) -> u64 {
    len.div_ceil(CHUNK_LEN)
}

/// The stored bytes that a chunk holds.
pub(crate) fn chunk_range(len: u64, index: u64) -> Range<u64> {
    len.min(index * CHUNK_LEN)..len.min((index + 1) * CHUNK_LEN)
}

/// The length of `len` stored bytes with the CRCs of their blocks.
pub(crate) const fn encoded_len(len: u64) -> u64 {
    len + len.div_ceil(BLOCK_LEN) * CRC_LEN
}

/// The length of a chunk object of a copy of `len` stored bytes.
pub(crate) fn chunk_object_len(len: u64, index: u64, key: &str) -> u64 {
    let range = chunk_range(len, index);
    encoded_len(range.end - range.start) + TRAILER_FIXED + key.len() as u64
}

/// The CRC-64/NVME of the concatenated `parts`.
pub(crate) fn crc64(parts: &[&[u8]]) -> u64 {
    let mut digest = Digest::new(CrcAlgorithm::Crc64Nvme);
    parts.iter().for_each(|part| digest.update(part));
    digest.finalize()
}

/// The CRC of a block. The name and the block's index in the copy expose misplaced bytes.
pub(crate) fn block_crc(name: &str, index: u64, block: &[u8]) -> [u8; 8] {
    crc64(&[name.as_bytes(), &index.to_be_bytes(), block]).to_be_bytes()
}

/// Builds one chunk object from pieces of any size.
pub(crate) struct ChunkEncoder<'a> {
    name: &'a str,
    buffer: BytesMut,
    /// The stored bytes that are still to come, as offsets in the copy.
    missing: Range<u64>,
    /// The offset in `buffer` of the incomplete block.
    block_start: usize,
}

impl<'a> ChunkEncoder<'a> {
    pub(crate) fn new(name: &'a str, len: u64, index: u64, key: &str) -> Self {
        let capacity = usize::try_from(chunk_object_len(len, index, key));
        Self {
            name,
            buffer: BytesMut::with_capacity(capacity.expect("a chunk has about 16 MiB")),
            missing: chunk_range(len, index),
            block_start: 0,
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.missing.is_empty()
    }

    /// Takes as much from the front of `bytes` as the chunk has room for.
    pub(crate) fn fill(&mut self, bytes: &mut Bytes) {
        while !bytes.is_empty() && !self.is_full() {
            let block = self.missing.start / BLOCK_LEN;
            let end = self.missing.end.min((block + 1) * BLOCK_LEN);
            let room = usize::try_from(end - self.missing.start).expect("at most a block");
            let piece = bytes.split_to(room.min(bytes.len()));
            self.buffer.extend_from_slice(&piece);
            self.missing.start += piece.len() as u64;
            if self.missing.start == end {
                let crc = block_crc(self.name, block, &self.buffer[self.block_start..]);
                self.buffer.extend_from_slice(&crc);
                self.block_start = self.buffer.len();
            }
        }
    }

    pub(crate) fn finish(mut self, trailer: &Trailer) -> Bytes {
        debug_assert!(self.is_full());
        self.buffer.extend_from_slice(&trailer.encode(self.name));
        self.buffer.freeze()
    }
}

/// The version that a chunk was written for, in the cluster that the copy's name gives.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Trailer {
    pub(crate) bucket: BucketId,
    pub(crate) key: String,
    pub(crate) stamp: Stamp,
}

impl Trailer {
    pub(crate) fn encode(&self, name: &str) -> Bytes {
        let mut bytes = BytesMut::from(self.key.as_bytes());
        bytes.put_u64(self.bucket.get());
        bytes.put_u64(self.stamp.get());
        bytes.put_u16(u16::try_from(self.key.len()).expect("a key has at most 1,024 bytes"));
        bytes.put_u64(crc64(&[name.as_bytes(), &bytes]));
        bytes.put_slice(&MAGIC);
        bytes.freeze()
    }

    /// Decodes the trailer with which `bytes` end.
    pub(crate) fn decode(name: &str, bytes: &[u8]) -> Option<Self> {
        let (covered, crc) = bytes.strip_suffix(&MAGIC)?.split_last_chunk::<8>()?;
        let (rest, key_len) = covered.split_last_chunk::<2>()?;
        let (rest, stamp) = rest.split_last_chunk::<8>()?;
        let (rest, bucket) = rest.split_last_chunk::<8>()?;
        let start = rest
            .len()
            .checked_sub(u16::from_be_bytes(*key_len).into())?;
        if crc64(&[name.as_bytes(), &covered[start..]]) != u64::from_be_bytes(*crc) {
            return None;
        }
        Some(Self {
            bucket: BucketId::new(u64::from_be_bytes(*bucket)),
            key: String::from_utf8(rest[start..].to_vec()).ok()?,
            stamp: Stamp::new(u64::from_be_bytes(*stamp)),
        })
    }
}

/// Checks that a part of a copy exists. A pack's index that cannot be read is taken to list it.
///
/// # Errors
/// `Damaged` if it is missing.
pub(crate) async fn find(store: &TierStore, name: &str, part: Component) -> Result<(), TierError> {
    if let (Some((pack, slot)), Component::Tombstone) = (pack::member(name), part) {
        return match Folder::list(store, pack).await?.released.contains(slot) {
            true => Ok(()),
            false => Err(TierError::Damaged(format!("{name} has no tombstone"))),
        };
    }
    let found = store.head(&part.object(name)).await.map(drop);
    let needs_index = match (&found, part) {
        (Ok(()), Component::Chunk(_)) | (Err(RemoteError::NotFound(_)), Component::Manifest) => {
            pack::member(name)
        }
        _ => None,
    };
    let Some((pack, slot)) = needs_index else {
        return Ok(found?);
    };
    match Part::Index.table(store, pack).await {
        Ok(None) => Ok(found?),
        Ok(Some(table)) if !table.slots.contains_key(&slot) => Err(Part::Index.lacks(pack, slot)),
        Ok(Some(_)) | Err(TierError::Damaged(_)) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Reads the trailer of a listed chunk of the copy `name`.
///
/// # Errors
/// `Damaged` if the object is missing or has no valid trailer.
pub(crate) async fn read_trailer(
    store: &TierStore,
    name: &str,
    chunk: &Listed,
) -> Result<Trailer, TierError> {
    let invalid = || TierError::Damaged(format!("{} has no valid trailer", chunk.name));
    if let Some((pack, slot)) = pack::member(name) {
        let member = Part::Data.read(store, pack, slot).await?;
        return Trailer::decode(name, &member).ok_or_else(invalid);
    }
    if chunk.len < TRAILER_FIXED {
        return Err(invalid());
    }
    let range = chunk.len.saturating_sub(TRAILER_MAX)..chunk.len;
    let mut body = store.get(&chunk.name, Some(range)).await?;
    let mut bytes = Vec::new();
    while let Some(piece) = body.try_next().await? {
        if (bytes.len() + piece.len()) as u64 > TRAILER_MAX {
            return Err(invalid());
        }
        bytes.extend_from_slice(&piece);
    }
    Trailer::decode(name, &bytes).ok_or_else(invalid)
}

/// Deletes a copy that is in no pack. The manifest goes first and the tombstone last, so that an
/// interrupted deletion leaves nothing that recovery would accept.
pub(crate) async fn delete_copy(store: &TierStore, name: &str) -> Result<(), RemoteError> {
    let chunks = CopyName::parse(name).map_or(0, |name| name.chunks);
    store.delete(&Component::Manifest.object(name)).await?;
    stream::iter(0..chunks)
        .map(|index| async move { store.delete(&Component::Chunk(index).object(name)).await })
        .buffer_unordered(DELETES_IN_FLIGHT)
        .try_collect::<()>()
        .await?;
    store.delete(&Component::Tombstone.object(name)).await
}
