//! Streams a body into a blob, stored inline or in volumes.
//!
//! Memory is leased for a whole run before its bytes are read; `pace` derives the length and number
//! of runs from the body's share of the budget. A slow body releases its lease and is buffered
//! stripe by stripe under a separate budget (PROTOCOLS 16). When that is crowded, it queues there
//! for a whole stripe with its parity, and then needs no other lease to write it.
//!
//! A stripe is encoded where it was filled, while it is in that core's cache, unless it is large.
//! MD5 and SHA run on other threads.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::api::record::{Blob, Layout, Place};
use enfilade_placement::{BlobId, Profile, Volume, VolumeId, VolumeKind};
use enfilade_storage_node::erasure::{Codec, ErasureError};
use enfilade_storage_node::pool::Buffer;
use tokio::task::JoinHandle;

use super::digests::{DigestChain, DigestSelection};
use super::pace::{ADMITTED_PER_DRIVE, Pace};
use super::run::{Padded, Run, Stripe};
use super::source::{FillOutcome, Source};
use super::space;
use super::window::{Window, ended_early};
use crate::path::admission::Turn;
use crate::path::budget::{CONTENDED_PATIENCE, Lease, Share};
use crate::path::digest::crc::Crcs;
use crate::path::settings::PathSettings;
use crate::path::shape::Shape;
use crate::path::types::{BodyError, WriteBody, WriteError, Written};
use crate::path::{Inner, within};

/// A stripe whose fragments total at most this many bytes is encoded by the body's own task. That
/// takes a few hundred microseconds at most, and saves two thread handoffs and the cache misses.
const ENCODE_HERE_MAX: usize = 1 << 20;

/// Writes a body; see [`crate::path::DataPath::write_as`].
pub(crate) async fn write(
    inner: Arc<Inner>,
    kind: Option<VolumeKind>,
    body: WriteBody,
    may_inline: bool,
) -> Result<Written, WriteError> {
    space::check_space(&inner, kind, body.len, body.len_max).await?;
    let kind = space::resolve(&inner, kind)?;
    match write_blob(Arc::clone(&inner), kind, body, None, may_inline).await {
        Err(WriteError::NoVolume(_)) if inner.volumes.is_full(kind).await => {
            Err(space::full(&inner, kind))
        }
        result => result,
    }
}

/// With a `volume`, which must be of the `kind`, a job moves the blob: it begins there if that is
/// still usable, and gets the layout that takes less space. Unless it `may_inline`, it is inline
/// only if empty.
pub(crate) async fn write_blob(
    inner: Arc<Inner>,
    kind: VolumeKind,
    body: WriteBody,
    volume: Option<Arc<Volume>>,
    may_inline: bool,
) -> Result<Written, WriteError> {
    let profile = kind.profile;
    let codec = inner.codecs.get(profile).map_err(|error| refused(&error))?;
    let source = Source::new(body.body, body.len, body.len_max)?;
    let wanted = DigestSelection {
        asked: body.digest,
        md5: body.md5,
    };
    let digests = DigestChain::new(wanted, inner.digesting.clone());
    let until = inner.env.clock.now() + inner.settings.body_time_max;
    // When metadata devices are nearly full, they accept records but no inline data (PROTOCOLS 8).
    let inline_limit = match inner.view.root().tight || !may_inline {
        true => 0,
        false => inner.settings.inline_limit,
    };
    let small_limit = match volume {
        Some(_) => inner.settings.moved_limit_of(profile),
        None => inner.settings.small_limit_of(profile),
    };
    let mut assembler = Assembler {
        blob: BlobId::new(inner.env.random.next_u128()),
        inner: Arc::clone(&inner),
        profile,
        codec,
        layout: None,
        source,
        wanted,
        digests,
        until,
        inline_limit,
        small_limit,
        next_stripe: 0,
        partial: Buffer::default(),
        share: None,
        slow: false,
        was_slow: false,
        parked: None,
    };
    let mut window = Window::new(inner, body.owner, kind, volume);
    loop {
        match assembler.next(&mut window).await? {
            AssemblyStep::Run(run, turn) => window.push(run, turn).await?,
            AssemblyStep::Stalled => {}
            AssemblyStep::Inline(bytes) => return assembler.finish(window, bytes).await,
            AssemblyStep::End => return assembler.finish(window, Bytes::new()).await,
        }
    }
}

