//! Builds a tree of stubs from the records of a catalog, for a restore or a recovery.
//!
//! A later record replaces an earlier one, so folders move, and wait in a scratch folder while they
//! have no name. They stay closed until [`Builder::finish`] gives them their attributes.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use rustix::fs::{FileType, OFlags, RenameFlags};

use super::later::{Later, Standing, Upload};
use crate::backing::{Attributes, Backing, Found, Place};
use crate::catalog::{Inode, Record};
use crate::filesystem::{Creator, FileId, Handle, New, unless_gone};
use crate::heirs::{self, Unprotected};
use crate::mark::{Mark, State};
use crate::rights::{self, Digest, Rights};
use crate::upload::meta;
use crate::{names, stranded};

/// The defects of a built tree, by path.
#[derive(Default)]
pub(crate) struct Shortfalls {
    pub(crate) never_uploaded: Vec<PathBuf>,
    pub(crate) outdated: Vec<PathBuf>,
    /// Files and folders whose rights are not known, and which only their owner may use.
    pub(crate) closed: Vec<PathBuf>,
    /// Uploads that had never reached the site of the catalog.
    pub(crate) stranded: Vec<PathBuf>,
    pub(crate) warnings: Vec<String>,
}

/// The defects of one name.
#[derive(Default, PartialEq)]
struct Flaw {
    is_missing: bool,
    is_outdated: bool,
    is_closed: bool,
    is_stranded: bool,
    /// The rights that the folders above it must have.
    above: Option<Digest>,
}

pub(crate) struct Builder<'a> {
    backing: &'a Backing,
    scratch: &'a Found,
    /// The scratch folder, and the folder into which its tree will move.
    pub(crate) destination: Option<(FileId, FileId)>,
    /// The epoch of the catalog, and the uploads after it.
    epoch: u32,
    later: Later,
    /// The files of `later` that the catalog has.
    updated: BTreeSet<String>,
    /// The new id of each folder and of each file with several links, by its old id.
    ids: HashMap<FileId, FileId>,
    /// Each new folder's place in the tree, and the attributes that it gets last.
    folders: BTreeMap<FileId, (Option<Place>, Option<Attributes>)>,
    /// The folders that the catalog lacks, with the owners of the files below them.
    unknown: BTreeMap<FileId, BTreeSet<u32>>,
    flaws: BTreeMap<Place, Flaw>,
    warnings: Vec<String>,
}

/// The name of an inode in the scratch folder.
fn staged(purpose: &str, id: FileId) -> String {
    format!("{purpose}-{}-{}", id.inode, id.generation)
}

impl<'a> Builder<'a> {
    pub(crate) fn new(backing: &'a Backing, scratch: &'a Found, epoch: u32, later: Later) -> Self {
        Self {
            backing,
            scratch,
            destination: None,
            epoch,
            later,
            updated: BTreeSet::new(),
            ids: HashMap::new(),
            folders: BTreeMap::new(),
            unknown: BTreeMap::new(),
            flaws: BTreeMap::new(),
            warnings: Vec::new(),
        }
    }

    /// Puts the entries of the catalog's folder `old` into an existing one.
    pub(crate) fn graft(&mut self, old: FileId, new: FileId) {
        self.ids.insert(old, new);
    }

    /// Whether a restore gives a file anything but its record, or must report it.
    pub(crate) fn is_irregular(&self, inode: &Inode) -> bool {
        let is_uploaded = |mark: &Mark| mark.state != State::Resident;
        let file = meta::file_name(self.epoch, inode.id);
        inode.kind() == FileType::RegularFile
            && (!inode.mark.as_ref().is_some_and(is_uploaded)
                || self.later.newest.contains_key(&file))
    }

    pub(crate) fn apply(&mut self, record: Record) -> Result<()> {
        match record {
            Record::Known { .. } => {}
            Record::Root(old, attributes) => {
                let root = self.backing.root.id;
                self.graft(old, root);
                self.folders.insert(root, (None, Some(attributes)));
            }
            Record::Name {
                folder,
                name,
                inode,
            } => {
                names::check_name(&name).map_err(anyhow::Error::msg)?;
                let place = Place::new(self.folder(folder)?, OsStr::from_bytes(&name));
                ensure!(
                    !self.backing.is_reserved(place.folder, &place.name),
                    "the catalog has a reserved name"
                );
                let set = self.set(&place, inode.map(|inode| *inode));
                set.with_context(|| format!("cannot restore {:?}", self.path(&place)))?;
            }
        }
        Ok(())
    }

    fn path(&self, place: &Place) -> PathBuf {
        let folder = self.backing.path_of(place.folder);
        folder.unwrap_or_default().join(&place.name)
    }

    /// The new folder for an old one.
    fn folder(&mut self, old: FileId) -> Result<FileId> {
        if let Some(new) = self.ids.get(&old) {
            return Ok(*new);
        }
        let place = Place::new(self.scratch.id, staged("new", old));
        (self.scratch.file).make(&place.name, New::Folder(0o700), Creator::ROOT)?;
        let new = self.backing.child(&self.scratch.file, &place.name)?.id;
        self.ids.insert(old, new);
        self.folders.insert(new, (Some(place), None));
        Ok(new)
    }

