//! One key of a destination bucket.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::UNIX_EPOCH;

use bytes::Bytes;
use enfilade_meta::api::extension::ReplicaOrigin;
use enfilade_meta::api::record::ObjectRecord;
use enfilade_meta::api::residency::RemoteId;
use enfilade_remote::s3::S3Client;
use enfilade_remote::{RemoteError, RemoteFailure};
use http::header::{CONTENT_LENGTH, IF_MATCH, IF_NONE_MATCH};
use http::{HeaderMap, HeaderValue};

use super::refusal;
use super::upload::METADATA_MAX;
use crate::jobs::JobError;
use crate::store::Store;
use crate::store::replication::origin;
use crate::store::rules::lock::{hold_document, retention_document};
use crate::store::text::iso8601;
use crate::store::text::tags::{Tags, to_document};

/// The room that an origin needs in user metadata, with its name.
const ORIGIN_ROOM: usize = 128;

/// A version or a delete marker at the destination.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Replica {
    /// Its id at the destination.
    pub(super) version: Option<String>,
    /// `None` if neither Enfilade nor replication wrote it.
    pub(super) origin: Option<ReplicaOrigin>,
    /// Whether a client wrote it into the destination, which is an Enfilade bucket.
    pub(super) is_original: bool,
    /// Whether its user metadata leaves no room for an origin.
    pub(super) is_crowded: bool,
    pub(super) is_marker: bool,
    pub(super) len: Option<u64>,
    /// Without quotes.
    pub(super) etag: Option<String>,
    /// The time of its tags: 0 if they are undated, `None` if the destination dates no changes.
    pub(super) tagged_ms: Option<u64>,
    /// The time at which the destination stored it.
    modified_ms: u64,
    retain_until: Option<(u64, bool)>,
    legal_hold: bool,
}

impl Replica {
    fn of(headers: &HeaderMap) -> Self {
        let text = |name: &str| headers.get(name)?.to_str().ok();
        let until_ms = text("x-amz-object-lock-retain-until-date").and_then(iso8601::parse);
        let compliance = text("x-amz-object-lock-mode") == Some("COMPLIANCE");
        let modified = text("last-modified").and_then(|date| httpdate::parse_http_date(date).ok());
        let modified = modified.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let metadata = headers.iter().filter_map(|(name, value)| {
            let name = name.as_str();
            name.starts_with("x-amz-meta-")
                .then_some(name.len() + value.len())
        });
        Self {
            version: text("x-amz-version-id").map(str::to_owned),
            origin: origin::of_response(headers),
            is_original: headers.contains_key(origin::ORIGINAL),
            is_crowded: metadata.sum::<usize>() + ORIGIN_ROOM > METADATA_MAX,
            is_marker: text("x-amz-delete-marker") == Some("true"),
            len: text(CONTENT_LENGTH.as_str()).and_then(|len| len.parse().ok()),
            etag: text("etag").map(|etag| etag.trim_matches('"').to_owned()),
            tagged_ms: origin::time_of(headers),
            modified_ms: modified.map_or(0, |time| time.as_secs() * 1000),
            retain_until: until_ms.map(|until_ms| (until_ms, compliance)),
            legal_hold: text("x-amz-object-lock-legal-hold") == Some("ON"),
        }
    }

    /// Whether it has a legal hold, or a retention in force, beyond that of `record`.
    pub(super) fn has_stronger_lock(&self, record: &ObjectRecord, now_ms: u64) -> bool {
        let lock = &record.attributes.lock;
        let ours = lock.retain_until.unwrap_or_default();
        let outlasts = |(until_ms, compliance): (u64, bool)| {
            until_ms > now_ms && (until_ms / 1000 > ours.0 / 1000 || (compliance && !ours.1))
        };
        (self.legal_hold && !lock.legal_hold) || self.retain_until.is_some_and(outlasts)
    }

    /// Its place in the order of writes.
    pub(super) fn rank(&self) -> ReplicaOrigin {
        self.origin.clone().unwrap_or_else(|| ReplicaOrigin {
            cluster: String::new(),
            version: String::new(),
            modified_ms: self.modified_ms,
        })
    }
}

