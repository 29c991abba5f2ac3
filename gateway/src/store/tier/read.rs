//! Reads the stored bytes of a version from its blobs or from any of its remote copies.
//!
//! A block from a tier is verified before any of its bytes is returned.

use std::ops::Range;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::query::FetchedObject;
use enfilade_meta::api::record::ObjectRecord;
use enfilade_meta::api::residency::{CopyState, RemoteCopy, RemoteId};
use enfilade_remote::{RemoteError, TierStore};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};

use super::format::{self, BLOCK_LEN, CHUNK_LEN, CRC_LEN, Component};
use super::pack::{self, Part};
use super::source::read_source;
use super::{ahead, is_archive, name_of};
use crate::path::types::{ReadError, ReadStream, TierError};
use crate::store::Store;

/// Requests for one block before its copy is given up. Bytes may be corrupted in transit.
const ATTEMPTS: u32 = 3;

/// How often one read follows a version that moved. Each time, the record must have changed.
const RELOADS_MAX: u32 = 8;

/// Opens `range` of the stored bytes of a version, truncated to their length.
///
/// The first bytes are fetched and verified before this returns. When one location fails, the read
/// continues at the same offset from the next.
///
/// # Errors
/// The first failure, once no location is left.
pub(crate) async fn read_stored(
    store: &Store,
    at: &ObjectKey,
    found: FetchedObject,
    range: Range<u64>,
) -> Result<ReadStream, ReadError> {
    read_patiently(store, at, found, range, None).await
}

/// Like [`read_stored`], for a job if it has `patience`. An outage of the last location must last
/// that long to end the read, and bytes from an adopted bucket are verified in any case.
pub(crate) async fn read_patiently(
    store: &Store,
    at: &ObjectKey,
    found: FetchedObject,
    range: Range<u64>,
    patience: Option<Duration>,
) -> Result<ReadStream, ReadError> {
    if found.record.is_local() && found.record.residency().copies.is_empty() {
        return store.path.read(at.clone(), found.into(), range).await;
    }
    let mut reader = Box::new(VersionReader {
        store: store.clone(),
        at: at.clone(),
        range: range.start..range.end.min(found.record.stored_len()),
        untried: locations(store, &found.record),
        found,
        current: None,
        begun: false,
        reloads: 0,
        patience,
    });
    // Boxed, so that reads of local versions do not carry this larger future.
    let first = Box::pin(reader.next()).await?;
    if first.is_none() {
        return Ok(stream::empty().boxed());
    }
    let rest = stream::try_unfold(reader, |mut reader| async {
        Ok(reader.next().await?.map(|bytes| (bytes, reader)))
    });
    Ok(stream::iter(first.map(Ok)).chain(rest).boxed())
}

/// The copy from which a read of a version without local data would begin.
pub(crate) fn first_copy(store: &Store, record: &ObjectRecord) -> Option<RemoteCopy> {
    match locations(store, record).pop()? {
        Location::Local => None,
        Location::Remote(copy) => Some(copy),
    }
}

/// Verifies the chunk of a member, and returns its `len` stored bytes; `None` if it is damaged.
pub(crate) fn open_member(
    store: &Store,
    name: &str,
    len: u64,
    mut chunk: Bytes,
) -> Option<ReadStream> {
    let mut blocks = Vec::new();
    for index in 0..len.div_ceil(BLOCK_LEN) {
        let block_len = usize::try_from(BLOCK_LEN.min(len - index * BLOCK_LEN)).ok()?;
        let crc = chunk.get(block_len..block_len + CRC_LEN as usize)?;
        if *crc != format::block_crc(name, index, &chunk[..block_len]) {
            return None;
        }
        blocks.push(Ok(chunk
            .split_to(block_len + CRC_LEN as usize)
            .slice(..block_len)));
    }
    store.path.metrics().tier_read_bytes.inc_by(len);
    Some(stream::iter(blocks).boxed())
}

enum Location {
    Local,
    Remote(RemoteCopy),
}

/// The places that hold a version's bytes, with the most promising last.
fn locations(store: &Store, record: &ObjectRecord) -> Vec<Location> {
    let copies = &record.residency().copies;
    let mut copies: Vec<_> = [CopyState::Damaged, CopyState::Source, CopyState::Verified]
        .into_iter()
        .flat_map(|state| copies.iter().rev().filter(move |copy| copy.state == state))
        .collect();
    copies.sort_by_cached_key(|copy| {
        let is_sound = copy.state != CopyState::Damaged && !store.remotes.is_failing(copy.remote);
        (is_sound, !is_archive(store, copy.remote))
    });
    copies
        .into_iter()
        .map(|copy| Location::Remote(copy.clone()))
        .chain(record.is_local().then_some(Location::Local))
        .collect()
}

struct VersionReader {
    store: Store,
    at: ObjectKey,
    found: FetchedObject,
    /// The bytes that have not been returned yet.
    range: Range<u64>,
    untried: Vec<Location>,
    current: Option<(Location, ReadStream)>,
    begun: bool,
    reloads: u32,
    patience: Option<Duration>,
}

