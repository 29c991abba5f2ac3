//! Rebuilds a volume's tree as stubs, from its newest catalog and the uploads after that.
//!
//! A promotion gives the same tree, but starts from that of a follower, and keeps its local data.

pub(crate) mod builder;
pub(crate) mod later;

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Result, bail};
use serde::Serialize;

use self::builder::Builder;
use self::later::Standing;
use crate::backing::{Backing, STATE};
use crate::catalog::{Catalog, Listed, Record};
use crate::cluster::Cluster;
use crate::config::Folder;
use crate::filesystem::FileSystem;
use crate::filesystem::linux::Linux;
use crate::follower::mirror::Mirror;
use crate::ledger::{BATCH, Known, Ledger};
use crate::mark::Mark;
use crate::sites::ORIGINS;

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
    /// The files with uploads of this site that had never reached the site of the catalog.
    pub stranded: Vec<String>,
    /// Whether the former writer is at another site, where nothing can fence it.
    pub unfenced: bool,
    /// Catalogs that could not be read, and attributes that could not be set.
    pub warnings: Vec<String>,
}

/// Fills a folder whose description says `restoring`. An earlier attempt's files are removed.
pub fn restore(folder: &Folder, cluster: &Cluster) -> Result<Restored> {
    restore_into(Linux::open(folder.path())?, cluster, false)
}

/// As [`restore`], for the folder of a follower.
pub fn promote(folder: &Folder, cluster: &Cluster) -> Result<Restored> {
    restore_into(Linux::open(folder.path())?, cluster, true)
}

pub(crate) fn restore_into(
    filesystem: Arc<dyn FileSystem>,
    cluster: &Cluster,
    is_follower: bool,
) -> Result<Restored> {
    let backing = Backing::new(Arc::clone(&filesystem))?;
    let ledger = Ledger::new(filesystem);
    backing.empty(&backing.staging)?;
    if is_follower {
        ledger.forget_versions()?;
    } else {
        backing.filesystem.remove_ledger()?;
    }
    let mut restored = Restored::default();
    let catalog = cluster.choose_catalog((0, &ledger), &mut restored.warnings)?;
    // The newest catalog tells where the writer is, even if it was passed over.
    let newest = cluster.catalogs()?.into_iter().rfind(Listed::is_complete);
    let newest = newest.and_then(|listed| cluster.open_catalog(listed).ok());
    let mut known = newest.iter().chain(&catalog);
    restored.unfenced = known.next().is_some_and(|it| it.manifest.site.is_some());
    if !is_follower || catalog.is_none() {
        backing.empty(&backing.root)?;
    }
    if let Some(catalog) = &catalog {
        restored.catalog = Some(catalog.listed.name.clone());
        restored.catalog_ms = Some(catalog.manifest.begun_ms);
        catalog.load_ledger(cluster, &ledger)?;
    } else {
        cluster.index_origins(&ledger)?;
    }
    let later = cluster.later_uploads(&ledger, catalog.as_ref())?;
    let uploads = later.newest.values();
    restored.later_uploads = uploads.filter(|it| it.standing != Standing::Early).count() as u64;
    let epoch = catalog.as_ref().map_or(0, |it| it.manifest.epoch);
    let mut builder = Builder::new(&backing, &backing.staging, epoch, later);
    if let Some(catalog) = &catalog {
        let translator = catalog.translator(cluster, &ledger)?;
        if is_follower {
            let mirror = Mirror::new(&backing, &ledger, None);
            restored
                .warnings
                .extend(mirror.complete(cluster, catalog, &mut builder)?);
        } else {
            catalog.read(cluster, &mut |it| builder.apply(translator.record(it)?))?;
        }
    }
    let shortfalls = builder.finish()?;
    // The rest of the staging folder was deleted while the catalog was written.
    backing.empty(&backing.staging)?;
    let texts = |paths: Vec<PathBuf>| {
        let paths = paths.into_iter().filter(|path| !path.starts_with(STATE));
        Vec::from_iter(paths.map(|path| path.to_string_lossy().into_owned()))
    };
    restored.never_uploaded = texts(shortfalls.never_uploaded);
    (restored.outdated, restored.closed) = (texts(shortfalls.outdated), texts(shortfalls.closed));
    restored.stranded = texts(shortfalls.stranded);
    restored.warnings.extend(shortfalls.warnings);
    enter_files(&backing, &ledger, &mut restored)?;
    Ok(restored)
}

/// Counts the files, and durably makes them the holders of their versions.
fn enter_files(backing: &Backing, ledger: &Ledger, restored: &mut Restored) -> Result<()> {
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
    Ok(backing.filesystem.sync()?)
}

impl Cluster {
    /// The volume's newest catalog, from `since_epoch` on, that can be read whole. At a replica it
    /// prefers one whose versions have all arrived.
    pub(crate) fn choose_catalog(
        &self,
        (since_epoch, ledger): (u32, &Ledger),
        warnings: &mut Vec<String>,
    ) -> Result<Option<Catalog>> {
        let first = format!("{since_epoch:010}");
        let all = self.catalogs()?.into_iter();
        let mut is_indexed = false;
        let mut partial = None;
        for listed in all.rev().filter(|it| it.is_complete() && it.name >= first) {
            let name = listed.name.clone();
            let opened = self.open_catalog(listed);
            if !is_indexed && opened.as_ref().is_ok_and(|it| it.manifest.site.is_some()) {
                self.index_origins(ledger)?;
                is_indexed = true;
            }
            let read = |it: Catalog| Ok((it.translator(self, ledger)?.missing(self, &it)?, it));
            match opened.and_then(read) {
                Ok((_, catalog)) if catalog.manifest.volume != self.volume => {}
                Ok((None, catalog)) => return Ok(Some(catalog)),
                Ok((Some(missing), catalog)) => {
                    warnings.push(format!(
                        "not all files of catalog {name} were replicated, such as {missing}"
                    ));
                    partial.get_or_insert(catalog);
                }
                Err(error) => warnings.push(format!("cannot read catalog {name}: {error:#}")),
            }
        }
        match (partial, warnings.first()) {
            (None, Some(first)) => bail!("{first}. Make it readable, and try again"),
            (partial, _) => Ok(partial),
        }
    }
}

impl Catalog {
    pub(crate) fn load_ledger(&self, cluster: &Cluster, ledger: &Ledger) -> Result<()> {
        let translator = self.translator(cluster, ledger)?;
        for index in (0..self.manifest.origins.len()).filter(|_| translator.site.is_none()) {
            let rows = self.origins(cluster, index)?.into_iter();
            let rows = Vec::from_iter(rows.map(|(key, tag, origin)| (key, tag, Some(origin))));
            ledger.store(&ORIGINS, &rows)?;
        }
        let mut rows = Vec::new();
        let flush = |rows: &mut Vec<(String, String, Known)>| {
            ledger.edit(|edit| {
                rows.drain(..)
                    .try_for_each(|(key, tag, row)| edit.enter(&key, &tag, row))
            })
        };
        self.read(cluster, &mut |record| {
            if let Record::Known { key, tag, is_own } = record {
                let tag = translator.tag(&key, tag)?;
                rows.extend(tag.map(|tag| (key, tag, Known::new(None, is_own))));
            }
            match rows.len() >= BATCH {
                true => flush(&mut rows),
                false => Ok(()),
            }
        })?;
        flush(&mut rows)
    }
}
