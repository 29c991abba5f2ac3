//! Power cuts under a whole cluster: a short run passes, and the audit names the lost writes when
//! the syncs of the metadata, or those of the drives, do nothing. `make soak` has the long run.

use std::process::Command;

use enfilade_meta::testing::require;

/// Runs the scenario on a small cluster. Returns its output, and whether it passed.
fn run(flags: &[&str]) -> (String, bool) {
    let folder = tempfile::tempdir().unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_chaos"))
        .args(["run", "power-cut"])
        .args(["--drives", "1", "--writers", "4", "--keys", "12"])
        .args(["--largest", "1000000", "--folder"])
        .arg(folder.path())
        .args(flags)
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    (text.into_owned(), output.status.success())
}

/// Requires a finding of this kind and cause after a cut that drops all writes under `part`.
fn finds(part: &str, kind: &str, cause: &str) {
    let flags = ["--seed", "6", "--cuts", "2", "--patience", "30"];
    let (text, passed) = run(&[&flags[..], &["--ignore-sync", part]].concat());
    assert!(text.contains("cut 2: nothing unsynced survives"), "{text}");
    let is_wanted = |line: &str| line.trim_start().starts_with(kind) && line.contains(cause);
    assert!(!passed && text.lines().any(is_wanted), "{text}");
}

#[test]
fn what_was_acked_survives_power_cuts() {
    if require("fuse") {
        let (text, passed) = run(&["--seed", "4", "--cuts", "3"]);
        assert!(passed, "{text}");
    }
}

#[test]
fn metadata_that_is_not_synced_is_found_to_be_lost() {
    if require("fuse") {
        // This covers `meta-backups`: with its saved changes, the cluster would refuse to start.
        finds("/meta", "lost ack:", "read no object, though");
    }
}

#[test]
fn fragments_that_are_not_synced_are_found_to_be_lost() {
    if require("fuse") {
        finds(
            "/shards/",
            "unreadable:",
            "Too few of the object's fragments",
        );
    }
}
