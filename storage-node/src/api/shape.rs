//! The stripe geometry of a blob.

use std::ops::Range;

use enfilade_meta::api::record::{Blob, Layout, Place};
use enfilade_placement::profile::UNIT_ALIGN;
use enfilade_placement::{BlobId, Profile, VolumeId};

use crate::erasure::checksum::FragmentSeed;

/// A blob's id, erasure code and layout, which determine its geometry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shape {
    /// The blob.
    pub blob: BlobId,
    /// The erasure code.
    pub profile: Profile,
    /// Whether stripes store all data fragments or only one.
    pub layout: Layout,
}

impl Shape {
    /// The shape of a striped blob; `None` for an inline one.
    pub const fn of(blob: &Blob) -> Option<Self> {
        match &blob.place {
            Place::Inline => None,
            Place::Striped {
                profile, layout, ..
            } => Some(Self {
                blob: blob.id,
                profile: *profile,
                layout: *layout,
            }),
        }
    }

    /// The data fragment that a shortened stripe stores (PROTOCOLS 17).
    pub fn short_index(self) -> usize {
        let k = self.profile.k() as u128;
        usize::try_from(self.blob.get() % k).expect("the index is below k, which is at most 100")
    }

    /// Whether a member stores a fragment of each stripe.
    pub fn stores(self, member: usize) -> bool {
        match self.layout {
            Layout::Full => member < self.profile.width(),
            Layout::Shortened => {
                member == self.short_index()
                    || (self.profile.k()..self.profile.width()).contains(&member)
            }
        }
    }

    /// The members that store a fragment of each stripe.
    pub fn stored(self) -> impl Iterator<Item = usize> {
        (0..self.profile.width()).filter(move |member| self.stores(*member))
    }

    /// The number of stored fragments needed to decode a stripe.
    pub fn needed(self) -> usize {
        match self.layout {
            Layout::Full => self.profile.k(),
            Layout::Shortened => 1,
        }
    }

    /// The minimum number of members that must sync a stripe (PROTOCOLS 11): one more than decoding
    /// needs.
    pub fn ack_floor(self) -> usize {
        self.needed() + 1
    }

    /// Bytes of data in a full stripe.
    pub fn stripe_len(self) -> u64 {
        match self.layout {
            Layout::Full => self.profile.stripe_len(),
            Layout::Shortened => u64::from(self.profile.unit()),
        }
    }

    /// The fragment length of a stripe with `data_len` bytes of data.
    pub fn unit_for(self, data_len: u64) -> u32 {
        match self.layout {
            Layout::Full => self.profile.unit_for(data_len),
            Layout::Shortened => {
                let unit = data_len.next_multiple_of(u64::from(UNIT_ALIGN));
                u32::try_from(unit).map_or(self.profile.unit(), |u| u.min(self.profile.unit()))
            }
        }
    }

    /// The fragment length of the given stripe in a blob of `len` bytes.
    pub fn unit_at(self, stripe: u32, len: u64) -> u32 {
        let start = u64::from(stripe).saturating_mul(self.stripe_len());
        self.unit_for(len.saturating_sub(start).min(self.stripe_len()))
    }

    /// The bytes of all fragments of a blob of `len` bytes.
    pub fn raw_len(self, len: u64) -> u64 {
        let (full, rest) = (len / self.stripe_len(), len % self.stripe_len());
        let last = if rest == 0 { 0 } else { self.unit_for(rest) };
        let per_member = full * u64::from(self.profile.unit()) + u64::from(last);
        per_member * self.stored().count() as u64
    }

    /// Maps a byte range, relative to the start of a stripe, to data fragments and the range within
    /// each.
    pub fn fragments_of(
        self,
        unit: u32,
        range: Range<u32>,
    ) -> impl Iterator<Item = (usize, Range<u32>)> {
        let full = self.layout == Layout::Full;
        let first = if full { range.start / unit } else { 0 };
        let last = if full {
            (range.end.max(1) - 1) / unit
        } else {
            0
        };
        (first..=last).map(move |index| {
            let start = index * unit;
            let within = range.start.max(start) - start..range.end.min(start + unit) - start;
            let member = if full {
                index as usize
            } else {
                self.short_index()
            };
            (member, within)
        })
    }

    /// The checksum seed of a fragment, which binds the checksums to its identity.
    pub fn seed(self, volume: VolumeId, stripe: u32, member: usize) -> FragmentSeed {
        FragmentSeed {
            volume: volume.get(),
            blob: self.blob.get(),
            stripe,
            index: u8::try_from(member).expect("a profile has at most 116 members"),
        }
    }
}
