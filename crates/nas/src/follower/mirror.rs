//! Makes a tree equal to a catalog, while clients read it.
//!
//! The *twin* of one of the writer's inodes is the local inode that stands for it. It stays while
//! its content does, so a file keeps its local data and its NFS handle across renames.
//!
//! The comparison prepares all new inodes out of sight. The changes then come in an order in which
//! **no state, even after a crash, lets in anyone whom both catalogs keep out**: inodes with new
//! rights are closed, names go, files come, folders come, and last the new rights are set.
//! Each run compares with the tree itself, so it also repairs an interrupted one.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;

use anyhow::{Context as _, Result, ensure};
use rustix::fs::{FileType, OFlags, RenameFlags};

use super::Shown;
use super::style::Style;
use crate::backing::{Backing, Found, Place};
use crate::bug::Bug;
use crate::catalog::{Catalog, Entries, Inode, Record};
use crate::cluster::Cluster;
use crate::filesystem::{Creator, FileId, Handle, New, unless_gone};
use crate::ledger::{BATCH, Ledger, Side};
use crate::mark::{Mark, PIN, Time};
use crate::restore::builder::Builder;
use crate::volume::Volume;
use crate::walk::has_pin;
use crate::{names, rights};

/// By the inode number and the generation at the writer.
const TWINS: Side<FileId> = Side::named("twins");

/// The changes to the visible tree.
#[derive(Default)]
struct Plan {
    /// The inodes that get other attributes, each with whether its rights change.
    styles: BTreeMap<FileId, (Style, bool)>,
    removed: Vec<(Place, FileId)>,
    /// Anything but a folder, by its name in the staging folder.
    files: Vec<(OsString, Place)>,
    /// The folders that are new or have moved.
    folders: BTreeMap<FileId, Place>,
    /// The mtimes of the folders whose entries change.
    mtimes: Vec<(FileId, Time)>,
}

pub(crate) struct Mirror<'a> {
    backing: &'a Backing,
    ledger: &'a Ledger,
    /// The volume, if it is mounted.
    live: Option<&'a Volume>,
    /// Whether the writer's ids are new, so that an inode without a twin may take the one under its
    /// name.
    adopts: bool,
    /// The twins that the ledger does not have yet.
    twins: HashMap<FileId, FileId>,
    /// The folders that this run has made, which no client can see.
    hidden: BTreeSet<FileId>,
    plan: Plan,
    warnings: Vec<String>,
}

/// The name of a folder in the staging folder.
fn staged(id: FileId) -> OsString {
    format!("folder-{}-{}", id.inode, id.generation).into()
}

fn row_key(id: FileId) -> (String, String) {
    (id.inode.to_string(), id.generation.to_string())
}

/// Whether an inode has the content of a record.
fn is_like(found: &Found, inode: &Inode) -> Result<bool> {
    let meta = &found.meta;
    Ok(match inode.kind() {
        kind if kind != FileType::from_raw_mode(meta.mode) || meta.links == 0 => false,
        FileType::RegularFile => match (Mark::read(&found.file).ok().flatten(), &inode.mark) {
            (Some(Mark { object: own, .. }), Some(Mark { object, .. })) => {
                own.is(&object.key, &object.tag())
                    && (&own.etag, meta.size) == (&object.etag, object.size)
            }
            (own, wanted) => own.is_none() && wanted.is_none() && meta.size == 0,
        },
        FileType::Symlink => found.file.target()? == inode.target,
        FileType::Directory => true,
        _ => meta.device == inode.device,
    })
}

impl<'a> Mirror<'a> {
    pub(crate) fn new(backing: &'a Backing, ledger: &'a Ledger, live: Option<&'a Volume>) -> Self {
        Self {
            backing,
            ledger,
            live,
            adopts: false,
            twins: HashMap::new(),
            hidden: BTreeSet::new(),
            plan: Plan::default(),
            warnings: Vec::new(),
        }
    }

    /// Gives the tree the state of a catalog, durably. Returns warnings.
    pub(crate) fn show(mut self, cluster: &Cluster, catalog: &Catalog) -> Result<Vec<String>> {
        self.run(cluster, catalog)?;
        Ok(self.warnings)
    }

