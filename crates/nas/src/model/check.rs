//! The invariants after any step, read from the disk and the bucket without the volume.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use parking_lot::Mutex;

use super::bucket::Objects;
use super::clients::Clients;
use super::filesystem::{MemoryFileSystem, TOP};
use crate::backing::STATE;
use crate::catalog::Record;
use crate::clock::Clock as _;
use crate::filesystem::Stat;
use crate::mark::{Mark, State, Time};
use crate::usage::{self, Usage};

pub(crate) struct File {
    /// Its content; `None` for a stub without its version.
    pub(crate) body: Option<Bytes>,
    pub(crate) state: State,
    pub(crate) mark: Option<Mark>,
    pub(crate) stat: Stat,
    /// The ctime that clients see.
    pub(crate) ctime: Time,
    /// Whether other users can reach and read it.
    pub(crate) is_public: bool,
}

pub(crate) type Tree = BTreeMap<String, File>;

/// The regular files of a disk, by path.
pub(crate) fn read_tree(objects: &Mutex<Objects>, filesystem: &MemoryFileSystem) -> Tree {
    let nodes = filesystem.peek(|image| image.nodes.clone());
    let mut tree = Tree::new();
    let mut unvisited = vec![(String::new(), TOP, true)];
    while let Some((path, inode, is_reachable)) = unvisited.pop() {
        let node = &nodes[&inode];
        let entries = node.entries.iter().filter(|(name, _)| *name != STATE);
        let is_public = is_reachable && (inode == TOP || node.stat.mode & 0o044 != 0);
        let below = |name: &OsString| format!("{path}/{}", name.display());
        unvisited.extend(entries.map(|(name, it)| (below(name), *it, is_public)));
        if node.stat.is_file() {
            let mark = node.mark();
            let size = node.data.len() as u64;
            let state = mark
                .as_ref()
                .map_or(State::Resident, |it| it.state_at(size));
            let body = match &mark {
                Some(mark) if state == State::Migrated => objects.lock().body(&mark.object),
                _ => Some(Bytes::copy_from_slice(&node.data)),
            };
            let stat = node.stat;
            let stub = mark.as_ref().filter(|_| state == State::Migrated);
            let mtime = stub.map_or(stat.mtime, |mark| mark.mtime);
            let usage = node.attributes.get(OsStr::new(usage::NAME));
            let usage = usage.and_then(|bytes| Usage::decode(bytes));
            tree.insert(
                path[1..].to_owned(),
                File {
                    body,
                    state,
                    mark,
                    stat,
                    ctime: usage.map_or(stat.ctime, |it| it.ctime(&stat, mtime)),
                    is_public,
                },
            );
        }
    }
    tree
}

impl Clients {
    /// Checks the files. After a power cut, each may have an older content, which then stands.
    pub(crate) fn check(&self, has_lost_power: bool) -> Result<()> {
        if let Some(violation) = self.world.violations.lock().first() {
            bail!("{violation}");
        }
        let tree = self.tree();
        let expected = &mut *self.expected.lock();
        let mut objects = self.world.objects.lock();
        let missing = expected.files.keys().find(|it| !tree.contains_key(*it));
        ensure!(missing.is_none(), "{missing:?} is missing");
        for (path, file) in &tree {
            let Some(body) = &file.body else {
                bail!("the version of the stub {path} is gone");
            };
            if let Some(Mark { object, .. }) = &file.mark {
                let is_same = objects.body(object).as_ref() == Some(body);
                ensure!(
                    is_same || file.state == State::Resident,
                    "{path} differs from its object"
                );
                let version = objects.find(&object.key, Some(&object.version));
                if let Some(version) = version.filter(|_| file.state != State::Resident) {
                    version.named_ms = Some(self.world.now_ms());
                }
            }
            let contents = expected.files.get_mut(path);
            if expected.ingests.contains_key(body) {
                let copies = tree.values().filter(|it| it.body == file.body).count();
                ensure!(copies == 1, "the object of {path} has appeared twice");
                let mut versions = objects.keys.values().flatten();
                let is_kept = |old: &Vec<Bytes>| versions.any(|it| it.body.as_ref() == old.first());
                ensure!(
                    contents.as_deref().is_none_or(is_kept),
                    "an object has replaced the change of {path}"
                );
                continue;
            }
            let Some(contents) = contents else {
                bail!("{path} has appeared");
            };
            if has_lost_power && contents.contains(body) {
                *contents = vec![body.clone()];
            }
            ensure!(contents[0] == body, "{path} has a wrong content");
        }
        Ok(())
    }

    /// A file's ctime changes with its content, and never by the volume's own work alone.
    pub(crate) fn check_ctimes(&self, before: &Tree, has_clients: bool) -> Result<()> {
        for (path, new) in self.tree() {
            let Some(old) = before
                .get(&path)
                .filter(|it| it.stat.inode == new.stat.inode)
            else {
                continue;
            };
            let is_same = old.ctime == new.ctime;
            ensure!(is_same || has_clients, "the ctime of {path} has changed");
            ensure!(
                !is_same || old.body == new.body,
                "the ctime of {path} hides a write"
            );
        }
        Ok(())
    }

    /// After an import has succeeded, the objects from before it must be files.
    pub(crate) fn adopt(&self, ingests: Vec<Bytes>) -> Result<()> {
        let tree = self.tree();
        let expected = &mut *self.expected.lock();
        for body in ingests {
            let found = tree.iter().find(|it| it.1.body.as_ref() == Some(&body));
            match (expected.ingests.remove(&body), found) {
                (Some(_), Some((path, _))) => drop(expected.files.insert(path.clone(), vec![body])),
                (Some(key), None) => bail!("the object {key} has not appeared"),
                (None, _) => {}
            }
        }
        Ok(())
    }

    /// Every complete catalog must be whole, and have all its versions.
    pub(crate) fn check_catalogs(&self) -> Result<()> {
        let cluster = &self.volume.cluster;
        for listed in cluster
            .catalogs()?
            .into_iter()
            .filter(|it| it.is_complete())
        {
            let catalog = cluster.open_catalog(listed)?;
            let translator = catalog.translator(cluster, &self.volume.ledger)?;
            catalog.read(cluster, &mut |record| {
                if let Record::Name {
                    inode: Some(inode), ..
                } = record
                    && let Some(Mark { object, .. }) = inode.mark
                {
                    let local = translator.object(&object)?;
                    let is_kept =
                        local.is_some_and(|it| self.world.objects.lock().body(&it).is_some());
                    ensure!(is_kept, "a catalog lists {}, which is gone", object.key);
                }
                Ok(())
            })?;
        }
        Ok(())
    }
}
