//! What follows a restore (PROTOCOLS 9).

use enfilade_placement::{
    DriveId, DriveState, EnclosureId, EnclosureState, Epoch, Generation, Incarnation, Volume,
    VolumeId,
};

use super::harness::{Root, attach};
use crate::api::level::Level;
use crate::api::restore::{FoundShard, KEPT_MS, ShardReport};
use crate::api::root::{LedgerRange, LedgerRow, RootCommand, RootOutcome, RootRefusal, RootReply};
use crate::root::restored::{NewIncarnation, RestoredPartition, RootRestorer};
use crate::root::{check, read};
use crate::rows::{MemoryRows, RowWrite, Rows, Table};

/// The cluster restored from a backup of this moment, in its next life.
pub(super) fn restore(root: &Root) -> Root {
    let view = root.view();
    let mut restoring = RootRestorer::new(NewIncarnation {
        incarnation: view.incarnation.next(),
        replica: EnclosureId::new(1),
        backup_ms: 1,
    });
    let mut writes = Vec::new();
    root.rows
        .scan(Table::Root, &[], None, &mut |key, value| {
            if let Some(value) = restoring.row(key, value.to_vec()).unwrap() {
                writes.push(RowWrite {
                    table: Table::Root,
                    key: key.to_vec(),
                    value: Some(value),
                });
            }
            std::ops::ControlFlow::Continue(())
        })
        .unwrap();
    let partition = |one: &crate::api::root::Partition| RestoredPartition {
        id: one.id,
        epoch: one.epoch,
        start: one.start.clone(),
        end: one.end.clone(),
    };
    let partitions: Vec<_> = view.partitions.values().map(partition).collect();
    writes.extend(restoring.end(&partitions).unwrap());
    let mut rows = MemoryRows::default();
    rows.commit(writes);
    assert_eq!(check::check(&rows).unwrap(), Vec::<String>::new());
    let mut restored = Root::unborn();
    restored.rows = rows;
    // Requests of the new life have names of their own.
    restored.skip_requests(1_000_000);
    restored
}

/// Attaches the drive that had this generation in its superblock.
pub(super) fn come_back(root: &mut Root, drive: u128, generation: u32) -> RootOutcome {
    let enclosure = u32::try_from(drive.div_ceil(2)).unwrap();
    root.command(attach(drive, enclosure, generation))
}

pub(super) fn told(
    drive: u128,
    generation: u32,
    shards: &[(VolumeId, u8, u64, u64)],
) -> RootCommand {
    let shard = |(volume, member, epoch, bytes): &(VolumeId, u8, u64, u64)| FoundShard {
        volume: *volume,
        member: *member,
        epoch: Epoch::new(*epoch),
        bytes: *bytes,
    };
    RootCommand::ReportShards(ShardReport {
        drive: DriveId::new(drive),
        generation: Generation::new(generation),
        shards: shards.iter().map(shard).collect(),
        complete: true,
    })
}

fn volume(root: &Root, id: VolumeId) -> Volume {
    read::volumes(&root.rows, &[id]).unwrap().remove(0)
}

/// PROTOCOLS 10.
#[test]
fn a_restore_is_at_the_floor_and_only_its_own_command_raises_a_recovering_cluster() {
    let old = Root::with_drives();
    assert_eq!(old.view().level, 1);
    let mut root = restore(&old);
    assert_eq!(root.view().level, Level::FLOOR.get());
    let raise = RootCommand::RaiseLevel { to: Level::FLOOR };
    assert_eq!(root.command(raise), Err(RootRefusal::Recovering));
    assert_eq!(root.command(RootCommand::ReachFloor), Ok(RootReply::Done));
}

#[test]
fn the_ledger_of_the_backup_is_discarded() {
    let mut old = Root::with_drives();
    let row = LedgerRow {
        volume: old.sealed().id,
        member: 0,
        what: LedgerRange::stripes(enfilade_placement::BlobId::new(7), 0..=3),
    };
    old.command(RootCommand::ReportFaults(vec![row])).unwrap();
    assert_eq!(old.view().ledger_rows, 1);
    let root = restore(&old);
    assert_eq!(root.view().ledger_rows, 0);
    assert_eq!(read::ledger(&root.rows, 10).unwrap(), []);
}

