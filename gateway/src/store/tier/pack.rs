//! Packs: the chunks of small copies in one object, and their manifests in another. Both begin with
//! a table of their members; see docs/internals/tier-format.md.
//!
//! A pack is rewritten under its own name, and only ever loses deleted members. No record, and so
//! no metadata backup, depends on a member's offset.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use enfilade_remote::{Listed, RemoteError, TierStore};
use futures::TryStreamExt as _;

use super::format::{CHUNK_LEN, Component, CopyName, OBJECTS, crc64};
use crate::path::types::TierError;

/// Versions with fewer stored bytes are packed.
pub(crate) const PACKED_MAX: u64 = 256 << 10;

/// The most members of a pack.
pub(crate) const SLOTS: usize = 256;

/// The most bytes of the chunks in a pack.
pub(crate) const PACK_MAX: u64 = CHUNK_LEN;

/// The longest member: a manifest of the largest size.
const MEMBER_MAX: u64 = 4 << 20;

/// The longest object that is read whole. The manifests of a pack can exceed its data.
pub(crate) const OBJECT_MAX: usize = 64 << 20;

/// The first bytes of both objects: a signature and the format version.
const MAGIC: [u8; 8] = *b"ENFPACK\x01";

/// The signature, the time, a length and a CRC for each slot, and the table's own CRC.
pub(crate) const TABLE_LEN: usize = 8 + 8 + SLOTS * (4 + 8) + 8;

/// The pack and the slot of a copy that is a member.
pub(crate) fn member(name: &str) -> Option<(&str, u8)> {
    let (pack, slot) = name.split_at_checked(name.len().checked_sub(3)?)?;
    Some((pack.ends_with("-p").then_some(pack)?, slot.parse().ok()?))
}

/// The name of the copy in a slot.
pub(crate) fn member_name(pack: &str, slot: u8) -> String {
    format!("{pack}{slot:03}")
}

/// The fields of a pack's name, as those of its first member; `None` if it is no such name.
pub(crate) fn parse(pack: &str) -> Option<CopyName> {
    CopyName::parse(&member_name(pack, 0)).filter(|name| name.slot.is_some())
}

/// The folder of a pack's objects, without a trailing slash.
pub(crate) fn folder(pack: &str) -> String {
    format!("{OBJECTS}{}/{pack}", pack.get(..2).unwrap_or("00"))
}

/// The name of the tombstone that some members share, from level 4.
pub(crate) fn shared_tombstone(pack: &str, slots: Slots) -> String {
    format!("{}/{}.deleted", folder(pack), hex::encode(slots.0))
}

/// The members whose tombstone an object in a pack's folder is.
pub(crate) fn released_by(object: &str) -> Slots {
    let file = object.rsplit('/').next().unwrap_or_default();
    match file.strip_suffix(".deleted").unwrap_or_default() {
        slot if slot.len() == 3 => slot.parse().into_iter().collect(),
        bitmap => Slots::parse(bitmap),
    }
}

/// The objects in the folder of a pack.
pub(crate) struct Folder {
    pub(crate) objects: BTreeMap<String, Listed>,
    /// The members that have a tombstone. Only a listing shows a shared one.
    pub(crate) released: Slots,
}

impl Folder {
    pub(crate) async fn list(store: &TierStore, pack: &str) -> Result<Self, RemoteError> {
        let listing = store.list(&folder(pack), None);
        let named = listing.map_ok(|listed| (listed.name.clone(), listed));
        let objects: BTreeMap<_, _> = named.try_collect().await?;
        let released = objects.keys().flat_map(|name| released_by(name).iter());
        let released = released.collect();
        Ok(Self { objects, released })
    }

    /// Whether the member `name` has a manifest that replaces the one in the index.
    pub(crate) fn has_manifest(&self, name: &str) -> bool {
        self.objects.contains_key(&Component::Manifest.object(name))
    }
}

/// One of the two objects of a pack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    /// The chunks, in the tier's storage class.
    Data,
    /// The manifests as they were when the pack was written. It stays online.
    Index,
}

/// The members of one object of a pack.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Table {
    /// The Unix time at which the object was written, by the writer's clock.
    pub(crate) written_ms: u64,
    /// The place and the CRC of each member.
    pub(crate) slots: BTreeMap<u8, (Range<u64>, u64)>,
}

impl Table {
    /// The members in the whole `object`, unverified, each with its CRC. `None` if it is cut short.
    pub(crate) fn members(&self, object: &Bytes) -> Option<Members> {
        let member = |(slot, (range, crc)): (&u8, &(Range<u64>, u64))| {
            let range = usize::try_from(range.start).ok()?..usize::try_from(range.end).ok()?;
            Some((*slot, (object.slice_ref(object.get(range)?), *crc)))
        };
        self.slots.iter().map(member).collect()
    }
}

