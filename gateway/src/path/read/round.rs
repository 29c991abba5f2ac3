//! One round of a filtered read: one call to each member that holds data of a piece, and then one
//! ordinary read of the units that have no result.
//!
//! The ordinary read decodes around failures, reports missing fragments, and refreshes a volume
//! whose shards have moved (PROTOCOLS 21). Later rounds then call the new members.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::api::key::ObjectKey;
use enfilade_placement::{EnclosureId, Volume};
use enfilade_query::select::{Filtered, Request};
use enfilade_storage_node::api::error::ShardError;
use enfilade_storage_node::api::filter::{FilterRequest, FilterResult, payload_len};
use enfilade_storage_node::api::read::FragmentRange;
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::filter::Span;
use super::hedge::read_group;
use super::pieces::{Piece, PieceSource};
use super::plan::Group;
use crate::path::volumes::ExclusionList;
use crate::path::{Inner, within};

/// How long a query leaves out a node that was unreachable, busy or late.
const EXCLUSION_TIME: Duration = Duration::from_secs(60);

/// A call is late after this multiple of the time in which half of its round's calls succeeded.
const LATE_FACTOR: u32 = 4;

/// The results of a round, by stripe and member.
type Results = BTreeMap<(u32, usize), Filtered>;

/// The state that the rounds of one query share.
pub(super) struct Rounds {
    inner: Arc<Inner>,
    at: ObjectKey,
    query: Request,
    /// Nodes that are not asked to filter.
    busy: ExclusionList<EnclosureId>,
    /// Nodes that are not asked to filter, and whose units are decoded from other members.
    unresponsive: ExclusionList<EnclosureId>,
    received: AtomicU64,
}

impl Rounds {
    pub(super) fn new(inner: Arc<Inner>, at: ObjectKey, query: Request) -> Self {
        Self {
            inner,
            at,
            query,
            busy: ExclusionList::new(EXCLUSION_TIME),
            unresponsive: ExclusionList::new(EXCLUSION_TIME),
            received: AtomicU64::new(0),
        }
    }

    /// The bytes of results and units that have arrived.
    pub(super) fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// The spans that cover a piece, in order.
    pub(super) async fn run(self: Arc<Self>, piece: Piece) -> Vec<Span> {
        let spans = match &piece.what {
            PieceSource::Group(group) => self.filter(group).await,
            PieceSource::Inline { .. } => None,
        };
        spans.unwrap_or_else(|| vec![Span::Unread(piece.len())])
    }

    async fn filter(&self, group: &Group) -> Option<Vec<Span>> {
        let volume = self.inner.view.volume(group.volume).await.ok()??;
        let volume = self.inner.look_again(volume).await;
        let mut results = self.call_members(&volume, group).await;
        let mut read = self.read_rest(&volume, group, &results).await?.into_iter();
        let mut spans = Vec::new();
        for stripe in &group.stripes {
            for (member, range) in &stripe.wanted {
                let span = match results.remove(&(stripe.number, *member)) {
                    Some(result) => Span::Filtered(result),
                    None => Span::Bytes(read.next()?),
                };
                if span.len() != u64::from(range.end - range.start) {
                    return None;
                }
                spans.push(span);
            }
        }
        Some(spans)
    }

