//! The registry of remotes: the tiers, buckets and webhooks that administrators have added.
//!
//! Each remote is a cluster document. Versions and queues refer to it by id, and bucket
//! configurations by name, so bucket owners never choose an address or see credentials.

mod clients;
mod metrics;
mod ownership;
mod progress;
mod tally;
#[cfg(test)]
mod tests;
mod webhook_url;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use enfilade_crypto::Keyring;
use enfilade_meta::api::document::Unreadable;
use enfilade_meta::api::document::from_json;
use enfilade_meta::api::document::{DocumentKey, Documents};
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::work::{RemoteUsage, WorkStatus};
use enfilade_meta::typed_document;
use enfilade_remote::s3::S3Client;
use enfilade_remote::{Credentials, Endpoint, Location, Meter, Options, RemoteError, TierStore};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub use self::clients::{OWNER_LEASE, Remotes};
pub use self::ownership::{copy_key, identity, owner_of};
pub use self::progress::{LATER_STATE, Progress};
pub(crate) use self::tally::Tally;
pub use self::webhook_url::abridged;

/// The kind of a remote's document. The document has the remote's name.
pub const DOCUMENT: &str = "remote";

/// The default time for which a tier keeps deleted copies. It exceeds the longest read (24 hours)
/// and the age of the oldest scheduled metadata backup (3 hours by default).
pub const KEEP_DELETED_DEFAULT: Duration = Duration::from_secs(48 * 3600);

/// The use of a remote. A `bucket` is the target of replication or the source of an import.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum RemoteKind {
    Tier,
    Bucket,
    Webhook,
}

impl fmt::Display for RemoteKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tier => "tier",
            Self::Bucket => "bucket",
            Self::Webhook => "webhook",
        })
    }
}

/// Something that a provider charges for: requests by the thousand, and bytes by the GiB.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Price {
    /// PUT and POST requests, and listings.
    Write,
    /// GET and HEAD requests.
    Read,
    /// Requests to restore an archived object.
    Restore,
    /// Bytes sent to the provider.
    Upload,
    /// Bytes that leave the provider's network.
    Download,
    /// Bytes read from the storage class.
    Retrieval,
    /// Bytes stored for 30 days.
    Storage,
    /// Bytes of restored copies, kept online for 30 days.
    Restored,
}

/// Credentials as they are stored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum StoredCredentials {
    #[default]
    None,
    Ambient,
    /// JSON, sealed by the keyring, in hexadecimal.
    Sealed(String),
}

/// A registered remote.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remote {
    /// The id, which is random and never reused.
    pub id: RemoteId,
    /// The name. A tier's name is also its storage class.
    pub name: String,
    /// Its use.
    pub kind: RemoteKind,
    /// Its address.
    pub endpoint: Endpoint,
    /// The time for which a tier keeps a copy that no version refers to.
    pub keep_deleted_ms: u64,
    /// The last known owner in a tier's marker; see [`identity`].
    pub owner: String,
    /// Set during removal. No new copy or reference may then be made.
    pub removing: bool,
    /// The identity in a tier's marker.
    pub marker: u64,
    credentials: StoredCredentials,
    /// The term of ownership. There is none if the cluster has owned the tier from its beginning.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    term: Option<u32>,
    /// Its further settings.
    #[serde(default, skip_serializing_if = "is_default")]
    pub options: Options,
    /// The prices of a tier, in billionths of any currency.
    #[serde(default, skip_serializing_if = "is_default")]
    pub prices: BTreeMap<Price, u64>,
    /// The whole URL of a webhook whose `endpoint` is abridged, sealed and in hexadecimal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sealed_url: Option<String>,
}

