//! Decides what a restore loads, and whether that is all (PROTOCOLS 9). Everything here is pure.
//!
//! Each process reports the states that its stores, saved changes and backups hold. A state that
//! cannot be loaded still proves that its writes were made.
//!
//! States are ordered by incarnation, by the splits of their range, and by log position. Times can
//! only raise a doubt, because any clock may have been wrong.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use enfilade_meta::api::key::RowPrefix;
use enfilade_meta::backup::changes::{Place, Range};
use enfilade_placement::{DriveId, EnclosureId, Incarnation, PartitionId};
use serde::{Deserialize, Serialize};

#[cfg(test)]
mod tests;

/// An idle group saves a point every 30 seconds. A log that ends this much earlier than another
/// source has stopped.
pub(super) const LAG_MAX_MS: u64 = 45_000;

/// A place in a group's log. As in Raft, a higher one has every committed entry of a lower one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct LogPosition {
    /// False for a backup from below level 4. Its `index` only orders it among those.
    pub is_known: bool,
    pub term: u64,
    pub index: u64,
}

impl LogPosition {
    pub(crate) const fn new(term: u64, index: u64) -> Self {
        Self {
            is_known: true,
            term,
            index,
        }
    }

    pub(super) const fn of(place: &Place) -> Self {
        Self::new(place.term, place.index)
    }
}

/// The kinds of sources.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Medium {
    Backup,
    #[default]
    Changes,
    /// The metadata store of a replica.
    Store,
}

/// A state of a group that a source holds, or once held.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SavedState {
    pub medium: Medium,
    pub folder: String,
    pub incarnation: Incarnation,
    pub group: PartitionId,
    pub range: Range,
    pub position: LogPosition,
    /// No entry after this one changes a key, a bucket or a document.
    pub last_write: LogPosition,
    /// The revision of a root state; for a partition, the least that knows all that it names.
    pub revision: u64,
    /// When it was current, in milliseconds of Unix time by its source's clock; 0 if unknown.
    pub saved_ms: u64,
    pub bytes: u64,
    /// Whether it was read in full, by a process that can load it.
    pub is_loadable: bool,
    /// Whether it is in the folder, and from before the time, that the operator has named.
    pub is_requested: bool,
    /// The first point of its log after that time.
    pub passed: Option<LogPosition>,
    /// Whether its log ends well before the others on the same node.
    pub ends_early: bool,
    /// The buckets of NAS volumes, in a root state that was read.
    pub nas_buckets: Option<Vec<String>>,
}

impl SavedState {
    /// Orders the states that hold one key. A split leaves each of its halves newer than the whole.
    pub(super) fn rank(&self) -> impl Ord + '_ {
        let Range { start, epoch, .. } = &self.range;
        (self.incarnation, start, *epoch, self.position)
    }

    /// Whether its range reaches up to `end`.
    pub(super) fn reaches(&self, end: Option<&RowPrefix>) -> bool {
        (self.range.end.as_ref()).is_none_or(|own| end.is_some_and(|end| own >= end))
    }

    fn holds(&self, key: &RowPrefix) -> bool {
        self.range.start <= *key && (self.range.end.as_ref()).is_none_or(|end| key < end)
    }

    /// Whether it has a write that another state of the same keys lacks.
    fn exceeds(&self, other: &Self) -> bool {
        if self.incarnation != other.incarnation || self.range.start != other.range.start {
            return self.rank() > other.rank();
        }
        let is_root = self.group == PartitionId::ROOT;
        match self.position.is_known && other.position.is_known {
            false if is_root && self.nas_buckets.is_some() => self.revision > other.revision,
            _ => self.last_write > other.position,
        }
    }
}

/// The states on the devices of one process.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Report {
    pub enclosure: EnclosureId,
    /// The drives that were read.
    pub drives: BTreeSet<DriveId>,
    pub states: Vec<SavedState>,
}

/// The state that the operator has asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    Latest,
    /// The last of the states that are [requested](SavedState::is_requested).
    Named,
    /// A full backup that one node has restored.
    Backup,
}

