//! Read-only queries on the root state.

use std::collections::{BTreeMap, BTreeSet};

use enfilade_placement::{
    Chain, ChainId, DriveId, Enclosure, EnclosureId, IntentId, Topology, Volume, VolumeId,
};
use serde::de::DeserializeOwned;

use crate::api::command::GroupTime;
use crate::api::loading::{LoadedEntries, Loading, Offer};
use crate::api::moves::{Intent, Moves};
use crate::api::replicas::{ReplicaChange, Replicas};
use crate::api::restore::{FoundQuery, FoundShard};
use crate::api::root::{Bucket, LedgerQuery, LedgerRange, LedgerRow, Partition, RootView};
use crate::api::split::Split;
use crate::root::keys::{self, Kind};
use crate::root::state::{self, DriveRow, FoundShardRow, Head};
use crate::rows::{Rows, RowsError, Table};
use crate::typed;

/// The full view, without sealed and retired volumes. Its revision is 0 before bootstrap.
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn view(rows: &dyn Rows) -> Result<RootView, RowsError> {
    let Some(head) = state::head(rows)? else {
        return Ok(RootView::default());
    };
    let mut view = view_head(rows, head)?;
    view.topology = topology(rows)?;
    let volumes = volumes(rows, &live(rows)?)?.into_iter();
    view.volumes = volumes.map(|one| (one.id, one)).collect();
    let buckets = all::<Bucket>(rows, Kind::Bucket)?.into_iter();
    view.buckets = buckets.map(|one| (one.name.clone(), one)).collect();
    let partitions = all::<Partition>(rows, Kind::Partition)?.into_iter();
    view.partitions = partitions.map(|one| (one.id, one)).collect();
    view.moves.intents = all::<Intent>(rows, Kind::Intent)?;
    Ok(view)
}

/// The view without its large collections, as in [`crate::api::watch::RootChanges::head`].
pub(super) fn view_head(rows: &dyn Rows, head: Head) -> Result<RootView, RowsError> {
    Ok(RootView {
        revision: head.revision,
        cluster: head.cluster,
        incarnation: head.incarnation,
        level: head.level.get(),
        time: state::clock(rows)?.now,
        profile: Some(head.profile),
        volume_target: head.volume_target,
        open_volumes: head.open_volumes,
        topology: Topology {
            chains: chains(rows)?,
            ..Topology::default()
        },
        volumes: BTreeMap::new(),
        buckets: BTreeMap::new(),
        partitions: BTreeMap::new(),
        sealed_volumes: head.sealed_volumes,
        ledger_rows: head.ledger_rows,
        moves: moves(rows, &head)?,
        maintenance: times(rows, Kind::Maintenance)?,
        tuning: head.tuning,
        tight: head.tight,
        recovery: head.recovery,
        replicas: replicas(rows, head)?,
        outs: times(rows, Kind::Out)?,
        splits: all::<Split>(rows, Kind::Split)?
            .into_iter()
            .map(|one| (one.partition, one))
            .collect(),
    })
}

fn replicas(rows: &dyn Rows, head: Head) -> Result<Replicas, RowsError> {
    let changes = all::<ReplicaChange>(rows, Kind::Replicas)?;
    let span = keys::all(Kind::Leftover);
    let leftovers = typed::collect::<IntentId>(rows, Table::Root, &span, usize::MAX)?;
    let leftover = |(key, change): (Vec<u8>, _)| Some((keys::replica_of(&key)?, change));
    let placed = typed::keys(rows, Table::Root, &keys::all(Kind::Placed), usize::MAX)?;
    let (root, root_change) = head.root_replicas;
    Ok(Replicas {
        root,
        root_change,
        changes: changes.into_iter().map(|one| (one.group, one)).collect(),
        leftovers: leftovers.into_iter().filter_map(leftover).collect(),
        most: head.replicas_most,
        placed: placed
            .iter()
            .filter_map(|key| keys::replica_of(key))
            .collect(),
    })
}

