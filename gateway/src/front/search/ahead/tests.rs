use std::cell::Cell;

use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::record::{Attributes, Content, VersionKind};
use enfilade_meta::api::root::Partition;
use enfilade_meta::api::search::Condition;
use enfilade_placement::{BucketId, Epoch, IntentId, PartitionId, Stamp};

use super::*;

const BUCKET: BucketId = BucketId::new(1);
const KEYS: u32 = 8000;

fn key(number: u32) -> String {
    format!("{number:05}")
}

fn at(number: u32) -> RowPrefix {
    ObjectKey::new(BUCKET, key(number)).row_prefix()
}

/// Eight partitions of a thousand keys.
fn view() -> RootView {
    let partition = |number: u32| Partition {
        id: PartitionId::new(number + 1),
        epoch: Epoch::FIRST,
        start: if number == 0 {
            RowPrefix::default()
        } else {
            at(number * 1000)
        },
        end: (number < 7).then(|| at(number * 1000 + 1000)),
        replicas: Vec::new(),
        change: IntentId::new(0),
    };
    RootView {
        partitions: (0..8).map(partition).map(|one| (one.id, one)).collect(),
        ..RootView::default()
    }
}

/// Searches for every `step`th key, in pages of 70 rows that ignore the bounds of partitions. The
/// caller takes three matches at a time. Returns them, and the rounds that asked a partition.
async fn search_all(step: u32, fails: impl Fn(u32) -> bool) -> (Vec<String>, u32) {
    let (rows, calls) = (Vec::from_iter((0..KEYS).map(at)), Cell::new(0));
    let record = ObjectRecord {
        stamp: Stamp::new(1),
        kind: VersionKind::Object,
        null_version: true,
        len: 0,
        etag: String::new(),
        modified_ms: 0,
        attributes: Attributes::default(),
        checksum: None,
        parts: Vec::new(),
        content: Content::Blobs(Vec::new()),
    };
    let search = |query: SearchQuery| {
        calls.set(calls.get() + 1);
        let first = rows.partition_point(|row| *row < query.from) as u32;
        let found = (first..KEYS.min(first + 70)).filter(|number| number % step == 0);
        std::future::ready(match query.limit == LANE_LIMIT && fails(calls.get()) {
            true => Err(MetadataError::Unavailable("busy".to_owned())),
            false => Ok(SearchPage {
                matches: found.map(|number| (key(number), record.clone())).collect(),
                scanned: 70,
                next: (first + 70 < KEYS).then(|| at(first + 70)),
            }),
        })
    };
    let mut query = SearchQuery {
        bucket: BUCKET,
        prefix: String::new(),
        from: RowPrefix::default(),
        condition: Condition::default(),
        limit: 1000,
        scanned_max: u64::MAX,
    };
    let (mut ahead, mut keys, mut rounds) = (Lookahead::default(), Vec::new(), 0);
    loop {
        let before = calls.get();
        let page = ahead.page(&view(), &query, search).await.unwrap();
        rounds += u32::from(calls.get() > before);
        let rest = page.matches.get(3).map(|(key, _)| row(&query, key));
        keys.extend(page.matches.into_iter().take(3).map(|(key, _)| key));
        match rest.or(page.next) {
            Some(next) => query.from = next,
            None => return (keys, rounds),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn eight_partitions_take_the_time_of_one_and_every_match_comes_once_in_order() {
    for step in [1, 7, 333, KEYS] {
        let expected = Vec::from_iter((0..KEYS).step_by(step as usize).map(key));
        let (keys, rounds) = search_all(step, |_| false).await;
        assert_eq!(keys, expected);
        assert!(step < 333 || rounds <= 2 * 1000 / 70, "{rounds} rounds");
        assert_eq!(search_all(step, |call| call % 11 == 0).await.0, expected);
    }
}
