//! Decides whether the content of a folder allows its use as a drive.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use enfilade_placement::ClusterId;
use enfilade_storage_node::drive::file::FileDrive;
use rustix::fs::{Access, access};

use super::{Drive, printable};

const LOST_AND_FOUND: &str = "lost+found";

/// Files that remain if [`FileDrive::format`] is interrupted, and that it accepts.
const LEFTOVERS: [&str; 2] = ["lock", "superblock.new"];

/// Accepts a writable folder that is empty, or is a drive of the cluster `resume`.
///
/// # Errors
/// When the folder holds anything else, or cannot be read or written.
pub(super) fn examine(folder: &Path, resume: Option<ClusterId>) -> Result<Drive> {
    ensure!(
        !folder.ends_with(LOST_AND_FOUND),
        "is reserved for fsck; list the mount point itself"
    );
    let existing = FileDrive::look(folder).map(|found| (found.cluster, found.drive));
    match existing {
        None => ensure_empty(folder)?,
        Some((cluster, drive)) => ensure!(
            Some(cluster) == resume,
            "already holds drive {drive} of cluster {cluster}; leave it out, or empty it if that \
             cluster no longer needs its data"
        ),
    }
    access(folder, Access::WRITE_OK | Access::EXEC_OK)
        .context("is not writable; check its owner and its mount options")?;
    Ok(Drive {
        folder: folder.to_owned(),
        existing,
    })
}

fn ensure_empty(folder: &Path) -> Result<()> {
    let failed = "cannot list the folder";
    for entry in fs::read_dir(folder).context(failed)? {
        let entry = entry.context(failed)?;
        let (name, kind) = (entry.file_name(), entry.file_type().context(failed)?);
        let harmless = match kind.is_dir() {
            true => name == LOST_AND_FOUND,
            false => kind.is_file() && LEFTOVERS.iter().any(|leftover| name == *leftover),
        };
        if !harmless {
            let name = printable(&name.to_string_lossy());
            bail!("is not empty (it contains '{name}'); move its content away, or leave it out");
        }
    }
    Ok(())
}
