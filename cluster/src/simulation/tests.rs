//! Runs of many seeds, and what shows that they would find something.

use std::collections::BTreeMap;
use std::time::Duration;

use enfilade_placement::PartitionId;

use super::operator::Orders;
use super::process::host;
use super::run::{Plan, run, run_with};
use super::world::{CLIENTS, World};

/// Seeds in `make test-slow`, and in `make soak`.
const SEEDS: u64 = 100;
const SOAK: u64 = 2000;

/// The shape of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Shape {
    /// Three processes.
    Three,
    /// Five, each with a replica of every group.
    Five,
    /// Five, and three replicas that move among them.
    Moving,
}

impl Shape {
    /// What a seed runs.
    const fn of(seed: u64) -> Self {
        match seed % 5 {
            0 | 1 => Self::Three,
            2 => Self::Five,
            _ => Self::Moving,
        }
    }
}

fn plan(seed: u64) -> Plan {
    let (processes, replicas) = match Shape::of(seed) {
        Shape::Three => (3, 3),
        Shape::Five => (5, 5),
        Shape::Moving => (5, 3),
    };
    Plan {
        processes,
        replicas,
        orders: match (Shape::of(seed), seed % 3) {
            (Shape::Moving, 0) => Orders::Moves,
            (Shape::Moving, _) => Orders::Both,
            (_, 0) => Orders::None,
            _ => Orders::Splits,
        },
        clients: 4,
        time: Duration::from_secs(20),
        latency: Duration::from_millis(if seed.is_multiple_of(7) { 500 } else { 60 }),
        lies: false,
    }
}

/// Three replicas, and nothing goes wrong by itself.
fn calm(processes: u32) -> Plan {
    Plan {
        processes,
        replicas: 3,
        orders: Orders::None,
        clients: 1,
        time: Duration::from_secs(5),
        latency: Duration::from_millis(20),
        lies: false,
    }
}

/// Runs all seeds of a shape, or the one that is asked for.
fn run_all(shape: Shape) {
    let asked = std::env::var("ENFILADE_SEED").ok();
    let seeds = match asked.map(|seed| seed.parse().expect("ENFILADE_SEED is a number")) {
        Some(seed) => seed..seed + 1,
        None if std::env::var("ENFILADE_SOAK").is_ok_and(|soak| soak == "1") => 0..SOAK,
        None => 0..SEEDS,
    };
    for seed in seeds.filter(|seed| Shape::of(*seed) == shape) {
        run(plan(seed), seed);
    }
}

#[test]
fn three_processes_answer_as_one_whatever_fails() {
    run_all(Shape::Three);
}

#[test]
fn five_processes_answer_as_one_whatever_fails() {
    run_all(Shape::Five);
}

#[test]
fn processes_answer_as_one_while_replicas_move_whatever_fails() {
    run_all(Shape::Moving);
}

#[test]
fn a_seed_does_the_same_again() {
    for seed in 0..5 {
        let (first, second) = (run(plan(seed), seed), run(plan(seed), seed));
        let differs = first.iter().zip(&second).position(|(a, b)| a != b);
        if let Some(at) = differs {
            let around = at.saturating_sub(5)..=at;
            panic!(
                "seed {seed}: {:#?}\nthen: {:#?}",
                &first[around.clone()],
                &second[around]
            );
        }
        assert_eq!(first.len(), second.len(), "seed {seed}");
    }
}

#[test]
fn a_device_that_lies_about_its_syncs_is_found_out() {
    let lies = |seed| Plan {
        lies: true,
        ..plan(seed)
    };
    let found = (0..20).find(|seed| {
        let seed = *seed;
        std::panic::catch_unwind(move || run(lies(seed), seed)).is_err()
    });
    let seed = found.expect("nobody missed what was lost");
    // The lie is the cause: the same run passes with an honest device.
    run(plan(seed), seed);
}

/// Has a process lose its power at each write from the order on, until the order is carried out
/// before it comes to that.
fn cut_at_each_write(orders: Orders, plan: Plan) {
    let mut cuts = 0;
    for process in 1..=plan.processes {
        let mut writes = 0;
        while run_cut(Plan { orders, ..plan }, process, writes) {
            writes += 1;
        }
        cuts += writes;
    }
    assert!(cuts > 3, "the order took {cuts} writes only");
}