/// Loads a per-enclosure timestamp.
fn times(rows: &dyn Rows, kind: Kind) -> Result<BTreeMap<EnclosureId, GroupTime>, RowsError> {
    let span = keys::all(kind);
    let found = typed::collect::<GroupTime>(rows, Table::Root, &span, usize::MAX)?;
    let entry = |(key, until): (Vec<u8>, _)| Some((keys::enclosure_of(&key)?, until));
    Ok(found.into_iter().filter_map(entry).collect())
}

fn moves(rows: &dyn Rows, head: &Head) -> Result<Moves, RowsError> {
    let drains = typed::keys(rows, Table::Root, &keys::all(Kind::Drain), usize::MAX)?;
    Ok(Moves {
        intents: Vec::new(),
        drains: drains.iter().filter_map(|key| keys::drained(key)).collect(),
        paused: head.moves_paused,
        rebuilt_bytes: head.rebuilt_bytes,
        moved_bytes: head.moved_bytes,
        plan: head.plan,
        rate: head.work.rate(),
        repair_rate: head.repair.rate(),
    })
}

fn chains(rows: &dyn Rows) -> Result<BTreeMap<ChainId, Chain>, RowsError> {
    let chains = all::<Chain>(rows, Kind::Chain)?;
    Ok(chains.into_iter().map(|chain| (chain.id, chain)).collect())
}

/// Chains, enclosures and drives.
pub(super) fn topology(rows: &dyn Rows) -> Result<Topology, RowsError> {
    let enclosures = all::<Enclosure>(rows, Kind::Enclosure)?;
    let drives = all::<DriveRow>(rows, Kind::Drive)?;
    Ok(Topology {
        chains: chains(rows)?,
        enclosures: enclosures.into_iter().map(|one| (one.id, one)).collect(),
        drives: drives
            .into_iter()
            .map(|row| (row.drive.id, row.drive))
            .collect(),
    })
}

/// The revision alone; 0 before bootstrap.
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn revision(rows: &dyn Rows) -> Result<u64, RowsError> {
    Ok(state::head(rows)?.map_or(0, |head| head.revision))
}

/// The group's time alone, for deadlines.
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn time(rows: &dyn Rows) -> Result<GroupTime, RowsError> {
    Ok(state::clock(rows)?.now)
}

/// Volumes by id, in any state, including [placeholders for retired ones](Volume::retired). Ids
/// that never existed are omitted.
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn volumes(rows: &dyn Rows, ids: &[VolumeId]) -> Result<Vec<Volume>, RowsError> {
    let Some(profile) = state::head(rows)?.map(|head| head.profile) else {
        return Ok(Vec::new());
    };
    let found = ids.iter().map(|id| state::volume(rows, profile, *id));
    let found: Vec<Option<Volume>> = found.collect::<Result<_, _>>()?;
    Ok(found.into_iter().flatten().collect())
}

/// A page of all volumes but retired ones, ordered by id, after `after`; at most `limit`.
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn all_volumes(
    rows: &dyn Rows,
    after: Option<VolumeId>,
    limit: usize,
) -> Result<Vec<Volume>, RowsError> {
    let span = after.map_or_else(|| keys::all(Kind::Volume), keys::volumes_after);
    let page = typed::collect(rows, Table::Root, &span, limit)?;
    Ok(page.into_iter().map(|(_, volume)| volume).collect())
}

/// The ledger's rows, at most `limit`.
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn ledger(rows: &dyn Rows, limit: usize) -> Result<Vec<LedgerRow>, RowsError> {
    let page = typed::collect(rows, Table::Root, &keys::all(Kind::Ledger), limit)?;
    Ok(page.into_iter().map(|(_, row)| row).collect())
}

/// The members that the ledger lists as a whole.
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn damaged(rows: &dyn Rows) -> Result<BTreeSet<(VolumeId, u8)>, RowsError> {
    let (span, mut found) = (keys::all(Kind::Ledger), BTreeSet::new());
    typed::scan(rows, Table::Root, &span, &mut |key, value| {
        let row: LedgerRow = typed::decode(Table::Root, key, value)?;
        if row.what == LedgerRange::Whole {
            found.insert((row.volume, row.member));
        }
        Ok(typed::go_on_while(true))
    })?;
    Ok(found)
}

