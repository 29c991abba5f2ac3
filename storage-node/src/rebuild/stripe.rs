//! Checks the fragments of a stripe for consistency, and computes its CRC. Performs no I/O.

use std::collections::BTreeSet;

use bytes::Bytes;
use enfilade_digest::crc::{CrcAlgorithm, Digest};
use enfilade_meta::api::record::Layout;

use crate::api::shape::Shape;
use crate::erasure::{Codec, ErasureError};

/// All stored fragments of a stripe, by member, reconstructed from a subset.
pub(super) struct DecodedStripe(Vec<(usize, Bytes)>);

impl DecodedStripe {
    /// Reconstructs the stripe from the minimum number of fragments, taking the first ones not in
    /// `left_out`. Returns `None` if too few remain.
    ///
    /// # Errors
    /// If the codec rejects its input, which is a bug.
    pub(super) fn without(
        codec: &Codec,
        shape: Shape,
        there: &[(usize, Bytes)],
        left_out: &BTreeSet<usize>,
    ) -> Result<Option<Self>, ErasureError> {
        let others = there.iter().filter(|one| !left_out.contains(&one.0));
        let sources: Vec<&(usize, Bytes)> = others.take(shape.needed()).collect();
        let Some((_, first)) = sources.first().filter(|_| sources.len() == shape.needed()) else {
            return Ok(None);
        };
        let is_source = |member: usize| sources.iter().any(|one| one.0 == member);
        let rest = shape.stored().filter(|member| !is_source(*member));
        let mut made: Vec<(usize, Vec<u8>)> =
            rest.map(|member| (member, vec![0; first.len()])).collect();
        let wanted = made.iter_mut().map(|one| (one.0, &mut one.1[..]));
        let mut wanted: Vec<(usize, &mut [u8])> = wanted.collect();
        let known: Vec<(usize, &[u8])> = sources.iter().map(|one| (one.0, &one.1[..])).collect();
        match (shape.layout, known.first()) {
            (Layout::Shortened, Some(one)) => {
                codec.reconstruct_shortened(shape.short_index(), *one, &mut wanted)?;
            }
            _ => codec.reconstruct(&known, &mut wanted)?,
        }
        let made = made.into_iter().map(|one| (one.0, Bytes::from(one.1)));
        let mut all: Vec<(usize, Bytes)> = made.chain(sources.into_iter().cloned()).collect();
        all.sort_unstable_by_key(|one| one.0);
        Ok(Some(Self(all)))
    }

    /// The members whose fragment differs from the reconstructed one.
    pub(super) fn differ(&self, there: &[(usize, Bytes)]) -> Vec<usize> {
        let other = |one: &&(usize, Bytes)| !self.0.contains(one);
        there.iter().filter(other).map(|one| one.0).collect()
    }

    /// The CRC-64/NVME of the stripe's `len` bytes of client data.
    pub(super) fn crc64(&self, shape: Shape, len: u64) -> u64 {
        let mut digest = Digest::new(CrcAlgorithm::Crc64Nvme);
        let mut left = usize::try_from(len).unwrap_or(usize::MAX);
        for (_, bytes) in self.0.iter().filter(|one| one.0 < shape.profile.k()) {
            let here = left.min(bytes.len());
            digest.update(&bytes[..here]);
            left -= here;
        }
        digest.finalize()
    }
}

/// All subsets of `count` members; `None` if there are more than `most`.
pub(super) fn sets(members: &[usize], count: usize, most: usize) -> Option<Vec<BTreeSet<usize>>> {
    let mut sets = vec![BTreeSet::new()];
    for _ in 0..count {
        let mut longer = Vec::new();
        for set in &sets {
            let last = set.last().copied();
            for member in members
                .iter()
                .filter(|one| last.is_none_or(|last| **one > last))
            {
                if longer.len() == most {
                    return None;
                }
                let mut next: BTreeSet<usize> = set.clone();
                next.insert(*member);
                longer.push(next);
            }
        }
        sets = longer;
    }
    Some(sets)
}

#[cfg(test)]
mod tests {
    use enfilade_placement::{BlobId, Profile};

    use super::*;

    /// A stripe of 3 + 2, whole, and the code.
    fn stripe(layout: Layout) -> (Codec, Shape, Vec<(usize, Bytes)>) {
        let codec = Codec::new(3, 2).unwrap();
        let shape = Shape {
            blob: BlobId::new(1),
            profile: Profile::new(3, 2).unwrap(),
            layout,
        };
        let known: Vec<(usize, Bytes)> = (0..3)
            .filter(|member| shape.stores(*member))
            .map(|member| (member, vec![member as u8 * 7 + 1; 256].into()))
            .collect();
        let all = DecodedStripe::without(&codec, shape, &known, &BTreeSet::new());
        (codec, shape, all.unwrap().unwrap().0)
    }

    #[test]
    fn the_fragment_that_differs_is_the_wrong_one_when_it_is_left_out() {
        for layout in [Layout::Full, Layout::Shortened] {
            let (codec, shape, whole) = stripe(layout);
            let right = DecodedStripe::without(&codec, shape, &whole, &BTreeSet::new());
            let right = right.unwrap().unwrap();
            assert!(right.differ(&whole).is_empty());
            let crc = right.crc64(shape, 200);
            for place in 0..whole.len() {
                let mut there = whole.clone();
                let member = there[place].0;
                there[place].1 = vec![9; 256].into();
                let without = BTreeSet::from([member]);
                let made = DecodedStripe::without(&codec, shape, &there, &without);
                let made = made.unwrap().unwrap();
                assert_eq!(made.differ(&there), [member], "{layout:?}");
                assert_eq!(made.crc64(shape, 200), crc);
                let all = DecodedStripe::without(&codec, shape, &there, &BTreeSet::new());
                assert!(!all.unwrap().unwrap().differ(&there).is_empty());
            }
        }
    }

    #[test]
    fn too_few_make_nothing() {
        let (codec, shape, whole) = stripe(Layout::Full);
        let made = |out: &[usize]| {
            let out = out.iter().copied().collect();
            DecodedStripe::without(&codec, shape, &whole, &out).unwrap()
        };
        assert!(made(&[0, 4]).is_some() && made(&[0, 1, 4]).is_none());
    }

    #[test]
    fn sets_are_all_there_and_bounded() {
        let members = [0, 1, 2, 5];
        let count = |count| sets(&members, count, 100).unwrap().len();
        assert_eq!([count(0), count(1), count(2), count(3)], [1, 4, 6, 4]);
        assert_eq!(sets(&members, 2, 5), None);
        assert!(
            sets(&members, 2, 6)
                .unwrap()
                .contains(&BTreeSet::from([1, 5]))
        );
    }
}
