use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use enfilade_meta::api::class::ClassCatalog;
use enfilade_meta::api::heartbeat::{DriveHeartbeat, Heartbeat, ShardHeartbeat};
use enfilade_meta::api::root::{RootCommand, RootView};
use enfilade_placement::{
    Chain, ChainId, Drive, DriveId, DriveState, Enclosure, EnclosureId, EnclosureState, Epoch,
    Generation, Incarnation, Profile, Volume, VolumeId, VolumeState,
};

use super::{LatestHeartbeats, VolumeContext, drive_changes, plan};

fn standard() -> ClassCatalog {
    ClassCatalog::from_parts(Profile::new(4, 2).unwrap(), [], [])
}

/// Six enclosures with one drive each, in one chain; drive i is in enclosure i.
fn view() -> RootView {
    let mut view = RootView {
        revision: 1,
        profile: Some(Profile::new(4, 2).unwrap()),
        volume_target: 1000,
        open_volumes: 2,
        ..RootView::default()
    };
    let chain = ChainId::new(1);
    view.topology.chains.insert(
        chain,
        Chain {
            id: chain,
            closed: false,
        },
    );
    for number in 1..=6u32 {
        let (id, drive) = (EnclosureId::new(number), DriveId::new(u128::from(number)));
        let enclosure = Enclosure {
            id,
            chain,
            position: number - 1,
            state: EnclosureState::Up,
            shard_address: String::new(),
            meta_address: String::new(),
            admin_address: String::new(),
        };
        view.topology.enclosures.insert(id, enclosure);
        let drive = Drive {
            id: drive,
            enclosure: id,
            slot: 0,
            capacity: 1 << 40,
            state: DriveState::Healthy,
            generation: Generation::new(1),
        };
        view.topology.drives.insert(drive.id, drive);
    }
    view
}

fn with_volume(view: &mut RootView, id: u64, state: VolumeState) -> VolumeId {
    let id = VolumeId::new(id);
    let volume = Volume {
        id,
        profile: Profile::new(4, 2).unwrap(),
        members: (1..=6).map(|n| Some(DriveId::new(n))).collect(),
        epoch: Epoch::FIRST,
        state,
        bytes: 0,
        violation: false,
    };
    view.volumes.insert(id, volume);
    id
}

fn beats(shard: Option<ShardHeartbeat>) -> LatestHeartbeats {
    let beat = |number: u32| {
        let id = DriveId::new(u128::from(number));
        let drive = DriveHeartbeat::new(id, DriveState::Healthy, 1 << 40, 0);
        let beat = Heartbeat {
            cluster: RootView::default().cluster,
            incarnation: Incarnation::new(1),
            enclosure: EnclosureId::new(number),
            drives: vec![drive],
            shards: shard.clone().into_iter().collect(),
            leaves: false,
        };
        (EnclosureId::new(number), (Duration::ZERO, beat))
    };
    (1..=6).map(beat).collect()
}

fn check(view: &RootView, beats: &LatestHeartbeats, waited: u64, expect: &[RootCommand]) {
    let ids = view.volumes.keys();
    let suspended: BTreeMap<_, _> = ids.map(|id| (*id, Duration::from_secs(waited))).collect();
    let situation = VolumeContext {
        kind: standard().standard().kind(),
        catalog: &standard(),
        beats,
        suspended: &suspended,
        silent: &BTreeSet::new(),
        underfilled: &[],
        table_is_large: false,
        suspended_min: Duration::from_secs(5),
        suspended_max: Duration::from_secs(600),
        new_max: 0,
        seed: 1,
    };
    assert_eq!(plan(view, &situation), expect);
}

#[test]
fn as_many_volumes_are_opened_as_should_be_open_within_the_limit() {
    let mut view = view();
    with_volume(&mut view, 1, VolumeState::Sealing);
    for (new_max, opened) in [(9, 2), (1, 1), (0, 0)] {
        let (beats, suspended) = (beats(None), BTreeMap::new());
        let situation = VolumeContext {
            kind: standard().standard().kind(),
            catalog: &standard(),
            beats: &beats,
            suspended: &suspended,
            silent: &BTreeSet::new(),
            underfilled: &[],
            table_is_large: false,
            suspended_min: Duration::ZERO,
            suspended_max: Duration::ZERO,
            new_max,
            seed: 1,
        };
        let commands = plan(&view, &situation);
        assert_eq!(commands.len(), opened);
        for command in commands {
            let RootCommand::OpenVolume {
                members, violation, ..
            } = command
            else {
                panic!("{command:?}");
            };
            assert_eq!((members.iter().flatten().count(), violation), (6, false));
        }
    }
}

