//! The life of a volume (PROTOCOLS 12 and 14).

use enfilade_placement::{
    BlobId, DriveId, DriveState, EnclosureId, EnclosureState, Epoch, Volume, VolumeId, VolumeState,
};

use proptest::prelude::{
    Just, ProptestConfig, Strategy as _, prop_assert, prop_assert_eq, proptest,
};

use crate::api::moves::{MoveOrder, Reason};
use crate::api::root::{LedgerRange, LedgerRow, RootCommand, RootOutcome, RootRefusal, RootReply};
use crate::root::read;

use super::harness::{Root, emptied, fenced, open};

fn state_of(outcome: &RootOutcome) -> (VolumeState, u64) {
    match outcome {
        Ok(RootReply::Volume(volume)) => (volume.state, volume.epoch.get()),
        other => panic!("{other:?}"),
    }
}

const fn suspend(volume: VolumeId, epoch: Epoch) -> RootCommand {
    RootCommand::SuspendVolume { volume, epoch }
}

const fn resume(volume: VolumeId, epoch: Epoch) -> RootCommand {
    RootCommand::ResumeVolume { volume, epoch }
}

const fn seal(volume: VolumeId, epoch: Epoch) -> RootCommand {
    RootCommand::SealVolume { volume, epoch }
}

#[test]
fn a_volume_opens_over_distinct_healthy_drives_and_never_fewer_than_can_ack() {
    let mut root = Root::with_drives();
    let volume = root.volume();
    assert_eq!((volume.id, volume.epoch), (VolumeId::new(1), Epoch::FIRST));
    assert_eq!(
        state_of(&root.open(&[1, 3, 5, 7, 9, 0])),
        (VolumeState::Open, 1)
    );
    let (drive, state) = (DriveId::new(2), DriveState::Full);
    assert!(root.command(RootCommand::SetDrive { drive, state }).is_ok());
    let (id, state) = (EnclosureId::new(2), EnclosureState::Suspect);
    assert!(
        root.command(RootCommand::SetEnclosure { id, state })
            .is_ok()
    );
    for members in [
        &[1, 5, 7, 9, 11][..],
        &[1, 5, 7, 9, 11, 6, 8],
        &[1, 5, 7, 9, 11, 1],
        &[1, 5, 7, 9, 11, 99],
        &[1, 5, 7, 9, 0, 0],
        &[2, 5, 7, 9, 11, 6],
        &[3, 5, 7, 9, 11, 6],
    ] {
        let outcome = root.idle(open(members));
        assert!(
            matches!(outcome, Err(RootRefusal::UnfitMembers(_))),
            "{members:?}"
        );
    }
    assert_eq!(root.view().volumes.len(), 2);
}

fn becomes(root: &mut Root, command: RootCommand, state: VolumeState, epoch: u64) {
    assert_eq!(state_of(&root.command(command)), (state, epoch));
}

fn stays(root: &mut Root, command: RootCommand, state: VolumeState, epoch: u64) {
    assert_eq!(state_of(&root.idle(command)), (state, epoch));
}

fn wrong_state(root: &mut Root, commands: impl IntoIterator<Item = RootCommand>) {
    for command in commands {
        let outcome = root.idle(command);
        assert!(matches!(outcome, Err(RootRefusal::WrongState(_))));
    }
}

fn stale_epoch(root: &mut Root, commands: impl IntoIterator<Item = RootCommand>) {
    for command in commands {
        let outcome = root.idle(command);
        assert!(matches!(outcome, Err(RootRefusal::StaleEpoch(_))));
    }
}

#[test]
fn a_volume_is_suspended_and_resumed_at_its_epoch() {
    let mut root = Root::with_drives();
    let Volume { id, epoch, .. } = root.volume();
    becomes(&mut root, suspend(id, epoch), VolumeState::Suspended, 1);
    stays(&mut root, suspend(id, epoch), VolumeState::Suspended, 1);
    becomes(&mut root, resume(id, epoch), VolumeState::Open, 1);
    stays(&mut root, resume(id, epoch), VolumeState::Open, 1);
    wrong_state(&mut root, [emptied(id, epoch, 0), fenced(id, epoch, 0, 5)]);
    let next = epoch.next();
    stale_epoch(
        &mut root,
        [suspend(id, next), seal(id, next), emptied(id, next, 0)],
    );
}

#[test]
fn a_volume_that_is_being_sealed_stays_so_until_a_member_has_fenced() {
    let mut root = Root::with_drives();
    let Volume { id, epoch, .. } = root.volume();
    let next = epoch.next();
    becomes(&mut root, seal(id, epoch), VolumeState::Sealing, 2);
    // Again, by one who knows the old epoch, and by one who knows the new one.
    stays(&mut root, seal(id, epoch), VolumeState::Sealing, 2);
    stays(&mut root, seal(id, next), VolumeState::Sealing, 2);
    let late = [
        suspend(id, epoch),
        resume(id, epoch),
        fenced(id, epoch, 0, 5),
    ];
    stale_epoch(&mut root, late);
    stale_epoch(&mut root, [seal(id, next.next())]);
    wrong_state(
        &mut root,
        [suspend(id, next), resume(id, next), emptied(id, next, 0)],
    );
    assert_eq!(root.view().volumes.len(), 1);
}

