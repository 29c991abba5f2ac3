//! `scripts/build.sh` reports RocksDB's progress and returns cargo's exit status.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

/// Stands in for cargo: compiles two files, waits until that is reported, and fails.
const CARGO: &str = r#"#!/bin/bash
out=$CARGO_TARGET_DIR/release/build/librocksdb-sys-0/out
mkdir -p "$out"
touch --date='-1 hour' "$out/stale.o"
touch --date='+1 hour' "$out/a.o" "$out/b.o"
for _ in {1..600}; do
  grep -q 'RocksDB 2 of' "$CARGO_TARGET_DIR/log" && exit "$1"
  sleep 0.1
done
"#;

#[test]
fn progress_is_reported_and_the_exit_status_is_that_of_cargo() {
    let folder = tempfile::tempdir().unwrap();
    let (cargo, log) = (folder.path().join("cargo"), folder.path().join("log"));
    fs::write(&cargo, CARGO).unwrap();
    fs::set_permissions(&cargo, fs::Permissions::from_mode(0o755)).unwrap();
    let path = std::env::var("PATH").unwrap();
    let status = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/build.sh"))
        .arg("7")
        .env("PATH", format!("{}:{path}", folder.path().display()))
        .env("CARGO_TARGET_DIR", folder.path())
        .env("ENFILADE_PROGRESS_SECONDS", "0.05")
        .stderr(fs::File::create(&log).unwrap())
        .status()
        .unwrap();
    let log = fs::read_to_string(log).unwrap();
    assert_eq!(status.code(), Some(7), "{log}");
    assert!(!log.contains("RocksDB 3 of"), "{log}");
}
