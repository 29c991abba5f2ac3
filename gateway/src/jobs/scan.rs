//! Visits the versions of a partition from a task's cursor.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use enfilade_meta::api::root::Bucket;
use enfilade_meta::api::work::{ScanCursor, ScanPage, ScanQuery, ScannedVersion};
use enfilade_meta::env;
use enfilade_placement::BucketId;
use parking_lot::Mutex;

use super::slices::{SLICE_MIN, Survey};
use super::task::hold_counts;
use super::{JobError, JobSpec, TaskContext, lanes};
use crate::store::tier::pack::{PACKED_MAX, SLOTS};

/// The most versions of one page. A task holds one page in memory, and a [`Span`] of fewer than
/// two.
const PAGE: u32 = 1000;

/// The longest that a scan reads on for further members of a pack. A crash repeats that much.
const GATHER_MAX: Duration = Duration::from_secs(20);

/// After this many failures in a row, the cause is not in the versions, and an attempt ends.
const FAILURES_MAX: u32 = 32;

/// A version to visit, with its index in the span and the result of the filter.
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
    /// next pass repeats it. A scan with much work gives parts of it to other gateways.
    ///
    /// # Errors
    /// The first other error, possibly after the later versions were visited. The cursor is then
    /// just before that version.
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
        let start = || Pages::from_cursor(self, &buckets, options.inline_min);
        let (mut pages, deferred) = (start(), Mutex::new(Deferred::default()));
        // The bytes of work after which the rest is divided, once.
        let mut until_division = Some(2 * SLICE_MIN);
        let (clock, mut gathered) = (&self.store().env.clock, None::<(&Bucket, Span<T>)>);
        let visit_span =
            |bucket, span| self.visit_span(bucket, span, options.lanes, &deferred, &visit);
        while let Some((bucket, page)) = pages.next().await? {
            if let Some((earlier, span)) = gathered.take_if(|(it, _)| it.id != bucket.id) {
                visit_span(earlier, span).await?;
            }
            let choices = Vec::from_iter(page.versions.iter().map(|it| select(bucket, it)));
            let chosen = page.versions.iter().zip(&choices);
            let chosen = chosen.filter(|(_, choice)| choice.is_some());
            let bytes = chosen.fold(0, |sum, (it, _)| weight(it).saturating_add(sum));
            until_division = until_division.map(|left| left.saturating_sub(bytes));
            if until_division.take_if(|left| *left == 0).is_some()
                && deferred.lock().cause.is_none()
                && let Some(status) = self.may_divide().await?
            {
                let is_work = |bucket: &_, version: &_| select(bucket, version).is_some();
                let survey = Box::pin(start().survey(&is_work)).await?;
                Box::pin(self.divide(&status, survey)).await?;
                (pages, gathered) = (start(), None);
                continue;
            }
            let (_, span) = gathered.get_or_insert_with(|| (bucket, Span::new(clock.now())));
            span.add(bucket.id, page, choices);
            let waits = span.lacks_members(clock.now()) && self.packs();
            if let Some((bucket, span)) = gathered.take_if(|_| !waits) {
                visit_span(bucket, span).await?;
            }
            // The version that was put off is deferred, so the task is not done.
            if self.is_short_of_money() {
                break;
            }
        }
        if let Some((bucket, span)) = gathered {
            visit_span(bucket, span).await?;
        }
        let Deferred { cause, waiting, .. } = deferred.into_inner();
        self.position.lock().state.waiting = waiting;
        cause.map_or(Ok(()), Err)
    }

    fn advance(&self, cursor: ScanCursor) {
        let mut position = self.position.lock();
        if position.cursor.as_ref() != Some(&cursor) {
            position.cursor = Some(cursor);
            position.state.clear_error();
        }
    }

    async fn visit_span<T: Send, F: Future<Output = Result<(), JobError>> + Send>(
        &self,
        bucket: &Bucket,
        span: Span<T>,
        width: usize,
        deferred: &Mutex<Deferred>,
        visit: &(impl Fn(Bucket, ScannedVersion, T) -> F + Send + Sync),
    ) -> Result<(), JobError> {
        let (len, mut cursors) = (span.len, span.cursors);
        let mut keys: Vec<VecDeque<(usize, Selected<T>)>> = Vec::new();
        for (index, version, choice) in span.selected {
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
        // The index that the cursor must not pass.
        let limit = &Mutex::new(deferred.lock().cause.as_ref().map_or(len, |_| 0));
        let step = |(index, version, choice): Selected<T>| {
            let key = version.key.clone();
            let work = visit(bucket.clone(), version, choice);
            async move {
                let visit = async { self.settle(&bucket.name, &key, work.await) };
                let (result, counts) = hold_counts(visit).await;
                held.lock().insert(index, counts);
                if result.is_err() {
                    let mut limit = limit.lock();
                    *limit = index.min(*limit);
                }
                deferred.lock().absorb(&self.job.record.spec, result)
            }
        };
        let mut counted = 0;
        let reached = |index: usize| {
            let index = index.min(*limit.lock());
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
        let packs = self.packs();
        let width = |(_, version, _): &Selected<T>| match packs {
            true if version.record.len < PACKED_MAX => SLOTS,
            _ => width,
        };
        lanes::run(keys, len, width, &self.stop, step, reached).await?;
        if let Some(next) = span.next.filter(|_| deferred.lock().cause.is_none()) {
            self.advance(next);
        }
        Ok(())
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
            Err(JobError::Waiting(_)) if self.job.is_standing() => {
                self.skip("left for a later pass, because the provider is restoring it");
                Ok(())
            }
            result => result,
        }
    }
}

