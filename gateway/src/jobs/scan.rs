//! Visits the versions of a partition from a task's cursor.

use std::collections::{BTreeMap, VecDeque};

use enfilade_core::api::root::Bucket;
use enfilade_core::api::work::{ScanCursor, ScanPage, ScanQuery, ScannedVersion};
use parking_lot::Mutex;

use super::task::hold_counts;
use super::{JobError, TaskContext, lanes};

/// The most versions of one page. A task holds one page in memory.
const PAGE: u32 = 1000;

/// A version to visit, with its index in the page and the result of the filter.
type Selected<T> = (usize, ScannedVersion, T);

/// The selectivity and the concurrency of a scan.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ScanOptions {
    /// As [`ScanQuery::inline_min`].
    pub(crate) inline_min: u64,
    /// The most keys that are visited at once.
    pub(crate) lanes: usize,
}

impl TaskContext {
    /// Visits the versions under the prefixes, from the durable cursor on. `select` is the cheap
    /// filter. `visit` runs concurrently for different keys, and from the newest version of a key.
    ///
    /// A visit that returns `Failed` is counted and passed. So is `Retry` in a standing job, whose
    /// next pass repeats it.
    ///
    /// # Errors
    /// The first other error. The cursor is then just before that version.
    pub(crate) async fn scan<T: Send, F: Future<Output = Result<(), JobError>> + Send>(
        &self,
        buckets: Vec<(Bucket, String)>,
        select: impl Fn(&Bucket, &ScannedVersion) -> Option<T> + Send + Sync,
        visit: impl Fn(Bucket, ScannedVersion, T) -> F + Send + Sync,
    ) -> Result<(), JobError> {
        let options = ScanOptions {
            inline_min: 0,
            lanes: lanes::LANES_MAX,
        };
        self.scan_with(options, buckets, select, visit).await
    }

    /// Like [`Self::scan`], with options.
    pub(crate) async fn scan_with<T: Send, F: Future<Output = Result<(), JobError>> + Send>(
        &self,
        options: ScanOptions,
        mut buckets: Vec<(Bucket, String)>,
        select: impl Fn(&Bucket, &ScannedVersion) -> Option<T> + Send + Sync,
        visit: impl Fn(Bucket, ScannedVersion, T) -> F + Send + Sync,
    ) -> Result<(), JobError> {
        buckets.retain(|(bucket, _)| self.covers(bucket));
        buckets.sort_by(|a, b| (a.0.id, &a.1).cmp(&(b.0.id, &b.1)));
        buckets.dedup_by(|inner, outer| inner.0.id == outer.0.id && inner.1.starts_with(&outer.1));
        for (bucket, prefix) in &buckets {
            let cursor = self.position.lock().cursor.clone();
            let mut after = match cursor {
                Some(at) if at.bucket == bucket.id && at.key.starts_with(prefix) => Some(at),
                Some(at) if (at.bucket, &at.key) > (bucket.id, prefix) => continue,
                _ => None,
            };
            loop {
                self.pace(0).await;
                let query = ScanQuery {
                    bucket: bucket.id,
                    prefix: prefix.clone(),
                    after,
                    limit: PAGE,
                    inline_min: options.inline_min,
                };
                let work = self.store().metadata.work();
                let ScanPage { versions, next } = work.scan(self.partition, query).await?;
                self.visit_page(bucket, versions, options.lanes, &select, &visit)
                    .await?;
                let Some(next) = next else {
                    break;
                };
                self.advance(next.clone());
                after = Some(next);
                // An in-process client may never yield, and the lease is renewed on this task.
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    fn advance(&self, cursor: ScanCursor) {
        let mut position = self.position.lock();
        if position.cursor.as_ref() != Some(&cursor) {
            position.cursor = Some(cursor);
            position.state.clear_error();
        }
    }

    async fn visit_page<T: Send, F: Future<Output = Result<(), JobError>> + Send>(
        &self,
        bucket: &Bucket,
        versions: Vec<ScannedVersion>,
        width: usize,
        select: &(impl Fn(&Bucket, &ScannedVersion) -> Option<T> + Send + Sync),
        visit: &(impl Fn(Bucket, ScannedVersion, T) -> F + Send + Sync),
    ) -> Result<(), JobError> {
        let len = versions.len();
        // The position before each selected version, by index.
        let mut cursors = BTreeMap::new();
        let mut choices = Vec::with_capacity(len);
        for (index, version) in versions.iter().enumerate() {
            let choice = select(bucket, version);
            if choice.is_some() && index > 0 {
                cursors.insert(index, versions[index - 1].cursor(bucket.id));
            }
            choices.push(choice);
        }
        cursors.extend(versions.last().map(|last| (len, last.cursor(bucket.id))));
        let mut keys: Vec<VecDeque<(usize, Selected<T>)>> = Vec::new();
        for (index, (version, choice)) in versions.into_iter().zip(choices).enumerate() {
            let Some(choice) = choice else {
                continue;
            };
            let lane = keys
                .last_mut()
                .filter(|lane| lane[0].1.1.key == version.key);
            let item = (index, (index, version, choice));
            match lane {
                Some(lane) => lane.push_back(item),
                None => keys.push(VecDeque::from([item])),
            }
        }
        let held = &Mutex::new(BTreeMap::new());
        let step = |(index, version, choice): Selected<T>| {
            let key = version.key.clone();
            let work = visit(bucket.clone(), version, choice);
            async move {
                let visit = async { self.settle(&bucket.name, &key, work.await) };
                let (result, counts) = hold_counts(visit).await;
                held.lock().insert(index, counts);
                result
            }
        };
        let mut counted = 0;
        let reached = |index: usize| {
            if let Some(cursor) = cursors.remove(&index) {
                self.advance(cursor);
                self.progress(|progress| {
                    progress.scanned += (index - counted) as u64;
                    let mut held = held.lock();
                    let passed = held.extract_if(..index, |_, _| true);
                    passed.for_each(|(_, counts)| progress.add(&counts));
                });
                counted = index;
            }
        };
        lanes::run(keys, len, width, &self.stop, step, reached).await
    }

    /// Counts the failure of a visit that the scan passes, and names the object in a retry.
    fn settle(&self, bucket: &str, key: &str, visit: Result<(), JobError>) -> Result<(), JobError> {
        match visit {
            Err(JobError::Retry(cause)) if !self.job.is_standing() => {
                Err(JobError::Retry(format!("{bucket}/{key}: {cause}")))
            }
            Err(JobError::Retry(cause) | JobError::Failed(cause)) => {
                self.count_failure(&format!("{bucket}/{key}"), &cause);
                Ok(())
            }
            result => result,
        }
    }
}
