//! Claims about a bucket whose keys lie in several partitions.

use std::time::Duration;

use super::Subject;
use crate::api::command::{Conditions, KeyOp};
use crate::api::key::{ObjectKey, RowPrefix};
use crate::api::query::{ListEntry, ListQuery};
use crate::api::root::{Bucket, RootCommand, RootRefusal, RootReply};

/// Splits the partition that holds a key there, and waits until that is done.
pub(super) async fn split(subject: &Subject, bucket: &Bucket, key: &str) {
    let at = RowPrefix::of_keys_from(bucket.id, key);
    let view = subject.client.watch(0, Duration::ZERO).await.unwrap();
    let partition = view.partition_of(at.as_bytes()).unwrap();
    let begin = RootCommand::BeginSplit {
        partition: partition.id,
        epoch: partition.epoch,
        at,
    };
    let Ok(RootReply::Split(split)) = subject.root(begin).await else {
        panic!("the split was ordered");
    };
    let mut view = subject.client.watch(0, Duration::ZERO).await.unwrap();
    while !view.partitions.contains_key(&split.child) {
        let wait = Duration::from_secs(10);
        view = subject.client.watch(view.revision, wait).await.unwrap();
    }
}

async fn pages(subject: &Subject, bucket: &Bucket, query: &ListQuery) -> Vec<String> {
    let (mut names, mut query) = (Vec::new(), query.clone());
    loop {
        let page = subject.client.list(bucket.id, query.clone()).await.unwrap();
        names.extend(page.entries.into_iter().map(|entry| match entry {
            ListEntry::Object(object) => object.key,
            ListEntry::Prefix(prefix) => prefix,
        }));
        (query.after, query.inside) = (page.next, page.inside);
        if query.after.is_none() {
            return names;
        }
    }
}

pub(super) async fn a_bucket_is_one_however_many_partitions_hold_it(subject: &Subject) {
    const KEYS: [&str; 7] = ["a", "dir/a", "dir/m", "dir/z", "e", "m", "z"];
    let bucket = subject.bucket("split").await;
    let mut first = Vec::new();
    for key in KEYS {
        let object = subject.object("before");
        let op = KeyOp::Put {
            object: object.clone(),
            conditions: Conditions::default(),
        };
        let request = object.blob.id.into();
        let outcome = subject.write(request, &bucket, key, op.clone()).await;
        first.push((key, request, op, outcome));
    }
    // In the midst of what folds into one prefix, and at a key.
    split(subject, &bucket, "dir/m").await;
    split(subject, &bucket, "m").await;
    for (key, request, op, outcome) in first {
        let again = subject.write(request, &bucket, key, op).await;
        assert_eq!(again, outcome, "a repeat for {key}");
        let at = ObjectKey::new(bucket.id, key);
        let found = subject.client.object(&at, None).await.unwrap().unwrap();
        assert_eq!(found.inline, "before");
    }
    for limit in [1, 2, 100] {
        let all = ListQuery {
            limit,
            ..ListQuery::default()
        };
        assert_eq!(pages(subject, &bucket, &all).await, KEYS, "{limit} a page");
        let folded = ListQuery {
            delimiter: Some("/".to_owned()),
            ..all
        };
        let names = pages(subject, &bucket, &folded).await;
        assert_eq!(names, ["a", "dir/", "e", "m", "z"], "{limit} a page");
    }
    assert_eq!(subject.client.usage(bucket.id).await.unwrap().objects, 7);
    let buckets = [bucket.id, subject.bucket("split-empty").await.id].into();
    let usages = subject.client.usage_of(&buckets).await.unwrap();
    assert_eq!(usages[&bucket.id].objects, 7);
    assert_eq!(usages.values().map(|usage| usage.bytes).sum::<i64>(), 42);
    // Deletion looks at all partitions.
    let name = bucket.name.clone();
    let delete = || RootCommand::BeginDeleteBucket { name: name.clone() };
    assert_eq!(
        subject.root(delete()).await,
        Err(RootRefusal::BucketNotEmpty)
    );
    let view = subject.client.watch(0, Duration::ZERO).await.unwrap();
    let bucket = view.buckets[&bucket.name].clone();
    for key in KEYS {
        let op = KeyOp::Delete {
            version: None,
            conditions: Conditions::default(),
            modified_ms: 8,
        };
        let outcome = subject.write(subject.id(), &bucket, key, op).await;
        assert!(outcome.is_ok(), "{outcome:?}");
    }
    assert_eq!(subject.root(delete()).await, Ok(RootReply::Done));
}
