#!/usr/bin/env bash
# scripts/test.sh [--suite NAME] ARGS...: runs `cargo test ARGS...`. After a failure it repeats the
# panics of the failed tests, because cargo's last lines name only the test binary.
#
# With --suite, ARGS select no tests: NAME is a make target or a soak stage in tests/suites.txt. Its
# tests of real processes, which mostly wait for timers, run beside those that mostly compute.
# Simulations of whole clusters follow in an optimised build, which saves more time than it takes.
set -euo pipefail
scripts=$(dirname "${BASH_SOURCE[0]}")

logs=$(mktemp -d)
trap 'rm -rf "$logs"' EXIT
[ "${CI:-}" = true ] || export ENFILADE_SKIP=${ENFILADE_SKIP-$("$scripts/capabilities.sh")}
read -r size available < <(df --output=size,avail "$logs" | tail -n 1)
if [ "${1:-}" = --suite ] && [ $((available * 10)) -le "$size" ]; then
  echo "test: $(dirname "$logs") has under 10 % available, so tests will find their drives full;" \
    "free some space, or set TMPDIR" >&2
fi

# lane NAME ARGS...: unlike a pipeline, this does not wait for a process that a failed test has left
# running.
lane() {
  local log=$logs/$1
  shift
  # Lets Ctrl-C reach a lane in the background.
  trap - INT QUIT
  "$scripts/build.sh" test "$@" > >(tee -a "$log")
}

# Reads cargo's list of tests, and prints each name after its lane in suite $1, or after `elsewhere`.
assign() {
  awk -v suite="$1" '
    function fail(why) { print "test: " ARGV[1] ": " why | "cat >&2"; failed = 1 }
    function lane_of(test, row) {
      for (row = 1; row <= rows; row++) if (test ~ patterns[row]) { used[row]; return lanes[row] }
      fail("no row matches " test)
    }
    FILENAME == ARGV[1] {
      if (/^#/ || !NF) next
      if (NF != 4 || $1 !~ /^test(-slow)?$/ || $2 !~ /^tests-/ || $3 !~ /^(waits|computes|simulates)$/)
        fail("malformed row: " $0)
      globs[++rows] = $4
      gsub(/\*/, ".*", $4)
      patterns[rows] = "^" $4 "$"
      lanes[rows] = "elsewhere"
      if ($1 == suite || $2 == suite) { lanes[rows] = $3; known = 1 }
      next
    }
    $1 == "Running" { binary = $NF; sub(/.*\//, "", binary); sub(/-[^-]*$/, "", binary) }
    sub(/: test$/, "") {
      lane = lane_of(binary "::" $0)
      # A filter applies to all binaries, so tests of the same name stay together.
      if (!seen[$0]++) print lane, $0
    }
    END {
      if (lane_of("doc") != "elsewhere") print "doc"
      for (row = 1; row <= rows; row++) if (!(row in used)) fail("no test is left for " globs[row])
      if (!known) fail("there is no suite " suite)
      exit failed
    }
  ' tests/suites.txt -
}

# assigned LANE THREADS ARGS...: runs the tests of a lane, with the shorter of two equal filters.
assigned() {
  local filter skips
  mapfile -t filter < <(sed -n "s/^$1 //p" "$logs/.lanes")
  mapfile -t skips < <(sed -n "/^$1 /!s/^[a-z]* /--skip=/p" "$logs/.lanes")
  [ "${#filter[@]}" -gt 0 ] || return 0
  [ "${#filter[@]}" -le "${#skips[@]}" ] || filter=("${skips[@]}")
  RUST_TEST_THREADS=${RUST_TEST_THREADS:-$2} lane "$1" "${@:3}" -- --exact "${filter[@]}"
}

suite() {
  local name=$1 status=0 cores waiting
  shift
  "$scripts/build.sh" test "$@" --tests --no-run || return
  if ! CARGO_TERM_QUIET=false CARGO_TERM_VERBOSE=false \
    cargo test "$@" --tests --color=never -- --list >"$logs/.list" 2>&1; then
    tail "$logs/.list" >&2
    return 1
  fi
  assign "$name" <"$logs/.list" >"$logs/.lanes" || return
  cores=$(nproc)
  {
    assigned waits $((cores + 4)) "$@" --tests || status=$?
    if grep -qx doc "$logs/.lanes"; then lane doc "$@" --doc || status=$?; fi
    exit "$status"
  } &
  waiting=$!
  assigned computes $((cores + 1)) "$@" --tests || status=$?
  wait "$waiting" || status=$?
  assigned simulates "$cores" "$@" --config .cargo/sim.toml --test seeds || status=$?
  return "$status"
}

status=0
if [ "${1:-}" = --suite ]; then
  suite "${@:2}" || status=$?
else
  lane selected "$@" || status=$?
fi
if [ "$status" -ne 0 ]; then
  # Gives tee time to copy the last lines.
  sleep 1
  find "$logs" -type f ! -name '.*' -exec cat {} + | awk '
    /^---- .* stdout ----$/ { print "FAILED: " $2; left = 0 }
    /^thread .* panicked at / { left = 4 }
    /^$|^stack backtrace:|^note: run with / { left = 0 }
    left-- > 0 { print "  " substr($0, 1, 500) }
  ' >&2
fi
exit "$status"