#[test]
fn a_sealed_volume_leaves_the_view_and_keeps_the_most_bytes() {
    let mut root = Root::with_drives();
    let Volume { id, epoch, .. } = root.volume();
    let next = epoch.next();
    becomes(&mut root, seal(id, epoch), VolumeState::Sealing, 2);
    becomes(&mut root, fenced(id, next, 3, 5), VolumeState::Sealed, 2);
    assert!(root.view().volumes.is_empty());
    assert_eq!(root.view().sealed_volumes, 1);
    stays(&mut root, fenced(id, next, 1, 4), VolumeState::Sealed, 2);
    becomes(&mut root, fenced(id, next, 2, 9), VolumeState::Sealed, 2);
    stays(&mut root, seal(id, epoch), VolumeState::Sealed, 2);
    assert_eq!(read::volumes(&root.rows, &[id]).unwrap()[0].bytes, 9);
}

/// PROTOCOLS 19.
#[test]
fn a_volume_is_retired_when_all_its_members_are_empty_and_late_messages_meet_that() {
    let mut root = Root::with_drives();
    let Volume { id, epoch, .. } = root.sealed();
    let last = |root: &mut Root| root.command(emptied(id, epoch, 5));
    for member in [3, 0, 1, 4, 2] {
        becomes(
            &mut root,
            emptied(id, epoch, member),
            VolumeState::Sealed,
            2,
        );
        stays(
            &mut root,
            emptied(id, epoch, member),
            VolumeState::Sealed,
            2,
        );
    }
    // What is known to be missing may be referenced.
    let what = LedgerRange::stripes(BlobId::new(7), 0..=1);
    let fault = LedgerRow {
        volume: id,
        member: 2,
        what,
    };
    root.command(RootCommand::ReportFaults(vec![fault.clone()]))
        .unwrap();
    assert_eq!(state_of(&last(&mut root)).0, VolumeState::Sealed);
    let (rows, drives) = (vec![fault], Vec::new());
    root.command(RootCommand::CloseFaults { rows, drives })
        .unwrap();
    assert_eq!(state_of(&last(&mut root)).0, VolumeState::Retired);
    assert_eq!(root.view().sealed_volumes, 0);
    assert!(read::all_volumes(&root.rows, None, 9).unwrap().is_empty());
    // Its id stands for nothing else, ever.
    let left = read::volumes(&root.rows, &[id]).unwrap().remove(0);
    assert_eq!(left, Volume::retired(id, left.profile));
    assert_eq!(
        state_of(&root.idle(emptied(id, epoch, 0))).0,
        VolumeState::Retired
    );
    wrong_state(
        &mut root,
        [
            seal(id, epoch),
            fenced(id, epoch, 0, 5),
            suspend(id, epoch),
            resume(id, epoch),
        ],
    );
    assert_eq!(root.volume().id.get(), id.get() + 1);
}

#[test]
fn vacant_members_need_not_say_that_they_are_empty() {
    let mut root = Root::with_drives();
    let Ok(RootReply::Volume(volume)) = root.open(&[1, 3, 5, 7, 9, 0]) else {
        panic!("not opened");
    };
    let (id, epoch) = (volume.id, volume.epoch.next());
    root.command(seal(id, volume.epoch)).unwrap();
    root.command(fenced(id, epoch, 0, 5)).unwrap();
    let vacant = LedgerRow {
        volume: id,
        member: 5,
        what: LedgerRange::Whole,
    };
    root.command(RootCommand::ReportFaults(vec![vacant]))
        .unwrap();
    let not_there = root.idle(emptied(id, epoch, 5));
    assert!(matches!(not_there, Err(RootRefusal::NotFound(_))));
    let sealed = Volume { epoch, ..volume };
    assert_eq!(state_of(&root.retire(&sealed)).0, VolumeState::Retired);
    assert_eq!(root.view().ledger_rows, 0);
}

#[test]
fn what_members_said_counts_for_their_epoch_only() {
    let mut root = Root::with_drives();
    let mut volume = root.sealed();
    let (id, epoch) = (volume.id, volume.epoch);
    for member in 0..5 {
        root.command(emptied(id, epoch, member)).unwrap();
    }
    // It took appends again meanwhile.
    becomes(&mut root, resume(id, epoch), VolumeState::Open, 3);
    becomes(&mut root, seal(id, epoch.next()), VolumeState::Sealing, 4);
    volume.epoch = Epoch::new(4);
    becomes(
        &mut root,
        fenced(id, volume.epoch, 0, 5),
        VolumeState::Sealed,
        4,
    );
    stale_epoch(&mut root, [emptied(id, epoch, 5)]);
    becomes(
        &mut root,
        emptied(id, volume.epoch, 5),
        VolumeState::Sealed,
        4,
    );
    assert_eq!(state_of(&root.retire(&volume)).0, VolumeState::Retired);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(20))]

    /// The harness checks after each that ids are kept in as few rows as can be.
    #[test]
    fn ids_of_retired_volumes_are_known_in_whatever_order_they_went(
        order in Just((0usize..8).collect::<Vec<_>>()).prop_shuffle(), left in 0usize..4,
    ) {
        let mut root = Root::with_drives();
        let volumes: Vec<Volume> = (0..8).map(|_| root.sealed()).collect();
        let (gone, stay) = order.split_at(8 - left);
        for place in gone {
            root.retire(&volumes[*place]).unwrap();
        }
        for (places, retired) in [(gone, true), (stay, false)] {
            for place in places {
                let id = volumes[*place].id;
                let found = read::volumes(&root.rows, &[id]).unwrap().remove(0);
                prop_assert_eq!(found.state == VolumeState::Retired, retired);
            }
        }
        prop_assert_eq!(root.view().sealed_volumes, left as u64);
        let next = VolumeId::new(9);
        prop_assert!(read::volumes(&root.rows, &[next]).unwrap().is_empty());
    }
}

