mod blocked;
mod hardware;
mod service;
mod splits;

use std::time::Duration;

use enfilade_host::run_file::ProcessState;
use enfilade_meta::api::device::FillLevel;
use enfilade_meta::api::heartbeat::{DriveHeartbeat, SampleSummary, ScrubSummary};
use enfilade_meta::api::level::Level;
use enfilade_meta::api::roles::Role;
use enfilade_meta::api::root::{LedgerRange, Partition};
use enfilade_placement::{
    Chain, ChainId, Drive, DriveId, Enclosure, EnclosureId, Epoch, Generation, IntentId, Profile,
    VolumeId, VolumeState,
};

use enfilade_host::plural::duration;

use super::*;

fn enclosure(id: u32) -> Enclosure {
    Enclosure {
        id: EnclosureId::new(id),
        chain: ChainId::new(1),
        position: id - 1,
        state: EnclosureState::Up,
        shard_address: String::new(),
        meta_address: String::new(),
        admin_address: format!("127.0.0.1:{id}"),
    }
}

fn drive(id: u32) -> Drive {
    Drive {
        id: DriveId::new(u128::from(id)),
        enclosure: EnclosureId::new(id),
        slot: 0,
        capacity: 1 << 30,
        state: DriveState::Healthy,
        generation: Generation::new(1),
    }
}

pub(super) fn group_status(group: u32, replica: u32) -> GroupStatus {
    GroupStatus {
        group: PartitionId::new(group),
        replica: EnclosureId::new(replica),
        leader: Some(EnclosureId::new(1)),
        term: 3,
        applied: 40 + u64::from(replica),
        voters: (1..=5).map(EnclosureId::new).collect(),
        learners: Vec::new(),
        usage: Default::default(),
        epoch: Epoch::FIRST,
        votes: true,
        weight: 0,
    }
}

/// Six enclosures with a drive each, two groups of five replicas, one whole volume.
fn facts() -> Facts {
    let mut facts = Facts::default();
    let view = &mut facts.view;
    view.revision = 9;
    view.profile = Some(Profile::new(4, 2).unwrap());
    let chain = Chain {
        id: ChainId::new(1),
        closed: false,
    };
    view.topology.chains.insert(chain.id, chain);
    for id in 1..=6 {
        view.topology
            .enclosures
            .insert(EnclosureId::new(id), enclosure(id));
        view.topology.drives.insert(drive(id).id, drive(id));
    }
    let partition = Partition {
        id: PartitionId::new(1),
        epoch: Epoch::FIRST,
        start: Default::default(),
        end: None,
        replicas: (1..=5).map(EnclosureId::new).collect(),
        change: IntentId::new(0),
    };
    view.partitions.insert(partition.id, partition);
    facts.groups = (0..2)
        .flat_map(|g| (1..=5).map(move |replica| group_status(g, replica)))
        .collect();
    facts
}

/// The status with one volume over all drives.
fn build(facts: &Facts, processes: &[model::Process]) -> model::Status {
    super::build(&with_volume(facts, processes), processes)
}

/// The facts with one volume over all drives.
fn with_volume(facts: &Facts, processes: &[model::Process]) -> Facts {
    let volume = Volume {
        id: VolumeId::new(1),
        profile: Profile::new(4, 2).unwrap(),
        members: (1..=6).map(|id| Some(DriveId::new(id))).collect(),
        epoch: Epoch::FIRST,
        state: VolumeState::Open,
        bytes: 1000,
        violation: false,
    };
    let effective = present_state(&facts.view, &facts.unreported, processes);
    let mut facts = facts.clone();
    facts.tally = Tally::of(&effective.topology, &facts.inspection.hardware(), [&volume]);
    facts.ledger_volumes = vec![volume];
    facts
}

fn process(id: u32, state: ProcessState) -> model::Process {
    model::Process {
        id,
        pid: Some(100 + id),
        state,
    }
}

#[test]
fn a_whole_cluster_is_healthy() {
    let status = build(&facts(), &[process(1, ProcessState::Running)]);
    assert_eq!(
        (status.healthy, status.failures(), status.warnings()),
        (true, vec![], vec![])
    );
    assert_eq!((status.tolerance.m, status.tolerance.f), (2, 2));
    assert_eq!(status.chains[0].enclosures, [1, 2, 3, 4, 5, 6]);
    let meta: Vec<bool> = status
        .enclosures
        .iter()
        .map(|enclosure| enclosure.meta)
        .collect();
    assert_eq!(meta, [true, true, true, true, true, false]);
    assert_eq!(
        status.enclosures[0].process,
        Some(process(1, ProcessState::Running))
    );
    assert_eq!(
        (
            status.volumes.whole,
            status.missing.shards,
            status.drives.total
        ),
        (1, 0, 6)
    );
}