/// As [`crate::api::MetadataClient::ledger_of`].
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn ledger_of(rows: &dyn Rows, query: &LedgerQuery) -> Result<Vec<LedgerRow>, RowsError> {
    let limit = usize::try_from(query.limit).unwrap_or(usize::MAX);
    let (all, end) = keys::all(Kind::Ledger);
    let first = match query.after {
        Some((volume, member)) => keys::ledger_of_shard(volume, member).1.unwrap_or(all),
        None => all,
    };
    let mut found: Vec<LedgerRow> = Vec::new();
    let mut last: Option<((VolumeId, u8), bool)> = None;
    typed::scan(rows, Table::Root, &(first, end), &mut |key, value| {
        let row: LedgerRow = typed::decode(Table::Root, key, value)?;
        let shard = (row.volume, row.member);
        let ours = match last {
            Some((seen, ours)) if seen == shard => ours,
            _ if found.len() >= limit => return Ok(typed::go_on_while(false)),
            _ => {
                let volume = typed::load::<Volume>(rows, Table::Root, &keys::volume(row.volume))?;
                let members = volume.map(|volume| volume.members).unwrap_or_default();
                let drive = members.get(usize::from(row.member)).copied().flatten();
                drive.is_some_and(|drive| query.drives.contains(&drive))
            }
        };
        last = Some((shard, ours));
        if ours {
            found.push(row);
        }
        Ok(typed::go_on_while(true))
    })?;
    Ok(found)
}

/// As [`crate::api::MetadataClient::found_shards`].
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn found_shards(
    rows: &dyn Rows,
    query: &FoundQuery,
    limit: usize,
) -> Result<Vec<(DriveId, FoundShard)>, RowsError> {
    let (first, end) = keys::all(Kind::Found);
    let first = match query.after {
        Some((volume, member, drive)) => [keys::found(volume, member, drive), vec![0]].concat(),
        None => first,
    };
    let page = typed::collect::<FoundShardRow>(rows, Table::Root, &(first, end), limit)?;
    let shard = |(key, FoundShardRow { epoch, bytes }): (Vec<u8>, FoundShardRow)| {
        let (volume, member, drive) = keys::found_parts(&key)?;
        let shard = FoundShard {
            volume,
            member,
            epoch,
            bytes,
        };
        Some((drive, shard))
    };
    Ok(page.into_iter().filter_map(shard).collect())
}

/// As [`crate::api::MetadataClient::loading`].
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn loading(rows: &dyn Rows) -> Result<Option<Loading>, RowsError> {
    typed::load(rows, Table::Root, &keys::single(Kind::Loading))
}

/// The states that a restore has chosen; none before it has.
pub(crate) fn loaded(rows: &dyn Rows) -> Result<LoadedEntries, RowsError> {
    if typed::is_empty(rows, Table::Root, &keys::all(Kind::Partition))? {
        return Ok(LoadedEntries::new());
    }
    let span = keys::all(Kind::Offer);
    let offers = typed::collect::<(EnclosureId, Offer)>(rows, Table::Root, &span, usize::MAX)?;
    let entries = offers
        .iter()
        .map(|(_, (_, one))| (one.partition, one.index));
    Ok(entries.collect())
}

/// The volumes that are open, suspended or sealing.
pub(super) fn live(rows: &dyn Rows) -> Result<Vec<VolumeId>, RowsError> {
    let keys = typed::keys(rows, Table::Root, &keys::all(Kind::Live), usize::MAX)?;
    Ok(keys.iter().filter_map(|key| keys::live_id(key)).collect())
}

fn all<T: DeserializeOwned>(rows: &dyn Rows, kind: Kind) -> Result<Vec<T>, RowsError> {
    let all = typed::collect(rows, Table::Root, &keys::all(kind), usize::MAX)?;
    Ok(all.into_iter().map(|(_, value)| value).collect())
}
