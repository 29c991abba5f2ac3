//! A write buffer over an index, with read-your-writes semantics and a single-batch commit.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};

use super::{Batch, Change, Index, IndexError, PackedRows, Row};
use crate::sync::lock;

/// An index whose changes stay in memory until [`Overlay::commit`].
pub(crate) struct Overlay<'a> {
    base: &'a dyn Index,
    /// New values by key. `None` is a tombstone.
    changes: Mutex<Changes>,
    /// Unsorted rows put while `alone` is set, by the first key byte. They are newer than `changes`
    /// and are merged only when that prefix is queried, which is rare.
    heaps: Mutex<BTreeMap<Option<u8>, PackedRows>>,
    /// Whether the base is known to have none of the queried rows, so that lookups skip it.
    alone: AtomicBool,
    /// While `alone` is set, the changes not yet written to the base, in order.
    unwritten: Mutex<PendingBatch>,
    /// Whether [`Index::last`] may skip the base.
    fresh: AtomicBool,
}

type Changes = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

#[derive(Default)]
struct PendingBatch {
    batch: Batch,
    count: usize,
}

impl PendingBatch {
    fn push(&mut self, change: &Change) {
        self.count += 1;
        let changes = &mut self.batch.changes;
        if let Change::Put(key, value) = change {
            if !matches!(changes.last(), Some(Change::PutAll(_))) {
                changes.push(Change::PutAll(PackedRows::default()));
            }
            if let Some(Change::PutAll(rows)) = changes.last_mut()
                && rows.push(key, value)
            {
                return;
            }
        }
        changes.push(change.clone());
    }
}

impl<'a> Overlay<'a> {
    pub(crate) fn new(base: &'a dyn Index) -> Self {
        Self {
            base,
            changes: Mutex::default(),
            heaps: Mutex::default(),
            alone: AtomicBool::new(false),
            unwritten: Mutex::default(),
            fresh: AtomicBool::new(false),
        }
    }

    /// Declares that the base has none of the rows that will be queried. Lasts until the first
    /// commit.
    pub(crate) fn set_alone(&self) {
        self.alone.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_alone(&self) -> bool {
        self.alone.load(Ordering::Relaxed)
    }

    /// Declares that the base has none of the runs that the next records change. That lookup would
    /// dominate the cost of indexing.
    pub(crate) fn set_fresh(&self, fresh: bool) {
        self.fresh.store(fresh, Ordering::Relaxed);
    }

    /// How many changes [`Overlay::write_kept`] would write.
    pub(crate) fn unwritten(&self) -> usize {
        lock(&self.unwritten).count
    }

    /// Writes the pending changes in one batch but keeps them in memory, so that lookups can still
    /// skip the base.
    pub(crate) fn write_kept(&self) -> Result<(), IndexError> {
        let unwritten = std::mem::take(&mut *lock(&self.unwritten));
        self.base.write(unwritten.batch)
    }

    /// Returns the number of buffered rows.
    pub(crate) fn len(&self) -> usize {
        let heaped: usize = lock(&self.heaps).values().map(PackedRows::len).sum();
        lock(&self.changes).len() + heaped
    }

    /// Locks the changes, after merging in the unsorted rows that may fall in `from..=to`.
    fn changes(&self, from: &[u8], to: &[u8]) -> MutexGuard<'_, Changes> {
        let mut changes = lock(&self.changes);
        let kinds = from.first().copied()..=to.first().copied();
        for (_, heap) in lock(&self.heaps).extract_if(.., |kind, _| kinds.contains(kind)) {
            changes.extend(
                heap.rows()
                    .map(|(key, value)| (key.to_vec(), Some(value.to_vec()))),
            );
        }
        changes
    }

    fn put(&self, key: Vec<u8>, value: Vec<u8>) {
        let kind = key.first().copied();
        if !(self.is_alone()
            && lock(&self.heaps)
                .entry(kind)
                .or_default()
                .push(&key, &value))
        {
            self.changes(&key, &key).insert(key, Some(value));
        }
    }

