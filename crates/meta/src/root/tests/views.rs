//! Views that are updated from the keys that commands wrote.

use std::cell::Cell;

use proptest::collection::vec;
use proptest::prelude::{ProptestConfig, any, proptest};

use crate::api::root::{RootCommand, RootView};
use crate::root::watch::ChangeHistory;
use crate::root::written::WrittenKeys;
use crate::rows::{Row, Rows, RowsError, Table, Txn, Visit};

use super::harness::Root;
use super::random::command;

/// Counts the rows that are read.
struct Counted<'a>(&'a dyn Rows, Cell<usize>);

impl Rows for Counted<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, RowsError> {
        self.1.set(self.1.get() + 1);
        self.0.get(table, key)
    }

    fn scan(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), RowsError> {
        self.0.scan(table, from, to, &mut |key, value| {
            self.1.set(self.1.get() + 1);
            visit(key, value)
        })
    }

    fn last(&self, table: Table, from: &[u8], to: &[u8]) -> Result<Option<Row>, RowsError> {
        self.1.set(self.1.get() + 1);
        self.0.last(table, from, to)
    }
}

/// Applies commands in one batch, as a replica does. Returns the number of rows read.
fn apply(root: &mut Root, written: &mut WrittenKeys, commands: Vec<RootCommand>) -> usize {
    let envelopes: Vec<_> = commands.into_iter().map(|one| root.envelope(one)).collect();
    let rows = Counted(&root.rows, Cell::new(0));
    let mut txn = Txn::new(&rows);
    for envelope in &envelopes {
        let _outcome = crate::root::apply(&mut txn, envelope).unwrap();
    }
    let writes = txn.into_writes();
    written.record(&rows, &writes).unwrap();
    let read = rows.1.get();
    root.rows.commit(writes);
    read
}

#[test]
fn the_last_bucket_costs_as_many_rows_as_the_first() {
    let (mut root, mut written) = (Root::with_drives(), WrittenKeys::default());
    let mut history = ChangeHistory::default();
    history.catch_up(&root.rows, |_, _| None).unwrap();
    let create = |number: usize| {
        let command = RootCommand::CreateBucket {
            name: format!("bucket-{number}"),
            owner: String::new(),
            created_ms: 0,
        };
        let applied = apply(&mut root, &mut written, vec![command]);
        let rows = Counted(&root.rows, Cell::new(0));
        let view = history.catch_up(&rows, |from, to| written.between(from, to));
        assert_eq!(view.unwrap().buckets.len(), number);
        applied + rows.1.get()
    };
    // More than the written keys that are kept.
    let costs: Vec<_> = (1..=4000).map(create).collect();
    assert!(costs.iter().all(|cost| *cost == costs[0]), "{costs:?}");
    assert_eq!(history.clones(), 1);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn an_updated_view_equals_the_one_rebuilt_from_rows(
        batches in vec((vec(command(), 1..5), 0u8..20, any::<bool>()), 1..60)
    ) {
        let (mut root, mut written) = (Root::with_drives(), WrittenKeys::default());
        let (mut history, mut watcher) = (ChangeHistory::default(), RootView::default());
        let mut held = Vec::new();
        for (commands, chance, is_watched) in batches {
            match chance {
                // Rows that arrive in a snapshot are not recorded.
                0 => apply(&mut root, &mut WrittenKeys::default(), commands),
                _ => apply(&mut root, &mut written, commands),
            };
            if chance % 3 == 1 {
                continue;
            }
            let view = history.catch_up(&root.rows, |from, to| written.between(from, to));
            let (view, rebuilt) = (view.unwrap(), root.view());
            if is_watched {
                let update = history.news(&view, watcher.revision, rebuilt.time);
                watcher = update.view(Some(&watcher)).unwrap();
                assert_eq!(watcher, rebuilt);
            }
            // A tick changes the time, but not the revision.
            let expected = RootView { time: view.time, ..rebuilt };
            held.push((view, expected));
            assert!(held.iter().all(|(view, expected)| **view == *expected));
            held.drain(..held.len().saturating_sub(usize::from(chance % 4)));
        }
    }
}
