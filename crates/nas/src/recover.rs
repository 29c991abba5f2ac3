//! Brings an earlier state of a path back as stubs, while the volume serves.
//!
//! The stubs are built in the staging folder, and get their place only once the ledger durably
//! holds their versions for them. A crash leaves them there, until the next survey or recovery.

use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use rustix::fs::{FileType, OFlags, RenameFlags};

use crate::backing::{Attributes, Found, Place};
use crate::catalog::{Inode, Record, Tree};
use crate::filesystem::{Creator, FileId, New, unless_gone};
use crate::history::Source;
use crate::ledger::BATCH;
use crate::mark::{Mark, Object, PIN};
use crate::restore::builder::{Builder, Shortfalls};
use crate::restore::later::{Later, Upload};
use crate::upload::meta;
use crate::volume::Volume;

/// The folder of a recovery in the staging folder, and the name of what it builds there.
const SCRATCH: &str = "recovery";
const TOP: &str = "top";

/// Stands for the scratch folder, and for a file without a record, among the ids of a catalog.
const OUTSIDE: FileId = FileId {
    inode: 0,
    generation: 0,
};
const UNRECORDED: FileId = FileId {
    inode: 0,
    generation: 1,
};

/// The result of a recovery, with paths below the root.
#[derive(Default)]
pub(crate) struct Recovered {
    /// The time of the state.
    pub(crate) time_ms: u64,
    pub(crate) files: u64,
    pub(crate) bytes: u64,
    /// The files whose version the bucket no longer has.
    pub(crate) expired: Vec<PathBuf>,
    pub(crate) shortfalls: Shortfalls,
}

impl Upload {
    /// The record that a catalog would have, but for the extended attributes.
    pub(crate) fn inode(&self) -> Inode {
        let attributes = Attributes {
            mode: FileType::RegularFile.as_raw_mode() | self.rights.mode,
            user: self.rights.user,
            group: self.rights.group,
            atime: self.mtime,
            mtime: self.mtime,
            extended: Vec::new(),
        };
        Inode {
            size: self.object.size,
            mark: Some(self.mark()),
            ..Inode::bare(UNRECORDED, attributes)
        }
    }
}

/// The folder at a depth above a file. One that no catalog has belongs to the file's owner alone.
fn folder_at(chain: &[Inode], depth: usize, file: &Inode) -> Inode {
    let known = chain
        .get(depth)
        .filter(|it| it.kind() == FileType::Directory);
    known.cloned().unwrap_or_else(|| {
        let generation = UNRECORDED.generation + depth as u32;
        let attributes = Attributes {
            mode: FileType::Directory.as_raw_mode() | 0o700,
            ..file.attributes.clone()
        };
        Inode::bare(
            FileId {
                generation,
                ..UNRECORDED
            },
            attributes,
        )
    })
}

/// A record without a pin, which would recall the data.
fn unpinned(folder: FileId, name: Vec<u8>, mut inode: Option<Box<Inode>>) -> Record {
    inode.as_mut().map(|inode| inode.attributes.take(PIN));
    Record::Name {
        folder,
        name,
        inode,
    }
}

/// A folder and all folders below it, at the end of a catalog.
fn folders_below(tree: &Tree<'_>, top: FileId) -> Result<HashSet<FileId>> {
    let mut children = HashMap::<FileId, HashMap<Vec<u8>, FileId>>::new();
    tree.read(&|_| true, &mut |record| {
        if let Record::Name {
            folder,
            name,
            inode,
        } = record
        {
            match inode.filter(|inode| inode.kind() == FileType::Directory) {
                Some(inode) => children.entry(folder).or_default().insert(name, inode.id),
                None => children.get_mut(&folder).and_then(|it| it.remove(&name)),
            };
        }
        Ok(())
    })?;
    let mut found = HashSet::new();
    let mut unvisited = vec![top];
    while let Some(folder) = unvisited.pop() {
        found.insert(folder);
        unvisited.extend(children.remove(&folder).unwrap_or_default().into_values());
    }
    Ok(found)
}

impl Volume {
    /// Removes what an interrupted recovery has left, which would keep versions for ever.
    pub(crate) fn clear_recovery(&self) -> Result<()> {
        let backing = &self.backing;
        let _turn = self.recovering.try_lock();
        let left = unless_gone(backing.child(&backing.staging.file, SCRATCH.as_ref()))?;
        left.filter(|_| _turn.is_some())
            .map_or(Ok(()), |scratch| backing.empty(&scratch))
    }

