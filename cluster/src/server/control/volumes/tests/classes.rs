//! Open volumes for several classes (PROTOCOLS 14).

use enfilade_meta::api::class::{Class, Pool};
use enfilade_placement::spread::spread;

use super::*;

const FAST: PoolId = PoolId::new(1);

fn kind(profile: &str, pool: PoolId) -> VolumeKind {
    let profile = profile.parse().unwrap();
    VolumeKind { profile, pool }
}

impl Model {
    /// Replaces the added classes, and the drives of the pool `FAST`.
    fn define(&mut self, kinds: &[VolumeKind], fast: &[u128]) {
        let class = |(index, kind): (usize, &VolumeKind)| {
            Class::new(&format!("C{index}"), kind.profile, kind.pool)
        };
        let pool = Pool {
            id: FAST,
            label: "fast".to_owned(),
            drives: fast.iter().copied().map(DriveId::new).collect(),
        };
        let classes = kinds.iter().enumerate().map(class);
        self.catalog = ClassCatalog::from_parts(self.view.profile.unwrap(), classes, [pool]);
        self.run(10);
    }

    fn open_of(&self, kind: VolumeKind) -> Vec<&Volume> {
        self.open().filter(|volume| volume.kind() == kind).collect()
    }

    fn drives_of(&self, kind: VolumeKind) -> Vec<u128> {
        let members = self.open_of(kind).into_iter().flat_map(Volume::present);
        let drives: BTreeSet<u128> = members.map(|(_, drive)| drive.get()).collect();
        drives.into_iter().collect()
    }
}

#[test]
fn each_kind_covers_its_drives_until_its_last_class_is_removed() {
    let mut model = Model::new(12, 4, AUTOMATIC_OPEN_VOLUMES);
    let (standard, wide) = (kind("4+2", PoolId::ANY), kind("8+3", PoolId::ANY));
    let (fast, drives) = (kind("4+2", FAST), Vec::from_iter((1..=48).step_by(4)));
    model.define(&[standard, wide, wide, fast], &drives);
    let counts = |model: &Model| [standard, wide, fast].map(|kind| model.open_of(kind).len());
    assert_eq!(counts(&model), [8, 5, 4]);
    assert_eq!(model.drives_of(wide).len(), 48);
    assert_eq!(model.drives_of(fast), drives);

    let created = model.created;
    model.define(&[wide], &drives);
    assert_eq!((counts(&model), model.created), ([8, 5, 0], created));
}

#[test]
fn a_small_pool_borrows_parity_members_and_a_smaller_one_gets_no_volumes() {
    let mut model = Model::new(6, 2, AUTOMATIC_OPEN_VOLUMES);
    let (standard, fast) = (kind("4+2", PoolId::ANY), kind("4+2", FAST));
    model.define(&[fast], &[1, 3, 5, 7, 9]);
    assert_eq!(model.open_of(fast).len(), 4);
    for volume in model.open_of(fast) {
        let in_pool = |(_, drive)| model.catalog.admits(FAST, drive);
        let in_pool: Vec<bool> = volume.present().map(in_pool).collect();
        assert_eq!(in_pool, [true, true, true, true, true, false]);
        assert_eq!(spread(&model.view.topology, &volume.members).enclosure, 1);
    }
    let created = model.created;
    model.define(&[fast], &[1, 3, 5, 7]);
    assert_eq!((model.open_of(fast).len(), model.created), (0, created));
    assert_eq!(model.open_of(standard).len(), 4);
}

#[test]
fn a_kind_at_its_rate_limit_does_not_delay_another() {
    let mut model = Model::new(6, 2, AUTOMATIC_OPEN_VOLUMES);
    let (standard, narrow) = (kind("4+2", PoolId::ANY), kind("2+1", PoolId::ANY));
    let now = Duration::from_secs(model.seconds);
    model.standard().opened = vec![now; 1000].into();
    model.view.volumes.clear();
    model.define(&[narrow], &[]);
    let counts = [standard, narrow].map(|kind| model.open_of(kind).len());
    assert_eq!(counts, [0, 4]);
}

#[test]
fn a_volume_is_reopened_only_for_its_own_kind() {
    let mut model = Model::new(6, 2, AUTOMATIC_OPEN_VOLUMES);
    let (standard, fast) = (kind("4+2", PoolId::ANY), kind("4+2", FAST));
    model.define(&[fast], &[1, 3, 5, 7, 9, 11]);
    model.run(400);
    let old = model.open_of(fast)[0].clone();
    let other = model.open_of(standard)[0].id;
    model
        .view
        .volumes
        .retain(|id, _| ![old.id, other].contains(id));
    model.table_is_large = true;
    let (volume, epoch) = (old.id, old.epoch);
    let commands = model.step(&[old]);
    assert!(matches!(commands[0], RootCommand::OpenVolume { .. }));
    assert_eq!(commands[1..], [RootCommand::ResumeVolume { volume, epoch }]);
}

#[test]
fn the_volumes_of_a_superseded_class_stay_open_while_uploads_write_to_them() {
    let mut model = Model::new(8, 3, AUTOMATIC_OPEN_VOLUMES);
    let standard = model.catalog.standard().kind();
    let written = model.view.volumes.values().next().unwrap().clone();
    let wide = Class::new("WIDE", "12+4".parse().unwrap(), PoolId::ANY);
    let stored = [wide.put(), wide.make_default()].map(|edit| {
        let (revision, body) = (1, edit.body.unwrap());
        (
            edit.key,
            enfilade_meta::api::document::Document { revision, body },
        )
    });
    model.catalog = ClassCatalog::new(&stored.into_iter().collect(), standard.profile);
    let is_open = |model: &Model, kind| of_kind(&model.view, kind).next().is_some();
    for bytes in 1..5 {
        model.shards = vec![ShardHeartbeat {
            volume: written.id,
            member: 0,
            epoch: written.epoch,
            bytes,
        }];
        model.run(50);
        assert!(is_open(&model, standard) && is_open(&model, wide.kind()));
    }
    model.run(20);
    assert!(!is_open(&model, standard) && is_open(&model, wide.kind()));
}
