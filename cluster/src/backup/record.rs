//! Saves the changes of a process's groups on the drives of an enclosure (PROTOCOLS 9). Everything
//! blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::MetadataClient as _;
use enfilade_meta::api::command::{PartitionCommand, PartitionEnvelope};
use enfilade_meta::api::encoding::decode;
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::backup::changes::{Chain, Frame, Kind, Place, Point};
use enfilade_meta::client::in_process;
use enfilade_meta::env;
use enfilade_placement::{DriveId, EnclosureId, PartitionId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::BackupError;
use super::file::Writer;
use super::write::sync;
use crate::raft::groups::Group;
use crate::server::MetadataService;

mod bases;
mod continuity;

pub use bases::BasePolicy;
pub(crate) use continuity::saved_ends;

/// The length at which a log continues in a new file.
const LOG_FILE_BYTES: u64 = 64 << 20;

/// Ticks alone are saved once there are this many, so that an idle partition costs no sync.
const IDLE_ENTRIES: u64 = 64;

/// An idle group gets a point this often, so that a restore can tell it from one that has stopped
/// saving.
const IDLE_MS: u64 = 30_000;

/// A round fails if the root group does not respond within this time.
const ROOT_TIMEOUT: Duration = Duration::from_secs(10);

/// The last round waits this long for it, and then uses the root state that it knows.
const LAST_ROOT_TIMEOUT: Duration = Duration::from_millis(500);

/// A round waits this often, for this long, for the local replica.
const SYNC_POLLS: (u32, Duration) = (100, Duration::from_millis(10));

/// A drive that can hold chains.
#[derive(Debug, Clone)]
pub struct ChainDrive {
    /// The drive.
    pub id: DriveId,
    /// Its folder of backups.
    pub folder: PathBuf,
    /// The bytes that chains may add.
    pub space: u64,
    /// Whether history must give way to objects.
    pub is_tight: bool,
}

/// The end of a chain's log.
#[derive(Debug, Clone)]
struct Tail {
    drive: DriveId,
    /// The last point.
    last: Place,
    /// The time of that point, if this run has written it.
    saved_ms: Option<u64>,
    /// The index from which the log is unbroken.
    start: u64,
    /// The index, frames and length of the file to continue.
    file: Option<((u64, Kind), u64, u64)>,
}

impl Tail {
    fn is_recent(&self, now_ms: u64) -> bool {
        (self.saved_ms).is_some_and(|saved_ms| now_ms.abs_diff(saved_ms) < IDLE_MS)
    }
}

/// The revisions of the root state in a round of saving.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Revisions {
    /// A restore uses the points of the round only with a root state that has reached this one.
    pub needed: u64,
    /// The root state that the round has saved has at least this one; 0 without a replica of it.
    pub saved: u64,
}

/// The options of a round of saving.
#[derive(Debug, Clone, Copy)]
pub struct Round {
    /// The number of drives that get a chain of each group, if there are so many.
    pub copies: usize,
    /// Whether the process is stopping. The other replicas may have stopped already.
    pub is_last: bool,
}

/// A group, and a drive with one of its chains.
type ChainId = (PartitionId, DriveId);

/// The ends of the chains that each group continues. The first goes to the backup tier.
type Tails = BTreeMap<PartitionId, Vec<Tail>>;

/// Keeps chains for each group of a process. One thread may save changes while another saves
/// bases.
pub struct Recorder {
    service: MetadataService,
    enclosure: EnclosureId,
    tails: Mutex<Tails>,
    /// The index of each chain's newest base.
    bases: Mutex<BTreeMap<ChainId, u64>>,
    /// The index of each chain's base, and its age, when the chain was last read back.
    verified: Mutex<BTreeMap<ChainId, (u64, Duration)>>,
    /// The index after which the log of each damaged chain must start again.
    damaged: Mutex<BTreeMap<ChainId, u64>>,
    /// The chains that are known not to contradict their replicas.
    compared: Mutex<BTreeSet<(DriveId, PartitionId)>>,
    revisions: Mutex<Revisions>,
    /// Since when each chain that is not continued has been known.
    unused: Mutex<BTreeMap<PathBuf, Duration>>,
}

impl Recorder {
    /// A recorder for the drives of an enclosure.
    pub fn new(service: MetadataService, enclosure: EnclosureId) -> Self {
        Self {
            service,
            enclosure,
            tails: Mutex::default(),
            bases: Mutex::default(),
            verified: Mutex::default(),
            damaged: Mutex::default(),
            compared: Mutex::default(),
            revisions: Mutex::default(),
            unused: Mutex::default(),
        }
    }

    fn chain(&self, drive: &ChainDrive, group: PartitionId) -> Chain {
        let incarnation = self.service.peers().identity().incarnation;
        Chain::within(&drive.folder, incarnation, group)
    }

