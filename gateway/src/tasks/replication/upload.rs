//! Uploads one version to a destination, which checks every request against its MD5.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use enfilade_core::api::extension::{KeySource, ReplicaOrigin};
use enfilade_core::api::query::FetchedObject;
use enfilade_core::api::record::{ChecksumAlgorithm, ChecksumScope, ObjectRecord};
use enfilade_remote::RemoteError;
use futures::StreamExt as _;
use http::header::ETAG;
use http::{HeaderMap, HeaderName, HeaderValue};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::destination::{Destination, Replica};
use super::local::LocalKey;
use crate::jobs::{Backoff, JobError};
use crate::path::types::{ReadError, ReadStream};
use crate::store::replication::origin;
use crate::store::rules::lock::mode_name;
use crate::store::rules::replication::Rule;
use crate::store::text::attributes::ALGORITHMS;
use crate::store::text::tags::to_header;
use crate::store::text::{self, iso8601};
use crate::store::tier::format::crc64;
use crate::store::{StoreError, object_io};

/// The largest object or part that keeps its boundaries, and so its ETag.
const PIECE_MAX: u64 = 64 << 20;

/// The smallest part into which a larger object is cut.
const PART_LEN: u64 = 16 << 20;

/// S3's limits.
const PARTS_MAX: u64 = 10_000;
const PART_MIN: u64 = 5 << 20;
pub(super) const METADATA_MAX: usize = 2048;

/// The memory of all uploads of a process, in KiB. Each holds one part; a part that is larger, of
/// an object above 1.2 TiB, takes the whole budget.
const BUDGET_KIB: u32 = 128 << 10;
static BUDGET: Semaphore = Semaphore::const_new(BUDGET_KIB as usize);

/// The headers that describe a version to the destination.
///
/// # Errors
/// `Failed` if the version cannot be replicated.
pub(super) fn headers(
    record: &ObjectRecord,
    rule: &Rule,
    origin: &ReplicaOrigin,
    now_ms: u64,
) -> Result<HeaderMap, JobError> {
    let (stored, mut pairs) = (&record.attributes, Vec::new());
    let mut add = |name: &str, value: &str| pairs.push((name.to_owned(), value.to_owned()));
    let sse = "x-amz-server-side-encryption";
    let source = record.extensions().encryption().map(|one| &one.source);
    match (source, &rule.kms_key) {
        (None, _) => {}
        (Some(KeySource::Customer), _) => {
            let text = "the object is encrypted with SSE-C, and the cluster does not have its key";
            return Err(JobError::Failed(text.to_owned()));
        }
        (Some(KeySource::Kms { .. }), Some(key)) => {
            add(sse, "aws:kms");
            add("x-amz-server-side-encryption-aws-kms-key-id", key);
        }
        (Some(_), _) => add(sse, "AES256"),
    }
    if let Some(class) = &rule.storage_class {
        add("x-amz-storage-class", class);
    }
    if !stored.tags.is_empty() {
        add("x-amz-tagging", &to_header(&stored.tags));
    }
    if let Some(changed_ms) = record.extensions().tagged_ms() {
        add(origin::TAGGED, &changed_ms.to_string());
    }
    if stored.lock.legal_hold {
        add("x-amz-object-lock-legal-hold", "ON");
    }
    if let Some((until_ms, compliance)) = stored.lock.retain_until.filter(|lock| lock.0 > now_ms) {
        add("x-amz-object-lock-mode", mode_name(compliance));
        add(
            "x-amz-object-lock-retain-until-date",
            &iso8601::format(until_ms),
        );
    }
    let mut metadata = stored.metadata.clone();
    metadata.insert(origin::METADATA.to_owned(), origin::to_text(origin));
    let named = |name: &str| format!("x-amz-meta-{name}");
    let lens = metadata
        .iter()
        .map(|(name, value)| named(name).len() + value.len());
    if lens.sum::<usize>() > METADATA_MAX {
        metadata.remove(origin::METADATA);
    }
    for (name, value) in &metadata {
        add(&named(name), &encoded(value));
    }
    let mut headers = text::attributes::headers(record);
    for (name, value) in pairs {
        let header = HeaderName::try_from(&name)
            .ok()
            .zip(HeaderValue::try_from(value).ok());
        let invalid = || JobError::Failed(format!("{name:?} cannot be sent as a header"));
        let (name, value) = header.ok_or_else(invalid)?;
        headers.insert(name, value);
    }
    Ok(headers)
}

