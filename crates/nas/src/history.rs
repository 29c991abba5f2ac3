//! The earlier states of a path: what each catalog has under it, and each upload under its key.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use parking_lot::Mutex;
use rustix::fs::FileType;
use serde::{Deserialize, Serialize};

use crate::catalog::{Catalog, Inode};
use crate::mark::{Mark, State};
use crate::names;
use crate::restore::later::Upload;
use crate::volume::Volume;

/// A state of a path.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathState {
    /// The time from which `nas recover` chooses it, in milliseconds of Unix time.
    pub time_ms: u64,
    /// `file`, `folder`, `link`, `other` or `absent`.
    pub kind: String,
    /// The size of a file's content in the bucket.
    pub size: u64,
    /// The modification time, in milliseconds of Unix time.
    pub mtime_ms: u64,
    /// The permissions.
    pub mode: u32,
    /// The owner.
    pub user: u32,
    /// The group.
    pub group: u32,
    /// The key and the version of a file's content.
    pub object: Option<(String, String)>,
    /// Whether the file had changes that the bucket lacked.
    pub is_outdated: bool,
}

/// The record of a path at one time.
#[derive(Clone)]
pub(crate) enum Source {
    /// A catalog, with the inodes from the root to the path, as far as they existed.
    Catalog(Arc<Catalog>, Vec<Inode>),
    /// An upload that no catalog has under this path.
    Upload(Box<Upload>),
}

impl Source {
    /// The catalog's inode at a path.
    pub(crate) fn inode(&self, path: &Path) -> Option<&Inode> {
        match self {
            Self::Catalog(_, chain) => chain.get(path.iter().count()),
            Self::Upload(_) => None,
        }
    }

    fn epoch(&self) -> u32 {
        match self {
            Self::Catalog(catalog, _) => catalog.manifest.epoch,
            Self::Upload(upload) => upload.epoch(),
        }
    }

    fn describe(&self, path: &Path, time_ms: u64) -> PathState {
        let mut state = PathState {
            time_ms,
            kind: "absent".to_owned(),
            ..PathState::default()
        };
        let inode = match self {
            Self::Upload(upload) => Some(&upload.inode()),
            Self::Catalog(..) => self.inode(path),
        };
        let Some(inode @ Inode { attributes, .. }) = inode else {
            return state;
        };
        state.kind = String::from(match inode.kind() {
            FileType::RegularFile => "file",
            FileType::Directory => "folder",
            FileType::Symlink => "link",
            _ => "other",
        });
        (state.mtime_ms, state.mode) = (attributes.mtime.ms(), attributes.mode & 0o7777);
        (state.user, state.group) = (attributes.user, attributes.group);
        state.is_outdated = inode.kind() == FileType::RegularFile && inode.size > 0;
        if let Some(Mark {
            object, state: at, ..
        }) = &inode.mark
        {
            state.object = Some((object.key.clone(), object.version.clone()));
            (state.size, state.is_outdated) = (object.size, *at == State::Resident);
        }
        state
    }
}

impl Volume {
    /// All that is known of a path, by time. `unreadable` gets the errors of damaged catalogs.
    pub(crate) fn sources(
        &self,
        path: &Path,
        unreadable: &mut Vec<(u64, String)>,
    ) -> Result<Vec<(u64, Source)>> {
        ensure!(
            !self.config.read_only,
            "a read-only volume has no history: use the bucket's writable volume"
        );
        let cluster = &self.cluster;
        let sources = Mutex::new(Vec::new());
        let all = cluster.catalogs()?.into_iter();
        let unreadable = Mutex::new(unreadable);
        cluster.each(all.filter(|it| it.is_complete()), |listed| {
            let name = listed.name.clone();
            let completed_ms = listed.completed_ms();
            let read = cluster.open_catalog(listed).and_then(|catalog| {
                let mut chain = catalog.tree(cluster)?.find(path)?;
                let translator = catalog.translator(cluster, &self.ledger)?;
                chain.iter_mut().try_for_each(|it| translator.inode(it))?;
                Ok((Arc::new(catalog), chain))
            });
            match read.with_context(|| format!("cannot read catalog {name}")) {
                Ok((catalog, _)) if catalog.manifest.volume != self.config.id => {}
                Ok((catalog, chain)) => {
                    let time_ms = catalog.manifest.time_ms();
                    (sources.lock()).push((time_ms, Source::Catalog(catalog, chain)));
                }
                Err(error) if cluster.bucket.outage().is_some() => return Err(error),
                Err(error) => {
                    (unreadable.lock()).push((completed_ms.unwrap_or(0), format!("{error:#}")));
                }
            }
            Ok(())
        })?;
        let mut catalogs = sources.into_inner();
        catalogs.sort_by_key(|(time_ms, _)| *time_ms);
        let mut sources = self.uploads(path, &catalogs)?;
        sources.extend(catalogs.iter().cloned());
        // A server at another site may have gone on after its successor had taken over.
        sources.retain(|(time_ms, source)| {
            let is_successor = |(_, other): &(u64, Source)| match other {
                Source::Catalog(it, _) => {
                    it.manifest.epoch > source.epoch() && it.manifest.begun_ms < *time_ms
                }
                Source::Upload(_) => false,
            };
            !catalogs.iter().any(is_successor)
        });
        sources.sort_by_key(|(time_ms, _)| *time_ms);
        Ok(sources)
    }

    /// The uploads under a path's key. A catalog that has one knows its attributes better.
    fn uploads(&self, path: &Path, catalogs: &[(u64, Source)]) -> Result<Vec<(u64, Source)>> {
        let key = names::key_of(path).filter(|key| !key.is_empty());
        let versions = key.map(|key| self.cluster.versions_of(key)).transpose()?;
        let versions = versions.into_iter().flatten();
        let sources = Mutex::new(Vec::new());
        self.cluster
            .each(versions.filter(|it| !it.marker), |entry| {
                let Some(upload) = self.cluster.upload_of(&entry)? else {
                    return Ok(());
                };
                let key = &upload.object.key;
                let tag = upload.object.tag();
                let has_it = |source: &&Source| {
                    let mark = source.inode(path).and_then(|inode| inode.mark.as_ref());
                    mark.is_some_and(|it| it.state != State::Resident && it.object.is(key, &tag))
                };
                let known = catalogs.iter().map(|(_, source)| source).find(has_it);
                let time_ms = upload.order.0.max(upload.order.1);
                let source = known.cloned().unwrap_or(Source::Upload(Box::new(upload)));
                sources.lock().push((time_ms, source));
                Ok(())
            })?;
        Ok(sources.into_inner())
    }

    /// The states of a path, from the oldest. A folder has one for each catalog, because anything
    /// below it may have changed.
    pub(crate) fn history(&self, path: &Path, notes: &mut Vec<String>) -> Result<Vec<PathState>> {
        let mut unreadable = Vec::new();
        let sources = self.sources(path, &mut unreadable)?;
        notes.extend(unreadable.into_iter().map(|(_, error)| error));
        let states = sources.iter().map(|(at, it)| it.describe(path, *at));
        let mut states = Vec::from_iter(states.skip_while(|state| state.kind == "absent"));
        states.dedup_by(|next, first| {
            let time_ms = first.time_ms;
            first.kind != "folder"
                && *first
                    == PathState {
                        time_ms,
                        ..next.clone()
                    }
        });
        Ok(states)
    }
}