/// Cuts a body into runs.
struct Assembler {
    blob: BlobId,
    inner: Arc<Inner>,
    profile: Profile,
    codec: Codec,
    /// Set at the first stripe; `None` for an inline blob.
    layout: Option<Layout>,
    source: Source,
    wanted: DigestSelection,
    digests: DigestChain,
    /// The deadline for the whole body.
    until: Duration,
    /// A body of up to this many bytes is stored in its record.
    inline_limit: u64,
    /// The longest body that gets the shortened code.
    small_limit: u64,
    next_stripe: u32,
    /// The stripe that is being filled.
    partial: Buffer,
    /// Absent while the body is slow, and for a body of one stripe.
    share: Option<Share>,
    /// Whether the body is too slow to be read under a lease of the write budget.
    slow: bool,
    /// Whether it has been slow at any time.
    was_slow: bool,
    /// Write budget for an incomplete stripe that found no room in the slow budget.
    parked: Option<Lease>,
}

enum AssemblyStep {
    /// The complete body, small enough to store inline.
    Inline(Bytes),
    /// The next stripes, with their turn if they need one.
    Run(Run, Option<Turn>),
    /// The body became slow before it filled a stripe.
    Stalled,
    /// The body has no more bytes.
    End,
}

/// A run that is being assembled.
struct OpenRun {
    /// Covers the run, except for the data of its closed stripes.
    lease: Lease,
    /// The most stripes of the run.
    capacity: usize,
    volume: Option<VolumeId>,
    stripes: Vec<Encoding>,
}

/// A stripe and the CRCs of its data.
type Encoded = Result<(Stripe, Crcs), ErasureError>;

/// The encoding of a closed stripe.
enum Encoding {
    Done(Encoded),
    Running(JoinHandle<Encoded>),
}

impl Assembler {
    /// The next run, inline bytes, or the end.
    async fn next(&mut self, window: &mut Window) -> Result<AssemblyStep, WriteError> {
        if self.source.is_ended() && self.next_stripe > 0 && self.partial.is_empty() {
            return Ok(AssemblyStep::End);
        }
        let (lease, capacity) = self.begin_run(window).await?;
        let stripes = Vec::with_capacity(capacity);
        let mut open = OpenRun {
            lease,
            capacity,
            volume: None,
            stripes,
        };
        let clock = Arc::clone(&self.inner.env.clock);
        let slow_at = clock.now() + self.inner.settings.run_fill_time;
        while open.stripes.len() < open.capacity && !self.source.is_ended() {
            let want = self.want(&open);
            let until = slow_at
                .min(clock.now() + CONTENDED_PATIENCE)
                .min(self.until);
            if self.fill(want, until).await? == FillOutcome::Slow {
                if clock.now() >= self.until {
                    return Err(took_too_long());
                }
                let is_slow = clock.now() >= slow_at || self.source.is_paused();
                if is_slow || self.inner.write_budget.is_contended() {
                    self.slow_down(&open.lease);
                    break;
                }
                continue;
            }
            if let Some(bytes) = self.whole_inline() {
                return Ok(AssemblyStep::Inline(bytes));
            }
            if !self.partial.is_empty() {
                self.close_stripe(&mut open, window).await?;
            }
        }
        self.close_run(open).await
    }

    /// Returns the lease of the next run and its most stripes, with a buffer for the first.
    async fn begin_run(&mut self, window: &mut Window) -> Result<(Lease, usize), WriteError> {
        let whole = match self.slow {
            true => self.await_stripe(window).await?,
            false => None,
        };
        let run = match whole {
            Some(lease) => (lease, 1),
            None => self.lease(window).await?,
        };
        self.source.release();
        self.reserve();
        Ok(run)
    }

    /// Fills the current stripe. A client that withholds the end of its body, such as the last
    /// signed chunk, is as slow as one that withholds bytes.
    async fn fill(&mut self, want: usize, until: Duration) -> Result<FillOutcome, WriteError> {
        let (source, clock) = (&mut self.source, &*self.inner.env.clock);
        let filled = source.fill_unless_paused(&mut self.partial, want, clock, until);
        let filled = filled.await?;
        if filled != FillOutcome::Full || !source.awaits_end() {
            return Ok(filled);
        }
        let left = until.saturating_sub(clock.now());
        let ended = within(clock, left, source.end_if_complete()).await;
        ended.map_or(Ok(FillOutcome::Slow), |ended| ended.map(|()| filled))
    }

