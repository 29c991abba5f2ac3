//! Manifests and bucket descriptions, from which the objects on a tier can be recovered.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use enfilade_meta::api::command::Versioning;
use enfilade_meta::api::document::{DocumentKey, Documents, OBJECT_LOCK};
use enfilade_meta::api::extension::Extensions;
use enfilade_meta::api::record::{Attributes, Checksum, Content, ObjectRecord, VersionKind};
use enfilade_meta::api::residency::{CopyState, RemoteCopy, RemoteId, Residency};
use enfilade_meta::api::root::{Bucket, EtagKind};
use enfilade_placement::{BucketId, ClusterId, Stamp};
use enfilade_remote::{RemoteError, TierStore};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::path::types::TierError;
use crate::store::tier::format::{Component, crc64};
use crate::store::tier::pack::{self, Part};

/// The folder of the bucket descriptions.
pub(crate) const BUCKETS: &str = "buckets/";

/// The kinds of bucket documents that a description holds. Documents that grant access, delete
/// data or name remotes are left to the operator of the recovered cluster. The last two restrict
/// the ACLs in manifests.
const DESCRIBED: [&str; 6] = [
    OBJECT_LOCK,
    "encryption",
    "tagging",
    "cors",
    "ownership",
    "public-access-block",
];

/// The longest JSON object: the SHA-256 checksums of 10,000 parts take 1.6 MB.
const LEN_MAX: usize = 4 << 20;

/// The text around the checksum and the body of a JSON object, in format version 1.
const ENVELOPE: [&str; 3] = ["{\"format\":1,\"crc64\":\"", "\",\"body\":", "}\n"];

/// The metadata of the version that a copy belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    /// The name of the copy.
    pub(crate) name: String,
    /// The name of the bucket's description.
    pub(crate) bucket: String,
    pub(crate) key: String,
    pub(crate) stamp: Stamp,
    pub(crate) null_version: bool,
    /// Whether the version is the newest of its key.
    pub(crate) current: bool,
    pub(crate) len: u64,
    pub(crate) etag: String,
    pub(crate) modified_ms: u64,
    pub(crate) attributes: Attributes,
    pub(crate) checksum: Option<Checksum>,
    pub(crate) parts: Vec<u64>,
    pub(crate) extensions: Extensions,
}

impl Manifest {
    /// The manifest of the copy `name`. `bucket` is a [`BucketDescription::name_of`].
    pub(crate) fn of(
        bucket: String,
        key: &str,
        record: &ObjectRecord,
        current: bool,
        name: &str,
    ) -> Self {
        // Extracted fields are derived, and would reveal the content of an encrypted copy.
        let mut extensions = record.extensions().clone();
        extensions.set_extracted(None);
        Self {
            name: name.to_owned(),
            bucket,
            key: key.to_owned(),
            stamp: record.stamp,
            null_version: record.null_version,
            current,
            len: record.len,
            etag: record.etag.clone(),
            modified_ms: record.modified_ms,
            attributes: record.attributes.clone(),
            checksum: record.checksum.clone(),
            parts: record.parts.clone(),
            extensions,
        }
    }

    /// The version as migrated to `remote`, with this copy as its only one.
    pub(crate) fn to_record(&self, remote: RemoteId) -> ObjectRecord {
        let residency = Residency {
            copies: vec![RemoteCopy {
                remote,
                name: self.name.clone(),
                state: CopyState::Verified,
                since_ms: self.modified_ms,
            }],
            class: Some(remote),
            ..Residency::default()
        };
        let record = ObjectRecord {
            stamp: self.stamp,
            kind: VersionKind::Object,
            null_version: self.null_version,
            len: self.len,
            etag: self.etag.clone(),
            modified_ms: self.modified_ms,
            attributes: self.attributes.clone(),
            checksum: self.checksum.clone(),
            parts: self.parts.clone(),
            content: Content::Remote,
        };
        record.into_remote(self.extensions.clone(), residency)
    }

    /// Reads the manifest of the copy `name`.
    ///
    /// # Errors
    /// `Damaged` if it is missing, invalid, or belongs to another copy.
    pub(crate) async fn read(tier_store: &TierStore, name: &str) -> Result<Self, TierError> {
        Self::read_from(tier_store, name, pack::member(name)).await
    }

    /// Like [`Self::read`], for a manifest that is known to be an object of its own.
    pub(super) async fn read_own(tier_store: &TierStore, name: &str) -> Result<Self, TierError> {
        Self::read_from(tier_store, name, None).await
    }

    async fn read_from(
        tier_store: &TierStore,
        name: &str,
        member: Option<(&str, u8)>,
    ) -> Result<Self, TierError> {
        let object = Component::Manifest.object(name);
        let bytes = match (tier_store.get_bytes(&object, LEN_MAX).await, member) {
            (Err(RemoteError::NotFound(_)), Some((pack, slot))) => {
                Part::Index.read(tier_store, pack, slot).await
            }
            (bytes, _) => bytes.map_err(TierError::from),
        };
        let manifest: Self = parse(&object, bytes)?;
        match manifest.name == name {
            true => Ok(manifest),
            false => Err(TierError::Damaged(format!(
                "{object} describes another copy"
            ))),
        }
    }

