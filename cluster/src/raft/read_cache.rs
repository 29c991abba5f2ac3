//! Reads the rows that every command needs once per batch of entries.

use std::cell::RefCell;
use std::collections::BTreeMap;

use enfilade_meta::partition::is_shared_side_row;
use enfilade_meta::rows::{Row, Rows, RowsError, Survey, Table, Visit};

/// A snapshot of rows that remembers a partition's range, clock and bucket settings. The snapshot
/// never changes, so nothing is invalidated.
pub(super) struct ReadCache<'a> {
    below: &'a dyn Rows,
    side: RefCell<BTreeMap<Vec<u8>, Option<Vec<u8>>>>,
}

impl<'a> ReadCache<'a> {
    pub(super) fn new(below: &'a dyn Rows) -> Self {
        let side = RefCell::default();
        Self { below, side }
    }
}

impl Rows for ReadCache<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, RowsError> {
        if table != Table::Side || !is_shared_side_row(key) {
            return self.below.get(table, key);
        }
        if let Some(value) = self.side.borrow().get(key) {
            return Ok(value.clone());
        }
        let value = self.below.get(table, key)?;
        self.side.borrow_mut().insert(key.to_vec(), value.clone());
        Ok(value)
    }

    fn scan(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), RowsError> {
        self.below.scan(table, from, to, visit)
    }

    fn survey(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut Survey<'_>,
    ) -> Result<(), RowsError> {
        self.below.survey(table, from, to, visit)
    }

    fn last(&self, table: Table, from: &[u8], to: &[u8]) -> Result<Option<Row>, RowsError> {
        self.below.last(table, from, to)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use enfilade_meta::rows::Txn;

    /// Counts reads. Only the keys that start with 1 have a value.
    #[derive(Default)]
    struct Counted(Cell<usize>);

    impl Rows for Counted {
        fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, RowsError> {
            self.0.set(self.0.get() + 1);
            Ok((key[0] == 1).then(|| table.name().into()))
        }

        fn scan(
            &self,
            _: Table,
            _: &[u8],
            _: Option<&[u8]>,
            _: &mut Visit<'_>,
        ) -> Result<(), RowsError> {
            Ok(())
        }

        fn last(&self, _: Table, _: &[u8], _: &[u8]) -> Result<Option<Row>, RowsError> {
            Ok(None)
        }
    }

    #[test]
    fn a_shared_row_is_read_once_and_writes_still_override_it() {
        let below = Counted::default();
        let cache = ReadCache::new(&below);
        let mut txn = Txn::new(&cache);
        let (present, absent) = ([1; 5], [2; 13]);
        for _ in 0..3 {
            assert_eq!(txn.get(Table::Side, &present).unwrap().unwrap(), b"side");
            assert_eq!(txn.get(Table::Side, &absent).unwrap(), None);
        }
        assert_eq!(below.0.get(), 2);
        assert_eq!(txn.get(Table::Root, &present).unwrap().unwrap(), b"root");
        txn.delete(Table::Side, present.to_vec());
        assert_eq!(txn.get(Table::Side, &present).unwrap(), None);
        txn.get(Table::Side, &[1; 40]).unwrap();
        assert_eq!(cache.side.borrow().len(), 2, "rows of keys are not kept");
    }
}
