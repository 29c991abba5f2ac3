//! Searches the following partitions while the caller's pages are still in an earlier one.
//!
//! Matches must be returned in key order, so those found ahead wait in memory until a page reaches
//! them. They are kept under the page's token. If they are lost, or the next request goes to
//! another gateway, those rows are searched again.

use std::collections::VecDeque;
use std::time::Duration;

use enfilade_meta::api::Result;
use enfilade_meta::api::encoding::encoded_len;
use enfilade_meta::api::key::{ObjectKey, RowPrefix};
use enfilade_meta::api::record::ObjectRecord;
use enfilade_meta::api::root::RootView;
use enfilade_meta::api::search::{SearchPage, SearchQuery};
use futures::future::{join, join_all};
use parking_lot::Mutex;

/// The most partitions that are searched ahead.
const LANES_MAX: usize = 7;

/// A later partition that takes longer than this for a page is left until its turn.
const LANE_TIMEOUT: Duration = Duration::from_secs(2);

/// A partition is searched ahead until its matches have this many bytes, a few at a time.
const LANE_BYTES: usize = 128 << 10;
const LANE_LIMIT: u32 = 32;

/// The most searches whose progress is kept between two pages, and for how long.
const KEPT_MAX: usize = 8;
const KEPT_TIME: Duration = Duration::from_secs(60);

/// The matches of a range, as far as it has been searched.
struct Lane {
    start: RowPrefix,
    end: Option<RowPrefix>,
    /// The first row that has not been searched; `None` at the end of the whole search.
    next: Option<RowPrefix>,
    matches: Vec<(String, ObjectRecord)>,
    bytes: usize,
}

impl Lane {
    fn has_work(&self) -> bool {
        self.next.is_some() && self.next != self.end && self.bytes < LANE_BYTES
    }

    /// Adds a page, which may continue into the next range.
    fn add(&mut self, query: &SearchQuery, mut page: SearchPage) {
        self.next = page.next;
        if let Some(end) = &self.end {
            page.matches.retain(|(key, _)| row(query, key) < *end);
            if self.next.as_ref().is_none_or(|next| next > end) {
                self.next = Some(end.clone());
            }
        }
        self.bytes += encoded_len(&page.matches);
        self.matches.extend(page.matches);
    }
}

fn row(query: &SearchQuery, key: &str) -> RowPrefix {
    ObjectKey::new(query.bucket, key).row_prefix()
}

/// The progress of one search beyond its position.
#[derive(Default)]
pub(super) struct Lookahead {
    lanes: VecDeque<Lane>,
    /// Whether the last page ended before it was full. A search with many matches gains nothing.
    is_sparse: bool,
}

impl Lookahead {
    /// The page that `search` would return for `query`, or a longer or shorter one. Its `scanned`
    /// includes the work on later partitions.
    pub(super) async fn page<F: Future<Output = Result<SearchPage>>>(
        &mut self,
        view: &RootView,
        query: &SearchQuery,
        search: impl Fn(SearchQuery) -> F,
    ) -> Result<SearchPage> {
        while let Some(lane) = self.lanes.front().filter(|lane| lane.start <= query.from) {
            if lane.next.as_ref().is_none_or(|next| query.from < *next) {
                let mut matches = lane.matches.clone();
                matches.retain(|(key, _)| row(query, key) >= query.from);
                let (next, scanned) = (lane.next.clone(), 0);
                return Ok(SearchPage {
                    matches,
                    scanned,
                    next,
                });
            }
            self.lanes.pop_front();
        }
        if self.is_sparse {
            self.extend(view, query);
        }
        let mut lanes = Vec::from_iter(self.lanes.iter_mut().filter(|lane| lane.has_work()));
        let mut requests = Vec::new();
        for from in lanes.iter().filter_map(|lane| lane.next.clone()) {
            let query = SearchQuery {
                from,
                limit: LANE_LIMIT,
                ..query.clone()
            };
            requests.push(tokio::time::timeout(LANE_TIMEOUT, search(query)));
        }
        let (page, later) = join(search(query.clone()), join_all(requests)).await;
        let mut page = page?;
        for (lane, found) in lanes.iter_mut().zip(later) {
            match found {
                Ok(Ok(found)) => {
                    page.scanned += found.scanned;
                    lane.add(query, found);
                }
                // The page that reaches this row asks again, and reports a lasting failure.
                _ => lane.end.clone_from(&lane.next),
            }
        }
        self.is_sparse = page.matches.len() < query.limit as usize;
        Ok(page)
    }

    /// Adds lanes for the next partitions. Their bounds only divide the work, and may be stale.
    fn extend(&mut self, view: &RootView, query: &SearchQuery) {
        let first = RowPrefix::of_keys_from(query.bucket, &query.prefix);
        let end = first.after().map(RowPrefix::from_bytes);
        let last = self.lanes.back().map_or(&query.from, |lane| &lane.start);
        let mut later = Vec::from_iter(view.partitions.values().filter(|one| {
            one.start > *last.max(&first) && end.as_ref().is_none_or(|end| one.start < *end)
        }));
        later.sort_by(|a, b| a.start.cmp(&b.start));
        later.truncate(LANES_MAX - self.lanes.len());
        for partition in later {
            let is_within = |row: &RowPrefix| end.as_ref().is_none_or(|end| row < end);
            self.lanes.push_back(Lane {
                start: partition.start.clone(),
                end: partition.end.clone().filter(is_within),
                next: Some(partition.start.clone()),
                matches: Vec::new(),
                bytes: 0,
            });
        }
    }
}

/// The next request of a search: its token, its prefix and its expression.
pub(super) type Continuation = [String; 3];

/// The searches that wait for their next page, oldest first.
#[derive(Default)]
pub(crate) struct Lookaheads(Mutex<VecDeque<(Continuation, Duration, Lookahead)>>);

impl Lookaheads {
    pub(super) fn take(&self, request: &Continuation, now: Duration) -> Option<Lookahead> {
        let mut kept = self.0.lock();
        kept.retain(|(_, since, _)| now < *since + KEPT_TIME);
        let place = kept.iter().position(|(one, ..)| one == request)?;
        kept.remove(place).map(|(.., ahead)| ahead)
    }

    pub(super) fn keep(&self, request: Continuation, now: Duration, ahead: Lookahead) {
        let mut kept = self.0.lock();
        if !ahead.lanes.is_empty() {
            kept.push_back((request, now, ahead));
        }
        if kept.len() > KEPT_MAX {
            kept.pop_front();
        }
    }
}

#[cfg(test)]
mod tests;
