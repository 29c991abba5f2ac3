#!/usr/bin/env bash
# Fuzzes the parsers with libFuzzer, starting from the inputs in tests/fuzz/seeds.
#
#   scripts/fuzz.sh [TARGET] [SECONDS]
#
# TARGET is policy, form, chunked, pack, nas, signature, expression, records, changes, tls,
# tls-rustls, certificate, export or all (the default). Each runs for SECONDS (300).
set -euo pipefail
# shellcheck source=scripts/tools.sh
source "$(dirname "${BASH_SOURCE[0]}")/tools.sh"
cd "$root"

fail() {
  printf 'fuzz: %s\n' "$1" >&2
  exit 2
}

targets=(policy form chunked pack nas signature expression records changes tls tls-rustls
  certificate export)
seconds=${2:-300}
if [ "${1:-all}" != all ]; then
  [ -f "tests/fuzz/targets/$1.rs" ] || fail "unknown target $1: use all or one of ${targets[*]}"
  targets=("$1")
fi
[[ $seconds =~ ^[1-9][0-9]*$ ]] || fail "SECONDS must be a positive number, not $seconds"

build=$(realpath -m "${CARGO_TARGET_DIR:-target}")
case ${1:-all} in
  expression | records | changes | tls | tls-rustls | certificate | export)
    selection=(--no-default-features --bin "$1")
    ;;
  *)
    selection=(--bins)
    # The gateway links RocksDB, which no target calls. Reuse the library of the main build.
    libraries=("$build"/release/build/librocksdb-sys/*/out/librocksdb.a)
    [ -f "${libraries[0]}" ] || fail "RocksDB is not built in $build: run make test first"
    ROCKSDB_LIB_DIR=$(dirname "${libraries[0]}")
    export ROCKSDB_LIB_DIR ROCKSDB_STATIC=1
    ;;
esac

# Every dependency but libFuzzer has the version that the product uses.
work=$build/fuzz
[ tests/fuzz/Cargo.lock -nt Cargo.lock ] || cp Cargo.lock tests/fuzz/Cargo.lock
RUSTC_WRAPPER=$root/tests/fuzz/rustc.sh \
  cargo build --release --manifest-path tests/fuzz/Cargo.toml --target-dir "$work" "${selection[@]}"

for target in "${targets[@]}"; do
  printf '== %s, for %d s\n' "$target" "$seconds"
  mkdir -p "$work/corpus/$target" "$work/failures"
  "$work/release/$target" -max_total_time="$seconds" -max_len=32768 -timeout=10 \
    -rss_limit_mb=1024 -verbosity=0 -print_final_stats=1 \
    -artifact_prefix="$work/failures/$target-" "$work/corpus/$target" "tests/fuzz/seeds/$target"
done