    /// The index of the newest base that the log continues.
    fn base_of(&self, group: PartitionId, tail: &Tail) -> Option<u64> {
        let index = *self.bases.lock().get(&(group, tail.drive))?;
        let is_intact = self.damage(group, tail).is_none();
        (is_intact && index >= tail.start).then_some(index)
    }

    /// Whether a group has chains, and each of them a base.
    fn are_based(&self, tails: &Tails, group: PartitionId) -> bool {
        let is_based = |tail| self.base_of(group, tail).is_some();
        (tails.get(&group)).is_some_and(|tails| !tails.is_empty() && tails.iter().all(is_based))
    }

    /// Whether a chain can rebuild the state at its end.
    fn is_whole(&self, group: PartitionId, tail: &Tail) -> bool {
        (self.base_of(group, tail)).is_some_and(|base| base <= tail.last.index)
    }

    /// The index up to which a chain is useless, unless its log has started again since.
    fn damage(&self, group: PartitionId, tail: &Tail) -> Option<u64> {
        let index = *self.damaged.lock().get(&(group, tail.drive))?;
        (index >= tail.start).then_some(index)
    }

    /// The name of each file of a drive's chains within its folder, and the length that will not
    /// change. That is 0 unless the chain is being continued and its group is `wanted`.
    pub fn files(
        &self,
        drive: &ChainDrive,
        wanted: &dyn Fn(PartitionId) -> bool,
    ) -> BTreeMap<String, u64> {
        let (tails, mut files) = (self.tails.lock().clone(), BTreeMap::new());
        for chain in Chain::find(&drive.folder, 0) {
            let is_continued = |tail: &&Tail| {
                tail.drive == drive.id && chain.folder == self.chain(drive, chain.group).folder
            };
            let tail = tails
                .get(&chain.group)
                .and_then(|tails| tails.first())
                .filter(is_continued)
                .filter(|_| wanted(chain.group));
            for file in chain.files() {
                let path = chain.path(file);
                let length = tail.map_or(0, |tail| match tail.file {
                    Some((open, _, bytes)) if open == file => bytes,
                    // It may be mended and continued.
                    _ if file.1 != Kind::Base
                        && file.0 >= tail.last.index
                        && file != (tail.start, Kind::Start) =>
                    {
                        0
                    }
                    _ => fs::metadata(&path).map_or(0, |one| one.len()),
                });
                let name = path.strip_prefix(&drive.folder).unwrap_or(&path);
                files.insert(name.to_string_lossy().into_owned(), length);
            }
        }
        files
    }

    /// Saves all that the groups have applied. Returns whether each can be restored to that state.
    ///
    /// # Errors
    /// When the root group does not respond, or a chain cannot be written. The others are saved.
    pub fn save_changes(&self, drives: &[ChainDrive], round: Round) -> Result<bool, BackupError> {
        let groups = self.service.groups().all();
        let usable = Vec::from_iter(drives.iter().filter(|drive| drive.space > 0));
        let copies = round.copies.min(usable.len()).max(1);
        self.tails.lock().retain(|id, tails| {
            tails.retain(|tail| drives.iter().any(|drive| drive.id == tail.drive));
            self.service.groups().get(*id).is_some()
        });
        let saved_ms = self.service.env().clock.wall_ms();
        let unsaved = |group: &Arc<Group>| {
            let applied = *group.applied().borrow();
            let is_saved = |tail: &Tail| tail.is_recent(saved_ms) && tail.last.index == applied;
            let are_saved = |tails: &Vec<Tail>| tails.len() == copies && tails.iter().all(is_saved);
            if self.tails.lock().get(&group.id).is_some_and(are_saved) {
                return None;
            }
            // A replica that is being replaced has no place, and the others save its group.
            Some((Arc::clone(group), group.place().ok()??))
        };
        let (root, partitions): (Vec<_>, Vec<_>) = groups
            .iter()
            .partition(|group| group.id == PartitionId::ROOT);
        let changed = Vec::from_iter(partitions.into_iter().filter_map(unsaved));
        // Read after the places, so that it knows all that they name.
        let revision = env::block_on(self.revision(round)).map_err(BackupError::Service)?;
        // The root state comes last and is saved first, so that a restore admits the whole round.
        let own = || self.service.local_view().map_or(0, |view| view.revision);
        self.poll(|| root.is_empty() || own() >= revision);
        *self.revisions.lock() = Revisions {
            needed: revision,
            saved: own(),
        };
        let (mut failure, mut saved) = (Ok(()), BTreeMap::new());
        let mut is_synced = true;
        for (group, place) in root.into_iter().filter_map(unsaved).chain(changed) {
            // A chain that a crash left ahead of its replica would look like a rollback.
            if !self.poll(|| group.has_synced(place.index)) {
                is_synced = false;
                continue;
            }
            let point = Point {
                place,
                revision,
                saved_ms,
            };
            let mut tails = self
                .tails
                .lock()
                .get(&group.id)
                .cloned()
                .unwrap_or_default();
            let result = match self.check_chains(drives, &group, &point.place) {
                Ok(()) => self.save((&usable, copies), &group, &point, &mut tails),
                Err(error) => {
                    tails.clear();
                    Err(error)
                }
            };
            if result.is_err() {
                // Its log must not grow without bound meanwhile.
                saved.insert(group.id, u64::MAX);
                failure = result;
            }
            self.tails.lock().insert(group.id, tails);
        }
        let tails = self.tails.lock().clone();
        for (id, tails) in &tails {
            let least = tails.iter().map(|tail| tail.last.index).min();
            saved.extend(least.map(|index| (*id, index)));
        }
        self.service.groups().unsaved.report(self.enclosure, saved);
        let is_whole = |group: &Arc<Group>| {
            self.are_based(&tails, group.id)
                && (tails[&group.id].iter()).all(|tail| self.is_whole(group.id, tail))
        };
        failure.map(|()| is_synced && groups.iter().all(is_whole))
    }

