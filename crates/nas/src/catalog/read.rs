//! Lists the catalogs of a bucket, and reads them whole or in part.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use enfilade_remote::s3::Entry;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};

use super::{Block, CHUNK_MAX, INDEX, Inode, MANIFEST, Manifest, PREFIX, ROOT_RECORD, Record};
use super::{chunk_name, decode, decode_index, origins_name};
use crate::bug::Bug;
use crate::cluster::Cluster;
use crate::config::FORMAT;
use crate::ledger::Row;
use crate::sites::{Origin, decode_origins};

/// The manifests that were read, by their ETag.
#[derive(Default)]
pub(crate) struct Manifests(Mutex<HashMap<String, Arc<Manifest>>>);

/// The versions and delete markers under one catalog's name.
#[derive(Clone)]
pub(crate) struct Listed {
    pub(crate) name: String,
    pub(crate) entries: Vec<Entry>,
}

impl Listed {
    fn entry(&self, part: &str) -> Option<&Entry> {
        let is_part = |entry: &&Entry| entry.key.rsplit('/').next() == Some(part);
        let mut current = self.entries.iter().filter(|it| it.latest && !it.marker);
        current.find(is_part)
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.entry(MANIFEST).is_some()
    }

    /// The cluster's time at which it became complete.
    pub(crate) fn completed_ms(&self) -> Option<u64> {
        Some(self.entry(MANIFEST)?.modified_ms)
    }
}

/// A complete catalog.
pub(crate) struct Catalog {
    pub(crate) listed: Listed,
    pub(crate) manifest: Arc<Manifest>,
}

impl Cluster {
    /// All catalogs, complete or not. The newest is last.
    pub(crate) fn catalogs(&self) -> Result<Vec<Listed>> {
        let mut all = BTreeMap::<_, Vec<_>>::new();
        self.list(PREFIX, &mut |page| {
            for entry in page {
                let name = entry.key[PREFIX.len()..].split('/').next();
                let name = name.unwrap_or_default().to_owned();
                all.entry(name).or_default().push(entry);
            }
            Ok(())
        })?;
        let listed = |(name, entries)| Listed { name, entries };
        let all: Vec<_> = all.into_iter().map(listed).collect();
        let mut read = self.manifests.0.lock();
        let current = all.iter().filter_map(|listed| listed.entry(MANIFEST));
        *read = HashMap::from_iter(current.filter_map(|entry| read.remove_entry(&entry.etag)));
        Ok(all)
    }

    fn read_part(&self, listed: &Listed, part: &str, range: Option<Range<u64>>) -> Result<Vec<u8>> {
        let entry = listed.entry(part);
        let entry = entry.with_context(|| format!("its object {part} is missing"))?;
        ensure!(
            entry.len <= CHUNK_MAX as u64,
            "its object {part} is too large"
        );
        let object = self.object_of(entry);
        let mut bytes = Vec::new();
        self.bucket
            .get(&object, range.unwrap_or(0..entry.len), &mut |piece| {
                bytes.extend_from_slice(&piece);
                Ok(())
            })?;
        Ok(bytes)
    }

    /// Reads compressed bytes that must have this hash, and decompresses them.
    fn read_checked(
        &self,
        (listed, part, range): (&Listed, &str, Option<Range<u64>>),
        hash: &str,
    ) -> Result<Vec<u8>> {
        let bytes = self.read_part(listed, part, range)?;
        ensure!(
            hex::encode(Sha256::digest(&bytes)) == hash,
            "its object {part} is damaged"
        );
        Ok(zstd::bulk::decompress(&bytes, CHUNK_MAX)?)
    }

