//! Verifies a whole blob: that its fragments are consistent, and that they decode to the CRC-64 in
//! its record (PROTOCOLS 18).
//!
//! Fragment checksums do not catch an encoder bug or a rebuild from corrupt sources. So each stripe
//! is re-encoded from the minimum number of fragments and compared with the rest. On a mismatch,
//! the CRC-64 of the client's data decides: the blob is decoded without one member, then without
//! two, and so on until the CRC matches. Every fragment that differs from that decoding is corrupt.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use enfilade_digest::crc::{CrcAlgorithm, checksum_combine};
use enfilade_meta::api::record::{Blob, Extent};
use enfilade_meta::env;
use enfilade_placement::VolumeId;

use super::stripe::{DecodedStripe, sets};
use super::{Rebuild, RebuildError, Sources};
use crate::api::shape::Shape;
use crate::engine::{Engine, EngineError, Throttle};
use crate::erasure::{Codec, ErasureError};

/// Fragment bytes held in memory at once, unless a single stripe is larger.
const STEP_BYTES: u64 = 2 * 1024 * 1024;
/// The most member subsets of one size to try. Enough to exclude any three members of 10 + 4.
const SETS_MAX: usize = 400;

/// A silently corrupt fragment: its checksums are valid but its data is wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CorruptFragment {
    pub(crate) volume: VolumeId,
    pub(crate) member: u8,
    pub(crate) stripe: u32,
}

/// The result of examining a blob.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Finding {
    /// Every readable fragment is correct.
    Right,
    /// The data is recoverable, and these fragments are corrupt.
    Wrong(Vec<CorruptFragment>),
    /// The blob is corrupt, and the corrupt fragments cannot be identified.
    Unclear,
}

/// The examination of one blob.
pub(crate) struct Examination<'a> {
    pub(crate) rebuild: &'a Rebuild,
    pub(crate) blob: &'a Blob,
    /// The blob's extents in order, each with all members of its volume.
    pub(crate) parts: Vec<(Extent, Sources)>,
    /// The drive whose throttle applies.
    pub(crate) engine: &'a Engine,
    pub(crate) pace: Throttle,
    /// Fragments that must be readable for the result to count; `None` accepts any readable set.
    pub(crate) about: Option<SuspectFragments>,
}

/// The fragments that an examination must include.
pub(crate) struct SuspectFragments {
    pub(crate) volume: VolumeId,
    pub(crate) member: usize,
    /// Inclusive runs of stripes.
    pub(crate) runs: Vec<(u32, u32)>,
}

impl SuspectFragments {
    fn names(&self, volume: VolumeId, stripe: u32) -> bool {
        let mut runs = self.runs.iter();
        volume == self.volume && runs.any(|run| (run.0..=run.1).contains(&stripe))
    }
}

/// A stripe as read from its members.
struct Stripe {
    volume: VolumeId,
    number: u32,
    /// Bytes of client data in the stripe.
    len: u64,
    there: Vec<(usize, Bytes)>,
}

/// Accumulated results of decoding stripes, once for each set of excluded members.
struct Tally {
    shape: Shape,
    sets: Vec<BTreeSet<usize>>,
    /// The CRC-64 of the decoded data for each set; `None` if too few fragments remained.
    crcs: Vec<Option<u64>>,
    /// Fragments that differ from the decoding for the first set.
    wrong: Vec<CorruptFragment>,
    /// Inclusive runs of stripes by member, whose fragment differs or could not be read.
    unproven: BTreeMap<usize, Vec<(u32, u32)>>,
}

/// The result of a decoding that has the record's CRC.
pub(crate) struct Proof {
    /// The fragments that differ from it.
    pub(crate) wrong: Vec<CorruptFragment>,
    /// Those and the unreadable ones, as member and inclusive stripe run. All others are correct.
    pub(crate) unproven: Vec<(usize, (u32, u32))>,
}

impl From<Tally> for Proof {
    fn from(
        Tally {
            wrong, unproven, ..
        }: Tally,
    ) -> Self {
        let runs = |(member, runs)| std::iter::repeat(member).zip(runs);
        let unproven = unproven.into_iter().flat_map(runs).collect();
        Self { wrong, unproven }
    }
}