    /// Calls the available members at once. Excludes the nodes of those that are late.
    async fn call_members(&self, volume: &Volume, group: &Group) -> Results {
        let mut wanted: BTreeMap<usize, Vec<FragmentRange>> = BTreeMap::new();
        for stripe in &group.stripes {
            for (member, range) in &stripe.wanted {
                wanted.entry(*member).or_default().push(FragmentRange {
                    stripe: stripe.number,
                    offset: range.start,
                    len: range.end - range.start,
                });
            }
        }
        wanted.retain(|member, _| {
            let is_in = |list| self.is_excluded(list, volume, *member);
            self.inner.expects(volume, *member) && !is_in(&self.busy) && !is_in(&self.unresponsive)
        });
        let mut calls = FuturesUnordered::new();
        for (member, ranges) in &wanted {
            calls.push(self.call(volume, group, *member, ranges.clone()));
        }
        let (clock, settings) = (&*self.inner.env.clock, &self.inner.settings);
        let (began, mut patience) = (clock.now(), settings.read_deadline);
        let elapsed = || clock.now().saturating_sub(began);
        let (half, mut succeeded) = (wanted.len().div_ceil(2), 0);
        let mut results = Results::new();
        while let Some(Some((member, response))) =
            within(clock, patience.saturating_sub(elapsed()), calls.next()).await
        {
            let ranges = wanted.remove(&member).unwrap_or_default();
            let Some(response) = response else { continue };
            for (range, result) in ranges.into_iter().zip(response) {
                let Some(result) = result else { continue };
                self.count(payload_len(&result));
                results.insert((range.stripe, member), result);
            }
            succeeded += 1;
            if succeeded == half {
                patience = patience.min((elapsed() * LATE_FACTOR).max(settings.hedge_max / 2));
            }
        }
        for member in wanted.into_keys() {
            tracing::debug!(volume = %volume.id, member, "filter call timed out");
            self.exclude(&self.unresponsive, volume, member);
        }
        results
    }

    /// Calls one member. Returns its index, and its results unless the call failed.
    async fn call(
        &self,
        volume: &Volume,
        group: &Group,
        member: usize,
        ranges: Vec<FragmentRange>,
    ) -> (usize, Option<Vec<FilterResult>>) {
        let Ok((client, at)) = self.inner.shard(volume, member) else {
            return (member, None);
        };
        let request = FilterRequest {
            at,
            blob: group.shape.blob,
            ranges,
            query: self.query.clone(),
        };
        let response = client.filter(request).await.inspect_err(|error| {
            tracing::debug!(volume = %volume.id, member, %error, "filter call failed");
            match error {
                ShardError::Busy => self.exclude(&self.busy, volume, member),
                ShardError::Unreachable(_) => self.exclude(&self.unresponsive, volume, member),
                _ => {}
            }
        });
        (member, response.ok())
    }

    /// Reads the units of a group that have no result, and returns one chunk for each.
    async fn read_rest(
        &self,
        volume: &Volume,
        group: &Group,
        results: &Results,
    ) -> Option<Vec<Bytes>> {
        let mut rest = group.clone();
        rest.stripes.retain_mut(|stripe| {
            let number = stripe.number;
            stripe
                .wanted
                .retain(|(member, _)| !results.contains_key(&(number, *member)));
            !stripe.wanted.is_empty()
        });
        if rest.stripes.is_empty() {
            return Some(Vec::new());
        }
        let stored = group.shape.stored();
        let mut avoided: Vec<usize> = stored
            .filter(|m| self.is_excluded(&self.unresponsive, volume, *m))
            .collect();
        if avoided.len() > group.shape.profile.m() {
            // Parity cannot replace that many members, which are probably only busy.
            avoided.clear();
        }
        let (inner, wait) = (Arc::clone(&self.inner), self.inner.settings.budget_wait);
        let chunks = read_group(inner, self.at.clone(), rest, wait, &avoided)
            .await
            .ok()?;
        self.count(chunks.iter().map(Bytes::len).sum());
        Some(chunks)
    }

    fn count(&self, bytes: usize) {
        self.received.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    fn exclude(&self, list: &ExclusionList<EnclosureId>, volume: &Volume, member: usize) {
        if let Some(enclosure) = self.enclosure(volume, member) {
            list.add(enclosure, self.inner.env.clock.now());
        }
    }

    fn is_excluded(
        &self,
        list: &ExclusionList<EnclosureId>,
        volume: &Volume,
        member: usize,
    ) -> bool {
        let now = self.inner.env.clock.now();
        self.enclosure(volume, member)
            .is_some_and(|enclosure| list.contains(&enclosure, now))
    }

    fn enclosure(&self, volume: &Volume, member: usize) -> Option<EnclosureId> {
        let drive = volume.members.get(member).copied().flatten()?;
        let root = self.inner.view.root();
        root.topology
            .drives
            .get(&drive)
            .map(|drive| drive.enclosure)
    }
}
