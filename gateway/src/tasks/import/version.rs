//! Builds the record of one version of the source.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};

use enfilade_meta::api::extension::{Extension, Extensions, StoredClass};
use enfilade_meta::api::key::KEY_LEN_MAX;
use enfilade_meta::api::record::{Attributes, Content, ObjectRecord, VersionKind};
use enfilade_meta::api::residency::{CopyState, RemoteCopy, RemoteId, Residency};
use enfilade_placement::Stamp;
use enfilade_remote::RemoteError;
use enfilade_remote::s3::{Cursor, Entry, Page, S3Client};
use http::HeaderMap;
use http::header::{CONTENT_LENGTH, ETAG};

use super::protection;
use crate::jobs::{JobError, TaskContext};
use crate::store::text::attributes::kept_headers;

/// The storage classes in which S3 keeps objects offline.
const ARCHIVE_CLASSES: [&str; 2] = ["GLACIER", "DEEP_ARCHIVE"];

/// After this many requests for annotations in a row without an answer, the source is taken to have
/// no such feature. That saves a request for each version.
const UNANSWERED_MAX: u32 = 100;

/// The bucket that is imported.
pub(super) struct Source {
    pub(super) id: RemoteId,
    pub(super) client: S3Client,
    pub(super) is_versioned: bool,
    /// Whether it has object lock, and the new bucket therefore too.
    pub(super) has_lock: bool,
    /// The latest requests for annotations that it has refused or not understood.
    pub(super) unanswered: AtomicU32,
}

/// Only an outage is worth a retry: the source does not change its other responses.
pub(super) fn classify(error: impl Into<RemoteError>) -> JobError {
    match error.into() {
        error @ RemoteError::Unavailable(_) => error.into(),
        error => JobError::Failed(error.to_string()),
    }
}

fn unreadable<T>(cause: &str) -> Result<T, JobError> {
    Err(JobError::Failed(cause.to_owned()))
}

impl Source {
    /// The page of versions, or of objects, after the cursor.
    pub(super) async fn list(&self, after: Option<&Cursor>) -> Result<Page, JobError> {
        let page = match self.is_versioned {
            true => self.client.list_versions(after).await,
            false => self.client.list(after).await,
        };
        page.map_err(classify)
    }

    /// The record of a listed version, with its attributes and a reference to its original.
    /// `class` is the class into which its data will be copied. The protections that the
    /// record lacks are added to `losses`. `None` if it has changed since it was listed.
    ///
    /// # Errors
    /// `Failed` when the version is unreadable.
    pub(super) async fn record(
        &self,
        task: &TaskContext,
        entry: &Entry,
        class: StoredClass,
        losses: &mut Vec<String>,
    ) -> Result<Option<ObjectRecord>, JobError> {
        if entry.key.len() > KEY_LEN_MAX {
            return unreadable("the key is longer than 1,024 bytes");
        }
        let (mut kind, mut attributes) = (VersionKind::DeleteMarker, Attributes::default());
        let mut extensions = Extensions::default();
        if !entry.marker {
            let Some((described, headers)) = self.describe(task, entry, losses).await? else {
                return Ok(None);
            };
            (kind, attributes) = (VersionKind::Object, described);
            let encryption = protection::encryption(task.store(), &headers, losses).await?;
            extensions = encryption.map(Extension::Encryption).into_iter().collect();
            extensions.set_class(class);
            self.note_omissions(task, entry, &headers, losses).await?;
        }
        let record = ObjectRecord {
            // The partition assigns the version id.
            stamp: Stamp::new(0),
            null_version: false,
            kind,
            len: if entry.marker { 0 } else { entry.len },
            etag: entry.etag.clone(),
            modified_ms: entry.modified_ms,
            attributes,
            checksum: None,
            parts: Vec::new(),
            content: Content::Remote,
        };
        let original = RemoteCopy {
            remote: self.id,
            name: entry.version.clone().unwrap_or_default(),
            state: CopyState::Source,
            since_ms: task.now_ms(),
        };
        let residency = Residency {
            copies: vec![original],
            ..Residency::default()
        };
        Ok(Some(record.into_remote(extensions, residency)))
    }

    /// The attributes and the headers of a listed object, as for [`Self::record`].
    pub(super) async fn describe(
        &self,
        task: &TaskContext,
        entry: &Entry,
        losses: &mut Vec<String>,
    ) -> Result<Option<(Attributes, HeaderMap)>, JobError> {
        let Some(headers) = self.head(entry).await? else {
            return Ok(None);
        };
        let Some(mut attributes) = self.attributes(task, entry, &headers).await? else {
            return Ok(None);
        };
        let source = (&self.client, self.has_lock);
        attributes.lock = protection::lock(source, entry, &headers, losses).await?;
        Ok(Some((attributes, headers)))
    }