impl VersionReader {
    async fn next(&mut self) -> Result<Option<Bytes>, ReadError> {
        let mut first_error = None;
        loop {
            let error = match &mut self.current {
                None if self.range.is_empty() => return Ok(None),
                None => match self.untried.pop() {
                    Some(location) => match self.open(location).await {
                        Ok(()) => continue,
                        Err(error) => error,
                    },
                    None if self.follow().await => continue,
                    None => return Err(first_error.unwrap_or_else(no_location)),
                },
                Some((location, bytes)) => match bytes.try_next().await {
                    Ok(bytes) => {
                        self.range.start += bytes.as_ref().map_or(0, |bytes| bytes.len() as u64);
                        self.begun = true;
                        return Ok(bytes);
                    }
                    Err(error) if self.begun && taints(location, &error) => return Err(error),
                    Err(error) => error,
                },
            };
            self.current = None;
            // A restore helps if the other copies are damaged, and is needless if one returns.
            if let (None, _)
            | (
                Some(ReadError::Tier(TierError::Damaged(_))),
                ReadError::Tier(TierError::Offline(_)),
            )
            | (
                Some(ReadError::Tier(TierError::Offline(_))),
                ReadError::Tier(TierError::Unavailable(_)),
            ) = (&first_error, &error)
            {
                first_error = Some(error);
            }
        }
    }

    async fn open(&mut self, location: Location) -> Result<(), ReadError> {
        let (store, at, range) = (&self.store, &self.at, self.range.clone());
        let bytes = match &location {
            Location::Local => {
                let content = self.found.clone().into();
                store.path.read(at.clone(), content, range).await?
            }
            Location::Remote(copy) => {
                let patience = self
                    .patience
                    .map(|it| it * u32::from(self.untried.is_empty()));
                read_copy(store, at, &self.found.record, copy, (range, patience)).await?
            }
        };
        self.current = Some((location, bytes));
        Ok(())
    }

    /// Reads the record again, and returns whether the version has moved since.
    async fn follow(&mut self) -> bool {
        let old = &self.found.record;
        let found = self.store.metadata.object(&self.at, Some(old.stamp.into()));
        let Ok(Some(found)) = found.await else {
            return false;
        };
        let new = &found.record;
        let moved = new.residency().copies != old.residency().copies
            || new.content_stamp() != old.content_stamp();
        if !moved || self.reloads == RELOADS_MAX {
            return false;
        }
        (self.untried, self.reloads) = (locations(&self.store, new), self.reloads + 1);
        self.found = found;
        true
    }
}

/// Whether the error casts doubt on bytes that were returned before it: blobs and adopted objects
/// have checksums that are compared only at their end.
fn taints(location: &Location, error: &ReadError) -> bool {
    match location {
        Location::Local => matches!(error, ReadError::Mismatch(_)),
        Location::Remote(copy) => copy.state == CopyState::Source,
    }
}

fn no_location() -> ReadError {
    TierError::Damaged("the version has neither local data nor a remote copy".to_owned()).into()
}

/// Opens `range` of the stored bytes in one remote copy. Later errors are [`ReadError::Tier`].
///
/// # Errors
/// When the first block cannot be fetched or is invalid.
pub(crate) async fn read_copy(
    store: &Store,
    at: &ObjectKey,
    record: &ObjectRecord,
    copy: &RemoteCopy,
    (range, patience): (Range<u64>, Option<Duration>),
) -> Result<ReadStream, TierError> {
    if copy.state == CopyState::Source {
        return read_source(store, at, record, copy, (range, patience)).await;
    }
    let tier_store = store.remotes.tier(copy.remote).await;
    let tier_store = tier_store.map_err(|error| TierError::Unavailable(error.to_string()));
    let tier_store = tier_store.map_err(|error| report(store, copy.remote, at, error))?;
    // Only jobs are patient.
    let tier_store = match patience {
        None => tier_store.urgent(),
        Some(_) => tier_store,
    };
    let (name, len) = (copy.name.clone(), record.stored_len());
    let open = move |range| BlockReader::new(tier_store.clone(), &name, len, range).into_stream();
    let blocks = ahead::read_patiently(store, range.start..range.end.min(len), patience, open);
    let (store, tier, at) = (store.clone(), copy.remote, at.clone());
    let mut blocks = blocks.map(move |block| {
        let block = block.map_err(|error| report(&store, tier, &at, error))?;
        let read = &store.path.metrics().tier_read_bytes;
        read.inc_by(block.len() as u64);
        Ok::<_, TierError>(block)
    });
    let first = blocks.try_next().await?;
    let blocks = stream::iter(first.map(Ok)).chain(blocks);
    Ok(blocks.map_err(ReadError::Tier).boxed())
}