    /// As [`Self::show`], and then lets a restore rebuild the files that it would treat otherwise.
    pub(crate) fn complete(
        mut self,
        cluster: &Cluster,
        catalog: &Catalog,
        builder: &mut Builder<'_>,
    ) -> Result<Vec<String>> {
        self.run(cluster, catalog)?;
        self.ledger.change_follower_state(|it| it.is_torn = true)?;
        let translator = catalog.translator(cluster, self.ledger)?;
        let folders = catalog.folders(cluster, translator)?;
        folders.read((cluster, translator), &mut |folder, mut entries| {
            entries.retain(|_, inode| builder.is_irregular(inode));
            let Some(twin) = self.twin(folder)?.filter(|_| !entries.is_empty()) else {
                return Ok(());
            };
            builder.graft(folder, twin.id);
            for (name, inode) in entries {
                let inode = Some(inode.into());
                builder.apply(Record::Name {
                    folder,
                    name,
                    inode,
                })?;
            }
            Ok(twin.file.set_times(None, Some(twin.meta.mtime))?)
        })?;
        Ok(self.warnings)
    }

    fn run(&mut self, cluster: &Cluster, catalog: &Catalog) -> Result<()> {
        let backing = self.backing;
        let manifest = &catalog.manifest;
        let lineage = format!("{} {} {:?}", manifest.volume, manifest.epoch, manifest.site);
        self.adopts = self.ledger.follower_state()?.lineage != lineage;
        if self.adopts {
            self.ledger.change_follower_state(|it| it.lineage.clear())?;
            self.ledger.clear(&TWINS)?;
        }
        backing.empty(&backing.staging)?;
        let translator = catalog.translator(cluster, self.ledger)?;
        let folders = catalog.folders(cluster, translator)?;
        let (top, attributes) = folders.root.clone();
        let style = Style::new(attributes);
        let root_mtime = style.mtime();
        self.twins.insert(top, backing.root.id);
        self.restyle(&backing.root, style)?;
        folders.read((cluster, translator), &mut |it, entries| {
            self.compare(it, entries)
        })?;
        self.save_twins()?;
        (self.ledger).change_follower_state(|it| (it.lineage, it.is_torn) = (lineage, true))?;
        let plan = std::mem::take(&mut self.plan);
        self.apply(&plan)?;
        backing.root.file.set_times(None, Some(root_mtime))?;
        backing.empty(&backing.staging)?;
        backing.sync_names(cluster.clock.now())?;
        let shown = Some(Shown::of(catalog));
        (self.ledger).change_follower_state(|it| (it.shown, it.is_torn) = (shown, false))?;
        self.live.map(|it| recall_pinned(it, &plan)).transpose()?;
        self.forget_twins(&plan)
    }

    fn twin(&self, old: FileId) -> Result<Option<Found>> {
        let (inode, generation) = row_key(old);
        let id = match self.twins.get(&old) {
            Some(id) => Some(*id),
            None => self.ledger.row(&TWINS, (&inode, &generation))?,
        };
        let found = id
            .map(|id| unless_gone(self.backing.find(id)))
            .transpose()?;
        Ok(found.flatten().filter(|found| found.meta.links > 0))
    }

    fn save_twins(&mut self) -> Result<()> {
        let row = |(old, new)| {
            let (inode, generation) = row_key(old);
            (inode, generation, Some(new))
        };
        (self.ledger).store(&TWINS, &Vec::from_iter(self.twins.drain().map(row)))?;
        self.ledger.flush()
    }

    fn forget_twins(&self, plan: &Plan) -> Result<()> {
        if plan.removed.is_empty() && plan.files.is_empty() {
            return Ok(());
        }
        self.ledger.pages(&TWINS, &mut |mut page| {
            page.retain(|(.., id)| matches!(unless_gone(self.backing.find(*id)), Ok(None)));
            let gone = Vec::from_iter(page.into_iter().map(|(one, other, _)| (one, other, None)));
            self.ledger.store(&TWINS, &gone)
        })?;
        self.ledger.flush()
    }

    /// The twin of a folder. A new one waits in the staging folder.
    fn folder(&mut self, old: FileId) -> Result<Found> {
        if let Some(twin) = self.twin(old)?.filter(|twin| twin.meta.is_dir()) {
            return Ok(twin);
        }
        let staging = &self.backing.staging.file;
        staging.make("new".as_ref(), New::Folder(0o700), Creator::ROOT)?;
        let new = self.backing.child(staging, "new".as_ref())?;
        staging.rename(
            "new".as_ref(),
            (staging, &staged(new.id)),
            RenameFlags::empty(),
        )?;
        self.twins.insert(old, new.id);
        self.hidden.insert(new.id);
        Ok(new)
    }

