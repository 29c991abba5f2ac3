mod classes;

use enfilade_meta::api::heartbeat::{Heartbeat, ShardHeartbeat};
use enfilade_meta::api::root::AUTOMATIC_OPEN_VOLUMES;
use enfilade_placement::{DriveState, Incarnation, PoolId, Profile, sample};

use super::*;

const TARGET: u64 = 1000;

/// A controller whose commands take effect at once. Each iteration takes one second.
struct Model {
    controller: VolumeController,
    view: RootView,
    catalog: ClassCatalog,
    sealed: Vec<Volume>,
    table_is_large: bool,
    created: u64,
    seconds: u64,
    /// The shards that every enclosure reports.
    shards: Vec<ShardHeartbeat>,
    /// An enclosure that sends no heartbeats.
    frozen: Option<EnclosureId>,
}

impl Model {
    fn new(enclosures: usize, drives: u32, open_volumes: u32) -> Self {
        let view = RootView {
            profile: Some(Profile::new(4, 2).unwrap()),
            volume_target: TARGET,
            open_volumes,
            ..RootView::default()
        };
        let mut model = Self {
            controller: VolumeController::default(),
            catalog: ClassCatalog::from_parts(view.profile.unwrap(), [], []),
            view,
            sealed: Vec::new(),
            table_is_large: false,
            created: 0,
            seconds: 0,
            shards: Vec::new(),
            frozen: None,
        };
        model.resize(enclosures, drives);
        model
    }

    fn resize(&mut self, enclosures: usize, drives: u32) {
        self.view.topology = sample::topology(&[&vec![drives; enclosures]]);
        self.run(10);
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.step(&[]);
        }
    }

    fn step(&mut self, volumes: &[Volume]) -> Vec<RootCommand> {
        self.seconds += 1;
        let now = Duration::from_secs(self.seconds);
        let beat = |id: &EnclosureId| {
            let beat = Heartbeat {
                cluster: self.view.cluster,
                incarnation: Incarnation::new(1),
                enclosure: *id,
                drives: Vec::new(),
                shards: self.shards.clone(),
                leaves: false,
            };
            (*id, (now, beat))
        };
        let enclosures = self.view.topology.enclosures.keys();
        let heard = enclosures.filter(|id| Some(**id) != self.frozen);
        let beats = heard.map(beat).collect();
        let mut large_kinds = Vec::from_iter(self.catalog.kinds());
        large_kinds.retain(|_| self.table_is_large);
        let underfilled = Underfilled {
            volumes,
            large_kinds: &large_kinds,
        };
        let (settings, turn) = (KeeperSettings::default(), (now, self.seconds << 16));
        let commands = self.controller.keep(
            &settings,
            (&self.view, &self.catalog),
            &beats,
            turn,
            underfilled,
        );
        for command in &commands {
            self.apply(command.clone());
        }
        commands
    }

    fn apply(&mut self, command: RootCommand) {
        let volumes = &mut self.view.volumes;
        match command {
            RootCommand::OpenVolume {
                profile,
                members,
                violation,
            } => self.apply(RootCommand::OpenPoolVolume {
                pool: PoolId::ANY,
                profile,
                members,
                violation,
            }),
            RootCommand::OpenPoolVolume {
                pool,
                profile,
                members,
                violation,
            } => {
                self.created += 1;
                let volume = Volume {
                    id: VolumeId::in_pool(pool, self.created).unwrap(),
                    profile,
                    members,
                    epoch: Epoch::FIRST,
                    state: VolumeState::Open,
                    bytes: 0,
                    violation,
                };
                volumes.insert(volume.id, volume);
            }
            RootCommand::SealVolume { volume, .. } => self.sealed.extend(volumes.remove(&volume)),
            RootCommand::SuspendVolume { volume, .. } => {
                volumes.get_mut(&volume).unwrap().state = VolumeState::Suspended;
            }
            RootCommand::ResumeVolume { volume, .. } => {
                if let Some(volume) = volumes.get_mut(&volume) {
                    volume.state = VolumeState::Open;
                }
            }
            other => panic!("{other:?}"),
        }
    }

    fn standard(&mut self) -> &mut KindState {
        let kind = self.catalog.standard().kind();
        self.controller.kinds.get_mut(&kind).unwrap()
    }

    fn open(&self) -> impl Iterator<Item = &Volume> {
        let volumes = self.view.volumes.values();
        volumes.filter(|volume| volume.state == VolumeState::Open)
    }

    /// The number of open volumes, and the lowest and the highest load of a drive.
    fn shape(&self) -> (usize, usize, usize) {
        let load = |id: &DriveId| self.open().filter_map(|one| one.member_of(*id)).count();
        let loads = || self.view.topology.drives.keys().map(load);
        (
            self.open().count(),
            loads().min().unwrap(),
            loads().max().unwrap(),
        )
    }

    fn set_first_enclosure(&mut self, state: EnclosureState) {
        let mut enclosures = self.view.topology.enclosures.values_mut();
        enclosures.next().unwrap().state = state;
    }
}

