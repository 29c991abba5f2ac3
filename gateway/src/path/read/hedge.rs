//! Hedged reads of a group of stripes: data fragments normally, parity and decoding as a fallback.
//!
//! Members known to be down are skipped. A missing, corrupt or slow fragment is replaced by another
//! of its stripe, and the first to arrive is used. Every byte is verified on the node and again
//! after transfer (PROTOCOLS 18).
//!
//! The caller leases memory for the data fragments. Memory for parity is leased here, once per
//! group and only when parity is needed. The holder of such a lease waits for neither budget nor a
//! client, so waiting for one cannot deadlock.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::env;
use enfilade_placement::{BlobId, Volume};
use enfilade_storage_node::api::error::ShardError;
use enfilade_storage_node::api::read::{FragmentFault, FragmentRange, FragmentRead, ReadRequest};
use enfilade_storage_node::erasure::ErasureError;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;

use super::missing::MissingFragments;
use super::plan::Group;
use super::stripe::StripeRead;
use crate::path::budget::Lease;
use crate::path::shape::Shape;
use crate::path::types::ReadError;
use crate::path::{Inner, within};

/// The ranges requested from one member, each with the index of its stripe in the group.
type RangeRequest = Vec<(usize, Range<u32>)>;

/// A member's response, with the request that it belongs to.
struct MemberResponse {
    member: usize,
    ask: RangeRequest,
    result: Result<Vec<FragmentRead>, ShardError>,
}

/// The state of one group during a read.
struct GroupRead {
    inner: Arc<Inner>,
    shape: Shape,
    volume: Arc<Volume>,
    stripes: Vec<StripeRead>,
    answers: FuturesUnordered<BoxFuture<'static, MemberResponse>>,
    /// The member and stripe of each fragment reported as missing.
    missing: Vec<(u8, u32)>,
    /// The memory that decoding needs beyond that of the data fragments.
    parity_memory: u64,
    parity_lease: Option<Lease>,
    budget_wait: Duration,
    avoided: Vec<usize>,
}

/// Fetches the wanted bytes of a group, in order. Waits up to `budget_wait` for parity memory.
/// The `avoided` members are used only as a last resort.
pub(super) async fn read_group(
    inner: Arc<Inner>,
    at: ObjectKey,
    group: Group,
    budget_wait: Duration,
    avoided: &[usize],
) -> Result<Vec<Bytes>, ReadError> {
    let volume = inner
        .view
        .volume(group.volume)
        .await
        .map_err(ReadError::Metadata)?;
    // `None` means a retired volume, which held no referenced data. The caller still checks the
    // record.
    let lost = ReadError::Lost {
        blob: group.shape.blob,
        stripe: group.stripes.first().map_or(0, |stripe| stripe.number),
        present: 0,
        needed: group.shape.needed(),
    };
    let volume = volume.ok_or(lost)?;
    let mut volume = inner.look_again(volume).await;
    let result = read_from(&inner, &at, &volume, group.clone(), budget_wait, avoided).await;
    let Err(lost @ ReadError::Lost { .. }) = result else {
        return result;
    };
    // The cached volume may be stale: shards may have been rebuilt elsewhere.
    let refreshed = inner.view.refresh().await;
    match inner.view.volume_after(volume.id, volume.epoch).await {
        Ok(Some(newer)) if refreshed.is_ok() => volume = newer,
        _ => return Err(lost),
    }
    read_from(&inner, &at, &volume, group, budget_wait, avoided).await
}

async fn read_from(
    inner: &Arc<Inner>,
    at: &ObjectKey,
    volume: &Arc<Volume>,
    group: Group,
    budget_wait: Duration,
    avoided: &[usize],
) -> Result<Vec<Bytes>, ReadError> {
    let shape = group.shape;
    let mut read = GroupRead {
        inner: Arc::clone(inner),
        shape,
        volume: Arc::clone(volume),
        parity_memory: group.bytes_max().saturating_sub(group.data_memory()),
        parity_lease: None,
        budget_wait,
        avoided: avoided.to_vec(),
        stripes: group
            .stripes
            .into_iter()
            .map(|plan| StripeRead::new(shape, plan))
            .collect(),
        answers: FuturesUnordered::new(),
        missing: Vec::new(),
    };
    read.ask_for_data();
    let gathered = read.gather().await;
    inner.missing.report(MissingFragments {
        at: at.clone(),
        volume: volume.id,
        blob: shape.blob,
        fragments: std::mem::take(&mut read.missing),
    });
    gathered?;
    read.finish().await
}

