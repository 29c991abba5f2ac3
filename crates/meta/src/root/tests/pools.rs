//! The ids of volumes in pools (PROTOCOLS 9 and 14).

use enfilade_placement::{DriveId, PoolId, Profile, Volume, VolumeId, VolumeState};

use super::harness::{Root, fenced};
use super::restore::{come_back, restore, told};
use crate::api::level::Level;
use crate::api::root::{RootCommand, RootRefusal, RootReply};
use crate::root::keys::{self, Kind};
use crate::root::{read, state};
use crate::rows::Table;
use crate::typed;

fn id(pool: u8, serial: u64) -> VolumeId {
    VolumeId::in_pool(PoolId::new(pool), serial).unwrap()
}

fn opening(pool: u8, drives: [u128; 3]) -> RootCommand {
    RootCommand::OpenPoolVolume {
        pool: PoolId::new(pool),
        profile: Profile::new(2, 1).unwrap(),
        members: drives.map(|drive| Some(DriveId::new(drive))).into(),
        violation: false,
    }
}

fn volume(root: &mut Root, command: RootCommand) -> Volume {
    match root.command(command) {
        Ok(RootReply::Volume(volume)) => volume,
        other => panic!("{other:?}"),
    }
}

fn open(root: &mut Root, pool: u8) -> Volume {
    volume(root, opening(pool, [1, 3, 5]))
}

fn at_level_two() -> Root {
    let mut root = Root::with_drives();
    let raise = RootCommand::RaiseLevel { to: Level::new(2) };
    root.command(raise).unwrap();
    root
}

#[test]
fn each_pool_numbers_its_own_volumes() {
    let mut root = at_level_two();
    let ids = [1, 2, 1, 0, 255].map(|pool| open(&mut root, pool).id);
    assert_eq!(ids, [id(1, 1), id(2, 1), id(1, 2), id(0, 1), id(255, 2)]);
    assert_eq!(root.volume().id, VolumeId::new(2));
    let refused = root.idle(opening(1, [1, 3, 3]));
    assert!(matches!(refused, Err(RootRefusal::UnfitMembers(_))));

    let after = Some(VolumeId::before_pool(PoolId::new(1)));
    let page = read::all_volumes(&root.rows, after, 3).unwrap();
    let ids: Vec<VolumeId> = page.iter().map(|volume| volume.id).collect();
    assert_eq!(ids, [id(1, 1), id(1, 2), id(2, 1)]);
}

#[test]
fn the_retired_ids_of_a_pool_form_one_run() {
    let mut root = at_level_two();
    for pool in [1, 0, 2].repeat(3) {
        let Volume { id, epoch, .. } = open(&mut root, pool);
        volume(&mut root, RootCommand::SealVolume { volume: id, epoch });
        let sealed = volume(&mut root, fenced(id, epoch.next(), 0, 10));
        root.retire(&sealed).unwrap();
    }
    let runs = typed::keys(&root.rows, Table::Root, &keys::all(Kind::Retired), 9).unwrap();
    assert_eq!(runs.len(), 3);
    let found = read::volumes(&root.rows, &[id(1, 3), id(1, 4), id(3, 1)]).unwrap();
    let found: Vec<_> = found.iter().map(|one| (one.id, one.state)).collect();
    assert_eq!(found, [(id(1, 3), VolumeState::Retired)]);
}

#[test]
fn a_restore_reuses_no_id_of_any_pool() {
    let mut root = at_level_two();
    open(&mut root, 1);
    let mut restored = restore(&root);
    let next = |root: &Root, pool| {
        let head = state::head(&root.rows).unwrap().unwrap();
        state::next_serial(&root.rows, &head, PoolId::new(pool)).unwrap()
    };
    // The second pool may have been created after the backup.
    assert!(next(&restored, 1) > 1 << 32 && next(&restored, 2) > 1 << 32);

    // An earlier restore of the same backup has used these ids.
    let (unpooled, seen) = (next(&restored, 0), 1 << 33);
    come_back(&mut restored, 1, 1).unwrap();
    let shards = [(id(1, seen), 0, 1, 10), (id(2, seen + 5), 0, 1, 10)];
    restored.command(told(1, 2, &shards)).unwrap();
    let counters = [0, 1, 2].map(|pool| next(&restored, pool));
    assert_eq!(counters, [unpooled, seen + 1, seen + 6]);
}
