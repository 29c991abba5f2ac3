//! Catalogs: dumps of the ledger and the namespace, from which a volume is restored.
//!
//! A catalog is a sequence of records, cut into compressed chunks. Its manifest is written last.

use std::collections::{BTreeMap, HashSet};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;

use anyhow::{Context as _, Result, bail, ensure};
use enfilade_remote::s3::Entry;
use futures::TryStreamExt as _;
use http::HeaderMap;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::backing::{Attributes, FileId, Found, Place, unless_gone};
use crate::bucket::Cluster;
use crate::config::FORMAT;
use crate::mark::{Mark, State, Time, now_ms, state_of};
use crate::volume::Volume;

const MANIFEST: &str = "manifest";

/// The bytes of records after which a chunk ends, and the most that a reader accepts.
const CHUNK: usize = 8 << 20;
const CHUNK_MAX: usize = 256 << 20;

/// The complete catalogs that are kept.
const RETAINED: usize = 3;

/// A catalog is given up if names still change after so many rounds of revisits.
const ROUNDS_MAX: usize = 10_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Record {
    /// A row of the ledger. These come first.
    Known {
        key: String,
        tag: String,
        is_own: bool,
    },
    Root(FileId, Attributes),
    /// The inode under a name. It replaces any earlier record of that name.
    Name {
        folder: FileId,
        name: Vec<u8>,
        inode: Option<Box<Inode>>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Inode {
    pub(crate) id: FileId,
    pub(crate) links: u64,
    pub(crate) size: u64,
    pub(crate) device: u64,
    pub(crate) target: Vec<u8>,
    /// Its state is `Resident` if the file has changed since the object was written.
    pub(crate) mark: Option<Mark>,
    pub(crate) attributes: Attributes,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Manifest {
    format: u32,
    pub(crate) volume: u64,
    pub(crate) epoch: u32,
    pub(crate) begun_ms: u64,
    /// The SHA-256 of each chunk.
    chunks: Vec<String>,
}

/// Calls `visit` for each record of an uncompressed chunk.
pub(crate) fn decode(mut bytes: &[u8], visit: &mut dyn FnMut(Record) -> Result<()>) -> Result<()> {
    while !bytes.is_empty() {
        let (record, rest) = postcard::take_from_bytes(bytes)?;
        visit(record)?;
        bytes = rest;
    }
    Ok(())
}

impl Cluster {
    /// The objects of each catalog, by its name. The newest is last.
    fn catalog_objects(&self) -> Result<BTreeMap<String, Vec<Entry>>> {
        let mut all = BTreeMap::<_, Vec<_>>::new();
        self.list(&self.catalogs, &mut |page| {
            for entry in page {
                let name = entry.key.split('/').next().unwrap_or_default().to_owned();
                all.entry(name).or_default().push(entry);
            }
            Ok(())
        })?;
        Ok(all)
    }

    /// The names of the complete catalogs, from the newest.
    pub(crate) fn catalog_names(&self) -> Result<Vec<String>> {
        let all = self.catalog_objects()?.into_iter().rev();
        Ok(all
            .filter(|(_, objects)| is_complete(objects))
            .map(|(name, _)| name)
            .collect())
    }

    fn read_whole(&self, key: &str) -> Result<Vec<u8>> {
        let (_, mut body) = self.wait(self.catalogs.get(key, None, None, None))?;
        let mut bytes = Vec::new();
        while let Some(piece) = self.wait(body.try_next())? {
            ensure!(
                bytes.len() < CHUNK_MAX,
                "the object {key} of a catalog is too large"
            );
            bytes.extend_from_slice(&piece);
        }
        Ok(bytes)
    }

    pub(crate) fn manifest(&self, name: &str) -> Result<Manifest> {
        let bytes = self.read_whole(&format!("{name}/{MANIFEST}"))?;
        let manifest: Manifest = serde_json::from_slice(&bytes)?;
        ensure!(
            manifest.format == FORMAT,
            "it is from a newer release: upgrade enfilade"
        );
        Ok(manifest)
    }

    pub(crate) fn read_catalog(
        &self,
        name: &str,
        manifest: &Manifest,
        visit: &mut dyn FnMut(Record) -> Result<()>,
    ) -> Result<()> {
        for (index, hash) in manifest.chunks.iter().enumerate() {
            let bytes = self.read_whole(&format!("{name}/{index:06}"))?;
            ensure!(
                hex::encode(Sha256::digest(&bytes)) == *hash,
                "its chunk {index} is damaged"
            );
            decode(&zstd::bulk::decompress(&bytes, CHUNK_MAX)?, visit)?;
        }
        Ok(())
    }
}

fn is_complete(objects: &[Entry]) -> bool {
    objects
        .iter()
        .any(|entry| entry.latest && !entry.marker && entry.key.ends_with(MANIFEST))
}

struct Writer<'a> {
    volume: &'a Volume,
    name: String,
    records: Vec<u8>,
    chunks: Vec<String>,
    /// The folders that were listed or are about to be.
    seen: HashSet<FileId>,
    unlisted: Vec<FileId>,
}

impl Writer<'_> {
    fn add(&mut self, record: &Record) -> Result<()> {
        self.records = postcard::to_extend(record, std::mem::take(&mut self.records))?;
        if self.records.len() >= CHUNK {
            self.flush()?;
        }
        Ok(())
    }

    fn put(&self, name: &str, body: Vec<u8>) -> Result<()> {
        let (cluster, key) = (&self.volume.cluster, format!("{}/{name}", self.name));
        cluster.wait(
            cluster
                .catalogs
                .put(&key, HeaderMap::new(), vec![body.into()]),
        )?;
        Ok(())
    }

    fn flush(&mut self) -> Result<()> {
        let chunk = zstd::bulk::compress(&std::mem::take(&mut self.records), 3)?;
        let name = format!("{:06}", self.chunks.len());
        self.chunks.push(hex::encode(Sha256::digest(&chunk)));
        self.put(&name, chunk)
    }

    fn add_name(&mut self, place: &Place, found: Option<Found>) -> Result<()> {
        let inode = found.as_ref().map(describe).transpose();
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
        attributes.mtime = Time::modified(&root.file.metadata()?);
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
            let Some(changed) = changed.filter(|changed| !changed.is_empty()) else {
                return Ok(());
            };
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
}

fn describe(found: &Found) -> Result<Box<Inode>> {
    let (meta, mut attributes) = (&found.meta, Attributes::read(&found.file)?);
    let mut mark = meta
        .is_file()
        .then(|| Mark::read(&found.file))
        .transpose()?
        .flatten();
    let state = state_of(mark.as_ref(), meta);
    if let Some(mark) = &mut mark {
        mark.state = state;
        if state != State::Premigrated {
            attributes.mtime = mark.mtime;
        }
    }
    let target = meta
        .is_symlink()
        .then(|| rustix::fs::readlinkat(&found.file, "", Vec::new()));
    Ok(Box::new(Inode {
        id: found.id,
        links: meta.nlink(),
        size: meta.len(),
        device: meta.rdev(),
        target: target.transpose()?.unwrap_or_default().into_bytes(),
        mark,
        attributes,
    }))
}

impl Volume {
    /// Writes a catalog, and deletes the old ones.
    pub(crate) fn write_catalog(&self) -> Result<()> {
        let _turn = self.cataloguing.lock();
        let mut changes = self.uncatalogued.lock();
        changes.writing_since_ms = changes.since_ms.take();
        changes.revisit = Some(HashSet::new());
        drop(changes);
        let written = self.write_next_catalog();
        let mut changes = self.uncatalogued.lock();
        let unwritten = changes.writing_since_ms.take().filter(|_| written.is_err());
        (changes.since_ms, changes.revisit) = (unwritten.or(changes.since_ms), None);
        drop(changes);
        written.context("cannot write a catalog")?;
        self.prune_catalogs()
            .context("cannot delete an old catalog")
    }

    fn write_next_catalog(&self) -> Result<()> {
        let epoch = self.config.epoch;
        // A catalog is written even while the admin API is down.
        let begun_ms = self.cluster.agreed_ms().unwrap_or_else(|_| now_ms());
        let names = self.cluster.catalog_objects()?.into_keys();
        let numbers = names.filter_map(|name| name.split_once('-')?.1.parse::<u64>().ok());
        let number = numbers.max().map_or(1, |last| last.saturating_add(1));
        let mut writer = Writer {
            volume: self,
            name: format!("{epoch:010}-{number:010}"),
            records: Vec::new(),
            chunks: Vec::new(),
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
        writer.flush()?;
        let manifest = Manifest {
            format: FORMAT,
            volume: self.config.id,
            epoch,
            begun_ms,
            chunks: std::mem::take(&mut writer.chunks),
        };
        writer.put(MANIFEST, serde_json::to_vec(&manifest)?)
    }

    fn prune_catalogs(&self) -> Result<()> {
        // Until a restore is checked, the catalogs from before it may be needed again.
        let is_kept = |name: &str| !name.starts_with(&format!("{:010}-", self.config.epoch));
        let (awaits_check, cluster) = (self.ledger.progress()?.awaits_check, &self.cluster);
        let mut retained = 0;
        for (name, objects) in cluster.catalog_objects()?.into_iter().rev() {
            if is_complete(&objects) && (retained < RETAINED || awaits_check && is_kept(&name)) {
                retained += 1;
                continue;
            }
            // The manifest is the last key, and goes first.
            for entry in objects.iter().rev() {
                let version = entry.version.as_deref();
                match cluster.wait(
                    cluster
                        .catalogs
                        .delete(&entry.key, version, HeaderMap::new()),
                ) {
                    // The bucket's default retention may lock it.
                    Err(enfilade_remote::RemoteError::Denied(_)) => break,
                    other => drop(other?),
                }
            }
        }
        Ok(())
    }

    /// The time at which the oldest retained catalog began; 0 if there is none.
    pub(crate) fn oldest_catalog_ms(&self) -> Result<u64> {
        let _turn = self.cataloguing.lock();
        let oldest = self
            .cluster
            .catalog_names()?
            .into_iter()
            .take(RETAINED)
            .next_back();
        oldest.map_or(Ok(0), |name| Ok(self.cluster.manifest(&name)?.begun_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_pinned() {
        let id = FileId {
            inode: 9,
            generation: 8,
        };
        let attributes = Attributes {
            mode: 1,
            user: 2,
            group: 3,
            atime: Time(2, 5),
            mtime: Time(3, 7),
            extended: vec![(vec![0xa], vec![0xb])],
        };
        let inode = Inode {
            id,
            links: 1,
            size: 2,
            device: 3,
            target: vec![0xff],
            mark: Some(crate::mark::tests::sample()),
            attributes: attributes.clone(),
        };
        let (key, tag) = ("k".to_owned(), "7".to_owned());
        let (is_own, name, inode) = (true, vec![0xfe], Some(Box::new(inode)));
        let records = [
            Record::Known { key, tag, is_own },
            Record::Root(id, attributes),
            Record::Name {
                folder: id,
                name,
                inode,
            },
        ];
        let stored = "00016b013701 0109080102030405060701010a010b 02090801fe01090801020301ff01 \
                      0203612f620231370165ac0200050307 0102030405060701010a010b";
        let mut decoded = Vec::new();
        let mut keep = |record| {
            decoded.push(record);
            Ok(())
        };
        decode(&hex::decode(stored.replace(' ', "")).unwrap(), &mut keep).unwrap();
        assert_eq!(decoded, records);
    }
}
