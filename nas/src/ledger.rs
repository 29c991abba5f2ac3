//! The versions that the volume knows, and the uploads whose outcome it may not know.

use std::ops::Bound;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use parking_lot::Mutex;
use redb::{
    Database, DatabaseError, Durability, ReadableDatabase as _, ReadableTable, StorageError, Table,
    TableDefinition,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::backing::FileId;

type Pair = (&'static str, &'static str);
type Definition = TableDefinition<'static, Pair, &'static [u8]>;

/// [`Known`] by key and [tag](crate::mark::tag).
const VERSIONS: Definition = TableDefinition::new("versions");
/// [`Intent`] by key and a unique name.
const INTENTS: Definition = TableDefinition::new("intents");
/// [`Progress`] under two empty strings.
const PROGRESS: Definition = TableDefinition::new("progress");

const CACHE: usize = 32 << 20;

/// The rows of a page.
const PAGE: usize = 1000;

/// A version that is, or was, a file. It never appears as a new file again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Known {
    /// The file that named it last.
    pub(crate) file: Option<FileId>,
    /// Whether the volume wrote it.
    pub(crate) is_own: bool,
    /// When it was first found without a file.
    pub(crate) unused_since_ms: Option<u64>,
}

impl Known {
    pub(crate) const fn new(file: Option<FileId>, is_own: bool) -> Self {
        Self {
            file,
            is_own,
            unused_since_ms: None,
        }
    }
}

/// An upload that has begun.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Intent {
    pub(crate) file: FileId,
    pub(crate) begun_ms: u64,
    /// The id of its multipart upload.
    pub(crate) upload: Option<String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// The incarnation of the cluster in which the bucket was last listed whole.
    pub(crate) listed: Option<u32>,
    /// Whether the ledger has all that the catalogs and the marks know.
    pub(crate) is_complete: bool,
    /// After a restore, nothing is deleted until a check passes.
    pub(crate) awaits_check: bool,
}

/// A row, with the two parts of its key.
pub(crate) type Row<T> = (String, String, T);

type Rows<T> = Vec<Row<T>>;

/// The tables in a write transaction.
pub(crate) struct Edit<'a> {
    versions: Table<'a, Pair, &'static [u8]>,
    intents: Table<'a, Pair, &'static [u8]>,
    progress: Table<'a, Pair, &'static [u8]>,
}

fn put<T: Serialize>(
    table: &mut Table<'_, Pair, &'static [u8]>,
    at: (&str, &str),
    value: Option<&T>,
) -> Result<()> {
    match value {
        Some(value) => drop(table.insert(at, postcard::to_stdvec(value)?.as_slice())?),
        None => drop(table.remove(at)?),
    }
    Ok(())
}

fn get<T: DeserializeOwned>(
    table: &impl ReadableTable<Pair, &'static [u8]>,
    at: (&str, &str),
) -> Result<Option<T>> {
    let row = table.get(at)?;
    Ok(row
        .map(|row| postcard::from_bytes(row.value()))
        .transpose()?)
}

/// The rows after `after`, while `wanted` holds for their key and their number so far.
fn rows<T: DeserializeOwned>(
    table: &impl ReadableTable<Pair, &'static [u8]>,
    after: (&str, &str),
    wanted: impl Fn(&str, usize) -> bool,
) -> Result<Vec<Row<T>>> {
    let mut rows = Vec::new();
    for row in table.range((Bound::Excluded(after), Bound::Unbounded))? {
        let (at, value) = row?;
        let (key, name) = at.value();
        if !wanted(key, rows.len()) {
            break;
        }
        rows.push((
            key.into(),
            name.into(),
            postcard::from_bytes(value.value())?,
        ));
    }
    Ok(rows)
}