    /// Recovers the newest state of `path` up to `at_ms`, under the name `to`.
    pub(crate) fn recover(&self, path: &Path, at_ms: u64, to: &Path) -> Result<Recovered> {
        self.check_attached()?;
        let _turn = self.recovering.lock();
        let backing = &self.backing;
        let (time_ms, mut source, chain) = self.choose(path, at_ms)?;
        let inode = match &source {
            Source::Upload(upload) => upload.inode(),
            other => other.inode(path).cloned().context(
                "it did not exist at that time; `enfilade nas history` lists its states",
            )?,
        };
        let (target, above) = self.destination(to, inode.kind())?;
        let missing = target.iter().count()..to.iter().count();
        ensure!(
            missing.is_empty() || to == path,
            "create the folder {target:?} first"
        );
        let folders = Vec::from_iter(missing.map(|depth| folder_at(&chain, depth, &inode)));
        if let Source::Upload(upload) = &mut source {
            // Another folder is the administrator's choice.
            upload.above.take_if(|_| to != path);
        }
        let staging = &backing.staging.file;
        if unless_gone(staging.child(SCRATCH.as_ref()))?.is_none() {
            staging.make(SCRATCH.as_ref(), New::Folder(0o700), Creator::ROOT)?;
        }
        let scratch = backing.child(staging, SCRATCH.as_ref())?;
        backing.empty(&scratch)?;
        let names = to.iter().skip(target.iter().count());
        let steps = [OsStr::new(TOP)].into_iter().chain(names);
        let steps = steps.zip(folders.into_iter().chain([inode]));
        let built = self.build((&scratch, above), &source, steps.collect());
        let placed = built.and_then(|it| self.put_in_place(&scratch, &target, it));
        let cleared = backing.empty(&scratch);
        placed.and_then(|it| cleared.map(|()| Recovered { time_ms, ..it }))
    }

    /// The state to recover with its time, and the folders above it as far as they are known.
    fn choose(&self, path: &Path, at_ms: u64) -> Result<(u64, Source, Vec<Inode>)> {
        let mut unreadable = Vec::new();
        let sources = self.sources(path, &mut unreadable)?;
        let earlier = &sources[..sources.partition_point(|(time_ms, _)| *time_ms <= at_ms)];
        let since_ms = earlier.last().map_or(0, |(time_ms, _)| *time_ms);
        if let Some((_, error)) = unreadable
            .iter()
            .find(|it| (since_ms..=at_ms).contains(&it.0))
        {
            bail!("{error}. Choose another time from `enfilade nas history`");
        }
        let (time_ms, source) = earlier.last().cloned().context(
            "no state of that time is kept; `enfilade nas history` lists those that are",
        )?;
        let chain = earlier.iter().rev().find_map(|(_, source)| match source {
            Source::Catalog(_, chain) => Some(chain.clone()),
            Source::Upload(_) => None,
        });
        Ok((time_ms, source, chain.unwrap_or_default()))
    }

    /// The first missing name on the way to `to`, and its folder. An existing `to` must be an empty
    /// folder.
    fn destination(&self, to: &Path, kind: FileType) -> Result<(PathBuf, FileId)> {
        let backing = &self.backing;
        let mut target = PathBuf::new();
        let mut found = backing.find(backing.root.id)?;
        for name in to {
            ensure!(found.meta.is_dir(), "{target:?} is no folder; use --to");
            ensure!(!backing.is_reserved(found.id, name), "the name is reserved");
            target.push(name);
            let Some(next) = unless_gone(backing.child(&found.file, name))? else {
                return Ok((target, found.id));
            };
            found = next;
        }
        let mut is_free = found.meta.is_dir() && kind == FileType::Directory;
        if is_free {
            backing.list(found.id, &mut |_, _| {
                is_free = false;
                Ok(())
            })?;
        }
        ensure!(
            is_free,
            "the destination exists, and nothing is overwritten: name a new one with --to"
        );
        Ok((target, found.id))
    }

