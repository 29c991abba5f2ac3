//! One key of a destination bucket.

use enfilade_cluster::api::extension::ReplicaOrigin;
use enfilade_cluster::api::record::ObjectRecord;
use enfilade_cluster::api::residency::RemoteId;
use enfilade_remote::RemoteError;
use enfilade_remote::s3::S3Client;
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, HeaderValue};
use s3s::S3Result;

use super::origin;
use crate::jobs::JobError;
use crate::s3::document::iso8601;
use crate::s3::lock::mode_name;
use crate::s3::tagging::{self, Tags};
use crate::s3::{Backend, Document};

/// Parts of the errors with a status from 300 to 400 that do not concern the object.
const TRANSIENT: [&str; 7] = [
    "301 Moved",
    "307 Temporary",
    "AuthorizationHeaderMalformed",
    "BadDigest",
    "ExpiredToken",
    "IncompleteBody",
    "InvalidToken",
];

/// Whether a refusal is one of [`TRANSIENT`]. The key, which precedes the status in the text, is
/// ignored: otherwise the name of one object could hold up the queue for good.
fn is_transient(text: &str) -> bool {
    let is_status = |word: &str| word.len() == 3 && word.parse::<u16>().is_ok();
    let mut tails = text.rmatch_indices(": ").map(|(at, _)| &text[at + 2..]);
    let response = tails.find(|tail| tail.split(' ').next().is_some_and(is_status));
    response.is_some_and(|response| TRANSIENT.iter().any(|one| response.contains(one)))
}

/// An object version at the destination.
#[derive(Clone)]
pub(super) struct Replica {
    /// Its id at the destination.
    pub(super) version: Option<String>,
    /// `None` if replication did not write it.
    pub(super) origin: Option<ReplicaOrigin>,
    pub(super) len: Option<u64>,
    retain_until: Option<(u64, bool)>,
    legal_hold: bool,
}

impl Replica {
    fn of(headers: &HeaderMap) -> Self {
        let text = |name: &str| headers.get(name)?.to_str().ok();
        let until_ms = text("x-amz-object-lock-retain-until-date").and_then(iso8601::parse);
        let compliance = text("x-amz-object-lock-mode") == Some("COMPLIANCE");
        Self {
            version: text("x-amz-version-id").map(str::to_owned),
            origin: origin::of_response(headers),
            len: text(CONTENT_LENGTH.as_str()).and_then(|len| len.parse().ok()),
            retain_until: until_ms.map(|until_ms| (until_ms, compliance)),
            legal_hold: text("x-amz-object-lock-legal-hold") == Some("ON"),
        }
    }
}

pub(super) struct Destination<'a> {
    backend: &'a Backend,
    remote: RemoteId,
    pub(super) client: S3Client,
    key: &'a str,
    /// The object versions when they were first needed. A delivery looks for a version only before
    /// it writes that version.
    versions: Option<Vec<Replica>>,
}

impl<'a> Destination<'a> {
    pub(super) const fn new(
        backend: &'a Backend,
        remote: RemoteId,
        client: S3Client,
        key: &'a str,
    ) -> Self {
        Self {
            backend,
            remote,
            client,
            key,
            versions: None,
        }
    }

    /// Records the destination's health. Only a refusal of this very object is final; after any
    /// other error the message stays in the queue.
    pub(super) fn checked<T>(&self, result: Result<T, RemoteError>) -> Result<T, JobError> {
        let remotes = &self.backend.remotes;
        match result {
            Ok(value) => {
                remotes.report(self.remote, Ok(()));
                Ok(value)
            }
            Err(RemoteError::Rejected(text)) if !is_transient(&text) => Err(JobError::Failed(text)),
            Err(RemoteError::Changed(text)) => Err(JobError::Retry(text)),
            Err(error) => {
                remotes.report(self.remote, Err(&error.to_string()));
                Err(error.into())
            }
        }
    }

    /// A version, or the current object.
    pub(super) async fn head(&self, version: Option<&str>) -> Result<Option<Replica>, JobError> {
        match self.client.head(self.key, version).await {
            Err(RemoteError::NotFound(_)) => Ok(None),
            result => Ok(Some(Replica::of(&self.checked(result)?))),
        }
    }

