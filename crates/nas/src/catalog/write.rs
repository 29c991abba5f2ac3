//! Writes a catalog while clients change the tree.

use std::collections::{BTreeSet, HashSet};
use std::mem::take;
use std::os::unix::ffi::OsStrExt as _;

use anyhow::{Context as _, Result, bail};
use http::HeaderMap;
use sha2::{Digest as _, Sha256};

use super::{Block, INDEX, Inode, MANIFEST, Manifest, PREFIX, ROOT_RECORD, Record};
use super::{chunk_name, origins_name};
use crate::backing::{Attributes, Found, Place};
use crate::config::FORMAT;
use crate::filesystem::{FileId, unless_gone};
use crate::heirs::{self, Unprotected};
use crate::mark::{Mark, State, state_of};
use crate::sites::ORIGINS;
use crate::volume::Volume;

/// The bytes of records after which a block ends, and a chunk.
const BLOCK: usize = if cfg!(test) { 300 } else { 256 << 10 };
const CHUNK: usize = if cfg!(test) { 2000 } else { 8 << 20 };

/// The origins in one part.
const ORIGINS_MAX: usize = if cfg!(test) { 1 } else { 50_000 };

/// A catalog is given up if names still change after so many rounds of revisits.
const ROUNDS_MAX: usize = 10_000;

struct Writer<'a> {
    volume: &'a Volume,
    name: String,
    /// The open block, and the folders of its records.
    records: Vec<u8>,
    folders: BTreeSet<u64>,
    /// The open chunk, and its size before compression.
    chunk: Vec<u8>,
    chunk_len: usize,
    chunks: Vec<String>,
    blocks: Vec<Block>,
    /// The folders that were listed or are about to be.
    seen: HashSet<FileId>,
    unlisted: Vec<FileId>,
}

impl Writer<'_> {
    fn add(&mut self, record: &Record) -> Result<()> {
        self.folders.extend(match record {
            Record::Known { .. } => None,
            Record::Root(..) => Some(ROOT_RECORD),
            Record::Name { folder, .. } => Some(folder.inode),
        });
        postcard::to_extend(record, &mut self.records)?;
        if self.records.len() >= BLOCK {
            self.end_block()?;
        }
        if self.chunk_len >= CHUNK {
            self.end_chunk()?;
        }
        Ok(())
    }

    /// Writes an object, and returns its hash.
    fn put(&self, part: &str, body: Vec<u8>) -> Result<String> {
        let key = format!("{PREFIX}{}/{part}", self.name);
        let hash = Sha256::digest(&body);
        (self.volume.cluster).put(&key, &HeaderMap::new(), &body.into())?;
        Ok(hex::encode(hash))
    }

    fn end_block(&mut self) -> Result<()> {
        self.chunk_len += self.records.len();
        let frame = zstd::bulk::compress(&take(&mut self.records), 3)?;
        let start = self.chunk.len() as u64;
        if !self.folders.is_empty() {
            self.blocks.push(Block {
                chunk: self.chunks.len(),
                range: start..start + frame.len() as u64,
                hash: Sha256::digest(&frame).into(),
                folders: take(&mut self.folders).into_iter().collect(),
            });
        }
        self.chunk.extend(frame);
        Ok(())
    }

    fn end_chunk(&mut self) -> Result<()> {
        let chunk = take(&mut self.chunk);
        let hash = self.put(&chunk_name(self.chunks.len()), chunk)?;
        self.chunks.push(hash);
        self.chunk_len = 0;
        Ok(())
    }

    /// Writes the origins of the versions that began at another site. Returns the parts' hashes.
    fn put_origins(&self) -> Result<Vec<String>> {
        let mut hashes = Vec::new();
        let mut rows = Vec::new();
        let mut put = |rows: &mut Vec<_>| {
            let part = zstd::bulk::compress(&postcard::to_vec(&take(rows))?, 3)?;
            hashes.push(self.put(&origins_name(hashes.len()), part)?);
            anyhow::Ok(())
        };
        self.volume.ledger.pages(&ORIGINS, &mut |page| {
            rows.extend(page.into_iter().filter(|(.., origin)| origin.is_replica));
            (rows.len() >= ORIGINS_MAX)
                .then(|| put(&mut rows))
                .transpose()
                .map(drop)
        })?;
        (!rows.is_empty()).then(|| put(&mut rows)).transpose()?;
        Ok(hashes)
    }

    fn add_name(&mut self, place: &Place, found: Option<Found>) -> Result<()> {
        let inode = found.as_ref().map(|found| self.describe(found)).transpose();
        let inode = inode.with_context(|| format!("cannot read {:?}", place.name))?;
        let folder = found.filter(|found| found.meta.is_dir() && self.seen.insert(found.id));
        self.unlisted.extend(folder.map(|folder| folder.id));
        self.add(&Record::Name {
            folder: place.folder,
            name: place.name.as_bytes().to_vec(),
            inode,
        })
    }

    /// Writes the tree, and then each name that changed meanwhile, until none has.
    fn add_tree(&mut self) -> Result<()> {
        let (volume, backing) = (self.volume, &self.volume.backing);
        let root = &backing.root;
        let mut attributes = Attributes::read(backing.holder(root.id, &root.file))?;
        attributes.mtime = root.file.stat()?.mtime;
        self.add(&Record::Root(root.id, attributes))?;
        self.unlisted.push(root.id);
        for _ in 0..ROUNDS_MAX {
            while let Some(folder) = self.unlisted.pop() {
                backing.list(folder, &mut |name, found| {
                    self.add_name(&Place::new(folder, name), Some(found))
                })?;
            }
            let namespace = volume.namespace.write();
            let changed = volume.uncatalogued.lock().revisit.replace(HashSet::new());
            drop(namespace);
            let changed = BTreeSet::from_iter(changed.unwrap_or_default());
            if changed.is_empty() {
                return Ok(());
            }
            // All are cleared first, so that no folder is moved below itself.
            changed
                .iter()
                .try_for_each(|place| self.add_name(place, None))?;
            for place in &changed {
                self.add_name(place, unless_gone(backing.at(place))?)?;
            }
        }
        bail!("names change faster than they can be recorded")
    }

    fn describe(&self, found: &Found) -> Result<Box<Inode>> {
        let volume = self.volume;
        let file = &found.file;
        // The lock keeps an inherited mark together with the rights that belong to it.
        let active = volume.files.get(found.id);
        let open = active.state.lock();
        let meta = file.stat()?;
        let mut attributes = Attributes::read(file)?;
        let mark = meta.is_file().then(|| Mark::read(file)).transpose()?;
        let mut mark = mark.flatten();
        let state = state_of(mark.as_ref(), &meta);
        let is_resident = mark.is_some() && state == State::Resident;
        let is_inherited = is_resident && Unprotected::read(file)?.former.is_some();
        drop(open);
        if !is_inherited {
            attributes.take(heirs::NAME);
        }
        // Its version must outlast this catalog, although the file that uploaded it has gone.
        if is_inherited && !volume.hold(mark.iter().map(|it| (&it.object, found.id)))?[0] {
            mark = None;
        }
        if let Some(mark) = &mut mark {
            mark.state = state;
            if state != State::Premigrated {
                attributes.mtime = mark.mtime;
            }
        }
        let target = meta.is_symlink().then(|| file.target()).transpose()?;
        Ok(Box::new(Inode {
            id: found.id,
            links: meta.links,
            size: meta.size,
            device: meta.device,
            target: target.unwrap_or_default(),
            mark,
            attributes,
        }))
    }
}

