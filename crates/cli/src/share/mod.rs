//! Shares a bucket over SMB or NFS by configuring and supervising existing servers.
//!
//! A share's folder holds its description, with its credentials, and its cache or its NAS volume.
//! Serving needs only that folder, so a systemd unit runs without administrator credentials.

pub(crate) mod access;
pub(crate) mod command;
mod ganesha;
mod nfs;
mod programs;
pub(crate) mod smb;
pub(crate) mod systemd;
mod volume;

use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use enfilade_host::files::{self, Secrecy};
use enfilade_meta::file_lock::FileLock;
use serde::{Deserialize, Serialize};

use crate::nas::mount::Policy;

const DESCRIPTION: &str = "share.json";

/// A file sharing protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Protocol {
    Smb,
    Nfs,
}

impl Protocol {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Smb => "smb",
            Self::Nfs => "nfs",
        }
    }

    /// Fails, naming the package to install, if a program that the protocol needs is missing.
    pub(crate) fn check_programs(self, is_volume: bool) -> Result<()> {
        match self {
            _ if is_volume => volume::check_programs(self),
            Self::Smb => smb::check_programs(),
            Self::Nfs => nfs::check_programs(),
        }
    }
}

/// The description of a share.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Share {
    pub(crate) protocol: Protocol,
    pub(crate) bucket: String,
    pub(crate) listen: SocketAddr,
    pub(crate) writable: bool,
    /// The URL of an S3 gateway.
    pub(crate) s3: String,
    pub(crate) ca_cert: Option<PathBuf>,
    pub(crate) key: access::Key,
    /// The name with which SMB clients log in.
    pub(crate) smb_user: String,
    /// The policy of its NAS volume, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) nas: Option<Policy>,
    #[serde(default)]
    export: ganesha::Export,
}

impl Share {
    /// Reads the description in `folder`; `None` if there is none.
    pub(crate) fn load(folder: &Path) -> Result<Option<Self>> {
        let path = folder.join(DESCRIPTION);
        let text = files::read_if_there(&path)?;
        let share = text.map(|text| serde_json::from_str(&text)).transpose();
        share.with_context(|| format!("cannot read {}: delete it to start over", path.display()))
    }

    pub(crate) fn save(&self, folder: &Path) -> Result<()> {
        let text = serde_json::to_vec_pretty(self).context("cannot encode the share")?;
        files::replace(&folder.join(DESCRIPTION), &text, Secrecy::Secret)
    }

    /// Runs the servers until a stop signal arrives or one of them exits. `ready` is called once
    /// clients can connect.
    pub(crate) async fn serve(
        &self,
        folder: &Path,
        ready: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        self.protocol.check_programs(self.nas.is_some())?;
        std::net::TcpListener::bind(self.listen).with_context(|| {
            let listen = self.listen;
            format!("cannot listen on {listen}; choose another address with --listen")
        })?;
        let is_open = !self.listen.ip().is_loopback() && self.export.allow.is_empty();
        if self.protocol == Protocol::Nfs && is_open {
            tracing::warn!(
                address = %self.listen,
                "NFS has no authentication: every host that reaches this address can use the share"
            );
        }
        if let Some(policy) = &self.nas {
            return volume::serve((self, policy), folder, ready).await;
        }
        tracing::warn!(
            "without --nas, a file that is overwritten over S3 during a read can be read as a mix \
             of two versions, and a power cut can lose NFS writes that were committed; see \
             docs/guides/nas.md"
        );
        match self.protocol {
            Protocol::Smb => smb::serve(self, folder, ready).await,
            Protocol::Nfs => nfs::serve(self, folder, ready).await,
        }
    }
}

/// The file that holds the password of the SMB user.
pub(crate) fn password_file(folder: &Path) -> PathBuf {
    folder.join("password")
}

/// The folder of a share unless `--dir` names one.
pub(crate) fn default_folder(kind: &str, bucket: &str) -> Result<PathBuf> {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    let state = variable("XDG_STATE_HOME")
        .map(PathBuf::from)
        .or_else(|| variable("HOME").map(|home| Path::new(&home).join(".local/state")))
        .context("cannot choose the share's folder, because HOME is not set: pass --dir")?;
    Ok(state.join(format!("enfilade/shares/{kind}-{bucket}")))
}

/// Creates and locks a share's folder, and returns its absolute path with the lock.
pub(crate) fn lock_folder(folder: &Path) -> Result<(PathBuf, FileLock)> {
    let folder = std::path::absolute(folder).context("cannot resolve the share's folder")?;
    check_path(&folder)?;
    files::make_folder(&folder)?;
    let name = folder.display();
    let lock = File::open(&folder).with_context(|| format!("cannot open {name}"))?;
    let lock = FileLock::acquire(lock)
        .with_context(|| format!("the share in {name} is already running: stop it first"))?;
    Ok((folder, lock))
}

/// Rejects a path that smb.conf or the mount options of s3fs would interpret.
fn check_path(path: &Path) -> Result<()> {
    let special = |c: char| c.is_control() || "%,\"\\".contains(c);
    let plain = |text: &str| !text.contains(special) && !text.contains("  ");
    ensure!(
        path.to_str().is_some_and(plain),
        "cannot use the folder {path:?} for a share: choose a UTF-8 path without control \
         characters, repeated spaces, %, commas, double quotes or backslashes"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_that_a_server_would_misread_is_refused_and_not_created() {
        let parent = tempfile::tempdir().unwrap();
        for name in ["a\n[x]", "%U", "a,allow_other", "a\"b", "a\\", "a  b"] {
            let folder = parent.path().join(name);
            assert!(lock_folder(&folder).is_err(), "{name:?}");
            assert!(!folder.exists());
        }
    }

    #[test]
    fn a_folder_serves_one_share_at_a_time() {
        let parent = tempfile::tempdir().unwrap();
        let (folder, _lock) = lock_folder(&parent.path().join("it's a $hare")).unwrap();
        let error = lock_folder(&folder).unwrap_err();
        assert!(error.to_string().contains("already running"), "{error}");
    }
}
