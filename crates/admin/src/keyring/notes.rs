//! The exports and abandonments of master keys. They are kept apart from the manifest, which
//! earlier releases write again without the fields that they do not know.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result};
use enfilade_crypto::KeyId;
use enfilade_meta::api::document::{DocumentKey, Documents};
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

impl Notes {
    pub(super) fn key() -> DocumentKey {
        DocumentKey::cluster("keyring-notes", "")
    }

    /// Returns the notes and their revision, which is 0 if there are none.
    pub(super) fn read(documents: &Documents) -> Result<(Self, u64)> {
        let Some(document) = documents.get(&Self::key()) else {
            return Ok((Self::default(), 0));
        };
        let notes = serde_json::from_slice(&document.body);
        let notes = notes.context("cannot decode the notes of the keyring")?;
        Ok((notes, document.revision))
    }
}