/// The state of the key at the destination.
pub(super) struct Current {
    /// The current object or delete marker.
    pub(super) top: Replica,
    /// The last write. Other stores date a marker by its arrival, which may follow writes that are
    /// still queued, so there the newest object stands for it.
    pub(super) write: Option<Replica>,
}

impl Current {
    pub(super) fn origin(&self) -> Option<&ReplicaOrigin> {
        self.write.as_ref()?.origin.as_ref()
    }

    pub(super) fn is_later_than(&self, other: &ReplicaOrigin) -> bool {
        (self.write.as_ref()).is_some_and(|write| origin::is_later(&write.rank(), other))
    }
}

/// The headers that make a write fail unless `seen` is still the current version.
fn preconditions(seen: Option<&Replica>) -> HeaderMap {
    let mut headers = HeaderMap::new();
    match seen.filter(|seen| !seen.is_marker) {
        None => drop(headers.insert(IF_NONE_MATCH, HeaderValue::from_static("*"))),
        Some(seen) => {
            let quoted = seen.etag.as_ref().map(|etag| format!("\"{etag}\""));
            if let Some(Ok(value)) = quoted.map(HeaderValue::try_from) {
                headers.insert(IF_MATCH, value);
            }
        }
    }
    headers
}

pub(super) struct Destination<'a> {
    store: &'a Store,
    pub(super) remote: RemoteId,
    pub(super) client: S3Client,
    key: &'a str,
    /// The versions when they were first needed. A delivery looks for a version only before
    /// it writes that version.
    versions: Option<Vec<Replica>>,
}

impl<'a> Destination<'a> {
    pub(super) const fn new(
        store: &'a Store,
        remote: RemoteId,
        client: S3Client,
        key: &'a str,
    ) -> Self {
        Self {
            store,
            remote,
            client,
            key,
            versions: None,
        }
    }

    /// Records the destination's health. Only a refusal of this very object is final; after any
    /// other error the message stays in the queue.
    pub(super) fn checked<T>(&self, result: Result<T, RemoteFailure>) -> Result<T, JobError> {
        let value = result.map_err(|error| self.failure(error))?;
        self.store.remotes.report(self.remote, Ok(()));
        Ok(value)
    }

    /// As [`Self::checked`], for an error.
    pub(super) fn failure(&self, error: RemoteFailure) -> JobError {
        match error.error {
            RemoteError::Changed(text) => JobError::Retry(text),
            _ => refusal::failure(&error).unwrap_or_else(|| {
                self.store
                    .remotes
                    .report(self.remote, Err(&error.to_string()));
                error.error.into()
            }),
        }
    }

    /// A version, or the current one.
    pub(super) async fn head(&self, version: Option<&str>) -> Result<Option<Replica>, JobError> {
        let result = match self.client.head_with_markers(self.key, version).await {
            Err(error) if error.is_not_found() => return Ok(None),
            // Only a GET tells an invalid key from an expired token: a HEAD response has no body.
            Err(error) if matches!(error.error, RemoteError::Rejected(_)) => {
                match self.client.get(self.key, version, Some(0..1), None).await {
                    Err(explained) if matches!(explained.error, RemoteError::Rejected(_)) => {
                        Err(explained)
                    }
                    _ => Err(error),
                }
            }
            result => result,
        };
        Ok(Some(Replica::of(&self.checked(result)?)))
    }

    /// The state of the key, dated well enough for a comparison with a write at `other_ms`.
    pub(super) async fn current(&self, other_ms: u64) -> Result<Option<Current>, JobError> {
        let Some(top) = self.head(None).await? else {
            return Ok(None);
        };
        let mut write = Some(top.clone());
        if top.is_marker && top.origin.is_none() {
            let listed = self.checked(self.client.versions_of(self.key).await)?;
            write = match listed.into_iter().find(|entry| !entry.marker) {
                Some(entry) => self.head(entry.version.as_deref()).await?,
                None => None,
            };
        }
        if let Some(write) = &mut write
            && write.origin.is_none()
            && write.modified_ms / 1000 == other_ms / 1000
        {
            write.modified_ms = self.exact_ms(write).await?;
        }
        Ok(Some(Current { top, write }))
    }

