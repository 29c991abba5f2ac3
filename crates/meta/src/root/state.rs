//! Row values of the root group, and the state that commands read and modify.

use enfilade_placement::{
    ClusterId, Drive, DriveId, DriveState, Enclosure, EnclosureId, EnclosureState, Epoch,
    Incarnation, IntentId, PoolId, Profile, RequestId, Volume, VolumeId, VolumeState,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::api::command::GroupTime;
use crate::api::encoding;
use crate::api::level::Level;
use crate::api::moves::{PlanNote, Subject};
use crate::api::restore::Recovery;
use crate::api::root::{RootOutcome, RootRefusal, RootReply};
use crate::api::tuning::Tuning;
use crate::root::keys::{self, Kind};
use crate::rows::{Rows, RowsError, Table, Txn};
use crate::typed;

/// The singleton row of cluster-wide settings and counters. A stable format, like all rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Head {
    /// Increases with every change.
    pub(super) revision: u64,
    /// The cluster.
    pub(super) cluster: ClusterId,
    /// Its incarnation.
    pub(super) incarnation: Incarnation,
    /// Nothing newer is proposed, sent or written (PROTOCOLS 10).
    pub(super) level: Level,
    /// The erasure code of new volumes.
    pub(super) profile: Profile,
    /// Bytes of a shard at which its volume is sealed.
    pub(super) volume_target: u64,
    /// How many volumes are kept open for each profile.
    pub(super) open_volumes: u32,
    /// The next ids.
    pub(super) next: NextIds,
    /// How many volumes are sealed.
    pub(super) sealed_volumes: u64,
    /// How many rows the ledger has.
    pub(super) ledger_rows: u64,
    /// Whether all moves except repair are paused.
    pub(super) moves_paused: bool,
    /// Bytes that were rebuilt, and that were moved for other reasons.
    pub(super) rebuilt_bytes: u64,
    pub(super) moved_bytes: u64,
    /// Summary of the latest plan.
    pub(super) plan: PlanNote,
    /// Recent rates of all moves and of repair alone.
    pub(super) work: RateMeter,
    pub(super) repair: RateMeter,
    /// Runtime settings.
    pub(super) tuning: Tuning,
    /// The root group's replicas and its latest membership change.
    pub(super) root_replicas: (Vec<EnclosureId>, IntentId),
    /// Maximum number of replicas per group; 0 derives it from the profile.
    pub(super) replicas_most: u32,
    /// Whether a metadata device is nearly full (PROTOCOLS 8).
    pub(super) tight: bool,
    /// Progress of the recovery from a restore, if any.
    pub(super) recovery: Option<Recovery>,
}

/// A decaying throughput average over the group time during which work was in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct RateMeter {
    /// Bytes completed.
    bytes: u64,
    /// Active time in milliseconds.
    took_ms: u64,
    /// The time up to which activity is counted.
    counted: GroupTime,
}

impl RateMeter {
    /// Active time after which the history is halved.
    const MEMORY_MS: u64 = 30 * 60 * 1000;
    /// Minimum active time for a meaningful rate: group time advances in steps of seconds.
    const KNOWN_MS: u64 = 5 * 1000;

    /// Starts an active period; the idle time before it is not counted.
    pub(super) const fn begin(&mut self, now: GroupTime) {
        self.counted = now;
    }

    /// Records completed work.
    pub(super) const fn step(&mut self, now: GroupTime, bytes: u64) {
        self.took_ms += now.0.saturating_sub(self.counted.0);
        self.bytes = self.bytes.saturating_add(bytes);
        self.counted = now;
        if self.took_ms > Self::MEMORY_MS {
            self.took_ms /= 2;
            self.bytes /= 2;
        }
    }

    /// Bytes per second; 0 if unknown.
    pub(super) fn rate(&self) -> u64 {
        if self.took_ms < Self::KNOWN_MS {
            return 0;
        }
        let rate = u128::from(self.bytes) * 1000 / u128::from(self.took_ms);
        u64::try_from(rate).unwrap_or(u64::MAX)
    }
}

/// The next unallocated ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NextIds {
    pub(super) enclosure: u32,
    pub(super) volume: u64,
    pub(super) bucket: u64,
    pub(super) partition: u32,
    pub(super) intent: u64,
}

/// The group's time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Clock {
    /// The time.
    pub(super) now: GroupTime,
    /// All results that expire before this time have been deleted.
    pub(super) expired: GroupTime,
}

