//! Writes the bases of chains, and removes the files that newer ones make unnecessary.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::ControlFlow;
use std::time::Duration;

use enfilade_meta::api::root::RootView;
use enfilade_meta::backup::changes::{Chain, Frame, Kind, Place};
use enfilade_placement::PartitionId;

use super::continuity::end_after;
use super::{ChainDrive, Recorder, Tail, Tails, no_space};
use crate::backup::BackupError;
use crate::backup::file::Writer;
use crate::backup::write::sync;
use crate::raft::groups::Group;
use crate::raft::store::RowRange;

/// A shorter log is not worth a new base.
const LOG_BYTES_MIN: u64 = 256 << 10;

/// A chain is read back every interval up to this size, and proportionally less often beyond it.
/// That is 2 MB/s for the 320 GB of a full node.
const VERIFIED_BYTES: u64 = 256 << 20;

/// A base is replaced at this age, because a pass over a large tier may take longer to find decay.
const BASE_AGE_MAX: Duration = Duration::from_secs(30 * 86_400);

/// The least history that a chain keeps: the groups of a restore must meet at one time.
const HISTORY_MIN: Duration = Duration::from_secs(30);

/// When bases are replaced and removed.
#[derive(Debug, Clone, Copy)]
pub struct BasePolicy {
    /// The least time between two bases of a group.
    pub interval: Duration,
    /// How far back a restore can go.
    pub history: Duration,
}

impl BasePolicy {
    /// The history that a drive keeps.
    pub fn history_on(self, drive: &ChainDrive) -> Duration {
        match drive.is_tight {
            true => HISTORY_MIN,
            false => self.history.max(HISTORY_MIN),
        }
    }
}

impl Recorder {
    /// Writes a base for each group that lacks one. With `all`, it also replaces those whose logs
    /// have grown to half their size, so that bases cost at most twice the changes, and removes old
    /// files. Returns early when `goes_on` returns false.
    ///
    /// # Errors
    /// When a base cannot be written, or a chain is damaged. The others are kept up.
    pub fn save_bases(
        &self,
        (drives, view): (&[ChainDrive], &RootView),
        (policy, all): (BasePolicy, bool),
        goes_on: &dyn Fn() -> bool,
    ) -> Result<(), BackupError> {
        let mut result = Ok(());
        let mut keep = |group: PartitionId, tail: &Tail| {
            let drive = drives.iter().find(|drive| drive.id == tail.drive);
            if let (Some(drive), Some(group)) = (drive, self.service.groups().get(group))
                && let Err(error) = self.keep_base(drive, &group, tail, policy, goes_on)
            {
                result = Err(error);
            }
        };
        let chains = || {
            let tails = self.tails.lock().clone().into_iter();
            let each =
                |(group, tails): (_, Vec<Tail>)| tails.into_iter().map(move |tail| (group, tail));
            Vec::from_iter(tails.flat_map(each))
        };
        let mut tried = BTreeSet::new();
        let mut due = if all { chains() } else { Vec::new() };
        loop {
            // The child of a split does not wait for all the others.
            let mut next = chains();
            next.retain(|(group, tail)| self.base_of(*group, tail).is_none());
            next.extend(due.pop());
            for (group, tail) in next {
                if tried.insert((group, tail.drive)) {
                    keep(group, &tail);
                }
            }
            if due.is_empty() {
                break;
            }
        }
        if !all {
            return result;
        }
        let tails = self.tails.lock().clone();
        // A child without a base depends on the old files of its parent.
        let groups = self.service.groups().all();
        let are_based = groups.iter().all(|group| self.are_based(&tails, group.id));
        let mut pruned = drives.to_vec();
        pruned.retain(|drive| are_based || drive.is_tight);
        if !pruned.is_empty() {
            self.prune(&pruned, view, &tails, policy);
        }
        result
    }

    fn age(&self, chain: &Chain, base: u64) -> Option<Duration> {
        let now_ms = self.service.env().clock.wall_ms();
        let (_, saved_ms) = chain.head(base).ok()?;
        Some(Duration::from_millis(now_ms.abs_diff(saved_ms)))
    }

