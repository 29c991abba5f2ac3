//! Recovery after a restore (PROTOCOLS 9): nodes report their shards, an operator ends the
//! recovery, and finally the recovery rows are deleted.

use std::collections::{BTreeMap, BTreeSet};

use enfilade_placement::{DriveId, DriveState, Epoch, Volume, VolumeId, VolumeState};

use super::flip_member::violated;
use super::ledger::{self, Shard};
use crate::api::command::GroupTime;
use crate::api::document::Scope;
use crate::api::level::Level;
use crate::api::restore::{KEPT_MS, Recovery, ShardReport};
use crate::api::root::{LedgerRange, LedgerRow, RootCommand, RootRefusal, RootReply};
use crate::root::keys::{self, Kind};
use crate::root::restored::EPOCHS;
use crate::root::state::{self, ApplyError, DriveRow, FoundShardRow, State};
use crate::rows::{RowsError, Table};
use crate::typed;

/// Maximum number of rows that one command deletes.
const FORGOTTEN_MAX: usize = 5_000;

/// Refuses commands that could change or erase data during recovery. This is an allowlist, so
/// commands added in the future are refused by default.
pub(super) fn admit(state: &State<'_, '_>, command: &RootCommand) -> Result<(), ApplyError> {
    let Some(recovery) = state.head.recovery else {
        return Ok(());
    };
    // The volume may hold data newer than the backup.
    if matches!(command, RootCommand::VolumeEmptied { .. }) {
        return Err(RootRefusal::Recovering.into());
    }
    // A restore brings back revoked credentials, so they must be revocable at once.
    if let RootCommand::EditDocuments { edits, .. } = command
        && edits.iter().all(|edit| edit.key.scope == Scope::Cluster)
    {
        return Ok(());
    }
    let goes_on = matches!(
        command,
        RootCommand::JoinEnclosure { .. }
            | RootCommand::SetEnclosure { .. }
            | RootCommand::JudgeEnclosure { .. }
            | RootCommand::Maintain { .. }
            | RootCommand::EndMaintenance { .. }
            | RootCommand::AttachDrive { .. }
            | RootCommand::SetDrive { .. }
            | RootCommand::BeginReplicas { .. }
            | RootCommand::EndReplicas { .. }
            | RootCommand::ReplicaCleared { .. }
            | RootCommand::SetReplicas { .. }
            | RootCommand::ReportFaults(_)
            | RootCommand::NoteRoom { .. }
            | RootCommand::PauseMoves(_)
            | RootCommand::Tune(_)
            | RootCommand::ReportShards(_)
            | RootCommand::AdoptVolumes(_)
            | RootCommand::OfferPartitions { .. }
            | RootCommand::SkipBucketIds(_)
            | RootCommand::EndRecovery { .. }
            | RootCommand::ForgetRecovery
            | RootCommand::ReachFloor
    );
    match recovery.kept_until.is_some() || goes_on {
        true => Ok(()),
        false => Err(RootRefusal::Recovering.into()),
    }
}

/// The recovery state; refused unless the cluster is in the read-only phase.
pub(super) fn recovering(state: &State<'_, '_>) -> Result<Recovery, ApplyError> {
    let recovery = state.head.recovery.filter(|one| one.kept_until.is_none());
    let text = "the cluster does not recover from a restore".to_owned();
    recovery.ok_or_else(|| RootRefusal::Unfit(text).into())
}

/// Discounts a drive's complete report after a reattach; it must report again.
pub(super) fn untell(state: &mut State<'_, '_>) {
    let less = |one: Recovery| Recovery {
        told: one.told.saturating_sub(1),
        ..one
    };
    state.set_recovery(state.head.recovery.map(less));
}

/// Records a drive's shards and recomputes the members of their volumes.
///
/// Every shard is then in doubt, as on a returned drive: blobs that the backup references may have
/// been deleted and dropped since.
pub(super) fn report(
    state: &mut State<'_, '_>,
    report: &ShardReport,
) -> Result<RootReply, ApplyError> {
    let recovery = recovering(state)?;
    let mut row = state.drive(report.drive)?;
    if row.drive.generation != report.generation {
        let refusal = RootRefusal::StaleGeneration {
            drive: report.drive,
            attached: row.drive.generation,
            offered: report.generation,
        };
        return Err(refusal.into());
    }
    let (mut volumes, mut doubts) = (BTreeSet::new(), Vec::new());
    for shard in &report.shards {
        let (epoch, bytes) = (shard.epoch, shard.bytes);
        let key = keys::found(shard.volume, shard.member, report.drive);
        state.set(key, &FoundShardRow { epoch, bytes })?;
        state.pass_over_volume(shard.volume)?;
        volumes.insert(shard.volume);
        doubts.push(LedgerRow {
            volume: shard.volume,
            member: shard.member,
            what: LedgerRange::Whole,
        });
    }
    for volume in volumes {
        adopt(state, volume)?;
    }
    ledger::change(state, &doubts, Shard::add)?;
    if report.complete && !row.told {
        row.told = true;
        state.set(keys::drive(report.drive), &row)?;
        let told = recovery.told.saturating_add(1);
        state.set_recovery(Some(Recovery { told, ..recovery }));
    }
    Ok(RootReply::Done)
}

