#!/usr/bin/env bash
# Installs real S3 clients and runs tests/clients against a cluster of the given program.
#
#   scripts/test-clients.sh ENFILADE [PYTEST ARGUMENTS]
#
# MC=/path/to/mc uses that MinIO client instead of installing the pinned one.
set -euo pipefail
# shellcheck source=scripts/tools.sh
source "$(dirname "${BASH_SOURCE[0]}")/tools.sh"

mc_version=2025.08.13.08.35.41

ENFILADE=$(realpath -e "${1:?usage: scripts/test-clients.sh ENFILADE [PYTEST ARGUMENTS]}")
shift

if [ -z "${MC:-}" ]; then
  MC=$tools/mc-$mc_version/bin/mc
  if [ ! -x "$MC" ]; then
    if ! command -v micromamba >/dev/null; then
      cat >&2 <<'END'
test-clients: cannot install the MinIO client (mc): it comes from conda-forge, and micromamba is
not on PATH. Install micromamba (https://mamba.readthedocs.io), or set MC to the path of a MinIO
client. Debian's package "mc" is a different program.
END
      exit 1
    fi
    micromamba create --quiet --yes --prefix "$tools/mc-$mc_version" \
      --override-channels --channel conda-forge "minio-client=$mc_version"
  fi
fi
python_environment clients "$root/tests/clients/requirements.txt"

export ENFILADE MC PYTHONDONTWRITEBYTECODE=1
exec pytest -p no:cacheprovider "$root/tests/clients" "$@"
