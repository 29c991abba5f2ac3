//! The versions that the volume knows, and the uploads whose outcome it may not know.

mod side;

use std::ops::Bound;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use parking_lot::Mutex;
use redb::{
    Database, DatabaseError, Durability, ReadableDatabase as _, ReadableTable, StorageError, Table,
    TableDefinition,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub(crate) use self::side::Side;
use crate::filesystem::{FileId, FileSystem};
use crate::mark::Object;

type Pair = (&'static str, &'static str);
type Definition = TableDefinition<'static, Pair, &'static [u8]>;

/// [`Known`] by key and [tag](crate::mark::tag).
const VERSIONS: Definition = TableDefinition::new("versions");
/// The files that share a version with [`Known::file`], as a list under the same key.
const SHARERS: Definition = TableDefinition::new("sharers");
/// [`Intent`] by key and a unique name.
const INTENTS: Definition = TableDefinition::new("intents");
/// [`Progress`] under two empty strings.
const PROGRESS: Definition = TableDefinition::new("progress");

const CACHE: usize = 32 << 20;

/// The rows of a page.
const PAGE: usize = 1000;

/// The rows that are worth one transaction.
pub(crate) const BATCH: usize = 10_000;

/// The [`Known::unused_since_ms`] of a version whose deletion has begun.
pub(crate) const CONDEMNED: u64 = 0;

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

/// Whether a file may still exist.
type MayExist<'a> = &'a dyn Fn(FileId) -> bool;

/// The tables in a write transaction.
pub(crate) struct Edit<'a> {
    versions: Table<'a, Pair, &'static [u8]>,
    sharers: Table<'a, Pair, &'static [u8]>,
    intents: Table<'a, Pair, &'static [u8]>,
    progress: Table<'a, Pair, &'static [u8]>,
}