    /// Adds the metadata of a version that no record can hold to `losses`.
    async fn note_omissions(
        &self,
        task: &TaskContext,
        entry: &Entry,
        headers: &HeaderMap,
        losses: &mut Vec<String>,
    ) -> Result<(), JobError> {
        if headers
            .get("x-amz-missing-meta")
            .is_some_and(|count| count != "0")
        {
            let loss = "user metadata: the source cannot send it in headers (x-amz-missing-meta)";
            losses.push(loss.to_owned());
        }
        if self.unanswered.load(Ordering::Relaxed) >= UNANSWERED_MAX {
            return Ok(());
        }
        let response = self
            .client
            .has_annotations(&entry.key, entry.version.as_deref());
        match response.await.map_err(RemoteError::from) {
            Ok(Some(has_any)) => {
                self.unanswered.store(0, Ordering::Relaxed);
                if has_any {
                    losses.push("its annotations: they are not supported".to_owned());
                }
                return Ok(());
            }
            Err(error @ RemoteError::Unavailable(_)) => return Err(error.into()),
            Err(RemoteError::Denied(_)) => task.progress(|progress| {
                progress.note(
                    "the source denies s3:ListObjectAnnotations, so annotations may be missing",
                );
            }),
            Ok(None) | Err(_) => {}
        }
        self.unanswered.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// The headers of a version that is readable and unchanged.
    async fn head(&self, entry: &Entry) -> Result<Option<HeaderMap>, JobError> {
        let (key, version) = (entry.key.as_str(), entry.version.as_deref());
        if entry.etag.is_empty() {
            return unreadable("the listing gives no ETag, so reads could not detect a change");
        }
        let headers = match self
            .client
            .head(key, version)
            .await
            .map_err(RemoteError::from)
        {
            Ok(headers) if is_unchanged(entry, &headers) => headers,
            Ok(_) | Err(RemoteError::NotFound(_)) => return Ok(None),
            Err(error) => return Err(classify(error)),
        };
        let is_archived = ARCHIVE_CLASSES.contains(&entry.class.as_str())
            || headers.contains_key("x-amz-archive-status");
        if is_archived && entry.len > 0 {
            match self
                .client
                .get(key, version, Some(0..1), None)
                .await
                .map_err(RemoteError::from)
            {
                Ok(_) => {}
                Err(error @ RemoteError::Unavailable(_)) => return Err(error.into()),
                Err(_) => return unreadable("it is archived; restore it at the source"),
            }
        }
        Ok(Some(headers))
    }

    async fn attributes(
        &self,
        task: &TaskContext,
        entry: &Entry,
        headers: &HeaderMap,
    ) -> Result<Option<Attributes>, JobError> {
        let (key, version) = (entry.key.as_str(), entry.version.as_deref());
        let count = headers.get("x-amz-tagging-count");
        let is_tagged = count.is_some_and(|count| count != "0");
        let tags = match self
            .client
            .tags(key, version)
            .await
            .map_err(RemoteError::from)
        {
            Ok(tags) => tags.into_iter().collect(),
            Err(RemoteError::Denied(_) | RemoteError::Rejected(_)) if !is_tagged => {
                let note = "the source refuses GetObjectTagging, so tags may be missing";
                task.progress(|progress| progress.note(note));
                BTreeMap::new()
            }
            Err(RemoteError::NotFound(_)) => return Ok(None),
            Err(error) => return Err(classify(error)),
        };
        let attributes = of_response(headers).map_err(JobError::Failed)?;
        Ok(Some(Attributes { tags, ..attributes }))
    }
}

/// Whether the response to a HEAD request is for the listed data. For an encrypted folder marker,
/// MinIO gives another ETag there than in its listing; without bytes, nothing can differ.
fn is_unchanged(entry: &Entry, headers: &HeaderMap) -> bool {
    let etag = headers.get(ETAG).and_then(|etag| etag.to_str().ok());
    let is_empty = entry.len == 0 && headers.get(CONTENT_LENGTH).is_some_and(|len| len == "0");
    is_empty || etag.is_none_or(|etag| etag.trim_matches('"') == entry.etag)
}

/// The standard headers and the user metadata in the response to a HEAD request.
fn of_response(headers: &HeaderMap) -> Result<Attributes, String> {
    let mut attributes = Attributes {
        headers: kept_headers(headers).map_err(|error| error.message)?,
        ..Attributes::default()
    };
    for (name, value) in headers {
        let Some(short) = name.as_str().strip_prefix("x-amz-meta-") else {
            continue;
        };
        let value = std::str::from_utf8(value.as_bytes())
            .map_err(|_| format!("the header {name} is not valid UTF-8"))?;
        let entry = attributes.metadata.entry(short.to_owned());
        entry
            .and_modify(|earlier| earlier.extend([",", value]))
            .or_insert_with(|| value.to_owned());
    }
    Ok(attributes)
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn another_etag_is_a_change_unless_both_responses_show_no_bytes() {
        for (listed, len, expected) in [
            (0, "0", true),
            (0, "1", false),
            (1, "0", false),
            (1, "1", false),
        ] {
            let entry = Entry {
                key: "dir/".to_owned(),
                version: None,
                latest: true,
                marker: false,
                len: listed,
                etag: "ab".repeat(16),
                modified_ms: 0,
                class: String::new(),
            };
            let headers = [(ETAG, "cd".repeat(48)), (CONTENT_LENGTH, len.to_owned())];
            let headers = headers.map(|(name, value)| (name, value.parse().unwrap()));
            assert_eq!(
                is_unchanged(&entry, &HeaderMap::from_iter(headers)),
                expected
            );
        }
    }

    #[test]
    fn headers_and_metadata_are_kept_but_not_the_storage_class() {
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("content-type", "text/plain"),
            ("x-amz-storage-class", "STANDARD_IA"),
            ("x-amz-meta-colour", "red"),
            ("x-amz-meta-colour", "green"),
        ] {
            headers.append(name, HeaderValue::from_static(value));
        }
        let attributes = of_response(&headers).unwrap();
        assert_eq!(Vec::from_iter(attributes.headers.keys()), ["content-type"]);
        assert_eq!(attributes.metadata["colour"], "red,green");
        headers.append("x-amz-meta-bad", HeaderValue::from_bytes(b"\xff").unwrap());
        assert!(
            of_response(&headers)
                .unwrap_err()
                .contains("x-amz-meta-bad")
        );
    }
}
