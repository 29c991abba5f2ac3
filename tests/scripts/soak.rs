//! `scripts/soak.sh`, on stages that only leave a note.

use std::fs;
use std::process::Command;

use tempfile::TempDir;

use super::{REPOSITORY, shell};

const STAGES: &str = r#"
stage one-1 true sh -c 'echo one-1 >>target/ran'
stage one-2 true sh -c 'echo one-2 >>target/ran; test ! -e target/broken'
stage two true sh -c 'echo two >>target/ran' "$SEED"
"#;

/// A repository with `stages`, followed by [`STAGES`].
fn checkout(stages: &str) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let create = "mkdir scripts target; echo target >.gitignore; git init -q; git add .; \
                  git -c user.name=test -c user.email=test@example.com commit -qm Start";
    assert!(shell(&folder, create).status().unwrap().success());
    let file = folder.path().join("scripts/soak-stages.sh");
    fs::write(file, format!("{stages}{STAGES}")).unwrap();
    folder
}

/// Runs a shell line, requires its exit status and the stages that ran, and returns its output.
#[track_caller]
fn check(folder: &TempDir, line: &str, status: i32, stages: &str) -> String {
    let notes = folder.path().join("target/ran");
    fs::write(&notes, "").unwrap();
    let output = shell(folder, line).output().unwrap();
    assert_eq!(output.status.code(), Some(status), "{output:?}");
    let ran = fs::read_to_string(notes).unwrap();
    assert_eq!(ran.trim().replace('\n', " "), stages, "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn a_run_continues_after_a_failure_and_the_next_resumes() {
    let folder = checkout("");
    let text = check(
        &folder,
        "touch target/broken; soak.sh",
        1,
        "one-1 one-2 two",
    );
    assert!(text.contains("one-2 FAILED after"), "{text}");
    check(&folder, "rm target/broken; soak.sh", 0, "one-2");
    check(&folder, "soak.sh", 0, "");
    check(
        &folder,
        "touch target/broken; soak.sh --again one-2",
        1,
        "one-2",
    );
    check(&folder, "soak.sh", 1, "one-2");
}

#[test]
fn a_pass_counts_for_one_tree_and_seed() {
    let folder = checkout("");
    for change in ["true", "touch new", "echo other >>.gitignore"] {
        check(&folder, &format!("{change}; soak.sh"), 0, "one-1 one-2 two");
    }
    check(&folder, "SEED=7 soak.sh", 0, "two");
    check(&folder, "git diff --cached --quiet", 0, "");
    let is_recorded = "git add .; grep $(git write-tree) target/soak/two.passed";
    check(&folder, is_recorded, 0, "");
}

#[test]
fn a_pass_on_a_changing_tree_is_not_recorded() {
    let folder = checkout("stage edit true touch new");
    check(
        &folder,
        "soak.sh edit; test ! -e target/soak/edit.passed",
        0,
        "",
    );
}

#[test]
fn stages_are_listed_and_selected() {
    let folder = checkout("");
    check(&folder, "soak.sh one", 0, "one-1 one-2");
    check(&folder, "soak.sh two on", 2, "");
    let text = check(&folder, "soak.sh --list", 0, "");
    assert_eq!(text.matches("passed on").count(), 2, "{text}");
    assert!(text.ends_with(" due\n"), "{text}");
}

#[test]
fn a_stage_fails_with_its_build_or_at_the_time_limit() {
    let folder = checkout("stage unbuilt false true; stage long true sleep 600");
    let text = check(&folder, "soak.sh unbuilt two", 1, "two");
    assert!(text.contains("unbuilt FAILED to build"), "{text}");
    let text = check(&folder, "ENFILADE_STAGE_SECONDS=1 soak.sh long", 1, "");
    assert!(text.contains("long FAILED to end within 1 s"), "{text}");
}

#[test]
fn an_interrupt_ends_the_stage_and_the_run() {
    // The stage signals the runner, as the terminal would.
    let folder =
        checkout(r#"stage long true sh -c "kill -INT $$; sleep 600; echo late >>target/ran""#);
    let text = check(&folder, "env --default-signal=INT soak.sh", 130, "");
    assert!(text.contains(" interrupted\n"), "{text}");
}

#[test]
fn the_real_stages_include_every_kind_and_an_upgrade_on_request() {
    let list = "stage() { echo $1; }; source scripts/soak-stages.sh";
    let output = Command::new("bash")
        .args(["-euc", list])
        .current_dir(REPOSITORY)
        .envs(["CARGO_FLAGS", "TEST_FLAGS", "SIM_FLAGS", "SEED"].map(|name| (name, "1")))
        .env("FROM", "Makefile")
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    for name in [
        "tests-other",
        "sim-4",
        "bug-VolatileVote",
        "ageing",
        "rolling-upgrade",
    ] {
        assert!(text.contains(name), "{output:?}");
    }
}