    /// Waits briefly for a condition, and returns whether it holds.
    fn poll(&self, holds: impl Fn() -> bool) -> bool {
        for _ in 0..SYNC_POLLS.0 {
            if holds() {
                return true;
            }
            env::block_on(self.service.pause(SYNC_POLLS.1));
        }
        false
    }

    /// Those of the last call of [`Self::save_changes`], if it has returned true.
    pub fn revisions(&self) -> Revisions {
        *self.revisions.lock()
    }

    /// The current revision of the root state. The wait ends when the service stops.
    async fn revision(&self, round: Round) -> Result<u64, MetadataError> {
        let client = in_process::client(&self.service);
        let timeout = if round.is_last {
            LAST_ROOT_TIMEOUT
        } else {
            ROOT_TIMEOUT
        };
        let confirmed = tokio::select! {
            biased;
            _ = self.service.pause(timeout) => {
                Err(MetadataError::Unavailable("the root group does not respond".to_owned()))
            }
            view = client.watch_shared(0, Duration::ZERO) => view,
        };
        let known = || self.service.known_view().filter(|_| round.is_last);
        Ok(confirmed.or_else(|error| known().ok_or(error))?.revision)
    }

    /// Adds a point to as many chains of a group. One that fails is dropped from `tails`.
    fn save(
        &self,
        (drives, copies): (&[&ChainDrive], usize),
        group: &Group,
        point: &Point,
        tails: &mut Vec<Tail>,
    ) -> Result<(), BackupError> {
        let mut known = std::mem::take(tails).into_iter();
        let mut free = drives.to_vec();
        let mut result = Ok(());
        for _ in 0..copies {
            let tail = known.find(|tail| free.iter().any(|drive| drive.id == tail.drive));
            let tail = tail.or_else(|| self.resume(&free, group.id));
            let is_new = tail.is_none();
            let mut tail = match tail {
                Some(tail) => tail,
                None => Tail {
                    drive: choose(&free, group.id)?,
                    last: Place::default(),
                    saved_ms: None,
                    start: 0,
                    file: None,
                },
            };
            let at = free.iter().position(|drive| drive.id == tail.drive);
            let drive = free.remove(at.expect("the tail is on a free drive"));
            match self.extend(drive, group, point, (&mut tail, is_new)) {
                Ok(()) => tails.push(tail),
                Err(error) => result = Err(error),
            }
        }
        result
    }

    fn extend(
        &self,
        drive: &ChainDrive,
        group: &Group,
        point: &Point,
        (tail, is_new): (&mut Tail, bool),
    ) -> Result<(), BackupError> {
        let chain = self.chain(drive, group.id);
        // After a restart, a replica applies its last entries again.
        if point.place.index < tail.last.index {
            return Ok(());
        }
        let base = self.base_of(group.id, tail);
        let is_whole = self.is_whole(group.id, tail);
        if is_whole
            && tail.is_recent(point.saved_ms)
            && is_idle(group, tail.last.index, point.place.index)
        {
            return Ok(());
        }
        // Files end soon after a base, so that the earlier ones can be removed.
        tail.file.take_if(|((index, _), _, bytes)| {
            *bytes >= LOG_FILE_BYTES || (is_whole && base > Some(*index))
        });
        // A log from the first entry lets the child of a split take its rows from its parent.
        let starts = (is_new && group.id == PartitionId::ROOT)
            || (self.damage(group.id, tail)).is_some_and(|index| point.place.index > index);
        if starts || !append(&chain, group, point, tail, is_new)? {
            (tail.start, tail.file) = (point.place.index, None);
            tail.last = point.place.clone();
            append(&chain, group, point, tail, true)?;
        }
        Ok(())
    }