    fn move_folder(&mut self, id: FileId, to: &Place) -> Result<()> {
        let (place, _) = self.folders.get_mut(&id).context("it is no folder")?;
        let from = place.as_mut().context("it is the root")?;
        let [source, target] = [&*from, to].map(|at| self.backing.open(at.folder, OFlags::PATH));
        match source?.rename(&from.name, (&target?, &to.name), RenameFlags::empty()) {
            // The walk saw an outdated ancestry, which a later record corrects.
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {}
            other => *from = other.map(|()| to.clone())?,
        }
        Ok(())
    }

    fn set(&mut self, place: &Place, inode: Option<Inode>) -> Result<()> {
        let folder = self.backing.open(place.folder, OFlags::PATH)?;
        self.flaws.remove(place);
        match unless_gone(self.backing.child(&folder, &place.name))? {
            Some(old) if old.meta.is_dir() => {
                self.move_folder(old.id, &Place::new(self.scratch.id, staged("out", old.id)))?;
            }
            Some(_) => folder.unlink(&place.name, false)?,
            None => {}
        }
        match inode {
            Some(inode) if inode.kind() == FileType::Directory => {
                let id = self.folder(inode.id)?;
                self.move_folder(id, place)?;
                self.folders.entry(id).or_default().1 = Some(inode.attributes);
            }
            Some(inode) => {
                let flaw = self.set_other((place, &folder), inode)?;
                self.note(place, flaw);
            }
            None => {}
        }
        Ok(())
    }

    fn note(&mut self, place: &Place, flaw: Flaw) {
        match flaw == Flaw::default() {
            true => self.flaws.remove(place),
            false => self.flaws.insert(place.clone(), flaw),
        };
    }

    /// Creates anything but a folder. A file gets the content of its later upload, if it has one.
    fn set_other(&mut self, (place, folder): (&Place, &Handle), mut inode: Inode) -> Result<Flaw> {
        let unprotected = inode.attributes.take(heirs::NAME);
        let is_resident = inode.mark.as_ref().map(|it| it.state) == Some(State::Resident);
        let unprotected = unprotected.and_then(|it| Unprotected::decode(&it));
        let mut rights = unprotected.and_then(|it| it.former).filter(|_| is_resident);
        let mut flaw = Flaw {
            is_outdated: is_resident,
            ..Flaw::default()
        };
        let file = meta::file_name(self.epoch, inode.id);
        if let Some(upload) = self.later.newest.get(&file) {
            let object = &upload.object;
            let old = inode.mark.as_ref();
            let is_other = old.is_none_or(|old| !old.object.is(&object.key, &object.tag()));
            let is_awaited = old.is_none_or(|it| is_resident && upload.mtime > it.mtime);
            if is_other && (upload.standing != Standing::Early || is_awaited) {
                (inode.mark, inode.attributes.mtime) = (Some(upload.mark()), upload.mtime);
                (rights, flaw.above) = (Some(upload.rights), upload.above);
                flaw.is_outdated = upload.was_open;
            }
            self.updated.insert(file);
        }
        if inode.mark.is_none() && inode.kind() == FileType::RegularFile && inode.size > 0 {
            flaw.is_missing = true;
        } else if let Some(linked) = self.ids.get(&inode.id) {
            folder.link(&place.name, &self.backing.find(*linked)?.file)?;
        } else {
            let new = self
                .backing
                .create(self.scratch, (folder, &place.name), &inode)?;
            self.give(&new.file, &inode.attributes, place)?;
            flaw.is_closed = rights.map_or(Ok(false), |it| restrict(&new.file, &it))?;
            if inode.links > 1 {
                (self.scratch.file).link(staged("link", new.id).as_ref(), &new.file)?;
                self.ids.insert(inode.id, new.id);
            }
        }
        Ok(flaw)
    }

    /// ext4 has less room for attributes than XFS. That must not cost the rest of the tree, but a
    /// missing ACL would leave its mask as the rights of the group.
    fn give(&mut self, file: &Handle, attributes: &Attributes, place: &Place) -> Result<()> {
        if let Err(error) = attributes.write(file) {
            rights::close(file)?;
            let path = self.path(place);
            self.warnings.push(format!(
                "cannot set all attributes of {path:?}, so only its owner may use it: {error}"
            ));
        }
        Ok(())
    }

    /// Opens the folder of a path. The folders that it must create are closed to others.
    fn make_parent(&mut self, path: &Path, user: u32) -> Option<Found> {
        let backing = self.backing;
        let unknown = &mut self.unknown;
        let made = backing.make_folders(path.parent()?, &mut |above, name| {
            above.file.make(name, New::Folder(0o700), Creator::ROOT)?;
            unknown.insert(backing.child(&above.file, name)?.id, BTreeSet::new());
            Ok(())
        });
        let parent = made.ok()?;
        let mut folder = parent.id;
        while let Some(owners) = unknown.get_mut(&folder) {
            owners.insert(user);
            folder = backing.parent(folder).ok()?.id;
        }
        Some(parent)
    }

