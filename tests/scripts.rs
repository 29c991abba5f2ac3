//! The wrappers around cargo: `scripts/build.sh` reports RocksDB's progress, `scripts/test.sh`
//! divides the tests and repeats the failures, and both return cargo's exit status.

#[path = "scripts/soak.rs"]
mod soak;

use std::fs;
use std::process::Command;

use tempfile::TempDir;

const REPOSITORY: &str = env!("CARGO_MANIFEST_DIR");

/// Stands in for cargo: compiles two files, waits until that is reported, and fails.
const CARGO: &str = r#"#!/bin/bash
out=$CARGO_TARGET_DIR/release/build/librocksdb-sys/0/out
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

/// Stands in for `cargo test` of a workspace. It logs each test that it runs, and fails `$2`. The
/// tests `short` and `unit` each wait until the other has started.
const CARGO_WORKSPACE: &str = r#"#!/bin/bash
meet() {
  touch "$1"
  for _ in {1..6000}; do [ -e "$2" ] && return; sleep 0.1; done
  exit 9
}
case "${*:3}" in
  *--no-run) exit ;;
  *--list)
    echo '     Running tests/e2e.rs (target/release/build/enfilade/0a/out/e2e-0a)' >&2
    printf '%s: test\n' short shorter
    echo '     Running unittests src/lib.rs (target/release/build/core/0b/out/core-0b)' >&2
    printf '%s: test\n' unit x y z
    exit ;;
  --doc) tests=doc ;;
  '--tests -- --exact --skip='*)
    for name in short shorter unit x y z; do
      [[ "$* " == *" --skip=$name "* ]] || tests+=" $name"
    done ;;
  '--tests -- --exact '*) tests=${*:6} ;;
  '--config .cargo/sim.toml --test seeds -- --exact '*) tests=optimised-${*:9} ;;
esac
for name in $tests; do
  [ $name != short ] || meet short unit
  [ $name != unit ] || meet unit short
  echo "ran $name" >&2
done
[[ " $tests " != *" $2 "* ]] || exit 101
"#;

const SUITES: &str = "\
test tests-a waits e2e::short
test-slow tests-b waits e2e::*
test tests-a computes *
";

/// A shell line that runs in `folder`, finds programs there and in `scripts/`, and inherits no
/// settings.
fn shell(folder: &TempDir, line: &str) -> Command {
    let inherited = std::env::var("PATH").unwrap();
    let path = format!(
        "{}:{REPOSITORY}/scripts:{inherited}",
        folder.path().display()
    );
    let mut command = Command::new("bash");
    command.args(["-ec", line]).current_dir(folder.path());
    command.env_clear().env("PATH", path);
    command
}

/// Runs a shell line with a stand-in for cargo, and returns its exit status and standard error.
fn run(stand_in: &str, line: &str) -> (Option<i32>, String) {
    let folder = tempfile::tempdir().unwrap();
    let log = folder.path().join("log");
    fs::create_dir(folder.path().join("tests")).unwrap();
    fs::write(folder.path().join("tests/suites.txt"), SUITES).unwrap();
    fs::write(folder.path().join("stand-in"), stand_in).unwrap();
    // A copy, because a file cannot be executed (`ETXTBSY`) while a child process of another thread
    // has inherited the descriptor that wrote it.
    let output = shell(&folder, &format!("install stand-in cargo; {line}"))
        .env("ENFILADE_SKIP", "")
        .env("CARGO_TARGET_DIR", folder.path())
        .env("ENFILADE_PROGRESS_SECONDS", "0.05")
        .stderr(fs::File::create(&log).unwrap())
        .output()
        .unwrap();
    (output.status.code(), fs::read_to_string(log).unwrap())
}

#[test]
fn progress_and_failures_are_reported_and_the_exit_status_is_that_of_cargo() {
    let (status, log) = run(CARGO, "build.sh 7");
    assert_eq!(status, Some(7), "{log}");
    assert!(!log.contains("RocksDB 3 of"), "{log}");

    let summary = "FAILED: relay::holds\n  \
        thread 'relay::holds' (12) panicked at src/relay.rs:160:56:\n  the address is in use\n";
    let failed = run(CARGO_TEST, "test.sh 101");
    assert_eq!(failed, (Some(101), summary.to_owned()));
    let passed = run(CARGO_TEST, "test.sh 0");
    assert_eq!(passed, (Some(0), String::new()));
}

#[test]
fn each_test_runs_in_one_target_and_one_stage_whatever_fails() {
    let quick = "doc short unit x y z";
    for (arguments, code, expected) in [
        ("test nothing", 0, quick),
        ("test short", 101, quick),
        ("test unit", 101, quick),
        ("test doc", 101, quick),
        ("test-slow nothing", 0, "shorter"),
        ("test-slow shorter", 101, "shorter"),
        ("tests-a nothing", 0, quick),
        ("tests-b nothing", 0, "shorter"),
    ] {
        let (status, log) = run(CARGO_WORKSPACE, &format!("test.sh --suite {arguments}"));
        let mut ran = Vec::from_iter(log.lines().filter_map(|line| line.strip_prefix("ran ")));
        ran.sort_unstable();
        assert_eq!(ran.join(" "), expected, "{arguments}: {log}");
        assert_eq!(status, Some(code), "{arguments}: {log}");
    }
}

#[test]
fn simulations_run_once_in_their_own_build() {
    let edit = "sed -i '/test-slow/s/waits/simulates/' tests/suites.txt";
    let line = format!("{edit}; test.sh --suite test-slow optimised-shorter");
    let failed = (Some(101), "ran optimised-shorter\n".to_owned());
    assert_eq!(run(CARGO_WORKSPACE, &line), failed);
}

#[test]
fn a_list_that_is_stale_or_would_drop_a_test_is_refused() {
    for (edit, message) in [
        ("s/short/gone/", "no test is left for e2e::gone"),
        ("/computes/d", "no row matches core::unit"),
        ("s/test-slow/never/", "malformed row: never"),
        ("s/^test /test-slow /", "there is no suite test"),
    ] {
        let line = format!("sed -i '{edit}' tests/suites.txt; test.sh --suite test nothing");
        let (status, log) = run(CARGO_WORKSPACE, &line);
        assert_eq!(status, Some(1), "{log}");
        assert!(log.contains(message), "{log}");
    }
}
