//! Rebuilds a volume's tree as stubs, from its newest catalog and the uploads after that.

pub(crate) mod builder;
pub(crate) mod later;

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Result, bail};
use serde::Serialize;

use self::builder::Builder;
use crate::backing::{Backing, STATE};
use crate::catalog::{Catalog, Record};
use crate::cluster::Cluster;
use crate::config::Folder;
use crate::filesystem::FileSystem;
use crate::filesystem::linux::Linux;
use crate::ledger::{BATCH, Known, Ledger};
use crate::mark::Mark;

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
    /// The files and folders whose rights are not known, and which only their owner may use.
    pub closed: Vec<String>,
    /// Catalogs that could not be read, and attributes that could not be set.
    pub warnings: Vec<String>,
}

/// Fills a folder whose description says `restoring`. An earlier attempt's files are removed.
pub fn restore(folder: &Folder, cluster: &Cluster) -> Result<Restored> {
    restore_into(Linux::open(folder.path())?, cluster)
}

pub(crate) fn restore_into(filesystem: Arc<dyn FileSystem>, cluster: &Cluster) -> Result<Restored> {
    let backing = Backing::new(Arc::clone(&filesystem))?;
    let ledger = Ledger::new(filesystem);
    backing.empty(&backing.root)?;
    backing.empty(&backing.staging)?;
    backing.filesystem.remove_ledger()?;
    let mut restored = Restored::default();
    let catalog = cluster.choose_catalog(0, &mut restored.warnings)?;
    if let Some(catalog) = &catalog {
        restored.catalog = Some(catalog.listed.name.clone());
        restored.catalog_ms = Some(catalog.manifest.begun_ms);
        catalog.load_ledger(cluster, &ledger)?;
    }
    let later = cluster.later_uploads(&ledger)?;
    restored.later_uploads = later.newest.len() as u64;
    let epoch = catalog.as_ref().map_or(0, |it| it.manifest.epoch);
    let mut builder = Builder::new(&backing, &backing.staging, epoch, later);
    if let Some(catalog) = &catalog {
        catalog.read(cluster, &mut |record| builder.apply(record))?;
    }
    let shortfalls = builder.finish()?;
    // What is left in the volume's own folder was deleted while the catalog was written.
    backing.empty(&backing.staging)?;
    let texts = |paths: Vec<PathBuf>| {
        let paths = paths.into_iter().filter(|path| !path.starts_with(STATE));
        Vec::from_iter(paths.map(|path| path.to_string_lossy().into_owned()))
    };
    restored.never_uploaded = texts(shortfalls.never_uploaded);
    (restored.outdated, restored.closed) = (texts(shortfalls.outdated), texts(shortfalls.closed));
    restored.warnings.extend(shortfalls.warnings);
    let mut stubs = Vec::new();
    backing.walk_files(&mut |entry| {
        restored.files += 1;
        restored.bytes += entry.found.meta.size;
        stubs.extend(Mark::read(&entry.found.file)?.map(|mark| (mark.object, entry.found.id)));
        match stubs.len() >= BATCH {
            true => ledger.point(&mut stubs, &|_| true),
            false => Ok(()),
        }
    })?;
    ledger.point(&mut stubs, &|_| true)?;
    ledger.edit(|edit| edit.advance(|it| (it.awaits_check, it.is_complete) = (true, true)))?;
    backing.filesystem.sync()?;
    Ok(restored)
}

impl Cluster {
    /// The volume's newest catalog, from `since_epoch` on, that can be read whole.
    pub(crate) fn choose_catalog(
        &self,
        since_epoch: u32,
        warnings: &mut Vec<String>,
    ) -> Result<Option<Catalog>> {
        let first = format!("{since_epoch:010}");
        let all = self.catalogs()?.into_iter();
        for listed in all.rev().filter(|it| it.is_complete() && it.name >= first) {
            let name = listed.name.clone();
            let opened = self.open_catalog(listed);
            match opened.and_then(|it| it.read(self, &mut |_| Ok(())).map(|()| it)) {
                Ok(catalog) if catalog.manifest.volume == self.volume => return Ok(Some(catalog)),
                Ok(_) => {}
                Err(error) => warnings.push(format!("cannot read catalog {name}: {error:#}")),
            }
        }
        match warnings.first() {
            Some(first) => bail!("{first}. Make it readable, and try again"),
            None => Ok(None),
        }
    }
}

impl Catalog {
    pub(crate) fn load_ledger(&self, cluster: &Cluster, ledger: &Ledger) -> Result<()> {
        let mut rows = Vec::new();
        let flush = |rows: &mut Vec<(String, String, Known)>| {
            ledger.edit(|edit| {
                rows.drain(..)
                    .try_for_each(|(key, tag, row)| edit.enter(&key, &tag, row))
            })
        };
        self.read(cluster, &mut |record| {
            if let Record::Known { key, tag, is_own } = record {
                rows.push((key, tag, Known::new(None, is_own)));
            }
            match rows.len() >= BATCH {
                true => flush(&mut rows),
                false => Ok(()),
            }
        })?;
        flush(&mut rows)
    }
}
