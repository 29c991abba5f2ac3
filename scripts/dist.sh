#!/usr/bin/env bash
# Builds the optimised binary without test features, and packages it in dist/. A machine without
# dpkg gets only the tarball.
#
#   scripts/dist.sh [TARGET]
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

die() { printf 'dist: %s\n' "$*" >&2; exit 1; }
has() { command -v "$1" >/dev/null; }
has_target() { [ -d "$("${RUSTC:-rustc}" --print target-libdir --target "$target")" ]; }

prepare_cross_build() {
  local packages=()
  [ "$target" = aarch64-unknown-linux-gnu ] ||
    die "cannot build for $target: the only cross target is aarch64-unknown-linux-gnu"
  has aarch64-linux-gnu-g++ || packages+=(g++-aarch64-linux-gnu)
  # The binary writes its own man pages and completions.
  has qemu-aarch64 || packages+=(qemu-user)
  [ "${#packages[@]}" -eq 0 ] || scripts/setup.sh --packages "${packages[@]}"
  if ! has_target && [ -z "${RUSTC:-}" ] && has rustup; then
    rustup target add "$target" || true
  fi
  has_target || die "${RUSTC:-rustc} has no standard library for $target." \
    "Run 'rustup target add $target', or use Debian's compiler:
  sudo dpkg --add-architecture arm64 && sudo apt-get update
  sudo apt-get install rustc-web libstd-rust-web-dev:arm64
  RUSTC=/usr/bin/rustc make dist TARGET=$target"
  : "${CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER:=aarch64-linux-gnu-gcc}"
  export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER

  # Only a native build selects RocksDB's unity build by itself. Without it, RocksDB takes several
  # times as long to compile.
  export ENFILADE_REAL_CXX=${CXX_aarch64_unknown_linux_gnu:-aarch64-linux-gnu-g++}
  # shellcheck disable=SC2016 # env(1) expands it; see .cargo/config.toml.
  export CXX_aarch64_unknown_linux_gnu='env -S ${ENFILADE_UNITY_CXX}'
}

target=${1:-}
# Naming the machine's own target would compile RocksDB again, in another folder.
[ "$target" != "$("${RUSTC:-rustc}" --print host-tuple)" ] || target=
[ -z "$target" ] || prepare_cross_build
if [ -n "${RUSTFLAGS+set}" ]; then
  echo "dist: RUSTFLAGS replaces the flags of .cargo/config.toml, which enable RocksDB's" \
    "hardware CRC; see docs/operations/install.md" >&2
fi

scripts/build.sh build --release --locked --no-default-features \
  --bin enfilade ${target:+--target "$target"}

built=${CARGO_TARGET_DIR:-target}/${target:+$target/}release
export ENFILADE_NOTICES=$built/THIRD-PARTY-NOTICES
scripts/notices.sh ${target:+--target "$target"} >"$ENFILADE_NOTICES"
format=
has dpkg-deb || format=tar
scripts/package.sh "$built/enfilade" dist ${format:+"$format"}
