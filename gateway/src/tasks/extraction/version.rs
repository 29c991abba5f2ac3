//! Reads the fields of one version, and stores them in its record.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use enfilade_crypto::DataKey;
use enfilade_formats::{self as formats, EXTRACTOR_VERSION, Failure, Source, SourceError};
use enfilade_meta::api::command::Refusal;
use enfilade_meta::api::extension::Amendment;
use enfilade_meta::api::extracted::{ERROR_FIELD, EXTRACTED_MAX, Extracted, FieldValue};
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::query::FetchedObject;
use enfilade_meta::api::root::Bucket;
use enfilade_placement::Stamp;
use futures::TryStreamExt as _;

use crate::jobs::{JobError, TaskContext};
use crate::store::rules::extraction::{Setting, Step};
use crate::store::tier::is_archived;
use crate::store::{AMENDMENTS_MAX, Change, Store, object_io};
use crate::tasks::tiering::fetch;

/// The bytes that are read before a version waits for its turn. Every extractor needs them, and a
/// version whose drives or tier do not respond thus fails without delaying the others.
const HEAD_LEN: u64 = 64 << 10;

/// The fields of a version, or the reason that they could not be read now.
type Reading = Result<Extracted, String>;

/// Makes a version agree with the setting of its bucket. A version that cannot be read moves to the
/// queue of retries, so that it delays no other.
///
/// # Errors
/// `Failed` when it was moved there, or `Retry` if it `stays` in its queue instead, or the metadata
/// service fails.
pub(super) async fn settle(
    task: &TaskContext,
    bucket: &Bucket,
    (at, stamp): (&ObjectKey, Stamp),
    stays: bool,
) -> Result<(), JobError> {
    let (store, mut reading) = (task.store(), None);
    for _ in 0..AMENDMENTS_MAX {
        let Some((found, _)) = fetch(store, at, stamp).await? else {
            return Ok(());
        };
        let record = &found.record;
        store.view.wait_fresh().await?;
        let current = || Setting::of(&store.view.documents(), bucket.id);
        if !(current()?.enabled && current()?.permits(record.extensions())) {
            // The gateway that queued the version may have seen a newer setting.
            store.view.refresh().await?;
        }
        let setting = current()?;
        let (fields, failure) = match (setting.step(record), &reading) {
            (None, _) => return Ok(()),
            (Some(Step::Remove), _) => (None, None),
            (Some(Step::Extract), None) if is_archived(store, record) => {
                task.skip("archived; recall it, and extract again");
                return Ok(());
            }
            (Some(Step::Extract), None) => {
                // The next attempt sees the changes to the record and the setting meanwhile.
                reading = Some(read(task, at, found, setting.round).await?);
                continue;
            }
            (Some(Step::Extract), Some(Ok(fields))) => (Some(fields.clone()), None),
            (Some(Step::Extract), Some(Err(cause))) if stays => {
                task.count_failure(&format!("{}/{}", bucket.name, at.key), cause);
                return Err(JobError::Retry(cause.clone()));
            }
            (Some(Step::Extract), Some(Err(cause))) => {
                (record.extensions().extracted().cloned(), Some(cause))
            }
        };
        let amendment = Amendment::Extracted(fields);
        let op = task.store().amendment(record, amendment.clone());
        let change = match failure {
            Some(_) => Change::ExtractionFailed,
            None => Change::Amended(record, &amendment),
        };
        match (
            task.write(bucket, &at.key, None, op, change).await?,
            failure,
        ) {
            (Ok(_), None) => {
                task.progress(|progress| {
                    progress.objects += 1;
                    progress.bytes = progress.bytes.saturating_add(record.len);
                });
                return Ok(());
            }
            (Ok(_), Some(cause)) => {
                let text = format!("{cause}; the job extraction-retry will try again");
                return Err(JobError::Failed(text));
            }
            (Err(Refusal::StaleVersion), _) => {}
            (Err(Refusal::BucketFenced), _) => return Ok(()),
            (Err(refusal), _) => return Err(JobError::Retry(refusal.to_string())),
        }
    }
    let text = "it changed repeatedly while its fields were stored";
    Err(JobError::Retry(text.to_owned()))
}

