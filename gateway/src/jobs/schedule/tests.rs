use enfilade_meta::api::key::RowPrefix;
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::work::QueueStatus;
use enfilade_placement::BucketId;

use super::*;
use crate::store::rules::REAL_DAY;

const NOW: u64 = 1_000_000_000;
const TIER: RemoteId = RemoteId(7);
const TIMING: Timing = Timing {
    day: REAL_DAY,
    min_age: Duration::from_secs(10),
    tight: false,
};

fn partition(id: u32, tasks: Vec<Task>, queues: Vec<QueueStatus>) -> WorkStatus {
    WorkStatus {
        partition: PartitionId::new(id),
        start: RowPrefix::default(),
        end: None,
        now: GroupTime(NOW),
        wall_ms: NOW,
        tasks,
        queues,
        remotes: Vec::new(),
    }
}

fn task(job: &Job, done: bool, lease_until: u64, state: &TaskState) -> Task {
    Task {
        job: job.id,
        fence: 3,
        holder: String::new(),
        lease_until: GroupTime(lease_until),
        done,
        cursor: None,
        state: state.encode(),
    }
}

fn queue(queue: Queue, head: (u64, u64), after: Option<(u32, u64)>) -> QueueStatus {
    QueueStatus {
        queue,
        len: 1,
        head: Some((head.0, GroupTime(head.1))),
        dropped: 0,
        after: after.map(|(parent, sequence)| (PartitionId::new(parent), sequence)),
    }
}

fn standing(spec: JobSpec) -> Job {
    Job::new(spec.standing_id().unwrap(), spec, 0)
}

fn claimed(job: &Job, shape: Shape, all: &[WorkStatus]) -> Vec<u32> {
    let claims = due(job, shape, TIMING, all);
    claims.iter().map(|claim| claim.partition.get()).collect()
}

#[test]
fn a_task_is_due_unless_it_is_leased_done_or_backing_off() {
    let (tier, repair) = (TIER, false);
    let job = Job::new(JobId(5), JobSpec::Sweep { tier, repair }, 1);
    let (fresh, mut waiting) = (TaskState::default(), TaskState::default());
    waiting.back_off("down", NOW);
    let mut all = vec![
        partition(1, vec![task(&job, true, 0, &fresh)], vec![]),
        partition(2, vec![task(&job, false, NOW + 1, &fresh)], vec![]),
        partition(3, vec![task(&job, false, NOW, &fresh)], vec![]),
        partition(4, vec![task(&job, false, 0, &waiting)], vec![]),
        partition(5, vec![], vec![]),
    ];
    assert_eq!(claimed(&job, Shape::Scan, &all), [3, 5]);
    let closing = |shape, all: &[_]| due(&job, shape, TIMING, all)[0].id == job.closing_id();
    assert!(closing(Shape::Single, &all) && !closing(Shape::Scan, &all));
    all[3].tasks[0].done = true;
    assert_eq!(failure(job.id, &all).unwrap(), "down");
    assert!(closing(Shape::Scan, &all));
}

#[test]
fn a_standing_scan_repeats_hourly_and_when_its_rules_change() {
    let job = Job {
        rules: 9,
        ..standing(JobSpec::Lifecycle)
    };
    let passed = |id, age: u64, rules| {
        let state = TaskState {
            began_ms: NOW - age,
            rules,
            ..TaskState::default()
        };
        partition(id, vec![task(&job, true, 0, &state)], vec![])
    };
    let all = [
        passed(1, 3_599_999, 9),
        passed(2, 3_600_000, 9),
        passed(3, 0, 8),
    ];
    assert_eq!(claimed(&job, Shape::Scan, &all), [2, 3]);
}

#[test]
fn a_change_of_a_bucket_is_due_only_in_its_partitions() {
    let [unchanged, changed] = [1, 2].map(BucketId::new);
    let job = Job {
        rules: 9,
        bucket_rules: vec![(unchanged, 8), (changed, 9)],
        ..standing(JobSpec::Lifecycle)
    };
    let state = TaskState {
        began_ms: NOW,
        rules: 8,
        ..TaskState::default()
    };
    let starts = [
        RowPrefix::default(),
        RowPrefix::of_keys_from(unchanged, "m"),
        RowPrefix::of_keys_from(changed, "m"),
        RowPrefix::of_bucket(BucketId::new(3)),
    ];
    let passed = |index: usize| WorkStatus {
        start: starts[index].clone(),
        end: starts.get(index + 1).cloned(),
        ..partition(index as u32 + 1, vec![task(&job, true, 0, &state)], vec![])
    };
    assert_eq!(
        claimed(&job, Shape::Scan, &[0, 1, 2, 3].map(passed)),
        [2, 3]
    );
}