/// The selected versions of consecutive pages of one bucket, which are visited together.
struct Span<T> {
    began: Duration,
    /// The number of all its versions.
    len: usize,
    selected: Vec<Selected<T>>,
    /// The position before each selected version and after each page, by index.
    cursors: BTreeMap<usize, ScanCursor>,
    /// The start of the next page.
    next: Option<ScanCursor>,
}

impl<T> Span<T> {
    const fn new(began: Duration) -> Self {
        Self {
            began,
            len: 0,
            selected: Vec::new(),
            cursors: BTreeMap::new(),
            next: None,
        }
    }

    fn add(&mut self, bucket: BucketId, page: ScanPage, choices: Vec<Option<T>>) {
        let mut versions = page.versions.into_iter().zip(choices).peekable();
        while let Some((version, choice)) = versions.next() {
            if versions.peek().is_none_or(|(_, next)| next.is_some()) {
                self.cursors.insert(self.len + 1, version.cursor(bucket));
            }
            self.selected
                .extend(choice.map(|choice| (self.len, version, choice)));
            self.len += 1;
        }
        self.next = page.next;
    }

    /// Whether its small versions would leave a pack partly empty, and can wait for more.
    fn lacks_members(&self, now: Duration) -> bool {
        let is_small = |(_, version, _): &Selected<T>| version.record.len < PACKED_MAX;
        self.selected.len() < env::page(PAGE) as usize
            && now < self.began + GATHER_MAX
            && self.selected.iter().any(is_small)
    }
}

/// The work of a version, in bytes. Even an empty one takes requests.
fn weight(version: &ScannedVersion) -> u64 {
    version.record.len.max(16 << 10)
}

/// The visits that the scan has gone past, and must repeat. Its cursor stays before the first.
#[derive(Default)]
struct Deferred {
    /// The first failure, or else the first wait.
    cause: Option<JobError>,
    waiting: u64,
    /// The failures since the last success.
    failures: u32,
}

