//! Uploads one version to a destination, which checks every request against its MD5.

use std::ops::Range;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use enfilade_meta::api::extension::{KeySource, ReplicaOrigin};
use enfilade_meta::api::query::FetchedObject;
use enfilade_meta::api::record::{ChecksumAlgorithm, ChecksumScope, ObjectRecord};
use futures::StreamExt as _;
use http::{HeaderMap, HeaderName, HeaderValue};

use super::destination::{Destination, Replica};
use super::local::LocalKey;
use super::multipart;
use crate::jobs::JobError;
use crate::path::types::{ReadError, ReadStream, TierError};
use crate::store::replication::origin;
use crate::store::rules::lock::mode_name;
use crate::store::rules::replication::Rule;
use crate::store::text::attributes::ALGORITHMS;
use crate::store::text::tags::to_header;
use crate::store::text::{self, iso8601};
use crate::store::{StoreError, object_io};

/// The largest object or part that keeps its boundaries, and so its ETag.
const PIECE_MAX: u64 = 64 << 20;

/// The smallest part into which a larger object is cut.
const PART_LEN: u64 = 16 << 20;

/// S3's limits.
const PARTS_MAX: u64 = 10_000;
const PART_MIN: u64 = 5 << 20;
pub(super) const METADATA_MAX: usize = 2048;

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
            .zip(HeaderValue::from_bytes(value.as_bytes()).ok());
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
        local.task.pace(len).await;
        let _memory = local.task.reserve(destination.remote, len).await;
        let mut source = Source::open(local, found, 0..len).await?;
        let body = source.take(len).await?;
        source.finish().await?;
        let put = |headers| client.put(key, headers, vec![body.clone()]);
        destination.commit(seen, headers, put).await?
    } else {
        let subject = (local, destination, found);
        Box::pin(multipart::send(subject, parts, headers, (seen, marks))).await?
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

/// The plaintext of a version, wherever it is stored.
pub(super) struct Source {
    stream: ReadStream,
    rest: Bytes,
}

impl Source {
    pub(super) async fn open(
        local: &LocalKey<'_>,
        found: FetchedObject,
        range: Range<u64>,
    ) -> Result<Self, JobError> {
        let store = local.task.store();
        let key = match found.record.extensions().encryption() {
            Some(encryption) => Some(Box::pin(store.kms.unwrap_key(encryption)).await),
            None => None,
        };
        let key = key.transpose().map_err(StoreError::Kms)?;
        let stream = object_io::read(store, local.at(), found, key, range).await;
        Ok(Self {
            stream: stream.map_err(unreadable)?,
            rest: Bytes::new(),
        })
    }

    /// The next `len` bytes. They are copied, so that a slow destination holds none of the
    /// buffers that clients' reads need.
    pub(super) async fn take(&mut self, len: u64) -> Result<Bytes, JobError> {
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

    /// Reads to the end, where the stream reports a wrong checksum.
    pub(super) async fn finish(mut self) -> Result<(), JobError> {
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
        ReadError::Tier(TierError::Offline(_)) => JobError::Failed(format!(
            "{text}; restore it, and run `enfilade replication backfill`"
        )),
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
