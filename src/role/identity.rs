//! `identity.toml`: the cluster and enclosure that a node's folder belongs to.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use enfilade_host::credentials::Token;
use enfilade_host::files::{self, Secrecy};
use enfilade_host::settings::NodeConfig;
use enfilade_placement::{ClusterId, EnclosureId, Incarnation};
use serde::{Deserialize, Serialize};

use crate::role::incarnation;

/// The persistent identity of an enclosure.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Identity {
    pub(crate) cluster: ClusterId,
    /// `None` until it has joined.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) enclosure: Option<EnclosureId>,
    /// Whether it has joined with a metadata store. If so, a missing store means data loss.
    #[serde(default)]
    pub(crate) meta: bool,
    /// The cluster incarnation that it belongs to.
    #[serde(
        default = "incarnation::first",
        skip_serializing_if = "incarnation::is_first"
    )]
    pub(crate) incarnation: Incarnation,
}

impl Identity {
    fn path(folder: &Path) -> PathBuf {
        folder.join("identity.toml")
    }

    /// Reads the identity in a folder; `None` if the folder is new.
    ///
    /// # Errors
    /// When the file cannot be read or parsed.
    pub(crate) fn of(folder: &Path) -> Result<Option<Self>> {
        let path = Self::path(folder);
        let Some(text) = files::read_if_there(&path)? else {
            return Ok(None);
        };
        let kept = toml::from_str(&text).with_context(|| path.display().to_string())?;
        Ok(Some(kept))
    }

    /// Reads the stored identity, or derives one from the configuration if the folder is new.
    ///
    /// # Errors
    /// When the folder belongs to another cluster or enclosure.
    pub(crate) fn read(config: &NodeConfig, token: &Token) -> Result<Self> {
        let (cluster, enclosure) = (token.cluster, config.enclosure);
        let Some(kept) = Self::of(&config.folder)? else {
            return Ok(Self {
                cluster,
                enclosure,
                meta: false,
                incarnation: incarnation::first(),
            });
        };
        ensure!(
            kept.cluster == cluster,
            "{} belongs to cluster {}, but the token is for cluster {cluster}",
            config.folder.display(),
            kept.cluster
        );
        let same = enclosure.is_none() || enclosure == kept.enclosure;
        ensure!(
            same,
            "{} belongs to another enclosure",
            config.folder.display()
        );
        Ok(kept)
    }

    /// Writes the identity durably.
    ///
    /// # Errors
    /// When the folder cannot be written.
    pub(crate) fn write(&self, folder: &Path) -> Result<()> {
        let text = toml::to_string(self).context("cannot encode identity.toml")?;
        files::replace(&Self::path(folder), text.as_bytes(), Secrecy::Public)
    }

    /// Moves to a newer incarnation, and permanently quarantines the old one's metadata.
    ///
    /// # Errors
    /// When a folder cannot be written.
    pub(crate) fn advance(&self, config: &NodeConfig, life: Incarnation) -> Result<Self> {
        if let Some(meta) = &config.meta {
            incarnation::quarantine(&meta.folder)?;
        }
        let new = Self {
            incarnation: life,
            meta: false,
            ..self.clone()
        };
        // The file's existence means that the node has joined, so a new node must not write it yet.
        if Self::path(&config.folder).exists() {
            new.write(&config.folder)?;
        }
        Ok(new)
    }

    /// Checks that the metadata store still exists, or that other replicas can refill a new one.
    ///
    /// # Errors
    /// When the store is lost and `peers` is 0.
    pub(crate) fn check_meta(&self, folder: &Path, peers: usize) -> Result<()> {
        let files = std::fs::read_dir(folder.join("db"));
        if !self.meta || files.is_ok_and(|mut files| files.next().is_some()) {
            return Ok(());
        }
        ensure!(
            peers > 0,
            "cannot start the metadata service: its folder {} is gone or empty, and `metadata` in \
             the configuration lists no other replica to rebuild it from. Mount its device, list \
             the other replicas, or restore with `enfilade meta restore --latest`",
            folder.display()
        );
        tracing::warn!(folder = %folder.display(), "the metadata folder is gone or empty; it is \
            rebuilt from the other replicas, and does not vote until it has caught up");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_metadata_folder_is_begun_anew_only_with_peers() {
        let folder = tempfile::tempdir().unwrap();
        let meta = folder.path().join("meta");
        let new = Identity::default();
        new.check_meta(&meta, 0).unwrap();
        let used = Identity { meta: true, ..new };
        used.check_meta(&meta, 2).unwrap();
        for remains in ["", "snapshots", "db"] {
            std::fs::create_dir_all(meta.join(remains)).unwrap();
            let error = used.check_meta(&meta, 0).unwrap_err().to_string();
            assert!(error.contains("is gone or empty"), "{error}");
        }
        std::fs::write(meta.join("db/CURRENT"), "").unwrap();
        used.check_meta(&meta, 0).unwrap();
    }
}
