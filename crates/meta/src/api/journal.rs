//! The move journal: where jobs have moved the bytes of versions, recorded outside the metadata so
//! that a restore finds them (PROTOCOLS 9).
//!
//! Apply queues each new [`Location`] in [`Queue::Moves`]. The [`holders`] write the entries to
//! their drives and acknowledge them, and nothing that a move released is freed before that.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use enfilade_placement::{
    Drive, DriveId, DriveState, EnclosureState, Incarnation, PartitionId, Stamp, VolumeId,
};
use serde::{Deserialize, Serialize};

use super::Result;
use super::encoding::bytes_field;
use super::extension::StoredClass;
use super::key::ObjectKey;
use super::moves::Subject;
use super::record::{Blob, ObjectRecord, Place};
use super::residency::{CopyState, RemoteCopy, RemoteId, Restore};
use super::root::RootView;
use super::work::{Queue, WorkClient, WorkStatus};
use crate::env::Clock;

/// The pause between two looks at a queue whose entries are awaited.
const POLL: Duration = Duration::from_millis(200);

/// A local blob of a [`Location`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalBlob {
    /// The blob.
    pub blob: Blob,
    /// The data itself if the blob is inline; otherwise empty.
    #[serde(with = "bytes_field")]
    pub inline: Bytes,
}

/// All places of a version's bytes at one revision. It does not depend on earlier entries, so only
/// the newest one of a version matters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Location {
    /// The key.
    pub at: ObjectKey,
    /// The version.
    pub stamp: Stamp,
    /// Its ETag. Two incarnations that began with one backup give out the same stamps.
    pub etag: String,
    /// The cluster's incarnation and the version's revision. The greater one is newer.
    pub order: (Incarnation, u64),
    /// Its local blobs; `None` if the cluster does not hold its bytes.
    pub local: Option<Vec<LocalBlob>>,
    /// As [`super::extension::Extensions::class`].
    pub class: Option<StoredClass>,
    /// Its remote copies, without the pending ones.
    pub copies: Vec<RemoteCopy>,
    /// As [`super::residency::Residency::class`].
    pub tier: Option<RemoteId>,
    /// The end of a temporary restore, in milliseconds of Unix time.
    pub restored_until_ms: Option<u64>,
}

fn readable_copies(record: &ObjectRecord) -> impl Iterator<Item = &RemoteCopy> {
    let copies = record.residency().copies.iter();
    copies.filter(|copy| copy.state != CopyState::Pending)
}

impl Location {
    /// The location of a version whose local blobs are `blobs`.
    pub fn new(
        at: ObjectKey,
        incarnation: Incarnation,
        record: &ObjectRecord,
        blobs: Vec<LocalBlob>,
    ) -> Self {
        let residency = record.residency();
        Self {
            at,
            stamp: record.stamp,
            etag: record.etag.clone(),
            order: (incarnation, record.revision()),
            local: record.is_local().then_some(blobs),
            class: record.extensions().class().cloned(),
            copies: readable_copies(record).cloned().collect(),
            tier: residency.class,
            restored_until_ms: match residency.restore {
                Some(Restore::Until(end)) => Some(end),
                _ => None,
            },
        }
    }

    /// Whether two records of a version have their bytes in different places.
    pub(crate) fn differs(old: &ObjectRecord, new: &ObjectRecord) -> bool {
        old.content.stored() != new.content.stored()
            || old.content_stamp() != new.content_stamp()
            || old.residency().class != new.residency().class
            || !readable_copies(old).eq(readable_copies(new))
    }

    /// Whether the version's bytes may be in a place that an earlier record of it does not name.
    pub fn has_moved(record: &ObjectRecord) -> bool {
        record.residency().generation.is_some()
            || readable_copies(record).any(|copy| copy.state.is_confirmed())
    }

    /// The volumes of its blobs, possibly with repetitions.
    pub fn volumes(&self) -> Vec<VolumeId> {
        let mut volumes = Vec::new();
        for local in self.local.iter().flatten() {
            if let Place::Striped { extents, .. } = &local.blob.place {
                volumes.extend(extents.iter().map(|extent| extent.volume));
            }
        }
        volumes
    }
}

/// A command of the move journal to a partition. Each is idempotent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JournalOp {
    /// A drive has synced the entries of [`Queue::Moves`] up to a sequence number. Entries that all
    /// holders have are removed. The partition queues moves from its first acknowledgement on.
    Acknowledge {
        /// The cluster's incarnation.
        incarnation: Incarnation,
        /// The drive.
        drive: DriveId,
        /// The last sequence number; 0 for none.
        through: u64,
        /// The drives that must have an entry. Empty if too few are in service, which removes none.
        holders: Vec<DriveId>,
    },
    /// After a restore, gives each version the location unless it has a newer one. Versions that
    /// the partition does not have are ignored.
    Replay(Vec<Location>),
}