    /// Builds each of `steps` in the one before it, and the tree below the last.
    fn build(
        &self,
        (scratch, destination): (&Found, FileId),
        source: &Source,
        steps: Vec<(&OsStr, Inode)>,
    ) -> Result<Shortfalls> {
        let mut later = Later::default();
        if let Source::Upload(upload) = source {
            let file = meta::file_name(0, UNRECORDED);
            let upload = Upload {
                file,
                ..*upload.clone()
            };
            later.newest.insert(upload.file.clone(), upload);
        }
        let mut builder = Builder::new(&self.backing, scratch, 0, later);
        builder.graft(OUTSIDE, scratch.id);
        builder.destination = Some((scratch.id, destination));
        let mut top = OUTSIDE;
        let mut is_folder = false;
        for (name, mut inode) in steps {
            let above = std::mem::replace(&mut top, inode.id);
            is_folder = inode.kind() == FileType::Directory;
            inode.mark.take_if(|_| inode.id == UNRECORDED);
            builder.apply(unpinned(
                above,
                name.as_bytes().to_vec(),
                Some(inode.into()),
            ))?;
        }
        if let (Source::Catalog(catalog, _), true) = (source, is_folder) {
            let tree = catalog.tree(&self.cluster)?;
            let translator = catalog.translator(&self.cluster, &self.ledger)?;
            let folders = folders_below(&tree, top)?;
            let numbers: HashSet<_> = folders.iter().map(|folder| folder.inode).collect();
            tree.read(&|it| numbers.contains(&it), &mut |record| match record {
                Record::Name {
                    folder,
                    name,
                    inode,
                } if folders.contains(&folder) => {
                    builder.apply(translator.record(unpinned(folder, name, inode))?)
                }
                _ => Ok(()),
            })?;
        }
        builder.finish()
    }

    /// Holds the versions of the built stubs, and moves those to `target`.
    fn put_in_place(
        &self,
        scratch: &Found,
        target: &Path,
        mut shortfalls: Shortfalls,
    ) -> Result<Recovered> {
        let backing = &self.backing;
        let built = backing.path_of(scratch.id)?.join(TOP);
        let translate = |paths: &mut Vec<PathBuf>| {
            let below = paths.iter().filter_map(|it| it.strip_prefix(&built).ok());
            *paths = below.map(|it| target.iter().chain(it).collect()).collect();
        };
        let mut recovered = self.hold_all(scratch, &built)?;
        translate(&mut recovered.expired);
        translate(&mut shortfalls.never_uploaded);
        translate(&mut shortfalls.outdated);
        translate(&mut shortfalls.closed);
        recovered.shortfalls = shortfalls;
        let Some(top) = unless_gone(backing.child(&scratch.file, TOP.as_ref()))? else {
            return Ok(recovered);
        };
        match unless_gone(backing.locate(target))? {
            Some((_, folder)) => {
                ensure!(
                    folder.meta.is_dir() && top.meta.is_dir(),
                    "{target:?} was taken meanwhile"
                );
                backing.list(top.id, &mut |name, _| {
                    self.publish((&top, name), &folder, name)
                })?;
            }
            None => {
                let (above, name) = target.parent().zip(target.file_name()).context("no name")?;
                self.publish((scratch, TOP.as_ref()), &backing.locate(above)?.1, name)?;
            }
        }
        backing.sync_names(self.clock.now())?;
        Ok(recovered)
    }

    /// Enters the stubs below `built` in the ledger, and removes those whose version has expired.
    fn hold_all(&self, scratch: &Found, built: &Path) -> Result<Recovered> {
        let backing = &self.backing;
        let mut recovered = Recovered::default();
        let mut batch = Vec::new();
        let mut hold = |batch: &mut Vec<(Option<Object>, FileId, Place, PathBuf)>| {
            let stubs = batch.iter().filter_map(|it| Some((it.0.as_ref()?, it.1)));
            let mut verdicts = self.hold(stubs)?.into_iter();
            for (object, _, place, path) in batch.drain(..) {
                if object.is_some() && verdicts.next() == Some(false) {
                    (backing.open(place.folder, OFlags::PATH)?).unlink(&place.name, false)?;
                    recovered.expired.push(path);
                } else {
                    recovered.files += 1;
                    recovered.bytes += object.map_or(0, |object| object.size);
                }
            }
            anyhow::Ok(())
        };
        let path = backing.path_of(scratch.id)?;
        backing.walk_from((scratch.id, path, false), &mut |entry| {
            if entry.found.meta.is_file() && entry.path.starts_with(built) {
                let object = Mark::read(&entry.found.file)?.map(|mark| mark.object);
                batch.push((object, entry.found.id, entry.place, entry.path));
            }
            match batch.len() >= BATCH {
                true => hold(&mut batch),
                false => Ok(()),
            }
        })?;
        hold(&mut batch)?;
        self.ledger.flush()?;
        Ok(recovered)
    }

    fn publish(&self, (from, old): (&Found, &OsStr), to: &Found, name: &OsStr) -> Result<()> {
        let place = Place::new(to.id, name);
        let namespace = self.namespace.read();
        self.check_attached()?;
        let moved = (from.file).rename(old, (&to.file, name), RenameFlags::NOREPLACE);
        moved.with_context(|| format!("cannot create {name:?}; name another with --to"))?;
        self.moved(&place);
        drop(namespace);
        self.invalidate(&place);
        Ok(())
    }
}
