//! Builds stubs and the folders above them, for imports and restores.

use std::ffi::OsStr;
use std::io;
use std::path::Path;

use rustix::fs::FileType;
use rustix::io::Errno;

use crate::backing::{Backing, Found};
use crate::catalog::Inode;
use crate::filesystem::{Creator, Handle, New, unless_gone};
use crate::mark::{Mark, Object, State, Time};

impl Backing {
    /// The owner of a folder, and its permissions, which what comes from S3 inherits.
    fn owner(&self, folder: &Found) -> io::Result<(Creator, u32)> {
        let meta = self.holder(folder.id, &folder.file).stat()?;
        let user = meta.user;
        let group = meta.group;
        let umask = 0;
        Ok((Creator { user, group, umask }, meta.mode & 0o777))
    }

    /// Creates a folder like the one above it, unless the name is taken.
    pub(crate) fn make_alike(&self, above: &Found, name: &OsStr) -> io::Result<()> {
        let (creator, mode) = self.owner(above)?;
        match above.file.make(name, New::Folder(mode), creator) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            other => other,
        }
    }

    /// Opens a folder below the root, and creates what is missing with `make`. It follows no link.
    pub(crate) fn make_folders(
        &self,
        path: &Path,
        make: &mut dyn FnMut(&Found, &OsStr) -> io::Result<()>,
    ) -> io::Result<Found> {
        let mut folder = self.find(self.root.id)?;
        for name in path {
            let mut next = unless_gone(self.child(&folder.file, name))?;
            if next.is_none() {
                make(&folder, name)?;
                next = Some(self.child(&folder.file, name)?);
            }
            folder = next
                .filter(|next| next.meta.is_dir())
                .ok_or(Errno::NOTDIR)?;
        }
        Ok(folder)
    }

    /// Creates a catalog's inode, other than a folder, still without its attributes.
    pub(crate) fn create(
        &self,
        scratch: &Found,
        (folder, name): (&Handle, &OsStr),
        inode: &Inode,
    ) -> io::Result<Found> {
        let new = match (&inode.mark, inode.kind()) {
            (Some(mark), _) => {
                let stub = self.new_stub(scratch, mark.object.clone(), inode.attributes.mtime)?;
                folder.link(name, &stub.file)?;
                return Ok(stub);
            }
            (None, FileType::Symlink) => New::Link(&inode.target),
            (None, kind) => New::Node(kind.as_raw_mode(), inode.device),
        };
        folder.make(name, new, Creator::ROOT)?;
        self.child(folder, name)
    }

    /// A stub without a name, as if the folder's owner had created it there.
    pub(crate) fn new_stub(
        &self,
        folder: &Found,
        object: Object,
        mtime: Time,
    ) -> io::Result<Found> {
        let (creator, mode) = self.owner(folder)?;
        let file = folder.file.make_unnamed(mode & 0o666, creator)?;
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
        file.set_times(Some(mtime), Some(mtime))?;
        Found::of(file)
    }
}
