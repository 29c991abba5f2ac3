#!/usr/bin/env bash
# Builds the binary for this machine and for ARM, and runs tests/clients/arm.py with both. After
# the build for ARM, scripts/arm-kernels.py tests the kernels on their own.
#
#   scripts/test-arm.sh [PYTEST ARGUMENTS]
#
# ENFILADE and ARM_ENFILADE name finished binaries to use instead of building them.
set -euo pipefail
# shellcheck source=scripts/tools.sh
source "$(dirname "${BASH_SOURCE[0]}")/tools.sh"
cd "$root"

target=aarch64-unknown-linux-gnu
built=${CARGO_TARGET_DIR:-target}
if [ "$(uname -m)" != x86_64 ]; then
  echo "test-arm: this test needs an x86-64 machine. On an ARM machine, run 'make test'." >&2
  exit 1
fi

packages=()
command -v qemu-aarch64 >/dev/null || packages+=(qemu-user)
command -v openssl >/dev/null || packages+=(openssl)
[ -e /usr/aarch64-linux-gnu/lib/libstdc++.so.6 ] || packages+=(libstdc++6-arm64-cross)
[ "${#packages[@]}" -eq 0 ] || scripts/setup.sh --packages "${packages[@]}"
python_environment clients tests/clients/requirements.txt

[ -n "${ARM_ENFILADE:-}" ] || scripts/dist.sh "$target"
[ -n "${ARM_ENFILADE:-}" ] || scripts/arm-kernels.py
[ -n "${ENFILADE:-}" ] || scripts/build.sh build --release --locked --config .cargo/quick.toml
ARM_ENFILADE=$(realpath -e "${ARM_ENFILADE:-$built/$target/release/enfilade}")
ENFILADE=$(realpath -e "${ENFILADE:-$built/release/enfilade}")

export ARM_ENFILADE ENFILADE PYTHONDONTWRITEBYTECODE=1
exec pytest -p no:cacheprovider tests/clients/arm.py "$@"
