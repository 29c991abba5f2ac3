//! Space, shared hardware and drives that their node does not report.

use enfilade_meta::api::heartbeat::DriveHeartbeat;
use enfilade_meta::api::moves::Subject;

use super::*;
use crate::model::{FileSystem, LocalDrive};

const MIB: u64 = 1 << 20;

/// Facts in which every drive has `used` bytes in use, on the machine that `machine` names. Each
/// machine has one file system with 600 MiB free.
fn placed(used: u64, machine: impl Fn(u32) -> u32) -> Facts {
    let mut facts = facts();
    for id in 1..=6 {
        let drive = drive(id).id;
        let beat = DriveHeartbeat {
            logs: used,
            ..DriveHeartbeat::new(drive, DriveState::Healthy, 1024 * MIB, used)
        };
        report(&mut facts, id, beat);
        let inspection = &mut facts.inspection;
        let name = machine(id).to_string();
        inspection.machines.insert(EnclosureId::new(id), name);
        let local = LocalDrive {
            hardware: None,
            health: None,
            id: drive,
            enclosure: id,
            file_system: Some(FileSystem {
                id: 1,
                device: "8:0".to_owned(),
                available: 600 * MIB,
            }),
            reclaimable: MIB,
            retained: 0,
            backups: 0,
            folder: Some(format!("/mnt/{id}")),
        };
        inspection.drives.insert(drive, local);
    }
    facts
}

#[test]
fn hosts_and_folders_are_listed_where_they_were_reported() {
    let mut facts = placed(MIB, |id| id);
    let hosts = &mut facts.inspection.hosts;
    hosts.insert(EnclosureId::new(1), "jbof-1".to_owned());
    facts.inspection.drives.remove(&drive(2).id);
    facts.inventory = crate::hardware::Inventory::default().with(&facts.inspection);
    let enclosures = build(&facts, &[]).enclosures;
    let hosts = [0, 1].map(|index| enclosures[index].host.as_deref());
    assert_eq!(hosts, [Some("jbof-1"), None]);
    let drives = crate::status::drives::list(&facts, &[]);
    let folders = [0, 1].map(|index| drives[index].folder.as_deref());
    assert_eq!(folders, [Some("/mnt/1"), None]);
}

#[test]
fn a_drive_is_listed_as_draining_if_it_or_its_enclosure_is_drained() {
    let mut facts = placed(MIB, |id| id);
    let drains = &mut facts.view.moves.drains;
    drains.insert(Subject::Drive(drive(1).id));
    drains.insert(Subject::Enclosure(EnclosureId::new(3)));
    let drives = crate::status::drives::list(&facts, &[]);
    let draining = [0, 1, 2].map(|index| drives[index].draining);
    assert_eq!(draining, [true, false, true]);
}

#[test]
fn metadata_backups_count_as_used_space() {
    let mut facts = placed(MIB, |id| id);
    let local = facts.inspection.drives.get_mut(&drive(1).id).unwrap();
    local.backups = 5 * MIB;
    assert_eq!(build(&facts, &[]).space.unwrap().used, 11 * MIB);
}

#[test]
fn drives_on_one_file_system_count_its_free_space_once() {
    let apart = build(&placed(424 * MIB, |id| id), &[]).space.unwrap();
    assert_eq!((apart.used, apart.free), (6 * 424 * MIB, 6 * 600 * MIB));
    // Four data members, each without its reserve of 51.2 MiB.
    assert_eq!((apart.usable / MIB, apart.reclaimable), (2195, 6 * MIB));
    let status = build(&placed(424 * MIB, |_| 1), &[]);
    let shared = status.space.unwrap();
    assert_eq!((shared.used, shared.free), (apart.used, 600 * MIB));
    assert_eq!(shared.usable / MIB, 365);
    assert_eq!(status.enclosures[0].space.unwrap().free, 100 * MIB);
}

