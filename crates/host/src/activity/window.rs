//! The sliding window of one gateway: a set of sketches for every ten seconds.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

use super::sketch::Sketch;
use super::summary::Summary;
use super::usage::{Sample, Usage};
use crate::activity::model::{Subject, TopQuery, WINDOW_SECONDS_MAX};

pub(super) const SLICE_MS: u64 = 10_000;

/// The number of finished slices that the longest window needs.
pub(super) const SLICES_MAX: u64 = WINDOW_SECONDS_MAX * 1000 / SLICE_MS;

/// A prefix ends within this many bytes of the key.
const PREFIX_BYTES_MAX: usize = 128;

/// The names under which a request counts.
#[derive(Debug, Clone, Copy)]
pub(super) struct Names<'a> {
    pub(super) user: &'a str,
    /// Must not contain a slash.
    pub(super) bucket: Option<&'a str>,
    /// Empty for a request to the bucket itself. `None` counts under no prefix.
    pub(super) key: Option<&'a str>,
}

/// Times are Unix milliseconds that never go back, so that the slices of all gateways line up.
pub(super) struct Window {
    started_ms: u64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    current: Slice,
    /// Oldest first. Shared, so that a query sums them without the lock.
    finished: VecDeque<Arc<Slice>>,
    /// The buffer in which names are joined.
    joined: String,
}

#[derive(Default)]
struct Slice {
    /// The start time divided by [`SLICE_MS`].
    number: u64,
    total: Usage,
    users: Sketch,
    buckets: Sketch,
    /// The names are `BUCKET/USER`.
    bucket_users: Sketch,
    /// The names are `BUCKET/PREFIX`, with at most one and at most two folder levels.
    prefixes: [Sketch; 2],
}

impl Window {
    pub(super) fn new(now_ms: u64) -> Self {
        Self {
            started_ms: now_ms,
            state: Mutex::default(),
        }
    }

    /// Counts a request that has just ended.
    pub(super) fn record(&self, now_ms: u64, names: Names<'_>, sample: Sample) {
        let prefixes = names.key.map(|key| [prefix(key, 1), prefix(key, 2)]);
        let state = &mut *self.state.lock();
        state.advance(now_ms / SLICE_MS);
        let (slice, joined) = (&mut state.current, &mut state.joined);
        slice.total.record(sample);
        slice.users.record(names.user, sample);
        let Some(bucket) = names.bucket else {
            return;
        };
        slice.buckets.record(bucket, sample);
        let mut record_in_bucket = |sketch: &mut Sketch, name: &str| {
            joined.clear();
            joined.extend([bucket, "/", name]);
            sketch.record(joined, sample);
        };
        record_in_bucket(&mut slice.bucket_users, names.user);
        for (sketch, prefix) in slice.prefixes.iter_mut().zip(prefixes.iter().flatten()) {
            record_in_bucket(sketch, prefix);
        }
    }

    /// Sums the current slice, and as many earlier ones as cover the query's window.
    pub(super) fn summary(&self, now_ms: u64, subject: Subject, query: &TopQuery) -> Summary {
        let slices = query.window_seconds.saturating_mul(1000).div_ceil(SLICE_MS);
        let first = (now_ms / SLICE_MS).saturating_sub(slices.min(SLICES_MAX));
        let mut summary = Summary {
            covered_ms: now_ms.saturating_sub(self.started_ms.max(first * SLICE_MS)),
            ..Summary::default()
        };
        let mut add = |slice: &Slice| {
            if slice.number >= first {
                slice.add_to(&mut summary, subject, query);
            }
        };
        let finished = {
            let state = self.state.lock();
            add(&state.current);
            state.finished.clone()
        };
        finished.iter().for_each(|slice| add(slice));
        summary
    }

    /// The number of names in all sketches.
    #[cfg(test)]
    pub(super) fn names(&self) -> usize {
        let state = self.state.lock();
        let slices = state.finished.iter().map(|slice| &**slice);
        let sketches = slices.chain([&state.current]).flat_map(|slice| {
            let named = [&slice.users, &slice.buckets, &slice.bucket_users];
            named.into_iter().chain(&slice.prefixes)
        });
        sketches.map(|sketch| sketch.iter().count()).sum()
    }
}

impl State {
    /// Starts slice `number`, unless it or a later one has started.
    fn advance(&mut self, number: u64) {
        if number <= self.current.number {
            return;
        }
        let mut ended = std::mem::take(&mut self.current);
        self.current.number = number;
        let named = [
            &mut ended.users,
            &mut ended.buckets,
            &mut ended.bucket_users,
        ];
        let sketches = named.into_iter().chain(&mut ended.prefixes);
        sketches.for_each(Sketch::compact);
        self.finished.push_back(Arc::new(ended));
        self.finished
            .retain(|slice| slice.number + SLICES_MAX >= number);
    }
}

impl Slice {
    fn add_to(&self, summary: &mut Summary, subject: Subject, query: &TopQuery) {
        let bucket = query.bucket.as_deref();
        let sketch = match subject {
            Subject::Users if bucket.is_some() => &self.bucket_users,
            Subject::Users => &self.users,
            Subject::Buckets => &self.buckets,
            Subject::Prefixes => &self.prefixes[usize::from(query.depth > 1)],
        };
        summary.error = summary.error.plus(sketch.floor());
        let Some(bucket) = bucket else {
            summary.total.add(&self.total);
            for (name, usage) in sketch.iter() {
                summary.add_name(name, usage);
            }
            return;
        };
        let mut listed = Usage::default();
        for (name, usage) in sketch.iter() {
            let (first, rest) = name.split_once('/').unwrap_or((name, name));
            if first == bucket {
                summary.add_name(
                    if subject == Subject::Users {
                        rest
                    } else {
                        name
                    },
                    usage,
                );
                listed.add(usage);
            }
        }
        // The bucket's own entry is incomplete if it has been evicted.
        let own = self.buckets.get(bucket);
        let own = own.filter(|own| own.weights().requests > listed.weights().requests);
        summary.total.add(own.unwrap_or(&listed));
    }
}

/// The first `depth` folders of a key, with the final slash.
fn prefix(key: &str, depth: usize) -> &str {
    let bytes = key.bytes().take(PREFIX_BYTES_MAX).enumerate();
    let slashes = bytes.filter(|(_, byte)| *byte == b'/').take(depth);
    slashes.last().map_or("", |(index, _)| &key[..=index])
}