impl Deferred {
    /// Returns an error only if it must end the attempt. A move passes failures too, because its
    /// next attempt selects only what is left.
    fn absorb(&mut self, spec: &JobSpec, result: Result<(), JobError>) -> Result<(), JobError> {
        let is_move = matches!(spec, JobSpec::Move { dry_run: false, .. });
        match result {
            Ok(()) => self.failures = 0,
            Err(error @ JobError::Waiting(_)) => {
                self.waiting += 1;
                self.cause.get_or_insert(error);
            }
            Err(error @ JobError::Retry(_)) if is_move && self.failures < FAILURES_MAX => {
                self.failures += 1;
                if !matches!(self.cause, Some(JobError::Retry(_))) {
                    self.cause = Some(error);
                }
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

/// The pages of a task, from its cursor to its end.
struct Pages<'a> {
    task: &'a TaskContext,
    /// The prefixes that have not been read to their end, in order.
    rest: &'a [(Bucket, String)],
    after: Option<ScanCursor>,
    end: Option<ScanCursor>,
    inline_min: u64,
}

impl<'a> Pages<'a> {
    fn from_cursor(task: &'a TaskContext, rest: &'a [(Bucket, String)], inline_min: u64) -> Self {
        let position = task.position.lock();
        Self {
            task,
            rest,
            after: position.cursor.clone(),
            end: position.state.end.clone(),
            inline_min,
        }
    }

    async fn next(&mut self) -> Result<Option<(&'a Bucket, ScanPage)>, JobError> {
        while let Some(((bucket, prefix), later)) = self.rest.split_first() {
            let after = match &self.after {
                Some(at) if at.bucket == bucket.id && at.key.starts_with(prefix) => Some(at),
                Some(at) if (at.bucket, &at.key) > (bucket.id, prefix) => {
                    self.rest = later;
                    continue;
                }
                _ => None,
            };
            let query = ScanQuery {
                bucket: bucket.id,
                prefix: prefix.clone(),
                after: after.cloned(),
                limit: env::page(PAGE),
                inline_min: self.inline_min,
            };
            let mut page = self.request(query).await?;
            match &page.next {
                Some(next) => self.after = Some(next.clone()),
                None => self.rest = later,
            }
            if page.versions.is_empty() && page.next.is_none() {
                self.skip_empty_prefixes(bucket.id).await?;
            }
            if let Some(end) = &self.end {
                let is_within = |key: &String| (bucket.id, key) < (end.bucket, &end.key);
                let within = page.versions.partition_point(|it| is_within(&it.key));
                let passes = page.next.as_ref().is_some_and(|next| !is_within(&next.key));
                if within < page.versions.len() || passes {
                    page.versions.truncate(within);
                    (page.next, self.rest) = (None, &[]);
                }
            }
            return Ok(Some((bucket, page)));
        }
        Ok(None)
    }

    async fn request(&self, query: ScanQuery) -> Result<ScanPage, JobError> {
        // An in-process client may never yield, and the lease is renewed on this task.
        tokio::task::yield_now().await;
        self.task.pace(0).await;
        let work = self.task.store().metadata.work();
        Ok(work.scan(self.task.partition, query).await?)
    }

    /// Seeks the next key of a bucket, and passes all the prefixes before it. A range without keys
    /// then costs one request, however many rules lie in it.
    async fn skip_empty_prefixes(&mut self, bucket: BucketId) -> Result<(), JobError> {
        while let [(_, first), (of_second, _), ..] = self.rest
            && of_second.id == bucket
        {
            let query = ScanQuery {
                bucket,
                prefix: String::new(),
                after: Some(ScanCursor::before(bucket, first)),
                limit: 1,
                inline_min: self.inline_min,
            };
            let page = self.request(query).await?;
            // A page without versions may end within a run of tombstones.
            let key = page.versions.first().map(|version| &version.key);
            let key = key.or(page.next.as_ref().map(|next| &next.key));
            let begins = |prefix: &String| key.is_some_and(|key| key.starts_with(prefix));
            let is_empty = |(of, prefix): &(Bucket, String)| {
                of.id == bucket && key.is_none_or(|key| prefix < key) && !begins(prefix)
            };
            let empty = self.rest.partition_point(is_empty);
            self.rest = &self.rest[empty..];
            if empty == 0 || self.rest.first().is_some_and(|(_, next)| begins(next)) {
                break;
            }
        }
        Ok(())
    }

    async fn survey(
        mut self,
        is_work: &(dyn Fn(&Bucket, &ScannedVersion) -> bool + Sync),
    ) -> Result<Survey, JobError> {
        let mut survey = Survey::default();
        while let Some((bucket, page)) = self.next().await? {
            for version in page.versions.iter().filter(|it| is_work(bucket, it)) {
                survey.add(ScanCursor::before(bucket.id, &version.key), weight(version));
            }
        }
        Ok(survey)
    }
}