#[test]
fn a_full_cluster_says_so_first_and_names_what_will_be_freed() {
    assert!(!build(&placed(900 * MIB, |id| id), &[]).full);
    let status = build(&placed(950 * MIB, |id| id), &[]);
    assert!(status.full && !status.healthy);
    assert_eq!(status.space.unwrap().usable, 0);
    let reason = &status.failures()[0];
    assert!(
        reason.contains("is full") && reason.contains("6.0 MiB of deleted"),
        "{reason}"
    );
}

#[test]
fn an_enclosure_that_went_down_full_is_named_once_the_others_have_space() {
    for (used, advice) in [(0, "start enclosure 6"), (950 * MIB, "delete objects")] {
        let mut facts = placed(used, |id| id);
        let topology = &mut facts.view.topology;
        topology.enclosures.values_mut().last().unwrap().state = EnclosureState::Down;
        topology.drives.values_mut().last().unwrap().state = DriveState::Full;
        let status = build(&facts, &[]);
        assert!(status.full, "{status:?}");
        assert!(
            status.failures()[0].contains(advice),
            "{:?}",
            status.failures()
        );
    }
}

#[test]
fn a_shared_device_or_a_single_replica_limits_durability_without_being_a_fault() {
    let apart = build(&placed(0, |id| id), &[]);
    assert!(
        apart.durability.nines > 10.0 && apart.warnings().is_empty(),
        "{apart:?}"
    );
    let shared = build(&placed(0, |_| 1), &[]);
    // One device: 1 % of drives and 0.1 % of enclosures fail in a year.
    assert_eq!((shared.healthy, shared.durability.nines), (true, 1.96));
    assert!(
        shared.warnings()[0].contains("6 drives share 1 device"),
        "{shared:?}"
    );
    let mut facts = placed(0, |id| id);
    facts.view.replicas.root = vec![EnclosureId::new(1)];
    let single = build(&facts, &[]);
    assert_eq!((single.healthy, single.durability.nines), (true, 1.96));
    assert_eq!(
        single.durability.limited_by,
        ["the metadata has only 1 replica"]
    );
}

/// Facts in which drive 6 belongs to enclosure 5, and the heartbeats without and with it.
fn doubled() -> (Facts, [Vec<DriveReport>; 2]) {
    let mut facts = placed(0, |id| id);
    let moved = facts.view.topology.drives.get_mut(&drive(6).id).unwrap();
    moved.enclosure = EnclosureId::new(5);
    facts.reports[5].enclosure = EnclosureId::new(5);
    let without = |index: usize| {
        let mut reports = facts.reports.clone();
        reports.remove(index);
        reports
    };
    let samples = [without(5), without(4)];
    (facts, samples)
}

#[test]
fn a_drive_that_its_node_does_not_report_is_not_healthy() {
    let (mut facts, [first, _]) = doubled();
    facts.unreported = UnreportedDrives::find(&facts.view.topology, &[first], &BTreeMap::new());
    let status = build(&facts, &[]);
    assert!(
        status.failures()[0].contains("enclosure 5 does not report"),
        "{status:?}"
    );
    assert_eq!(
        (
            status.drives.by_state["unreported"],
            status.volumes.degraded
        ),
        (1, 1)
    );
    let listed = &crate::status::drives::list(&facts, &[])[5];
    assert_eq!(
        (listed.state.to_string().as_str(), listed.present),
        ("unreported", false)
    );
}

#[test]
fn two_nodes_with_one_enclosure_number_are_named() {
    let (mut facts, samples) = doubled();
    let topology = &facts.view.topology;
    let by_heartbeats = UnreportedDrives::find(topology, &samples, &BTreeMap::new());
    let served = BTreeMap::from([(EnclosureId::new(5), BTreeSet::from([drive(5).id]))]);
    assert_eq!(
        UnreportedDrives::find(topology, &samples[1..], &served),
        by_heartbeats
    );
    assert_eq!(by_heartbeats.drives, BTreeSet::from([drive(6).id]));
    facts.unreported = by_heartbeats;
    let reason = &build(&facts, &[]).failures()[0];
    assert!(
        reason.starts_with("two nodes share enclosure number 5"),
        "{reason}"
    );
}
