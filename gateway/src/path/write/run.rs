//! A run is a sequence of encoded stripes of one blob, sent to each member in one append.

use std::sync::Arc;

use bytes::Bytes;
use enfilade_meta::api::record::Layout;
use enfilade_placement::VolumeId;
use enfilade_storage_node::api::append::FragmentHeader;
use enfilade_storage_node::erasure::checksum::fragment_checksums;
use enfilade_storage_node::erasure::{Codec, ErasureError};
use enfilade_storage_node::pool::Buffer;

use crate::path::budget::Lease;
use crate::path::shape::Shape;

/// The body's bytes of one stripe, padded with zeros to whole fragments.
#[derive(Clone)]
pub(super) struct Padded {
    pub(super) bytes: Bytes,
    /// Bytes of each fragment.
    unit: u32,
    /// Covers `bytes`. The digests hold it too, until they have hashed them.
    pub(super) lease: Option<Arc<Lease>>,
}

/// One stripe, encoded. Its fragments are slices of the data and of the parity.
#[derive(Clone)]
pub(crate) struct Stripe {
    /// Its number within the blob.
    pub(crate) number: u32,
    data: Padded,
    parity: Bytes,
    /// For each member that stores a fragment, in order: its checksums.
    headers: Vec<FragmentHeader>,
}

/// Consecutive stripes, with checksums for one volume.
pub(crate) struct Run {
    /// The blob's coding.
    pub(crate) shape: Shape,
    /// The volume that the checksums are seeded for.
    pub(crate) volume: VolumeId,
    /// The stripes; at least one.
    pub(crate) stripes: Vec<Stripe>,
    /// Covers the parity of the stripes.
    pub(crate) lease: Arc<Lease>,
}

impl Padded {
    /// Pads `data`, and takes its part out of the lease of its run.
    pub(super) fn new(shape: Shape, mut data: Buffer, run: &Lease) -> Self {
        let unit = shape.unit_for(data.len() as u64);
        data.resize(shape.needed() * unit as usize, 0);
        Self {
            lease: run.split(data.len() as u64).map(Arc::new),
            bytes: data.freeze(),
            unit,
        }
    }
}

impl Stripe {
    /// Encodes padded data, and computes the checksums in the same pass (PROTOCOLS 18).
    ///
    /// # Errors
    /// Never for data that was padded for `shape`.
    pub(super) fn encode(
        codec: &Codec,
        shape: Shape,
        volume: VolumeId,
        number: u32,
        data: Padded,
    ) -> Result<Self, ErasureError> {
        let len = data.unit as usize;
        // The codec sets every byte of its outputs.
        let mut parity = Buffer::for_overwrite(shape.profile.m() * len);
        let mut outputs: Vec<&mut [u8]> = parity.chunks_mut(len).collect();
        match shape.layout {
            Layout::Full => {
                let fragments: Vec<&[u8]> = data.bytes.chunks(len).collect();
                codec.encode(&fragments, &mut outputs)?;
            }
            Layout::Shortened => {
                codec.encode_shortened(shape.short_index(), &data.bytes, &mut outputs)?;
            }
        }
        let parity = parity.freeze();
        let mut stripe = Self {
            number,
            data,
            parity,
            headers: Vec::new(),
        };
        stripe.headers = stripe.checksums(shape, volume);
        Ok(stripe)
    }

    /// The fragments that members store, in order of their members.
    fn fragments(&self) -> impl Iterator<Item = Bytes> + '_ {
        let unit = self.data.unit as usize;
        let cut = move |bytes: &Bytes| {
            let bytes = bytes.clone();
            (0..bytes.len() / unit).map(move |index| bytes.slice(index * unit..(index + 1) * unit))
        };
        cut(&self.data.bytes).chain(cut(&self.parity))
    }

    fn checksums(&self, shape: Shape, volume: VolumeId) -> Vec<FragmentHeader> {
        let header = |(member, fragment): (usize, Bytes)| FragmentHeader {
            len: self.data.unit,
            checksums: {
                let seed = shape.seed(volume, self.number, member);
                fragment_checksums(seed, &fragment).collect()
            },
        };
        shape.stored().zip(self.fragments()).map(header).collect()
    }
}

impl Run {
    /// The same stripes with the checksums of another volume.
    pub(super) fn for_volume(&self, volume: VolumeId) -> Self {
        let reseed = |stripe: &Stripe| Stripe {
            headers: stripe.checksums(self.shape, volume),
            ..stripe.clone()
        };
        Self {
            shape: self.shape,
            volume,
            stripes: self.stripes.iter().map(reseed).collect(),
            lease: Arc::clone(&self.lease),
        }
    }

    /// The number of the first stripe.
    pub(crate) fn first_stripe(&self) -> u32 {
        self.stripes.first().map_or(0, |stripe| stripe.number)
    }

    /// The number of stripes.
    pub(crate) fn count(&self) -> u32 {
        u32::try_from(self.stripes.len()).expect("a run is a few MiB")
    }

    /// Bytes that each member gets.
    pub(super) fn member_bytes(&self) -> u64 {
        self.stripes
            .iter()
            .map(|stripe| u64::from(stripe.data.unit))
            .sum()
    }

    /// For each member that stores fragments: its index, and its fragments with their headers.
    pub(crate) fn members(
        &self,
    ) -> impl Iterator<Item = (usize, Vec<FragmentHeader>, Vec<Bytes>)> + '_ {
        let mut fragments: Vec<_> = self.stripes.iter().map(Stripe::fragments).collect();
        self.shape.stored().enumerate().map(move |(place, member)| {
            let headers = self
                .stripes
                .iter()
                .map(|s| s.headers[place].clone())
                .collect();
            let bytes = fragments.iter_mut().filter_map(Iterator::next).collect();
            (member, headers, bytes)
        })
    }
}
