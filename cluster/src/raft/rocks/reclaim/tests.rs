use enfilade_meta::env::Env;
use enfilade_meta::rows::{RowWrite, Table};
use enfilade_placement::PartitionId;
use tempfile::TempDir;

use super::*;
use crate::raft::store::{RowRange, StateStore};

const GROUP: PartitionId = PartitionId::new(1);
const ROWS: u64 = 2_000;
const ROW_BYTES: usize = 12_000;

fn open(dir: &TempDir) -> Rocks {
    let settings = StorageSettings {
        table: 8 << 20,
        write_buffer: 8 << 20,
        sync: false,
        ..StorageSettings::default()
    };
    loop {
        match Rocks::open(dir.path(), &settings) {
            // A process that another test forks holds the lock until it executes.
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {}
            opened => return opened.unwrap(),
        }
    }
}

fn key(number: u64) -> Vec<u8> {
    format!("photos/{number:06}").into_bytes()
}

fn write(rocks: &Rocks, number: u64, value: Option<Vec<u8>>) {
    let (table, key) = (Table::Inline, key(number));
    let writes = vec![RowWrite { table, key, value }];
    rocks.commit(GROUP, writes, b"position").unwrap();
}

/// A store whose rows are all in the last level. Each has `random` incompressible bytes.
fn filled(dir: &TempDir, random: usize) -> (Rocks, u64) {
    let (rocks, env) = (open(dir), Env::seeded(1));
    for number in 0..ROWS {
        let words = (0..random / 16).map(|_| env.random.next_u128());
        let mut value: Vec<u8> = words.flat_map(u128::to_be_bytes).collect();
        value.resize(ROW_BYTES, 0);
        write(&rocks, number, Some(value));
    }
    assert!(rocks.sweep(&|| true).unwrap());
    let bytes = rocks.family_bytes(Table::Inline.name());
    (rocks, bytes)
}

/// Reclaims space one slice per call, and returns the bytes that remain.
fn reclaimed(rocks: &Rocks) -> u64 {
    rocks.reclaim(&|| false).unwrap();
    while !rocks.backlog.lock().slices.is_empty() {
        rocks.reclaim(&|| false).unwrap();
    }
    rocks.family_bytes(Table::Inline.name())
}

fn live_rows(rocks: &Rocks) -> u64 {
    let inline = family(&rocks.db, Table::Inline.name());
    let rows = rocks.db.iterator_cf(inline, rocksdb::IteratorMode::Start);
    rows.count() as u64
}

/// The names of the files that hold data, in key order.
fn data_files(rocks: &Rocks) -> Vec<String> {
    let mut files = rocks.db.live_files().unwrap();
    files.retain(|file| file.size > 1 << 20);
    files.sort_by(|a, b| a.start_key.cmp(&b.start_key));
    files.into_iter().map(|file| file.name).collect()
}

#[test]
fn a_deleted_range_is_compacted_and_distant_files_are_left_alone() {
    let dir = TempDir::new().unwrap();
    let (rocks, before) = filled(&dir, ROW_BYTES);
    let files = data_files(&rocks);
    (100..500).for_each(|number| write(&rocks, number, None));
    let after = reclaimed(&rocks);
    assert!(after < before * 82 / 100, "{after} of {before}");
    assert_eq!(data_files(&rocks).last(), files.last());
    assert_eq!(live_rows(&rocks), ROWS - 400);
}

#[test]
fn a_few_scattered_deletions_rewrite_nothing() {
    let dir = TempDir::new().unwrap();
    let (rocks, _) = filled(&dir, ROW_BYTES);
    let files = data_files(&rocks);
    assert!(files.len() >= 3, "{files:?}");
    (0..ROWS / 20).for_each(|number| write(&rocks, number * 20, None));
    reclaimed(&rocks);
    assert_eq!(data_files(&rocks), files);
}

#[test]
fn compressed_rows_deleted_before_a_restart_are_compacted() {
    let dir = TempDir::new().unwrap();
    let (rocks, before) = filled(&dir, ROW_BYTES / 4);
    (0..ROWS / 2).for_each(|number| write(&rocks, number * 2, None));
    drop(rocks);
    let rocks = open(&dir);
    let after = reclaimed(&rocks);
    assert!(after < before * 60 / 100, "{after} of {before}");
    assert_eq!(live_rows(&rocks), ROWS / 2);
}

#[test]
fn the_rows_of_a_partition_that_left_are_compacted_with_or_without_a_restart() {
    for restarts in [false, true] {
        let dir = TempDir::new().unwrap();
        let (mut rocks, before) = filled(&dir, ROW_BYTES);
        let range = RowRange::new(Table::Inline, key(ROWS / 2), None);
        rocks.forget(GROUP, &[range]).unwrap();
        if restarts {
            drop(rocks);
            rocks = open(&dir);
        }
        let after = reclaimed(&rocks);
        assert!(after < before * 60 / 100, "{after} of {before}");
        assert_eq!(live_rows(&rocks), ROWS / 2);
    }
}

#[test]
fn a_probe_gives_up_at_a_long_run_of_tombstones() {
    use crate::raft::rocks::rows::RocksRows;
    use enfilade_meta::rows::Rows as _;

    let dir = TempDir::new().unwrap();
    let rocks = open(&dir);
    for number in 0..=ROWS {
        write(&rocks, number, Some(vec![1]));
    }
    for number in 0..ROWS {
        write(&rocks, number, None);
    }
    let probe = |from| {
        let (rows, mut found) = (RocksRows::now(&rocks), 0);
        let complete = rows.probe(Table::Inline, &key(from), None, &mut |_, _| {
            found += 1;
            std::ops::ControlFlow::Continue(())
        });
        (complete.unwrap(), found)
    };
    assert_eq!([probe(0), probe(ROWS - 10)], [(false, 0), (true, 1)]);
}