/// Runs the extractors on a version. The bytes count against the QoS limits of jobs afterwards,
/// because a parser that waited for them would hold the turn of the process.
async fn read(
    task: &TaskContext,
    at: &ObjectKey,
    found: FetchedObject,
    round: u32,
) -> Result<Reading, JobError> {
    let (store, extractor) = (task.store(), task.extractor()?);
    let key = match found.record.extensions().encryption() {
        None => None,
        Some(encryption) => match store.kms.unwrap_key(encryption).await {
            Ok(key) => Some(key),
            Err(error) => return Ok(Err(error.to_string())),
        },
    };
    let mut source = VersionSource {
        store: store.clone(),
        at: at.clone(),
        found,
        key,
        head: Bytes::new(),
        bytes: AtomicU64::new(0),
    };
    let result = task.unless_stopped(async {
        match source.read(0..source.size().min(HEAD_LEN)).await {
            Ok(head) => source.head = head,
            Err(cause) => return Ok(Err(Failure::Read(cause))),
        }
        Ok(extractor.extract(&source).await)
    });
    let result = result.await?;
    task.pace(source.bytes.into_inner()).await;
    Ok(match result {
        Ok(fields) => Ok(to_stored(fields, round)),
        Err(Failure::Read(cause)) => Err(cause.to_string()),
        Err(failure) => Err(failure.to_string()),
    })
}

/// Converts a result, and drops the fields beyond the size limit. The error always fits.
fn to_stored(result: formats::Extracted, round: u32) -> Extracted {
    let error = result.error.map(FieldValue::Text);
    let error = error.map(|error| (ERROR_FIELD.to_owned(), error));
    let fields = result.fields.into_iter().map(|(name, value)| {
        let value = match value {
            formats::FieldValue::Bool(value) => FieldValue::Bool(value),
            formats::FieldValue::Integer(value) => FieldValue::Integer(value),
            formats::FieldValue::Float(value) => FieldValue::Float(value),
            formats::FieldValue::Text(value) => FieldValue::Text(value),
            formats::FieldValue::Time(value) => FieldValue::Time(value),
            formats::FieldValue::List(value) => FieldValue::List(value),
        };
        (name, value)
    });
    let mut all: Vec<_> = error.into_iter().chain(fields).collect();
    // The fields of an external program give way to the built-in ones.
    all.sort_by_key(|(name, _)| name.starts_with("external."));
    let mut room = EXTRACTED_MAX;
    all.retain(|(name, value)| {
        let left = room.checked_sub(value.weight(name));
        room = left.unwrap_or(room);
        left.is_some()
    });
    Extracted {
        extractor: EXTRACTOR_VERSION,
        round,
        fields: all.into_iter().collect(),
    }
}

/// The bytes of a version as clients see them. A read neither recalls the version nor records an
/// access.
struct VersionSource {
    store: Store,
    at: ObjectKey,
    found: FetchedObject,
    key: Option<DataKey>,
    /// Its first bytes, once they have been read.
    head: Bytes,
    /// The number of bytes read.
    bytes: AtomicU64,
}

#[async_trait]
impl Source for VersionSource {
    fn size(&self) -> u64 {
        self.found.record.len
    }

    async fn read(&self, range: Range<u64>) -> Result<Bytes, SourceError> {
        if range.end <= self.head.len() as u64 {
            return Ok(self.head.slice(range.start as usize..range.end as usize));
        }
        let len = range.end - range.start;
        self.bytes.fetch_add(len, Ordering::Relaxed);
        let (at, found, key) = (self.at.clone(), self.found.clone(), self.key.clone());
        let mut stream = object_io::read(&self.store, at, found, key, range).await?;
        let mut bytes = BytesMut::with_capacity(usize::try_from(len)?);
        while let Some(piece) = stream.try_next().await? {
            bytes.extend_from_slice(&piece);
        }
        Ok(bytes.freeze())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn external_fields_are_dropped_before_the_error_and_the_built_in_fields() {
        let text = || formats::FieldValue::Text("x".repeat(200));
        let mut result = formats::Extracted::default();
        let external = (0..100).map(|index| (format!("external.f{index}"), text()));
        result.fields.extend(external);
        result.fields.insert("video.codec".to_owned(), text());
        result.error = Some("truncated".to_owned());
        let stored = to_stored(result, 3);
        assert!((EXTRACTED_MAX - 256..=EXTRACTED_MAX).contains(&stored.weight()));
        assert!(stored.fields.contains_key("video.codec"));
        assert!(stored.fields.contains_key(ERROR_FIELD));
        assert_eq!(stored.round, 3);
    }
}