#[test]
fn nothing_is_written_moved_or_dropped_until_the_recovery_is_ended() {
    let mut old = Root::with_drives();
    let sealed = old.sealed();
    let mut root = restore(&old);
    assert!(root.view().is_recovering());
    let (volume, epoch) = (sealed.id, self::volume(&root, sealed.id).epoch);
    let bucket = RootCommand::CreateBucket {
        name: "bucket".to_owned(),
        owner: "owner".to_owned(),
        created_ms: 1,
    };
    for command in [
        bucket.clone(),
        RootCommand::VolumeEmptied {
            volume,
            epoch,
            member: 0,
        },
        RootCommand::ResumeVolume { volume, epoch },
        RootCommand::BeginMoves(Vec::new()),
    ] {
        assert_eq!(root.idle(command), Err(RootRefusal::Recovering));
    }
    let end = |without: &[u128]| RootCommand::EndRecovery {
        without: without.iter().copied().map(DriveId::new).collect(),
    };
    // Eleven drives come back and tell; one is lost.
    for drive in 1..=11 {
        assert_eq!(
            come_back(&mut root, drive, 1),
            Ok(RootReply::Attached(Generation::new(2)))
        );
        let refused = root.idle(end(&[12]));
        let left = format!("({} left,", 12 - drive);
        assert!(matches!(refused, Err(RootRefusal::Unfit(text)) if text.contains(&left)));
        let outcome = root.command(told(drive, 2, &[]));
        assert_eq!(outcome, Ok(RootReply::Done));
        assert_eq!(root.idle(told(drive, 2, &[])), Ok(RootReply::Done));
    }
    assert_eq!(root.view().recovery.unwrap().told, 11);
    assert!(matches!(root.idle(end(&[])), Err(RootRefusal::Unfit(_))));
    assert_eq!(root.command(end(&[12])), Ok(RootReply::Done));
    assert_eq!(root.idle(end(&[])), Ok(RootReply::Done));
    assert!(matches!(root.command(bucket), Ok(RootReply::Bucket(_))));

    // What is not named is kept for a while; the lost drive comes back, and is compared first.
    let retire = RootCommand::VolumeEmptied {
        volume,
        epoch,
        member: 0,
    };
    assert_eq!(root.idle(retire), Err(RootRefusal::Recovering));
    assert!(come_back(&mut root, 12, 1).is_ok());
    assert_eq!(
        root.view().topology.drives[&DriveId::new(12)].state,
        DriveState::Returned
    );
    assert_eq!(root.idle(RootCommand::ForgetRecovery), Ok(RootReply::Done));
    let elapsed_ms = KEPT_MS;
    root.command(RootCommand::Tick { elapsed_ms }).unwrap();
    assert_eq!(
        root.command(RootCommand::ForgetRecovery),
        Ok(RootReply::Done)
    );
    assert_eq!(root.view().recovery, None);
}

#[test]
fn the_retention_ends_on_request_but_not_while_a_shard_is_in_doubt() {
    for in_doubt in [false, true] {
        let mut old = Root::with_drives();
        let sealed = old.sealed();
        let mut root = restore(&old);
        let early = root.idle(RootCommand::EndRetention);
        assert_eq!(early, Err(RootRefusal::Recovering));
        if in_doubt {
            let drive = sealed.members[0].unwrap().get();
            assert!(come_back(&mut root, drive, 1).is_ok());
            let report = told(drive, 2, &[(sealed.id, 0, 1, 5)]);
            root.command(report).unwrap();
        }
        let refused = root.idle(RootCommand::EndRecovery { without: vec![] });
        assert!(matches!(refused, Err(RootRefusal::Unfit(text)) if text.contains("--force")));
        let without = (1..=12).map(DriveId::new).collect();
        root.command(RootCommand::EndRecovery { without }).unwrap();
        root.command(RootCommand::EndRetention).unwrap();
        root.command(RootCommand::ForgetRecovery).unwrap();
        assert_eq!(root.view().keeps_unnamed(), in_doubt);
    }
}

#[test]
fn ids_that_were_given_after_the_backup_are_not_given_again() {
    let mut old = Root::with_drives();
    let mut root = restore(&old);
    let lost = old.volume();
    for drive in 1..=12 {
        assert!(come_back(&mut root, drive, 1).is_ok());
        assert_eq!(
            root.command(told(drive, 2, &[(lost.id, 0, 1, 5)])),
            Ok(RootReply::Done)
        );
    }
    let without = Vec::new();
    root.command(RootCommand::EndRecovery { without }).unwrap();
    assert!(root.volume().id > lost.id);
    // Its shards are no entries of the ledger, and no volume is made up for them.
    assert_eq!(root.view().ledger_rows, 0);
    let found = read::found_shards(&root.rows, &Default::default(), 100).unwrap();
    assert_eq!(found.len(), 12);
}

