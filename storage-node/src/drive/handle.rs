//! A descriptor that async tasks may use and drop: neither waits for the device.

use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Deref;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::Arc;

use enfilade_meta::env;
use rustix::fs::OFlags;
use rustix::io::Errno;

/// An open file, which is closed on a blocking thread.
#[derive(Debug)]
pub(super) struct FileHandle {
    /// `None` only during the drop.
    file: Option<File>,
    /// Whether submitting a read to io_uring never waits. Updating the access time waits for the
    /// journal, buffered reads for the device's queue, and all but XFS for their block maps.
    pub(super) submits_at_once: bool,
}

impl FileHandle {
    /// Opens a file for reading and writing.
    pub(super) fn open(path: &Path, flags: OFlags) -> io::Result<Arc<Self>> {
        let open = |flags: OFlags| {
            let mut options = OpenOptions::new();
            let options = options.read(true).write(true);
            options.custom_flags(flags.bits().cast_signed()).open(path)
        };
        match open(flags | OFlags::NOATIME) {
            Ok(file) => {
                let is_xfs = || super::sys::kind(&file).is_ok_and(|it| it == libc::XFS_SUPER_MAGIC);
                let submits_at_once = flags.contains(OFlags::DIRECT) && is_xfs();
                Ok(Self::new(file, submits_at_once))
            }
            // Only the file's owner may set that flag.
            Err(error) if Errno::from_io_error(&error) == Some(Errno::PERM) => {
                Ok(Self::new(open(flags)?, false))
            }
            Err(error) => Err(error),
        }
    }

    pub(super) fn new(file: File, submits_at_once: bool) -> Arc<Self> {
        Arc::new(Self {
            file: Some(file),
            submits_at_once,
        })
    }
}

impl Deref for FileHandle {
    type Target = File;

    fn deref(&self) -> &File {
        self.file.as_ref().expect("the file is open until the drop")
    }
}

impl Drop for FileHandle {
    fn drop(&mut self) {
        let file = self.file.take();
        // Closing a file may free its blocks.
        if tokio::task::try_id().is_some() {
            env::spawn_blocking(move || drop(file));
        }
    }
}