/// Notes volumes that are newer than the backup, with their members as the journal knew them. Each
/// enters the volume table with its first reported shard, and none does if it was retired since.
pub(super) fn adopt_volumes(
    state: &mut State<'_, '_>,
    volumes: &[Volume],
) -> Result<RootReply, ApplyError> {
    recovering(state)?;
    state.set_level(state.head.level.max(Level::THIRD));
    for volume in volumes {
        if state::volume(state.rows(), volume.profile, volume.id)?.is_none() {
            let sealed = Volume {
                epoch: Epoch::new(EPOCHS),
                state: VolumeState::Sealed,
                ..volume.clone()
            };
            state.set(keys::restored(volume.id), &sealed)?;
            state.pass_over_volume(volume.id)?;
            adopt(state, volume.id)?;
        }
    }
    Ok(RootReply::Done)
}

/// Assigns a volume's members to drives from the reports so far. The final result is independent of
/// the report order.
fn adopt(state: &mut State<'_, '_>, id: VolumeId) -> Result<(), ApplyError> {
    let before = state.load::<Volume>(&keys::restored(id))?;
    let volume = state.load::<Volume>(&keys::volume(id))?;
    let volume = volume.or_else(|| before.clone());
    // Any other volume is newer than the backup and not in the journal, so no record references it.
    let Some(volume) = volume.filter(|volume| volume.state != VolumeState::Retired) else {
        return Ok(());
    };
    let before = match before {
        Some(before) => before,
        None => {
            state.set(keys::restored(id), &volume)?;
            volume.clone()
        }
    };
    let span = keys::found_of_volume(id);
    let found = typed::collect::<FoundShardRow>(state.rows(), Table::Root, &span, usize::MAX)?;
    let held: Vec<(u8, DriveId, FoundShardRow)> = found
        .into_iter()
        .filter_map(|(key, found)| {
            let (_, member, drive) = keys::found_parts(&key)?;
            Some((member, drive, found))
        })
        .collect();
    let mut members = choose(&before, &held);
    // Only the journal's volumes have this epoch. They may name drives that the backup lacks.
    let is_of_journal = before.epoch.get() == EPOCHS;
    if is_of_journal {
        if held.is_empty() {
            return Ok(());
        }
        for member in &mut members {
            if let Some(drive) = *member
                && state.load::<DriveRow>(&keys::drive(drive))?.is_none()
            {
                *member = None;
            }
        }
    }
    let seen = held.iter().map(|(.., found)| found.epoch.get()).max();
    let seen = Epoch::new(seen.unwrap_or_default().saturating_add(1));
    let mut new = volume.clone();
    if new.members != members {
        // Invalidates readers that use the old members.
        new.epoch = new.epoch.next();
        new.members = members;
        new.violation = violated(state, &new)?;
    }
    new.epoch = new.epoch.max(seen);
    if is_of_journal {
        return enter(state, new, &held);
    }
    if new != volume {
        state.set_volume(&new)?;
    }
    Ok(())
}

/// Stores a volume of the journal. Its members may have changed since the entry, so those without
/// a report are in doubt too.
fn enter(
    state: &mut State<'_, '_>,
    mut volume: Volume,
    held: &[(u8, DriveId, FoundShardRow)],
) -> Result<(), ApplyError> {
    let fullest = held.iter().map(|(.., found)| found.bytes).max();
    volume.bytes = fullest.unwrap_or_default();
    state.set_volume(&volume)?;
    let present = (0u8..).zip(&volume.members).filter(|(_, at)| at.is_some());
    let doubt = |(member, _)| LedgerRow {
        volume: volume.id,
        member,
        what: LedgerRange::Whole,
    };
    let doubts: Vec<LedgerRow> = present.map(doubt).collect();
    Ok(ledger::change(state, &doubts, Shard::add)?)
}

