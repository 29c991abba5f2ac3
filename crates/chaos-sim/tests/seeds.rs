//! The fixed seeds of the gate. `make sim` runs many more.

#[expect(dead_code, reason = "only the simulation uses all of it")]
#[path = "../src/plan.rs"]
mod plan;

use std::process::Command;

fn sim(arguments: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_sim"));
    let output = command.args(arguments).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{text}");
    text
}

fn run(seed: &str) {
    assert!(sim(&["run", "1", "--first", seed]).contains("all 1 seeds passed"));
}

fn replay(seed: &str) {
    assert!(sim(&["replay", seed]).contains("two runs gave the same"));
}

/// Declares a test for each seed, so that only seeds that run count as coverage.
macro_rules! seeds {
    ($($name:ident: $check:ident($seed:literal),)*) => {
        const SEEDS: &[u64] = &[$($seed),*];

        $(#[test]
        fn $name() {
            $check(stringify!($seed));
        })*
    };
}

// These also reach both profiles, the NAS drill, and restores from a backup and from saved changes.
seeds! {
    a_seed_passes_and_replays_with_the_same_trace: replay(841356),
    a_seed_with_a_failover_and_a_restore_passes: run(540965),
    a_seed_that_starts_below_the_floor_passes: run(620231),
    a_seed_with_a_second_loss_and_old_metadata_passes: run(271288),
    a_seed_with_a_disaster_and_a_rollback_passes: run(212429),
    a_seed_whose_drive_returns_with_a_volume_that_a_restore_lost_passes: run(40014),
    a_seed_with_a_live_import_and_a_budget_passes: run(3286),
}

#[test]
fn an_injected_bug_is_caught() {
    assert!(sim(&["bugs", "VolatileVote"]).contains("caught after"));
}

mod plans {
    use super::SEEDS;
    use super::plan::{Item, Plan, draw};

    fn unplanned(seeds: &[u64]) -> Vec<Item> {
        let mut items = Item::ALL.to_vec();
        for plan in seeds.iter().copied().map(Plan::of) {
            items.retain(|item| !plan.has(*item));
        }
        items
    }

    /// Adds the short seeds that plan the most missing items, with the fewest others.
    fn complete(mut seeds: Vec<u64>, candidates: u64) -> Vec<u64> {
        let plans = Vec::from_iter((0..candidates).map(Plan::of).filter(|plan| !plan.is_long));
        loop {
            let missing = unplanned(&seeds);
            let useful = plans.iter().filter(|plan| !plan.among(&missing).is_empty());
            let best = useful.min_by_key(|plan| {
                let left = missing.len() - plan.among(&missing).len();
                (left, plan.enclosures, plan.among(&Item::ALL).len())
            });
            match best {
                Some(plan) => seeds.push(plan.seed),
                None => return seeds,
            }
        }
    }

    #[test]
    fn the_fixed_seeds_plan_every_item() {
        let missing = unplanned(SEEDS);
        assert!(
            missing.is_empty(),
            "no fixed seed plans {missing:?}; use the seeds {:?}, or {:?}",
            complete(SEEDS.to_vec(), 50_000),
            complete(Vec::new(), 50_000)
        );
    }

    #[test]
    fn proposed_seeds_plan_every_item() {
        let missing = unplanned(&complete(Vec::new(), 1000));
        assert!(missing.is_empty(), "{missing:?}");
    }

    #[test]
    fn a_new_item_changes_only_the_seeds_that_draw_it() {
        for new in Item::ALL {
            let older = Vec::from_iter(Item::ALL.into_iter().filter(|item| *item != new));
            for seed in 0..100 {
                let plan = Plan::of(seed);
                if !plan.has(new) && !Plan::choose(seed, &[new]).has(new) {
                    assert_eq!(plan, Plan::choose(seed, &older), "{new:?}");
                }
            }
        }
    }

    #[test]
    fn the_draws_never_change() {
        let draws = [0, 1, 2, u64::MAX].map(|seed| draw(seed, "LostDrive"));
        assert_eq!(draws, [83, 38, 6, 20]);
    }
}
