//! Chooses the master key that seals the backup tier. It must be one that outlives the cluster.

use std::sync::LazyLock;

use anyhow::{Context as _, Result};
use enfilade_crypto::{DataKey, KeyId};
use enfilade_meta::api::document::{DocumentEdit, DocumentKey, Documents};
use enfilade_meta::backup::changes::SEALED;

use crate::Services;

/// The kind of the empty document that has the tier sealed although no key was exported.
const KIND: &str = "backup-tier-sealed";

/// The bytes that sealing adds to a piece.
static OVERHEAD: LazyLock<u64> =
    LazyLock::new(|| DataKey::from_bytes([0; 32]).seal(&[], &[]).len() as u64);

pub(super) fn from_now_on() -> DocumentEdit {
    DocumentEdit::put(DocumentKey::cluster(KIND, ""), String::new())
}

/// Whether the tier is sealed with or without an export.
fn is_sealed(documents: &Documents) -> bool {
    documents.get(&DocumentKey::cluster(KIND, "")).is_some()
}

/// Whether the backup tier cannot be opened once the cluster's keyring is lost.
pub fn is_unrecoverable(documents: &Documents, exported: Option<KeyId>) -> bool {
    super::tier(documents).is_some() && is_sealed(documents) && exported.is_none()
}

/// The newest exported key. Without one, a tier from before level 4 stays in plaintext.
pub(super) fn key(services: &Services, documents: &Documents) -> Result<Option<DataKey>> {
    let id = match services.exported_key {
        Some(exported) => exported,
        None if is_sealed(documents) => services
            .keyring
            .active()
            .context("no master key is active")?,
        None => return Ok(None),
    };
    let key = services
        .keyring
        .keys()
        .into_iter()
        .find(|key| key.id() == id);
    let missing = || format!("this node lacks master key {id}; see `enfilade keyring status`");
    key.with_context(missing).map(Some)
}

/// The name under which a file is uploaded.
pub(super) fn stored_name(key: Option<&DataKey>, name: &str) -> String {
    key.map_or_else(
        || name.to_owned(),
        |key| format!("{SEALED}{}/{name}", key.id()),
    )
}

/// The reverse of [`stored_name`], for any key.
pub(super) fn plain_name(stored: &str) -> &str {
    let sealed = stored
        .strip_prefix(SEALED)
        .and_then(|rest| rest.split_once('/'));
    sealed.map_or(stored, |(_, name)| name)
}

/// The bytes of the file that a piece of this length holds.
pub(super) fn plain_len(stored: &str, len: u64) -> u64 {
    match stored.starts_with(SEALED) {
        true => len.saturating_sub(*OVERHEAD),
        false => len,
    }
}