typed_document!(Remote, DOCUMENT, from_json);

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Remote {
    /// A remote without credentials, marker or owner.
    pub fn new(id: RemoteId, name: &str, kind: RemoteKind, endpoint: Endpoint) -> Self {
        Self {
            id,
            name: name.to_owned(),
            kind,
            endpoint,
            keep_deleted_ms: KEEP_DELETED_DEFAULT.as_secs() * 1000,
            owner: String::new(),
            removing: false,
            marker: 0,
            credentials: StoredCredentials::None,
            term: None,
            options: Options::default(),
            prices: BTreeMap::new(),
            sealed_url: None,
        }
    }

    /// A folder tier of `owner`, with a new marker.
    #[cfg(any(test, feature = "test-util"))]
    pub async fn folder(
        id: RemoteId,
        name: &str,
        path: impl AsRef<std::path::Path>,
        owner: impl Into<String>,
    ) -> Self {
        let location = enfilade_remote::Location::Folder(path.as_ref().to_owned());
        let mut remote = Self::new(id, name, RemoteKind::Tier, location.into());
        (remote.marker, remote.owner) = (id.0, owner.into());
        let marker = enfilade_remote::Marker {
            tier: remote.marker,
            owner: remote.owner.clone(),
        };
        let store = remote.open_tier(&Keyring::default());
        let store = store.expect("the test's path is absolute");
        let written = store.set_marker(&marker).await;
        written.expect("the test's folder is writable");
        remote
    }

    /// A warning for whoever lets data migrate to this tier, if it is an archive.
    pub fn offline_warning(&self) -> Option<String> {
        self.archives().then(|| {
            format!(
                "tier {} is an archive: data that has no other copy goes offline, and reads fail \
                 until a restore, which takes hours and is billed",
                self.name
            )
        })
    }

    /// The key of its document.
    pub fn key(&self) -> DocumentKey {
        DocumentKey::cluster(DOCUMENT, &self.name)
    }

    /// The body of its document.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a location is parsed from UTF-8 text")
    }

    /// Stores the credentials, with secrets sealed for this remote alone.
    pub fn set_credentials(
        &mut self,
        keyring: &Keyring,
        credentials: &Credentials,
    ) -> Result<(), RemoteError> {
        self.credentials = match credentials {
            Credentials::None => StoredCredentials::None,
            Credentials::Ambient => StoredCredentials::Ambient,
            Credentials::Keys { .. } | Credentials::Secret(_) => {
                let json = serde_json::to_vec(credentials).expect("strings serialize");
                let sealed = keyring.seal(&self.context(), &json).map_err(|error| {
                    RemoteError::Unavailable(format!("cannot store the credentials: {error}"))
                })?;
                StoredCredentials::Sealed(hex::encode(sealed))
            }
        };
        Ok(())
    }

    /// Decrypts the credentials.
    pub fn credentials(&self, keyring: &Keyring) -> Result<Credentials, RemoteError> {
        let sealed = match &self.credentials {
            StoredCredentials::None => return Ok(Credentials::None),
            StoredCredentials::Ambient => return Ok(Credentials::Ambient),
            StoredCredentials::Sealed(sealed) => hex::decode(sealed).unwrap_or_default(),
        };
        let json = keyring.open(&self.context(), &sealed);
        let credentials = json.map_err(|error| error.to_string()).and_then(|json| {
            serde_json::from_slice(&json).map_err(|_| "their format is unknown".to_owned())
        });
        credentials.map_err(|cause| {
            let name = &self.name;
            RemoteError::Unavailable(format!("cannot read the credentials of {name}: {cause}"))
        })
    }

    /// The source of its credentials: `none`, `ambient` or `stored`.
    pub fn credential_source(&self) -> &'static str {
        match self.credentials {
            StoredCredentials::None => "none",
            StoredCredentials::Ambient => "ambient",
            StoredCredentials::Sealed(_) => "stored",
        }
    }

    /// Creates a client for a tier that expects its marker.
    pub fn open_tier(&self, keyring: &Keyring) -> Result<TierStore, RemoteError> {
        self.metered_tier(keyring, Meter::default())
    }

    fn metered_tier(&self, keyring: &Keyring, meter: Meter) -> Result<TierStore, RemoteError> {
        let credentials = self.credentials(keyring)?;
        let tier = TierStore::open_with(&self.endpoint, &credentials, &self.options, meter)?;
        Ok(tier.expecting(self.marker))
    }

    /// Creates a client for a bucket.
    pub fn open_bucket(&self, keyring: &Keyring) -> Result<S3Client, RemoteError> {
        let (credentials, meter) = (self.credentials(keyring)?, Meter::default());
        S3Client::open_with(&self.endpoint, &credentials, &self.options, meter)
    }

    /// Creates a client for a tier whose marker may be missing.
    pub fn open_unmarked(&self, keyring: &Keyring) -> Result<TierStore, RemoteError> {
        let (credentials, meter) = (self.credentials(keyring)?, Meter::default());
        TierStore::open_with(&self.endpoint, &credentials, &self.options, meter)
    }

    /// Whether it is a tier in an object store.
    pub fn is_cloud(&self) -> bool {
        self.kind == RemoteKind::Tier && !matches!(self.endpoint.location, Location::Folder(_))
    }

    /// Whether it keeps its data in an offline class.
    pub fn archives(&self) -> bool {
        self.options.is_offline(&self.endpoint.location)
    }

    fn context(&self) -> Vec<u8> {
        format!("remote/{}", self.id).into_bytes()
    }
}

/// All readable remotes, by name. A missing one was removed only if [`check_all`] passes.
pub fn all(documents: &Documents) -> Vec<Remote> {
    let stored = documents.list();
    stored.filter_map(|(_, read)| read.ok()).collect()
}

/// Checks that every remote is readable.
pub fn check_all(documents: &Documents) -> Result<(), Unreadable> {
    let mut stored = documents.list::<Remote>();
    stored.try_for_each(|(_, read)| read.map(drop))
}

/// Looks up a remote by its exact name.
pub fn by_name(documents: &Documents, name: &str) -> Result<Option<Remote>, Unreadable> {
    documents.read(name)
}

/// Looks up a remote by its id.
pub fn by_id(documents: &Documents, id: RemoteId) -> Option<Remote> {
    all(documents).into_iter().find(|remote| remote.id == id)
}

/// Sums the counters of all partitions.
pub fn usage(partitions: &[WorkStatus]) -> BTreeMap<RemoteId, RemoteUsage> {
    let mut sums = BTreeMap::<RemoteId, RemoteUsage>::new();
    for (id, usage) in partitions.iter().flat_map(|status| &status.remotes) {
        *sums.entry(*id).or_default() += *usage;
    }
    sums
}
