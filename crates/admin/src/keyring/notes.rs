//! The exports and abandonments of master keys. They are kept apart from the manifest, which
//! earlier releases write again without the fields that they do not know.

use std::collections::BTreeSet;

use anyhow::Result;
use enfilade_crypto::KeyId;
use enfilade_meta::api::document::TypedDocument as _;
use enfilade_meta::api::document::from_json;
use enfilade_meta::api::document::{DocumentKey, Documents};
use enfilade_meta::typed_document;
use serde::{Deserialize, Serialize};

/// The document `("keyring-notes", "")`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Notes {
    /// Keys that are known to have a copy outside the cluster.
    pub(super) exported: BTreeSet<KeyId>,
    /// Lost keys that an operator has given up.
    pub(super) abandoned: BTreeSet<KeyId>,
}

typed_document!(Notes, "keyring-notes", from_json);

impl Notes {
    pub(super) fn key() -> DocumentKey {
        DocumentKey::cluster(Self::KIND, "")
    }

    /// Returns the notes and their revision, which is 0 if there are none.
    pub(super) fn read(documents: &Documents) -> Result<(Self, u64)> {
        let stored = documents.read("")?;
        Ok((
            stored.unwrap_or_default(),
            documents.revision_of(&Self::key()),
        ))
    }
}
