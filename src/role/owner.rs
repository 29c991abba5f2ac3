//! The user of the systemd unit. Root runs the commands that write a node's files, and must leave
//! nothing behind that this user cannot open.

use std::ffi::OsStr;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use enfilade_host::os;
use enfilade_host::settings::NodeConfig;
use enfilade_recovery::catalog;
use rustix::fs::{self, AtFlags, Dir, FileType, Gid, Mode, OFlags, Uid};
use rustix::io::Errno;

use super::program::output;
use crate::role::CONFIG_DEFAULT;

/// The user that the unit runs as.
const USER: &str = "enfilade";

/// Opens a file or a link itself, only to examine it and to change its owner.
const HANDLE: OFlags = OFlags::PATH.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// The ids of [`USER`], as known to a process that runs as root.
#[derive(Debug, Clone)]
pub(crate) struct Owner {
    user: u32,
    group: u32,
    groups: Vec<u32>,
}

impl Owner {
    /// Returns `None` if the user does not exist, or this process does not run as root.
    pub(crate) fn find() -> Option<Self> {
        if !rustix::process::geteuid().is_root() {
            return None;
        }
        let ids = |flag| -> Option<Vec<u32>> {
            let line = output("id", &[flag, USER]).ok()?;
            line.split_whitespace().map(|id| id.parse().ok()).collect()
        };
        Some(Self {
            user: *ids("-u")?.first()?,
            group: *ids("-g")?.first()?,
            groups: ids("-G")?,
        })
    }

    /// Like [`Owner::find`], but only if the node belongs to the user. The lock file decides,
    /// because a node that has always run as root may be in a folder of that user too.
    pub(crate) fn of(config: &NodeConfig) -> Option<Self> {
        let found = config.folder.join("lock").metadata();
        let user = found.or_else(|_| config.folder.metadata()).ok()?.uid();
        let owner = (user != 0).then(Self::find)??;
        (owner.user == user).then_some(owner)
    }

    /// [`Owner::of`] the node that the unit runs, if `folder` is one of its drives.
    pub(crate) fn of_drive(folder: &Path) -> Option<Self> {
        let config = NodeConfig::load_file(Path::new(CONFIG_DEFAULT)).ok()?;
        let (folder, drives) = (folder.canonicalize().ok()?, catalog::drive_folders(&config));
        let is_same =
            |drive: &std::path::PathBuf| drive.canonicalize().is_ok_and(|it| it == folder);
        drives.iter().any(is_same).then(|| Self::of(&config))?
    }

    /// Checks that the user may pass through the existing ancestors of a folder.
    ///
    /// # Errors
    /// When the mode of one of them forbids that.
    pub(crate) fn ensure_reachable(&self, folder: &Path) -> Result<()> {
        for above in folder.ancestors().skip(1) {
            let Ok(found) = above.metadata() else {
                continue;
            };
            let search = match (found.uid() == self.user, self.groups.contains(&found.gid())) {
                (true, _) => 0o100,
                (false, true) => 0o010,
                (false, false) => 0o001,
            };
            if found.mode() & search == 0 {
                bail!(
                    "cannot use {}: the user {USER} may not enter {}; change its mode, or choose \
                     another folder",
                    folder.display(),
                    above.display()
                );
            }
        }
        Ok(())
    }

    /// Gives a file, or a folder and its contents, to the user. The user can change these folders
    /// meanwhile, so this works on descriptors, and follows only root's links on the way to `path`.
    ///
    /// # Errors
    /// When an owner cannot be changed.
    pub(crate) fn hand_over(&self, path: &Path) -> Result<()> {
        let attempt = || {
            // This fails on a cycle of links.
            path.metadata()?;
            self.change_tree(&descend(fs::open(".", HANDLE, Mode::empty())?, path)?)
        };
        attempt().with_context(|| format!("cannot give {} to the user {USER}", path.display()))
    }

    fn change_tree(&self, file: &OwnedFd) -> Result<()> {
        let found = fs::fstat(file)?;
        if FileType::from_raw_mode(found.st_mode) == FileType::Directory {
            let flags = OFlags::RDONLY | OFlags::CLOEXEC;
            for entry in Dir::new(fs::openat(file, ".", flags, Mode::empty())?)? {
                let entry = entry?;
                if matches!(entry.file_name().to_bytes(), b"." | b"..") {
                    continue;
                }
                match fs::openat(file, entry.file_name(), HANDLE, Mode::empty()) {
                    // A running node has removed the file.
                    Err(Errno::NOENT) => {}
                    child => self.change_tree(&child?)?,
                }
            }
        }
        if found.st_uid != self.user {
            let (user, group) = (Uid::from_raw(self.user), Gid::from_raw(self.group));
            fs::chownat(file, "", Some(user), Some(group), AtFlags::EMPTY_PATH)?;
        }
        Ok(())
    }

    /// Continues this process as the user, permanently.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub(crate) fn assume(&self) -> Result<()> {
        let switched = os::switch_user(self.user, self.group, &self.groups);
        switched.with_context(|| format!("cannot switch to the user {USER}, who owns the node"))?;
        tracing::info!(user = USER, "running as the owner of the node's files");
        Ok(())
    }
}

/// Opens `path`, relative to `folder`. Refuses a link that root does not own.
fn descend(mut folder: OwnedFd, path: &Path) -> Result<OwnedFd> {
    for name in path {
        let next = fs::openat(&folder, name, HANDLE, Mode::empty())?;
        let found = fs::fstat(&next)?;
        if FileType::from_raw_mode(found.st_mode) != FileType::Symlink {
            folder = next;
            continue;
        }
        ensure!(
            found.st_uid == 0,
            "{} is a link that root does not own; check its target, and run chown yourself",
            name.display()
        );
        let target = fs::readlinkat(&next, "", Vec::new())?;
        folder = descend(folder, Path::new(OsStr::from_bytes(target.as_bytes())))?;
    }
    Ok(folder)
}
