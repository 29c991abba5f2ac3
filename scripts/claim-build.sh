#!/usr/bin/env bash
# Keeps a build directory usable across checkouts. The dependencies are shared, but cargo would take
# the crates that a newer checkout has built here for ours, with its code and paths.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

target=${CARGO_TARGET_DIR:-target}
mkdir -p "$target"
if [ "$(cat "$target/checkout.stamp" 2>/dev/null || pwd -P)" != "$(pwd -P)" ]; then
  rm -rf "$target"/{,*/}release/build/{enfilade,chaos}{,-*}
fi
pwd -P >"$target/checkout.stamp"
