#!/usr/bin/env bash
# Keeps a build directory usable across checkouts. Cargo detects changes by modification time, and a
# fresh clone resets those times. Rebuilding our own crates takes minutes, but new times in
# third_party, which RocksDB's build script depends on, would also recompile RocksDB.
#
# A stamp file in the build directory holds the checksum of third_party; its modification time
# records when that content first appeared. While the checksum matches, the files get that time.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

target=${CARGO_TARGET_DIR:-target}
stamp=$target/third-party.stamp
mapfile -t files < <(find third_party -type f ! -name '*.md' | LC_ALL=C sort)
sum=$(sha256sum "${files[@]}" | sha256sum)

mkdir -p "$target"
if [ "$(cat "$stamp" 2>/dev/null)" != "$sum" ]; then
  printf '%s\n' "$sum" >"$stamp.new"
  # Without a stamp, a plain `cargo build` may have filled the folder from these very files. The
  # stamp then takes the time of the newest file, so that such a build stays up to date.
  if [ ! -e "$stamp" ]; then
    newest=$(stat --format='%.9Y' "${files[@]}" | sort -n | tail -n 1)
    touch --date="@$newest" "$stamp.new"
  fi
  mv "$stamp.new" "$stamp"
fi
touch --no-create --reference="$stamp" "${files[@]}"

# Cargo would take the crates that a newer checkout has built here for ours, with its code and paths.
if [ "$(cat "$target/checkout.stamp" 2>/dev/null || pwd -P)" != "$(pwd -P)" ]; then
  rm -rf "$target"/{,*/}release/build/{enfilade,chaos}{,-*}
fi
pwd -P >"$target/checkout.stamp"