#[test]
fn the_number_of_open_volumes_follows_the_drives_unless_it_is_fixed() {
    for (drives, shape) in [(1, (4, 4, 4)), (4, (4, 1, 1)), (24, (24, 1, 1))] {
        let model = Model::new(6, drives, AUTOMATIC_OPEN_VOLUMES);
        assert_eq!((model.shape(), model.sealed.len()), (shape, 0));
    }
    assert_eq!(Model::new(6, 24, 5).shape(), (5, 0, 1));
    assert_eq!(Model::new(6, 4, 12).shape(), (12, 3, 3));
}

#[test]
fn a_new_leader_covers_the_drives_of_a_cluster_with_four_open_volumes() {
    let mut model = Model::new(6, 8, 1);
    let first = model.open().next().unwrap().clone();
    for _ in 0..3 {
        let (profile, members, violation) = (first.profile, first.members.clone(), false);
        model.apply(RootCommand::OpenVolume {
            profile,
            members,
            violation,
        });
    }
    model.view.open_volumes = AUTOMATIC_OPEN_VOLUMES;
    model.controller = VolumeController::default();
    model.run(10);
    assert_eq!((model.shape(), model.sealed.len()), ((8, 1, 1), 3));
}

#[test]
fn a_new_leader_replaces_the_volumes_of_its_silent_predecessor_at_once() {
    for has_seen_it_fail in [true, false] {
        let mut model = Model::new(6, 4, AUTOMATIC_OPEN_VOLUMES);
        model.frozen = model.view.topology.enclosures.keys().next().copied();
        let predecessor = model.frozen.filter(|_| has_seen_it_fail);
        model.controller = VolumeController::succeeding(predecessor);
        let first = model.open().next().unwrap();
        let volume = first.id;
        let epoch = first.epoch;
        model.apply(RootCommand::SuspendVolume { volume, epoch });
        model.run(1);
        let is_frozen =
            |(_, drive)| Some(model.view.topology.drives[&drive].enclosure) == model.frozen;
        let usable = model
            .open()
            .filter(|volume| !volume.present().any(is_frozen));
        assert_eq!(usable.count() > 0, has_seen_it_fail);
    }
}

#[test]
fn added_enclosures_are_covered_and_then_nothing_changes() {
    for (drives, step) in [(4, 1), (4, 6), (8, 1), (24, 1), (24, 6)] {
        let mut model = Model::new(6, drives, AUTOMATIC_OPEN_VOLUMES);
        for enclosures in (6..=12).step_by(step).skip(1) {
            let sealed = model.sealed.len();
            model.resize(enclosures, drives);
            model.run(60);
            let (all, added) = (enclosures * drives as usize, step * drives as usize);
            let (open, least, most) = model.shape();
            let case = format!("{enclosures} x {drives}: load {least} to {most}");
            assert_eq!(open, all.div_ceil(6), "{case}");
            assert!(least == 1 && most <= 2, "{case}");
            assert!(model.sealed.len() - sealed <= added, "{case}");
            assert_eq!(model.standard().arrived, None);
        }
    }
}