#[test]
fn garbage_waits_for_its_age_and_for_manifests() {
    let (garbage, manifests) = (Queue::Garbage(TIER), Queue::Manifests(TIER));
    let old = NOW - 10_000;
    let behind = |since| {
        vec![
            queue(garbage, (1, old), None),
            queue(manifests, (2, since), None),
        ]
    };
    let all = [
        partition(1, vec![], vec![queue(garbage, (1, old), None)]),
        partition(2, vec![], vec![queue(garbage, (1, old + 1), None)]),
        partition(3, vec![], behind(old)),
        partition(4, vec![], behind(old + 1)),
        partition(5, vec![], vec![]),
    ];
    let job = standing(JobSpec::Queue(garbage));
    assert_eq!(claimed(&job, Shape::Drain(garbage), &all), [1, 4]);
}

#[test]
fn the_child_of_a_split_waits_for_the_older_entries_of_its_parent() {
    let kind = Queue::Replication(TIER);
    let job = standing(JobSpec::Queue(kind));
    let family = |oldest| {
        [
            partition(1, vec![], vec![queue(kind, (oldest, 0), None)]),
            partition(2, vec![], vec![queue(kind, (30, 0), Some((1, 10)))]),
        ]
    };
    assert_eq!(claimed(&job, Shape::Drain(kind), &family(10)), [1]);
    assert_eq!(claimed(&job, Shape::Drain(kind), &family(11)), [1, 2]);
}

#[test]
fn a_partition_rests_until_time_alone_can_make_a_task_due() {
    let seconds = |job: &Job, shape, partition: &WorkStatus, first| {
        let rest = rest(job, (shape, TIMING), partition, first);
        (rest < REAL_DAY).then_some(rest.as_secs())
    };
    let (empty, garbage) = (partition(1, vec![], vec![]), Queue::Garbage(TIER));
    let (drain, shape) = (standing(JobSpec::Queue(garbage)), Shape::Drain(garbage));
    assert_eq!(seconds(&drain, shape, &empty, true), None);
    let young = partition(1, vec![], vec![queue(garbage, (1, NOW - 3000), None)]);
    assert_eq!(seconds(&drain, shape, &young, true), Some(7));

    let mut scan = standing(JobSpec::Lifecycle);
    let state = TaskState {
        began_ms: NOW - 600_000,
        ..TaskState::default()
    };
    let done = partition(1, vec![task(&scan, true, 0, &state)], vec![]);
    let leased = partition(1, vec![task(&scan, false, NOW + 1, &state)], vec![]);
    assert_eq!(seconds(&scan, Shape::Scan, &done, false), Some(3000));
    assert_eq!(seconds(&scan, Shape::Scan, &leased, false), Some(0));
    assert_eq!(seconds(&scan, Shape::Single, &empty, true), Some(0));
    assert_eq!(seconds(&scan, Shape::Single, &empty, false), None);
    scan.rules = 1;
    assert_eq!(seconds(&scan, Shape::Scan, &done, false), Some(0));

    let (tier, repair) = (TIER, false);
    let mut job = Job::new(JobId(5), JobSpec::Sweep { tier, repair }, 1);
    let done = partition(1, vec![task(&job, true, 0, &state)], vec![]);
    assert_eq!(seconds(&job, Shape::Single, &done, false), Some(0));
    job.record.state = JobState::Done;
    assert_eq!(seconds(&job, Shape::Single, &done, true), Some(60));
    assert_eq!(seconds(&job, Shape::Single, &empty, true), None);
}

#[test]
fn inline_objects_are_scanned_daily_and_every_minute_while_a_device_is_tight() {
    let job = standing(JobSpec::Inline);
    let state = TaskState {
        began_ms: NOW - 20_000,
        ..TaskState::default()
    };
    let status = partition(1, vec![task(&job, true, 0, &state)], vec![]);
    let left = |tight| {
        rest(
            &job,
            (Shape::Scan, Timing { tight, ..TIMING }),
            &status,
            true,
        )
    };
    assert_eq!([left(false).as_secs(), left(true).as_secs()], [86_380, 40]);
}
