//! Rebuilds the rows of a group from chains or from a full backup, in a scratch store
//! (PROTOCOLS 9). Everything blocks.

use std::cmp::Reverse;
use std::io;
use std::path::{Path, PathBuf};

use enfilade_meta::api::command::KeyReply;
use enfilade_meta::backup::changes::{Chain, Change, Kind, Point, Range};
use enfilade_meta::partition;
use enfilade_meta::rows::{Row, RowWrite, RowsError, Table, Txn};
use enfilade_placement::{ClusterId, PartitionId};

use super::restore::unfit;
use super::verdict::LogPosition;
use super::writes::is_write;
use super::{BackupError, GroupFile, read};
use crate::raft::database::Database;
use crate::raft::memory::MemoryStore;
use crate::raft::state_machine::replay_command;
use crate::raft::store::StateStore;
use crate::raft::types::Reply;
use crate::settings::StorageSettings;

/// The commands that are committed together.
const BATCH: usize = 256;

/// A temporary store, which is removed when it is dropped.
pub(super) struct Scratch {
    store: Option<Box<dyn StateStore>>,
    /// Empty if the store is in memory.
    folder: PathBuf,
}

impl Scratch {
    /// An empty store that needs no device.
    pub(super) fn in_memory() -> Self {
        Self {
            store: Some(Box::new(MemoryStore::default())),
            folder: PathBuf::new(),
        }
    }

    /// An empty store within a folder.
    pub(super) fn open(within: &Path) -> Result<Self, BackupError> {
        let folder = within.join("scratch");
        let _ = std::fs::remove_dir_all(&folder);
        let settings = StorageSettings {
            block_cache: 32 << 20,
            write_buffers: 16 << 20,
            reserve: 0,
            ..StorageSettings::default()
        };
        let store: Box<dyn StateStore> = match enfilade_meta::env::is_simulated() {
            true => Box::new(MemoryStore::default()),
            false => Box::new(
                Database::open(folder.clone(), settings).map_err(BackupError::io(&folder))?,
            ),
        };
        let store = Some(store);
        Ok(Self { store, folder })
    }

    pub(super) fn store(&self) -> &dyn StateStore {
        (self.store.as_deref()).expect("the store is taken only by the drop")
    }

    pub(super) fn add(&self, table: u8, rows: Vec<Row>) -> Result<(), BackupError> {
        add(self.store(), table, rows).map_err(BackupError::io(&self.folder))
    }

    /// Adds the rows of a group in a full backup.
    pub(super) fn copy(&self, backup: &Path, file: &GroupFile) -> Result<(), BackupError> {
        read(backup, file, &mut |table, rows| self.add(table, rows))
    }

    /// Applies commands, up to the one that splits `child` off. Returns whether it has.
    pub(super) fn apply(
        &self,
        group: PartitionId,
        commands: &mut Vec<Vec<u8>>,
        child: Option<PartitionId>,
    ) -> Result<bool, BackupError> {
        let (mut writes, mut is_born) = (Vec::new(), false);
        let applied = self.store().read(&mut |rows| {
            let mut txn = Txn::new(rows);
            for command in commands.drain(..) {
                let reply = replay_command(&mut txn, group, &command)?;
                is_born = matches!(reply,
                    Reply::Partition(Ok(KeyReply::Split { child: born })) if child == Some(born));
                if is_born {
                    break;
                }
            }
            writes = txn.into_writes();
            Ok(())
        });
        let applied = applied.and_then(|()| self.store().commit(group, writes, &[]));
        applied.map_err(BackupError::io(&self.folder))?;
        Ok(is_born)
    }