    pub(crate) fn open_catalog(&self, listed: Listed) -> Result<Catalog> {
        let etag = listed.entry(MANIFEST).map(|entry| entry.etag.clone());
        let etag = etag.unwrap_or_default();
        let cached = self.manifests.0.lock().get(&etag).cloned();
        if let Some(manifest) = cached {
            return Ok(Catalog { listed, manifest });
        }
        let entry = listed.entry(MANIFEST).context("it has no manifest")?;
        // Before the read, which fails if the version has gone meanwhile.
        let origin = Origin::of(&self.metadata(&self.object_of(entry))?);
        let bytes = self.read_part(&listed, MANIFEST, None)?;
        let mut manifest: Manifest = serde_json::from_slice(&bytes)?;
        manifest.site = origin
            .filter(|it| it.is_replica && !Bug::TrustsForeignIds.is_injected())
            .map(|it| it.bucket);
        ensure!(
            manifest.format == FORMAT,
            "it is from a newer release: upgrade enfilade"
        );
        let manifest = Arc::new(manifest);
        self.manifests.0.lock().insert(etag, Arc::clone(&manifest));
        Ok(Catalog { listed, manifest })
    }
}

impl Catalog {
    /// Visits all records.
    pub(crate) fn read(
        &self,
        cluster: &Cluster,
        visit: &mut dyn FnMut(Record) -> Result<()>,
    ) -> Result<()> {
        for (index, hash) in self.manifest.chunks.iter().enumerate() {
            let part = (&self.listed, &*chunk_name(index), None);
            decode(&cluster.read_checked(part, hash)?, visit)?;
        }
        Ok(())
    }

    /// Whether all parts that a restore reads are there. Replication keeps no order between them.
    pub(crate) fn has_arrived(&self) -> bool {
        let chunks = (0..self.manifest.chunks.len()).map(chunk_name);
        let mut parts = chunks.chain((0..self.manifest.origins.len()).map(origins_name));
        parts.all(|part| self.listed.entry(&part).is_some())
    }

    /// One of the parts with origins.
    pub(crate) fn origins(&self, cluster: &Cluster, index: usize) -> Result<Vec<Row<Origin>>> {
        let part = (&self.listed, &*origins_name(index), None);
        decode_origins(&cluster.read_checked(part, &self.manifest.origins[index])?)
    }

    /// Prepares to read parts of the tree.
    pub(crate) fn tree<'a>(&'a self, cluster: &'a Cluster) -> Result<Tree<'a>> {
        let read = |hash| decode_index(&cluster.read_checked((&self.listed, INDEX, None), hash)?);
        Ok(Tree {
            blocks: self.manifest.index.as_deref().map(read).transpose()?,
            catalog: self,
            cluster,
        })
    }
}

/// The names of a catalog, with its index. Catalogs of former releases have none.
pub(crate) struct Tree<'a> {
    catalog: &'a Catalog,
    cluster: &'a Cluster,
    blocks: Option<Vec<Block>>,
}

impl Tree<'_> {
    /// Visits, in order, at least the records of the folders whose inode number is `wanted`.
    pub(crate) fn read(
        &self,
        wanted: &dyn Fn(u64) -> bool,
        visit: &mut dyn FnMut(Record) -> Result<()>,
    ) -> Result<()> {
        let Some(blocks) = &self.blocks else {
            return self.catalog.read(self.cluster, visit);
        };
        for block in blocks {
            if block.folders.iter().any(|folder| wanted(*folder)) {
                let chunk = chunk_name(block.chunk);
                let range = Some(block.range.clone());
                let part = (&self.catalog.listed, &*chunk, range);
                let records = self.cluster.read_checked(part, &hex::encode(block.hash))?;
                decode(&records, visit)?;
            }
        }
        Ok(())
    }

    /// The root, and the inode of each further name of a path, as far as they exist.
    pub(crate) fn find(&self, path: &Path) -> Result<Vec<Inode>> {
        let mut chain = Vec::new();
        self.read(&|folder| folder == ROOT_RECORD, &mut |record| {
            if let Record::Root(id, attributes) = record {
                chain.push(Inode::bare(id, attributes));
            }
            Ok(())
        })?;
        for wanted in path {
            let above = chain.last().context("it has no root")?.id;
            let mut found = None;
            self.read(&|folder| folder == above.inode, &mut |record| {
                if let Record::Name {
                    folder,
                    name,
                    inode,
                } = record
                    && (folder, &name[..]) == (above, wanted.as_bytes())
                {
                    found = inode;
                }
                Ok(())
            })?;
            let Some(found) = found else { break };
            chain.push(*found);
        }
        Ok(chain)
    }
}
