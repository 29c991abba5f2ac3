//! Rebuilds a volume's tree as stubs, from its newest catalog and the uploads after that.

use std::collections::{BTreeMap, HashMap};
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use enfilade_remote::s3::Entry;
use http::HeaderMap;
use parking_lot::Mutex;
use rustix::fs::{AtFlags, FileType, Mode, OFlags};
use rustix::io::Errno;
use serde::Serialize;

use crate::backing::{
    Attributes, Backing, FileId, Found, Place, STAGING, STATE, set_times, unless_gone,
};
use crate::bucket::{Cluster, header, object_of};
use crate::catalog::{Inode, Manifest, Record};
use crate::config::{Config, Folder};
use crate::daemon::LEDGER;
use crate::ledger::{Known, Ledger};
use crate::mark::{Mark, Object, State, Time};
use crate::parallel::{self, WORKERS};
use crate::upload::{file_name, meta, origin};
use crate::{names, stub};

/// The result of a restore.
#[derive(Debug, Default, Serialize)]
pub struct Restored {
    /// The name of the catalog; `None` if the volume never wrote one.
    pub catalog: Option<String>,
    /// The time at which it began, in milliseconds of Unix time.
    pub catalog_ms: Option<u64>,
    /// The regular files.
    pub files: u64,
    /// Their bytes.
    pub bytes: u64,
    /// The files that were uploaded after the catalog.
    pub later_uploads: u64,
    /// The files that were never uploaded, and are missing.
    pub never_uploaded: Vec<String>,
    /// The files that had changed since their last upload, and have its content.
    pub outdated: Vec<String>,
    /// Catalogs that could not be read, and attributes that could not be set.
    pub warnings: Vec<String>,
}

/// An upload that the catalog does not know.
pub(crate) struct Later {
    object: Object,
    /// Orders the uploads of one file.
    modified_ms: u64,
    path: Option<PathBuf>,
    attributes: Attributes,
}

struct Builder<'a> {
    backing: &'a Backing,
    staging: Found,
    epoch: u32,
    /// The newest later upload of each file, by [`file_name`].
    later: HashMap<String, (Later, bool)>,
    /// The new id of each folder and of each file with several links, by its old id.
    ids: HashMap<FileId, FileId>,
    /// Each new folder's place in the tree, and the attributes that it gets last.
    folders: HashMap<FileId, (Option<Place>, Option<Attributes>)>,
    /// Names whose content is missing (`true`) or old.
    incomplete: BTreeMap<Place, bool>,
    warnings: Vec<String>,
}

/// Fills a folder whose description says `restoring`. An earlier attempt's files are removed.
pub fn restore(folder: &Folder, config: &Config, cluster: &Cluster) -> Result<Restored> {
    clear(folder.path())?;
    let backing = Backing::new(folder.path())?;
    let (ledger, mut restored) = (Ledger::new(backing.state(LEDGER)), Restored::default());
    let catalog = choose_catalog(cluster, (config.id, 0), &mut restored.warnings)?;
    if let Some((name, manifest)) = &catalog {
        (restored.catalog, restored.catalog_ms) = (Some(name.clone()), Some(manifest.begun_ms));
        load_ledger(cluster, (name, manifest), &ledger)?;
    }
    let later = later_uploads(cluster, config.id, &ledger)?;
    restored.later_uploads = later.len() as u64;
    let mut builder = Builder {
        backing: &backing,
        staging: Found::of(backing.staging.try_clone()?)?,
        epoch: catalog.as_ref().map_or(0, |(_, manifest)| manifest.epoch),
        later: later
            .into_iter()
            .map(|(name, one)| (name, (one, false)))
            .collect(),
        ids: HashMap::new(),
        folders: HashMap::new(),
        incomplete: BTreeMap::new(),
        warnings: Vec::new(),
    };
    if let Some((name, manifest)) = &catalog {
        cluster.read_catalog(name, manifest, &mut |record| builder.apply(record))?;
    }
    builder.finish(&mut restored)?;
    let mut stubs = Vec::new();
    let enter = |stubs: &mut Vec<(Object, FileId)>| {
        ledger.edit(|edit| {
            stubs
                .drain(..)
                .try_for_each(|(object, id)| edit.point(&object.key, &object.tag(), id))
        })
    };
    backing.walk_files(&mut |entry| {
        restored.files += 1;
        restored.bytes += entry.found.meta.len();
        stubs.extend(Mark::read(&entry.found.file)?.map(|mark| (mark.object, entry.found.id)));
        if stubs.len() >= 10_000 {
            enter(&mut stubs)
        } else {
            Ok(())
        }
    })?;
    enter(&mut stubs)?;
    ledger.edit(|edit| edit.advance(|it| (it.awaits_check, it.is_complete) = (true, true)))?;
    rustix::fs::syncfs(&backing.root.file)?;
    Ok(restored)
}

