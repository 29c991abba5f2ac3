//! The rights that belong to a content, so that a restore gives nobody else access to it.
//!
//! A catalog has the attributes of its own moment. Content from another moment, a later upload or a
//! name's former file, comes with these digests instead. If the restored file does not match them,
//! it is closed to all but its owner.

use std::io;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::backing::{ACCESS_ACL, Attributes, Backing, CAPABILITIES, DEFAULT_ACL};
use crate::filesystem::{FileId, Handle};

/// The attributes that grant or deny access. Samba keeps a Windows ACL in the second.
pub(crate) const ACLS: [&str; 2] = [ACCESS_ACL, "security.NTACL"];

pub(crate) type Digest = [u8; 8];

/// The owner and the mode of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Rights {
    pub(crate) user: u32,
    pub(crate) group: u32,
    pub(crate) mode: u32,
    /// Covers these and the ACLs. Uploads of former releases have none.
    pub(crate) digest: Option<Digest>,
}

fn shorten(hash: Sha256) -> Digest {
    let hash = hash.finalize();
    std::array::from_fn(|index| hash[index])
}

impl Rights {
    pub(crate) fn read(file: &Handle) -> io::Result<Self> {
        let meta = file.stat()?;
        let [posix, windows] = ACLS.map(|name| file.attribute(name.as_ref()));
        let acls = [posix?, windows?].map(Option::unwrap_or_default);
        Ok(Self::of([meta.user, meta.group, meta.mode], &acls))
    }

    fn of([user, group, mode]: [u32; 3], acls: &[Vec<u8>; 2]) -> Self {
        let mut hash = Sha256::new();
        let mode = mode & 0o777;
        for number in [user, group, mode] {
            hash.update(number.to_le_bytes());
        }
        for acl in acls {
            hash.update((acl.len() as u64).to_le_bytes());
            hash.update(acl);
        }
        Self {
            user,
            group,
            mode,
            digest: Some(shorten(hash)),
        }
    }

    /// As [`Self::impose`], for attributes that no file has yet. It closes them if they differ.
    pub(crate) fn restrict(&self, attributes: &mut Attributes) {
        attributes.take(CAPABILITIES);
        (attributes.user, attributes.group) = (self.user, self.group);
        attributes.mode = attributes.mode & libc::S_IFMT | self.mode;
        let mut bare = attributes.clone();
        let acls = ACLS.map(|name| bare.take(name).unwrap_or_default());
        if Self::of([self.user, self.group, self.mode], &acls) != *self {
            bare.mode &= !0o077;
            *attributes = bare;
        }
    }

    /// Gives them to a file, without set-id bits or capabilities. Returns whether its ACLs are the
    /// right ones, as far as that is known.
    pub(crate) fn impose(&self, file: &Handle) -> io::Result<bool> {
        file.set_owner(Some(self.user), Some(self.group))?;
        file.set_attribute(CAPABILITIES.as_ref(), None)?;
        file.set_mode(self.mode & 0o777)?;
        Ok(self.digest.is_none() || Self::read(file)?.digest == self.digest)
    }
}

/// Closes a file or a folder to all but its owner.
pub(crate) fn close(file: &Handle) -> io::Result<()> {
    let meta = file.stat()?;
    if meta.is_symlink() {
        return Ok(());
    }
    file.set_mode(meta.mode & 0o700)?;
    let mut acls = ACLS.into_iter().chain(meta.is_dir().then_some(DEFAULT_ACL));
    acls.try_for_each(|name| file.set_attribute(name.as_ref(), None))
}

impl Backing {
    /// Covers the rights of a folder and of all above it. The second of `swap` replaces the first.
    pub(crate) fn rights_from(
        &self,
        folder: FileId,
        swap: Option<(FileId, FileId)>,
    ) -> io::Result<Digest> {
        let mut folder = self.find(folder)?;
        let mut hash = Sha256::new();
        loop {
            if let Some((_, other)) = swap.filter(|(one, _)| *one == folder.id) {
                folder = self.find(other)?;
            }
            let rights = Rights::read(self.holder(folder.id, &folder.file))?;
            hash.update(rights.digest.unwrap_or_default());
            if folder.id == self.root.id {
                return Ok(shorten(hash));
            }
            folder = self.parent(folder.id)?;
        }
    }
}