/// A partition of the restored cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    pub partition: PartitionId,
    pub range: Range,
    pub enclosure: EnclosureId,
    /// The state whose rows in that range it gets. Without one, it begins empty.
    pub state: Option<SavedState>,
}

/// The reason that writes are lost, or may be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// No source can provide the range.
    NoSource,
    /// This enclosure has, or had, a later state.
    Later(EnclosureId),
    /// Only a state from before a split can provide the range.
    BeforeSplit,
    /// All saved changes of the group are gone, or stop long before those of the others.
    EndsEarly,
    /// This enclosure has a backup without a position, which is dated well after the loaded state.
    LaterBackup(EnclosureId),
    /// By most clocks, the root state has writes from after the requested time.
    TooLate,
    /// The drives hold committed blobs that no record names.
    Blobs,
}

/// Writes that a restore lacks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loss {
    pub group: PartitionId,
    pub range: Range,
    pub cause: Cause,
    /// The Unix times between which they were made, in milliseconds; 0 if unknown.
    pub from_ms: u64,
    pub to_ms: u64,
    /// The number of blobs, or else of log entries; 0 if unknown.
    pub count: u64,
}

/// Whether a restore has every write up to the requested point.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Completeness {
    Complete,
    Incomplete,
    Unknown,
}

/// All that is known about a restore.
#[derive(Debug, Clone, Copy)]
pub struct Evidence<'a> {
    pub request: Request,
    pub root: &'a SavedState,
    /// The partitions, once they have been chosen.
    pub loads: Option<&'a [Load]>,
    pub reports: &'a [Report],
    /// The drives of the cluster.
    pub drives: &'a BTreeSet<DriveId>,
    /// The committed blobs in each partition's range that no record names.
    pub blobs: &'a BTreeMap<PartitionId, u64>,
}

/// The result of [`judge`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verdict {
    pub completeness: Completeness,
    pub loads: Vec<Load>,
    /// The Unix time up to which the loaded states have every write, in milliseconds; 0 if unknown.
    pub holds_ms: u64,
    /// The same for the root state alone.
    pub root_ms: u64,
    pub losses: Vec<Loss>,
    /// The drives that no report covers.
    pub missing: Vec<DriveId>,
    /// The buckets whose NAS volumes may have no other copy of later files.
    pub nas_buckets: Vec<String>,
    /// A root state from which a restore would lose less.
    pub better: Option<(EnclosureId, SavedState)>,
}

type Held<'a> = (EnclosureId, &'a SavedState);

fn states(reports: &[Report]) -> impl Iterator<Item = Held<'_>> {
    (reports.iter()).flat_map(|report| report.states.iter().map(|state| (report.enclosure, state)))
}

/// The newest of some root states. A backup without a position is ordered by its revision.
pub fn newest_root<'a, T>(
    roots: impl Iterator<Item = (T, &'a SavedState)>,
) -> Option<(T, &'a SavedState)> {
    let roots = roots.filter(|(_, state)| state.group == PartitionId::ROOT);
    let (placed, unplaced): (Vec<_>, Vec<_>) = roots.partition(|(_, one)| one.position.is_known);
    let placed = (placed.into_iter()).max_by_key(|(_, one)| (one.incarnation, one.position));
    // The last of equal ones wins.
    (unplaced.into_iter().chain(placed)).max_by_key(|(_, one)| (one.incarnation, one.revision))
}

/// The lower of the middle values, which a minority cannot move beyond the others.
fn median<T>(mut values: Vec<T>, order: impl Fn(&T, &T) -> std::cmp::Ordering) -> Option<T> {
    values.sort_by(order);
    let middle = values.len().checked_sub(1)? / 2;
    Some(values.swap_remove(middle))
}

/// The one state of each group to which most replicas' clocks map the requested time.
struct Cuts<'a>(BTreeMap<PartitionId, &'a SavedState>);

impl<'a> Cuts<'a> {
    fn of(incarnation: Incarnation, reports: &'a [Report]) -> Self {
        let mut votes = BTreeMap::<_, BTreeMap<_, &SavedState>>::new();
        for (enclosure, state) in states(reports) {
            if state.passed.is_some() && state.incarnation == incarnation {
                let vote = votes.entry(state.group).or_default().entry(enclosure);
                let vote = vote.or_insert(state);
                *vote = std::cmp::max_by_key(*vote, state, |one| one.position);
            }
        }
        let cut = |(group, votes): (_, BTreeMap<_, &'a SavedState>)| {
            let votes = Vec::from_iter(votes.into_values());
            Some((group, median(votes, |a, b| a.position.cmp(&b.position))?))
        };
        Self(votes.into_iter().filter_map(cut).collect())
    }