    pub(super) async fn keeps_versions(&self) -> Result<bool, JobError> {
        self.checked(self.client.is_versioned().await)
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
                for entry in listed.into_iter().filter(|entry| !entry.marker) {
                    let found = self.head(entry.version.as_deref()).await?;
                    let version = entry.version;
                    versions.extend(found.map(|found| Replica { version, ..found }));
                }
            } else {
                versions.extend(self.head(None).await?);
            }
            self.versions = Some(versions);
        }
        let all = self.versions.iter().flatten();
        let found = all.filter(|replica| replica.origin.as_ref().is_some_and(&matches));
        Ok(found.cloned().collect())
    }

    /// The id of the current version, if that is a delete marker.
    pub(super) async fn current_marker(&self) -> Result<Option<String>, JobError> {
        if !self.keeps_versions().await? {
            return Ok(None);
        }
        let listed = self.checked(self.client.versions_of(self.key).await)?;
        let marker = listed.into_iter().find(|one| one.latest && one.marker);
        Ok(marker.and_then(|marker| marker.version))
    }

    /// Deletes a version or the key.
    pub(super) async fn delete(
        &self,
        version: Option<&str>,
        marks: HeaderMap,
    ) -> Result<(), JobError> {
        match self.client.delete(self.key, version, marks).await {
            Err(RemoteError::NotFound(_)) => Ok(()),
            // A locked version must not hold up the queue until its retention ends.
            Err(RemoteError::Denied(text)) if version.is_some() => Err(JobError::Failed(text)),
            result => self.checked(result).map(drop),
        }
    }

    /// Gives a replica the tags of `record`, and strengthens its lock to match. A lock is never
    /// weakened, because it may be the destination's own.
    pub(super) async fn update(
        &self,
        replica: &Replica,
        record: &ObjectRecord,
        marks: &HeaderMap,
    ) -> Result<(), JobError> {
        let put = async |name, document: S3Result<Document>| {
            let xml = document.map_err(|error| JobError::Failed(error.to_string()))?;
            let xml = String::from_utf8_lossy(&xml.0).into_owned();
            let (version, marks) = (replica.version.as_deref(), marks.clone());
            let sent = (self.client).put_subresource(self.key, version, name, xml, marks);
            self.checked(sent.await)
        };
        let (tags, lock) = (&record.attributes.tags, &record.attributes.lock);
        let stored = match self.client.tags(self.key, replica.version.as_deref()).await {
            // Some stores do not implement tags.
            Err(RemoteError::Rejected(_)) if tags.is_empty() => Vec::new(),
            result => self.checked(result)?,
        };
        if stored.into_iter().collect::<Tags>() != *tags {
            put("tagging", tagging::to_document(tags)).await?;
        }
        if lock.legal_hold && !replica.legal_hold {
            let document = Document::new("LegalHold", |xml| xml.content("Status", "ON"));
            put("legal-hold", document).await?;
        }
        let now_ms = self.backend.env.clock.wall_ms();
        let active = |lock: Option<(u64, bool)>| lock.filter(|(until_ms, _)| *until_ms > now_ms);
        let Some(wanted) = active(lock.retain_until) else {
            return Ok(());
        };
        let stored = active(replica.retain_until).unwrap_or_default();
        let (until_ms, compliance) = (wanted.0.max(stored.0), wanted.1 || stored.1);
        // Some stores keep whole seconds.
        if (until_ms / 1000, compliance) != (stored.0 / 1000, stored.1) {
            let document = Document::new("Retention", |xml| {
                xml.content("Mode", mode_name(compliance))?;
                xml.content("RetainUntilDate", &iso8601::format(until_ms))
            });
            put("retention", document).await?;
        }
        Ok(())
    }
}

/// The headers that tell another Enfilade cluster that a request is replication.
pub(super) fn marks(origin: &ReplicaOrigin, reorders: bool) -> HeaderMap {
    let mut headers = HeaderMap::new();
    if let Some(value) = origin::to_header(origin) {
        headers.insert(origin::HEADER, value);
    }
    if reorders {
        headers.insert(origin::REORDER, HeaderValue::from_static("true"));
    }
    headers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_response_makes_a_refusal_transient() {
        for (key, response, expected) in [
            ("a", "400 Bad Request: ExpiredToken (It expired)", true),
            ("a", "301 Moved Permanently: use another region", true),
            ("BadDigest", "400 Bad Request", false),
            ("a: 301 Moved", "400 Bad Request: InvalidTag (No)", false),
            ("BadDigest", "the request is invalid", false),
        ] {
            let text = format!("cannot PUT s3://bucket/{key}: {response}");
            assert_eq!(is_transient(&text), expected, "{text}");
        }
    }
}
