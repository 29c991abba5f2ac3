//! The attributes that a follower takes from the writer, and how an inode changes to them.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;

use crate::backing::{Attributes, DEFAULT_ACL};
use crate::catalog::Inode;
use crate::filesystem::Handle;
use crate::heirs::{self, Unprotected};
use crate::mark::{self, Mark, State, Time};
use crate::rights::ACLS;
use crate::usage::Usage;

/// Each server has its own label.
const LABEL: &str = "security.selinux";

/// Attributes without the atime, and without the volume's own, such as pins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Style(Attributes);

impl Style {
    pub(super) fn new(mut attributes: Attributes) -> Self {
        attributes.take(LABEL);
        (attributes.extended).retain(|(name, _)| !name.starts_with(mark::NAME.as_bytes()));
        attributes.extended.sort();
        attributes.atime = Time::default();
        Self(attributes)
    }

    /// Inherited content keeps the rights of the file that had it.
    pub(super) fn of(inode: &Inode) -> Self {
        let mut attributes = inode.attributes.clone();
        let is_resident = inode.mark.as_ref().map(|it| it.state) == Some(State::Resident);
        let unprotected = attributes.take(heirs::NAME).filter(|_| is_resident);
        let former = unprotected.and_then(|it| Unprotected::decode(&it)?.former);
        former.inspect(|rights| rights.restrict(&mut attributes));
        Self::new(attributes)
    }

    pub(super) fn read(file: &Handle) -> io::Result<Self> {
        let mut attributes = Attributes::read(file)?;
        if let Ok(Some(stub)) = Mark::of_stub(file) {
            attributes.mtime = stub.mtime;
        }
        Ok(Self::new(attributes))
    }

    pub(super) const fn mtime(&self) -> Time {
        self.0.mtime
    }

    pub(super) fn has_rights_of(&self, other: &Self) -> bool {
        let rights = |Self(it): &Self| {
            let mut rest = it.clone();
            let acls = ACLS.map(|name| rest.take(name));
            (it.user, it.group, it.mode, acls, rest.take(DEFAULT_ACL))
        };
        rights(self) == rights(other)
    }

    /// Gives them to an inode. No step lets in anyone whom both the old and the new ones keep out.
    pub(super) fn write(&self, file: &Handle) -> io::Result<()> {
        let old = Self::read(file)?;
        let new = &self.0;
        let has_mode = !file.stat()?.is_symlink();
        let has_other_rights = !self.has_rights_of(&old);
        Usage::release_ctime(file)?;
        if has_other_rights {
            has_mode.then(|| file.set_mode(0)).transpose()?;
            file.set_owner(Some(new.user), Some(new.group))?;
        }
        for (name, _) in &old.0.extended {
            if new.extended.iter().all(|(other, _)| other != name) {
                file.set_attribute(OsStr::from_bytes(name), None)?;
            }
        }
        // In this order, Samba's ACL comes before the POSIX one, which opens the mode again.
        for pair in &new.extended {
            if has_other_rights || !old.0.extended.contains(pair) {
                file.set_attribute(OsStr::from_bytes(&pair.0), Some(&pair.1))?;
            }
        }
        if has_other_rights && has_mode {
            file.set_mode(new.mode)?;
        }
        let mtime = new.mtime;
        if let Some(stub) = Mark::of_stub(file)?.filter(|stub| stub.mtime != mtime) {
            Mark { mtime, ..stub }.write(file)?;
        }
        file.set_times(None, Some(mtime))
    }
}