/// Encodes a metadata value as S3 does (RFC 2047), unless a header can carry it unchanged.
fn encoded(value: &str) -> String {
    let is_plain = value.bytes().all(|byte| matches!(byte, b' '..=b'~'));
    match is_plain && value.trim() == value && !value.starts_with("=?") {
        true => value.to_owned(),
        false => format!("=?UTF-8?B?{}?=", STANDARD.encode(value)),
    }
}

/// The lengths of the parts to upload; none for a single PUT.
fn part_lens(len: u64, parts: &[u64]) -> Vec<u64> {
    let largest = parts.iter().copied().max().unwrap_or(len);
    if largest <= PIECE_MAX && parts.iter().rev().skip(1).all(|part| *part >= PART_MIN) {
        return parts.to_vec();
    }
    let part = PART_LEN.max(len.div_ceil(PARTS_MAX));
    let starts = (0..len.div_ceil(part)).map(|index| index * part);
    starts.map(|start| part.min(len - start)).collect()
}

/// Uploads a version with `headers`. The request that commits it also has `marks`, and is
/// conditional on the version that was `seen`.
pub(super) async fn send(
    local: &LocalKey<'_>,
    destination: &Destination<'_>,
    found: FetchedObject,
    mut headers: HeaderMap,
    (seen, marks): (Option<&Replica>, HeaderMap),
) -> Result<(), JobError> {
    let (len, checksum) = (found.record.len, found.record.checksum.clone());
    let parts = part_lens(len, &found.record.parts);
    let largest = parts.iter().copied().max().unwrap_or(len);
    let memory = reserve(largest).await;
    let mut source = Source::open(local, found, 0..len).await?;
    let (client, key) = (&destination.client, local.key);
    headers.extend(marks.clone());
    let response = if parts.is_empty() {
        // Not all stores know CRC-64/NVME, and those that do add it by default.
        if let Some(checksum) = checksum.filter(|one| one.scope == ChecksumScope::FullObject)
            && checksum.algorithm != ChecksumAlgorithm::Crc64Nvme
            && let Some(row) = ALGORITHMS.iter().find(|row| row.0 == checksum.algorithm)
            && let Ok(value) = HeaderValue::try_from(checksum.value)
        {
            headers.insert(row.1, value);
        }
        let body = source.take(len).await?;
        source.finish().await?;
        let put = |headers| client.put(key, headers, vec![body.clone()]);
        destination.commit(seen, headers, put).await?
    } else {
        let upload = destination.checked(client.create_upload(key, headers).await)?;
        let sent = send_parts(
            (source, memory),
            destination,
            &upload,
            &parts,
            (seen, marks),
        )
        .await;
        if sent.is_err() {
            // If this fails too, the destination's lifecycle rules must remove the parts.
            drop(client.abort_upload(key, &upload).await);
        }
        sent?
    };
    let version = response.get("x-amz-version-id");
    let stored = destination.head(version.and_then(|id| id.to_str().ok()));
    if stored
        .await?
        .is_none_or(|stored| stored.len.is_some_and(|stored| stored != len))
    {
        let text = format!("the destination acknowledged {len} bytes, but does not report them");
        return Err(JobError::Failed(text));
    }
    local.task.progress(|progress| {
        progress.objects += 1;
        progress.bytes += len;
    });
    Ok(())
}

async fn reserve(len: u64) -> Option<SemaphorePermit<'static>> {
    let kib = u32::try_from(len >> 10).map_or(BUDGET_KIB, |kib| kib.min(BUDGET_KIB));
    BUDGET.acquire_many(kib).await.ok()
}

/// Sends the parts and completes the upload. An outage repeats only the request that it met, and
/// its pauses leave the memory to other destinations.
async fn send_parts(
    (mut source, mut memory): (Source<'_>, Option<SemaphorePermit<'static>>),
    destination: &Destination<'_>,
    upload: &str,
    parts: &[u64],
    (seen, marks): (Option<&Replica>, HeaderMap),
) -> Result<HeaderMap, JobError> {
    let (client, key, task) = (&destination.client, source.local.key, source.local.task);
    let largest = parts.iter().copied().max().unwrap_or(0);
    let (mut etags, mut start) = (Vec::with_capacity(parts.len()), 0);
    for (number, len) in (1..).zip(parts) {
        let (mut body, mut backoff) = (source.take(*len).await?, Backoff::default());
        let response = loop {
            let sent = client.put_part(key, upload, number, HeaderMap::new(), vec![body.clone()]);
            let sent = sent.await;
            let is_outage = matches!(sent, Err(RemoteError::Unavailable(_)));
            match destination.checked(sent) {
                Err(error) if is_outage => {
                    let crc = crc64(&[&body]);
                    drop((body, memory));
                    backoff.wait(task, error).await?;
                    memory = reserve(largest).await;
                    body = source.take_again(start..start + len, crc).await?;
                }
                result => break result?,
            }
        };
        let etag = response.get(ETAG).and_then(|etag| etag.to_str().ok());
        let missing = || JobError::Retry("the destination gave a part no ETag".to_owned());
        etags.push(etag.ok_or_else(missing)?.to_owned());
        start += len;
    }
    source.finish().await?;
    drop(memory);
    let (is_outage, mut backoff) = (AtomicBool::new(false), Backoff::default());
    let complete = |headers| async {
        let result = client.complete_upload(key, upload, &etags, headers).await;
        let has_failed = matches!(result, Err(RemoteError::Unavailable(_)));
        is_outage.store(has_failed, Ordering::Relaxed);
        result
    };
    loop {
        match destination.commit(seen, marks.clone(), &complete).await {
            Err(error) if is_outage.swap(false, Ordering::Relaxed) => {
                backoff.wait(task, error).await?;
            }
            result => return Ok(result?.0),
        }
    }
}