#[test]
fn an_enclosure_that_takes_part_in_no_open_volume_gets_one() {
    let mut view = view();
    view.open_volumes = 1;
    with_volume(&mut view, 1, VolumeState::Open);
    let (beats, suspended) = (beats(None), BTreeMap::new());
    let situation = VolumeContext {
        kind: standard().standard().kind(),
        catalog: &standard(),
        beats: &beats,
        suspended: &suspended,
        silent: &BTreeSet::new(),
        underfilled: &[],
        table_is_large: false,
        suspended_min: Duration::ZERO,
        suspended_max: Duration::ZERO,
        new_max: 9,
        seed: 1,
    };
    assert_eq!(plan(&view, &situation), []);
    let (added, drive) = (EnclosureId::new(7), DriveId::new(7));
    let mut enclosure = view.topology.enclosures[&EnclosureId::new(6)].clone();
    (enclosure.id, enclosure.position) = (added, 6);
    view.topology.enclosures.insert(added, enclosure);
    let mut new = view.topology.drives[&DriveId::new(6)].clone();
    (new.id, new.enclosure) = (drive, added);
    view.topology.drives.insert(drive, new);
    let commands = plan(&view, &situation);
    let [RootCommand::OpenVolume { members, .. }] = commands.as_slice() else {
        panic!("{commands:?}");
    };
    assert!(members.contains(&Some(drive)), "{members:?}");
}

#[test]
fn a_volume_is_suspended_when_a_member_goes_down_and_resumed_when_it_is_back() {
    let mut view = view();
    let volume = with_volume(&mut view, 7, VolumeState::Open);
    let epoch = Epoch::FIRST;
    check(&view, &beats(None), 0, &[]);
    view.topology
        .enclosures
        .get_mut(&EnclosureId::new(3))
        .unwrap()
        .state = EnclosureState::Down;
    check(
        &view,
        &beats(None),
        0,
        &[RootCommand::SuspendVolume { volume, epoch }],
    );
    with_volume(&mut view, 7, VolumeState::Suspended);
    check(&view, &beats(None), 100, &[]);
    view.topology
        .enclosures
        .get_mut(&EnclosureId::new(3))
        .unwrap()
        .state = EnclosureState::Up;
    check(&view, &beats(None), 1, &[]);
    check(
        &view,
        &beats(None),
        5,
        &[RootCommand::ResumeVolume { volume, epoch }],
    );
}

#[test]
fn a_volume_is_sealed_when_full_or_suspended_for_long_or_missing_a_failed_drive() {
    let mut view = view();
    let (epoch, member) = (Epoch::FIRST, 1);
    let volume = with_volume(&mut view, 7, VolumeState::Open);
    let seal = RootCommand::SealVolume { volume, epoch };
    let full = ShardHeartbeat {
        volume,
        member,
        epoch,
        bytes: 1000,
    };
    check(&view, &beats(Some(full)), 0, std::slice::from_ref(&seal));
    with_volume(&mut view, 7, VolumeState::Suspended);
    check(&view, &beats(None), 600, std::slice::from_ref(&seal));
    view.topology
        .drives
        .get_mut(&DriveId::new(2))
        .unwrap()
        .state = DriveState::Failing;
    check(&view, &beats(None), 0, &[seal]);
}

#[test]
fn a_member_that_fenced_keeps_its_volume_from_being_resumed() {
    let mut view = view();
    let volume = with_volume(&mut view, 7, VolumeState::Suspended);
    let fenced = ShardHeartbeat {
        volume,
        member: 0,
        epoch: Epoch::new(2),
        bytes: 0,
    };
    check(&view, &beats(Some(fenced)), 100, &[]);
}