    /// Adds a file that the catalog lacks. What had its name gets a conflict suffix, unless a save
    /// has replaced it.
    fn add(&mut self, upload: Upload) -> Result<()> {
        let spare = Path::new("lost+found").join(upload.file.replace(['/', '\0', '.'], "_"));
        let mut paths = upload.path.iter().chain([&spare]);
        let open = |path: &PathBuf| {
            let folder = self.make_parent(path, upload.rights.user)?;
            Some((folder, path.file_name()?.to_owned()))
        };
        let found = paths.find_map(open);
        let (folder, name) = found.context("cannot create the folder lost+found")?;
        let mut place = Place::new(folder.id, name);
        if let Some(old) = unless_gone(self.backing.child(&folder.file, &place.name))? {
            let aside = names::conflict(&place.name, &upload.object.tag());
            let mark = old.meta.is_file().then(|| Mark::read(&old.file));
            let label = mark
                .transpose()?
                .flatten()
                .map(|it| meta::label(&it.object));
            if old.meta.is_dir() || upload.standing == Standing::Stranded {
                place.name = aside;
            } else if label.is_some_and(|label| self.later.replaced.contains(&label)) {
                folder.file.unlink(&place.name, false)?;
            } else {
                let flaw = self.flaws.remove(&place).unwrap_or_default();
                (folder.file).rename(&place.name, (&folder.file, &aside), RenameFlags::empty())?;
                self.note(&Place::new(folder.id, aside), flaw);
            }
        }
        // It inherits the folder's default ACL, as the lost file probably did.
        let has_digest = upload.rights.digest.is_some();
        let home = if has_digest { &folder } else { self.scratch };
        let new = self.backing.new_stub(home, upload.object, upload.mtime)?;
        let is_stranded = upload.standing == Standing::Stranded;
        is_stranded.then(|| stranded::set(&new.file)).transpose()?;
        let flaw = Flaw {
            is_missing: false,
            is_stranded,
            is_outdated: upload.was_open,
            is_closed: restrict(&new.file, &upload.rights)?,
            above: upload
                .above
                .filter(|_| !self.unknown.contains_key(&folder.id)),
        };
        self.note(&place, flaw);
        Ok(folder.file.link(&place.name, &new.file)?)
    }

    /// Gives the folders their attributes, and adds the later uploads that had no record.
    pub(crate) fn finish(mut self) -> Result<Shortfalls> {
        let backing = self.backing;
        for (id, (place, attributes)) in std::mem::take(&mut self.folders) {
            if let Some(attributes) = attributes {
                let folder = backing.find(id)?.file;
                let is_root = id == backing.root.id;
                let place = place.unwrap_or_else(|| Place::new(id, ""));
                self.give(backing.holder(id, &folder), &attributes, &place)?;
                folder.set_times(None, Some(attributes.mtime))?;
                is_root.then(|| backing.mirror_root()).transpose()?;
            }
        }
        let mut rest = Vec::from_iter(std::mem::take(&mut self.later.newest).into_values());
        rest.retain(|it| !self.updated.contains(&it.file) && it.standing != Standing::Early);
        rest.sort_by_key(|upload| upload.order);
        for upload in rest {
            let key = upload.object.key.clone();
            let added = self.add(upload);
            added.with_context(|| format!("cannot restore {key:?}"))?;
        }
        self.shortfalls()
    }

    /// Closes what lies in folders with other rights than at its upload, and lists all flaws.
    fn shortfalls(mut self) -> Result<Shortfalls> {
        let backing = self.backing;
        let mut found = Shortfalls::default();
        for (id, owners) in &self.unknown {
            let folder = backing.find(*id)?.file;
            let is_shared = owners.len() > 1;
            folder.set_owner(owners.first().copied().filter(|_| !is_shared), None)?;
            rights::close(&folder)?;
            found.closed.push(backing.path_of(*id).unwrap_or_default());
        }
        for (place, mut flaw) in std::mem::take(&mut self.flaws) {
            if flaw.above.is_some()
                && backing.rights_from(place.folder, self.destination).ok() != flaw.above
            {
                rights::close(&backing.at(&place)?.file)?;
                flaw.is_closed = true;
            }
            let path = self.path(&place);
            found
                .stranded
                .extend(flaw.is_stranded.then(|| path.clone()));
            found.closed.extend(flaw.is_closed.then(|| path.clone()));
            found
                .outdated
                .extend(flaw.is_outdated.then(|| path.clone()));
            found.never_uploaded.extend(flaw.is_missing.then_some(path));
        }
        found.warnings = self.warnings;
        Ok(found)
    }
}

/// Gives a file the rights that belong to its content. Returns whether it had to be closed instead.
fn restrict(file: &Handle, rights: &Rights) -> Result<bool> {
    let is_closed = !rights.impose(file)?;
    is_closed.then(|| rights::close(file)).transpose()?;
    Ok(is_closed)
}

impl Upload {
    pub(crate) fn mark(&self) -> Mark {
        Mark {
            state: State::Migrated,
            object: self.object.clone(),
            mtime: self.mtime,
        }
    }
}
