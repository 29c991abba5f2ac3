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

/// The widest mode that gives nobody more than a POSIX ACL does.
pub(crate) fn narrowed(mode: u32, acl: &[u8]) -> u32 {
    // After its version, each entry has a tag, permissions and an id, in 16, 16 and 32 bits.
    let (entries, _) = acl.get(4..).unwrap_or_default().as_chunks::<8>();
    let least = |tag: u8, mask: u32| {
        let tagged = entries.iter().filter(|entry| entry[0] == tag);
        tagged.fold(7, |least, entry| least & mask & u32::from(entry[2]))
    };
    let mask = least(0x10, 7);
    let [users, own_group, groups] = [0x02, 0x04, 0x08].map(|tag| least(tag, mask));
    mode & (!0o77 | (own_group & users) << 3 | users & groups)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_narrowed_mode_gives_no_named_user_or_group_more_than_the_acl() {
        // The entries of a named user, the file's group, a named group and the mask.
        for (entries, mode, wanted) in [
            ([0, 4, 4, 4], 0o644, 0o600),
            ([4, 0, 4, 4], 0o640, 0o600),
            ([7, 5, 0, 7], 0o2775, 0o2750),
            ([7, 5, 7, 7], 0o775, 0o755),
            ([7, 7, 7, 4], 0o746, 0o744),
        ] {
            let entry = |(tag, bits)| [tag, 0, bits, 0, 9, 0, 0, 0];
            let entries = [2, 4, 8, 0x10].into_iter().zip(entries).flat_map(entry);
            let acl = Vec::from_iter([2, 0, 0, 0].into_iter().chain(entries));
            assert_eq!(narrowed(mode, &acl), wanted, "{mode:o}");
        }
        assert_eq!(narrowed(0o4755, &[]), 0o4755);
    }
}