    /// Changes its rows.
    pub(super) fn edit(
        &self,
        change: &dyn Fn(&mut Txn<'_>) -> Result<(), RowsError>,
    ) -> Result<(), BackupError> {
        let mut writes = Vec::new();
        let changed = self.store().read(&mut |rows| {
            let mut txn = Txn::new(rows);
            change(&mut txn).map_err(io::Error::other)?;
            writes = txn.into_writes();
            Ok(())
        });
        let changed = changed.and_then(|()| self.store().commit(PartitionId::ROOT, writes, &[]));
        changed.map_err(BackupError::io(&self.folder))
    }

    /// Builds a state, or the earlier one in which `child` has just been split off.
    pub(super) fn build(
        &self,
        state: &State,
        child: Option<PartitionId>,
    ) -> Result<(), BackupError> {
        let (chain, last) = (&state.chain, state.mark.point.place.index);
        let after = match &state.origin {
            Origin::Base(index) => {
                chain.read_base(*index, &mut |table, rows| self.add(table, rows))?;
                *index
            }
            Origin::Parent(parent) => self.build(parent, Some(chain.group)).map(|()| 0)?,
        };
        let (mut commands, mut is_born, mut reached) = (Vec::new(), false, false);
        chain.read_log(after, &mut |change| {
            match change {
                Change::Command(index, command) if index <= last => commands.push(command),
                Change::Command(..) => reached = true,
                Change::Point(point) => reached = point.place.index >= last,
            }
            if reached || commands.len() >= BATCH {
                is_born = self.apply(chain.group, &mut commands, child)?;
            }
            Ok(!is_born && !reached)
        })?;
        if is_born || (reached && child.is_none()) {
            return Ok(());
        }
        let text = format!("the log in {} ends too early", chain.folder.display());
        Err(unfit(io::Error::other(text)))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        self.store = None;
        let _ = std::fs::remove_dir_all(&self.folder);
    }
}

/// The range of a partition in a full backup, and its [`partition::restored::progress`]. It reads
/// the file only up to those rows.
pub(super) fn range_in(backup: &Path, file: &GroupFile) -> Result<(Range, u64), BackupError> {
    let (store, group, mut found) = (MemoryStore::default(), file.head.group, None);
    let read = read(backup, file, &mut |table, rows| {
        add(&store, table, rows).map_err(unfit)?;
        let looked = store.read(&mut |rows| {
            let info = partition::read::info(rows, group).map_err(io::Error::other)?;
            let progress = partition::restored::progress(rows, group).map_err(io::Error::other)?;
            found = info.map(|info| (Range::from(info), progress));
            // The error ends the reading.
            found
                .is_none()
                .then_some(())
                .ok_or(io::ErrorKind::Interrupted.into())
        });
        looked.map_err(unfit)
    });
    let lacking = || unfit(io::Error::other(format!("partition {group} has no range")));
    found.ok_or_else(|| read.err().unwrap_or_else(lacking))
}

fn add(store: &dyn StateStore, table: u8, rows: Vec<Row>) -> io::Result<()> {
    let unknown = || io::Error::other("the backup contains an unknown table");
    let table = *Table::ALL.get(usize::from(table)).ok_or_else(unknown)?;
    let write = |(key, value)| RowWrite {
        table,
        key,
        value: Some(value),
    };
    store.commit(
        PartitionId::ROOT,
        rows.into_iter().map(write).collect(),
        &[],
    )
}

/// Where the first rows of a state are.
#[derive(Debug, Clone)]
enum Origin {
    Base(u64),
    /// In the state of the partition from which it was split.
    Parent(Box<State>),
}

/// A point of a log.
#[derive(Debug, Clone)]
pub(super) struct Mark {
    pub(super) point: Point,
    /// No write lies between this position and the point.
    pub(super) last_write: LogPosition,
    /// The first later point that was saved after the requested time.
    pub(super) passed: Option<LogPosition>,
}

/// The points of the unbroken log after an entry.
pub(super) fn marks(chain: &Chain, after: u64) -> Vec<Mark> {
    let mut marks = Vec::<Mark>::new();
    let mut written = Some(after);
    let _ = chain.read_log(after, &mut |change| {
        match change {
            Change::Command(index, bytes) if is_write(chain.group, &bytes) => written = Some(index),
            Change::Command(..) => {}
            Change::Point(point) => {
                // A write has at most the term of the next point.
                let new = written
                    .take()
                    .map(|index| LogPosition::new(point.place.term, index));
                let last_write = new.or(marks.last().map(|last| last.last_write));
                marks.push(Mark {
                    point,
                    last_write: last_write.unwrap_or_default(),
                    passed: None,
                });
            }
        }
        Ok(true)
    });
    marks
}

/// A state that a chain can rebuild.
#[derive(Debug, Clone)]
pub(super) struct State {
    pub(super) chain: Chain,
    pub(super) mark: Mark,
    origin: Origin,
    pub(super) bytes: u64,
}

/// Which points a restore may use.
#[derive(Debug, Clone, Copy)]
pub(super) struct Cut {
    pub(super) cluster: ClusterId,
    pub(super) revision: u64,
    pub(super) until_ms: u64,
}

impl Cut {
    /// The last admitted point of each range in the log after an entry, newest first.
    fn points(self, chain: &Chain, after: u64) -> Vec<Mark> {
        let mut points = Vec::<Mark>::new();
        let mut passed = None;
        for mark in marks(chain, after).into_iter().rev() {
            let Point { place, .. } = &mark.point;
            if mark.point.saved_ms > self.until_ms {
                passed = Some(LogPosition::of(place));
            } else if mark.point.revision <= self.revision
                && (points.last()).is_none_or(|last| last.point.place.range.end != place.range.end)
            {
                points.push(Mark { passed, ..mark });
            }
        }
        points
    }

