//! The fixed seeds of the gate. `make sim` runs many more, in an optimised build.

use std::process::Command;

fn sim(arguments: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_sim"));
    let output = command.args(arguments).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{text}");
    text
}

#[test]
fn fixed_seeds_pass() {
    assert!(sim(&["run", "4"]).contains("all 4 seeds passed"));
}

#[test]
fn a_seed_replays_with_the_same_trace() {
    assert!(sim(&["replay", "4"]).contains("two runs gave the same"));
}

#[test]
fn an_injected_bug_is_caught() {
    assert!(sim(&["bugs", "VolatileVote"]).contains("caught after"));
}
