//! The copies of versions on tiers and in adopted buckets: their format, and reads from them.

mod ahead;
pub(crate) mod format;
pub(crate) mod lift;
pub(crate) mod pack;
pub(crate) mod patience;
pub(crate) mod read;
mod seal;
pub(crate) mod shared;
mod source;
pub(crate) mod transfers;

use enfilade_meta::api::record::ObjectRecord;
use enfilade_meta::api::residency::RemoteId;
use enfilade_remote::RemoteError;

use self::format::CopyName;
use crate::path::types::TierError;
use crate::store::Store;
use crate::store::remotes::Remote;

/// The name of a remote, for messages and as a storage class.
pub(crate) fn name_of(store: &Store, remote: RemoteId) -> String {
    let known = store.remotes.get(remote);
    known.map_or_else(|| remote.to_string(), |remote| remote.name.clone())
}

/// The storage class that S3 clients see for a version that has migrated to a tier.
pub(crate) fn class_of(store: &Store, tier: RemoteId) -> String {
    let shown = store
        .remotes
        .get(tier)
        .filter(|it| it.archives() && it.options.shows_offline);
    match shown.map(|tier| tier.options.storage_class.as_deref() == Some("DEEP_ARCHIVE")) {
        Some(true) => "DEEP_ARCHIVE".to_owned(),
        Some(false) => "GLACIER".to_owned(),
        None => name_of(store, tier),
    }
}

impl From<RemoteError> for TierError {
    /// A tier reports an object as missing only after it has found its marker.
    fn from(error: RemoteError) -> Self {
        match error {
            RemoteError::NotFound(_) => Self::Damaged(error.to_string()),
            RemoteError::Archived(_) => Self::Offline(error.to_string()),
            _ => Self::Unavailable(error.to_string()),
        }
    }
}

/// Whether this cluster owns the tier, and wrote a copy in its current term. The metadata then has
/// the last word on it. All other copies are *inherited*.
pub(crate) fn is_ours(store: &Store, tier: RemoteId, name: &str) -> bool {
    let (Some(remote), Some(id)) = (store.remotes.get(tier), CopyName::parse(name)) else {
        return false;
    };
    let root = store.view.root();
    (id.cluster, id.incarnation) == (root.cluster, root.incarnation)
        && remote.with_term(id.random) == id.random
        && remote.is_owned(&root, &store.view.documents())
}

/// Whether a new copy of a version is a member of a pack. Many parts would make its manifest too
/// long, and a NAS volume's catalog must stay online.
pub(crate) fn is_packed(tier: &Remote, key: &str, record: &ObjectRecord) -> bool {
    record.stored_len() < pack::PACKED_MAX
        && record.parts.len() <= 100
        && !super::nas::is_namespace(key)
        && tier.is_cloud()
}

/// Whether a version has data only on tiers with an offline class.
pub(crate) fn is_archived(store: &Store, record: &ObjectRecord) -> bool {
    let mut copies = record.residency().copies.iter();
    !record.is_local() && copies.all(|copy| is_archive(store, copy.remote))
}

/// Whether a tier keeps its data in an offline class.
pub(crate) fn is_archive(store: &Store, tier: RemoteId) -> bool {
    store.remotes.get(tier).is_some_and(|tier| tier.archives())
}