/// The plaintext of a version, wherever it is stored.
struct Source<'a> {
    local: &'a LocalKey<'a>,
    found: FetchedObject,
    stream: ReadStream,
    rest: Bytes,
}

impl<'a> Source<'a> {
    async fn open(
        local: &'a LocalKey<'a>,
        found: FetchedObject,
        range: Range<u64>,
    ) -> Result<Self, JobError> {
        let store = local.task.store();
        let key = match found.record.extensions().encryption() {
            Some(encryption) => Some(Box::pin(store.kms.unwrap_key(encryption)).await),
            None => None,
        };
        let key = key.transpose().map_err(StoreError::Kms)?;
        let stream = object_io::read(store, local.at(), found.clone(), key, range).await;
        Ok(Self {
            local,
            found,
            stream: stream.map_err(unreadable)?,
            rest: Bytes::new(),
        })
    }

    /// The next `len` bytes. They are copied, so that a slow destination holds none of the
    /// buffers that clients' reads need.
    async fn take(&mut self, len: u64) -> Result<Bytes, JobError> {
        self.local.task.pace(len).await;
        let len = usize::try_from(len).map_err(|_| wrong_length())?;
        let mut buffer = BytesMut::with_capacity(len);
        while buffer.len() < len {
            if self.rest.is_empty() {
                let piece = self.stream.next().await.ok_or_else(wrong_length)?;
                self.rest = piece.map_err(unreadable)?;
            }
            let count = self.rest.len().min(len - buffer.len());
            buffer.extend_from_slice(&self.rest.split_to(count));
        }
        Ok(buffer.freeze())
    }

    /// Reads bytes again that had this CRC. The version's checksum covers only the first read.
    async fn take_again(&mut self, range: Range<u64>, crc: u64) -> Result<Bytes, JobError> {
        let len = range.end - range.start;
        let source = Box::pin(Self::open(self.local, self.found.clone(), range));
        let bytes = source.await?.take(len).await?;
        let differs = || JobError::Retry("two reads of a part differ".to_owned());
        (crc64(&[&bytes]) == crc)
            .then_some(bytes)
            .ok_or_else(differs)
    }

    /// Reads to the end, where the stream reports a wrong checksum.
    async fn finish(mut self) -> Result<(), JobError> {
        while self.rest.is_empty() {
            match self.stream.next().await {
                Some(piece) => self.rest = piece.map_err(unreadable)?,
                None => return Ok(()),
            }
        }
        Err(wrong_length())
    }
}

fn wrong_length() -> JobError {
    JobError::Failed("the stored bytes do not have the object's length".to_owned())
}

/// Unlike a scan, a queue waits for missing fragments and copies, so that its order is kept.
fn unreadable(error: ReadError) -> JobError {
    let text = format!("failed to read the object: {error}");
    match error {
        ReadError::Mismatch(_) | ReadError::Undecryptable(_) | ReadError::Undecodable(_) => {
            JobError::Failed(text)
        }
        _ => JobError::Retry(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_keep_their_boundaries_if_they_fit_in_memory() {
        assert!(part_lens(PIECE_MAX, &[]).is_empty());
        assert_eq!(part_lens(PART_MIN + 1, &[PART_MIN, 1]), [PART_MIN, 1]);
        assert_eq!(part_lens(2, &[1, 1]), [2]);
        for (len, parts) in [(PIECE_MAX + 1, vec![]), (5 << 40, vec![5 << 30; 1024])] {
            let lens = part_lens(len, &parts);
            assert_eq!(lens.iter().sum::<u64>(), len);
            assert!(lens.len() as u64 <= PARTS_MAX && lens[0] >= PART_LEN);
        }
    }
}