impl Examination<'_> {
    /// Also examines fragments that are marked as corrupt, if their checksums match.
    pub(crate) fn include_marked(&mut self) {
        for (_, sources) in &mut self.parts {
            sources.include_marked();
        }
    }

    /// Verifies the blob against its record.
    ///
    /// # Errors
    /// [`RebuildError::TooFew`] if a stripe is currently unreadable.
    pub(crate) async fn examine(&self) -> Result<Finding, RebuildError> {
        Ok(match self.prove().await? {
            Some(proof) if proof.wrong.is_empty() => Finding::Right,
            Some(proof) => Finding::Wrong(proof.wrong),
            None => Finding::Unclear,
        })
    }

    /// Searches for a decoding that has the record's CRC.
    ///
    /// # Errors
    /// As for [`Self::examine`].
    pub(crate) async fn prove(&self) -> Result<Option<Proof>, RebuildError> {
        let shape = self.shape()?;
        let right = |crc: &Option<u64>| *crc == Some(self.blob.crc64);
        let all = [(0, u32::MAX)];
        let plain = self.read(vec![BTreeSet::new()], &all, 0).await?;
        match (plain.crcs.iter().any(right), plain.wrong.is_empty()) {
            (true, _) => return Ok(Some(plain.into())),
            // The fragments are consistent, so excluding members changes nothing.
            (false, true) => return Ok(None),
            (false, false) => {}
        }
        let members: Vec<usize> = shape.stored().collect();
        for count in 1..=members.len().saturating_sub(shape.needed()) {
            let Some(sets) = sets(&members, count, SETS_MAX) else {
                break;
            };
            let tally = self.read(sets, &all, 0).await?;
            let Some(found) = tally.crcs.iter().position(right) else {
                continue;
            };
            let tally = self.read(vec![tally.sets[found].clone()], &all, 0).await?;
            // A mismatch here means that the blob changed between the two reads.
            if tally.crcs.iter().any(right) {
                return Ok(Some(tally.into()));
            }
        }
        Ok(None)
    }

    /// Checks that the given inclusive stripe runs can be decoded.
    ///
    /// # Errors
    /// [`RebuildError::TooFew`] if they cannot.
    pub(crate) async fn check_readable(&self, runs: &[(u32, u32)]) -> Result<(), RebuildError> {
        self.read(Vec::new(), runs, 0).await.map(drop)
    }

    /// Whether the fragments of the given inclusive stripe runs are consistent.
    ///
    /// # Errors
    /// [`RebuildError::TooFew`] if there is no redundant fragment to compare with.
    pub(crate) async fn fit(&self, runs: &[(u32, u32)]) -> Result<bool, RebuildError> {
        let tally = self.read(vec![BTreeSet::new()], runs, 1).await?;
        Ok(tally.wrong.is_empty())
    }

    fn shape(&self) -> Result<Shape, RebuildError> {
        Shape::of(self.blob).ok_or(RebuildError::NotStriped(self.blob.id))
    }

    /// Reads and tallies the given stripes, requiring `more` fragments beyond the decoding minimum.
    async fn read(
        &self,
        sets: Vec<BTreeSet<usize>>,
        runs: &[(u32, u32)],
        more: usize,
    ) -> Result<Tally, RebuildError> {
        let shape = self.shape()?;
        let codec = self.rebuild.codec(shape.profile)?;
        let mut tally = Tally {
            shape,
            crcs: vec![Some(0); sets.len()],
            sets,
            wrong: Vec::new(),
            unproven: BTreeMap::new(),
        };
        for (extent, sources) in &self.parts {
            let stripes = (extent.first_stripe..).take(extent.stripes as usize);
            let wanted = |stripe: &u32| runs.iter().any(|run| (run.0..=run.1).contains(stripe));
            let stripes = stripes.filter(wanted);
            let units = stripes.map(|stripe| (stripe, shape.unit_at(stripe, self.blob.len)));
            let units: Vec<(u32, u32)> = units.collect();
            let mut rest = &units[..];
            while !rest.is_empty() {
                let (step, left) = rest.split_at(steps(shape, rest));
                tally = self
                    .step(&codec, (extent.volume, sources), step, (tally, more))
                    .await?;
                rest = left;
            }
        }
        Ok(tally)
    }

    /// Reads a batch of stripes and adds them to the tally.
    async fn step(
        &self,
        codec: &Codec,
        (volume, sources): (VolumeId, &Sources),
        step: &[(u32, u32)],
        (mut tally, more): (Tally, usize),
    ) -> Result<Tally, RebuildError> {
        let shape = tally.shape;
        let width = shape.stored().count() as u64;
        let bytes = width * step.iter().map(|(_, unit)| u64::from(*unit)).sum::<u64>();
        // Memory for both the fragments read and the re-encoded ones.
        let memory = self.rebuild.host.repairs.lease(bytes * 2).await;
        let read = sources.read_all(shape, step).await;
        let mut stripes = Vec::with_capacity(step.len());
        for ((number, _), there) in step.iter().zip(read) {
            if there.len() < shape.needed() + more {
                return Err(RebuildError::TooFew {
                    blob: shape.blob,
                    stripe: *number,
                    present: there.len(),
                    needed: shape.needed() + more,
                });
            }
            let about = self.about.as_ref();
            if let Some(about) = about.filter(|about| about.names(volume, *number))
                && !there.iter().any(|(member, _)| *member == about.member)
            {
                return Err(RebuildError::Unseen {
                    blob: shape.blob,
                    stripe: *number,
                    member: about.member,
                });
            }
            let begin = u64::from(*number) * shape.stripe_len();
            stripes.push(Stripe {
                volume,
                number: *number,
                len: self.blob.len.saturating_sub(begin).min(shape.stripe_len()),
                there,
            });
        }
        let codec = codec.clone();
        let take = move || {
            for stripe in &stripes {
                tally.take(&codec, stripe)?;
            }
            Ok::<Tally, ErasureError>(tally)
        };
        let taken = env::spawn_blocking(take).await;
        let stopped = |_| EngineError::Failed("the decoder task was aborted".to_owned());
        let tally = taken.map_err(stopped)??;
        // Release the memory before throttling, so that repairs do not wait for a sample.
        drop(memory);
        self.pace.spend(self.engine, bytes).await;
        Ok(tally)
    }
}