    /// The length to which the current stripe is filled.
    fn want(&self, open: &OpenRun) -> usize {
        let len = self.profile.stripe_len();
        let want = self
            .source
            .left()
            .map_or(len, |left| len.min(left + self.partial.len() as u64));
        debug_assert!(open.capacity > open.stripes.len());
        usize::try_from(want).expect("a stripe is at most 100 MiB")
    }

    /// Leases memory for the next run, which is halved until it fits into the budget. Waits for
    /// budget only while this body holds no lease.
    async fn lease(&mut self, window: &mut Window) -> Result<(Lease, usize), WriteError> {
        let wanted = self.admit_run(window).await?;
        let budget = &self.inner.write_budget;
        let stripe = self.stripe_bytes();
        let one = self.next_stripe_bytes();
        let lease = std::iter::successors(Some(wanted), |stripes| Some(stripes / 2))
            .take_while(|stripes| *stripes > 1)
            .find_map(|stripes| Some((budget.lease_ample(stripe * stripes as u64)?, stripes)))
            .or_else(|| budget.lease_now(one).map(|lease| (lease, 1)));
        if let Some(run) = lease {
            return Ok(run);
        }
        window.settle().await?;
        self.digests.settle().await?;
        let (clock, wait) = (&*self.inner.env.clock, self.inner.settings.budget_wait);
        // A refusal would cost a slow client all the time that it has spent.
        let lease = match self.was_slow {
            true => (budget.lease_in_turn(clock, one, self.settings().slow_wait())).await,
            false => budget.lease(clock, one, wait).await,
        };
        Ok((lease.ok_or(WriteError::Busy)?, 1))
    }

    /// Waits until the body's share has room for another run, and returns its most stripes.
    async fn admit_run(&mut self, window: &mut Window) -> Result<usize, WriteError> {
        let by_body = match self.source.left() {
            Some(left) => left.div_ceil(self.profile.stripe_len()),
            // The body may be small, so read only its first stripe.
            None if self.next_stripe == 0 => 1,
            None => u64::MAX,
        };
        if self.slow || (by_body <= 1 && self.next_stripe == 0) {
            return Ok(1);
        }
        let inner = &self.inner;
        let share = self.share.get_or_insert_with(|| inner.write_budget.share());
        let share = share.bytes();
        let pace = Pace::new(&inner.settings, self.profile, share, self.writable_drives());
        self.digests.limit_backlog(pace.backlog);
        window.make_room(pace.runs).await?;
        let stripes = pace.stripes.min(by_body).max(1);
        Ok(usize::try_from(stripes).expect("at most 4 MiB / 4 KiB"))
    }

    /// Waits until the drives have room for a run of `stripes`.
    async fn turn(&mut self, stripes: usize) -> Turn {
        let bytes = self.stripe_bytes() * stripes as u64;
        let capacity = ADMITTED_PER_DRIVE * self.writable_drives() as u64;
        self.inner.write_turns.admit(bytes, capacity).await
    }

    fn writable_drives(&self) -> usize {
        let root = self.inner.view.root();
        let members = root.volumes.len() * self.profile.width();
        root.topology.drives.len().min(members)
    }

    /// Bytes of all fragments of a full stripe.
    fn stripe_bytes(&self) -> u64 {
        self.profile.width() as u64 * u64::from(self.profile.unit())
    }

    /// The most memory that the next stripe needs in any layout.
    fn next_stripe_bytes(&self) -> u64 {
        let Some(left) = self.source.left() else {
            return self.stripe_bytes();
        };
        let data_len = left.min(self.profile.stripe_len());
        let fragments = |layout| {
            let shape = self.shape(layout);
            shape.stored().count() as u64 * u64::from(shape.unit_for(data_len))
        };
        if self.next_stripe > 0 || !self.is_small(left) {
            fragments(Layout::Full)
        } else if left <= self.inline_limit {
            left
        } else {
            fragments(Layout::Shortened).max(fragments(Layout::Full))
        }
    }