    fn restyle(&mut self, found: &Found, new: Style) -> Result<()> {
        let old = Style::read(self.backing.holder(found.id, &found.file))?;
        if old != new {
            let closes = !new.has_rights_of(&old) && !self.hidden.contains(&found.id);
            self.plan.styles.insert(found.id, (new, closes));
        }
        Ok(())
    }

    /// Plans the changes to one folder.
    fn compare(&mut self, old: FileId, mut entries: Entries) -> Result<()> {
        let backing = self.backing;
        let folder = self.folder(old)?;
        let planned = |it: &Plan| it.removed.len() + it.files.len() + it.folders.len();
        let before = planned(&self.plan);
        // A file that was never uploaded cannot be shown.
        let is_file = |inode: &Inode| inode.kind() == FileType::RegularFile;
        entries.retain(|_, inode| inode.mark.is_some() || inode.size == 0 || !is_file(inode));
        let mut present = Vec::new();
        folder.file.names(&mut |name| {
            present.push(name.to_owned());
            Ok(())
        })?;
        for name in present {
            if !backing.is_reserved(folder.id, &name) && !entries.contains_key(name.as_bytes()) {
                let id = backing.child(&folder.file, &name)?.id;
                self.plan.removed.push((Place::new(folder.id, name), id));
            }
        }
        for (name, inode) in entries {
            names::check_name(&name).map_err(anyhow::Error::msg)?;
            let place = Place::new(folder.id, OsStr::from_bytes(&name));
            let is_reserved = backing.is_reserved(place.folder, &place.name);
            ensure!(!is_reserved, "the catalog has a reserved name");
            let compared = self.compare_name((&place, &folder.file), &inode);
            compared.with_context(|| format!("cannot prepare {:?}", place.name))?;
        }
        if planned(&self.plan) > before {
            self.plan.mtimes.push((folder.id, folder.meta.mtime));
        }
        match self.twins.len() >= BATCH {
            true => self.save_twins(),
            false => Ok(()),
        }
    }

    fn compare_name(&mut self, (place, folder): (&Place, &Handle), inode: &Inode) -> Result<()> {
        let backing = self.backing;
        let present = unless_gone(backing.child(folder, &place.name))?;
        let is_folder = inode.kind() == FileType::Directory;
        let mut twin = self.twin(inode.id)?;
        if let Some(found) = present.as_ref().filter(|_| twin.is_none() && self.adopts)
            && (is_folder || found.meta.links == 1)
            && is_like(found, inode)?
        {
            self.twins.insert(inode.id, found.id);
            twin = Some(found.clone());
        }
        twin = match twin {
            _ if is_folder => Some(self.folder(inode.id)?),
            Some(twin) if is_like(&twin, inode)? => Some(twin),
            _ => None,
        };
        if let Some(twin) = &twin {
            self.restyle(twin, Style::of(inode))?;
        }
        match (&present, &twin) {
            (Some(present), Some(twin)) if present.id == twin.id => return Ok(()),
            // Any other file is replaced in one step.
            (Some(present), _) if is_folder || present.meta.is_dir() => {
                self.plan.removed.push((place.clone(), present.id));
            }
            _ => {}
        }
        if let Some(twin) = twin.as_ref().filter(|_| is_folder) {
            self.plan.folders.insert(twin.id, place.clone());
            return Ok(());
        }
        let spare = OsString::from(format!("file-{}", self.plan.files.len()));
        let mut to = (folder, &*place.name);
        if !self.hidden.contains(&place.folder) {
            to = (&backing.staging.file, &spare);
            self.plan.files.push((spare.clone(), place.clone()));
        }
        if let Some(twin) = twin {
            return Ok(to.0.link(to.1, &twin.file)?);
        }
        let new = backing.create(&backing.staging, to, inode)?;
        self.twins.insert(inode.id, new.id);
        if new.meta.is_file() && present.is_some_and(|old| has_pin(&old.file)) {
            new.file.set_attribute(PIN.as_ref(), Some(b""))?;
        }
        self.give(&new, &Style::of(inode))
    }