    fn admits(&self, state: &SavedState) -> bool {
        let start = &state.range.start;
        // A parent has a lower id. If it still holds these keys, the child was born later.
        let mut parents = self.0.range(..state.group).map(|(_, cut)| *cut);
        let is_parent = |cut: &SavedState| {
            cut.group != PartitionId::ROOT && cut.range.start < *start && cut.holds(start)
        };
        state.is_requested
            && (self.0.get(&state.group)).is_none_or(|cut| state.position <= cut.position)
            && !parents.any(is_parent)
    }
}

/// Gives every key the newest state that can be loaded with `root`. Ranges without one go to
/// `fallback`. Among equal states, the node with the fewest bytes so far gets the partition.
pub fn plan(root: &SavedState, reports: &[Report], fallback: EnclosureId) -> Vec<Load> {
    let cuts = Cuts::of(root.incarnation, reports);
    let mut by_start = BTreeMap::<&RowPrefix, Vec<Held<'_>>>::new();
    let mut bounds = BTreeSet::from([RowPrefix::default()]);
    for held @ (_, state) in states(reports) {
        let fits = state.incarnation == root.incarnation && state.revision <= root.revision;
        if state.group != PartitionId::ROOT && state.is_loadable && fits && cuts.admits(state) {
            by_start.entry(&state.range.start).or_default().push(held);
            bounds.insert(state.range.start.clone());
            bounds.extend(state.range.end.clone());
        }
    }
    let mut last_id = states(reports)
        .map(|(_, one)| one.group.get())
        .max()
        .unwrap_or(0);
    let mut loads = Vec::<Load>::new();
    let mut bytes = BTreeMap::<EnclosureId, u64>::new();
    let ends = bounds.iter().skip(1).cloned().map(Some).chain([None]);
    for (start, end) in bounds.iter().zip(ends) {
        let best = by_start
            .range::<&RowPrefix, _>(..=start)
            .rev()
            .find_map(|(_, held)| {
                let holding = held.iter().filter(|(_, state)| state.holds(start));
                holding
                    .max_by_key(|(host, state)| (state.rank(), Reverse((bytes.get(host), *host))))
            });
        let (enclosure, state) = best.map_or((fallback, None), |(host, one)| (*host, Some(*one)));
        if let Some(last) = loads.last_mut()
            && last.state.as_ref().map(SavedState::rank) == state.map(SavedState::rank)
        {
            last.range.end = end;
            continue;
        }
        *bytes.entry(enclosure).or_default() += state.map_or(0, |one| one.bytes);
        let own = state.filter(|state| state.range.start == *start);
        last_id += u32::from(own.is_none());
        loads.push(Load {
            partition: own.map_or(PartitionId::new(last_id), |state| state.group),
            range: Range {
                epoch: state.map_or(enfilade_placement::Epoch::FIRST, |one| one.range.epoch),
                start: start.clone(),
                end,
            },
            enclosure,
            state: state.cloned(),
        });
    }
    loads
}