    /// Whether a body of `len` bytes is kept in one fragment, if not inline.
    fn is_small(&self, len: u64) -> bool {
        len <= self.small_limit
    }

    fn settings(&self) -> &PathSettings {
        &self.inner.settings
    }

    /// Reserves a contiguous buffer for a stripe, so that its bytes are copied only once.
    fn reserve(&mut self) {
        let len = self.profile.stripe_len();
        let data = self.source.left().map_or(len, |left| len.min(left));
        let padded = u64::from(self.profile.unit_for(data)) * self.profile.k() as u64;
        debug_assert!(self.partial.is_empty());
        let capacity = usize::try_from(padded.max(data)).expect("at most 100 MiB");
        self.partial = Buffer::with_capacity(capacity);
    }

    fn shape(&self, layout: Layout) -> Shape {
        Shape {
            blob: self.blob,
            profile: self.profile,
            layout,
        }
    }

    /// Ends a run that takes too long. Its complete stripes will be appended, and the incomplete
    /// one moves from the write budget to the slow budget.
    fn slow_down(&mut self, run: &Lease) {
        (self.slow, self.was_slow, self.share) = (true, true, None);
        let partial = std::mem::take(&mut self.partial);
        if !self.source.put_back(&partial, &self.inner.slow_budget) {
            self.parked = run.split(partial.len() as u64);
        }
    }

    /// Waits until the next stripe of a slow body has arrived. Returns a lease for its run if the
    /// slow budget was too crowded to lease the stripe as it arrived.
    async fn await_stripe(&mut self, window: &mut Window) -> Result<Option<Lease>, WriteError> {
        window.settle().await?;
        self.digests.settle().await?;
        let inner = Arc::clone(&self.inner);
        let (clock, budget) = (&*inner.env.clock, &inner.slow_budget);
        let len = self.profile.stripe_len();
        let want = self.source.left().map_or(len, |left| left.min(len));
        let want = usize::try_from(want).expect("a stripe is at most 100 MiB");
        let (mut began, mut filled, mut whole) = (clock.now(), None, None);
        if self.parked.is_none() {
            filled = (self.source.buffer(want, Some(budget), clock, self.until)).await?;
        }
        if filled.is_none() {
            // Parts of stripes never take the last quarter, so this queue always advances.
            let bytes = self.next_stripe_bytes().min(budget.total() / 4);
            let lease = budget.lease_in_turn(clock, bytes, inner.settings.slow_wait());
            whole = Some(lease.await.ok_or(WriteError::Busy)?);
            self.parked = None;
            self.source.release();
            began = clock.now();
            filled = self.source.buffer(want, None, clock, self.until).await?;
        }
        if filled == Some(FillOutcome::Slow) {
            return Err(took_too_long());
        }
        self.source.end_if_complete().await?;
        // Bytes pile up in the socket of a body that queued, so it only seems to be fast. If it is
        // not, it parks a stripe in the write budget, half of which is kept for the others.
        let is_scarce = inner.write_budget.used() > inner.write_budget.total() / 2;
        let is_late = clock.now().saturating_sub(began) >= CONTENDED_PATIENCE;
        self.slow = is_late || (whole.is_some() && is_scarce);
        Ok(whole)
    }

    /// The whole body, if it has ended and is small enough to store inline.
    fn whole_inline(&mut self) -> Option<Bytes> {
        let inline = self.next_stripe == 0
            && self.source.is_ended()
            && self.partial.len() as u64 <= self.inline_limit;
        // The record outlives the request, so it must not keep a buffer of the pool.
        inline.then(|| Bytes::copy_from_slice(&std::mem::take(&mut self.partial)))
    }

