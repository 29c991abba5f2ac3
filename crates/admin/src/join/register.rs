//! The join tokens that are valid, and their uses.

use std::collections::BTreeMap;

use enfilade_meta::api::document::from_json;
use enfilade_meta::api::document::{DocumentEdit, DocumentKey, Documents};
use enfilade_meta::typed_document;
use serde::{Deserialize, Serialize};

/// The kind of an [`Entry`]'s document, which has its token's id. Revocation deletes it.
const KIND: &str = "join-token";

/// The most uses of a token, which bounds its document.
pub(crate) const USES_MAX: u32 = 1000;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Entry {
    pub(crate) expires_ms: u64,
    pub(crate) uses_max: u32,
    /// The address of each host that has used it, by a digest of that address and its own name.
    pub(crate) hosts: BTreeMap<String, String>,
}

typed_document!(Entry, KIND, from_json);

pub(crate) fn key(id: &str) -> DocumentKey {
    DocumentKey::cluster(KIND, id)
}

/// The entries by id, including those that have expired. An unreadable one admits nobody.
pub(crate) fn all(documents: &Documents) -> impl Iterator<Item = (&str, Entry)> {
    let stored = documents.list();
    stored.filter_map(|(id, read)| Some((id, read.ok()?)))
}

impl Entry {
    pub(crate) fn edit(&self, id: &str) -> DocumentEdit {
        let body = serde_json::to_vec(self).expect("an entry has only strings and numbers");
        DocumentEdit::put(key(id), body)
    }
}
