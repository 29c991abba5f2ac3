//! Looking at a blob as a whole: whether its fragments fit to each other, and what they give to the
//! CRC-64 of its record (PROTOCOLS 18).
//!
//! Checksums say that a fragment holds what was written to it, not that this was right: a defect of
//! the encoder, or a rebuild out of wrong fragments, has right checksums. So every stripe is made
//! anew from as many fragments as the code needs, and compared with the rest. Where they do not
//! fit, the CRC-64 over the client's bytes decides who is right: the blob is read without one
//! member, without two, and so on, until what is left gives that CRC. What differs from those bytes
//! is wrong, fragment by fragment.

use std::collections::BTreeSet;

use bytes::Bytes;
use crc_fast::{CrcAlgorithm, checksum_combine};
use enfilade_cluster::api::record::{Blob, Extent};
use enfilade_placement::VolumeId;

use super::stripe::{DecodedStripe, sets};
use super::{Rebuild, RebuildError, Sources};
use crate::api::shape::Shape;
use crate::engine::{Engine, EngineError, Throttle};
use crate::erasure::{Codec, ErasureError};

/// Bytes of fragments that are in memory at once, unless a single stripe has more.
const STEP_BYTES: u64 = 2 * 1024 * 1024;
/// So many sets of members are left out at most: all of up to three of 10 + 4.
const SETS_MAX: usize = 400;

/// A fragment with right checksums and wrong bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CorruptFragment {
    pub(crate) volume: VolumeId,
    pub(crate) member: u8,
    pub(crate) stripe: u32,
}

/// What a blob was found to be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Finding {
    /// What was written, in every fragment that can be read.
    Right,
    /// What was written can be told, and these fragments are not of it.
    Wrong(Vec<CorruptFragment>),
    /// It is not what was written, and nobody can tell which fragments are wrong.
    Unclear,
}

/// A blob that is examined.
pub(crate) struct Examination<'a> {
    pub(crate) rebuild: &'a Rebuild,
    pub(crate) blob: &'a Blob,
    /// Its extents in order, with all members that hold them.
    pub(crate) parts: Vec<(Extent, Sources)>,
    /// Whose pace it goes at.
    pub(crate) engine: &'a Engine,
    pub(crate) pace: Throttle,
    /// Fragments without which nothing is found; none: all that can be read are taken.
    pub(crate) about: Option<SuspectFragments>,
}

/// The fragments that an examination is about.
pub(crate) struct SuspectFragments {
    pub(crate) volume: VolumeId,
    pub(crate) member: usize,
    /// Runs of stripes: first and last.
    pub(crate) runs: Vec<(u32, u32)>,
}

impl SuspectFragments {
    fn names(&self, volume: VolumeId, stripe: u32) -> bool {
        let mut runs = self.runs.iter();
        volume == self.volume && runs.any(|run| (run.0..=run.1).contains(&stripe))
    }
}

/// A stripe as its members gave it.
struct Stripe {
    volume: VolumeId,
    number: u32,
    /// Bytes of the client in it.
    len: u64,
    there: Vec<(usize, Bytes)>,
}

/// What came of reading stripes, each time without some of the members.
struct Tally {
    shape: Shape,
    sets: Vec<BTreeSet<usize>>,
    /// The CRC-64 of the bytes by each set; none: too few others were there.
    crcs: Vec<Option<u64>>,
    /// What does not fit to what the first set leaves.
    wrong: Vec<CorruptFragment>,
}

impl Examination<'_> {
    /// Finds out whether the blob is what was written.
    ///
    /// # Errors
    /// [`RebuildError::TooFew`] when a stripe cannot be read now.
    pub(crate) async fn examine(&self) -> Result<Finding, RebuildError> {
        let shape = self.shape()?;
        let right = |crc: &Option<u64>| *crc == Some(self.blob.crc64);
        let all = [(0, u32::MAX)];
        let plain = self.read(vec![BTreeSet::new()], &all, 0).await?;
        match (plain.crcs.iter().any(right), plain.wrong.is_empty()) {
            (true, true) => return Ok(Finding::Right),
            (true, false) => return Ok(Finding::Wrong(plain.wrong)),
            // Whoever is left out, the bytes are the same.
            (false, true) => return Ok(Finding::Unclear),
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
            // Else it changed meanwhile.
            if tally.crcs.iter().any(right) {
                return Ok(match tally.wrong.is_empty() {
                    true => Finding::Right,
                    false => Finding::Wrong(tally.wrong),
                });
            }
        }
        Ok(Finding::Unclear)
    }

    /// Whether the fragments of some stripes (runs: first and last) fit to each other.
    ///
    /// # Errors
    /// [`RebuildError::TooFew`] when there are no more than the code needs: they fit to anything.
    pub(crate) async fn fit(&self, runs: &[(u32, u32)]) -> Result<bool, RebuildError> {
        let tally = self.read(vec![BTreeSet::new()], runs, 1).await?;
        Ok(tally.wrong.is_empty())
    }

    fn shape(&self) -> Result<Shape, RebuildError> {
        Shape::of(self.blob).ok_or(RebuildError::NotStriped(self.blob.id))
    }

    /// Reads the stripes of some runs, with so many fragments more than are needed.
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

    /// Reads some stripes and takes them into the tally.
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
        // What is read, and what is made of it.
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
        let taken = tokio::task::spawn_blocking(take).await;
        let stopped = |_| EngineError::Failed("the decoder task was aborted".to_owned());
        let tally = taken.map_err(stopped)??;
        // Repairs do not wait for a sample that waits for clients.
        drop(memory);
        self.pace.spend(self.engine, bytes).await;
        Ok(tally)
    }
}

/// How many of the next stripes are read together.
fn steps(shape: Shape, stripes: &[(u32, u32)]) -> usize {
    let (mut bytes, width) = (0, shape.stored().count() as u64);
    let fits = stripes.iter().take_while(|(_, unit)| {
        bytes += width * u64::from(*unit);
        bytes <= STEP_BYTES
    });
    fits.count().max(1)
}

impl Tally {
    /// Takes in the next stripe.
    fn take(&mut self, codec: &Codec, stripe: &Stripe) -> Result<(), ErasureError> {
        let make =
            |set: &BTreeSet<usize>| DecodedStripe::without(codec, self.shape, &stripe.there, set);
        let plain = make(&BTreeSet::new())?;
        // They fit to each other: whoever is left out, the bytes are the same.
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
        Ok(())
    }
}