/// A drive, and the request that attached it last.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DriveRow {
    /// The drive.
    pub(super) drive: Drive,
    /// The request id with which a node retries if it crashed before persisting the generation.
    pub(super) attached_by: RequestId,
    /// The drive that took its slot, if it was replaced.
    pub(super) replaced_by: Option<DriveId>,
    /// The drive or its enclosure was written off. If it returns, it must be reconciled before it
    /// accepts writes (PROTOCOLS 26).
    pub(super) given_up: bool,
    /// The cluster incarnation of its latest attach.
    pub(super) life: Incarnation,
    /// After a restore: whether all its shards were reported since it was attached.
    pub(super) told: bool,
}

/// A shard reported after a restore; the drive is in the key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FoundShardRow {
    /// The fence epoch: the shard rejects lower ones.
    pub(super) epoch: Epoch,
    /// Bytes of the fragments that it holds.
    pub(super) bytes: u64,
}

/// The members of a sealed volume that have reported empty (PROTOCOLS 19).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct EmptyMembers {
    /// The epoch of the reports; they are void under any other.
    pub(super) epoch: Epoch,
    /// The members, in order.
    pub(super) members: Vec<u8>,
}

/// The result of a request (PROTOCOLS 2).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredResult {
    /// The expiry time.
    pub(super) until: GroupTime,
    /// The outcome of the first attempt.
    pub(super) outcome: RootOutcome,
}

/// Why a command ends without a reply.
#[derive(Debug)]
pub(super) enum ApplyError {
    /// The command is refused.
    Refused(RootRefusal),
    /// Rows cannot be read or decoded; the replica must stop.
    Rows(RowsError),
}