    /// Writes the changes, in one batch.
    pub(crate) fn commit(&self) -> Result<(), IndexError> {
        let kept = self.alone.swap(false, Ordering::Relaxed);
        let changes = std::mem::take(&mut *lock(&self.changes));
        if kept {
            lock(&self.heaps).clear();
            return match self.unwritten() {
                0 => Ok(()),
                _ => self.write_kept(),
            };
        }
        if changes.is_empty() {
            return Ok(());
        }
        let change = |(key, value)| match value {
            Some(value) => Change::Put(key, value),
            None => Change::Delete(key),
        };
        self.base.write(Batch {
            changes: changes.into_iter().map(change).collect(),
        })
    }
}

fn within<'c>(
    changes: &'c Changes,
    from: &[u8],
    to: Bound<&[u8]>,
) -> impl DoubleEndedIterator<Item = (&'c Vec<u8>, &'c Option<Vec<u8>>)> {
    // A reversed range would panic.
    let to = match to {
        Bound::Included(to) if to < from => Bound::Excluded(from),
        Bound::Excluded(to) => Bound::Excluded(to.max(from)),
        to => to,
    };
    changes.range::<[u8], _>((Bound::Included(from), to))
}

impl Index for Overlay<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, IndexError> {
        let changed = self.changes(key, key).get(key).cloned();
        match changed {
            Some(value) => Ok(value),
            None if self.is_alone() => Ok(None),
            None => self.base.get(key),
        }
    }

    fn last(&self, from: &[u8], to: &[u8]) -> Result<Option<Row>, IndexError> {
        let changes = self.changes(from, to);
        let ours = within(&changes, from, Bound::Included(to))
            .rev()
            .find_map(|(key, value)| Some((key.clone(), value.clone()?)));
        if self.is_alone() || self.fresh.load(Ordering::Relaxed) {
            return Ok(ours);
        }
        let deleted = |row: &Row| changes.get(&row.0).is_some_and(Option::is_none);
        let mut theirs = self.base.last(from, to)?;
        if let Some(row) = theirs.take_if(|row| deleted(row)) {
            // Finding the preceding live row takes a scan.
            let rows = self.base.scan(from, &row.0, usize::MAX)?;
            theirs = rows.into_iter().rev().find(|row| !deleted(row));
        }
        // On equal keys, the overlay wins.
        Ok(match (ours, theirs) {
            (Some(ours), Some(theirs)) if theirs.0 > ours.0 => Some(theirs),
            (ours, theirs) => ours.or(theirs),
        })
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, IndexError> {
        let changes = self.changes(from, to);
        let ours: Changes = within(&changes, from, Bound::Excluded(to))
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect();
        drop(changes);
        let there = |(key, value): (Vec<u8>, Option<Vec<u8>>)| Some((key, value?));
        if self.is_alone() {
            return Ok(ours.into_iter().filter_map(there).take(limit).collect());
        }
        let mut rows: Changes = BTreeMap::new();
        for (key, value) in self.base.scan(from, to, limit.saturating_add(ours.len()))? {
            rows.insert(key, Some(value));
        }
        rows.extend(ours);
        Ok(rows.into_iter().filter_map(there).take(limit).collect())
    }

    fn write(&self, batch: Batch) -> Result<(), IndexError> {
        if self.is_alone() {
            let mut unwritten = lock(&self.unwritten);
            batch
                .changes
                .iter()
                .for_each(|change| unwritten.push(change));
        }
        for change in batch.changes {
            match change {
                Change::Put(key, value) => self.put(key, value),
                Change::PutAll(all) => {
                    for (key, value) in all.rows() {
                        self.put(key.to_vec(), value.to_vec());
                    }
                }
                Change::Delete(key) => {
                    self.changes(&key, &key).insert(key, None);
                }
                Change::DeleteRange(from, to) => {
                    for (key, _) in self.scan(&from, &to, usize::MAX)? {
                        self.changes(&key, &key).insert(key, None);
                    }
                }
            }
        }
        Ok(())
    }

    /// Commits the overlay and flushes the base.
    fn flush(&self) -> Result<(), IndexError> {
        self.commit()?;
        self.base.flush()
    }
}

#[cfg(test)]
mod tests;