    /// ext4 has less room for attributes than XFS. That must not cost the rest of the tree.
    fn give(&mut self, found: &Found, style: &Style) -> Result<()> {
        let active = self.live.map(|volume| volume.files.get(found.id));
        let _open = active.as_ref().map(|active| active.state.lock());
        let holder = self.backing.holder(found.id, &found.file);
        match style.write(holder) {
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENOSPC | libc::E2BIG)) => {
                rights::close(holder)?;
                let inode = found.id.inode;
                self.warnings.push(format!(
                    "cannot set all attributes of inode {inode}, so it is closed: {error}"
                ));
                Ok(())
            }
            other => Ok(other?),
        }
    }

    fn apply(&mut self, plan: &Plan) -> Result<()> {
        let backing = self.backing;
        let staging = &backing.staging.file;
        for (id, _) in plan.styles.iter().filter(|(_, (_, closes))| *closes) {
            let found = backing.find(*id)?;
            if !found.meta.is_symlink() && !Bug::OpensBeforeClosing.is_injected() {
                backing.holder(*id, &found.file).set_mode(0)?;
                self.live
                    .inspect(|volume| volume.invalidate_attributes(*id));
            }
        }
        self.remove(plan)?;
        for (spare, place) in &plan.files {
            let folder = backing.open(place.folder, OFlags::PATH)?;
            if let Some(old) = unless_gone(backing.child(&folder, &place.name))? {
                self.keep(old);
            }
            staging.rename(spare, (&folder, &place.name), RenameFlags::empty())?;
            self.live.inspect(|volume| volume.invalidate(place));
        }
        for (id, place) in &plan.folders {
            let folder = backing.open(place.folder, OFlags::PATH)?;
            match staging.rename(&staged(*id), (&folder, &place.name), RenameFlags::empty()) {
                // The walk saw it in a folder that had lost its name, or under a second name.
                Err(error) if matches!(error.raw_os_error(), Some(libc::EINVAL | libc::ENOENT)) => {
                }
                other => other?,
            }
        }
        for (id, mtime) in &plan.mtimes {
            backing.find(*id)?.file.set_times(None, Some(*mtime))?;
        }
        for (id, (style, _)) in &plan.styles {
            self.give(&backing.find(*id)?, style)?;
            self.live
                .inspect(|volume| volume.invalidate_attributes(*id));
        }
        Ok(backing.mirror_root()?)
    }

    /// Lets clients finish with a file that may be about to lose its last name.
    fn keep(&self, found: Found) {
        if let Some(volume) = self.live {
            volume.nodes.keep(found, true);
        }
    }

    /// Removes names. Folders go to the staging folder, with those below them that will return.
    fn remove(&self, plan: &Plan) -> Result<()> {
        let backing = self.backing;
        let stage = |folder: &Handle, name: &OsStr, id| {
            folder.rename(
                name,
                (&backing.staging.file, &staged(id)),
                RenameFlags::empty(),
            )
        };
        let mut doomed = Vec::new();
        for (place, id) in &plan.removed {
            let folder = backing.open(place.folder, OFlags::PATH)?;
            let found = backing.child(&folder, &place.name)?;
            if found.meta.is_dir() {
                stage(&folder, &place.name, *id)?;
                doomed.extend(Some(*id).filter(|id| !plan.folders.contains_key(id)));
            } else {
                self.keep(found);
                folder.unlink(&place.name, false)?;
            }
            self.live.inspect(|volume| volume.invalidate(place));
        }
        while let Some(id) = doomed.pop() {
            let folder = backing.open(id, OFlags::PATH)?;
            backing.list(id, &mut |name, found| {
                match found.meta.is_dir() {
                    true if plan.folders.contains_key(&found.id) => stage(&folder, name, found.id)?,
                    true => doomed.push(found.id),
                    false => self.keep(found),
                }
                Ok(())
            })?;
        }
        Ok(())
    }
}

/// Queues the recall of the stubs that have come to a pinned place.
fn recall_pinned(volume: &Volume, plan: &Plan) -> Result<()> {
    let backing = &volume.backing;
    let queue = |found: &Found| {
        if found.meta.is_file() && matches!(Mark::of_stub(&found.file), Ok(Some(_))) {
            volume.recalls.add(found.id, None);
        }
    };
    let tops = plan.folders.values();
    let places = plan.files.iter().map(|(_, place)| place);
    for place in places.chain(tops.filter(|it| !plan.folders.contains_key(&it.folder))) {
        let Some(found) = unless_gone(backing.at(place))? else {
            continue;
        };
        if has_pin(&found.file) || backing.pinned_folder(place.folder)?.is_some() {
            queue(&found);
            if found.meta.is_dir() {
                backing.walk(found.id, &mut |entry| {
                    queue(&entry.found);
                    Ok(())
                })?;
            }
        }
    }
    Ok(())
}