    fn keep_base(
        &self,
        drive: &ChainDrive,
        group: &Group,
        tail: &Tail,
        policy: BasePolicy,
        goes_on: &dyn Fn() -> bool,
    ) -> Result<(), BackupError> {
        let (chain, size) = (self.chain(drive, group.id), |path| {
            fs::metadata(path).map_or(0, |one| one.len())
        });
        if self.damage(group.id, tail).is_some() {
            return Ok(());
        }
        let (files, mut space) = (chain.files(), drive.space);
        let newest = files
            .iter()
            .rfind(|(index, kind)| *kind == Kind::Base && *index >= tail.start);
        if let Some((base, age)) = newest.and_then(|base| Some((*base, self.age(&chain, base.0)?)))
        {
            self.bases.lock().insert((group.id, drive.id), base.0);
            let later = files.iter().filter(|file| **file > base);
            let log: u64 = later.map(|file| size(chain.path(*file))).sum();
            let has_grown = log > LOG_BYTES_MIN.max(size(chain.path(base)) / 2);
            if age < BASE_AGE_MAX && !(has_grown && (age >= policy.interval || drive.is_tight)) {
                let factor = (log + size(chain.path(base))).div_ceil(VERIFIED_BYTES);
                let period =
                    (policy.interval).saturating_mul(factor.try_into().unwrap_or(u32::MAX));
                return self.verify(&chain, tail, (base.0, age), period, goes_on);
            }
            // On a full drive too: only a new base lets the log be removed.
            space = space.max(log);
        }
        let written = self.write_base(&chain, group, space, goes_on);
        let _ = fs::remove_file(chain.folder.join(PARTIAL));
        if let Some(index) = written? {
            self.bases.lock().insert((group.id, drive.id), index);
        }
        Ok(())
    }

    /// Reads a base and the log after it, once a period. A damaged chain starts again.
    fn verify(
        &self,
        chain: &Chain,
        tail: &Tail,
        (base, age): (u64, Duration),
        period: Duration,
        goes_on: &dyn Fn() -> bool,
    ) -> Result<(), BackupError> {
        let id = (chain.group, tail.drive);
        let last = self.verified.lock().get(&id).copied();
        let last = last.filter(|(index, _)| *index == base).unwrap_or_default();
        if age.abs_diff(last.1) < period || base > tail.last.index {
            return Ok(());
        }
        let broken = || BackupError::Damaged {
            path: chain.folder.clone(),
            reason: "the log ends too early".to_owned(),
        };
        let read = chain.read_base(base, &mut |_, _| goes_on().then_some(()).ok_or_else(broken));
        if !goes_on() {
            return Ok(());
        }
        self.verified.lock().insert(id, (base, age));
        let read = read.and_then(|_| {
            let end = end_after(chain, base).filter(|(end, _)| end.index >= tail.last.index);
            end.map(drop).ok_or_else(broken)
        });
        if read.is_err() {
            self.damaged.lock().insert(id, tail.last.index);
        }
        read
    }