/// Returns what to load, and what it lacks. Naming a time or a backup accepts later losses, unless
/// there are NAS volumes.
pub fn judge(evidence: Evidence<'_>) -> Verdict {
    let Evidence { root, reports, .. } = evidence;
    let nas_buckets = nas_buckets(root, reports);
    let needs_latest = evidence.request == Request::Latest || !nas_buckets.is_empty();
    let cuts = Cuts::of(root.incarnation, reports);
    let is_named = |state: &SavedState| evidence.request != Request::Backup && cuts.admits(state);
    let mut proofs =
        Vec::from_iter(states(reports).filter(|(_, one)| needs_latest || is_named(one)));
    proofs.retain(|(_, state)| state.incarnation >= root.incarnation);
    let read = BTreeSet::from_iter(reports.iter().flat_map(|report| &report.drives));
    let missing = evidence.drives.iter().filter(|id| !read.contains(id));
    let missing = Vec::from_iter(missing.copied());
    let fallback = reports.first().map(|one| one.enclosure).unwrap_or_default();
    let loads = evidence
        .loads
        .map_or_else(|| plan(root, reports, fallback), <[_]>::to_vec);
    let whole = Load {
        partition: PartitionId::ROOT,
        range: root.range.clone(),
        enclosure: fallback,
        state: Some(root.clone()),
    };
    let (mut losses, mut times) = (Vec::new(), Vec::new());
    let disputed = disputed_clocks(reports);
    for load in [&whole].into_iter().chain(&loads) {
        let mut about = proofs.clone();
        about.retain(|(_, state)| concerns(state, load));
        let named = about.iter().filter(|(_, state)| is_named(state));
        let from_ms = time_of(load, named, &disputed);
        times.extend(load.state.as_ref().map(|_| from_ms));
        let blobs = evidence.blobs.get(&load.partition).filter(|_| needs_latest);
        let blobs = blobs.map(|count| (Cause::Blobs, 0, *count));
        let found = lack_of(load, &about, evidence.request).or(blobs);
        let found = found.or_else(|| later_backup(load, &about, from_ms));
        let found = found.or_else(|| is_too_late(load, reports).then_some((Cause::TooLate, 0, 0)));
        losses.extend(found.map(|(cause, to_ms, count)| Loss {
            group: load.partition,
            range: load.range.clone(),
            cause,
            from_ms,
            to_ms,
            count,
        }));
    }
    if evidence.loads.is_none() && !missing.is_empty() {
        // Other nodes may yet provide these ranges.
        losses.retain(|loss| loss.cause != Cause::NoSource);
    }
    let better = newest_root(
        proofs
            .iter()
            .copied()
            .filter(|(_, state)| state.is_loadable),
    );
    let better = better.filter(|(_, state)| state.exceeds(root) || state.revision > root.revision);
    Verdict {
        completeness: match (losses.is_empty(), missing.is_empty()) {
            (false, _) => Completeness::Incomplete,
            (true, false) => Completeness::Unknown,
            (true, true) => Completeness::Complete,
        },
        root_ms: times[0],
        holds_ms: times.into_iter().min().unwrap_or(0),
        better: better.map(|(enclosure, state)| (enclosure, state.clone())),
        loads,
        losses,
        missing,
        nas_buckets,
    }
}

/// Those of the newest root state that was read.
fn nas_buckets(root: &SavedState, reports: &[Report]) -> Vec<String> {
    let read = states(reports).chain([(EnclosureId::default(), root)]);
    let newest = newest_root(read.filter(|(_, state)| state.nas_buckets.is_some()));
    let names = newest.and_then(|(_, state)| state.nas_buckets.clone());
    names.unwrap_or_default()
}

/// Whether a state has keys of a partition, or both are of the root group.
fn concerns(state: &SavedState, load: &Load) -> bool {
    let Range { start, end, .. } = &load.range;
    let first = &state.range.start;
    (state.group == PartitionId::ROOT) == (load.partition == PartitionId::ROOT)
        && (state.holds(start) || (first > start && end.as_ref().is_none_or(|end| first < end)))
}

/// Whether a state tells the time of its enclosure. A node without a replica may hold a backup,
/// whose age says nothing about its clock.
fn is_dated(state: &SavedState) -> bool {
    state.saved_ms > 0 && state.medium != Medium::Backup
}

/// The enclosures that date a state well after another one dates a later state of the same group.
fn disputed_clocks(reports: &[Report]) -> BTreeSet<EnclosureId> {
    let mut groups = BTreeMap::<_, Vec<Held<'_>>>::new();
    for held @ (_, state) in states(reports).filter(|(_, state)| is_dated(state)) {
        let group = groups.entry((state.incarnation, state.group));
        group.or_default().push(held);
    }
    let mut disputed = BTreeSet::new();
    for held in groups.values() {
        let is_disputed = |(enclosure, state): &&Held<'_>| {
            held.iter().any(|(other, later)| {
                other != enclosure
                    && later.position > state.position
                    && later.saved_ms.saturating_add(LAG_MAX_MS) < state.saved_ms
            })
        };
        disputed.extend(held.iter().filter(is_disputed).map(|(id, _)| *id));
    }
    disputed
}