#[test]
fn lost_enclosures_are_reasons_and_their_shards_are_missing() {
    let mut facts = facts();
    for id in [2, 6] {
        let enclosure = facts
            .view
            .topology
            .enclosures
            .get_mut(&EnclosureId::new(id))
            .unwrap();
        enclosure.state = EnclosureState::Down;
    }
    facts
        .groups
        .retain(|status| status.replica != EnclosureId::new(2));
    let status = build(&facts, &[]);
    assert!(!status.healthy);
    assert_eq!(
        (status.missing.shards, status.missing.shard_bytes),
        (2, 2000)
    );
    assert_eq!((status.volumes.at_risk, status.drives.absent), (1, 2));
    assert_eq!(status.enclosures[1].drives_healthy, 0);
    let states = [("healthy".to_owned(), 4), ("unreachable".to_owned(), 2)];
    assert_eq!(
        (status.drives.total, &status.drives.by_state),
        (6, &states.into())
    );
    let left = status.tolerance_left.unwrap();
    assert_eq!((left.m, status.tolerance.m, left.f), (0, 2, 1));
    assert!(
        status
            .groups
            .iter()
            .all(|group| group.silent == [2] && group.leader == Some(1))
    );
    for reason in [
        "enclosure 2 is down",
        "the root group in enclosure 2 is not responding",
    ] {
        assert!(
            status.failures().iter().any(|r| r.contains(reason)),
            "{:?}",
            status.failures()
        );
    }
}

/// PROTOCOLS 8.
#[test]
fn metadata_devices_are_warned_of_when_tight_and_a_reason_when_full() {
    let mut facts = facts();
    let device = |id: u32, room| RoleReport {
        role: Role::Meta(EnclosureId::new(id)),
        age: Duration::from_secs(1),
        newest: Level::FIRST,
        device: Some(DeviceStatus {
            replica: EnclosureId::new(id),
            folder: "/srv/meta".to_owned(),
            capacity: 1 << 30,
            used: 900 << 20,
            room,
            ..DeviceStatus::default()
        }),
    };
    facts.roles = vec![device(1, FillLevel::Ample), device(2, FillLevel::Tight)];
    let status = build(&facts, &[]);
    assert!(status.healthy && status.meta_devices.len() == 2);
    let [warning] = &status.warnings()[..] else {
        panic!("{:?}", status.warnings());
    };
    assert!(
        warning.contains("enclosure 2 is nearly full (87 % of 1.0 GiB"),
        "{warning}"
    );
    assert!(warning.contains("`enfilade meta move-inline"), "{warning}");
    assert_eq!(status.meta_devices[0].percent(), 87);
    facts.roles.push(device(3, FillLevel::Full));
    let status = build(&facts, &[]);
    assert!(!status.healthy);
    assert!(
        status.failures()[0].contains("writes are refused"),
        "{:?}",
        status.failures()
    );
}

#[test]
fn one_row_in_the_ledger_is_enough_to_be_unhealthy() {
    let mut facts = facts();
    facts.ledger.push(LedgerRow {
        volume: VolumeId::new(1),
        member: 3,
        what: LedgerRange::Whole,
    });
    let status = build(&facts, &[]);
    assert_eq!((status.healthy, status.missing.ranges), (false, 1));
}

#[test]
fn a_process_that_was_just_killed_is_a_reason_before_any_heartbeat_is_missed() {
    let ended = model::Process {
        pid: None,
        ..process(6, ProcessState::Exited)
    };
    let status = build(&facts(), &[ended]);
    let reasons = [
        "the process of enclosure 6 is exited",
        "1 shard of a volume is missing",
    ];
    assert_eq!(status.failures(), reasons);
    assert_eq!((status.drives.absent, status.volumes.degraded), (1, 1));
}

#[test]
fn a_group_that_nobody_speaks_for_has_no_leader_and_silent_replicas() {
    let mut facts = facts();
    facts
        .groups
        .retain(|status| status.group == PartitionId::ROOT);
    let status = build(&facts, &[]);
    assert_eq!(status.groups[1].silent, [1, 2, 3, 4, 5]);
    assert!(
        status
            .failures()
            .contains(&"partition 1 has no leader".to_owned())
    );
}

#[test]
fn a_single_replica_is_warned_about_and_silence_is_never_green() {
    let mut facts = facts();
    facts
        .groups
        .retain(|status| status.replica == EnclosureId::new(1));
    for status in &mut facts.groups {
        status.voters = vec![EnclosureId::new(1)];
    }
    let status = build(&facts, &[]);
    assert!(status.healthy && status.warnings()[0].contains("single replica: losing enclosure 1"));
    let silent = unknown("nobody there", &[process(1, ProcessState::Running)]);
    assert!(!silent.healthy && silent.failures()[0].contains("nobody there"));
}

