#!/usr/bin/env bash
# Runs tests/hardware: the package on emulated NVMe drives and fabrics, and the ARM binary on an ARM
# kernel. The first run installs QEMU and builds the guests, which needs root or sudo.
#
#   scripts/test-hardware.sh [PYTEST ARGUMENTS]
#
# ENFILADE and ARM_ENFILADE name finished binaries to use instead of building them.
set -euo pipefail
# shellcheck source=scripts/tools.sh
source "$(dirname "${BASH_SOURCE[0]}")/tools.sh"
cd "$root"

target=aarch64-unknown-linux-gnu
built=${CARGO_TARGET_DIR:-target}
if [ "$(uname -m)" != x86_64 ]; then
  echo "test-hardware: this test needs an x86-64 machine." >&2
  exit 1
fi

lab=$tools/hardware
images=tests/hardware/images.sh
if ! cmp -s "$images" "$lab/images.sh"; then
  scripts/setup.sh --packages mmdebstrap debian-archive-keyring cpio e2fsprogs kmod xz-utils
  as_root=()
  [ "$(id -u)" -eq 0 ] || as_root=(sudo)
  rm -rf "$lab"
  mkdir -p "$lab"
  "${as_root[@]}" "$images" "$lab"
  cp "$images" "$lab"
fi
grep -vE '^(duckdb|playwright|pyarrow)==' tests/clients/requirements.txt >"$lab/requirements.txt"
python_environment hardware-python "$lab/requirements.txt"

[ -n "${ARM_ENFILADE:-}" ] || scripts/dist.sh "$target"
[ -n "${ENFILADE:-}" ] || scripts/build.sh build --release --locked --config .cargo/quick.toml
ARM_ENFILADE=$(realpath -e "${ARM_ENFILADE:-$built/$target/release/enfilade}")
ENFILADE=$(realpath -e "${ENFILADE:-$built/release/enfilade}")

export ARM_ENFILADE ENFILADE LAB=$lab PYTHONDONTWRITEBYTECODE=1 AWS_EC2_METADATA_DISABLED=true
exec pytest -p no:cacheprovider --verbose --durations 0 tests/hardware "$@"
