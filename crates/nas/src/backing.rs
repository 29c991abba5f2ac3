//! The layout of the backing folder, and the ways to find a file in it.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::OFlags;
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::filesystem::{FileId, FileSystem, Handle, Stat};
use crate::mark::{self, Time};
use crate::{headroom, usage};

/// The volume's own folder in the backing folder. The mount hides it.
pub(crate) const STATE: &str = ".enfilade";

/// The folder in [`STATE`] that has the owner, mode and attributes of the mount's root. The backing
/// folder itself is closed to all but root, because stubs read as zeros there.
pub(crate) const ROOT: &str = "root";

/// The folder in [`STATE`] for files that are not in the tree yet.
pub(crate) const STAGING: &str = "staging";

pub(crate) const ACCESS_ACL: &str = "system.posix_acl_access";
pub(crate) const DEFAULT_ACL: &str = "system.posix_acl_default";

/// The kernel removes this attribute at any change of the data.
pub(crate) const CAPABILITIES: &str = "security.capability";

/// A name in a folder.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Place {
    pub(crate) folder: FileId,
    pub(crate) name: OsString,
}

impl Place {
    pub(crate) fn new(folder: FileId, name: impl AsRef<OsStr>) -> Self {
        let name = name.as_ref().to_owned();
        Self { folder, name }
    }
}

/// An inode with a descriptor, which may be an `O_PATH` one.
#[derive(Clone)]
pub(crate) struct Found {
    pub(crate) id: FileId,
    pub(crate) file: Handle,
    pub(crate) meta: Stat,
}

impl Found {
    pub(crate) fn of(file: Handle) -> io::Result<Self> {
        let meta = file.stat()?;
        let generation = file.generation()?;
        let inode = meta.inode;
        let id = FileId { inode, generation };
        Ok(Self { id, file, meta })
    }
}

pub(crate) struct Backing {
    pub(crate) filesystem: Arc<dyn FileSystem>,
    pub(crate) root: Found,
    pub(crate) state: Handle,
    visible_root: Handle,
    pub(crate) staging: Found,
}

impl Backing {
    pub(crate) fn new(filesystem: Arc<dyn FileSystem>) -> io::Result<Self> {
        let open = |above: &Handle, name: &str| above.child(name.as_ref())?.reopen(OFlags::RDONLY);
        let root = Found::of(filesystem.root())?;
        let state = open(&root.file, STATE)?;
        Ok(Self {
            visible_root: open(&state, ROOT)?,
            staging: Found::of(open(&state, STAGING)?)?,
            filesystem,
            root,
            state,
        })
    }

    pub(crate) fn open(&self, id: FileId, flags: OFlags) -> io::Result<Handle> {
        self.filesystem.open(id, flags)
    }

    pub(crate) fn find(&self, id: FileId) -> io::Result<Found> {
        let file = self.open(id, OFlags::PATH)?;
        let meta = file.stat()?;
        Ok(Found { id, file, meta })
    }

    /// Finds an inode by its number alone. A folder must be in the tree.
    pub(crate) fn find_number(&self, inode: u64) -> io::Result<Found> {
        let found = Found::of(self.filesystem.open_number(inode)?)?;
        let mut above = found.meta.is_dir().then_some(found.id);
        while let Some(folder) = above.filter(|folder| *folder != self.root.id) {
            above = Some(self.parent(folder)?.id);
        }
        Ok(found)
    }

    /// The folder above another. Fails with `ESTALE` outside the tree.
    pub(crate) fn parent(&self, folder: FileId) -> io::Result<Found> {
        let parent = self.child(&self.open(folder, OFlags::PATH)?, OsStr::new(".."));
        let is_inside = |parent: &Found| parent.id != folder;
        let parent = parent.ok().filter(is_inside).ok_or(Errno::STALE)?;
        let state = (parent.id == self.root.id).then(|| self.child(&parent.file, STATE.as_ref()));
        match state.transpose()?.is_some_and(|state| state.id == folder) {
            true => Err(Errno::STALE.into()),
            false => Ok(parent),
        }
    }

    /// An entry of a folder. Another file system that is mounted there gives `EXDEV`.
    pub(crate) fn child(&self, folder: &Handle, name: &OsStr) -> io::Result<Found> {
        let file = folder.child(name)?;
        let meta = file.stat()?;
        if meta.file_system != self.root.meta.file_system {
            return Err(Errno::XDEV.into());
        }
        let inode = meta.inode;
        let generation = file.generation()?;
        let id = FileId { inode, generation };
        Ok(Found { id, file, meta })
    }

