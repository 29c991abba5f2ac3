//! Writes the chunks of a copy in parallel, and repeats only those that failed.
//!
//! A chunk that failed gives its memory back, so that a tier that is down starves no other. It is
//! read again for the next attempt. Only the read of the whole version is compared with the
//! version's checksum, so the chunk must then have the CRC that it had in that read.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use enfilade_remote::TierStore;
use futures::TryStreamExt;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::JoinSet;

use super::{Upload, put_verified, reads_back, unavailable, write_failed};
use crate::jobs::{Backoff, JobError};
use crate::path::types::{ReadStream, TierError};
use crate::store::tier::format::{self, ChunkEncoder, Component, Trailer, crc64};
use crate::store::tier::read::read_stored;
use crate::store::tier::transfers::STREAMS_MAX;
use crate::tasks::tiering::{contended, fetch};

/// The chunks that a copy begins with. Each success allows one more, and a failure only one.
const STREAMS_FIRST: usize = 4;

/// A read of stored bytes that ends with a chunk.
struct Source {
    bytes: ReadStream,
    /// The bytes of the last piece that belong to the next chunk.
    rest: Bytes,
    /// The index of the next chunk.
    next: u64,
    /// The index after its last chunk.
    end: u64,
}

impl Source {
    fn new(bytes: ReadStream, next: u64, end: u64) -> Self {
        Self {
            bytes,
            rest: Bytes::new(),
            next,
            end,
        }
    }
}

/// An encoded chunk, under the budget.
struct Chunk {
    index: u64,
    bytes: Bytes,
    /// Whether an earlier attempt may have stored it.
    is_repeat: bool,
    _lease: OwnedSemaphorePermit,
}

/// A chunk that is not known to be on the tier.
struct Failure {
    index: u64,
    crc: u64,
    error: TierError,
}

impl Chunk {
    /// Writes and verifies the chunk, and returns its length.
    async fn write(self, tier_store: TierStore, object: String) -> Result<u64, Failure> {
        let written = async {
            let is_present = self.is_repeat
                && (reads_back(&tier_store, &object, &self.bytes).await).map_err(unavailable)?;
            match is_present {
                true => Ok(()),
                false => put_verified(&tier_store, &object, self.bytes.clone()).await,
            }
        };
        match written.await {
            Ok(()) => Ok(self.bytes.len() as u64),
            Err(error) => Err(Failure {
                index: self.index,
                crc: crc64(&[&self.bytes]),
                error,
            }),
        }
    }
}

impl Upload<'_> {
    /// Writes and verifies all chunks. `false` if the intent was condemned meanwhile.
    pub(super) async fn write_chunks(&self, bytes: ReadStream) -> Result<bool, JobError> {
        self.check_owner().await?;
        let count = format::chunk_count(self.len);
        let mut source = (count > 0).then(|| Source::new(bytes, 0, count));
        // Separate tasks, so that requests are signed on all cores.
        let (mut puts, mut width) = (JoinSet::new(), STREAMS_FIRST);
        let (mut failed, mut error) = (BTreeMap::new(), None);
        let (mut backoff, mut is_first) = (Backoff::default(), true);
        loop {
            let has_work = source.is_some() || !failed.is_empty();
            let may_start = has_work && error.is_none() && puts.len() < width;
            let finished = match may_start {
                true => puts.try_join_next(),
                false => puts.join_next().await,
            };
            if may_start && finished.is_none() {
                if !std::mem::take(&mut is_first) && self.pending().await?.is_none() {
                    // The caller deletes the objects, so none may arrive later.
                    while puts.join_next().await.is_some() {}
                    return Ok(false);
                }
                let chunk = match (failed.pop_first(), &mut source) {
                    (Some((index, crc)), _) => self.encode_again(index, crc).await?,
                    (None, Some(source)) => self.encode(source).await?,
                    (None, None) => continue,
                };
                source.take_if(|source| source.next == source.end);
                let object = Component::Chunk(chunk.index).object(&self.name);
                puts.spawn(chunk.write(self.tier_store.clone(), object));
                continue;
            }
            let Some(result) = finished else {
                match error.take() {
                    Some(error) => self.wait_out(&mut backoff, error).await?,
                    None => return Ok(true),
                }
                width = 1;
                continue;
            };
            match result.map_err(|error| JobError::Retry(error.to_string()))? {
                Ok(len) => {
                    let metrics = self.version.task.store().path.metrics();
                    metrics.tier_written_bytes.inc_by(len);
                    backoff.reset();
                    width = STREAMS_MAX.min(width + 1);
                }
                Err(failure) => {
                    failed.insert(failure.index, failure.crc);
                    error = Some(write_failed(self.version, self.tier, &failure.error));
                }
            }
        }
    }

    /// Reads a chunk again that had this CRC.
    async fn encode_again(&self, index: u64, crc: u64) -> Result<Chunk, JobError> {
        let (store, at) = (self.version.task.store(), &self.version.at);
        let found = fetch(store, at, self.version.stamp).await?;
        let same = found.filter(|(found, _)| found.record.stored_len() == self.len);
        let (found, _) = same.ok_or_else(|| contended(&at.key))?;
        let bytes = read_stored(store, at, found, format::chunk_range(self.len, index)).await?;
        let mut source = Source::new(bytes, index, index + 1);
        let mut chunk = self.encode(&mut source).await?;
        if crc64(&[&chunk.bytes]) != crc {
            return Err(JobError::Retry(format!(
                "failed to copy {:?} to a tier: two reads of chunk {index} differ; the copy \
                 starts again",
                at.key
            )));
        }
        chunk.is_repeat = true;
        Ok(chunk)
    }

    /// Reads the next chunk of `source`.
    async fn encode(&self, source: &mut Source) -> Result<Chunk, JobError> {
        let (version, index) = (self.version, source.next);
        let size = format::chunk_object_len(self.len, index, &version.at.key);
        version.task.pace(size).await;
        let budget = Arc::clone(&version.task.store().transfers.budget);
        let lease = budget.acquire_many_owned(u32::try_from(size).expect("about 16 MiB"));
        let lease = lease.await.map_err(|_| JobError::Interrupted)?;
        let wrong_length = || JobError::Failed("the data does not have its recorded length".into());
        let mut encoder = ChunkEncoder::new(&self.name, self.len, index, &version.at.key);
        encoder.fill(&mut source.rest);
        while !encoder.is_full() {
            let piece = source.bytes.try_next().await?;
            source.rest = piece.ok_or_else(wrong_length)?;
            encoder.fill(&mut source.rest);
        }
        source.next += 1;
        if source.next == source.end {
            // The source may compare a checksum at its end.
            let more = source.bytes.try_next().await?;
            if more.is_some() || !source.rest.is_empty() {
                return Err(wrong_length());
            }
        }
        let trailer = Trailer {
            bucket: version.at.bucket,
            key: version.at.key.clone(),
            stamp: version.stamp,
        };
        Ok(Chunk {
            index,
            bytes: encoder.finish(&trailer),
            is_repeat: false,
            _lease: lease,
        })
    }
}
