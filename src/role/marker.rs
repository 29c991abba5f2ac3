//! `setup.json`, the record of a set-up in progress. A command writes it to the state folder before
//! any other file, and the node removes it once it has joined.
//!
//! Only while it exists may a command continue with earlier files, adopt formatted drives or
//! bootstrap. A host that has lost its state folder thus never creates empty metadata for drives
//! that hold data.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use enfilade_host::files::{self, Secrecy};
use enfilade_placement::ClusterId;
use serde::{Deserialize, Serialize};

const FILE: &str = "setup.json";

/// The contents of `setup.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Marker {
    pub(crate) cluster: ClusterId,
    /// Whether the command is `cluster create`.
    pub(crate) founder: bool,
    /// The flags of the command. They are only compared.
    pub(crate) flags: String,
    /// The folders that the command found empty, and may have made drives since.
    pub(crate) drives: BTreeSet<PathBuf>,
}

impl Marker {
    pub(crate) fn read(state: &Path) -> Result<Option<Self>> {
        let path = state.join(FILE);
        let marker = files::read_if_there(&path)?.map(|text| serde_json::from_str(&text));
        let marker = marker.transpose();
        marker.with_context(|| format!("{} is malformed", path.display()))
    }

    pub(crate) fn write(&self, state: &Path) -> Result<()> {
        let text = serde_json::to_vec_pretty(self)?;
        files::replace(&state.join(FILE), &text, Secrecy::Public)
    }

    /// Whether `name` is the temporary file of an interrupted [`Marker::write`].
    pub(crate) fn is_temporary(name: &str) -> bool {
        name.starts_with(&format!(".{FILE}."))
    }
}

/// Ends the set-up of the node with this state folder, if one is in progress.
///
/// # Errors
/// When the folder cannot be written.
pub(crate) fn complete(state: &Path) -> Result<()> {
    let path = state.join(FILE);
    let removed = match std::fs::remove_file(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        removed => removed.and_then(|()| files::sync_folder(state)),
    };
    removed.with_context(|| format!("cannot remove {}", path.display()))
}