    /// The end of the longest chain that an earlier run has left.
    fn resume(&self, drives: &[&ChainDrive], group: PartitionId) -> Option<Tail> {
        let tail = |drive: &&ChainDrive| {
            let chain = self.chain(drive, group);
            let (last, _) = continuity::end_of(&chain)?;
            let files = chain.files();
            let start = files.iter().rfind(|(_, kind)| *kind == Kind::Start);
            Some(Tail {
                drive: drive.id,
                last,
                saved_ms: None,
                start: start.map_or(0, |(index, _)| *index),
                file: None,
            })
        };
        let tails = drives.iter().filter_map(tail);
        tails.max_by_key(|tail| tail.last.index)
    }
}

/// Spreads the chains over the drives that have at least half as much space as the emptiest.
fn choose(drives: &[&ChainDrive], group: PartitionId) -> Result<DriveId, BackupError> {
    let most = drives.iter().map(|drive| drive.space).max();
    let most = most.ok_or_else(|| no_space(Path::new("the drives")))?;
    let roomy = Vec::from_iter(drives.iter().filter(|one| one.space >= most / 2));
    Ok(roomy[group.get() as usize % roomy.len()].id)
}

fn no_space(path: &Path) -> BackupError {
    let text = "no space for metadata changes: add drives or delete objects";
    BackupError::io(path)(io::Error::new(io::ErrorKind::StorageFull, text))
}

/// Whether a partition has applied only a few ticks since an entry.
fn is_idle(group: &Group, saved: u64, applied: u64) -> bool {
    let is_tick = |command: &[u8]| {
        let envelope = decode::<PartitionEnvelope>(command);
        envelope.is_ok_and(|one| matches!(one.command, PartitionCommand::Tick { .. }))
    };
    group.id != PartitionId::ROOT
        && applied - saved < IDLE_ENTRIES
        && group.applied_from(saved + 1, applied).is_ok_and(|entries| {
            entries.len() as u64 == applied - saved
                && (entries.iter()).all(|(_, _, command)| command.as_deref().is_none_or(is_tick))
        })
}

/// Creates a chain's folder durably.
fn make_folder(chain: &Chain) -> Result<(), BackupError> {
    if chain.folder.exists() {
        return Ok(());
    }
    let made = (DirBuilder::new().recursive(true).mode(0o700)).create(&chain.folder);
    made.map_err(BackupError::io(&chain.folder))?;
    // Up to the drive's own folder.
    chain.folder.ancestors().skip(1).take(4).try_for_each(sync)
}

/// Adds the commands up to a point, and the point. Returns false if the log lacks some of them.
fn append(
    chain: &Chain,
    group: &Group,
    point: &Point,
    tail: &mut Tail,
    starts: bool,
) -> Result<bool, BackupError> {
    let (mut next, last) = (tail.last.index + 1, point.place.index);
    let read = |next: u64| {
        let entries = group.applied_from(next, last);
        let entries = entries.map_err(BackupError::io(&chain.folder))?;
        let is_unbroken = entries.first().is_some_and(|(index, ..)| *index == next);
        Ok::<_, BackupError>((is_unbroken || next > last).then_some(entries))
    };
    let Some(mut entries) = read(next)? else {
        return Ok(false);
    };
    let kind = if starts { Kind::Start } else { Kind::Log };
    let (file, frames, bytes) = match tail.file.take() {
        Some(open) => open,
        None => {
            let (frames, bytes) = chain.mend((next - 1, kind))?;
            ((next - 1, kind), frames, bytes)
        }
    };
    let mut writer = match frames {
        0 => make_folder(chain).and_then(|()| Writer::create(&chain.path(file)))?,
        _ => Writer::append(&chain.path(file), frames)?,
    };
    while let Some((index, ..)) = entries.last() {
        next = index + 1;
        let row = |(index, _, command): (u64, u64, Option<bytes::Bytes>)| {
            Some((index.to_be_bytes().to_vec(), command?.to_vec()))
        };
        writer.add(&Frame::Commands(
            entries.into_iter().filter_map(row).collect(),
        ))?;
        match read(next)? {
            Some(more) => entries = more,
            None => return Ok(false),
        }
    }
    writer.add(&Frame::Point(point.clone()))?;
    let total = writer.frames();
    let (added, _) = writer.finish()?;
    if frames == 0 {
        sync(&chain.folder)?;
    }
    chain.copy_point(point)?;
    tail.saved_ms = Some(point.saved_ms);
    (tail.last, tail.file) = (point.place.clone(), Some((file, total, bytes + added)));
    Ok(true)
}