impl From<RootRefusal> for ApplyError {
    fn from(refusal: RootRefusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<RowsError> for ApplyError {
    fn from(error: RowsError) -> Self {
        Self::Rows(error)
    }
}

/// Builds a not-found refusal.
pub(super) fn not_found(what: String) -> ApplyError {
    RootRefusal::NotFound(what).into()
}

/// Loads the head row; `None` before bootstrap.
pub(super) fn head(rows: &dyn Rows) -> Result<Option<Head>, RowsError> {
    typed::load(rows, Table::Root, &keys::single(Kind::Head))
}

/// The time.
pub(super) fn clock(rows: &dyn Rows) -> Result<Clock, RowsError> {
    let clock = typed::load(rows, Table::Root, &keys::single(Kind::Clock))?;
    Ok(clock.unwrap_or_default())
}

/// The serial number of a pool's next volume. Each pool counts by itself, so that its retired ids
/// form runs. A pool starts at the counter of the head row, which a restore raises.
pub(super) fn next_serial(rows: &dyn Rows, head: &Head, pool: PoolId) -> Result<u64, RowsError> {
    let own = match pool {
        PoolId::ANY => None,
        _ => typed::load(rows, Table::Root, &keys::pool_serial(pool))?,
    };
    Ok(own.unwrap_or(head.next.volume))
}

/// The first and last id of the first retired run that ends at or after `id`.
pub(super) fn retired_run(
    rows: &dyn Rows,
    id: VolumeId,
) -> Result<Option<(VolumeId, VolumeId)>, RowsError> {
    let span = keys::retired_from(id);
    let run = typed::collect::<VolumeId>(rows, Table::Root, &span, 1)?.pop();
    Ok(run.and_then(|(key, first)| Some((first, keys::retired_last(&key)?))))
}

/// Loads a volume in any state, or the placeholder of a retired one.
pub(super) fn volume(
    rows: &dyn Rows,
    profile: Profile,
    id: VolumeId,
) -> Result<Option<Volume>, RowsError> {
    let live = typed::load::<Volume>(rows, Table::Root, &keys::volume(id))?;
    if live.is_some() {
        return Ok(live);
    }
    let run = retired_run(rows, id)?;
    let retired = run.is_some_and(|(first, _)| first <= id);
    Ok(retired.then(|| Volume::retired(id, profile)))
}

/// The root state, as a command sees and changes it.
pub(super) struct State<'t, 'a> {
    txn: &'t mut Txn<'a>,
    /// The head row; written by [`State::finish`].
    pub(super) head: Head,
    changed: bool,
}

impl<'t, 'a> State<'t, 'a> {
    pub(super) const fn new(txn: &'t mut Txn<'a>, head: Head) -> Self {
        Self {
            txn,
            head,
            changed: false,
        }
    }

    /// Pauses or resumes all moves except repair.
    pub(super) fn pause_moves(&mut self, paused: bool) -> RootReply {
        self.changed |= self.head.moves_paused != paused;
        self.head.moves_paused = paused;
        RootReply::Done
    }

    /// Records whether a metadata device is nearly full.
    pub(super) fn note_room(&mut self, tight: bool) -> RootReply {
        self.changed |= self.head.tight != tight;
        self.head.tight = tight;
        RootReply::Done
    }

    /// Leaves `count` bucket ids unused.
    pub(super) const fn skip_bucket_ids(&mut self, count: u64) -> RootReply {
        self.changed = true;
        self.head.next.bucket = self.head.next.bucket.saturating_add(count);
        RootReply::Done
    }

    /// Raises the cluster's level.
    pub(super) fn set_level(&mut self, level: Level) {
        self.changed |= self.head.level != level;
        self.head.level = level;
    }

    /// Sets the maximum number of replicas per group.
    pub(super) fn set_replicas_most(&mut self, most: u32) -> RootReply {
        self.changed |= self.head.replicas_most != most;
        self.head.replicas_most = most;
        RootReply::Done
    }

    /// Updates the recovery state.
    pub(super) fn set_recovery(&mut self, recovery: Option<Recovery>) {
        self.changed |= self.head.recovery != recovery;
        self.head.recovery = recovery;
    }

    /// Allocates the id of a new volume.
    pub(super) fn allocate_volume(&mut self, pool: PoolId) -> Result<VolumeId, ApplyError> {
        let serial = next_serial(self.txn, &self.head, pool)?;
        let exhausted = || RootRefusal::Unfit(format!("pool {pool} has no volume ids left"));
        let id = VolumeId::in_pool(pool, serial).ok_or_else(exhausted)?;
        self.pass_over_volume(id)?;
        Ok(id)
    }

    /// Advances the id allocator of a volume's pool past that volume.
    pub(super) fn pass_over_volume(&mut self, seen: VolumeId) -> Result<(), RowsError> {
        let pool = seen.pool();
        let next = next_serial(self.txn, &self.head, pool)?.max(seen.serial() + 1);
        if pool != PoolId::ANY {
            return self.set(keys::pool_serial(pool), &next);
        }
        self.changed |= self.head.next.volume != next;
        self.head.next.volume = next;
        Ok(())
    }

    /// Records the root group's replicas and its latest membership change.
    pub(super) fn set_root_replicas(&mut self, replicas: Vec<EnclosureId>, change: IntentId) {
        self.head.root_replicas = (replicas, change);
        self.changed = true;
    }

    /// Records a plan's summary.
    pub(super) fn note_plan(&mut self, note: PlanNote) -> RootReply {
        let done_before = self
            .head
            .rebuilt_bytes
            .saturating_add(self.head.moved_bytes);
        self.head.plan = PlanNote {
            done_before,
            ..note
        };
        self.changed = true;
        RootReply::Done
    }

    /// Updates the runtime settings.
    pub(super) fn tune(&mut self, tuning: Tuning) {
        self.changed |= self.head.tuning != tuning;
        self.head.tuning = tuning;
    }

    /// Refuses a drive or enclosure that was permanently removed.
    pub(super) fn refuse_removed(&self, subject: Subject) -> Result<(), ApplyError> {
        if self
            .txn
            .get(Table::Root, &keys::removed(subject))?
            .is_none()
        {
            return Ok(());
        }
        let what = match subject {
            Subject::Drive(id) => format!("drive {id}"),
            Subject::Enclosure(id) => format!("enclosure {id}"),
        };
        Err(RootRefusal::Removed(what).into())
    }

    /// Raises the revision when anything changed.
    pub(super) fn finish(mut self) {
        if self.changed {
            self.head.revision += 1;
            typed::store(self.txn, Table::Root, keys::single(Kind::Head), &self.head);
        }
    }

    pub(super) const fn rows(&self) -> &Txn<'a> {
        self.txn
    }

    pub(super) fn load<T: DeserializeOwned>(&self, key: &[u8]) -> Result<Option<T>, RowsError> {
        typed::load(self.txn, Table::Root, key)
    }

    /// Writes a row. An identical value does not count as a change.
    pub(super) fn set<T: Serialize>(&mut self, key: Vec<u8>, value: &T) -> Result<(), RowsError> {
        self.set_bytes(key, encoding::encode(value))
    }

    /// Writes a row that has no value.
    pub(super) fn mark(&mut self, key: Vec<u8>) -> Result<(), RowsError> {
        self.set_bytes(key, Vec::new())
    }

    fn set_bytes(&mut self, key: Vec<u8>, value: Vec<u8>) -> Result<(), RowsError> {
        if self.txn.get(Table::Root, &key)?.as_ref() != Some(&value) {
            self.txn.put(Table::Root, key, value);
            self.changed = true;
        }
        Ok(())
    }

    /// Removes a row.
    pub(super) fn unset(&mut self, key: Vec<u8>) -> Result<(), RowsError> {
        if self.txn.get(Table::Root, &key)?.is_some() {
            self.txn.delete(Table::Root, key);
            self.changed = true;
        }
        Ok(())
    }

    pub(super) fn enclosure(&self, id: EnclosureId) -> Result<Enclosure, ApplyError> {
        let found = self.load(&keys::enclosure(id))?;
        found.ok_or_else(|| not_found(format!("enclosure: {id}")))
    }

    pub(super) fn drive(&self, id: DriveId) -> Result<DriveRow, ApplyError> {
        let found = self.load(&keys::drive(id))?;
        found.ok_or_else(|| not_found(format!("drive: {id}")))
    }

    /// Whether a drive may take the members of a new volume.
    pub(super) fn takes_volumes(&self, id: DriveId) -> Result<bool, RowsError> {
        let Some(row) = self.load::<DriveRow>(&keys::drive(id))? else {
            return Ok(false);
        };
        let enclosure = self.load::<Enclosure>(&keys::enclosure(row.drive.enclosure))?;
        let up = enclosure.is_some_and(|enclosure| enclosure.state == EnclosureState::Up);
        let fit = up && row.drive.state == DriveState::Healthy;
        Ok(fit && !self.is_drained(&row.drive)?)
    }

    /// Whether a drive is being drained.
    fn is_drained(&self, drive: &Drive) -> Result<bool, RowsError> {
        for subject in [
            Subject::Drive(drive.id),
            Subject::Enclosure(drive.enclosure),
        ] {
            if self.txn.get(Table::Root, &keys::drain(subject))?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(super) fn volume(&self, id: VolumeId) -> Result<Volume, ApplyError> {
        let found = volume(self.txn, self.head.profile, id)?;
        found.ok_or_else(|| not_found(format!("volume: {id}")))
    }

    /// A volume, when its epoch is the one that the proposer knew, and it is not retired.
    pub(super) fn volume_at(&self, id: VolumeId, epoch: Epoch) -> Result<Volume, ApplyError> {
        let volume = self.volume(id)?;
        if volume.state == VolumeState::Retired {
            Err(RootRefusal::WrongState(volume).into())
        } else if volume.epoch == epoch {
            Ok(volume)
        } else {
            Err(RootRefusal::StaleEpoch(volume).into())
        }
    }

    /// Permanently removes a sealed volume. Its id stays recorded, so that a node with a leftover
    /// shard can tell it from a volume unknown to the root group (PROTOCOLS 9). Adjacent runs of
    /// ids are merged, so there are hardly more runs than volumes.
    pub(super) fn retire_volume(&mut self, id: VolumeId) -> Result<(), RowsError> {
        self.unset(keys::volume(id))?;
        self.unset(keys::emptied(id))?;
        self.head.sealed_volumes -= 1;
        let (mut first, mut last) = (id, id);
        if let Some(before) = id.get().checked_sub(1).map(VolumeId::new)
            && let Some(begin) = self.load(&keys::retired(before))?
        {
            first = begin;
            self.unset(keys::retired(before))?;
        }
        if let Some((begin, end)) = retired_run(self.txn, id)?
            && begin.get() == id.get() + 1
        {
            last = end;
        }
        self.set(keys::retired(last), &first)
    }

    /// Writes a volume, maintaining the live index and the count of sealed volumes.
    pub(super) fn set_volume(&mut self, volume: &Volume) -> Result<(), RowsError> {
        let key = keys::volume(volume.id);
        let old = self.load::<Volume>(&key)?.map(|old| old.state);
        self.set(key, volume)?;
        if old == Some(VolumeState::Sealed) {
            self.head.sealed_volumes -= 1;
        }
        if volume.state == VolumeState::Sealed {
            self.head.sealed_volumes += 1;
        }
        if volume.state == VolumeState::Sealed {
            return self.unset(keys::live(volume.id));
        }
        self.unset(keys::emptied(volume.id))?;
        self.mark(keys::live(volume.id))
    }
}
