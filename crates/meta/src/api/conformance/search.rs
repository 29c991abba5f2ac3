//! Claims about searches.

use super::{Subject, splits};
use crate::api::error::MetadataError;
use crate::api::key::RowPrefix;
use crate::api::search::{Condition, SearchQuery};

/// Follows the pages. Returns the keys found, and the number of pages.
async fn follow(subject: &Subject, mut query: SearchQuery) -> (Vec<String>, usize) {
    let (mut keys, mut pages) = (Vec::new(), 0);
    loop {
        let page = subject.client.work().search(query.clone()).await.unwrap();
        keys.extend(page.matches.into_iter().map(|(key, _)| key));
        pages += 1;
        match page.next {
            Some(next) => query.from = next,
            None => return (keys, pages),
        }
    }
}

pub(super) async fn a_search_finds_each_key_once_across_splits(subject: &Subject) {
    const KEYS: [&str; 8] = ["a", "b", "d/\0", "d/a", "d/m", "d/z", "m", "z"];
    let (bucket, work) = (subject.bucket("search").await, subject.client.work());
    for key in KEYS {
        let object = subject.object(if key == "d/a" { "longer" } else { "four" });
        subject.put(&bucket, key, object).await.unwrap();
    }
    let query = |expression: &str, prefix: &str, limit, scanned_max| SearchQuery {
        bucket: bucket.id,
        prefix: prefix.to_owned(),
        from: RowPrefix::default(),
        condition: Condition {
            expression: expression.to_owned(),
            ..Condition::default()
        },
        limit,
        scanned_max,
    };
    let first = work.search(query("", "", 2, u64::MAX)).await.unwrap();
    assert_eq!(first.matches.len(), 2);
    // Before and after the position of the next page.
    splits::split(subject, &bucket, "b").await;
    splits::split(subject, &bucket, "d/m").await;
    let rest = SearchQuery {
        from: first.next.unwrap(),
        ..query("", "", 100, u64::MAX)
    };
    assert_eq!(follow(subject, rest).await.0, KEYS[2..]);
    for (limit, scanned_max) in [(1, u64::MAX), (3, u64::MAX), (100, u64::MAX), (100, 1)] {
        let (all, _) = follow(subject, query("", "", limit, scanned_max)).await;
        assert_eq!(all, KEYS);
        let (some, _) = follow(subject, query("size = 4", "d/", limit, scanned_max)).await;
        assert_eq!(some, ["d/\0", "d/m", "d/z"]);
    }
    let (none, pages) = follow(subject, query("size = 0", "", 100, 1)).await;
    assert!(none.is_empty() && pages > 3, "{pages} pages");
    let invalid = work.search(query("size =", "", 1, 1)).await;
    assert!(matches!(invalid, Err(MetadataError::Invalid(_))));
}
