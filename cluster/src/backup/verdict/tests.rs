//! The verdict against a model of a partition that is split once.

use enfilade_placement::{BucketId, Epoch};
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

const PARENT: PartitionId = PartitionId::new(1);
const CHILD: PartitionId = PartitionId::new(2);

/// The parent's entry at which the child gets the keys from [`MIDDLE`] on, and each log's length.
const SPLIT: u64 = 10;
const LEN: u64 = 20;
const MIDDLE: u64 = 2;

fn row(key: u64) -> RowPrefix {
    RowPrefix::of_bucket(BucketId::new(key + 1))
}

/// For each group and index, the key of a write, or `None` for a tick.
#[derive(Debug)]
struct History(Vec<Option<u64>>);

impl History {
    fn write(&self, group: PartitionId, index: u64) -> Option<u64> {
        let key = self.0[((u64::from(group.get()) * LEN + index) % (3 * LEN)) as usize]?;
        match group {
            CHILD => Some(MIDDLE + key % 2),
            PARENT if index == SPLIT => None,
            PARENT if index > SPLIT => Some(key % 2),
            _ => Some(key),
        }
    }

    /// The group and index of each write to a key that a state has.
    fn writes(&self, state: &SavedState, key: u64) -> BTreeSet<(PartitionId, u64)> {
        let own = (1..=state.position.index).map(|index| (state.group, index));
        let inherited = (1..SPLIT).filter(|_| state.group == CHILD);
        let all = own.chain(inherited.map(|index| (PARENT, index)));
        all.filter(|(group, index)| {
            self.write(*group, *index) == Some(key) && state.holds(&row(key))
        })
        .collect()
    }

    fn state(&self, group: PartitionId, index: u64) -> SavedState {
        let is_split = group == CHILD || (group == PARENT && index >= SPLIT);
        let written = (1..=index).rfind(|index| self.write(group, *index).is_some());
        SavedState {
            incarnation: Incarnation::new(1),
            group,
            range: Range {
                epoch: Epoch::new(1 + u64::from(is_split)),
                start: if group == CHILD {
                    row(MIDDLE)
                } else {
                    RowPrefix::default()
                },
                end: (is_split && group == PARENT).then(|| row(MIDDLE)),
            },
            position: LogPosition::new(1, index),
            last_write: LogPosition::new(1, written.unwrap_or(0)),
            saved_ms: 1000 * index,
            is_loadable: true,
            is_requested: true,
            nas_buckets: (group == PartitionId::ROOT).then(Vec::new),
            ..SavedState::default()
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum Damage {
    None,
    /// The log can be read up to this index, and its last point is known.
    Truncated(u64),
    Removed,
    /// All files are those of this index.
    Aged(u64),
    Misdated(u64),
}

fn damage() -> impl Strategy<Value = Damage> {
    prop_oneof![
        Just(Damage::None),
        (0..LEN).prop_map(Damage::Truncated),
        Just(Damage::Removed),
        (0..LEN).prop_map(Damage::Aged),
        any::<u64>().prop_map(Damage::Misdated),
    ]
}

/// Three enclosures, with a source of each group whose log ends at `ends`.
fn reports(history: &History, ends: &[u64], damage: &[Damage]) -> Vec<Report> {
    let report = |id: u32| {
        let mut states = Vec::new();
        for group in (0..3).map(PartitionId::new) {
            let at = (3 * id + group.get()) as usize;
            let end = history.state(group, ends[at]);
            match damage[at] {
                Damage::None => states.push(end),
                Damage::Removed => {}
                Damage::Aged(index) => states.push(history.state(group, index.min(ends[at]))),
                Damage::Misdated(saved_ms) => states.push(SavedState { saved_ms, ..end }),
                Damage::Truncated(index) => {
                    states.push(history.state(group, index.min(ends[at])));
                    states.push(SavedState {
                        is_loadable: false,
                        nas_buckets: None,
                        ..end
                    });
                }
            }
        }
        Report {
            enclosure: EnclosureId::new(id + 1),
            drives: [DriveId::new(id.into())].into(),
            states,
        }
    };
    (0..3).map(report).collect()
}

fn judged(
    request: Request,
    root: &SavedState,
    reports: &[Report],
    blobs: &[(PartitionId, u64)],
) -> Verdict {
    judge(Evidence {
        request,
        root,
        loads: None,
        reports,
        drives: &(0..3).map(DriveId::new).collect(),
        blobs: &blobs.iter().copied().collect(),
    })
}

fn history() -> impl Strategy<Value = History> {
    vec(proptest::option::of(0..4u64), 3 * LEN as usize).prop_map(History)
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 2000,
        failure_persistence: None,
        rng_seed: proptest::test_runner::RngSeed::Fixed(9),
        ..ProptestConfig::default()
    })]

