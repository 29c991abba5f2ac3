//! Joins the listing of a source with the records of the bucket that follows it.

use std::collections::VecDeque;

use enfilade_meta::api::key::RowPrefix;
use enfilade_meta::api::query::PAGE_MAX;
use enfilade_meta::api::record::ObjectRecord;
use enfilade_meta::api::work::{ScanCursor, ScanQuery, WorkClient};
use enfilade_meta::env;
use enfilade_placement::{BucketId, PartitionId};
use enfilade_remote::s3::Cursor;

use crate::jobs::{JobError, TaskContext};
use crate::tasks::import::keys::{KeyGrouper, SourceKey};
use crate::tasks::import::version::Source;

/// The number of versions after which a batch takes no further key.
pub(super) const BATCH: usize = 1000;

/// The keys of a bucket in order, each with its versions from the newest.
pub(super) struct LocalKeys<'a> {
    work: &'a dyn WorkClient,
    cursor: ScanCursor,
    /// A row of the partition to read; `None` at the end of the bucket.
    row: Option<RowPrefix>,
    partition: Option<PartitionId>,
    /// The last one may have more versions.
    keys: VecDeque<(String, Vec<ObjectRecord>)>,
}

impl<'a> LocalKeys<'a> {
    pub(super) fn new(work: &'a dyn WorkClient, bucket: BucketId, first: &str) -> Self {
        Self {
            work,
            cursor: ScanCursor::before(bucket, first),
            row: Some(RowPrefix::of_keys_from(bucket, first)),
            partition: None,
            keys: VecDeque::new(),
        }
    }

    /// The next key.
    pub(super) async fn peek(&mut self) -> Result<Option<String>, JobError> {
        while self.keys.len() < 2
            && let Some(row) = self.row.clone()
        {
            self.read(&row).await?;
        }
        Ok(self.keys.front().map(|(key, _)| key.clone()))
    }

    /// The versions of the next key if it is `key`, and otherwise none.
    pub(super) async fn take(&mut self, key: &str) -> Result<Vec<ObjectRecord>, JobError> {
        let is_next = self.peek().await?.is_some_and(|next| next == key);
        let found = is_next.then(|| self.keys.pop_front()).flatten();
        Ok(found.map(|(_, versions)| versions).unwrap_or_default())
    }

    async fn read(&mut self, row: &RowPrefix) -> Result<(), JobError> {
        let bucket = self.cursor.bucket;
        let partition = match self.partition {
            Some(partition) => partition,
            None => {
                let all = self.work.status().await?;
                let found = all.iter().rfind(|status| status.start <= *row);
                let missing = || JobError::Retry("no partition holds the bucket's keys".to_owned());
                found.ok_or_else(missing)?.partition
            }
        };
        let query = ScanQuery {
            bucket,
            prefix: String::new(),
            after: Some(self.cursor.clone()),
            limit: env::page(PAGE_MAX),
            inline_min: 0,
        };
        // An in-process client may never yield, and a job's lease is renewed on this task.
        tokio::task::yield_now().await;
        let page = self.work.scan(partition, query).await?;
        for version in page.versions {
            self.cursor = version.cursor(bucket);
            match self.keys.back_mut().filter(|(key, _)| *key == version.key) {
                Some((_, versions)) => versions.push(version.record),
                None => self.keys.push_back((version.key, vec![version.record])),
            }
        }
        if let Some(next) = page.next {
            (self.cursor, self.partition) = (next, Some(partition));
            return Ok(());
        }
        // Read after the scan, because a split may have ended that early.
        let end = self.work.partition_status(partition).await?.end;
        let start = RowPrefix::of_bucket(bucket);
        self.row = end.filter(|end| end.as_bytes().starts_with(start.as_bytes()));
        self.partition = None;
        Ok(())
    }
}

/// A key as the source lists it and as the bucket has it. Either may have no versions.
pub(super) type Pair = (SourceKey, Vec<ObjectRecord>);

/// The keys of both sides in order.
pub(super) struct Pairs<'a> {
    task: &'a TaskContext,
    source: &'a Source,
    /// The start of the source's next page.
    cursor: Option<Cursor>,
    has_ended: bool,
    grouper: KeyGrouper,
    listed: VecDeque<SourceKey>,
    /// `None` in a dry run without a bucket.
    local: Option<LocalKeys<'a>>,
    /// The greatest key so far.
    last: String,
}

impl<'a> Pairs<'a> {
    /// The keys after `after`.
    pub(super) async fn new(
        task: &'a TaskContext,
        (source, bucket): (&'a Source, Option<BucketId>),
        after: &str,
    ) -> Result<Self, JobError> {
        let work = task.store().metadata.work();
        let mut local = bucket.map(|bucket| LocalKeys::new(work, bucket, after));
        if let Some(local) = &mut local {
            local.take(after).await?;
        }
        Ok(Self {
            task,
            source,
            cursor: (!after.is_empty()).then(|| Cursor::Key(after.to_owned())),
            has_ended: false,
            grouper: KeyGrouper::default(),
            listed: VecDeque::new(),
            local,
            last: after.to_owned(),
        })
    }

    /// The next keys. It is empty only once both sides were listed to their ends.
    pub(super) async fn batch(&mut self) -> Result<Vec<Pair>, JobError> {
        let (mut batch, mut versions) = (Vec::new(), 0);
        while versions < BATCH
            && let Some(pair) = self.next().await?
        {
            versions += pair.0.versions.len() + pair.1.len();
            batch.push(pair);
        }
        Ok(batch)
    }

    async fn next(&mut self) -> Result<Option<Pair>, JobError> {
        while self.listed.is_empty() && !self.has_ended {
            self.task.pace(0).await;
            let page = self.source.list(self.cursor.as_ref()).await?;
            (self.cursor, self.has_ended) = (page.next.clone(), page.next.is_none());
            let mut keys = self.grouper.complete(page);
            keys.sort_by(|one, other| one.key.cmp(&other.key));
            self.listed = keys.into();
        }
        let theirs = self.listed.front().map(|first| first.key.clone());
        let ours = match &mut self.local {
            Some(local) => local.peek().await?,
            None => None,
        };
        let Some(key) = theirs.iter().chain(&ours).min().cloned() else {
            return Ok(None);
        };
        let records = match &mut self.local {
            // A source that lists a key late must not get its versions imported twice.
            Some(local) if key <= self.last => {
                let mut earlier = LocalKeys::new(local.work, local.cursor.bucket, &key);
                earlier.take(&key).await?
            }
            Some(local) => local.take(&key).await?,
            None => Vec::new(),
        };
        if key > self.last {
            self.last.clone_from(&key);
        }
        let listed = theirs.filter(|theirs| *theirs == key);
        let listed = listed.and_then(|_| self.listed.pop_front());
        let (versions, excess) = (Vec::new(), 0);
        Ok(Some((
            listed.unwrap_or(SourceKey {
                key,
                versions,
                excess,
            }),
            records,
        )))
    }
}
