//! Remaining redundancy of volumes, computed from the available drives and the ledger (PROTOCOLS
//! 22).

use std::collections::{BTreeMap, BTreeSet};

use enfilade_placement::{BlobId, DriveId, Topology, Volume, VolumeId};

use super::root::{LedgerQuery, LedgerRange, LedgerRow};
use super::{MetadataClient, Result};

/// Ledger rows per page.
const PAGE: u32 = 2000;

/// Returns all ledger rows of the given volumes, ordered by volume.
///
/// # Errors
/// When the root group is unavailable.
pub async fn rows_of(metadata: &dyn MetadataClient, volumes: &[&Volume]) -> Result<Vec<LedgerRow>> {
    let ids: BTreeSet<VolumeId> = volumes.iter().map(|volume| volume.id).collect();
    let members = volumes.iter().flat_map(|volume| volume.present());
    let drives: BTreeSet<DriveId> = members.map(|(_, drive)| drive).collect();
    let before = ids.first().and_then(|first| first.get().checked_sub(1));
    let mut after = before.map(|before| (VolumeId::new(before), u8::MAX));
    // A page goes on past these volumes, and after a restore every shard has a row.
    let shards: usize = volumes.iter().map(|volume| volume.members.len()).sum();
    let limit = u32::try_from(shards + 1).map_or(PAGE, |rows| rows.min(PAGE));
    let mut found = Vec::new();
    loop {
        let query = LedgerQuery {
            drives: drives.iter().copied().collect(),
            after,
            limit,
        };
        let rows = metadata.ledger_of(query).await?;
        let last = rows.last().map(|row| (row.volume, row.member));
        found.extend(rows.into_iter().filter(|row| ids.contains(&row.volume)));
        match last {
            Some((volume, _)) if ids.last().is_some_and(|end| volume <= *end) => after = last,
            _ => return Ok(found),
        }
    }
}

/// How many more fragments the volume's weakest stripe can lose; `None` if it is unreadable. `rows`
/// must be ordered by volume.
pub fn spare(topology: &Topology, volume: &Volume, rows: &[LedgerRow]) -> Option<usize> {
    let there = volume
        .present()
        .filter(|(_, drive)| topology.is_present(*drive));
    let mut there: BTreeSet<usize> = there.map(|(member, _)| member).collect();
    let mut blobs: BTreeMap<BlobId, Vec<_>> = BTreeMap::new();
    let rows = &rows[rows.partition_point(|row| row.volume < volume.id)..];
    for row in rows.iter().take_while(|row| row.volume == volume.id) {
        let member = usize::from(row.member);
        match row.what {
            LedgerRange::Whole => drop(there.remove(&member)),
            LedgerRange::Stripes { blob, first, last } => {
                blobs.entry(blob).or_default().push((member, first..=last));
            }
        }
    }
    // The maximum overlap occurs at the start of some run. Runs of one member are disjoint.
    let mut most = 0;
    for runs in blobs.values_mut() {
        runs.retain(|(member, _)| there.contains(member));
        for (_, run) in runs.iter() {
            let lacking = runs.iter().filter(|(_, other)| other.contains(run.start()));
            most = most.max(lacking.count());
        }
    }
    there.len().checked_sub(most + volume.profile.k())
}

#[cfg(test)]
mod tests {
    use enfilade_placement::{Epoch, Profile, VolumeState, sample};

    use super::*;

    #[test]
    fn faults_add_up_where_they_are_of_one_stripe_and_no_member_counts_twice() {
        let topology = sample::topology(&[&[6]]);
        let mut volume = Volume {
            id: VolumeId::new(2),
            profile: Profile::new(4, 2).unwrap(),
            members: topology.drives.keys().copied().map(Some).collect(),
            epoch: Epoch::FIRST,
            state: VolumeState::Sealed,
            bytes: 0,
            violation: false,
        };
        let row = |volume, member, what| LedgerRow {
            volume: VolumeId::new(volume),
            member,
            what,
        };
        let whole = |volume, member| row(volume, member, LedgerRange::Whole);
        let rot = |member, blob, run| row(2, member, LedgerRange::stripes(BlobId::new(blob), run));
        let left = |rows: &[LedgerRow]| spare(&topology, &volume, rows);
        assert_eq!(left(&[whole(1, 0), whole(3, 0)]), Some(2));
        let apart = [rot(0, 1, 0..=3), rot(1, 1, 4..=5), rot(2, 2, 0..=9)];
        assert_eq!(left(&apart), Some(1));
        assert_eq!(left(&[rot(0, 1, 0..=4), rot(1, 1, 4..=5)]), Some(0));
        assert_eq!(left(&[whole(2, 0), whole(2, 1), rot(2, 1, 0..=0)]), None);
        volume.members[0] = None;
        assert_eq!(spare(&topology, &volume, &[rot(0, 1, 0..=4)]), Some(1));
    }
}