/// Picks, for each member, the drive that holds most of its shard. A partly built copy thus does
/// not displace its source, even with a higher epoch.
///
/// A shard older than the volume in the backup was already orphaned and is ignored, unless the
/// backup lists its drive. An unreported member stays on its drive from the backup.
fn choose(before: &Volume, held: &[(u8, DriveId, FoundShardRow)]) -> Vec<Option<DriveId>> {
    let epoch = Epoch::new(before.epoch.get().saturating_sub(EPOCHS));
    let mut best: BTreeMap<usize, (u64, bool, Epoch, DriveId)> = BTreeMap::new();
    for (member, drive, found) in held {
        let member = usize::from(*member);
        let Some(named) = before.members.get(member).map(|one| *one == Some(*drive)) else {
            continue;
        };
        if named || found.epoch >= epoch {
            let one = (found.bytes, named, found.epoch, *drive);
            let most = best.entry(member).or_insert(one);
            *most = one.max(*most);
        }
    }
    // No drive may hold two members. Assignments that match the backup take precedence.
    let mut members = vec![None; before.members.len()];
    let mut taken = BTreeSet::new();
    for named in [true, false] {
        for (member, (_, of_backup, _, drive)) in &best {
            if *of_backup == named && taken.insert(*drive) {
                members[*member] = Some(*drive);
            }
        }
    }
    for (member, drive) in before.present() {
        if members[member].is_none() && taken.insert(drive) {
            members[member] = Some(drive);
        }
    }
    members
}

/// Makes the cluster writable again. Present drives must have reported their shards; absent ones
/// can be skipped, and are reconciled when they return.
pub(super) fn end(state: &mut State<'_, '_>, without: &[DriveId]) -> Result<RootReply, ApplyError> {
    let ended = state
        .head
        .recovery
        .is_some_and(|one| one.kept_until.is_some());
    if ended {
        return Ok(RootReply::Done);
    }
    let recovery = recovering(state)?;
    if typed::is_empty(state.rows(), Table::Root, &keys::all(Kind::Partition))? {
        let text = "no partition has been loaded yet: see `enfilade meta restore status`";
        return Err(RootRefusal::Unfit(text.to_owned()).into());
    }
    state.unset(keys::single(Kind::Loading))?;
    let rows = typed::collect::<DriveRow>(
        state.rows(),
        Table::Root,
        &keys::all(Kind::Drive),
        usize::MAX,
    )?;
    let life = state.head.incarnation;
    let waits = |row: &&DriveRow| {
        let given_up = row.given_up && row.drive.state != DriveState::Returned;
        let served = row.life == life && row.drive.state.is_served() && !given_up;
        let named = without.contains(&row.drive.id) && !served;
        !row.told && !named && row.drive.state != DriveState::Replaced
    };
    let mut silent = rows.iter().map(|(_, row)| row).filter(waits);
    if let Some(first) = silent.next() {
        let (count, id) = (1 + silent.count(), first.drive.id);
        let next = match without.is_empty() {
            true => "skip those that are gone for good with `enfilade meta restore finish --force`",
            false => "stop their nodes and run `enfilade enclosure out ID`",
        };
        let text = format!(
            "drives have not reported their shards ({count} left, such as {id}): wait, or {next}"
        );
        return Err(RootRefusal::Unfit(text).into());
    }
    let chosen = keys::all(Kind::Offer);
    for key in typed::keys(state.rows(), Table::Root, &chosen, usize::MAX)? {
        state.unset(key)?;
    }
    let now = state::clock(state.rows())?.now;
    let kept_until = Some(GroupTime(now.0.saturating_add(KEPT_MS)));
    state.set_recovery(Some(Recovery {
        kept_until,
        ..recovery
    }));
    Ok(RootReply::Done)
}

/// Ends the retention period now. [`forget`] still waits while any shard is in doubt.
pub(super) fn end_retention(state: &mut State<'_, '_>) -> Result<RootReply, ApplyError> {
    let now = state::clock(state.rows())?.now;
    let ended = |one: Recovery| Recovery {
        kept_until: one.kept_until.map(|until| until.min(now)),
        ..one
    };
    state.set_recovery(state.head.recovery.map(ended));
    Ok(RootReply::Done)
}