#[test]
fn a_volume_that_opened_before_all_drives_had_attached_is_completed() {
    let mut model = Model::new(6, 4, AUTOMATIC_OPEN_VOLUMES);
    let first = model.view.volumes.values_mut().next().unwrap();
    first.members[5] = None;
    model.controller = VolumeController::default();
    model.run(10);
    assert_eq!((model.shape(), model.sealed.len()), ((4, 1, 1), 1));
}

#[test]
fn a_restart_adds_few_volumes_and_a_long_outage_gets_all_substitutes() {
    let mut model = Model::new(6, 24, AUTOMATIC_OPEN_VOLUMES);
    model.set_first_enclosure(EnclosureState::Down);
    model.run(30);
    assert_eq!(model.open().count(), 4);
    model.set_first_enclosure(EnclosureState::Up);
    model.run(10);
    assert_eq!((model.shape(), model.sealed.len()), ((28, 1, 2), 0));
    model.set_first_enclosure(EnclosureState::Down);
    model.run(70);
    assert_eq!(model.open().count(), 20);
}

#[test]
fn full_drives_lower_the_number_of_open_volumes() {
    let mut model = Model::new(6, 8, AUTOMATIC_OPEN_VOLUMES);
    let members: Vec<_> = model.open().take(3).flat_map(Volume::present).collect();
    for (_, id) in members {
        model.view.topology.drives.get_mut(&id).unwrap().state = DriveState::Full;
    }
    model.run(10);
    assert_eq!((model.shape(), model.created), ((5, 0, 1), 8));
}

#[test]
fn successive_volumes_of_a_drive_have_different_members() {
    let mut model = Model::new(6, 8, AUTOMATIC_OPEN_VOLUMES);
    // One volume at a time grows, so that no two fill up in the same iteration.
    for turn in 0..4000 {
        let ids: Vec<_> = model.view.volumes.keys().copied().collect();
        let id = ids[turn % ids.len()];
        model.view.volumes.get_mut(&id).unwrap().bytes += TARGET / 20;
        model.run(1);
        assert_eq!(model.shape(), (8, 1, 1));
    }
    assert!(model.sealed.iter().all(|one| one.bytes >= TARGET / 2));
    let shared = model.sealed.iter();
    let shared = shared.filter(|one| one.member_of(DriveId::new(1)).is_some());
    let peers: BTreeSet<_> = shared.flat_map(|one| &one.members).collect();
    assert!(peers.len() > 24, "{}", peers.len());
}

#[test]
fn no_volume_is_sealed_early_near_the_limit_on_new_volumes() {
    for (opened, sealed) in [(0, 2), (60, 1)] {
        let mut model = Model::new(6, 8, AUTOMATIC_OPEN_VOLUMES);
        let now = Duration::from_secs(model.seconds);
        model.standard().opened = vec![now; opened].into();
        for (index, volume) in model.view.volumes.values_mut().enumerate() {
            volume.bytes = TARGET - u64::from(index > 0);
        }
        model.run(1);
        assert_eq!((model.shape(), model.sealed.len()), ((8, 1, 1), sealed));
    }
}

#[test]
fn a_volume_is_reopened_on_busy_drives_only_if_the_table_is_large() {
    for (on_idle_drives, table_is_large) in [(true, false), (false, false), (false, true)] {
        let mut model = Model::new(6, 8, AUTOMATIC_OPEN_VOLUMES);
        model.run(400);
        model.table_is_large = table_is_large;
        let (_, mut old) = model.view.volumes.pop_first().unwrap();
        if !on_idle_drives {
            old.members = model.open().next().unwrap().members.clone();
        }
        let commands = model.step(&[old]);
        let reopened = matches!(commands[..], [RootCommand::ResumeVolume { .. }]);
        assert_eq!(reopened, on_idle_drives || table_is_large, "{commands:?}");
    }
}
