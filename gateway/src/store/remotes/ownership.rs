//! The name under which a cluster owns tiers, and the terms of its ownership (PROTOCOLS G).

use enfilade_meta::api::document::{DocumentKey, Documents};
use enfilade_meta::api::root::RootView;
use enfilade_placement::Incarnation;

use super::Remote;

/// The name of a cluster that was not copied, as the owner of a tier; see [`identity`]. A restore
/// changes it, because the restored metadata does not know the copies made after its backup.
pub fn owner_of(root: &RootView) -> String {
    format!("{}/{}", root.cluster, root.incarnation)
}

/// The key of the document that tells a copied cluster from its original. Its body is a random id.
pub fn copy_key() -> DocumentKey {
    DocumentKey::cluster("cluster-copy", "")
}

/// The name of this cluster as the owner of a tier.
pub fn identity(root: &RootView, documents: &Documents) -> String {
    let cluster = owner_of(root);
    match documents.get(&copy_key()) {
        Some(copy) => format!("{cluster}/{}", String::from_utf8_lossy(&copy.body)),
        None => cluster,
    }
}

impl Remote {
    /// Whether the document names this cluster as the owner. A write also checks the marker.
    pub fn is_owned(&self, root: &RootView, documents: &Documents) -> bool {
        self.owner == identity(root, documents)
    }

    /// Begins a term of ownership with a random id. All copies on the tier count as inherited.
    pub const fn begin_term(&mut self, id: u32) {
        self.term = Some(id);
    }

    /// The random part of a copy's name, with the current term in its last 32 bits.
    pub(crate) fn with_term(&self, random: u128) -> u128 {
        let replace = |term| (random & !u128::from(u32::MAX)) | u128::from(term);
        self.term.map_or(random, replace)
    }

    /// Whether the tier belongs to this cluster as it was before a metadata restore.
    pub(crate) fn predates_restore(&self, root: &RootView) -> bool {
        let rest = self.owner.strip_prefix(&format!("{}/", root.cluster));
        let owner = rest.and_then(|rest| rest.split('/').next()?.parse::<Incarnation>().ok());
        owner.is_some_and(|owner| owner < root.incarnation)
    }
}