/// The bytes and the CRC of each member, by slot.
pub(crate) type Members = BTreeMap<u8, (Bytes, u64)>;

/// A set of slots. The highest bit of its first byte is slot 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Slots(pub(crate) [u8; SLOTS / 8]);

impl Slots {
    /// Reads 64 hexadecimal digits. Any other text is the empty set.
    pub(crate) fn parse(text: &str) -> Self {
        let mut slots = Self::default();
        hex::decode_to_slice(text, &mut slots.0).map_or(Self::default(), |()| slots)
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = u8> {
        (0..=u8::MAX).filter(move |slot| self.contains(*slot))
    }

    pub(crate) const fn contains(self, slot: u8) -> bool {
        self.0[slot as usize / 8] & 0x80 >> (slot % 8) != 0
    }

    pub(crate) fn is_empty(self) -> bool {
        self == Self::default()
    }

    /// Returns whether the set had the slot.
    pub(crate) const fn remove(&mut self, slot: u8) -> bool {
        let had = self.contains(slot);
        self.0[slot as usize / 8] &= !(0x80 >> (slot % 8));
        had
    }
}

impl FromIterator<u8> for Slots {
    fn from_iter<I: IntoIterator<Item = u8>>(slots: I) -> Self {
        let mut set = Self::default();
        for slot in slots {
            set.0[usize::from(slot / 8)] |= 0x80 >> (slot % 8);
        }
        set
    }
}

impl Part {
    const fn name(self) -> &'static str {
        match self {
            Self::Data => "data",
            Self::Index => "index",
        }
    }

    pub(crate) fn object(self, pack: &str) -> String {
        format!("{}/{}", folder(pack), self.name())
    }

    /// The object that holds the members while [`Self::object`] is being replaced.
    pub(crate) fn spare(self, pack: &str) -> String {
        format!("{}.spare", self.object(pack))
    }

    /// Builds the object from members that are not empty, each with its CRC.
    pub(crate) fn encode(self, pack: &str, now_ms: u64, members: &Members) -> Bytes {
        let len: usize = members.values().map(|(bytes, _)| bytes.len()).sum();
        let mut object = BytesMut::with_capacity(TABLE_LEN + len);
        object.put_slice(&MAGIC);
        object.put_u64(now_ms);
        for slot in 0..=u8::MAX {
            let (len, crc) = members.get(&slot).map_or((0, 0), |it| (it.0.len(), it.1));
            object.put_u32(u32::try_from(len).expect("a member has at most 4 MiB"));
            object.put_u64(crc);
        }
        object.put_u64(crc64(&[pack.as_bytes(), self.name().as_bytes(), &object]));
        members
            .values()
            .for_each(|(bytes, _)| object.put_slice(bytes));
        object.freeze()
    }

    /// Decodes the table with which `bytes` begin.
    pub(crate) fn decode(self, pack: &str, bytes: &[u8]) -> Option<Table> {
        let (covered, crc) = bytes.get(..TABLE_LEN)?.split_last_chunk::<8>()?;
        let wanted = crc64(&[pack.as_bytes(), self.name().as_bytes(), covered]);
        let mut rest = covered.strip_prefix(&MAGIC)?;
        let (written_ms, mut slots, mut end) = (rest.get_u64(), BTreeMap::new(), TABLE_LEN as u64);
        for slot in 0..=u8::MAX {
            let (len, crc) = (u64::from(rest.get_u32()), rest.get_u64());
            if len > MEMBER_MAX {
                return None;
            }
            slots.extend((len > 0).then_some((slot, (end..end + len, crc))));
            end += len;
        }
        (wanted == u64::from_be_bytes(*crc)).then_some(Table { written_ms, slots })
    }

    pub(crate) fn lacks(self, pack: &str, slot: u8) -> TierError {
        TierError::Damaged(format!("{} has no member {slot}", self.object(pack)))
    }

    /// Reads the table; `None` if the object is missing.
    ///
    /// # Errors
    /// `Damaged` if it is invalid.
    pub(crate) async fn table(
        self,
        store: &TierStore,
        pack: &str,
    ) -> Result<Option<Table>, TierError> {
        match self.table_in(store, pack, &self.object(pack)).await {
            first @ (Ok(None) | Err(TierError::Damaged(_))) => {
                let spare = self.table_in(store, pack, &self.spare(pack)).await?;
                spare.map_or(first, |table| Ok(Some(table)))
            }
            result => result,
        }
    }

    async fn table_in(
        self,
        store: &TierStore,
        pack: &str,
        object: &str,
    ) -> Result<Option<Table>, TierError> {
        let Some(bytes) = download(store, object, 0..TABLE_LEN as u64).await? else {
            return Ok(None);
        };
        let invalid = || TierError::Damaged(format!("{object} has no valid table"));
        self.decode(pack, &bytes).map(Some).ok_or_else(invalid)
    }

