//! One short round of the tiering scenario on three nodes. `make soak` has the long run.

use std::process::Command;

#[test]
fn objects_survive_a_faulty_tier_and_the_loss_of_the_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_chaos"))
        .args([
            "run", "tiering", "--seed", "1", "--rounds", "1", "--hold", "2",
        ])
        .args(["--enclosures", "3", "--drives", "2", "--profile", "2+1"])
        .args(["--writers", "3", "--keys", "12", "--largest", "300000"])
        .args(["--max-gap", "120", "--folder"])
        .arg(folder.path())
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    // The summary of a test run shows only the first lines of a failure.
    let findings = text.split_once("  findings ").map_or("", |(_, rest)| rest);
    assert!(output.status.success(), "{errors}findings {findings}{text}");
    assert!(text.contains("audit after the recovery"), "{text}");
}