/// PROTOCOLS 9 and 26.
#[test]
fn a_drive_that_was_attached_since_the_backup_goes_on_and_a_copy_is_refused() {
    let mut root = restore(&Root::with_drives());
    assert_eq!(
        come_back(&mut root, 1, 7),
        Ok(RootReply::Attached(Generation::new(8)))
    );
    let copy = come_back(&mut root, 1, 7);
    assert!(
        matches!(copy, Err(RootRefusal::StaleGeneration { .. })),
        "{copy:?}"
    );
    let older = come_back(&mut root, 2, 0);
    assert!(
        matches!(older, Err(RootRefusal::StaleGeneration { .. })),
        "{older:?}"
    );
    // One that came after the backup.
    assert_eq!(
        root.attach(99, 1, 3),
        Ok(RootReply::Attached(Generation::new(4)))
    );
}

/// PROTOCOLS 9. Its shards would else be dropped a week later, as if nothing named them.
#[test]
fn a_drive_that_came_after_the_backup_and_is_not_there_in_time_is_refused() {
    let mut root = restore(&Root::with_drives());
    let without = (1..=12).map(DriveId::new).collect();
    root.command(RootCommand::EndRecovery { without }).unwrap();
    let late = root.attach(99, 1, 3);
    assert!(matches!(late, Err(RootRefusal::Unfit(_))), "{late:?}");
    // A new one is welcome.
    let new = root.attach(100, 1, 0);
    assert_eq!(new, Ok(RootReply::Attached(Generation::new(1))));
}

#[test]
fn drives_of_an_enclosure_that_was_given_up_can_be_done_without() {
    let mut root = restore(&Root::with_drives());
    for drive in 1..=12 {
        assert!(come_back(&mut root, drive, 1).is_ok());
        if drive != 1 {
            root.command(told(drive, 2, &[])).unwrap();
        }
    }
    let end = || RootCommand::EndRecovery {
        without: vec![DriveId::new(1)],
    };
    // It is there, and tells soon.
    assert!(matches!(root.idle(end()), Err(RootRefusal::Unfit(_))));
    root.command(RootCommand::SetEnclosure {
        id: EnclosureId::new(1),
        state: EnclosureState::Out,
    })
    .unwrap();
    assert_eq!(root.command(end()), Ok(RootReply::Done));
}

#[test]
fn members_follow_their_shards_and_all_of_them_are_in_doubt() {
    let mut old = Root::with_drives();
    let sealed = old.sealed();
    let epoch = sealed.epoch.get();
    let mut root = restore(&old);
    let before = volume(&root, sealed.id);
    // Member 0 was moved from drive 1 to drive 2 after the backup.
    assert!(come_back(&mut root, 1, 1).is_ok() && come_back(&mut root, 2, 1).is_ok());
    assert_eq!(root.command(told(1, 2, &[])), Ok(RootReply::Done));
    let shard = [(sealed.id, 0, epoch + 1, 10)];
    assert_eq!(root.command(told(2, 2, &shard)), Ok(RootReply::Done));
    let now = volume(&root, sealed.id);
    assert_eq!(now.members[0], Some(DriveId::new(2)));
    assert_eq!(now.members[1..], before.members[1..]);
    assert!(now.epoch > before.epoch);
    let rows = read::ledger(&root.rows, 10).unwrap();
    let whole = LedgerRow {
        volume: sealed.id,
        member: 0,
        what: LedgerRange::Whole,
    };
    assert_eq!(rows, [whole]);
    assert_eq!(root.view().incarnation, Incarnation::new(2));
}

/// PROTOCOLS 9.
#[test]
fn a_volume_of_the_journal_is_adopted_before_or_after_its_shards_are_reported() {
    let mut old = Root::with_drives();
    let backup = restore(&old);
    let (newer, retired) = (old.volume(), old.volume());
    let named = vec![newer.clone(), retired.clone()];
    // Only the first two members ever got a fragment.
    for reports_before in [0, 3, 12] {
        let mut root = Root::unborn();
        root.rows = backup.rows.clone();
        root.skip_requests(1_000_000);
        for drive in 1..=12 {
            assert!(come_back(&mut root, drive, 1).is_ok());
        }
        for drive in 1..=13 {
            if drive == reports_before + 1 {
                let adopt = RootCommand::AdoptVolumes(named.clone());
                assert_eq!(root.command(adopt), Ok(RootReply::Done));
            }
            if drive <= 12 {
                let member = newer.member_of(DriveId::new(drive));
                let member = member.filter(|member| *member < 2);
                let shard = member.map(|member| (newer.id, member as u8, 4, 70));
                root.command(told(drive, 2, shard.as_slice())).unwrap();
            }
        }
        let adopted = volume(&root, newer.id);
        assert_eq!((&adopted.members, adopted.bytes), (&newer.members, 70));
        assert_eq!(root.view().ledger_rows, newer.members.len() as u64);
        assert_eq!(read::volumes(&root.rows, &[retired.id]).unwrap(), []);
        assert!(root.view().level >= 3);
    }
}