    /// Reads and verifies a member.
    ///
    /// # Errors
    /// `Damaged` if it is missing or wrong, or if the pack was rewritten between the two requests.
    pub(crate) async fn read(
        self,
        store: &TierStore,
        pack: &str,
        slot: u8,
    ) -> Result<Bytes, TierError> {
        match self.read_in(store, pack, &self.object(pack), slot).await {
            Err(first @ TierError::Damaged(_)) => {
                match self.read_in(store, pack, &self.spare(pack), slot).await {
                    Err(TierError::Damaged(_)) => Err(first),
                    result => result,
                }
            }
            result => result,
        }
    }

    async fn read_in(
        self,
        store: &TierStore,
        pack: &str,
        object: &str,
        slot: u8,
    ) -> Result<Bytes, TierError> {
        let missing = || TierError::Damaged(format!("{object} is missing"));
        let table = self.table_in(store, pack, object).await?;
        let place = table.ok_or_else(missing)?.slots.remove(&slot);
        let (range, crc) = place.ok_or_else(|| self.lacks(pack, slot))?;
        let bytes = download(store, object, range).await?.ok_or_else(missing)?;
        match crc64(&[&bytes]) == crc {
            true => Ok(bytes),
            false => Err(TierError::Damaged(format!(
                "member {slot} of {object} does not match its checksum"
            ))),
        }
    }
}

/// Reads a range; `None` if the object is missing.
pub(super) async fn download(
    store: &TierStore,
    object: &str,
    range: Range<u64>,
) -> Result<Option<Bytes>, TierError> {
    let mut attempts = 0..3;
    loop {
        let body = match store.get(object, Some(range.clone())).await {
            Err(RemoteError::NotFound(_)) => return Ok(None),
            Err(RemoteError::Changed(_)) => {
                return Err(TierError::Damaged(format!("{object} is truncated")));
            }
            body => body?,
        };
        // The store has retried only a request that got no response.
        match body.try_collect::<Vec<_>>().await {
            Ok(pieces) => return Ok(Some(pieces.concat().into())),
            Err(error) if attempts.next().is_none() => return Err(error.into()),
            Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PACK: &str = "ab000000000000000000000000000001-00000000000000000000000000000002-3-2a-p";

    #[test]
    fn a_member_s_name_gives_its_pack_and_no_other_name_does() {
        let name = member_name(PACK, 7);
        assert_eq!(member(&name), Some((PACK, 7)));
        assert_eq!(CopyName::parse(&name).unwrap().to_string(), name);
        for suffix in ["", "7", "256", "+07", "0007"] {
            assert_eq!(CopyName::parse(&format!("{PACK}{suffix}")), None);
        }
        assert!(parse(PACK).is_some() && parse(PACK.trim_end_matches('p')).is_none());
    }

    #[test]
    fn the_name_of_a_tombstone_gives_its_members() {
        let slots = Slots::from_iter([0, 9, 255]);
        let shared = shared_tombstone(PACK, slots);
        let golden = include_str!("../../../golden/level4-tombstone.txt");
        assert_eq!(shared, golden.trim_end());
        assert_eq!(released_by(&shared), slots);
        let own = Component::Tombstone.object(&member_name(PACK, 7));
        assert_eq!(released_by(&own), Slots::from_iter([7]));
        let spoilt = shared.replace("01.deleted", "0g.deleted");
        for other in ["007.json", "256.deleted", "ff.deleted", "data", &spoilt] {
            assert!(released_by(other).is_empty(), "{other}");
        }
    }

    #[test]
    fn the_format_is_pinned_and_every_change_to_a_table_is_noticed() {
        let entry = |slot, text: &'static str| (slot, (text.into(), crc64(&[text.as_bytes()])));
        let object = Part::Data.encode(PACK, 9, &[entry(0, "ab"), entry(255, "c")].into());
        let golden = include_str!("../../../golden/level3-pack.txt");
        let ends = [&object[..28], &object[TABLE_LEN - 20..]].map(hex::encode);
        assert_eq!(format!("{}\n{}\n", ends[0], ends[1]), golden);
        let table = Part::Data.decode(PACK, &object).unwrap();
        let start = TABLE_LEN as u64;
        let places = Vec::from_iter(table.slots.iter().map(|(slot, it)| (*slot, it.0.clone())));
        assert_eq!(places, [(0, start..start + 2), (255, start + 2..start + 3)]);
        assert_eq!(Part::Index.decode(PACK, &object), None);
        assert_eq!(Part::Data.decode(&PACK[1..], &object), None);
        for at in 0..TABLE_LEN {
            let mut changed = object.to_vec();
            changed[at] ^= 1;
            assert_eq!(Part::Data.decode(PACK, &changed), None, "{at}");
            assert_eq!(Part::Data.decode(PACK, &object[..at]), None, "{at}");
        }
    }
}
