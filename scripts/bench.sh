#!/usr/bin/env bash
# Installs MinIO, builds the binary, and runs scripts/bench-minio.py with both.
#
#   scripts/bench.sh [ARGUMENTS OF bench-minio.py]
#
# ENFILADE and MINIO name finished binaries to use instead.
set -euo pipefail
# shellcheck source=scripts/tools.sh
source "$(dirname "${BASH_SOURCE[0]}")/tools.sh"
PATH=$PATH:/usr/sbin

# A baseline takes the place of MinIO.
[[ " $* " == *" --baseline"* ]] || install_minio
packages=()
for pair in ip:iproute2 openssl:openssl python3:python3; do
  command -v "${pair%:*}" >/dev/null || packages+=("${pair#*:}")
done
[ "${#packages[@]}" -eq 0 ] || "$root/scripts/setup.sh" --packages "${packages[@]}"
if [ -z "${ENFILADE:-}" ]; then
  ENFILADE=$(cd "$root" && scripts/build.sh build --release --locked --no-default-features >&2 \
    && realpath -e "${CARGO_TARGET_DIR:-target}/release/enfilade")
fi
compare=("$root/scripts/bench-minio.py" --enfilade "$ENFILADE" ${MINIO:+--minio "$MINIO"} "$@")

# In a container, distributed MinIO rejects loopback addresses. A private network namespace gives
# it another address, which nothing outside can reach.
address=198.18.0.1
configure="ip link set lo up && ip address add $address/32 dev lo"
isolate=(unshare --net)
[ "$EUID" -eq 0 ] || isolate+=(--map-root-user)
if "${isolate[@]}" sh -c "$configure" 2>/dev/null; then
  exec "${isolate[@]}" sh -c "$configure"' && exec "$@"' sh "${compare[@]}" --minio-host "$address"
fi
echo "bench: cannot create a network namespace, so MinIO gets 127.0.0.1. In a container it rejects" \
  "that address; permit namespaces there, or run on the host." >&2
exec "${compare[@]}"