/// The last time at which a group had no write that its load lacks, by most replicas' clocks. It is
/// unknown if only a `disputed` one tells it.
fn time_of<'a>(
    load: &Load,
    about: impl Iterator<Item = &'a Held<'a>>,
    disputed: &BTreeSet<EnclosureId>,
) -> u64 {
    let Some(loaded) = &load.state else {
        return 0;
    };
    let mut last = BTreeMap::new();
    for (enclosure, state) in about {
        if is_dated(state) && state.group == loaded.group && !state.exceeds(loaded) {
            let known = last.entry(*enclosure).or_default();
            *known = (state.position, state.saved_ms).max(*known);
        }
    }
    if last.len() == 1 && last.keys().all(|id| disputed.contains(id)) {
        return 0;
    }
    let times = Vec::from_iter(last.into_values().map(|(_, saved_ms)| saved_ms));
    median(times, Ord::cmp).unwrap_or(loaded.saved_ms)
}

/// The cause for which a load lacks writes, the time of the last, and the number of log entries.
fn lack_of(load: &Load, about: &[Held<'_>], request: Request) -> Option<(Cause, u64, u64)> {
    let Some(loaded) = &load.state else {
        return Some((Cause::NoSource, 0, 0));
    };
    let later = about.iter().filter(|(_, state)| state.exceeds(loaded));
    if let Some((enclosure, state)) = later.max_by_key(|(_, state)| state.rank()) {
        let is_same_log = (state.incarnation, state.group) == (loaded.incarnation, loaded.group);
        let count = match is_same_log && loaded.position.is_known {
            true => state.last_write.index.saturating_sub(loaded.position.index),
            false => 0,
        };
        return Some((Cause::Later(*enclosure), state.saved_ms, count));
    }
    let has_split = |(_, state): &Held<'_>| {
        state.group == loaded.group && !state.reaches(loaded.range.end.as_ref())
    };
    if load.range != loaded.range || about.iter().any(has_split) {
        return Some((Cause::BeforeSplit, 0, 0));
    }
    // A backup does not tell whether the group went on.
    let mut logs = about.iter().map(|(_, state)| state).filter(|state| {
        state.group == loaded.group && state.is_requested && state.medium != Medium::Backup
    });
    let Some(first) = logs.next() else {
        return (request == Request::Latest).then_some((Cause::EndsEarly, 0, 0));
    };
    (first.ends_early && logs.all(|state| state.ends_early)).then_some((Cause::EndsEarly, 0, 0))
}

/// A backup from below level 4 ranks under all saved changes, even if those have stopped before it.
fn later_backup(load: &Load, about: &[Held<'_>], time_ms: u64) -> Option<(Cause, u64, u64)> {
    let loaded = load.state.as_ref()?;
    let unplaced = about.iter().filter(|(_, state)| !state.position.is_known);
    let (enclosure, backup) = unplaced.max_by_key(|(_, state)| state.saved_ms)?;
    let is_later = backup.saved_ms > time_ms.saturating_add(LAG_MAX_MS);
    let cause = Cause::LaterBackup(*enclosure);
    (loaded.medium == Medium::Changes && is_later).then_some((cause, backup.saved_ms, 0))
}

/// Whether most replicas had passed the requested time before the root state's last write. That
/// state was chosen by one clock, before the others could be asked.
fn is_too_late(load: &Load, reports: &[Report]) -> bool {
    let Some(root) = load
        .state
        .as_ref()
        .filter(|one| one.group == PartitionId::ROOT)
    else {
        return false;
    };
    let passed = |report: &Report| {
        let own = report.states.iter();
        let own = own.filter(|one| (one.incarnation, one.group) == (root.incarnation, root.group));
        own.filter_map(|state| state.passed).max()
    };
    let votes = Vec::from_iter(reports.iter().filter_map(passed));
    median(votes, |a, b| b.cmp(a)).is_some_and(|passed| root.last_write > passed)
}