#[test]
fn drives_follow_what_their_own_node_says_unless_they_returned() {
    let mut view = view();
    view.topology
        .drives
        .get_mut(&DriveId::new(1))
        .unwrap()
        .state = DriveState::Gone;
    view.topology
        .drives
        .get_mut(&DriveId::new(2))
        .unwrap()
        .state = DriveState::Returned;
    view.topology
        .drives
        .get_mut(&DriveId::new(3))
        .unwrap()
        .enclosure = EnclosureId::new(4);
    view.topology
        .drives
        .get_mut(&DriveId::new(3))
        .unwrap()
        .state = DriveState::Gone;
    let state = DriveState::Healthy;
    let expect = [RootCommand::SetDrive {
        drive: DriveId::new(1),
        state,
    }];
    assert_eq!(drive_changes(&view, &beats(None)), expect);
}

fn set_state(view: &mut RootView, drive: u128, state: DriveState) {
    let drive = view.topology.drives.get_mut(&DriveId::new(drive));
    drive.unwrap().state = state;
}

#[test]
fn what_an_operator_decided_of_a_drive_stays_whatever_its_node_says() {
    for state in [DriveState::Returned, DriveState::Replaced] {
        let mut view = view();
        set_state(&mut view, 1, state);
        assert_eq!(drive_changes(&view, &beats(None)), []);
    }
    let mut view = view();
    set_state(&mut view, 1, DriveState::Foreign);
    assert_eq!(drive_changes(&view, &beats(None)).len(), 1);
}

#[test]
fn a_volume_with_a_full_member_is_sealed() {
    for state in [VolumeState::Open, VolumeState::Suspended] {
        let mut view = view();
        let volume = with_volume(&mut view, 1, state);
        set_state(&mut view, 3, DriveState::Full);
        let epoch = Epoch::FIRST;
        let seal = [RootCommand::SealVolume { volume, epoch }];
        check(&view, &beats(None), 0, &seal);
    }
}

#[test]
fn a_volume_waits_for_a_slow_member_only_while_others_can_be_opened() {
    let epoch = Epoch::FIRST;
    let (mut view, open) = (view(), VolumeState::Open);
    let volume = with_volume(&mut view, 1, open);
    set_state(&mut view, 3, DriveState::Slow);
    // Six drives for six members: without the slow one there is no whole volume.
    check(&view, &beats(None), 0, &[]);
    let spare = Drive {
        id: DriveId::new(7),
        ..view.topology.drives[&DriveId::new(6)].clone()
    };
    view.topology.drives.insert(spare.id, spare);
    let suspend = [RootCommand::SuspendVolume { volume, epoch }];
    check(&view, &beats(None), 0, &suspend);
    let row = view.volumes.get_mut(&volume).unwrap();
    row.state = VolumeState::Suspended;
    check(&view, &beats(None), 10, &[]);
    let seal = [RootCommand::SealVolume { volume, epoch }];
    check(&view, &beats(None), 600, &seal);
    let resume = [RootCommand::ResumeVolume { volume, epoch }];
    set_state(&mut view, 3, DriveState::Healthy);
    check(&view, &beats(None), 10, &resume);
    // All are late: better a slow volume than none.
    set_state(&mut view, 3, DriveState::Slow);
    set_state(&mut view, 7, DriveState::Slow);
    check(&view, &beats(None), 10, &resume);
}

#[test]
fn a_volume_waits_for_a_drive_that_is_gone_and_not_for_one_that_was_given_up() {
    let epoch = Epoch::FIRST;
    for (state, waits) in [
        (DriveState::Gone, true),
        (DriveState::Foreign, true),
        (DriveState::Failing, false),
        (DriveState::Returned, false),
        (DriveState::Replaced, false),
    ] {
        let mut view = view();
        let volume = with_volume(&mut view, 1, VolumeState::Suspended);
        set_state(&mut view, 3, state);
        let seal = [RootCommand::SealVolume { volume, epoch }];
        check(&view, &beats(None), 10, if waits { &[] } else { &seal });
    }
}