    /// PROTOCOLS 9.
    #[test]
    fn complete_never_lacks_a_write_that_any_source_proves(
        history in history(),
        ends in vec(SPLIT..LEN, 9),
        damage in vec(damage(), 9),
        origin in 0..3usize,
    ) {
        let reports = reports(&history, &ends, &damage);
        let own = states(&reports[origin..=origin]).filter(|(_, state)| state.is_loadable);
        let Some((_, root)) = newest_root(own) else { return Ok(()) };
        let verdict = judged(Request::Latest, root, &reports, &[]);
        let ids = BTreeSet::from_iter(verdict.loads.iter().map(|load| load.partition));
        prop_assert_eq!(ids.len(), verdict.loads.len());
        for key in 0..4 {
            let holds = |load: &&Load| {
                let Range { start, end, .. } = &load.range;
                *start <= row(key) && end.as_ref().is_none_or(|end| row(key) < *end)
            };
            let [load] = verdict.loads.iter().filter(holds).collect::<Vec<_>>()[..] else {
                panic!("key {key} is not in exactly one partition: {verdict:?}")
            };
            for (_, proof) in states(&reports) {
                let (group, loaded) = match proof.group {
                    PartitionId::ROOT => (PartitionId::ROOT, Some(root)),
                    _ => (load.partition, load.state.as_ref()),
                };
                let has = loaded.map(|state| history.writes(state, key)).unwrap_or_default();
                if !history.writes(proof, key).is_subset(&has) {
                    prop_assert_eq!(verdict.completeness, Completeness::Incomplete);
                    prop_assert!(verdict.losses.iter().any(|loss| loss.group == group));
                    // No range is set back because of another.
                    prop_assert!(!proof.is_loadable || group == PartitionId::ROOT);
                }
            }
        }
    }

    /// PROTOCOLS 9.
    #[test]
    fn intact_sources_are_complete_whatever_their_dates_unless_a_blob_proves_a_later_write(
        history in history(),
        ends in vec(SPLIT..LEN, 9),
        dates in vec(any::<u64>().prop_map(Damage::Misdated), 9),
    ) {
        let reports = reports(&history, &ends, &dates);
        let (_, root) = newest_root(states(&reports)).unwrap();
        let state = |request, reports, blobs| judged(request, root, reports, blobs).completeness;
        prop_assert_eq!(state(Request::Latest, &reports, &[]), Completeness::Complete);
        prop_assert_eq!(state(Request::Latest, &reports, &[(CHILD, 1)]), Completeness::Incomplete);
        prop_assert_eq!(state(Request::Named, &reports, &[(CHILD, 1)]), Completeness::Complete);
        prop_assert_eq!(state(Request::Latest, &reports[1..], &[]), Completeness::Unknown);
    }
}

/// The sources at a time that each of three clocks maps to an index of every log.
fn cut_at(history: &History, indexes: [u64; 3]) -> Vec<Report> {
    let ends = indexes.map(|index| [index; 3]);
    let mut reports = reports(history, ends.as_flattened(), &[Damage::None; 9]);
    for (report, index) in reports.iter_mut().zip(indexes) {
        report
            .states
            .retain(|state| state.group != CHILD || index >= SPLIT);
        for state in report.states.clone() {
            let end = history.state(state.group, LEN - 1);
            report.states.push(SavedState {
                is_loadable: false,
                is_requested: false,
                ..end
            });
        }
        for state in report.states.iter_mut().filter(|state| state.is_requested) {
            state.passed = Some(LogPosition::new(1, index + 1));
        }
    }
    reports
}