impl Edit<'_> {
    pub(crate) fn known(&self, key: &str, tag: &str) -> Result<Option<Known>> {
        get(&self.versions, (key, tag))
    }

    pub(crate) fn set_known(&mut self, key: &str, tag: &str, known: Option<&Known>) -> Result<()> {
        put(&mut self.versions, (key, tag), known)
    }

    /// Records that a file names a version, and keeps who wrote it.
    pub(crate) fn point(&mut self, key: &str, tag: &str, file: FileId) -> Result<()> {
        let is_own = self.known(key, tag)?.is_some_and(|known| known.is_own);
        self.set_known(key, tag, Some(&Known::new(Some(file), is_own)))
    }

    pub(crate) fn set_intent(&mut self, key: &str, name: &str, to: Option<&Intent>) -> Result<()> {
        put(&mut self.intents, (key, name), to)
    }

    pub(crate) fn advance(&mut self, change: impl FnOnce(&mut Progress)) -> Result<()> {
        let mut progress = get(&self.progress, ("", ""))?.unwrap_or_default();
        change(&mut progress);
        put(&mut self.progress, ("", ""), Some(&progress))
    }
}

pub(crate) struct Ledger {
    path: PathBuf,
    /// Closed after a failure, such as a full disk, and opened again by the next call.
    database: Mutex<Option<Arc<Database>>>,
}

impl Ledger {
    pub(crate) fn new(path: PathBuf) -> Self {
        let database = Mutex::default();
        Self { path, database }
    }

    fn with<T>(&self, work: impl FnOnce(&Database) -> Result<T>) -> Result<T> {
        let open = || {
            let mut slot = self.database.lock();
            if let Some(database) = &*slot {
                return Ok(Arc::clone(database));
            }
            let create = || Database::builder().set_cache_size(CACHE).create(&self.path);
            let database = match create() {
                Err(error) if is_corrupt(&error) => {
                    tracing::warn!(%error, "the ledger is corrupt; rebuilding it");
                    std::fs::remove_file(&self.path)?;
                    create()?
                }
                other => other?,
            };
            if database.begin_read()?.open_table(PROGRESS).is_err() {
                transact(&database, Durability::Immediate, |_| Ok(()))?;
            }
            anyhow::Ok(Arc::clone(slot.insert(Arc::new(database))))
        };
        let result = open().and_then(|database| {
            work(&database).inspect_err(|_| {
                let mut slot = self.database.lock();
                slot.take_if(|current| Arc::ptr_eq(current, &database));
            })
        });
        let path = self.path.display();
        result.with_context(|| format!("cannot use {path} (if it is corrupt, stop and delete it)"))
    }