#[test]
fn what_is_to_be_emptied_gets_no_new_volumes() {
    let mut view = view();
    let leaves = enfilade_meta::api::moves::Subject::Drive(DriveId::new(3));
    view.moves.drains.insert(leaves);
    let (beats, suspended) = (beats(None), BTreeMap::new());
    let situation = VolumeContext {
        kind: standard().standard().kind(),
        catalog: &standard(),
        beats: &beats,
        suspended: &suspended,
        silent: &BTreeSet::new(),
        underfilled: &[],
        table_is_large: false,
        suspended_min: Duration::from_secs(5),
        suspended_max: Duration::from_secs(600),
        new_max: 9,
        seed: 1,
    };
    let opened = |command: RootCommand| match command {
        RootCommand::OpenVolume { members, .. } => members,
        other => panic!("{other:?}"),
    };
    let opened: Vec<_> = plan(&view, &situation).into_iter().map(opened).collect();
    // Six drives for six members: with one that leaves, one is vacant.
    assert_eq!(opened.len(), 2);
    for members in opened {
        assert_eq!(members.iter().flatten().count(), 5);
        assert!(!members.contains(&Some(DriveId::new(3))));
    }
}

/// Seven drives for six members, so that one can be done without.
fn with_a_spare() -> RootView {
    let mut view = view();
    let spare = Drive {
        id: DriveId::new(7),
        ..view.topology.drives[&DriveId::new(6)].clone()
    };
    view.topology.drives.insert(spare.id, spare);
    view
}

fn plan_with(
    view: &RootView,
    beats: &LatestHeartbeats,
    silent: &[u32],
    underfilled: &[Volume],
) -> Vec<RootCommand> {
    let ids = view.volumes.keys();
    let situation = VolumeContext {
        kind: standard().standard().kind(),
        catalog: &standard(),
        beats,
        silent: &silent.iter().copied().map(EnclosureId::new).collect(),
        suspended: &ids.map(|id| (*id, Duration::from_secs(60))).collect(),
        underfilled,
        table_is_large: false,
        suspended_min: Duration::from_secs(5),
        suspended_max: Duration::from_secs(600),
        new_max: 9,
        seed: 1,
    };
    plan(view, &situation)
}

fn opened(commands: &[RootCommand]) -> Vec<&Vec<Option<DriveId>>> {
    let members = commands.iter().filter_map(|command| match command {
        RootCommand::OpenVolume { members, .. } => Some(members),
        _ => None,
    });
    members.collect()
}

/// PROTOCOLS 14: a writer that met a dead enclosure does not wait until that is known to be down.
#[test]
fn a_silent_enclosure_that_a_writer_complained_of_is_done_without() {
    let (mut view, epoch) = (with_a_spare(), Epoch::FIRST);
    let (first, second) = (VolumeId::new(1), VolumeId::new(2));
    with_volume(&mut view, 1, VolumeState::Open);
    with_volume(&mut view, 2, VolumeState::Open);
    // Silence alone says nothing: heartbeats may be late.
    assert_eq!(plan_with(&view, &beats(None), &[3], &[]), []);
    with_volume(&mut view, 1, VolumeState::Suspended);
    let commands = plan_with(&view, &beats(None), &[3], &[]);
    let volume = second;
    assert_eq!(commands[0], RootCommand::SuspendVolume { volume, epoch });
    assert_eq!(opened(&commands).len(), 2);
    for members in opened(&commands) {
        assert!(!members.contains(&Some(DriveId::new(3))), "{members:?}");
    }
    // It is heard again, and the complaint was a while ago.
    let volume = first;
    let resume = RootCommand::ResumeVolume { volume, epoch };
    assert_eq!(plan_with(&view, &beats(None), &[], &[]), [resume]);
}

/// PROTOCOLS 14.
#[test]
fn what_a_node_that_stops_has_is_taken_out_of_service_first() {
    let (mut view, epoch) = (with_a_spare(), Epoch::FIRST);
    let volume = with_volume(&mut view, 1, VolumeState::Open);
    let mut beats = beats(None);
    let (_, beat) = beats.get_mut(&EnclosureId::new(2)).unwrap();
    beat.leaves = true;
    let commands = plan_with(&view, &beats, &[], &[]);
    assert_eq!(commands[0], RootCommand::SuspendVolume { volume, epoch });
    assert_eq!(opened(&commands).len(), 2);
    for members in opened(&commands) {
        assert!(!members.contains(&Some(DriveId::new(2))), "{members:?}");
    }
}

