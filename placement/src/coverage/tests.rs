use super::*;
use crate::sample;

fn profile() -> Profile {
    Profile::new(4, 2).unwrap()
}

/// Opens the volumes that are needed. Returns their number and the load of each drive.
fn cover(topology: &Topology, fill: &Fill, seed: u64) -> (u32, Vec<u64>) {
    let mut coverage = Coverage::new(topology, fill);
    let needed = coverage.volumes_needed(profile());
    for turn in 0..u64::from(needed) {
        let choice = coverage.choose(profile(), seed * 1000 + turn).unwrap();
        assert_eq!(choice.violation, None);
        coverage.add(&choice.members);
    }
    let loads = coverage.drives.values().map(|(_, usage)| usage.load);
    (needed, loads.collect())
}

#[test]
fn the_needed_volumes_cover_every_drive_and_none_much_more_than_another() {
    for (enclosures, drives, volumes) in [(6, 8, 8), (7, 8, 10), (9, 4, 6), (12, 24, 48)] {
        let topology = sample::topology(&[&vec![drives; enclosures]]);
        for seed in 0..10 {
            let (needed, loads) = cover(&topology, &Fill::default(), seed);
            assert_eq!(needed, volumes);
            assert!(loads.iter().all(|load| (1..=2).contains(load)), "{loads:?}");
        }
    }
}

#[test]
fn a_large_enclosure_is_covered_within_a_bound() {
    let topology = sample::topology(&[&[4, 4, 4, 4, 4, 4, 24]]);
    let (needed, loads) = cover(&topology, &Fill::default(), 1);
    assert_eq!(needed, 24);
    assert!(!loads.contains(&0), "{loads:?}");
    let lopsided = sample::topology(&[&[1, 1, 1, 1, 1, 55]]);
    assert_eq!(cover(&lopsided, &Fill::default(), 1).0, 40);
}

#[test]
fn load_follows_capacity_within_a_bound() {
    for (factor, shares) in [(2, 2), (100, SHARES_MAX)] {
        let mut topology = sample::topology(&[&[2; 6]]);
        for drive in topology.drives.values_mut().filter(|drive| drive.slot == 1) {
            drive.capacity *= factor;
        }
        let (_, loads) = cover(&topology, &Fill::default(), 1);
        assert_eq!(loads, [1, shares].repeat(6));
    }
}

#[test]
fn drives_without_space_need_no_volumes() {
    let topology = sample::topology(&[&[8; 6]]);
    let mut fill = Fill::default();
    for (slots, volumes) in [(3, 5), (8, 0)] {
        let full = topology.drives.values().filter(|drive| drive.slot < slots);
        fill.used = full.map(|one| (one.id, one.capacity / 100 * 91)).collect();
        let (needed, loads) = cover(&topology, &fill, 1);
        assert_eq!((needed, loads), (volumes, vec![1; 6 * volumes as usize]));
    }
}