fn clear(folder: &Path) -> Result<()> {
    let state = folder.join(STATE);
    for entry in fs::read_dir(folder)?.chain(fs::read_dir(state.join(STAGING))?) {
        let entry = entry?;
        match entry.file_type()?.is_dir() {
            _ if entry.path() == state => {}
            true => fs::remove_dir_all(entry.path())?,
            false => fs::remove_file(entry.path())?,
        }
    }
    unless_gone(fs::remove_file(state.join(LEDGER)))?;
    Ok(())
}

/// The volume's newest catalog that can be read whole.
pub(crate) fn choose_catalog(
    cluster: &Cluster,
    (volume, since_epoch): (u64, u32),
    warnings: &mut Vec<String>,
) -> Result<Option<(String, Manifest)>> {
    let first = format!("{since_epoch:010}");
    for name in cluster
        .catalog_names()?
        .into_iter()
        .filter(|name| *name >= first)
    {
        let read = cluster.manifest(&name).and_then(|manifest| {
            cluster
                .read_catalog(&name, &manifest, &mut |_| Ok(()))
                .map(|()| manifest)
        });
        match read {
            Ok(manifest) if manifest.volume == volume => return Ok(Some((name, manifest))),
            Ok(_) => {}
            Err(error) => warnings.push(format!("cannot read catalog {name}: {error:#}")),
        }
    }
    match warnings.first() {
        Some(first) => bail!("{first}. Make it readable, and try again"),
        None => Ok(None),
    }
}

pub(crate) fn load_ledger(
    cluster: &Cluster,
    catalog: (&str, &Manifest),
    ledger: &Ledger,
) -> Result<()> {
    let mut rows = Vec::new();
    let flush = |rows: &mut Vec<(String, String, Known)>| {
        ledger.edit(|edit| {
            rows.drain(..)
                .try_for_each(|(key, tag, row)| edit.set_known(&key, &tag, Some(&row)))
        })
    };
    cluster.read_catalog(catalog.0, catalog.1, &mut |record| {
        if let Record::Known { key, tag, is_own } = record {
            rows.push((key, tag, Known::new(None, is_own)));
        }
        if rows.len() >= 10_000 {
            flush(&mut rows)
        } else {
            Ok(())
        }
    })?;
    flush(&mut rows)
}

/// Enters the volume's uploads that the ledger lacks, and returns the newest of each file.
pub(crate) fn later_uploads(
    cluster: &Cluster,
    id: u64,
    ledger: &Ledger,
) -> Result<HashMap<String, Later>> {
    let mut newest = HashMap::<String, Later>::new();
    cluster.list(&cluster.s3, &mut |mut page| {
        let is_file =
            |key: &str| !key.starts_with(names::RESERVED) || key.starts_with(names::FILES);
        page.retain(|entry| !entry.marker && is_file(&entry.key));
        let own = Mutex::new(BTreeMap::new());
        parallel::each(WORKERS, page.iter().enumerate(), |(index, entry)| {
            let object = object_of(entry);
            if ledger.known(&object.key, &object.tag())?.is_none() {
                let found = cluster.metadata(&object)?;
                own.lock()
                    .extend(describe(id, entry, &found).map(|upload| (index, upload)));
            }
            Ok(())
        })?;
        ledger.edit(|edit| {
            for (name, upload) in own.into_inner().into_values() {
                let (object, known) = (&upload.object, Known::new(None, true));
                edit.set_known(&object.key, &object.tag(), Some(&known))?;
                if newest
                    .get(&name)
                    .is_none_or(|other| other.modified_ms < upload.modified_ms)
                {
                    newest.insert(name, upload);
                }
            }
            Ok(())
        })
    })?;
    Ok(newest)
}

/// Reads the metadata of an upload; `None` if another client wrote the version.
fn describe(volume: u64, entry: &Entry, found: &HeaderMap) -> Option<(String, Later)> {
    header(found, meta::ORIGIN).filter(|text| *text == origin(volume, &entry.key))?;
    let number = |name| header(found, name)?.parse::<u32>().ok();
    let (seconds, nanos) = header(found, meta::MTIME)?.split_once('.')?;
    let nanos = nanos.parse().ok().filter(|nanos| *nanos < 1_000_000_000)?;
    let mtime = Time(seconds.parse().ok()?, nanos);
    let hash = hex::decode(header(found, meta::HASH)?)
        .ok()?
        .try_into()
        .ok();
    let spelt = header(found, meta::PATH).and_then(|text| hex::decode(text).ok());
    let later = Later {
        object: Object {
            hash,
            ..object_of(entry)
        },
        modified_ms: entry.modified_ms,
        path: names::path_of_bytes(spelt.as_deref().unwrap_or(entry.key.as_bytes())).ok(),
        attributes: Attributes {
            // Any client can forge metadata, so it grants no rights.
            mode: number(meta::MODE)? & 0o777,
            user: number(meta::USER)?,
            group: number(meta::GROUP)?,
            atime: mtime,
            mtime,
            extended: Vec::new(),
        },
    };
    Some((header(found, meta::FILE)?.to_owned(), later))
}