    /// The newest state of each range that a chain's own bases lead to, newest first. A damaged
    /// base is passed over.
    pub(super) fn states(self, chain: &Chain) -> Vec<State> {
        let mut states = Vec::<State>::new();
        let bases = chain.files().into_iter().rev();
        for (index, _) in bases.filter(|(_, kind)| *kind == Kind::Base) {
            let mut points = self.points(chain, index);
            points.retain(|new| {
                !(states.iter())
                    .any(|old| old.mark.point.place.range.end == new.point.place.range.end)
            });
            let is_foreign = chain.head(index).is_ok_and(|head| head.0 != self.cluster);
            if points.is_empty() || is_foreign {
                continue;
            }
            match chain.read_base(index, &mut |_, _| Ok(())) {
                Ok(bytes) => states.extend(points.into_iter().map(|mark| State {
                    chain: chain.clone(),
                    mark,
                    origin: Origin::Base(index),
                    bytes,
                })),
                Err(error) => tracing::warn!(%error, "skipping an unreadable base"),
            }
        }
        states
    }

    /// The states of all chains. One that a parent must provide is tried out, in a store `within`.
    pub(super) fn all_states(
        self,
        chains: &[Chain],
        within: &Path,
    ) -> Result<Vec<State>, BackupError> {
        let (mut states, mut young) = (Vec::new(), Vec::new());
        for chain in chains {
            let own = self.states(chain);
            if own.is_empty() && chain.files().contains(&(0, Kind::Start)) {
                young.push((chain, self.points(chain, 0)));
            }
            states.extend(own);
        }
        // Parents first: their ids are lower.
        young.sort_by_key(|(chain, _)| chain.group);
        for (chain, points) in young {
            let Some(newest) = points.first() else {
                continue;
            };
            for parent in self.parents(&states, &newest.point) {
                let state = |mark: &Mark| State {
                    chain: chain.clone(),
                    mark: mark.clone(),
                    bytes: parent.bytes / 2,
                    origin: Origin::Parent(Box::new(parent.clone())),
                };
                if Scratch::open(within)?.build(&state(newest), None).is_ok() {
                    states.extend(points.iter().map(state));
                    break;
                }
            }
        }
        Ok(states)
    }

    /// The states whose logs may split a child off, each from a base that precedes the split.
    fn parents(self, states: &[State], child: &Point) -> Vec<State> {
        let first = &child.place.range.start;
        let holds = |state: &&State| {
            let range = &state.mark.point.place.range;
            range.start < *first && range.end.as_ref().is_none_or(|end| end > first)
        };
        let whole_log = |state: &State| {
            let after = match state.origin {
                Origin::Base(index) => index,
                Origin::Parent(_) => 0,
            };
            let any = Self {
                revision: u64::MAX,
                until_ms: u64::MAX,
                ..self
            };
            let mark = any.points(&state.chain, after).into_iter().next()?;
            Some(State {
                mark,
                ..state.clone()
            })
        };
        let mut parents = Vec::from_iter(states.iter().filter(holds).filter_map(whole_log));
        parents.sort_by_key(|state| Reverse(state.mark.point.place.range.start.clone()));
        parents
    }
}