/// Deletes the recovery rows once the retention period has ended, after which orphaned shards may
/// be dropped. Waits while any shard is in doubt, since its repair could need them.
pub(super) fn forget(state: &mut State<'_, '_>) -> Result<RootReply, ApplyError> {
    let until = state.head.recovery.and_then(|one| one.kept_until);
    let now = state::clock(state.rows())?.now;
    if until.is_none_or(|until| now < until) || is_in_doubt(state)? {
        return Ok(RootReply::Done);
    }
    let mut left = FORGOTTEN_MAX;
    for kind in [Kind::Found, Kind::Restored] {
        let span = keys::all(kind);
        for key in typed::keys(state.rows(), Table::Root, &span, left)? {
            if matches!(kind, Kind::Restored) {
                retire_unreported(state, &key)?;
            }
            state.unset(key)?;
            left -= 1;
        }
    }
    if left > 0 {
        state.set_recovery(None);
    }
    Ok(RootReply::Done)
}

/// Retires a volume of the journal that no drive has, which releases the garbage addressed to it.
fn retire_unreported(state: &mut State<'_, '_>, key: &[u8]) -> Result<(), RowsError> {
    if let Some(volume) = state.load::<Volume>(key)?
        && state::volume(state.rows(), volume.profile, volume.id)?.is_none()
    {
        state.set_volume(&volume)?;
        state.retire_volume(volume.id)?;
    }
    Ok(())
}

/// Whether the ledger lists any shard as a whole. Fragment rows do not count: some remain for as
/// long as a record references a blob deleted after the backup.
fn is_in_doubt(state: &State<'_, '_>) -> Result<bool, RowsError> {
    let mut doubt = false;
    let span = keys::all(Kind::Ledger);
    typed::scan(state.rows(), Table::Root, &span, &mut |key, value| {
        let row: LedgerRow = typed::decode(Table::Root, key, value)?;
        doubt = row.what == LedgerRange::Whole;
        Ok(typed::go_on_while(!doubt))
    })?;
    Ok(doubt)
}

#[cfg(test)]
mod tests {
    use enfilade_placement::Profile;

    use super::*;

    /// A volume of 2+1 on drives 1, 2 and 3, at epoch 5 in the backup.
    fn volume() -> Volume {
        Volume {
            id: VolumeId::new(1),
            profile: Profile::new(2, 1).unwrap(),
            members: [1, 2, 3].map(|id| Some(DriveId::new(id))).to_vec(),
            epoch: Epoch::new(EPOCHS + 5),
            state: VolumeState::Sealed,
            bytes: 100,
            violation: false,
        }
    }

    fn chosen(held: &[(u8, u128, u64, u64)]) -> Vec<u128> {
        let held: Vec<(u8, DriveId, FoundShardRow)> = held
            .iter()
            .map(|(member, drive, epoch, bytes)| {
                let (epoch, bytes) = (Epoch::new(*epoch), *bytes);
                (
                    *member,
                    DriveId::new(*drive),
                    FoundShardRow { epoch, bytes },
                )
            })
            .collect();
        let members = choose(&volume(), &held);
        let id = |member: Option<DriveId>| member.map_or(0, DriveId::get);
        members.into_iter().map(id).collect()
    }

    /// PROTOCOLS 9.
    #[test]
    fn members_are_where_most_of_their_shards_is() {
        // Nothing was heard yet, or there is nothing but what the backup says.
        assert_eq!(chosen(&[]), [1, 2, 3]);
        assert_eq!(
            chosen(&[(0, 1, 5, 9), (1, 2, 4, 9), (2, 3, 5, 9)]),
            [1, 2, 3]
        );
        // One was moved, and its old shard dropped, or not yet.
        assert_eq!(chosen(&[(0, 7, 6, 9), (1, 2, 5, 9)]), [7, 2, 3]);
        assert_eq!(chosen(&[(0, 7, 6, 9), (0, 1, 5, 9)]), [1, 2, 3]);
        // One is only being made, under a later epoch.
        assert_eq!(chosen(&[(0, 7, 8, 4), (0, 1, 5, 9)]), [1, 2, 3]);
        // One that was moved was to come back.
        assert_eq!(chosen(&[(0, 7, 6, 9), (0, 1, 8, 4)]), [7, 2, 3]);
        // One was left behind long before the backup.
        assert_eq!(chosen(&[(0, 7, 3, 20)]), [1, 2, 3]);
    }

    #[test]
    fn no_drive_gets_two_members_and_no_member_is_made_up() {
        assert_eq!(chosen(&[(0, 7, 6, 9), (1, 7, 6, 9)]), [7, 2, 3]);
        assert_eq!(chosen(&[(0, 3, 6, 9), (2, 3, 5, 9)]), [1, 2, 3]);
        // Members of two drives were exchanged.
        assert_eq!(chosen(&[(0, 2, 6, 9), (1, 1, 7, 9)]), [2, 1, 3]);
        assert_eq!(chosen(&[(9, 7, 6, 9)]), [1, 2, 3]);
    }
}
