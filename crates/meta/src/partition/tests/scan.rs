//! The scan of versions, against a model and across changes between pages.

use std::collections::BTreeMap;

use enfilade_placement::BucketId;
use proptest::collection::vec;
use proptest::prelude::{ProptestConfig, proptest};

use crate::api::command::{KeyOp, Versioning};
use crate::api::key::RowPrefix;
use crate::api::work::{ScanCursor, ScanPage, ScanQuery, ScannedVersion};
use crate::partition::read::{self, VISITED_MAX};
use crate::rows::Txn;

use super::harness::{BUCKET, GROUP, Machine, delete, inline, put, striped};

fn page(machine: &Machine, prefix: &str, after: Option<ScanCursor>, limit: u32) -> ScanPage {
    let query = ScanQuery {
        bucket: BUCKET,
        prefix: prefix.to_owned(),
        after,
        limit,
        inline_min: 0,
    };
    read::scan(&machine.rows, GROUP, &query).unwrap()
}

/// All versions, and the number of pages.
fn pages(machine: &Machine, prefix: &str, limit: u32) -> (Vec<ScannedVersion>, usize) {
    let (mut all, mut after, mut count) = (Vec::new(), None, 0);
    loop {
        let page = page(machine, prefix, after.clone(), limit);
        all.extend(page.versions);
        count += 1;
        if page.next.is_none() {
            return (all, count);
        }
        assert!(page.next > after, "the cursor advances");
        after = page.next;
    }
}

/// Applies an operation without the harness's checks, which are quadratic.
fn unchecked(machine: &mut Machine, key: &str, op: KeyOp) {
    let command = machine.key_command(key, op);
    let envelope = machine.envelope(command);
    let mut txn = Txn::new(&machine.rows);
    let outcome = crate::partition::apply(&mut txn, GROUP, &envelope);
    outcome.unwrap().unwrap();
    let writes = txn.into_writes();
    machine.rows.commit(writes);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn every_page_size_yields_each_version_once_with_its_position(
        steps in vec((0usize..4, 0u8..4, 0usize..8), 0..40),
        limit in 1u32..6,
    ) {
        let mut machine = Machine::new();
        machine.versioning(Versioning::Enabled);
        // The stamp and time of each key's versions, newest first.
        let mut model: BTreeMap<&str, Vec<(u64, u64)>> = BTreeMap::new();
        for (blob, (key, action, index)) in (1..).zip(steps) {
            let key = ["a", "a\0", "ab", "b"][key];
            let versions = model.entry(key).or_default();
            match action {
                0 => versions.insert(0, (machine.delete(key).0.unwrap(), 2_000)),
                1 if !versions.is_empty() => {
                    let (stamp, _) = versions.remove(index % versions.len());
                    machine.op(key, delete(Some(stamp))).unwrap();
                }
                _ => versions.insert(0, (machine.put(key, inline(blob, 1)), 1_000)),
            }
        }
        let (all, _) = pages(&machine, "a", limit);
        let mut scanned = all.iter();
        for (key, versions) in model.iter().filter(|(key, _)| key.starts_with('a')) {
            for (index, (stamp, _)) in versions.iter().enumerate() {
                let one = scanned.next().unwrap();
                assert_eq!((one.key.as_str(), one.record.stamp.get()), (*key, *stamp));
                assert_eq!((one.current, one.oldest), (index == 0, index + 1 == versions.len()));
                assert_eq!(one.newer as usize, index.saturating_sub(1));
                assert_eq!(one.superseded_ms, index.checked_sub(1).map(|at| versions[at].1));
            }
        }
        assert_eq!(scanned.next(), None);
        for (index, one) in all.iter().enumerate() {
            let rest = page(&machine, "a", Some(one.cursor(BUCKET)), 100);
            assert_eq!(rest.versions, all[index + 1..]);
        }
    }
}

