#!/usr/bin/env bash
# scripts/build.sh ARGS...: runs `cargo ARGS...` and reports progress while RocksDB compiles, during
# which cargo prints nothing for many minutes.
set -euo pipefail

build=${CARGO_TARGET_DIR:-target}/release/build
interval=${ENFILADE_PROGRESS_SECONDS:-30}
# The number of C++ files in the pinned version of librocksdb-sys.
files=343

started=$(mktemp)
report() {
  local compiled reported=0
  while sleep "$interval" >/dev/null 2>&1 && [ -e "$started" ]; do
    compiled=$(find "$build" -path '*/librocksdb-sys/*.o' -newer "$started" 2>/dev/null | wc -l) || true
    if [ "$compiled" -gt "$reported" ]; then
      printf '%12s %d of %d files after %d min (first build only)\n' \
        RocksDB "$compiled" "$files" $((SECONDS / 60)) >&2
      reported=$compiled
    fi
  done
}
report &
reporter=$!
trap 'rm -f "$started"; kill "$reporter" 2>/dev/null || true' EXIT
cargo "$@"
