//! Reads the final state of a catalog, one folder at a time.
//!
//! The walk lists each folder once, in one piece. The names that changed meanwhile follow, and the
//! first of those records is an empty one. Only they, and one folder, are held in memory.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result};
use rustix::fs::FileType;

use super::{Catalog, Inode, Record};
use crate::backing::Attributes;
use crate::cluster::Cluster;
use crate::filesystem::FileId;
use crate::sites::Translator;

/// The inodes in a folder, by name.
pub(crate) type Entries = BTreeMap<Vec<u8>, Inode>;

/// A catalog whose later records have been read.
pub(crate) struct Folders<'a> {
    catalog: &'a Catalog,
    pub(crate) root: (FileId, Attributes),
    later: BTreeMap<FileId, BTreeMap<Vec<u8>, Option<Box<Inode>>>>,
}

impl Catalog {
    pub(crate) fn folders(&self, cluster: &Cluster, to: Translator<'_>) -> Result<Folders<'_>> {
        let mut root = None;
        let mut later = BTreeMap::<_, BTreeMap<_, _>>::new();
        self.read(cluster, &mut |record| {
            let is_later = !later.is_empty() || matches!(record, Record::Name { inode: None, .. });
            match record {
                Record::Root(id, attributes) => root = Some((id, attributes)),
                Record::Name {
                    folder,
                    name,
                    mut inode,
                } if is_later => {
                    inode.as_mut().map(|inode| to.inode(inode)).transpose()?;
                    later.entry(folder).or_default().insert(name, inode);
                }
                _ => {}
            }
            Ok(())
        })?;
        Ok(Folders {
            catalog: self,
            root: root.context("it has no root")?,
            later,
        })
    }
}

impl Folders<'_> {
    /// Visits each folder once, the empty ones too. Some may have no name any more.
    pub(crate) fn read(
        mut self,
        (cluster, to): (&Cluster, Translator<'_>),
        visit: &mut dyn FnMut(FileId, Entries) -> Result<()>,
    ) -> Result<()> {
        let mut unvisited = BTreeSet::from([self.root.0]);
        unvisited.extend(self.later.keys());
        let mut visited = BTreeSet::new();
        let mut finish = |folder, mut entries: Entries, unvisited: &mut BTreeSet<FileId>| {
            if !visited.insert(folder) {
                return Ok(());
            }
            for (name, inode) in self.later.remove(&folder).unwrap_or_default() {
                entries.remove(&name);
                entries.extend(inode.map(|inode| (name, *inode)));
            }
            let folders = entries
                .values()
                .filter(|it| it.kind() == FileType::Directory);
            unvisited.extend(folders.map(|inode| inode.id));
            unvisited.remove(&folder);
            visit(folder, entries)
        };
        let mut open: Option<(FileId, Entries)> = None;
        let mut is_later = false;
        self.catalog.read(cluster, &mut |record| {
            is_later |= matches!(record, Record::Name { inode: None, .. });
            if !is_later
                && let Record::Name {
                    folder,
                    name,
                    inode: Some(inode),
                } = to.record(record)?
            {
                if let Some((done, entries)) = open.take_if(|(other, _)| *other != folder) {
                    finish(done, entries, &mut unvisited)?;
                }
                open.get_or_insert((folder, Entries::new()))
                    .1
                    .insert(name, *inode);
            }
            Ok(())
        })?;
        open.map_or(Ok(()), |(done, entries)| {
            finish(done, entries, &mut unvisited)
        })?;
        while let Some(folder) = unvisited.pop_first() {
            finish(folder, Entries::new(), &mut unvisited)?;
        }
        Ok(())
    }
}