    /// The time of an object from a listing, or else the end of its second.
    async fn exact_ms(&self, object: &Replica) -> Result<u64, JobError> {
        let listed = match self.client.versions_of(self.key).await {
            Err(error) if error.is_not_found() || refusal::lacks_feature(&error) => Vec::new(),
            result => self.checked(result)?,
        };
        let entry = listed.into_iter().find(|entry| !entry.marker);
        let exact_ms = entry.map(|entry| entry.modified_ms);
        let is_exact = |ms: &u64| *ms > object.modified_ms;
        Ok(exact_ms
            .filter(is_exact)
            .unwrap_or(object.modified_ms + 1000))
    }

    /// Sends the request that commits an upload, on the condition that `seen` is still current.
    pub(super) async fn commit<T: Send, F: Future<Output = Result<T, RemoteFailure>> + Send>(
        &self,
        seen: Option<&Replica>,
        headers: HeaderMap,
        send: impl Fn(HeaderMap) -> F + Send + Sync,
    ) -> Result<T, JobError> {
        self.guarded(seen, headers, self.client.lacks_preconditions(), send)
            .await
    }

    /// Sends a write with preconditions. If the store `lacks` them or misjudges them, the write
    /// directly follows another look at the key.
    async fn guarded<T: Send, F: Future<Output = Result<T, RemoteFailure>> + Send>(
        &self,
        seen: Option<&Replica>,
        headers: HeaderMap,
        lacks: &AtomicBool,
        send: impl Fn(HeaderMap) -> F + Send + Sync,
    ) -> Result<T, JobError> {
        let mut is_rejected = false;
        if !lacks.load(Ordering::Relaxed) {
            let mut conditional = headers.clone();
            conditional.extend(preconditions(seen));
            match send(conditional).await {
                Err(error) if refusal::rejects_preconditions(&error) => is_rejected = true,
                Err(error)
                    if matches!(
                        error.error,
                        RemoteError::Changed(_) | RemoteError::NotFound(_)
                    ) => {}
                result => return self.checked(result),
            }
        }
        let now = self.head(None).await?;
        let identity = |one: &Replica| (one.etag.clone(), one.rank(), one.is_marker);
        if now.as_ref().map(identity) != seen.map(identity) {
            let text = "the key changed at the destination during the transfer";
            return Err(JobError::Retry(text.to_owned()));
        }
        let result = send(headers).await;
        lacks.fetch_or(is_rejected && result.is_ok(), Ordering::Relaxed);
        self.checked(result)
    }

    pub(super) async fn keeps_versions(&self) -> Result<bool, JobError> {
        self.checked(self.client.is_versioned().await)
    }

    /// Whether a delete of the key only hides its `current` version, and erases no other. While
    /// versioning is suspended, or MinIO excludes the key from it, the null version is erased.
    pub(super) async fn survives_delete(&self, current: &Replica) -> Result<bool, JobError> {
        let document = match self.client.bucket_subresource("versioning").await {
            Err(error) if refusal::lacks_feature(&error) => return Ok(false),
            result => self.checked(result)?,
        };
        let text = String::from_utf8_lossy(&document);
        let excludes = text.contains("<ExcludedPrefixes>") || text.contains("<ExcludeFolders>true");
        let has_id = current.version.as_deref().is_some_and(|id| id != "null");
        Ok(text.contains("Status>Enabled<") && (has_id || !excludes))
    }

    /// The versions whose origin matches. A lost response may have left more than one.
    pub(super) async fn replicas(
        &mut self,
        matches: impl Fn(&ReplicaOrigin) -> bool + Send,
    ) -> Result<Vec<Replica>, JobError> {
        if self.versions.is_none() {
            let mut versions = Vec::new();
            if self.keeps_versions().await? {
                let listed = self.checked(self.client.versions_of(self.key).await)?;
                for entry in listed {
                    let id = entry.version.as_deref();
                    let found = match entry.marker {
                        true => self.marker(id).await?,
                        false => self.head(id).await?,
                    };
                    let version = entry.version;
                    versions.extend(found.map(|found| Replica { version, ..found }));
                }
            } else {
                let (found, version) = (self.head(None).await?, None);
                versions.extend(found.map(|found| Replica { version, ..found }));
            }
            self.versions = Some(versions);
        }
        let all = self.versions.iter().flatten();
        let found = all.filter(|replica| replica.origin.as_ref().is_some_and(&matches));
        Ok(found.cloned().collect())
    }

