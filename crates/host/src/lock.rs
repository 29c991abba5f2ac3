//! Folder locks, so that only one process uses a data folder at a time.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{Read as _, Seek as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use enfilade_meta::file_lock::FileLock;
use enfilade_storage_node::drive::file::FileDrive;

use crate::layout::Layout;
use crate::os;

const REAPER_POLLS: u32 = 100;

/// An exclusive lock on a folder, released on drop or when the process exits for any reason.
#[derive(Debug)]
pub struct FolderLock {
    _lock: FileLock,
}

impl FolderLock {
    /// Locks the file at `path` and writes this process's id into it.
    ///
    /// # Errors
    /// When another process holds the lock (the error names it), or the file cannot be created.
    pub fn acquire(path: &Path) -> Result<Self> {
        let open = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(path);
        let file = open.with_context(|| format!("cannot open {}", path.display()))?;
        let lock = FileLock::new(file);
        let mut file: &File = &lock;
        let folder = path.parent().unwrap_or(path).display();
        let mut locked = file.try_lock();
        // The reaper of a process that was killed while a drive hung needs a moment.
        let is_dead = || holder(path).is_some_and(|pid| pid.parse().is_ok_and(os::is_zombie));
        for _ in 0..REAPER_POLLS {
            if locked.is_ok() {
                break;
            }
            let waits = is_dead();
            if waits {
                std::thread::park_timeout(Duration::from_millis(100));
            }
            locked = file.try_lock();
            if !waits {
                break;
            }
        }
        match locked {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let mut holder = String::new();
                let _ = file.read_to_string(&mut holder);
                bail!("{folder} is in use by process {}", holder.trim());
            }
            Err(TryLockError::Error(error)) => {
                return Err(error).with_context(|| format!("cannot lock {}", path.display()));
            }
        }
        let note = format!("{}\n", std::process::id());
        let noted = file.set_len(0).and_then(|()| file.rewind());
        let noted = noted.and_then(|()| file.write_all(note.as_bytes()));
        noted.with_context(|| format!("cannot write {}", path.display()))?;
        Ok(Self { _lock: lock })
    }
}

/// The id of the process that holds a lock; none if the lock is free or does not exist.
pub fn holder(path: &Path) -> Option<String> {
    let file = FileLock::new(File::open(path).ok()?);
    let held = matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
    held.then(|| {
        std::io::read_to_string(&*file)
            .unwrap_or_default()
            .trim()
            .to_owned()
    })
}

/// Rejects a folder whose enclosure processes outlived their parent. Checks their locks because,
/// unlike the pids in `run.json`, locks are not copied with the folder.
///
/// # Errors
/// When such processes exist; the error lists them.
pub fn refuse_survivors(layout: &Layout) -> Result<()> {
    let folders = FileDrive::folders(&layout.enclosures()).into_iter();
    let pids: Vec<String> = folders
        .filter_map(|folder| holder(&folder.join("lock")))
        .collect();
    if pids.is_empty() {
        return Ok(());
    }
    bail!(
        "processes from a previous start of {} are still running: {}; wait for them to exit, or \
         stop them",
        layout.root().display(),
        pids.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_locked_folder_is_refused_with_the_holder_and_free_again_after() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("lock");
        let lock = FolderLock::acquire(&path).unwrap();
        let error = FolderLock::acquire(&path).unwrap_err().to_string();
        assert!(
            error.contains(&format!("in use by process {}", std::process::id())),
            "{error}"
        );
        drop(lock);
        FolderLock::acquire(&path).unwrap();
    }

    #[test]
    fn survivors_are_named_and_a_copy_has_none() {
        let folder = tempfile::tempdir().unwrap();
        let layout = Layout::new(folder.path());
        refuse_survivors(&layout).unwrap();
        let [original, copy] = ["original", "copy"].map(|name| folder.path().join(name));
        for root in [&original, &copy] {
            std::fs::create_dir_all(root.join("enclosures/2")).unwrap();
        }
        let path = "enclosures/2/lock";
        let _lock = FolderLock::acquire(&original.join(path)).unwrap();
        std::fs::copy(original.join(path), copy.join(path)).unwrap();
        let error = refuse_survivors(&Layout::new(&original)).unwrap_err();
        let named = format!("still running: {};", std::process::id());
        assert!(error.to_string().contains(&named), "{error}");
        refuse_survivors(&Layout::new(&copy)).unwrap();
    }
}