#[test]
fn a_version_that_becomes_current_between_pages_is_not_skipped() {
    let mut machine = Machine::new();
    machine.versioning(Versioning::Enabled);
    let stamps = [1, 2, 3].map(|blob| machine.put("k", inline(blob, 1)));
    let first = page(&machine, "", None, 1);
    machine.op("k", delete(Some(stamps[2]))).unwrap();
    let rest = page(&machine, "", first.next, 10).versions;
    let rest = rest.iter().map(|one| (one.record.stamp.get(), one.current));
    let rest: Vec<_> = rest.collect();
    assert_eq!(rest, [(stamps[1], true), (stamps[0], false)]);
}

#[test]
fn a_cursor_outside_the_range_starts_at_it_or_ends_the_scan() {
    let bound = |key| RowPrefix::of_keys_from(BUCKET, key);
    let mut machine = Machine::over(bound("g"), Some(bound("p")));
    machine.put("g", inline(1, 1));
    machine.put("h", inline(2, 1));
    let (before, after) = (BucketId::new(2), BucketId::new(4));
    for (bucket, key, count) in [
        (before, "z", 2),
        (BUCKET, "", 2),
        (BUCKET, "g", 2),
        (BUCKET, "h", 1),
        (BUCKET, "q", 0),
        (after, "", 0),
    ] {
        let page = page(&machine, "", Some(ScanCursor::before(bucket, key)), 10);
        assert_eq!((page.versions.len(), page.next), (count, None), "{key}");
    }
}

#[test]
fn pages_are_bounded_in_tombstones_and_a_lone_marker_is_still_recognized() {
    let mut machine = Machine::new();
    machine.versioning(Versioning::Enabled);
    let count = 2 * VISITED_MAX as u64;
    for blob in 1..=count {
        unchecked(&mut machine, "k", put(inline(blob.into(), 1)));
    }
    unchecked(&mut machine, "k", delete(None));
    for stamp in 1..=count {
        unchecked(&mut machine, "k", delete(Some(stamp)));
    }
    let (all, pages) = pages(&machine, "", 1000);
    assert!(matches!(&all[..], [one] if one.current && one.oldest));
    assert_eq!(pages, 3);
}

#[test]
fn pages_are_bounded_in_bytes() {
    let mut machine = Machine::new();
    for blob in 1..=30 {
        let mut op = put(inline(blob, 1));
        if let KeyOp::Put { object, .. } = &mut op {
            let metadata = &mut object.attributes.metadata;
            metadata.insert("large".to_owned(), "x".repeat(100_000));
        }
        unchecked(&mut machine, &blob.to_string(), op);
    }
    let (all, pages) = pages(&machine, "", 1000);
    assert_eq!((all.len(), pages), (30, 3));
}

#[test]
fn a_scan_for_inline_blobs_skips_to_their_keys() {
    let mut machine = Machine::new();
    machine.versioning(Versioning::Enabled);
    let found = |machine: &Machine| {
        let mut query = ScanQuery {
            bucket: BUCKET,
            prefix: String::new(),
            after: None,
            limit: 1,
            inline_min: 10,
        };
        let mut keys = String::new();
        loop {
            let page = read::scan(&machine.rows, GROUP, &query).unwrap();
            keys.extend(page.versions.into_iter().map(|version| version.key));
            query.after = page.next;
            if query.after.is_none() {
                return keys;
            }
        }
    };
    machine.put("a", striped(1, 99, &[1]));
    machine.put("c", inline(2, 9));
    for (id, key) in (10..).zip(["d", "f", "g"]) {
        machine.put(key, striped(id, 99, &[1]));
    }
    assert_eq!(found(&machine), "");
    machine.put("b", inline(4, 10));
    machine.put("b", striped(5, 99, &[1]));
    machine.put("e", inline(6, 11));
    // A page that resumes at a key with an inline blob continues with the next key.
    assert_eq!(found(&machine), "bbcef");
}