    /// Commits an edit durably, with all before it.
    pub(crate) fn edit(&self, edit: impl FnOnce(&mut Edit<'_>) -> Result<()>) -> Result<()> {
        self.with(|database| transact(database, Durability::Immediate, edit))
    }

    /// Commits an edit that a crash may undo.
    pub(crate) fn note(&self, edit: impl FnOnce(&mut Edit<'_>) -> Result<()>) -> Result<()> {
        self.with(|database| transact(database, Durability::None, edit))
    }

    pub(crate) fn progress(&self) -> Result<Progress> {
        let read =
            |database: &Database| get(&database.begin_read()?.open_table(PROGRESS)?, ("", ""));
        Ok(self.with(read)?.unwrap_or_default())
    }

    pub(crate) fn known(&self, key: &str, tag: &str) -> Result<Option<Known>> {
        self.with(|database| get(&database.begin_read()?.open_table(VERSIONS)?, (key, tag)))
    }

    /// The versions and the intents of a key, from one snapshot.
    pub(crate) fn of_key(&self, key: &str) -> Result<(Rows<Known>, Rows<Intent>)> {
        self.with(|database| {
            let (read, same) = (database.begin_read()?, |other: &str, _| other == key);
            let versions = rows(&read.open_table(VERSIONS)?, (key, ""), same)?;
            Ok((versions, rows(&read.open_table(INTENTS)?, (key, ""), same)?))
        })
    }

    /// The first key after `key` that has a version.
    pub(crate) fn next_key(&self, key: &str) -> Result<Option<String>> {
        let mut next = self.page::<Known>(VERSIONS, (key, "\u{10ffff}"), 1)?;
        Ok(next.pop().map(|(key, ..)| key))
    }

    fn page<T: DeserializeOwned>(
        &self,
        table: Definition,
        after: (&str, &str),
        limit: usize,
    ) -> Result<Vec<Row<T>>> {
        let fits = |_: &str, count| count < limit;
        self.with(|database| rows(&database.begin_read()?.open_table(table)?, after, fits))
    }

    fn scan<T: DeserializeOwned>(
        &self,
        table: Definition,
        visit: &mut dyn FnMut(Vec<Row<T>>) -> Result<()>,
    ) -> Result<()> {
        let mut after = (String::new(), String::new());
        loop {
            let page = self.page(table, (&after.0, &after.1), PAGE)?;
            let Some((key, name, _)) = page.last() else {
                return Ok(());
            };
            after = (key.clone(), name.clone());
            visit(page)?;
        }
    }

    /// Calls `visit` for each page of versions.
    pub(crate) fn versions(
        &self,
        visit: &mut dyn FnMut(Vec<Row<Known>>) -> Result<()>,
    ) -> Result<()> {
        self.scan(VERSIONS, visit)
    }

    /// Calls `visit` for each page of intents.
    pub(crate) fn intents(
        &self,
        visit: &mut dyn FnMut(Vec<Row<Intent>>) -> Result<()>,
    ) -> Result<()> {
        self.scan(INTENTS, visit)
    }
}

fn is_corrupt(error: &DatabaseError) -> bool {
    use std::io::ErrorKind::{InvalidData, UnexpectedEof};
    match error {
        DatabaseError::Storage(StorageError::Io(error)) => {
            matches!(error.kind(), InvalidData | UnexpectedEof)
        }
        other => matches!(other, DatabaseError::Storage(StorageError::Corrupted(_))),
    }
}

fn transact(
    database: &Database,
    durability: Durability,
    edit: impl FnOnce(&mut Edit<'_>) -> Result<()>,
) -> Result<()> {
    let mut write = database.begin_write()?;
    write.set_durability(durability)?;
    edit(&mut Edit {
        versions: write.open_table(VERSIONS)?,
        intents: write.open_table(INTENTS)?,
        progress: write.open_table(PROGRESS)?,
    })?;
    Ok(write.commit()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_found_by_key_and_in_order_after_a_reopening() {
        let folder = tempfile::tempdir().unwrap();
        let ledger = Ledger::new(folder.path().join("ledger"));
        let file = FileId {
            inode: 300,
            generation: 2,
        };
        let own = Known::new(Some(file), true);
        assert_eq!(postcard::to_stdvec(&own).unwrap(), [1, 0xac, 2, 2, 1, 0]);
        let edit = |edit: &mut Edit<'_>| {
            for number in 0..=PAGE {
                edit.set_known("a", &number.to_string(), Some(&own))?;
            }
            edit.point("a", "7", FileId { inode: 1, ..file })?;
            edit.point("a/b", "null/e", file)
        };
        ledger.edit(edit).unwrap();
        assert!(ledger.edit(|_| anyhow::bail!("the disk is full")).is_err());
        assert_eq!(ledger.of_key("a").unwrap().0.len(), PAGE + 1);
        assert!(ledger.known("a", "7").unwrap().unwrap().is_own);
        assert!(!ledger.known("a/b", "null/e").unwrap().unwrap().is_own);
        assert_eq!(ledger.next_key("a").unwrap().as_deref(), Some("a/b"));
        assert_eq!(ledger.next_key("a/b").unwrap(), None);
        let mut pages = Vec::new();
        let mut count = |page: Vec<_>| {
            pages.push(page.len());
            Ok(())
        };
        ledger.versions(&mut count).unwrap();
        assert_eq!(pages, [PAGE, 2]);
    }
}