#[test]
fn one_wrong_clock_moves_the_requested_time_in_no_group() {
    let history = History(vec![Some(3); 3 * LEN as usize]);
    for wrong in 0..LEN - 1 {
        let reports = cut_at(&history, [5, 5, wrong]);
        let verdict = judged(Request::Named, &reports[0].states[0], &reports, &[]);
        assert_eq!(verdict.completeness, Completeness::Complete, "{wrong}");
        let loaded = Vec::from_iter(
            verdict
                .loads
                .iter()
                .map(|load| (load.partition, load.entry())),
        );
        assert_eq!(loaded, [(PARENT, 5)], "{wrong}");
        // On the node with the wrong clock, the root state is not that of the time.
        let verdict = judged(Request::Named, &reports[2].states[0], &reports, &[]);
        assert_eq!(
            verdict.losses.is_empty(),
            (5..=6).contains(&wrong),
            "{wrong}"
        );
    }
}

#[test]
fn a_named_time_accepts_later_losses_except_with_a_nas_volume() {
    let history = History(vec![Some(3); 3 * LEN as usize]);
    let mut reports = cut_at(&history, [5; 3]);
    let root = reports[0].states[0].clone();
    for request in [Request::Named, Request::Backup] {
        assert_eq!(judged(request, &root, &reports, &[]).losses, []);
    }
    for state in reports.iter_mut().flat_map(|report| &mut report.states) {
        state.nas_buckets = state.nas_buckets.take().map(|_| vec!["media".to_owned()]);
    }
    for request in [Request::Named, Request::Backup] {
        let verdict = judged(request, &root, &reports, &[]);
        assert_eq!(verdict.completeness, Completeness::Incomplete);
        assert_eq!(verdict.nas_buckets, ["media"]);
    }
}

#[test]
fn backups_do_not_age_the_reported_time() {
    let history = History(vec![Some(3); 3 * LEN as usize]);
    let mut reports = reports(
        &history,
        &[15, 15, 15, 11, 11, 11, 11, 11, 11],
        &[Damage::None; 9],
    );
    for state in reports[1..]
        .iter_mut()
        .flat_map(|report| &mut report.states)
    {
        state.medium = Medium::Backup;
    }
    let verdict = judged(Request::Latest, &reports[0].states[0], &reports, &[]);
    assert_eq!(verdict.holds_ms, 15_000);
}

#[test]
fn a_time_that_only_a_disputed_clock_tells_is_unknown() {
    let history = History(vec![Some(3); 3 * LEN as usize]);
    for (ahead_ms, holds_ms) in [(0, 11_000), (400 * 86_400_000, 0)] {
        let ends = [15, 15, 15, 15, 15, 11, 15, 15, 15];
        let mut reports = reports(&history, &ends, &[Damage::None; 9]);
        reports.pop();
        reports[0].states[2].is_loadable = false;
        for state in &mut reports[1].states {
            state.saved_ms += ahead_ms;
        }
        let verdict = judged(Request::Latest, &reports[0].states[0], &reports, &[]);
        assert_eq!(verdict.completeness, Completeness::Incomplete);
        assert_eq!(verdict.holds_ms, holds_ms);
    }
}

#[test]
fn a_backup_alone_is_not_known_to_be_the_latest_state() {
    let history = History(vec![Some(3); 3 * LEN as usize]);
    let mut reports = reports(&history, &[15; 9], &[Damage::None; 9]);
    for state in reports.iter_mut().flat_map(|report| &mut report.states) {
        state.medium = Medium::Backup;
    }
    let state = |request| judged(request, &reports[0].states[0], &reports, &[]).completeness;
    assert_eq!(state(Request::Latest), Completeness::Incomplete);
    assert_eq!(state(Request::Named), Completeness::Complete);
}

#[test]
fn saved_changes_that_stop_before_a_backup_without_a_position_are_incomplete() {
    let history = History(vec![Some(3); 3 * LEN as usize]);
    for group in [PartitionId::ROOT, PARENT, CHILD] {
        for (saved_ms, is_later) in [(15_000 + LAG_MAX_MS, false), (15_001 + LAG_MAX_MS, true)] {
            let mut reports = reports(&history, &[15; 9], &[Damage::None; 9]);
            reports[2].states.push(SavedState {
                medium: Medium::Backup,
                position: LogPosition::default(),
                last_write: LogPosition::default(),
                saved_ms,
                ..history.state(group, 19)
            });
            let verdict = judged(Request::Latest, &reports[0].states[0], &reports, &[]);
            let losses = verdict.losses.iter().map(|loss| (loss.group, loss.cause));
            let expected = is_later.then_some((group, Cause::LaterBackup(EnclosureId::new(3))));
            assert_eq!(Vec::from_iter(losses), Vec::from_iter(expected));
        }
    }
}
