//! The other replicas of the root group, remembered in the state folder.
//!
//! A configuration may list only the node itself under `metadata`. After losing its metadata
//! store, such a node finds the replicas to rebuild from in this file. It is only a hint.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::Result;
use enfilade_cluster::api::root::RootView;
use enfilade_placement::EnclosureId;

use crate::files::{self, Secrecy};

/// Metadata addresses by enclosure.
pub(super) type Replicas = BTreeMap<EnclosureId, String>;

fn path(folder: &Path) -> PathBuf {
    folder.join("replicas.json")
}

/// The remembered replicas; none if the file is missing or damaged.
pub(super) fn read(folder: &Path) -> Replicas {
    let bytes = std::fs::read(path(folder)).unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

/// Remembers the root replicas of a view, other than `own`.
///
/// # Errors
/// When the folder cannot be written.
pub(super) fn update(folder: &Path, view: &RootView, own: EnclosureId) -> Result<()> {
    let others = view.replicas.root.iter().filter(|id| **id != own);
    let others = others.filter_map(|id| view.topology.enclosures.get(id));
    let replicas: Replicas = others.map(|e| (e.id, e.meta_address.clone())).collect();
    if replicas == read(folder) {
        return Ok(());
    }
    files::replace(
        &path(folder),
        &serde_json::to_vec(&replicas)?,
        Secrecy::Public,
    )
}
