//! Looks up single fragments in an append header. Decoding the whole header would cost more than
//! the rest of a small read.

use enfilade_placement::BlobId;

use super::{FIXED_LEN, HEADER_LEN_MAX, VERSION, header_crc, header_len};
use crate::api::append::APPEND_BYTES_MAX;
use crate::engine::rows::ShardKey;
use crate::erasure::checksum::checksum_count;

/// The kind of an append.
const APPEND: u8 = 1;

/// An append header, verified against its checksum, log offset and shard.
pub(crate) struct Lookup {
    /// The header, up to the checksums of its last fragment.
    bytes: Vec<u8>,
}

/// A fragment's entry in a header.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct FragmentChecksums<'a> {
    /// Its length.
    pub(crate) len: u32,
    /// The checksums of its blocks, four bytes each.
    sums: &'a [u8],
}

impl FragmentChecksums<'_> {
    /// Returns the checksums of blocks `first..end`, or `None` if out of range.
    pub(crate) fn checksums(&self, first: u32, end: u32) -> Option<Vec<u32>> {
        let at = |block: u32| (block as usize).checked_mul(4);
        let sums = self.sums.get(at(first)?..at(end)?)?;
        let (sums, _) = sums.as_chunks();
        Some(sums.iter().copied().map(u32::from_le_bytes).collect())
    }
}

impl Lookup {
    /// Parses the bytes read at `offset`. Returns `None` unless they start with a complete, valid
    /// append of the current version for this shard and incarnation.
    pub(crate) fn new(
        bytes: &[u8],
        (incarnation, offset): (u64, u64),
        key: ShardKey,
    ) -> Option<Self> {
        let len = header_len(bytes).filter(|len| *len <= bytes.len().min(HEADER_LEN_MAX))?;
        let crc = u32::from_le_bytes(bytes.get(len - 4..len)?.try_into().ok()?);
        let bytes = &bytes[..len - 4];
        let ours = bytes.get(4..6)? == VERSION.to_le_bytes()
            && bytes.get(6..8)? == [APPEND, key.member]
            && bytes.get(16..24)? == incarnation.to_le_bytes()
            && bytes.get(40..48)? == key.volume.get().to_le_bytes();
        if !ours || header_crc(incarnation, offset, bytes) != crc {
            return None;
        }
        let bytes = bytes.get(..after(bytes, number(bytes, 76)?)?)?.to_vec();
        Some(Self { bytes })
    }

    /// Returns the memory used, in bytes.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the record's fragment at index `place`, if it belongs to the given blob and stripe.
    pub(crate) fn fragment(
        &self,
        place: u32,
        (blob, stripe): (BlobId, u32),
    ) -> Option<FragmentChecksums<'_>> {
        let named = self.bytes.get(56..72)? == blob.to_bytes()
            && number(&self.bytes, 72)?.checked_add(place)? == stripe
            && place < number(&self.bytes, 76)?;
        if !named {
            return None;
        }
        let at = after(&self.bytes, place)?;
        let len = number(&self.bytes, at)?;
        let sums = self
            .bytes
            .get(at + 4..)?
            .get(..4 * checksum_count(len as usize))?;
        Some(FragmentChecksums { len, sums })
    }
}

fn number(header: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*header.get(at..)?.first_chunk()?))
}

/// Returns the header offset just after the first `fragments` entries.
fn after(header: &[u8], fragments: u32) -> Option<usize> {
    (0..fragments).try_fold(FIXED_LEN, |at, _| {
        let len = number(header, at).filter(|len| *len as usize <= APPEND_BYTES_MAX)?;
        Some(at + 4 + 4 * checksum_count(len as usize))
    })
}

#[cfg(test)]
mod tests {
    use enfilade_placement::{Epoch, VolumeId};

    use super::*;
    use crate::api::append::FragmentHeader;
    use crate::engine::record::{Body, Record};

    const KEY: ShardKey = ShardKey {
        volume: VolumeId::new(7),
        member: 3,
    };

    fn header(offset: u64) -> (Vec<FragmentHeader>, Vec<u8>) {
        let fragment = |len: u32| FragmentHeader {
            len,
            checksums: (0..checksum_count(len as usize) as u32)
                .map(|n| n * 7 + len)
                .collect(),
        };
        let fragments: Vec<_> = [65_536, 128, 65_536, 4097, 0, 4096].map(fragment).into();
        let record = Record {
            sequence: 4,
            synced: offset,
            volume: KEY.volume,
            member: KEY.member,
            epoch: Epoch::new(2),
            padding: 0,
            body: Body::Append {
                blob: BlobId::new(9),
                first_stripe: 100,
                fragments: fragments.clone(),
                owner: None,
                marks: vec![BlobId::new(5)],
            },
        };
        (fragments, record.encode(11, offset))
    }

    #[test]
    fn every_fragment_is_found_as_the_record_has_it_and_no_other() {
        let (fragments, mut bytes) = header(8192);
        bytes.extend([7; 100]);
        let lookup = Lookup::new(&bytes, (11, 8192), KEY).unwrap();
        for (place, fragment) in (0..).zip(&fragments) {
            let found = lookup
                .fragment(place, (BlobId::new(9), 100 + place))
                .unwrap();
            let count = u32::try_from(fragment.checksums.len()).unwrap();
            assert_eq!(found.len, fragment.len);
            assert_eq!(
                found.checksums(0, count).as_ref(),
                Some(&fragment.checksums)
            );
            assert_eq!(found.checksums(count, count), Some(Vec::new()));
            assert_eq!(found.checksums(0, count + 1), None);
            assert_eq!(lookup.fragment(place, (BlobId::new(9), place)), None);
            assert_eq!(lookup.fragment(place, (BlobId::new(8), 100 + place)), None);
        }
        assert_eq!(lookup.fragment(6, (BlobId::new(9), 106)), None);
    }

    #[test]
    fn a_header_that_is_changed_cut_or_of_another_place_is_none() {
        let (_, bytes) = header(8192);
        assert!(Lookup::new(&bytes, (12, 8192), KEY).is_none());
        assert!(Lookup::new(&bytes, (11, 4096), KEY).is_none());
        let other = ShardKey { member: 4, ..KEY };
        assert!(Lookup::new(&bytes, (11, 8192), other).is_none());
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 0x10;
            assert!(Lookup::new(&changed, (11, 8192), KEY).is_none(), "{at}");
            assert!(Lookup::new(&bytes[..at], (11, 8192), KEY).is_none());
        }
    }
}