impl Volume {
    /// Writes a catalog, and deletes the old ones.
    pub(crate) fn write_catalog(&self) -> Result<()> {
        // A restore would take a failed upload that the catalog lacks for a later one.
        let settled = self.settle_intents();
        let turn = self.cataloguing.lock();
        let mut changes = self.uncatalogued.lock();
        changes.writing_since_ms = changes.since_ms.take();
        changes.revisit = Some(HashSet::new());
        drop(changes);
        let written = self.write_next_catalog();
        let mut changes = self.uncatalogued.lock();
        let unwritten = changes.writing_since_ms.take().filter(|_| written.is_err());
        (changes.since_ms, changes.revisit) = (unwritten.or(changes.since_ms), None);
        changes.fault = written.as_ref().err().map(|error| format!("{error:#}"));
        drop((changes, turn));
        // Without the agreed time, no catalog is known to be old.
        if let Some(agreed_ms) = written.context("cannot write a catalog")? {
            let pruned = self.prune_catalogs(agreed_ms);
            pruned.context("cannot delete an old catalog")?;
        }
        settled.context("cannot find out what became of a failed upload")
    }

    /// Returns the agreed time at its start. A catalog is written even while the admin API is down.
    fn write_next_catalog(&self) -> Result<Option<u64>> {
        let epoch = self.config.epoch;
        let agreed_ms = self.cluster.agreed_ms().ok();
        let begun_ms = agreed_ms.unwrap_or_else(|| self.clock.now_ms());
        let all = self.cluster.catalogs()?.into_iter();
        let numbers = all.filter_map(|listed| listed.name.split_once('-')?.1.parse::<u64>().ok());
        let number = numbers.max().map_or(1, |last| last.saturating_add(1));
        let mut writer = Writer {
            volume: self,
            name: format!("{epoch:010}-{number:010}"),
            records: Vec::new(),
            folders: BTreeSet::new(),
            chunk: Vec::new(),
            chunk_len: 0,
            chunks: Vec::new(),
            blocks: Vec::new(),
            seen: HashSet::new(),
            unlisted: Vec::new(),
        };
        // The ledger comes first. A restore takes every version that it lacks for a later upload.
        self.ledger.versions(&mut |page| {
            page.into_iter().try_for_each(|(key, tag, known)| {
                let is_own = known.is_own;
                writer.add(&Record::Known { key, tag, is_own })
            })
        })?;
        writer.add_tree()?;
        let ended_ms = Some(self.clock.now_ms());
        writer.end_block()?;
        writer.end_chunk()?;
        let index = zstd::bulk::compress(&postcard::to_vec(&writer.blocks)?, 3)?;
        let manifest = Manifest {
            format: FORMAT,
            volume: self.config.id,
            epoch,
            begun_ms,
            ended_ms,
            index: Some(writer.put(INDEX, index)?),
            chunks: take(&mut writer.chunks),
            origins: writer.put_origins()?,
            site: None,
        };
        // After a power cut, no later catalog may lack a mark or a version that this one has.
        self.backing.sync_names(self.clock.now())?;
        self.ledger.flush()?;
        writer.put(MANIFEST, serde_json::to_vec(&manifest)?)?;
        Ok(agreed_ms)
    }
}