    /// A delete marker, if the store describes it.
    async fn marker(&self, id: Option<&str>) -> Result<Option<Replica>, JobError> {
        match self.client.head_with_markers(self.key, id).await {
            Err(error)
                if error.is_not_found()
                    || error.has_status(http::StatusCode::METHOD_NOT_ALLOWED) =>
            {
                Ok(None)
            }
            result => Ok(Some(Replica::of(&self.checked(result)?))),
        }
    }

    /// Deletes a version by its id, or else the key while that version is current.
    pub(super) async fn delete(
        &self,
        replica: &Replica,
        id: Option<&str>,
        marks: HeaderMap,
    ) -> Result<(), JobError> {
        let send = |headers| async move {
            match self.client.delete(self.key, id, headers).await {
                Err(error) if !error.is_not_found() => Err(error),
                _ => Ok(()),
            }
        };
        if id.is_none() {
            // Many stores have preconditions only for uploads, and asking again costs little.
            return (self.guarded(Some(replica), marks, &AtomicBool::new(false), send)).await;
        }
        let now_ms = self.store.env.clock.wall_ms();
        let is_locked = |error: &RemoteFailure| {
            replica.legal_hold
                || replica.retain_until.is_some_and(|lock| lock.0 > now_ms)
                || refusal::names_lock(error)
        };
        match send(marks).await {
            // A locked version must not hold up the queue until its retention ends.
            Err(error) if matches!(error.error, RemoteError::Denied(_)) && is_locked(&error) => {
                Err(JobError::Failed(error.to_string()))
            }
            result => self.checked(result),
        }
    }

    async fn put_subresource(
        &self,
        replica: &Replica,
        name: &str,
        xml: Bytes,
        marks: &HeaderMap,
    ) -> Result<(), JobError> {
        let xml = String::from_utf8_lossy(&xml).into_owned();
        let (version, marks) = (replica.version.as_deref(), marks.clone());
        let sent = (self.client).put_subresource(self.key, version, name, xml, marks);
        self.checked(sent.await)
    }

    /// The tags of a replica. If they `are_optional`, the store need not implement tags.
    pub(super) async fn tags(
        &self,
        replica: &Replica,
        are_optional: bool,
    ) -> Result<Tags, JobError> {
        match self.client.tags(self.key, replica.version.as_deref()).await {
            Err(error) if are_optional && refusal::lacks_feature(&error) => Ok(Tags::new()),
            result => Ok(self.checked(result)?.into_iter().collect()),
        }
    }

    pub(super) async fn put_tags(
        &self,
        replica: &Replica,
        tags: &Tags,
        marks: &HeaderMap,
    ) -> Result<(), JobError> {
        (self.put_subresource(replica, "tagging", to_document(tags), marks)).await
    }

    /// Strengthens a replica's lock to match `record`. A lock is never weakened, because it may be
    /// the destination's own.
    pub(super) async fn update_lock(
        &self,
        replica: &Replica,
        record: &ObjectRecord,
        marks: &HeaderMap,
    ) -> Result<(), JobError> {
        let put =
            |name: &'static str, document| self.put_subresource(replica, name, document, marks);
        let lock = &record.attributes.lock;
        if lock.legal_hold && !replica.legal_hold {
            put("legal-hold", hold_document(true)).await?;
        }
        let now_ms = self.store.env.clock.wall_ms();
        let active = |lock: Option<(u64, bool)>| lock.filter(|(until_ms, _)| *until_ms > now_ms);
        let Some(wanted) = active(lock.retain_until) else {
            return Ok(());
        };
        let stored = active(replica.retain_until).unwrap_or_default();
        let (until_ms, compliance) = (wanted.0.max(stored.0), wanted.1 || stored.1);
        // Some stores keep whole seconds.
        if (until_ms / 1000, compliance) != (stored.0 / 1000, stored.1) {
            put("retention", retention_document((until_ms, compliance))).await?;
        }
        Ok(())
    }
}