/// The number of stripes in the next batch.
fn steps(shape: Shape, stripes: &[(u32, u32)]) -> usize {
    let (mut bytes, width) = (0, shape.stored().count() as u64);
    let fits = stripes.iter().take_while(|(_, unit)| {
        bytes += width * u64::from(*unit);
        bytes <= STEP_BYTES
    });
    fits.count().max(1)
}

impl Tally {
    /// Adds the next stripe.
    fn take(&mut self, codec: &Codec, stripe: &Stripe) -> Result<(), ErasureError> {
        let make =
            |set: &BTreeSet<usize>| DecodedStripe::without(codec, self.shape, &stripe.there, set);
        let earlier = self.wrong.len();
        let plain = make(&BTreeSet::new())?;
        // Consistent fragments decode to the same data for every set.
        let same = plain.filter(|made| made.differ(&stripe.there).is_empty());
        let same = same.map(|made| made.crc64(self.shape, stripe.len));
        for (at, (set, crc)) in self.sets.iter().zip(&mut self.crcs).enumerate() {
            let left = stripe.there.iter().filter(|one| !set.contains(&one.0));
            let here = match same {
                Some(same) => (left.count() >= self.shape.needed()).then_some(same),
                None => {
                    let made = make(set)?;
                    if let Some(made) = made.as_ref().filter(|_| at == 0) {
                        let members = made.differ(&stripe.there).into_iter();
                        self.wrong.extend(members.filter_map(|member| {
                            Some(CorruptFragment {
                                volume: stripe.volume,
                                member: u8::try_from(member).ok()?,
                                stripe: stripe.number,
                            })
                        }));
                    }
                    made.map(|made| made.crc64(self.shape, stripe.len))
                }
            };
            let join =
                |(crc, here)| checksum_combine(CrcAlgorithm::Crc64Nvme, crc, here, stripe.len);
            *crc = crc.zip(here).map(join);
        }
        let is_unread = |member: &usize| stripe.there.iter().all(|one| one.0 != *member);
        let wrong = self.wrong[earlier..]
            .iter()
            .map(|one| usize::from(one.member));
        for member in self.shape.stored().filter(is_unread).chain(wrong) {
            let runs = self.unproven.entry(member).or_default();
            match runs.last_mut() {
                Some((_, last)) if last.checked_add(1) == Some(stripe.number) => {
                    *last = stripe.number
                }
                _ => runs.push((stripe.number, stripe.number)),
            }
        }
        Ok(())
    }
}
