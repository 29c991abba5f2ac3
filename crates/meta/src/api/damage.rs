//! Remaining redundancy of volumes, computed from the available drives and the ledger (PROTOCOLS
//! 22).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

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
    let rows = of_volume(volume, rows);
    let mut there = present(topology, volume);
    for row in rows.iter().filter(|row| row.what == LedgerRange::Whole) {
        there.remove(&row.member);
    }
    let most = faults(&there, rows).into_values().max().unwrap_or(0);
    there.len().checked_sub(most + volume.profile.k())
}

/// The listed blobs that are known to have a stripe with too few fragments. `rows` must be ordered
/// by volume.
pub fn unreadable_blobs(
    topology: &Topology,
    volume: &Volume,
    rows: &[LedgerRow],
) -> BTreeSet<BlobId> {
    let there = present(topology, volume);
    let mut faults = faults(&there, of_volume(volume, rows));
    faults.retain(|_, most| there.len() < *most + volume.profile.k());
    faults.into_keys().collect()
}

/// Whether every blob of the volume that is readable in `before` is still known to be so in
/// `after`. `rows` must be ordered by volume.
pub fn keeps_readable_blobs(
    before: &Topology,
    after: &Topology,
    volume: &Volume,
    rows: &[LedgerRow],
) -> bool {
    let lost = unreadable_blobs(before, volume, rows);
    let mut others = of_volume(volume, rows).to_vec();
    others.retain(
        |row| !matches!(row.what, LedgerRange::Stripes { blob, .. } if lost.contains(&blob)),
    );
    spare(after, volume, &others).is_some()
}

fn of_volume<'a>(volume: &Volume, rows: &'a [LedgerRow]) -> &'a [LedgerRow] {
    let rows = &rows[rows.partition_point(|row| row.volume < volume.id)..];
    &rows[..rows.partition_point(|row| row.volume == volume.id)]
}

fn present(topology: &Topology, volume: &Volume) -> BTreeSet<u8> {
    let members = (0..=u8::MAX).zip(&volume.members);
    let there = members.filter(|(_, drive)| drive.is_some_and(|id| topology.is_present(id)));
    there.map(|(member, _)| member).collect()
}

/// For each listed blob, the most fragments of one stripe that the given members lack.
fn faults(members: &BTreeSet<u8>, rows: &[LedgerRow]) -> BTreeMap<BlobId, usize> {
    let mut blobs: BTreeMap<BlobId, Vec<_>> = BTreeMap::new();
    for row in rows.iter().filter(|row| members.contains(&row.member)) {
        if let LedgerRange::Stripes { blob, first, last } = row.what {
            blobs.entry(blob).or_default().push(first..=last);
        }
    }
    // The maximum overlap occurs at the start of some run. Runs of one member are disjoint.
    let most = |runs: &[RangeInclusive<u32>]| {
        let overlap = |stripe| runs.iter().filter(|run| run.contains(stripe)).count();
        runs.iter().map(|run| overlap(run.start())).max()
    };
    let counted = blobs
        .iter()
        .filter_map(|(blob, runs)| Some((*blob, most(runs)?)));
    counted.collect()
}

#[cfg(test)]
mod tests {
    use enfilade_placement::{DriveState, Epoch, Profile, VolumeState, sample};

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

        let mut after = topology.clone();
        after.drives.values_mut().next().unwrap().state = DriveState::Replaced;
        let keeps = |rows: &[LedgerRow]| keeps_readable_blobs(&topology, &after, &volume, rows);
        let lost = [rot(1, 1, 0..=0), rot(2, 1, 0..=0), rot(3, 1, 0..=0)];
        assert!(keeps(&lost));
        assert!(keeps(&[&lost[..], &[rot(4, 2, 0..=0)]].concat()));
        assert!(!keeps(&lost[1..]));
        assert!(!keeps(
            &[&lost[..], &[rot(4, 2, 0..=0), rot(5, 2, 0..=0)]].concat()
        ));
        assert!(!keeps(&[&lost[..], &[whole(2, 4), whole(2, 5)]].concat()));

        volume.members[0] = None;
        assert_eq!(spare(&topology, &volume, &[rot(0, 1, 0..=4)]), Some(1));
    }
}