    /// Writes and verifies the manifest.
    pub(crate) async fn write(&self, tier_store: &TierStore) -> Result<(), TierError> {
        write(tier_store, &Component::Manifest.object(&self.name), self).await
    }
}

/// The settings with which a bucket is created again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BucketDescription {
    pub(crate) name: String,
    pub(crate) owner: String,
    pub(crate) created_ms: u64,
    pub(crate) versioning: Versioning,
    pub(crate) etag: EtagKind,
    /// The bodies of its documents in base64, by kind.
    documents: BTreeMap<String, String>,
}

impl BucketDescription {
    pub(crate) fn of(bucket: &Bucket, documents: &Documents) -> Self {
        let document = |kind: &&str| {
            let document = documents.get(&DocumentKey::bucket(bucket.id, kind))?;
            Some(((*kind).to_owned(), STANDARD.encode(&document.body)))
        };
        Self {
            name: bucket.name.clone(),
            owner: bucket.owner.clone(),
            created_ms: bucket.created_ms,
            versioning: bucket.pending.unwrap_or(bucket.versioning),
            etag: bucket.etag,
            documents: DESCRIBED.iter().filter_map(document).collect(),
        }
    }

    /// Default settings, for a bucket whose description is lost. The root account owns it.
    pub(super) fn substitute(name: String) -> Self {
        Self {
            name,
            owner: String::new(),
            created_ms: 0,
            versioning: Versioning::Off,
            etag: EtagKind::default(),
            documents: BTreeMap::new(),
        }
    }

    /// The name by which manifests refer to the description of a bucket.
    pub(crate) fn name_of(cluster: ClusterId, bucket: BucketId) -> String {
        format!("{cluster}-{bucket}")
    }

    /// The object that holds the description `name`.
    pub(crate) fn object(name: &str) -> String {
        format!("{BUCKETS}{name}.json")
    }

    /// The bucket's documents, by kind. Kinds that a description never holds are left out.
    pub(crate) fn documents(&self) -> Vec<(&'static str, Bytes)> {
        let document = |kind: &'static str| {
            let body = STANDARD.decode(self.documents.get(kind)?).ok()?;
            Some((kind, Bytes::from(body)))
        };
        DESCRIBED.into_iter().filter_map(document).collect()
    }

    /// Reads the description `name`.
    ///
    /// # Errors
    /// `Damaged` if it is missing or invalid.
    pub(crate) async fn read(tier_store: &TierStore, name: &str) -> Result<Self, TierError> {
        let object = Self::object(name);
        let bytes = tier_store.get_bytes(&object, LEN_MAX).await;
        parse(&object, bytes.map_err(TierError::from))
    }

    /// Writes and verifies the description.
    pub(super) async fn write(&self, tier_store: &TierStore, name: &str) -> Result<(), TierError> {
        write(tier_store, &Self::object(name), self).await
    }
}

fn parse<T: DeserializeOwned>(
    object: &str,
    read: Result<Bytes, TierError>,
) -> Result<T, TierError> {
    match read {
        Ok(bytes) => decode(&bytes).map_err(|it| TierError::Damaged(format!("{object} {it}"))),
        // No restore of a version would bring it back.
        Err(TierError::Offline(_)) => Err(TierError::Damaged(format!(
            "{object} is archived; change the provider's lifecycle rule"
        ))),
        Err(error) => Err(error),
    }
}

/// A failed write says nothing about the copies that exist.
async fn write(
    tier_store: &TierStore,
    object: &str,
    body: &(impl Serialize + Sync),
) -> Result<(), TierError> {
    let written = tier_store.write(object, encode(body)).await;
    written.map_err(|error| TierError::Unavailable(error.to_string()))
}

pub(super) fn encode(body: &impl Serialize) -> Bytes {
    let body = serde_json::to_string(body).expect("all map keys are strings");
    let ([start, middle, end], crc) = (ENVELOPE, crc64(&[body.as_bytes()]));
    format!("{start}{crc:016x}{middle}{body}{end}").into()
}

/// The error completes a sentence that starts with the object's name.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let [start, middle, end] = ENVELOPE.map(str::as_bytes);
    let split = || {
        let (crc, rest) = bytes.strip_prefix(start)?.split_at_checked(16)?;
        Some((crc, rest.strip_prefix(middle)?.strip_suffix(end)?))
    };
    let (crc, body) = split().ok_or("is corrupt, or was written by a newer release")?;
    if format!("{:016x}", crc64(&[body])).as_bytes() != crc {
        tracing::trace!(target: "guard", "a tier manifest fails its checksum");
        return Err("does not match its checksum".to_owned());
    }
    serde_json::from_slice(body).map_err(|error| format!("cannot be parsed: {error}"))
}