#[test]
fn a_drive_that_was_given_up_is_no_reason_but_what_was_on_it_is() {
    let mut facts = facts();
    let drive = DriveId::new(2);
    facts.view.topology.drives.get_mut(&drive).unwrap().state = DriveState::Replaced;
    let status = build(&facts, &[]);
    assert_eq!(status.failures(), ["1 shard of a volume is missing"]);
    assert_eq!((status.drives.total, status.drives.absent), (5, 0));
    let drives = crate::status::drives::list(&with_volume(&facts, &[]), &[]);
    assert_eq!(
        (drives.len(), drives[1].state.to_string().as_str()),
        (6, "replaced")
    );
    assert_eq!((drives[1].present, drives[1].shards), (false, 1));
    for (state, word) in [
        (DriveState::Foreign, "foreign"),
        (DriveState::Gone, "gone"),
        (DriveState::Slow, "slow"),
    ] {
        facts.view.topology.drives.get_mut(&drive).unwrap().state = state;
        let status = build(&facts, &[]);
        let reason = format!("(slot 0 of enclosure 2) is {word}");
        assert!(
            status.failures()[0].ends_with(&reason),
            "{:?}",
            status.failures()
        );
    }
}

fn report(facts: &mut Facts, enclosure: u32, beat: DriveHeartbeat) {
    facts.reports.push(DriveReport {
        enclosure: EnclosureId::new(enclosure),
        age: Duration::from_secs(1),
        beat,
    });
}

#[test]
fn a_reason_is_told_with_the_state_that_it_is_for() {
    let mut facts = facts();
    let (id, reason) = (DriveId::new(2), "sync of a log: i/o error".to_owned());
    let beat = DriveHeartbeat {
        reason: reason.clone(),
        ..DriveHeartbeat::new(id, DriveState::Failing, 1 << 30, 0)
    };
    report(&mut facts, 2, beat);
    // The state is not committed yet.
    assert!(build(&facts, &[]).healthy);
    facts.view.topology.drives.get_mut(&id).unwrap().state = DriveState::Failing;
    let status = build(&facts, &[]);
    let told = format!("is failing: {reason}");
    assert!(
        status.failures()[0].ends_with(&told),
        "{:?}",
        status.failures()
    );
    assert_eq!(crate::status::drives::list(&facts, &[])[1].reason, reason);
    // What it said before it became another.
    facts.view.topology.drives.get_mut(&id).unwrap().state = DriveState::Gone;
    let status = build(&facts, &[]);
    assert!(
        status.failures()[0].ends_with("is gone"),
        "{:?}",
        status.failures()
    );
}

#[test]
fn two_drives_with_one_uuid_are_an_alarm_for_as_long_as_somebody_says_so() {
    let mut facts = facts();
    let twin = DriveHeartbeat {
        twin: "found in a and b".to_owned(),
        ..DriveHeartbeat::new(DriveId::new(2), DriveState::Foreign, 0, 0)
    };
    report(&mut facts, 5, twin);
    let status = build(&facts, &[]);
    let drive = DriveId::new(2);
    let alarm = format!("ALARM: two drives have the UUID {drive}: enclosure 5: found in a and b");
    assert_eq!(status.failures(), [alarm]);
    let drives = crate::status::drives::list(&facts, &[]);
    assert_eq!(drives[1].twins, ["enclosure 5: found in a and b"]);
    // Where it is attached nothing is wrong with it.
    assert_eq!(
        (
            drives[1].state.to_string().as_str(),
            drives[1].reason.as_str()
        ),
        ("healthy", "")
    );
    facts.reports[0].age = Duration::from_secs(3600);
    assert!(build(&facts, &[]).healthy);
}

#[test]
fn scrub_that_is_late_by_two_periods_is_warned_of() {
    let mut facts = facts();
    for (drive, oldest_s) in [(1, 20), (2, 250)] {
        let scrub = ScrubSummary {
            period_s: 100,
            complete_s: None,
            oldest_s,
            percent: 40,
            samples: SampleSummary::default(),
        };
        let id = DriveId::new(u128::from(drive));
        let beat = DriveHeartbeat {
            scrub: Some(scrub),
            ..DriveHeartbeat::new(id, DriveState::Healthy, 1 << 30, 0)
        };
        report(&mut facts, drive, beat);
    }
    let status = build(&facts, &[]);
    assert!(status.healthy);
    let late = "has not been scrubbed for 4 min; the scrub period is 1 min";
    assert_eq!(status.warnings().len(), 1);
    assert!(
        status.warnings()[0].ends_with(late),
        "{:?}",
        status.warnings()
    );
    assert_eq!(status.drives.scrub.unwrap().oldest, 250);
}

