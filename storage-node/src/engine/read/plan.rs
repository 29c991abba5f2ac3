//! Read planning. The index gives the location of the blocks, and the record header gives their
//! checksums. The two are independent, so blocks and header can be read concurrently.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use enfilade_placement::BlobId;

use super::{Blocks, Fault};
use crate::api::read::{FragmentFault, FragmentRange, Verifier};
use crate::engine::index::IndexError;
use crate::engine::log::header_by;
use crate::engine::record::{Lookup, Run};
use crate::engine::rows::{LogId, Rows, RunRow};
use crate::erasure::checksum::{CHECKSUM_BLOCK_BYTES, FragmentSeed, verify_blocks};

/// Limit on the initial header read, unless the index records a longer header.
const HEADER_BYTES: usize = 8 * 1024;

/// Number of further stripes covered by one index lookup.
const LOOK_AHEAD: u32 = 1023;

/// A run of fragments in its log.
pub(super) struct LocatedRun {
    pub(super) log: LogId,
    pub(super) blob: BlobId,
    /// Its first stripe.
    pub(super) first: u32,
    pub(super) run: RunRow,
    /// The record header, once read and verified.
    pub(super) header: OnceLock<Lookup>,
}

impl LocatedRun {
    pub(super) fn holds(&self, stripe: u32) -> bool {
        let index = stripe.checked_sub(self.first);
        index.is_some_and(|index| index < self.run.count())
    }

    /// Returns the offset and length of the initial header read. It never extends into the run's
    /// first fragment.
    pub(super) fn header_place(&self) -> (u64, usize) {
        let most = self.run.payload.saturating_sub(self.run.record);
        let most = usize::try_from(most).unwrap_or(usize::MAX);
        (
            self.run.record,
            most.min(HEADER_BYTES.max(self.run.header_len as usize)),
        )
    }

    /// Stores the header at the start of `bytes`, if it is valid.
    pub(super) fn take_header(&self, bytes: &[u8]) {
        let place = (self.log.incarnation, self.run.record);
        if let Some(header) = Lookup::new(bytes, place, self.log.key) {
            self.header.get_or_init(|| header);
        }
    }

    /// Reads the header, unless it is known.
    pub(super) fn read_header<E>(
        &self,
        read: impl Fn(u64, usize) -> Result<Vec<u8>, E>,
    ) -> Result<(), E> {
        let (offset, len) = self.header_place();
        if self.header.get().is_none()
            && let Some(bytes) = header_by(|len| read(offset, len), len)?
        {
            self.take_header(&bytes);
        }
        Ok(())
    }
}

/// Blocks of one fragment that are to be read and verified.
pub(super) struct PlannedRead {
    pub(super) of: Arc<LocatedRun>,
    /// Offset and length of the blocks in the log.
    pub(super) at: u64,
    pub(super) count: usize,
    stripe: u32,
    /// Offset and length of the whole fragment.
    payload: u64,
    len: u32,
    blocks: Range<u32>,
    pub(super) verifier: Verifier,
}

impl PlannedRead {
    /// Plans the read of `range` from the run that holds its stripe.
    pub(super) fn new(of: Arc<LocatedRun>, range: &FragmentRange) -> Result<Self, Fault> {
        let fragment = of.run.fragment(range.stripe - of.first);
        let (payload, len) = fragment.ok_or(FragmentFault::Missing)?;
        let end = range
            .offset
            .checked_add(range.len)
            .filter(|end| *end <= len);
        let end = end.ok_or(FragmentFault::Missing)?;
        let block = u32::try_from(CHECKSUM_BLOCK_BYTES).expect("4096");
        let blocks = range.offset / block..end.div_ceil(block);
        let from = u64::from(blocks.start) * u64::from(block);
        let to = (u64::from(blocks.end) * u64::from(block)).min(u64::from(len));
        Ok(Self {
            of,
            at: payload + from,
            count: usize::try_from(to.saturating_sub(from)).expect("a fragment fits in memory"),
            stripe: range.stripe,
            payload,
            len,
            blocks,
            verifier: Verifier::Node,
        })
    }

    /// Returns the fault to report if the fragment or its header is corrupt.
    pub(super) const fn rot(&self) -> Fault {
        let (stripe, payload) = (self.stripe, self.payload);
        Fault::Rot { stripe, payload }
    }

    /// Verifies the blocks against the header. Fails if there is no valid header.
    pub(super) fn verify(&self, bytes: Bytes) -> Option<Blocks> {
        let (of, stripe, first) = (&self.of, self.stripe, self.blocks.start);
        let place = of.run.skip.checked_add(stripe - of.first)?;
        let fragment = of.header.get()?.fragment(place, (of.blob, stripe))?;
        let checksums = fragment.checksums(first, self.blocks.end)?;
        let seed = FragmentSeed {
            volume: of.log.key.volume.get(),
            blob: of.blob.get(),
            stripe,
            index: of.log.key.member,
        };
        let whole = fragment.len == self.len && bytes.len() == self.count;
        let deferred = self.verifier == Verifier::Receiver;
        let holds = whole && (deferred || verify_blocks(seed, first, &bytes, &checksums).is_ok());
        if whole && !holds {
            tracing::trace!(target: "guard", "a fragment read fails its checksum");
        }
        holds.then_some(Blocks {
            first,
            bytes,
            checksums,
        })
    }
}

/// Looks up fragment ranges of one blob in the index.
pub(super) struct Planner<'a> {
    pub(super) rows: Rows<'a>,
    pub(super) log: LogId,
    pub(super) blob: BlobId,
    /// Whether the index may list corrupt fragments for the shard.
    pub(super) spoilt: bool,
}

/// The index entries for a run of stripes.
struct IndexLookup {
    stripes: Run,
    bad: Vec<u32>,
    runs: Vec<Arc<LocatedRun>>,
}

impl Planner<'_> {
    /// Returns a plan or a fault for each range.
    pub(super) fn plan(
        &self,
        ranges: &[FragmentRange],
    ) -> Result<Vec<Result<PlannedRead, Fault>>, IndexError> {
        let last = ranges.iter().map(|range| range.stripe).max().unwrap_or(0);
        let (mut kept, mut planned) = (None, Vec::with_capacity(ranges.len()));
        for range in ranges {
            let stripe = range.stripe;
            let within =
                |known: &IndexLookup| (known.stripes.0..=known.stripes.1).contains(&stripe);
            let known = match kept.take().filter(within) {
                Some(known) => known,
                None => self.look((stripe, last.min(stripe.saturating_add(LOOK_AHEAD))))?,
            };
            planned.push(match known.runs.iter().find(|run| run.holds(stripe)) {
                _ if known.bad.contains(&stripe) => Err(FragmentFault::Corrupt.into()),
                Some(run) => PlannedRead::new(Arc::clone(run), range),
                None => Err(FragmentFault::Missing.into()),
            });
            kept = Some(known);
        }
        Ok(planned)
    }

    fn look(&self, stripes: Run) -> Result<IndexLookup, IndexError> {
        let (log, blob) = (self.log, self.blob);
        let bad = match self.spoilt {
            true => self.rows.bad(log, blob, stripes)?,
            false => Vec::new(),
        };
        let located = |(first, run)| LocatedRun {
            log,
            blob,
            first,
            run,
            header: OnceLock::new(),
        };
        let runs = self.rows.runs(log, blob, stripes)?.into_iter();
        let runs = runs.map(located).map(Arc::new).collect();
        Ok(IndexLookup { stripes, bad, runs })
    }
}