fn put<T: Serialize>(
    table: &mut Table<'_, Pair, &'static [u8]>,
    at: (&str, &str),
    value: Option<&T>,
) -> Result<()> {
    match value {
        Some(value) => drop(table.insert(at, postcard::to_vec(value)?.as_slice())?),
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
    fn known(&self, key: &str, tag: &str) -> Result<Option<Known>> {
        get(&self.versions, (key, tag))
    }

    /// Adds a version. If it is known, the files that name it stay.
    pub(crate) fn enter(&mut self, key: &str, tag: &str, new: Known) -> Result<()> {
        let known = self.known(key, tag)?.map(|old| Known {
            file: old.file.or(new.file),
            is_own: old.is_own || new.is_own,
            ..old
        });
        put(&mut self.versions, (key, tag), Some(&known.unwrap_or(new)))
    }

    pub(crate) fn forget(&mut self, key: &str, tag: &str) -> Result<()> {
        put::<()>(&mut self.sharers, (key, tag), None)?;
        put::<()>(&mut self.versions, (key, tag), None)
    }

    /// Records that a file names a version, and keeps the other files that may still exist.
    fn point(&mut self, object: &Object, file: FileId, may_exist: MayExist<'_>) -> Result<()> {
        let at = (object.key.as_str(), &*object.tag());
        let old = match self.known(at.0, at.1)? {
            Some(known) => known,
            // A crash can undo the row of an upload, and then leaves its intent.
            None => {
                let intents = rows::<Intent>(&self.intents, (at.0, ""), |key, _| key == at.0)?;
                let is_its = |it: &Intent| it.file == file && it.begun_ms <= object.stored_ms;
                Known::new(None, intents.iter().any(|(.., intent)| is_its(intent)))
            }
        };
        let mut others: Vec<FileId> = get(&self.sharers, at)?.unwrap_or_default();
        others.extend(old.file);
        others.retain(|other| *other != file && may_exist(*other));
        put(
            &mut self.sharers,
            at,
            Some(&others).filter(|it| !it.is_empty()),
        )?;
        put(
            &mut self.versions,
            at,
            Some(&Known::new(Some(file), old.is_own)),
        )
    }

    /// As [`Self::point`], but only if the version is known and not condemned.
    pub(crate) fn hold(
        &mut self,
        object: &Object,
        file: FileId,
        may_exist: MayExist<'_>,
    ) -> Result<bool> {
        let known = self.known(&object.key, &object.tag())?;
        let is_kept = known.is_some_and(|it| it.unused_since_ms != Some(CONDEMNED));
        is_kept
            .then(|| self.point(object, file, may_exist))
            .transpose()?;
        Ok(is_kept)
    }

    /// Sets the time since which a version is unused, if its row is still `old`.
    pub(crate) fn set_unused(
        &mut self,
        key: &str,
        tag: &str,
        old: &Known,
        ms: u64,
    ) -> Result<bool> {
        let is_same = self.known(key, tag)?.as_ref() == Some(old);
        let new = Known {
            unused_since_ms: Some(ms),
            ..old.clone()
        };
        is_same
            .then(|| put(&mut self.versions, (key, tag), Some(&new)))
            .transpose()?;
        Ok(is_same)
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
    filesystem: Arc<dyn FileSystem>,
    /// Closed after a failure, such as a full disk, and opened again by the next call.
    database: Mutex<Option<Arc<Database>>>,
}

impl Ledger {
    pub(crate) fn new(filesystem: Arc<dyn FileSystem>) -> Self {
        let database = Mutex::default();
        Self {
            filesystem,
            database,
        }
    }

    fn with<T>(&self, work: impl FnOnce(&Database) -> Result<T>) -> Result<T> {
        let open = || {
            let mut slot = self.database.lock();
            if let Some(database) = &*slot {
                return Ok(Arc::clone(database));
            }
            let create = || {
                self.filesystem
                    .open_ledger(Database::builder().set_cache_size(CACHE))
            };
            let database = match create() {
                Err(error) if is_corrupt(&error) => {
                    tracing::warn!(%error, "the ledger is corrupt; rebuilding it");
                    self.filesystem.remove_ledger()?;
                    create()?
                }
                other => other?,
            };
            if database.begin_read()?.open_table(SHARERS).is_err() {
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
        result.context(
            "cannot use the volume's .enfilade/ledger (if it is corrupt, stop and delete it)",
        )
    }

    /// Commits an edit durably, with all before it.
    pub(crate) fn edit(&self, edit: impl FnOnce(&mut Edit<'_>) -> Result<()>) -> Result<()> {
        self.with(|database| transact(database, Durability::Immediate, edit))
    }

    /// Commits an edit that a crash may undo.
    pub(crate) fn note(&self, edit: impl FnOnce(&mut Edit<'_>) -> Result<()>) -> Result<()> {
        self.with(|database| transact(database, Durability::None, edit))
    }

    /// Empties the ledger of a volume that only reads, but for its side tables.
    pub(crate) fn forget_versions(&self) -> Result<()> {
        self.clear(&Side::<Known>::new(VERSIONS))?;
        self.clear(&Side::<Vec<FileId>>::new(SHARERS))?;
        self.edit(|edit| edit.advance(|progress| *progress = Progress::default()))
    }

    /// Makes all edits durable.
    pub(crate) fn flush(&self) -> Result<()> {
        self.edit(|edit| edit.advance(|_| {}))
    }

    /// Durably records that these files name these versions, and empties the list.
    pub(crate) fn point(
        &self,
        files: &mut Vec<(Object, FileId)>,
        may_exist: MayExist<'_>,
    ) -> Result<()> {
        if files.is_empty() {
            return Ok(());
        }
        self.edit(|edit| {
            (files.drain(..)).try_for_each(|(object, id)| edit.point(&object, id, may_exist))
        })
    }

    /// The files that may name a version, from one snapshot.
    pub(crate) fn files_of(&self, key: &str, tag: &str) -> Result<Vec<FileId>> {
        self.with(|database| {
            let read = database.begin_read()?;
            let known: Option<Known> = get(&read.open_table(VERSIONS)?, (key, tag))?;
            let others: Option<Vec<FileId>> = get(&read.open_table(SHARERS)?, (key, tag))?;
            let last = known.and_then(|known| known.file);
            Ok(last
                .into_iter()
                .chain(others.into_iter().flatten())
                .collect())
        })
    }

    /// Whether a version counts as used by a file.
    pub(crate) fn is_held(&self, object: &Object, file: FileId) -> Result<bool> {
        let key = &object.key;
        let tag = object.tag();
        Ok(match self.known(key, &tag)? {
            Some(known) if known.unused_since_ms.is_none() => {
                known.file == Some(file) || self.files_of(key, &tag)?.contains(&file)
            }
            _ => false,
        })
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
        sharers: write.open_table(SHARERS)?,
        intents: write.open_table(INTENTS)?,
        progress: write.open_table(PROGRESS)?,
    })?;
    Ok(write.commit()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::world::World;

    fn object(key: &str, version: &str) -> Object {
        Object {
            key: key.to_owned(),
            version: version.to_owned(),
            ..crate::mark::tests::sample().object
        }
    }

    #[test]
    fn a_version_keeps_all_its_files_and_takes_none_once_it_is_condemned() {
        let ledger = Ledger::new(World::new(0).filesystem());
        let object = object("a", "7");
        let [one, two, gone] = [1, 2, 3].map(|inode| FileId {
            inode,
            generation: 0,
        });
        let edit = |edit: &mut Edit<'_>| {
            assert!(!edit.hold(&object, one, &|_| true)?, "it is unknown");
            edit.enter("a", "7", Known::new(Some(gone), true))?;
            let seen = edit.known("a", "7")?.unwrap();
            assert!(
                edit.hold(&object, one, &|_| true)? && edit.hold(&object, two, &|it| it != gone)?
            );
            assert!(!edit.set_unused("a", "7", &seen, CONDEMNED)?, "a file came");
            edit.enter("a", "7", Known::new(Some(gone), false))
        };
        ledger.edit(edit).unwrap();
        assert_eq!(ledger.files_of("a", "7").unwrap(), [two, one]);
        let condemn = |edit: &mut Edit<'_>| {
            assert!(edit.set_unused("a", "7", &Known::new(Some(two), true), CONDEMNED)?);
            assert!(!edit.hold(&object, gone, &|_| true)?);
            Ok(())
        };
        ledger.edit(condemn).unwrap();
    }

    #[test]
    fn rows_are_found_by_key_and_in_order_after_a_reopening() {
        let ledger = Ledger::new(World::new(0).filesystem());
        let file = FileId {
            inode: 300,
            generation: 2,
        };
        let own = Known::new(Some(file), true);
        assert_eq!(postcard::to_vec(&own).unwrap(), [1, 0xac, 2, 2, 1, 0]);
        let edit = |edit: &mut Edit<'_>| {
            for number in 0..=PAGE {
                edit.enter("a", &number.to_string(), own.clone())?;
            }
            edit.point(&object("a", "7"), FileId { inode: 1, ..file }, &|_| true)?;
            edit.point(&object("a/b", "null"), file, &|_| true)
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
