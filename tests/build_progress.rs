//! The wrappers around cargo: `scripts/build.sh` reports RocksDB's progress, `scripts/test.sh`
//! repeats the failures, and both return cargo's exit status.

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

/// Stands in for `cargo test`: one test fails, and another binary runs after it.
const CARGO_TEST: &str = r#"#!/bin/bash
cat <<END
---- relay::holds stdout ----
a log line

thread 'relay::holds' (12) panicked at src/relay.rs:160:56:
the address is in use
stack backtrace:
   0: rust_begin_unwind

test result: ok. 0 passed
END
exit "$2"
"#;

/// Stands in for `cargo test` of a workspace. It logs each run, and fails the one that names `$2`.
/// The end-to-end tests and the unit tests each wait until the others have started.
const CARGO_WORKSPACE: &str = r#"#!/bin/bash
cd "$CARGO_TARGET_DIR"
meet() {
  touch "$1"
  for _ in {1..6000}; do [ -e "$2" ] && return; sleep 0.1; done
  exit 9
}
case "${*:3}" in
  --no-run*)
    printf '{"target":{"kind":["test"],"crate_types":["bin"],"name":"%s","src_path":""}}\n' \
      e2e power_cut s3 tiering
    echo '{"target":{"kind":["lib"],"crate_types":["lib"],"name":"core","src_path":""}}'
    exit ;;
  *e2e) meet e2e lib ;;
  --lib*) meet lib e2e ;;
esac
echo "${*:3}" >&2
[[ "${*:3}" != *"$2"* ]] || exit 101
"#;

/// Runs a wrapper with a stand-in for cargo, and returns its exit status and standard error.
fn run(script: &str, stand_in: &str, arguments: &[&str]) -> (Option<i32>, String) {
    let folder = tempfile::tempdir().unwrap();
    let (cargo, log) = (folder.path().join("cargo"), folder.path().join("log"));
    fs::write(&cargo, stand_in).unwrap();
    fs::set_permissions(&cargo, fs::Permissions::from_mode(0o755)).unwrap();
    let path = std::env::var("PATH").unwrap();
    let output = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join(script))
        .args(arguments)
        .env("ENFILADE_SKIP", "")
        .env("PATH", format!("{}:{path}", folder.path().display()))
        .env("CARGO_TARGET_DIR", folder.path())
        .env("ENFILADE_PROGRESS_SECONDS", "0.05")
        .stderr(fs::File::create(&log).unwrap())
        .output()
        .unwrap();
    (output.status.code(), fs::read_to_string(log).unwrap())
}

/// One test, because a stand-in cannot be executed (`ETXTBSY`) while a child process of another
/// thread has inherited the descriptor that wrote it.
#[test]
fn progress_and_failures_are_reported_and_the_exit_status_is_that_of_cargo() {
    let (status, log) = run("scripts/build.sh", CARGO, &["7"]);
    assert_eq!(status, Some(7), "{log}");
    assert!(!log.contains("RocksDB 3 of"), "{log}");

    let summary = "FAILED: relay::holds\n  \
        thread 'relay::holds' (12) panicked at src/relay.rs:160:56:\n  the address is in use\n";
    let failed = run("scripts/test.sh", CARGO_TEST, &["101"]);
    assert_eq!(failed, (Some(101), summary.to_owned()));
    let passed = run("scripts/test.sh", CARGO_TEST, &["0"]);
    assert_eq!(passed, (Some(0), String::new()));

    for failing in ["nothing", "e2e", "s3", "tiering", "doc"] {
        let (status, log) = run("scripts/test.sh", CARGO_WORKSPACE, &["--all", failing]);
        let mut runs: Vec<_> = log.lines().filter(|line| line.starts_with("--")).collect();
        runs.sort_unstable();
        let all = [
            "--doc",
            "--lib --bins --test s3",
            "--test e2e",
            "--test power_cut --test tiering",
        ];
        assert_eq!(runs, all);
        assert_eq!(status, Some(if failing == "nothing" { 0 } else { 101 }));
    }
}
