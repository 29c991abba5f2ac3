//! The NAS volumes of a bucket: what only the attached one may do, the changes that all follow, and
//! where the attached one's catalogs belong.

use std::collections::BTreeSet;

use bytes::Bytes;
use enfilade_meta::api::document::TypedDocument;
use enfilade_meta::api::document::Unreadable;
use enfilade_meta::api::document::{DocumentEdit, DocumentKey, Documents, NAS_ATTACHMENT};
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::root::Bucket;
use enfilade_meta::api::work::{Message, Queue};
use enfilade_placement::BucketId;
use serde::{Deserialize, Serialize};

use super::rules::tiering::Policy;
use super::{Change, Origin, Store, StoreError, StoreResult, Write};

/// The prefix of the keys of a volume's marker and catalogs.
const RESERVED: &str = ".enfilade/";

/// The prefixes of what a volume needs for a restore. Other reserved keys hold files.
const NAMESPACE: [&str; 2] = [".enfilade/catalog/", ".enfilade/volume"];

/// A volume that shows the objects of a bucket as files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    /// Its id, which also names its [`Queue::Changes`].
    pub id: u64,
    /// Each restore of the volume raises it.
    pub epoch: u32,
    /// The ARN of its user.
    pub principal: String,
    /// Whether it stores its files in the bucket. At most one volume of a bucket does.
    pub attached: bool,
}

/// The volumes of a bucket, stored as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volumes(pub Vec<Volume>);

impl TypedDocument for Volumes {
    const KIND: &'static str = "nas-volumes";

    fn parse(body: &[u8]) -> Result<Self, String> {
        serde_json::from_slice(body).map_err(|error| error.to_string())
    }
}

impl Volumes {
    /// The volumes of a bucket, and the revision of their document.
    ///
    /// # Errors
    /// When the document does not parse.
    pub fn of(documents: &Documents, bucket: BucketId) -> Result<(Self, u64), Unreadable> {
        let revision = documents.revision_of(&DocumentKey::bucket(bucket, Self::KIND));
        Ok((documents.read_of(bucket)?.unwrap_or_default(), revision))
    }

    /// The edits that store the volumes, if their document still has `revision`.
    pub fn edits(&self, bucket: BucketId, revision: u64) -> Vec<DocumentEdit> {
        let edit = |kind, body| DocumentEdit {
            key: DocumentKey::bucket(bucket, kind),
            expected: None,
            body,
        };
        let json = serde_json::to_vec(self).expect("volumes have only text, flags and numbers");
        let is_attached = self.0.iter().any(|volume| volume.attached);
        vec![
            edit(Self::KIND, (!self.0.is_empty()).then(|| json.into())).expecting(revision),
            edit(NAS_ATTACHMENT, is_attached.then(Bytes::new)),
        ]
    }
}

pub(crate) fn is_attached(documents: &Documents, bucket: BucketId) -> bool {
    (documents.get(&DocumentKey::bucket(bucket, NAS_ATTACHMENT))).is_some()
}

/// Whether a key is that of a volume's marker, or of a part of a catalog.
pub(crate) fn is_namespace(key: &str) -> bool {
    NAMESPACE.iter().any(|prefix| key.starts_with(prefix))
}

/// The tiers that hold data of a bucket's attached volume, stored as JSON from level 4.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DataTiers(pub(crate) BTreeSet<RemoteId>);

impl TypedDocument for DataTiers {
    const KIND: &'static str = "nas-tiers";

    fn parse(body: &[u8]) -> Result<Self, String> {
        serde_json::from_slice(body).map_err(|error| error.to_string())
    }
}

/// Makes a policy keep the marker and the catalogs local, with a copy on each of `tiers`.
pub(crate) fn protect_namespace(policy: &mut Policy, tiers: &BTreeSet<RemoteId>) {
    for prefix in NAMESPACE {
        let former = policy.rule_for(prefix).map(|rule| rule.copies.clone());
        let copies: BTreeSet<_> = former.iter().flatten().chain(tiers).copied().collect();
        let rule = policy.rules.entry(prefix.to_owned()).or_default();
        rule.copies = copies.into_iter().collect();
        policy.pins.insert(prefix.to_owned());
    }
}

/// Returns a message for each volume that must learn of the write.
///
/// # Errors
/// When the write could take a version from the attached volume, or forge its catalog.
pub(super) fn admit(
    store: &Store,
    bucket: &Bucket,
    write: &Write<'_>,
) -> StoreResult<Vec<Message>> {
    let removes_version = match write.change {
        Change::Created(..) | Change::Adopted(_) => false,
        Change::Deleted { is_named, .. } => is_named,
        Change::Expired(_) => true,
        _ => return Ok(Vec::new()),
    };
    let Some(volumes) = store.config::<Volumes>(bucket)? else {
        return Ok(Vec::new());
    };
    let principal = match write.origin {
        Origin::Client(actor) | Origin::Site(actor) => Some(actor.principal),
        Origin::Cluster => None,
    };
    let others = volumes.0.iter();
    let others = others.filter(|volume| Some(volume.principal.as_str()) != principal);
    if others.clone().any(|volume| volume.attached) {
        // A recovery from a tier follows what the volume itself has done.
        let is_recovery = principal.is_none() && !matches!(write.change, Change::Expired(_));
        if removes_version && !is_recovery {
            return Err(StoreError::Attached(
                "The bucket holds the files of a NAS volume, and only that volume deletes \
                 versions. Delete the file, or run `enfilade nas detach`",
            ));
        }
        if write.key.starts_with(RESERVED) && !is_recovery {
            return Err(StoreError::Attached(
                "The keys under .enfilade/ belong to the bucket's NAS volume. Use another key",
            ));
        }
    }
    let message = |volume: &Volume| Message {
        queue: Queue::Changes(volume.id),
        body: Bytes::new(),
    };
    Ok(others.map(message).collect())
}
