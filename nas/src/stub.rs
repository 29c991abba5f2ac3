//! Builds stubs and the folders above them, for imports and restores.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Mode, OFlags};
use rustix::io::Errno;

use crate::backing::{Backing, Found, Place, link, set_times, unless_gone};
use crate::mark::{Mark, Object, State, Time};
use crate::sys::Creator;

impl Backing {
    /// The owner of a folder, and its permissions, which what comes from S3 inherits.
    fn heir(&self, folder: &Found) -> io::Result<(Creator, u32)> {
        let meta = self.holder(folder.id, &folder.file).metadata()?;
        let (user, group, umask) = (meta.uid(), meta.gid(), 0);
        Ok((Creator { user, group, umask }, meta.mode() & 0o777))
    }

    /// Opens a folder below the root, and creates what is missing. It follows no link.
    pub(crate) fn make_folders(&self, path: &Path, created: &dyn Fn(&Place)) -> io::Result<Found> {
        let mut folder = self.find(self.root.id)?;
        for name in path {
            let mut next = unless_gone(self.child(&folder.file, name))?;
            if next.is_none() {
                let (creator, mode) = self.heir(&folder)?;
                creator.run(
                    || match rustix::fs::mkdirat(&folder.file, name, mode.into()) {
                        Err(Errno::EXIST) => Ok(()),
                        other => other,
                    },
                )?;
                created(&Place::new(folder.id, name));
                next = Some(self.child(&folder.file, name)?);
            }
            folder = next
                .filter(|next| next.meta.is_dir())
                .ok_or(Errno::NOTDIR)?;
        }
        Ok(folder)
    }

    /// A stub without a name, as if the folder's owner had created it there.
    pub(crate) fn new_stub(
        &self,
        folder: &Found,
        object: Object,
        mtime: Time,
    ) -> io::Result<Found> {
        let (creator, mode) = self.heir(folder)?;
        let (flags, mode) = (
            OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC,
            mode & 0o666,
        );
        let create = || rustix::fs::openat(&folder.file, ".", flags, Mode::from(mode));
        let file = File::from(creator.run(create)?);
        let size = object.size;
        let mark = Mark {
            state: if size > 0 {
                State::Migrated
            } else {
                State::Premigrated
            },
            object,
            mtime,
        };
        // The mark comes first: a file with a size and without a mark would read as zeros.
        mark.write(&file)?;
        file.set_len(size)?;
        set_times(&file, Some(mtime), Some(mtime))?;
        Found::of(file)
    }
}

/// Gives an inode a name that is not taken.
pub(crate) fn name(file: &File, folder: &File, name: impl rustix::path::Arg) -> io::Result<()> {
    Ok(rustix::fs::linkat(
        CWD,
        link(file),
        folder,
        name,
        AtFlags::SYMLINK_FOLLOW,
    )?)
}
