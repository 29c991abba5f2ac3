//! The copies of versions on tiers and in adopted buckets: their format, and reads from them.

mod ahead;
pub(crate) mod format;
pub(crate) mod lift;
pub(crate) mod read;
mod seal;
mod source;
pub(crate) mod transfers;

use enfilade_core::api::residency::RemoteId;
use enfilade_remote::RemoteError;

use self::format::CopyName;
use crate::path::types::TierError;
use crate::store::Store;

/// The name of a remote, for messages and as a storage class.
pub(crate) fn name_of(store: &Store, remote: RemoteId) -> String {
    let known = store.remotes.get(remote);
    known.map_or_else(|| remote.to_string(), |remote| remote.name.clone())
}

impl From<RemoteError> for TierError {
    /// A tier reports an object as missing only after it has found its marker.
    fn from(error: RemoteError) -> Self {
        match error {
            RemoteError::NotFound(_) => Self::Damaged(error.to_string()),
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