/// PROTOCOLS 18.
#[test]
fn wrong_bytes_under_right_checksums_are_warned_of_and_are_alarming_when_nobody_can_be_blamed() {
    let mut facts = facts();
    let say = |facts: &mut Facts, drive: u32, wrong, unclear| {
        let samples = SampleSummary {
            blobs: 100,
            wrong,
            unclear,
        };
        let scrub = ScrubSummary {
            samples,
            ..ScrubSummary::default()
        };
        let id = DriveId::new(u128::from(drive));
        let beat = DriveHeartbeat {
            scrub: Some(scrub),
            ..DriveHeartbeat::new(id, DriveState::Healthy, 1 << 30, 0)
        };
        report(facts, drive, beat);
    };
    say(&mut facts, 1, 3, 0);
    let status = build(&facts, &[]);
    assert!(status.healthy);
    assert!(status.warnings()[0].starts_with("3 fragments were silently corrupted"));
    say(&mut facts, 2, 0, 1);
    let status = build(&facts, &[]);
    assert!(!status.healthy);
    assert!(status.failures()[0].starts_with("ALARM: 1 blob is corrupt"));
    assert_eq!(status.drives.samples.decoded, 200);
}

#[test]
fn times_are_told_in_their_two_largest_units() {
    let told = [5, 65, 3_700, 90_000, 2_592_000].map(duration);
    assert_eq!(told, ["5 s", "1 min", "1 h 1 min", "1 d 1 h", "30 d 0 h"]);
}

#[test]
fn a_volume_that_the_hardware_could_spread_is_weakened_unless_a_drain_asked_for_it() {
    let mut facts = facts();
    let second = Drive {
        id: DriveId::new(7),
        ..drive(1)
    };
    facts.view.topology.drives.insert(second.id, second);
    let mut volume = with_volume(&facts, &[]).ledger_volumes.remove(0);
    volume.members[5] = Some(DriveId::new(7));
    volume.violation = true;
    facts.tally = Tally::of(
        &facts.view.topology,
        &facts.inspection.hardware(),
        [&volume],
    );
    for state in [
        DriveState::Healthy,
        DriveState::Full,
        DriveState::Gone,
        DriveState::Replaced,
    ] {
        facts
            .view
            .topology
            .drives
            .get_mut(&DriveId::new(6))
            .unwrap()
            .state = state;
        let status = super::build(&facts, &[]);
        assert_eq!(status.volumes.weakened, 1, "{state:?}");
        assert!(status.warnings().contains(&weakened::describe(1)));
        let families = metrics::gather(true, Some(&status)).unwrap();
        let text = prometheus::TextEncoder::new()
            .encode_to_string(&families)
            .unwrap();
        assert!(text.contains("\nenfilade_admin_weakened_volumes 1\n"));
    }
    let drained = enfilade_meta::api::moves::Subject::Enclosure(EnclosureId::new(6));
    facts.view.moves.drains.extend([drained]);
    let volumes = super::build(&facts, &[]).volumes;
    assert_eq!((volumes.violations, volumes.weakened), (1, 0));
}

#[test]
fn the_forecast_counts_parity_and_warns_of_the_last_weeks() {
    use enfilade_meta::api::document::{Document, DocumentKey};
    const DAY_MS: u64 = 86_400_000;
    let forecast = |raw_per_day: u64| {
        let mut facts = facts();
        let sample = |day| model::growth::CapacitySample {
            time_ms: day * DAY_MS,
            stored: day * raw_per_day,
            usable: 0,
            capacity: 0,
        };
        let body = serde_json::to_vec(&[0, 1, 2].map(sample)).unwrap().into();
        let key = DocumentKey::cluster("capacity-history", "");
        facts.documents = Arc::new(
            [(key, Document { revision: 1, body })]
                .into_iter()
                .collect(),
        );
        let mut status = build(&facts, &[]);
        status.space.as_mut().unwrap().usable = 200_000;
        growth::report(&facts, 2 * DAY_MS, &mut status);
        let warns = status.findings.iter().any(|it| it.is(codes::FILLING_UP));
        let growth = status.growth.unwrap();
        (growth.days_until_full, warns, growth.next_enclosure_bytes)
    };
    let added = forecast(0).2;
    let one = drive(1).capacity * 4 / 6;
    assert!((one * 8 / 10..=one).contains(&added), "{added} of {one}");
    assert_eq!(forecast(0), (None, false, added));
    assert_eq!(forecast(3001), (Some(100), false, added));
    assert_eq!(forecast(30_001), (Some(10), true, added));
}