impl GroupRead {
    /// Requests the data fragments from the available members.
    fn ask_for_data(&mut self) {
        let mut asks: BTreeMap<usize, RangeRequest> = BTreeMap::new();
        let mut expected = vec![None; self.shape.profile.width()];
        for (place, stripe) in self.stripes.iter_mut().enumerate() {
            for (member, range) in stripe.plan.wanted.clone() {
                let expects =
                    || self.inner.expects(&self.volume, member) && !self.avoided.contains(&member);
                if *expected[member].get_or_insert_with(expects) {
                    asks.entry(member).or_default().push((place, range));
                } else {
                    stripe.avoid(member);
                }
            }
        }
        self.send(asks);
    }

    /// Collects responses, and requests more fragments, until every stripe is readable.
    async fn gather(&mut self) -> Result<(), ReadError> {
        let mut late_at = self.late_at();
        loop {
            let shape = self.shape;
            if self.stripes.iter().all(|stripe| stripe.is_done(shape)) {
                return Ok(());
            }
            let stuck = |stripe: &StripeRead| stripe.is_stuck() && !stripe.is_done(shape);
            if self.parity_lease.is_none() && self.stripes.iter().any(stuck) {
                self.lease_parity().await?;
                continue;
            }
            if self.escalate()? {
                late_at = self.late_at();
            }
            let clock = Arc::clone(&self.inner.env.clock);
            let left = late_at.saturating_sub(clock.now());
            match within(&*clock, left, self.answers.next()).await {
                Some(Some(answer)) => self.take(answer),
                // Every request has completed and no candidate is left.
                Some(None) => return Err(self.lost()),
                None => {
                    let open = self
                        .stripes
                        .iter_mut()
                        .filter(|stripe| !stripe.is_done(shape));
                    // Mark every stripe; `any` would stop at the first.
                    if open.fold(false, |any, stripe| stripe.all_late() | any) {
                        self.inner.metrics.hedges.inc();
                    }
                    late_at = self.late_at();
                }
            }
        }
    }

    /// Leases the memory for parity. Returns early if a member responds meanwhile, because the
    /// response may make parity unnecessary.
    async fn lease_parity(&mut self) -> Result<(), ReadError> {
        let (inner, bytes) = (Arc::clone(&self.inner), self.parity_memory);
        self.parity_lease = inner.read_budget.lease_now(bytes);
        if self.parity_lease.is_some() {
            return Ok(());
        }
        let reserve = &inner.parity_budget;
        tokio::select! {
            biased;
            Some(answer) = self.answers.next() => self.take(answer),
            lease = reserve.lease(&*inner.env.clock, bytes, self.budget_wait) => {
                self.parity_lease = Some(lease.ok_or(ReadError::Busy)?);
            }
        }
        Ok(())
    }

    fn late_at(&self) -> Duration {
        self.inner.env.clock.now() + self.inner.latency.late_after(&self.inner.settings)
    }

    /// Requests additional fragments for stuck stripes. Returns whether it sent a request.
    fn escalate(&mut self) -> Result<bool, ReadError> {
        let mut asks: BTreeMap<usize, RangeRequest> = BTreeMap::new();
        for (place, stripe) in self.stripes.iter_mut().enumerate() {
            if stripe.is_done(self.shape) || !stripe.is_stuck() {
                continue;
            }
            if !stripe.degraded {
                stripe.degraded = true;
                self.inner.metrics.degraded_stripes.inc();
            }
            let lacking = stripe.lacking(self.shape);
            let mut candidates: Vec<usize> = stripe.candidates(self.shape).collect();
            // Members known to be down or failing are the last resort.
            candidates.sort_by_key(|member| {
                (
                    !self.inner.expects(&self.volume, *member),
                    self.avoided.contains(member),
                )
            });
            let chosen = &candidates[..lacking.min(candidates.len())];
            for member in chosen {
                asks.entry(*member)
                    .or_default()
                    .push((place, stripe.plan.columns()));
            }
            if chosen.is_empty() && !stripe.is_waiting() {
                let (present, needed) = stripe.tally(self.shape);
                let (blob, stripe) = (self.shape.blob, stripe.plan.number);
                return Err(ReadError::Lost {
                    blob,
                    stripe,
                    present,
                    needed,
                });
            }
        }
        let any = !asks.is_empty();
        self.send(asks);
        Ok(any)
    }

    /// The error for the first unreadable stripe.
    fn lost(&self) -> ReadError {
        let open = |stripe: &&StripeRead| !stripe.is_done(self.shape) && !stripe.is_waiting();
        let stripe = self.stripes.iter().find(open);
        let (present, needed) = stripe.map_or((0, 0), |stripe| stripe.tally(self.shape));
        let stripe = stripe.map_or(0, |stripe| stripe.plan.number);
        ReadError::Lost {
            blob: self.shape.blob,
            stripe,
            present,
            needed,
        }
    }

