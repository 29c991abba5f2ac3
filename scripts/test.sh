#!/usr/bin/env bash
# scripts/test.sh [--all] ARGS...: runs `cargo test ARGS...`. After a failure it repeats the panics
# of the failed tests, because cargo's last lines name only the test binary.
#
# With --all, ARGS select no target. The tests of real processes, which mostly wait for timers, then
# run beside the others, which mostly compute.
set -euo pipefail
scripts=$(dirname "${BASH_SOURCE[0]}")

logs=$(mktemp -d)
trap 'rm -rf "$logs"' EXIT
[ "${CI:-}" = true ] || export ENFILADE_SKIP=${ENFILADE_SKIP-$("$scripts/capabilities.sh")}
read -r size available < <(df --output=size,avail "$logs" | tail -n 1)
if [ "${1:-}" = --all ] && [ $((available * 10)) -le "$size" ]; then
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

all() {
  local name status=0 cores wide waiting chaos=() computing=(--lib --bins)
  "$scripts/build.sh" test "$@" --no-run --message-format=json-render-diagnostics >"$logs/.built" \
    || return
  while read -r name; do
    case $name in
      e2e) ;;
      power_cut | tiering) chaos+=(--test "$name") ;;
      *) computing+=(--test "$name") ;;
    esac
  done < <(sed -n 's/.*"target":{"kind":\["test"\][^}]*"name":"\([^"]*\)".*/\1/p' "$logs/.built")
  cores=$(nproc)
  wide=${RUST_TEST_THREADS:-$((cores + 4))}
  export RUST_TEST_THREADS=${RUST_TEST_THREADS:-$((cores + 1))}
  {
    RUST_TEST_THREADS=$wide lane e2e "$@" --test e2e || status=$?
    lane chaos "$@" "${chaos[@]}" || status=$?
    exit "$status"
  } &
  waiting=$!
  lane computing "$@" "${computing[@]}" || status=$?
  lane doc "$@" --doc || status=$?
  wait "$waiting" || status=$?
  return "$status"
}

status=0
if [ "${1:-}" = --all ]; then
  all "${@:2}" || status=$?
else
  lane selected "$@" || status=$?
fi
if [ "$status" -ne 0 ]; then
  # Gives tee time to copy the last lines.
  sleep 1
  find "$logs" -type f ! -name .built -exec cat {} + | awk '
    /^---- .* stdout ----$/ { print "FAILED: " $2; left = 0 }
    /^thread .* panicked at / { left = 4 }
    /^$|^stack backtrace:|^note: run with / { left = 0 }
    left-- > 0 { print "  " substr($0, 1, 500) }
  ' >&2
fi
exit "$status"