/// PROTOCOLS 14.
#[test]
fn underfilled_sealed_volumes_are_preferred_to_new_ones_when_all_their_members_are_well() {
    let mut view = with_a_spare();
    let id = with_volume(&mut view, 9, VolumeState::Sealed);
    let sealed = view.volumes.remove(&id).unwrap();
    let resume = RootCommand::ResumeVolume {
        volume: id,
        epoch: sealed.epoch,
    };
    let plan = |view: &RootView, volume: &Volume| {
        plan_with(view, &beats(None), &[], std::slice::from_ref(volume))
    };
    let commands = plan(&view, &sealed);
    assert_eq!((commands.len(), &commands[0]), (2, &resume));
    let mut vacant = sealed.clone();
    vacant.members[2] = None;
    // Drives 6 and 7 are in one enclosure: it is spread less than a new one would be.
    let crowded = Volume {
        violation: true,
        ..sealed.clone()
    };
    for unfit in [vacant, crowded] {
        assert_eq!(opened(&plan(&view, &unfit)).len(), 2, "{unfit:?}");
    }
    set_state(&mut view, 4, DriveState::Slow);
    assert_eq!(opened(&plan(&view, &sealed)).len(), 2);
}

/// PROTOCOLS 15. The first `full` drives are full, by their state or only by their heartbeat.
#[test]
fn a_class_is_full_exactly_when_lack_of_space_would_weaken_a_new_volume() {
    let cases: [(&[&[u32]], u128, bool); 9] = [
        (&[&[1; 6]], 1, true),
        (&[&[1; 7]], 1, false),
        (&[&[1; 7]], 2, true),
        (&[&[2; 6]], 1, false),
        // Two members would share an enclosure, then three, then three a chain.
        (&[&[2; 6]], 2, true),
        (&[&[4; 4]], 4, false),
        (&[&[4; 4]], 8, true),
        (&[&[1; 3], &[1; 3], &[1; 3]], 1, false),
        (&[&[1; 3], &[1; 3], &[1; 3]], 2, true),
    ];
    for (chains, full, is_full) in cases {
        for state in [DriveState::Full, DriveState::Healthy, DriveState::Slow] {
            let (mut view, mut beats) = (view(), beats(None));
            view.topology = enfilade_placement::sample::topology(chains);
            let mut reports = Vec::new();
            for drive in view.topology.drives.values_mut().take(full as usize) {
                drive.state = state;
                let percent = if state == DriveState::Full { 10 } else { 91 };
                let used = drive.capacity / 100 * percent;
                reports.push(enfilade_meta::api::heartbeat::DriveReport {
                    enclosure: drive.enclosure,
                    age: Duration::ZERO,
                    beat: DriveHeartbeat::new(drive.id, state, drive.capacity, used),
                });
            }
            beats.values_mut().for_each(|(_, beat)| beat.drives.clear());
            let (_, beat) = beats.values_mut().next().unwrap();
            beat.drives = reports.iter().map(|one| one.beat.clone()).collect();
            let case = format!("{chains:?} {full} {state:?}");
            let commands = plan_with(&view, &beats, &[], &[]);
            assert_eq!(commands.is_empty(), is_full, "{case}: {commands:?}");
            assert!(opened(&commands).iter().all(|one| !one.contains(&None)));
            let reported = enfilade_meta::api::space::is_full(&view, &reports);
            assert_eq!(reported, is_full, "{case}");
        }
    }
}

/// PROTOCOLS 15.
#[test]
fn a_vacancy_is_accepted_for_a_failed_drive_but_not_for_a_full_one() {
    let mut view = view();
    set_state(&mut view, 6, DriveState::Failing);
    assert_eq!(opened(&plan_with(&view, &beats(None), &[], &[])).len(), 2);
    let volume = with_volume(&mut view, 1, VolumeState::Open);
    view.volumes.get_mut(&volume).unwrap().members[5] = None;
    check(&view, &beats(None), 0, &[]);
    set_state(&mut view, 6, DriveState::Full);
    let epoch = Epoch::FIRST;
    let seal = [RootCommand::SealVolume { volume, epoch }];
    assert_eq!(plan_with(&view, &beats(None), &[], &[]), seal);
}