    fn send(&mut self, asks: BTreeMap<usize, RangeRequest>) {
        for (member, ask) in asks {
            for (place, range) in &ask {
                self.stripes[*place].ask(member, range.clone());
            }
            let ranges = ask.iter().map(|(place, range)| FragmentRange {
                stripe: self.stripes[*place].plan.number,
                offset: range.start,
                len: range.end - range.start,
            });
            let ranges = ranges.collect();
            let (inner, volume) = (Arc::clone(&self.inner), Arc::clone(&self.volume));
            let blob = self.shape.blob;
            self.answers.push(Box::pin(async move {
                let result = ask_member(&inner, volume, member, (blob, ranges)).await;
                MemberResponse {
                    member,
                    ask,
                    result,
                }
            }));
        }
    }

    fn take(
        &mut self,
        MemberResponse {
            member,
            ask,
            result,
        }: MemberResponse,
    ) {
        let mut fragments = match result {
            Ok(fragments) => fragments,
            Err(error) => {
                tracing::debug!(volume = %self.volume.id, member, %error, "fragment read failed");
                self.inner.read_failed(&self.volume, member, &error);
                Vec::new()
            }
        }
        .into_iter();
        for (place, range) in ask {
            let read = fragments.next();
            if let (Some(Err(FragmentFault::Missing)), Ok(index)) = (&read, u8::try_from(member)) {
                self.missing.push((index, self.stripes[place].plan.number));
            }
            let bytes = read.and_then(Result::ok);
            if bytes.is_none() {
                self.inner.metrics.faults.inc();
            }
            self.stripes[place].answer(member, &range, bytes);
        }
    }

    /// Assembles the bytes, decoding on another thread if necessary.
    async fn finish(self) -> Result<Vec<Bytes>, ReadError> {
        let (shape, stripes, lease) = (self.shape, self.stripes, self.parity_lease);
        // Overdue requests would keep their buffers while the group is decoded.
        drop(self.answers);
        let whole = |stripe: &StripeRead| stripe.missing().next().is_none();
        if stripes.iter().all(whole) {
            return Ok(stripes.iter().flat_map(StripeRead::arrived).collect());
        }
        let codec = self.inner.codecs.get(shape.profile);
        let codec = codec.map_err(|error| refused(shape, &error))?;
        let decode = env::spawn_blocking(move || {
            let _lease = lease;
            let chunks = stripes.into_iter();
            let chunks = chunks.map(|stripe| stripe.finish(&codec, shape));
            chunks.collect::<Result<Vec<_>, _>>()
        });
        let chunks = decode.await.map_err(|_| ReadError::Busy)?;
        let chunks = chunks.map_err(|error| refused(shape, &error))?;
        Ok(chunks.into_iter().flatten().collect())
    }
}

/// Reads from one member, retrying once if the shard or the drive has moved (PROTOCOLS 21).
pub(super) async fn ask_member(
    inner: &Inner,
    mut volume: Arc<Volume>,
    member: usize,
    (blob, ranges): (BlobId, Vec<FragmentRange>),
) -> Result<Vec<FragmentRead>, ShardError> {
    let clock = &*inner.env.clock;
    let mut again = true;
    loop {
        let (client, at) = inner.shard(&volume, member)?;
        let began = clock.now();
        let request = ReadRequest {
            at,
            blob,
            ranges: ranges.clone(),
            cause: enfilade_storage_node::api::Cause::Get,
        };
        let late = || ShardError::Unreachable("request timed out".to_owned());
        let answer = within(clock, inner.settings.read_deadline, client.read(request)).await;
        let answer = answer.ok_or_else(late).and_then(|answer| answer);
        let moved = match &answer {
            Err(ShardError::StaleEpoch { .. } | ShardError::NotOpen(_)) => true,
            Err(ShardError::NotHere(_)) => inner.view.refresh().await.is_ok(),
            Ok(fragments) => {
                let took = clock.now().saturating_sub(began);
                inner.latency.observe(took);
                inner.metrics.member_read.observe(took.as_secs_f64());
                fragments
                    .iter()
                    .any(|read| matches!(read, Err(FragmentFault::Moved(_))))
            }
            Err(_) => false,
        };
        if !moved || !std::mem::take(&mut again) {
            return answer;
        }
        match inner.view.volume_after(volume.id, volume.epoch).await {
            Ok(Some(newer)) => volume = newer,
            Ok(None) | Err(_) => return answer,
        }
    }
}

fn refused(shape: Shape, error: &ErasureError) -> ReadError {
    tracing::error!(%error, "failed to decode a stripe");
    ReadError::Mismatch(shape.blob)
}