    pub(crate) fn at(&self, place: &Place) -> io::Result<Found> {
        self.child(&self.open(place.folder, OFlags::PATH)?, &place.name)
    }

    /// The entry at a path below the root.
    pub(crate) fn locate(&self, path: &Path) -> io::Result<(Place, Found)> {
        let root = self.find(self.root.id)?;
        let start = (Place::new(root.id, ""), root);
        path.iter().try_fold(start, |(_, folder), name| {
            Ok((Place::new(folder.id, name), self.child(&folder.file, name)?))
        })
    }

    pub(crate) fn is_reserved(&self, folder: FileId, name: &OsStr) -> bool {
        folder == self.root.id && name == STATE
    }

    /// The path of a folder below the root. Fails beyond `PATH_MAX`.
    pub(crate) fn path_of(&self, folder: FileId) -> io::Result<PathBuf> {
        self.filesystem.path_of(&self.open(folder, OFlags::PATH)?)
    }

    /// The inode that holds the owner, mode and extended attributes that the mount shows.
    pub(crate) fn holder<'a>(&'a self, id: FileId, file: &'a Handle) -> &'a Handle {
        match id == self.root.id {
            true => &self.visible_root,
            false => file,
        }
    }

    /// Closes the backing folder to other users, and gives it what new entries of the root inherit.
    pub(crate) fn mirror_root(&self) -> io::Result<()> {
        let root = &self.root.file;
        let visible = self.visible_root.stat()?;
        root.set_attribute(ACCESS_ACL.as_ref(), None)?;
        let inherited = self.visible_root.attribute(DEFAULT_ACL.as_ref())?;
        root.set_attribute(DEFAULT_ACL.as_ref(), inherited.as_deref())?;
        root.set_owner(Some(0), Some(visible.group))?;
        root.set_mode(0o700 | visible.mode & 0o2000)
    }

    /// Makes all earlier changes to names and attributes durable.
    pub(crate) fn sync_names(&self, now: Time) -> io::Result<()> {
        self.staging.file.set_times(None, Some(now))?;
        self.staging.file.sync()
    }

    /// The FUSE node id of an inode number.
    pub(crate) fn node(&self, inode: u64) -> fuser::INodeNo {
        fuser::INodeNo(if inode == self.root.id.inode {
            1
        } else {
            inode
        })
    }
}

/// The owner, mode, times and extended attributes of an inode, without its mark and its usage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Attributes {
    pub(crate) mode: u32,
    pub(crate) user: u32,
    pub(crate) group: u32,
    pub(crate) atime: Time,
    pub(crate) mtime: Time,
    pub(crate) extended: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Attributes {
    pub(crate) fn read(file: &Handle) -> io::Result<Self> {
        let meta = file.stat()?;
        let mut extended = Vec::new();
        for name in file.attribute_names()? {
            if ![mark::NAME, usage::NAME, headroom::NAME]
                .iter()
                .any(|own| name == *own)
            {
                let value = file.attribute(&name)?;
                extended.extend(value.map(|value| (name.into_vec(), value)));
            }
        }
        Ok(Self {
            mode: meta.mode,
            user: meta.user,
            group: meta.group,
            atime: meta.atime,
            mtime: meta.mtime,
            extended,
        })
    }

    /// Removes an extended attribute, and returns its value.
    pub(crate) fn take(&mut self, name: &str) -> Option<Vec<u8>> {
        let mut all = self.extended.iter();
        let index = all.position(|(other, _)| other == name.as_bytes())?;
        Some(self.extended.remove(index).1)
    }

    /// Gives them to an inode, in place of the ACLs that it has inherited.
    pub(crate) fn write(&self, file: &Handle) -> io::Result<()> {
        let meta = file.stat()?;
        // A change of the owner clears the set-user-id bit and the capabilities, so it comes first.
        file.set_owner(Some(self.user), Some(self.group))?;
        if !meta.is_symlink() {
            file.set_attribute(ACCESS_ACL.as_ref(), None)?;
            if meta.is_dir() {
                file.set_attribute(DEFAULT_ACL.as_ref(), None)?;
            }
            file.set_mode(self.mode)?;
        }
        file.set_times(Some(self.atime), Some(self.mtime))?;
        let mut extended = self.extended.iter();
        extended
            .try_for_each(|(name, value)| file.set_attribute(OsStr::from_bytes(name), Some(value)))
    }
}
