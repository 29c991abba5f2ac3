//! Moves a resource fork from the attribute in which Samba's `streams_xattr` has stored it to the
//! AppleDouble file in which its `fruit` looks for it. An attribute holds at most a few KiB.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;

use rustix::io::Errno;

use crate::backing::{Attributes, Found, Place};
use crate::filesystem::{Creator, Handle, unless_gone};
use crate::rights::ACLS;
use crate::usage::Usage;
use crate::volume::Volume;

const FORK: &str = "user.DosStream.AFP_Resource:$DATA";

/// The stream of a fork that can have no file of its own.
const FORMER: &str = "user.DosStream.former.AFP_Resource:$DATA";

const NAME_MAX: usize = 255;

/// An AppleDouble file of version 2, with empty Finder data and this fork.
fn apple_double(fork: &[u8]) -> Vec<u8> {
    let [finder_data, resource_fork] = [[9, 50, 32], [2, 82, fork.len() as u32]];
    let mut bytes = b"\0\x05\x16\x07\0\x02\0\0Netatalk        \0\x02".to_vec();
    let entries = finder_data.into_iter().chain(resource_fork);
    bytes.extend(entries.flat_map(u32::to_be_bytes));
    bytes.extend([0; 32]);
    bytes.extend(fork);
    bytes
}

impl Volume {
    /// Prepares the lookup of a name. For `._NAME`, it moves the fork of the file `NAME` there.
    pub(crate) fn prepare_fork(&self, place: &Place, folder: &Handle) -> io::Result<()> {
        let Some(name) = place.name.as_bytes().strip_prefix(b"._") else {
            return Ok(());
        };
        self.convert_fork(name, place, folder)?;
        // Samba could not delete a file whose fork gives any other error.
        match place.name.len() > NAME_MAX {
            true => Err(Errno::NOENT.into()),
            false => Ok(()),
        }
    }

    /// A folder has no fork under `fruit`, so its former one becomes an ordinary stream.
    pub(crate) fn keep_folder_fork(&self, folder: &Found) -> io::Result<()> {
        if folder.file.attribute(FORK.as_ref())?.is_none() {
            return Ok(());
        }
        let active = self.files.get(folder.id);
        let _open = active.state.lock();
        if let Some(value) = folder.file.attribute(FORK.as_ref())? {
            rename_fork(&folder.file, &value)?;
            self.changed();
        }
        folder.file.set_attribute(FORK.as_ref(), None)
    }

    fn convert_fork(&self, name: &[u8], place: &Place, folder: &Handle) -> io::Result<()> {
        let owner = self.backing.child(folder, OsStr::from_bytes(name)).ok();
        let has_fork = |it: &Found| !matches!(it.file.attribute(FORK.as_ref()), Ok(None));
        let Some(owner) = owner.filter(|found| found.meta.is_file() && has_fork(found)) else {
            return Ok(());
        };
        let active = self.files.get(owner.id);
        let _namespace = self.namespace.read();
        let _open = active.state.lock();
        let Some(value) = owner.file.attribute(FORK.as_ref())? else {
            return Ok(());
        };
        Usage::release_ctime(&owner.file)?;
        // Samba ends each stream with a NUL.
        let fork = &value[..value.len().saturating_sub(1)];
        let is_free = matches!(unless_gone(folder.child(&place.name)), Ok(None));
        if is_free && !fork.is_empty() {
            self.store_fork(&owner, fork, (place, folder))?;
        }
        // The file serves only one of several names.
        if !is_free || owner.meta.links > 1 {
            rename_fork(&owner.file, &value)?;
        }
        self.changed();
        owner.file.set_attribute(FORK.as_ref(), None)
    }

    fn store_fork(&self, owner: &Found, fork: &[u8], to: (&Place, &Handle)) -> io::Result<()> {
        let (place, folder) = to;
        let mut attributes = Attributes::read(&owner.file)?;
        attributes.mode &= 0o666;
        (attributes.extended).retain(|(name, _)| ACLS.iter().any(|acl| acl.as_bytes() == name));
        let new = Found::of(folder.make_unnamed(0o600, Creator::ROOT)?)?;
        new.file.write_all_at(&apple_double(fork), 0)?;
        attributes.write(&new.file)?;
        new.file.sync()?;
        folder.link(&place.name, &new.file)?;
        self.moved(place);
        if !self.config.read_only {
            let now_ms = self.clock.now_ms();
            self.pending.add(new.id, Some(place.clone()), now_ms);
        }
        Ok(())
    }
}

/// On ext4 there may be no room for both attributes.
fn rename_fork(file: &Handle, value: &[u8]) -> io::Result<()> {
    let rename = || file.set_attribute(FORMER.as_ref(), Some(value));
    rename().or_else(|_| {
        file.set_attribute(FORK.as_ref(), None)?;
        rename().inspect_err(|_| drop(file.set_attribute(FORK.as_ref(), Some(value))))
    })
}