/// Counts and logs a failed read, and names the tier in its error.
pub(crate) fn report(store: &Store, tier: RemoteId, at: &ObjectKey, error: TierError) -> TierError {
    let name = name_of(store, tier);
    match error {
        TierError::Unavailable(cause) => {
            store.remotes.report(tier, Err(&cause));
            TierError::Unavailable(format!("tier {name} is unavailable: {cause}"))
        }
        TierError::Offline(_) => TierError::Offline(format!("the copy on tier {name} is archived")),
        TierError::Damaged(cause) => {
            store.path.metrics().tier_damaged_reads.inc();
            tracing::error!(tier = name, key = %at, cause, "a copy on a tier is damaged");
            TierError::Damaged(format!(
                "the copy on tier {name} is damaged: {cause}; run `enfilade tier audit {name}`"
            ))
        }
    }
}

/// Reads and verifies the blocks of one copy, with one request per chunk.
pub(crate) struct BlockReader {
    store: TierStore,
    name: String,
    /// The stored length of the whole copy.
    len: u64,
    /// The stored bytes that have not been returned yet.
    range: Range<u64>,
    /// The response that continues with the next block, and its bytes that have already arrived.
    response: Option<(BoxStream<'static, Result<Bytes, RemoteError>>, Bytes)>,
}

impl BlockReader {
    pub(crate) fn new(store: TierStore, name: &str, len: u64, range: Range<u64>) -> Self {
        Self {
            store,
            name: name.to_owned(),
            len,
            range: range.start..range.end.min(len),
            response: None,
        }
    }

    pub(crate) fn into_stream(self) -> BoxStream<'static, Result<Bytes, TierError>> {
        let blocks = stream::try_unfold(self, |mut reader| async {
            Ok(reader.next().await?.map(|block| (block, reader)))
        });
        blocks.fuse().boxed()
    }

    async fn next(&mut self) -> Result<Option<Bytes>, TierError> {
        if self.range.is_empty() {
            return Ok(None);
        }
        let index = self.range.start / BLOCK_LEN;
        let mut attempts = 1;
        let block = loop {
            let error = match self.block(index).await {
                Ok(block) => break block,
                Err(error) => error,
            };
            // The store has already retried a request that got no response.
            let responded = self.response.take().is_some();
            if attempts == ATTEMPTS || !(responded || matches!(error, TierError::Damaged(_))) {
                return Err(error);
            }
            attempts += 1;
        };
        let start = index * BLOCK_LEN;
        let end = self.range.end.min(start + BLOCK_LEN);
        let within = |offset: u64| usize::try_from(offset - start).expect("at most a block");
        let wanted = block.slice(within(self.range.start)..within(end));
        self.range.start = end;
        if end.is_multiple_of(CHUNK_LEN) || self.range.is_empty() {
            // A connection is reused only if its response was read to the end.
            if let Some((mut response, _)) = self.response.take() {
                response.next().await;
            }
        }
        Ok(Some(wanted))
    }

    /// Receives and verifies a block.
    async fn block(&mut self, index: u64) -> Result<Bytes, TierError> {
        let start = index * BLOCK_LEN;
        let object = || Component::Chunk(start / CHUNK_LEN).object(&self.name);
        let (response, arrived) = match &mut self.response {
            Some(response) => response,
            slot @ None => {
                let chunk = format::chunk_range(self.len, start / CHUNK_LEN);
                let end = chunk.end.min(self.range.end.next_multiple_of(BLOCK_LEN));
                let [from, to] = [start, end].map(|at| format::encoded_len(at - chunk.start));
                let response = match pack::member(&self.name) {
                    Some((pack, slot)) => {
                        let mut member = Part::Data.read(&self.store, pack, slot).await?;
                        let from = usize::try_from(from).unwrap_or(usize::MAX);
                        stream::iter([Ok(member.split_off(from.min(member.len())))]).boxed()
                    }
                    None => request(&self.store, &object(), from..to).await?,
                };
                slot.insert((response, Bytes::new()))
            }
        };
        let len = usize::try_from(BLOCK_LEN.min(self.len - start)).expect("at most a block");
        let with_crc = len + CRC_LEN as usize;
        let mut block = BytesMut::with_capacity(with_crc);
        while block.len() < with_crc {
            if arrived.is_empty() {
                let truncated = || TierError::Damaged(format!("{} is truncated", object()));
                *arrived = response.try_next().await?.ok_or_else(truncated)?;
            }
            let piece = arrived.split_to(arrived.len().min(with_crc - block.len()));
            block.extend_from_slice(&piece);
        }
        let crc = block.split_off(len);
        if crc[..] != format::block_crc(&self.name, index, &block) {
            tracing::trace!(target: "guard", "a block of a tier chunk fails its checksum");
            let text = format!("block {index} in {} does not match its checksum", object());
            return Err(TierError::Damaged(text));
        }
        Ok(block.freeze())
    }
}

/// Requests a range of a chunk. A store refuses a range that a truncated object lacks.
async fn request(
    store: &TierStore,
    object: &str,
    range: Range<u64>,
) -> Result<BoxStream<'static, Result<Bytes, RemoteError>>, TierError> {
    let end = range.end;
    match store.get(object, Some(range)).await {
        Err(error @ (RemoteError::Changed(_) | RemoteError::Rejected(_))) => {
            match store.head(object).await?.len < end {
                true => Err(TierError::Damaged(format!("{object} is truncated"))),
                false => Err(error.into()),
            }
        }
        result => Ok(result?),
    }
}