/// Whether the order was not carried out yet when the power went.
fn run_cut(plan: Plan, process: u32, writes: u64) -> bool {
    let (mut armed, mut amid, mut back_at) = (false, false, None);
    run_with(plan, writes, &mut |world| {
        let (now, ordered) = (world.sim.elapsed(), world.is_ordered());
        let device = &world.processes[&process].device;
        if ordered && !armed {
            device.cut_after(writes);
            armed = true;
        } else if armed && !ordered {
            device.spare();
        }
        if device.is_off() {
            amid = true;
            world.end(process);
            back_at = Some(now + Duration::from_secs(1));
        } else if back_at.is_some_and(|at| now >= at) {
            world.start(process);
            back_at = None;
        }
    });
    amid
}

#[test]
fn a_split_is_carried_out_whatever_write_the_power_goes_at() {
    cut_at_each_write(Orders::OneSplit, calm(3));
}

#[test]
fn a_replica_moves_whatever_write_the_power_goes_at() {
    cut_at_each_write(Orders::OneMove, calm(5));
}

/// The durations of the requests that began at `from` or later.
fn waits(trace: &[String], from: Duration) -> Vec<Duration> {
    let mut asked = BTreeMap::new();
    let mut waits = Vec::new();
    for line in trace {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [micros, "client", client, "key", ..] = words[..] else {
            continue;
        };
        let now = Duration::from_micros(micros.parse().unwrap());
        if !words.contains(&"->") {
            asked.insert(client, now);
        } else if asked[client] >= from {
            waits.push(now - asked[client]);
        }
    }
    waits
}

/// In simulated time, which no busy machine makes longer.
#[test]
fn no_request_waits_a_second_for_a_split() {
    let plan = Plan {
        orders: Orders::OneSplit,
        clients: 8,
        ..calm(3)
    };
    for seed in 0..10 {
        let mut ordered = None;
        let trace = run_with(plan, seed, &mut |world| {
            ordered = ordered.or(world.is_ordered().then(|| world.sim.elapsed()));
        });
        let waits = waits(&trace, ordered.unwrap());
        let longest = waits.iter().max().unwrap();
        assert!(waits.len() > 50, "seed {seed}: the clients had ended");
        assert!(
            *longest < Duration::from_secs(1),
            "seed {seed}: {longest:?}"
        );
    }
}

/// The hosts that a process exchanges messages with.
fn others(world: &World<'_>, id: u32) -> Vec<String> {
    let others = world.processes.keys().filter(|other| **other != id);
    Vec::from_iter(others.map(|other| host(*other)).chain([CLIENTS.to_owned()]))
}

/// To the others, a frozen process is one whose messages all come late.
#[test]
fn no_request_waits_five_seconds_for_a_leader_that_is_killed_or_frozen() {
    let fails = Duration::from_secs(10);
    let returns = Duration::from_secs(17);
    for seed in 0..12 {
        let processes = if seed % 4 < 2 { 3 } else { 5 };
        let plan = Plan {
            replicas: processes,
            clients: 4,
            time: Duration::from_secs(13),
            ..calm(processes)
        };
        let freezes = seed % 2 == 0;
        let mut victim = None;
        let mut is_back = false;
        let trace = run_with(plan, seed, &mut |world| match victim {
            None if world.sim.elapsed() >= fails => {
                let leader = world.leaders()[&PartitionId::new(1)];
                victim = Some(leader);
                if !freezes {
                    return world.end(leader);
                }
                for other in others(world, leader) {
                    world.sim.hold(host(leader), other);
                }
            }
            Some(leader) if world.sim.elapsed() >= returns && !is_back => {
                is_back = true;
                if !freezes {
                    return world.start(leader);
                }
                for other in others(world, leader) {
                    world.sim.release(host(leader), other);
                }
            }
            _ => {}
        });
        let waits = waits(&trace, fails - Duration::from_secs(1));
        let longest = waits.into_iter().max().unwrap();
        // No successor may serve before the lease has ended.
        let expected = Duration::from_secs(2)..Duration::from_secs(5);
        assert!(expected.contains(&longest), "seed {seed}: {longest:?}");
    }
}