    /// Writes a base, reads it back and names it. `None` if it was abandoned.
    fn write_base(
        &self,
        chain: &Chain,
        group: &Group,
        space: u64,
        goes_on: &dyn Fn() -> bool,
    ) -> Result<Option<u64>, BackupError> {
        let path = chain.folder.join(PARTIAL);
        if space == 0 {
            return Err(no_space(&chain.folder));
        }
        let mut writer = Writer::create(&path)?;
        let (cluster, clock) = (
            self.service.peers().identity().cluster,
            &self.service.env().clock,
        );
        writer.add(&Frame::Base(cluster, clock.wall_ms()))?;
        let (begun, mut state) = (RefCell::new(None), Ok(goes_on()));
        let mut begin = |place: Place, ranges: &[RowRange]| {
            *begun.borrow_mut() = Some((place.index, ranges.to_vec()));
            Ok(true)
        };
        let read = group.read_all(&mut begin, &mut |range, rows| {
            let table = begun
                .borrow()
                .as_ref()
                .map_or(0, |(_, all)| all[range].table);
            state = writer.add(&Frame::Rows(table, rows)).map(|()| goes_on());
            if writer.bytes() > space {
                state = Err(no_space(&chain.folder));
            }
            match state {
                Ok(true) => ControlFlow::Continue(()),
                _ => ControlFlow::Break(()),
            }
        });
        let (true, Some((index, _))) = (state?, begun.into_inner()) else {
            return Ok(None);
        };
        read.map_err(BackupError::io(&path))?;
        writer.add(&Frame::End(index))?;
        writer.finish()?;
        chain.read_rows(&path, index, &mut |_, _| Ok(()))?;
        fs::rename(&path, chain.path((index, Kind::Base))).map_err(BackupError::io(&path))?;
        sync(&chain.folder).map(|()| Some(index))
    }

    /// Removes the history that is older than the policy asks for. Failures are retried.
    fn prune(&self, drives: &[ChainDrive], view: &RootView, tails: &Tails, policy: BasePolicy) {
        let (now, mut unused) = (self.service.env().clock.now(), BTreeMap::new());
        for drive in drives {
            let history = policy.history_on(drive);
            for chain in Chain::find(&drive.folder, 0) {
                let is_current = chain.incarnation == view.incarnation;
                let mut continued = tails.get(&chain.group).into_iter().flatten();
                if is_current && continued.any(|tail| tail.drive == drive.id) {
                    // A wrong clock would make all of the history look old.
                    if drive.is_tight || self.service.is_clock_right() {
                        self.shorten(&chain, history);
                    }
                    continue;
                }
                let is_replaced = self.are_based(tails, chain.group)
                    && self.compared.lock().contains(&(drive.id, chain.group));
                let is_needed = match is_current {
                    true => !is_replaced && self.is_expected(view, chain.group),
                    false => view.keeps_unnamed() || chain.incarnation > view.incarnation,
                };
                let since = self
                    .unused
                    .lock()
                    .get(&chain.folder)
                    .copied()
                    .unwrap_or(now);
                if !is_needed && now.saturating_sub(since) >= history {
                    let _ = fs::remove_dir_all(&chain.folder);
                    let _ = chain.folder.parent().map(fs::remove_dir);
                } else if !is_needed {
                    tracing::trace!(target: "guard", "unused saved changes are kept for a time");
                    unused.insert(chain.folder, since);
                }
            }
        }
        *self.unused.lock() = unused;
    }

    /// Whether this process should hold a replica, even if it has lost it.
    fn is_expected(&self, view: &RootView, group: PartitionId) -> bool {
        let hosts = view.replicas_of(group);
        hosts.contains(&self.service.replica()) || self.service.groups().get(group).is_some()
    }

    /// Removes the files before the newest base that is at least as old as `history`.
    fn shorten(&self, chain: &Chain, history: Duration) {
        let files = chain.files();
        let now_ms = self.service.env().clock.wall_ms();
        // A base that a wrong clock has dated ahead is not old.
        let is_old = |index| {
            let age = |(_, saved_ms)| Duration::from_millis(now_ms.saturating_sub(saved_ms));
            chain.head(index).map(age).is_ok_and(|age| age >= history)
        };
        let base = files
            .iter()
            .rfind(|(index, kind)| *kind == Kind::Base && is_old(*index));
        let Some((base, _)) = base else { return };
        let log = files
            .iter()
            .rfind(|(index, kind)| *kind != Kind::Base && index < base);
        let first = log.map_or(0, |(index, _)| *index);
        for (index, kind) in &files {
            if *index < if *kind == Kind::Base { *base } else { first } {
                let _ = fs::remove_file(chain.path((*index, *kind)));
            }
        }
    }
}

/// The name of a base that has not been verified.
const PARTIAL: &str = "partial";