/// The number of copies that the journal needs: m+1, where m is the largest of any storage class.
pub fn copies_needed(view: &RootView) -> usize {
    let drives = view.topology.drives.values();
    let drives = drives.filter(|drive| drive.state != DriveState::Replaced);
    drives.count().min(view.largest_parity() + 1)
}

/// The drives that keep the journal: up to [`copies_needed`] of those in service, spread over the
/// enclosures and chains. Fill does not count, because each change costs a scan of the records.
pub fn holders(view: &RootView) -> Vec<DriveId> {
    let is_drained = |drive: &Drive| {
        let drains = &view.moves.drains;
        drains.contains(&Subject::Drive(drive.id))
            || drains.contains(&Subject::Enclosure(drive.enclosure))
    };
    let mut candidates = BTreeSet::new();
    for drive in view.topology.drives.values() {
        let enclosure = view.topology.enclosures.get(&drive.enclosure);
        if let Some(enclosure) = enclosure
            && matches!(
                enclosure.state,
                EnclosureState::Up | EnclosureState::Suspect
            )
            && drive.state.is_served()
        {
            candidates.insert((is_drained(drive), enclosure.id, drive.id, enclosure.chain));
        }
    }
    let (mut per_enclosure, mut per_chain) = (BTreeMap::new(), BTreeMap::new());
    let mut ranked = Vec::new();
    for (drained, enclosure, drive, chain) in candidates {
        let in_enclosure: &mut usize = per_enclosure.entry(enclosure).or_default();
        let in_chain: &mut usize = per_chain.entry((chain, *in_enclosure)).or_default();
        ranked.push((drained, *in_enclosure, *in_chain, enclosure, drive));
        *in_enclosure += 1;
        *in_chain += 1;
    }
    ranked.sort_unstable();
    ranked.truncate(copies_needed(view));
    ranked.into_iter().map(|(.., drive)| drive).collect()
}

/// Waits until the journal has every move that was committed before the call, in one partition or
/// in all. Whatever frees data without going through a partition's queues must call this first.
///
/// # Errors
/// When the metadata service is unavailable.
pub async fn await_recorded(
    work: &dyn WorkClient,
    clock: &dyn Clock,
    partition: Option<PartitionId>,
) -> Result<()> {
    let partitions = match partition {
        Some(partition) => vec![work.partition_status(partition).await?],
        None => work.status().await?,
    };
    let oldest = |status: &WorkStatus| Some(status.queue(Queue::Moves)?.head?.1);
    for mut status in partitions {
        let began = status.now;
        while oldest(&status).is_some_and(|since| since <= began) {
            clock.sleep(POLL).await;
            status = work.partition_status(status.partition).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use enfilade_placement::{ChainId, Enclosure, EnclosureId, Generation};

    use super::*;

    /// A 4+2 cluster whose enclosures are in the given chains. Drive `10 * e + n` is in enclosure
    /// `e`.
    fn cluster(chains: &[u32], drives: u32) -> RootView {
        let mut view = RootView {
            profile: Some("4+2".parse().unwrap()),
            ..RootView::default()
        };
        for (number, chain) in (1u32..).zip(chains) {
            let id = EnclosureId::new(number);
            let enclosure = Enclosure {
                id,
                chain: ChainId::new(*chain),
                position: number,
                state: EnclosureState::Up,
                shard_address: String::new(),
                meta_address: String::new(),
                admin_address: String::new(),
            };
            view.topology.enclosures.insert(id, enclosure);
            for slot in 0..drives {
                let drive = Drive {
                    id: DriveId::new((10 * number + slot).into()),
                    enclosure: id,
                    slot,
                    capacity: 1,
                    state: DriveState::Full,
                    generation: Generation::default(),
                };
                view.topology.drives.insert(drive.id, drive);
            }
        }
        view
    }

    fn chosen(view: &RootView) -> Vec<u128> {
        holders(view).into_iter().map(DriveId::get).collect()
    }

    #[test]
    fn m_plus_one_drives_in_service_hold_the_journal_however_full_they_are() {
        assert_eq!(chosen(&cluster(&[1], 6)), [10, 11, 12]);
        assert_eq!(chosen(&cluster(&[1, 1], 3)), [10, 20, 11]);
        let mut view = cluster(&[1, 1, 1, 2], 2);
        assert_eq!(chosen(&view), [10, 40, 20]);
        let drives = &mut view.topology.drives;
        drives.get_mut(&DriveId::new(10)).unwrap().state = DriveState::Gone;
        let drained = Subject::Enclosure(EnclosureId::new(2));
        view.moves.drains.insert(drained);
        assert_eq!(chosen(&view), [11, 40, 30]);
        for enclosure in view.topology.enclosures.values_mut().skip(1) {
            enclosure.state = EnclosureState::Down;
        }
        assert_eq!((chosen(&view), copies_needed(&view)), (vec![11], 3));
    }
}