    /// Encodes the filled stripe, or starts to, and queues it for the digests.
    async fn close_stripe(
        &mut self,
        open: &mut OpenRun,
        window: &mut Window,
    ) -> Result<(), WriteError> {
        let small = self.source.is_ended() && self.is_small(self.partial.len() as u64);
        let first = if small {
            Layout::Shortened
        } else {
            Layout::Full
        };
        let layout = *self.layout.get_or_insert(first);
        let shape = self.shape(layout);
        let volume = match open.volume {
            Some(volume) => volume,
            None => window.target().await?.id,
        };
        open.volume = Some(volume);
        let data = std::mem::take(&mut self.partial);
        let len = data.len();
        let padded = Padded::new(shape, data, &open.lease);
        let (bytes, lease) = (padded.bytes.slice(..len), padded.lease.clone());
        let here = padded.bytes.len() / shape.needed() * shape.stored().count() <= ENCODE_HERE_MAX;
        let (codec, number) = (self.codec.clone(), self.next_stripe);
        let too_long = WriteError::TooLong(u64::from(u32::MAX) * self.profile.stripe_len());
        self.next_stripe = number.checked_add(1).ok_or(too_long)?;
        let (mut crcs, of_crcs) = (self.wanted.crcs(), bytes.clone());
        let encode = move || {
            let stripe = Stripe::encode(&codec, shape, volume, number, padded)?;
            // Compute the CRCs while the stripe is in this core's cache.
            crcs.update(&of_crcs);
            Ok((stripe, crcs.finish()))
        };
        open.stripes.push(match here {
            true => Encoding::Done(encode()),
            false => Encoding::Running(self.inner.coding.run(encode).await),
        });
        self.digests.push(bytes, lease).await?;
        if open.stripes.len() < open.capacity && !self.source.is_ended() {
            self.reserve();
        }
        Ok(())
    }

    /// Ends a run: all its stripes are encoded when this returns.
    async fn close_run(&mut self, open: OpenRun) -> Result<AssemblyStep, WriteError> {
        let Some(volume) = open.volume else {
            return Ok(match self.source.is_ended() {
                true => AssemblyStep::End,
                false => AssemblyStep::Stalled,
            });
        };
        let mut stripes = Vec::with_capacity(open.stripes.len());
        for stripe in open.stripes {
            let stripe = match stripe {
                Encoding::Done(stripe) => stripe,
                Encoding::Running(job) => job.await.map_err(|_| ended_early())?,
            };
            let (stripe, crcs) = stripe.map_err(|error| refused(&error))?;
            self.digests.add_crcs(&crcs);
            stripes.push(stripe);
        }
        let shape = self.shape(self.layout.unwrap_or(Layout::Full));
        let run = Run {
            shape,
            volume,
            stripes,
            lease: Arc::new(open.lease),
        };
        let parity = self.profile.m() as u64 * run.member_bytes();
        run.lease.shrink_to(parity);
        // Only a complete run takes a turn, so no turn waits for a client.
        let turn = match run.stripes.len() {
            // The stripes of a crowd of slow bodies would overflow the queues of the drives.
            1 if !self.was_slow => None,
            stripes => Some(self.turn(stripes).await),
        };
        Ok(AssemblyStep::Run(run, turn))
    }

    /// Waits for all runs and digests.
    async fn finish(mut self, mut window: Window, inline: Bytes) -> Result<Written, WriteError> {
        if !inline.is_empty() {
            let mut crcs = self.wanted.crcs();
            crcs.update(&inline);
            self.digests.add_crcs(&crcs.finish());
            self.digests.push(inline.clone(), None).await?;
        }
        // MD5 is awaited last: until then it may wait for other bodies to fill its lanes.
        window.settle().await?;
        let digests = self.digests.finish().await?;
        let place = match self.layout {
            None => Place::Inline,
            Some(layout) => {
                let extents = window.into_extents(self.next_stripe)?;
                Place::Striped {
                    profile: self.profile,
                    layout,
                    extents,
                }
            }
        };
        let len = self.source.received();
        self.inner.metrics.written_bytes.inc_by(len);
        Ok(Written {
            blob: Blob {
                id: self.blob,
                len,
                crc64: digests.crc64,
                place,
            },
            inline,
            md5: digests.md5,
            digest: digests.asked,
        })
    }
}

pub(super) fn took_too_long() -> WriteError {
    BodyError::Incomplete("the upload exceeded its time limit".to_owned()).into()
}

/// A codec error indicates a bug in this module. It fails the write but not the process.
fn refused(error: &ErasureError) -> WriteError {
    tracing::error!(%error, "failed to encode a stripe");
    WriteError::NoVolume(format!("failed to encode a stripe: {error}"))
}
