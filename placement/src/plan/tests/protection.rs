//! Rebalancing never weakens a volume, and weakened volumes are spread again (PROTOCOLS 15).

use super::*;
use crate::intent::enclosures_survived;
use crate::seed::SplitMix64;

/// The enclosures that a volume may lose, counted without the planner.
fn survived(world: &World, volume: &Volume) -> usize {
    let domains = domains(world, volume).into_iter();
    let enclosures = domains.filter(|((is_chain, _), _)| !is_chain);
    enclosures_survived(volume.profile.m(), enclosures.map(|(_, count)| count))
}

fn weakened(world: &World) -> usize {
    let topology = &world.topology;
    let profile = world.volumes.values().next().unwrap().profile;
    let least = Exposure::least(topology, profile, |_| true).unwrap();
    let is_weakened = |volume: &&Volume| Exposure::of(topology, volume).exceeds(least);
    world.volumes.values().filter(is_weakened).count()
}

/// Whether an even fill could cost protection, which neither the targets nor the bound consider.
pub(super) fn outranks_balance(world: &World, plan: &Plan) -> bool {
    let mut after = world.clone();
    after.apply(plan);
    let first = after.volumes.values().next().unwrap();
    let best = crate::spread::achievable(&after.topology, first.profile);
    let m = first.profile.m();
    // Spread has filled a drive: one more shard would take the smallest beyond 90 %.
    let is_full = plan.summary.fullest.1 + first.bytes * 2_000_000 / DRIVE > 900_000;
    // The limits per domain would allow a volume less than it has.
    let beats_limits = |volume: &Volume| {
        survived(&after, volume) > m / best.enclosure
            || spread(&after.topology, &volume.members).chain.max(m) < best.chain
    };
    is_full || after.volumes.values().any(beats_limits)
}

/// Runs plans, each in a random order, until one is empty. No move may weaken a volume.
fn rebalance(world: &mut World, what: &str) {
    for round in 0..8 {
        let mut plan = world.plan();
        if plan.moves.is_empty() {
            return;
        }
        every_move_finds_room(world, &plan);
        SplitMix64::new(round).shuffle(&mut plan.moves);
        let mut volumes = world.volumes.clone();
        for step in &plan.moves {
            let before = &world.volumes[&step.volume];
            let after = volumes.get_mut(&step.volume).unwrap();
            after.members[usize::from(step.member)] = Some(step.to);
            let shapes = [domains(world, before), domains(world, after)];
            assert!(
                survived(world, after) >= survived(world, before),
                "{what}: {shapes:?}"
            );
            let most = |volume: &Volume| spread(&world.topology, &volume.members).enclosure;
            assert!(most(after) <= most(before), "{what}: {shapes:?}");
        }
        world.apply(&plan);
    }
    panic!("{what}: the plans never end");
}

/// Changes the capacity of the drives of some enclosures, so that they have this fill.
fn resize(world: &mut World, percent: u64, selects: impl Fn(EnclosureId) -> bool) {
    let drives = world.topology.drives.values_mut();
    for drive in drives.filter(|drive| selects(drive.enclosure)) {
        let volumes = world.volumes.values();
        let held = volumes.filter(|volume| volume.member_of(drive.id).is_some());
        drive.capacity = held.map(|volume| volume.bytes).sum::<u64>() / percent * 100;
    }
}

fn cluster(profile: Profile, enclosures: u32, chains: u32, seed: u64) -> World {
    let mut world = World::new(profile, SHARD, seed);
    for number in 0..enclosures {
        world.add(1 + number % chains, 3, DRIVE / 4);
    }
    world.fill_to(50);
    world
}

#[test]
fn no_growth_and_no_fill_makes_rebalancing_weaken_a_volume() {
    for seed in 0..200 {
        let mut random = SplitMix64::new(seed);
        let mut below = |limit| u32::try_from(random.below(limit)).unwrap();
        let (k, m) = [(2, 1), (2, 2), (4, 2), (3, 3), (6, 3), (8, 4)][below(6) as usize];
        let enclosures = u32::from(k + m) - 2 + below(4);
        let mut world = cluster(profile(k, m), enclosures, 1 + below(3), seed);
        if below(4) == 0 {
            for volume in world.volumes.values_mut() {
                volume.bytes = SHARD / 10 * u64::from(1 + below(10));
            }
        }
        let what = format!("seed {seed}");
        let large = world.add(1 + below(3), 2 + below(6), DRIVE << below(4));
        rebalance(&mut world, &what);
        resize(&mut world, u64::from(88 + below(8)), |id| id != large);
        rebalance(&mut world, &what);
        resize(&mut world, 20, |id| id != large);
        rebalance(&mut world, &what);
    }
}

#[test]
fn volumes_that_survive_any_cut_still_do_when_a_large_chain_is_added() {
    for (chains, is_ring) in [(1, true), (3, false)] {
        let mut world = cluster(profile(4, 2), 6, chains, 1);
        if is_ring {
            world.close();
        }
        for _ in 0..4 {
            world.add(4, 3, 8 * DRIVE);
        }
        for percent in [50, 94] {
            resize(&mut world, percent, |id| id.get() <= 6);
            rebalance(&mut world, "a new chain");
            let mut volumes = world.volumes.values();
            assert!(volumes.all(|one| crate::reach::survives_any_cut(&world.topology, one)));
        }
    }
}

#[test]
fn a_repair_takes_a_worse_place_and_the_volume_is_spread_when_there_is_room() {
    for (k, m, enclosures) in [(2, 1, 3), (4, 2, 6), (6, 3, 8), (8, 4, 11)] {
        let mut world = cluster(profile(k, m), enclosures, 1, 2);
        rebalance(&mut world, "before");
        assert_eq!(weakened(&world), 0);
        let failed = world.fail_drive().unwrap();
        let full = world.topology.drives[&failed].enclosure;
        resize(&mut world, 93, |id| id == full);
        let plan = world.plan();
        assert_eq!(plan.summary.unplaced, 0);
        let rebuilds = plan.moves.iter().filter(|step| step.is_rebuild()).count();
        world.apply(&plan);
        rebalance(&mut world, "without room");
        assert!((1..=rebuilds).contains(&weakened(&world)), "{k}+{m}");
        let most = |volume: &Volume| spread(&world.topology, &volume.members).enclosure;
        assert_eq!(world.volumes.values().map(most).max(), Some(2));

        resize(&mut world, 30, |id| id == full);
        rebalance(&mut world, "with room");
        assert_eq!(weakened(&world), 0, "{k}+{m}");
    }
}

#[test]
fn volumes_rebuilt_without_a_lost_enclosure_are_weakened_until_it_is_removed() {
    let mut world = cluster(profile(4, 2), 6, 1, 3);
    let lost = EnclosureId::new(6);
    world.topology.enclosures.get_mut(&lost).unwrap().state = EnclosureState::Out;
    world.apply(&world.plan());
    assert_eq!(weakened(&world), world.volumes.len());
    world
        .topology
        .drives
        .retain(|_, drive| drive.enclosure != lost);
    assert_eq!(weakened(&world), 0);
}