/// The name of an inode in the staging folder.
fn staged(id: FileId) -> String {
    file_name(0, id)
}

impl Builder<'_> {
    fn apply(&mut self, record: Record) -> Result<()> {
        match record {
            Record::Known { .. } => {}
            Record::Root(old, attributes) => {
                let root = self.backing.root.id;
                self.ids.insert(old, root);
                self.folders.insert(root, (None, Some(attributes)));
            }
            Record::Name {
                folder,
                name,
                inode,
            } => {
                names::check_name(&name).map_err(anyhow::Error::msg)?;
                let place = Place::new(self.folder(folder)?, OsStr::from_bytes(&name));
                if self.backing.is_reserved(place.folder, &place.name) {
                    bail!("the catalog has a reserved name");
                }
                let set = self.set(&place, inode.map(|inode| *inode));
                set.with_context(|| format!("cannot restore {:?}", self.path(&place)))?;
            }
        }
        Ok(())
    }

    fn path(&self, place: &Place) -> PathBuf {
        self.backing
            .path_of(place.folder)
            .unwrap_or_default()
            .join(&place.name)
    }

    /// The new folder for an old one. It waits in the staging folder until it gets a name.
    fn folder(&mut self, old: FileId) -> Result<FileId> {
        if let Some(new) = self.ids.get(&old) {
            return Ok(*new);
        }
        let (staging, name) = (&self.staging.file, format!("new-{}", staged(old)));
        rustix::fs::mkdirat(staging, &name, Mode::RWXU)?;
        let new = self.backing.child(staging, name.as_ref())?.id;
        self.ids.insert(old, new);
        self.folders
            .insert(new, (Some(Place::new(self.staging.id, name)), None));
        Ok(new)
    }

    fn move_folder(&mut self, id: FileId, to: &Place) -> Result<()> {
        let (place, _) = self.folders.get_mut(&id).context("it is no folder")?;
        let from = place.as_mut().context("it is the root")?;
        let [source, target] = [&*from, to].map(|at| self.backing.open(at.folder, OFlags::PATH));
        match rustix::fs::renameat(source?, &from.name, target?, &to.name) {
            // The walk saw an outdated ancestry, which a later record corrects.
            Err(Errno::INVAL) => {}
            other => *from = other.map(|()| to.clone())?,
        }
        Ok(())
    }

    fn set(&mut self, place: &Place, inode: Option<Inode>) -> Result<()> {
        let folder = self.backing.open(place.folder, OFlags::PATH)?;
        self.incomplete.remove(place);
        match unless_gone(self.backing.child(&folder, &place.name))? {
            Some(old) if old.meta.is_dir() => {
                self.move_folder(
                    old.id,
                    &Place::new(self.staging.id, format!("out-{}", staged(old.id))),
                )?;
            }
            Some(_) => rustix::fs::unlinkat(&folder, &place.name, AtFlags::empty())?,
            None => {}
        }
        let Some(mut inode) = inode else {
            return Ok(());
        };
        if FileType::from_raw_mode(inode.attributes.mode) == FileType::Directory {
            let id = self.folder(inode.id)?;
            self.move_folder(id, place)?;
            self.folders.entry(id).or_default().1 = Some(inode.attributes);
            return Ok(());
        }
        self.update(&mut inode);
        let is_file = FileType::from_raw_mode(inode.attributes.mode) == FileType::RegularFile;
        match &inode.mark {
            None if is_file && inode.size > 0 => {
                self.incomplete.insert(place.clone(), true);
                return Ok(());
            }
            Some(mark) if mark.state == State::Resident => {
                self.incomplete.insert(place.clone(), false);
            }
            _ => {}
        }
        if let Some(linked) = self.ids.get(&inode.id) {
            return Ok(stub::name(
                &self.backing.find(*linked)?.file,
                &folder,
                &place.name,
            )?);
        }
        let new = self.create(&folder, &place.name, &inode)?;
        self.give(&new.file, &inode.attributes, place);
        if inode.links > 1 {
            stub::name(
                &new.file,
                &self.staging.file,
                format!("link-{}", staged(new.id)),
            )?;
            self.ids.insert(inode.id, new.id);
        }
        Ok(())
    }

    /// Gives a file the content of its later upload, if it has one.
    fn update(&mut self, inode: &mut Inode) {
        if let Some((later, is_used)) = self.later.get_mut(&file_name(self.epoch, inode.id)) {
            *is_used = true;
            if inode
                .mark
                .as_ref()
                .is_none_or(|it| !it.object.is(&later.object.key, &later.object.tag()))
            {
                let (object, mtime) = (later.object.clone(), later.attributes.mtime);
                let state = State::Migrated;
                (inode.mark, inode.attributes.mtime) = (
                    Some(Mark {
                        state,
                        object,
                        mtime,
                    }),
                    mtime,
                );
                inode.attributes.mode &= !0o6000;
                inode
                    .attributes
                    .extended
                    .retain(|(name, _)| name != b"security.capability");
            }
        }
    }

    fn create(&self, folder: &fs::File, name: &OsStr, inode: &Inode) -> Result<Found> {
        match (&inode.mark, FileType::from_raw_mode(inode.attributes.mode)) {
            (Some(mark), _) => {
                let (object, mtime) = (mark.object.clone(), inode.attributes.mtime);
                stub::name(
                    &self.backing.new_stub(&self.staging, object, mtime)?.file,
                    folder,
                    name,
                )?;
            }
            (None, FileType::Symlink) => rustix::fs::symlinkat(&inode.target[..], folder, name)?,
            (None, kind) => rustix::fs::mknodat(folder, name, kind, Mode::empty(), inode.device)?,
        }
        Ok(self.backing.child(folder, name)?)
    }

    /// ext4 has less room for attributes than XFS. That must not cost the rest of the tree.
    fn give(&mut self, file: &fs::File, attributes: &Attributes, place: &Place) {
        if let Err(error) = attributes.write(file) {
            let path = self.path(place);
            self.warnings
                .push(format!("cannot set all attributes of {path:?}: {error}"));
        }
    }

    /// Adds a file that the catalog lacks. What had its name gets a conflict suffix.
    fn add(&mut self, name: &str, later: Later) -> Result<()> {
        let spare = Path::new("lost+found").join(name.replace(['/', '\0', '.'], "_"));
        let open = |path: &Path| {
            let folder = self.backing.make_folders(path.parent()?, &|_| {}).ok()?;
            Some((folder, path.file_name()?.to_owned()))
        };
        let found = later
            .path
            .as_deref()
            .and_then(open)
            .or_else(|| open(&spare));
        let (folder, mut name) = found.context("cannot create the folder lost+found")?;
        if let Some(old) = unless_gone(self.backing.child(&folder.file, &name))? {
            let aside = names::conflict(&name, &later.object.tag());
            match old.meta.is_dir() {
                true => name = aside,
                false => rustix::fs::renameat(&folder.file, &name, &folder.file, aside)?,
            }
        }
        let (place, mtime) = (Place::new(folder.id, &name), later.attributes.mtime);
        let new = self.backing.new_stub(&self.staging, later.object, mtime)?;
        self.give(&new.file, &later.attributes, &place);
        self.incomplete.remove(&place);
        Ok(stub::name(&new.file, &folder.file, name)?)
    }

    fn finish(mut self, restored: &mut Restored) -> Result<()> {
        for (id, (place, attributes)) in std::mem::take(&mut self.folders) {
            if let Some(attributes) = attributes {
                let (folder, backing) = (self.backing.find(id)?.file, self.backing);
                let place = place.unwrap_or_else(|| Place::new(id, ""));
                self.give(backing.holder(id, &folder), &attributes, &place);
                set_times(&folder, None, Some(attributes.mtime))?;
            }
        }
        self.backing.mirror_root()?;
        let later = std::mem::take(&mut self.later).into_iter();
        let mut later: Vec<_> = later.filter(|(_, (_, is_used))| !is_used).collect();
        later.sort_by_key(|(_, (upload, _))| upload.modified_ms);
        for (name, (upload, _)) in later {
            let key = upload.object.key.clone();
            self.add(&name, upload)
                .with_context(|| format!("cannot restore {key:?}"))?;
        }
        for (place, is_missing) in &self.incomplete {
            let path = self.path(place);
            let list = if *is_missing {
                &mut restored.never_uploaded
            } else {
                &mut restored.outdated
            };
            list.extend((!path.starts_with(STATE)).then(|| path.to_string_lossy().into_owned()));
        }
        restored.warnings.append(&mut self.warnings);
        // The remaining entries were deleted while the catalog was written.
        for entry in fs::read_dir(self.backing.state(STAGING))? {
            let path = entry?.path();
            fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path))?;
        }
        Ok(())
    }
}