#[test]
fn a_suspended_volume_can_be_sealed_and_only_a_present_member_fences() {
    let mut root = Root::with_drives();
    let Ok(RootReply::Volume(volume)) = root.open(&[1, 3, 5, 7, 9, 0]) else {
        panic!("not opened");
    };
    let (id, epoch) = (volume.id, volume.epoch);
    assert!(root.command(suspend(id, epoch)).is_ok());
    assert_eq!(
        state_of(&root.command(seal(id, epoch))),
        (VolumeState::Sealing, 2)
    );
    for member in [5, 6, 255] {
        let outcome = root.idle(fenced(id, epoch.next(), member, 5));
        assert!(matches!(outcome, Err(RootRefusal::NotFound(_))), "{member}");
    }
    assert!(root.command(fenced(id, epoch.next(), 4, 5)).is_ok());
}

#[test]
fn volumes_are_found_by_id_and_in_pages() {
    let mut root = Root::with_drives();
    for _ in 0..5 {
        root.volume();
    }
    root.sealed();
    let ids = |volumes: Vec<Volume>| volumes.iter().map(|v| v.id.get()).collect::<Vec<_>>();
    let page = |after: Option<u64>, limit| {
        ids(read::all_volumes(&root.rows, after.map(VolumeId::new), limit).unwrap())
    };
    assert_eq!(page(None, 4), [1, 2, 3, 4]);
    assert_eq!(page(Some(4), 4), [5, 6]);
    assert_eq!(
        (page(Some(6), 4), page(Some(u64::MAX), 4), page(None, 0)),
        (vec![], vec![], vec![])
    );
    let named = [6, 99, 1].map(VolumeId::new);
    assert_eq!(ids(read::volumes(&root.rows, &named).unwrap()), [6, 1]);
    let unknown = root.idle(suspend(VolumeId::new(99), Epoch::FIRST));
    assert!(matches!(unknown, Err(RootRefusal::NotFound(_))));
}

/// PROTOCOLS 14.
#[test]
fn a_sealed_volume_takes_appends_again_under_a_new_epoch_when_all_of_it_is_there() {
    let mut root = Root::with_drives();
    let Volume { id, epoch, .. } = root.sealed();
    let stays_sealed = |root: &mut Root| {
        let outcome = root.idle(resume(id, epoch));
        assert!(matches!(outcome, Err(RootRefusal::Unfit(_))), "{outcome:?}");
    };
    let set = |root: &mut Root, state| {
        let drive = DriveId::new(5);
        root.command(RootCommand::SetDrive { drive, state })
            .unwrap();
    };
    set(&mut root, DriveState::Slow);
    stays_sealed(&mut root);
    set(&mut root, DriveState::Healthy);
    let fault = LedgerRow {
        volume: id,
        member: 1,
        what: LedgerRange::Whole,
    };
    let report = RootCommand::ReportFaults(vec![fault.clone()]);
    root.command(report).unwrap();
    stays_sealed(&mut root);
    let (rows, drives) = (vec![fault], vec![DriveId::new(3)]);
    root.command(RootCommand::CloseFaults { rows, drives })
        .unwrap();
    let order = MoveOrder {
        volume: id,
        member: 0,
        from: Some(DriveId::new(1)),
        to: DriveId::new(2),
        reason: Reason::Rebalance,
    };
    let Ok(RootReply::Intents(begun)) = root.command(RootCommand::BeginMoves(vec![order.clone()]))
    else {
        panic!("the move is begun");
    };
    stays_sealed(&mut root);
    root.command(RootCommand::CancelMoves(vec![begun[0].id]))
        .unwrap();
    becomes(&mut root, resume(id, epoch), VolumeState::Open, 3);
    assert_eq!(root.view().sealed_volumes, 0);
    // Who fenced, resumed or moved it before knows an epoch that is over.
    stale_epoch(&mut root, [fenced(id, epoch, 4, 9), resume(id, epoch)]);
    let moved = root.idle(RootCommand::BeginMoves(vec![order]));
    assert_eq!(moved, Ok(RootReply::Intents(Vec::new())));
    becomes(&mut root, seal(id, epoch.next()), VolumeState::Sealing, 4);
}
