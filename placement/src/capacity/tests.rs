use proptest::collection::vec;
use proptest::prelude::{ProptestConfig, prop_assert, proptest};

use super::*;
use crate::choose::{Fill, choose, complete};
use crate::sample;
use crate::tolerance::Protection;

/// The bytes of one member of a volume.
const SHARD: u64 = 100;

fn profile(text: &str) -> Profile {
    text.parse().unwrap()
}

fn empty(topology: &Topology) -> Rooms {
    Rooms::new(topology, |drive| Some(drive.capacity), |_| true)
}

/// The usable space in hundredths of a drive.
fn usable(chains: &[&[u32]], code: &str) -> u64 {
    let capacity = empty(&sample::topology(chains)).capacity(profile(code));
    (capacity.usable as f64 * 100.0 / sample::CAPACITY as f64).round() as u64
}

#[test]
fn equal_enclosures_lose_only_the_parity() {
    assert_eq!(usable(&[&[1; 6]], "4+2"), 400);
    for (enclosures, code, share) in [
        (1, "20+3", 20.0 / 23.0),
        (8, "12+4", 0.75),
        (20, "32+4", 32.0 / 36.0),
    ] {
        let ideal = 2400.0 * enclosures as f64 * share;
        let found = usable(&[&vec![24; enclosures]], code) as f64;
        assert!((0.99..1.001).contains(&(found / ideal)), "{code}: {found}");
    }
}

#[test]
fn a_large_enclosure_takes_no_more_members_than_the_spread_allows() {
    assert!((479..=480).contains(&usable(&[&[1, 1, 1, 1, 1, 1, 6]], "4+2")));
    let rooms = empty(&sample::topology(&[&[1, 1, 1, 1, 1, 9]]));
    let stranded = rooms.capacity(profile("4+2")).stranded;
    let expected = [(EnclosureId::new(6), 8 * sample::CAPACITY)];
    assert_eq!(stranded, expected.into());
}

#[test]
fn a_full_drive_limits_the_usable_space_and_a_lost_one_does_not() {
    let topology = sample::topology(&[&[1; 6]]);
    for (first, expected) in [(Some(0), 0), (None, 200)] {
        let room = |drive: &Drive| if drive.id.get() == 1 { first } else { Some(50) };
        let rooms = Rooms::new(&topology, room, |_| true);
        assert_eq!(rooms.capacity(profile("4+2")).usable, expected);
    }
}

#[test]
fn only_small_drives_are_filled_well_beyond_the_fill_limit() {
    let target = 64 << 30;
    let percent = |capacity: u64| writable_bytes(capacity, target) / (capacity / 100);
    assert_eq!([1 << 30, 30_000_000_000_000].map(percent), [95, 90]);
}

/// Opens and fills volumes as the root group does, until one would be weaker than the first.
fn allocate(
    topology: &Topology,
    pool: &Topology,
    mut fill: Fill,
    profile: Profile,
) -> Vec<Vec<Option<DriveId>>> {
    let open = |fill: &Fill, seed| {
        let choice = choose(pool, fill, profile, seed).ok()?;
        Some(complete(topology, fill, profile, choice.members, seed).members)
    };
    let protection = |members: &[_]| Protection::of(topology, profile, members);
    let required = open(&Fill::default(), 0).map(|members| protection(&members));
    let mut volumes = Vec::new();
    while let Some(members) = open(&fill, volumes.len() as u64)
        && required.is_some_and(|required| protection(&members).covers(required))
    {
        for drive in members.iter().flatten() {
            *fill.used.entry(*drive).or_default() += SHARD;
        }
        volumes.push(members);
    }
    volumes
}

/// The members that survive the loss of the enclosures whose bits are set.
fn survivors(topology: &Topology, members: &[Option<DriveId>], lost: u32) -> usize {
    let drives = members.iter().flatten().map(|id| &topology.drives[id]);
    drives
        .filter(|drive| lost >> (drive.enclosure.get() - 1) & 1 == 0)
        .count()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    /// Each enclosure has a number of drives, their size, and their fill above that of the cluster.
    #[test]
    fn the_promised_space_can_be_allocated_and_survives_the_stated_losses(
        enclosures in vec((1u32..7, 1u64..5, 0u64..20), 1..9),
        (chains, pooled, base) in (1usize..3, 0u128..4, 0u64..50),
        (k, m) in (2u8..13, 1u8..5),
    ) {
        let counts = Vec::from_iter(enclosures.iter().map(|one| one.0));
        let chained = Vec::from_iter(counts.chunks(counts.len().div_ceil(chains)));
        let (mut topology, mut fill) = (sample::topology(&chained), Fill::default());
        for drive in topology.drives.values_mut() {
            let (_, size, extra) = enclosures[drive.enclosure.get() as usize - 1];
            drive.capacity = size * 200 * SHARD;
            fill.used.insert(drive.id, drive.capacity / 100 * (base + extra));
        }
        let is_in_pool = |id: DriveId| pooled < 2 || !id.get().is_multiple_of(pooled);
        let mut pool = topology.clone();
        pool.drives.retain(|id, _| is_in_pool(*id));
        let profile = Profile::new(k, m).unwrap();

        let room = |it: &Drive| Some(writable_bytes(it.capacity, SHARD) - fill.used_on(it.id));
        let rooms = Rooms::new(&topology, room, is_in_pool);
        let promised = rooms.capacity(profile).usable as f64;
        let volumes = allocate(&topology, &pool, fill, profile);
        let allocated = (volumes.len() as u64 * SHARD * u64::from(k)) as f64;
        // Fresh seeds find the rare clusters that the model fits less well (design.md).
        let error_max = std::env::var_os("ENFILADE_SOAK").map_or(0.05, |_| 0.15);
        let error = (promised - allocated).abs();
        prop_assert!(error <= allocated * error_max, "{promised} {allocated}");

        let stated = rooms.tolerance(profile);
        let mut losses = Vec::from_iter(0u32..1 << counts.len());
        losses.retain(|set| set.count_ones() as usize == stated.enclosures);
        for members in &volumes {
            prop_assert!(survivors(&topology, members, 0) >= profile.k() + stated.drives);
            let is_readable = |lost: &u32| survivors(&topology, members, *lost) >= profile.k();
            prop_assert!(losses.iter().all(is_readable));
            let in_chain = crate::spread::spread(&topology, members).chain;
            prop_assert!(!stated.chain_cut || in_chain <= stated.drives);
        }
    }
}
