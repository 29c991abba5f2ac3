#!/usr/bin/env bash
# Installs real S3 clients and Vault, and runs tests/clients against clusters of the given program.
#
#   scripts/test-clients.sh ENFILADE [PYTEST ARGUMENTS]
#
# AWS, MC, RCLONE, RESTIC and VAULT name existing programs to use instead of the pinned ones:
# MC=/path/to/mc
set -euo pipefail
# shellcheck source=scripts/tools.sh
source "$(dirname "${BASH_SOURCE[0]}")/tools.sh"

# conda_program VARIABLE PROGRAM PACKAGE VERSION: exports the path of the program in VARIABLE,
# after installing the package from conda-forge, unless the variable is already set.
conda_program() {
  local variable=$1 program=$2 package=$3 version=$4
  local folder=$tools/$program-$version
  [ -z "${!variable:-}" ] || return 0
  if [ ! -x "$folder/bin/$program" ]; then
    if ! command -v micromamba >/dev/null; then
      cat >&2 <<END
test-clients: cannot install $program: it comes from conda-forge's package $package, and micromamba
is not on PATH. Install micromamba (https://mamba.readthedocs.io), or set $variable to the path of
the program.
END
      exit 1
    fi
    micromamba create --quiet --yes --prefix "$folder" \
      --override-channels --channel conda-forge "$package=$version"
  fi
  export "$variable=$folder/bin/$program"
}

ENFILADE=$(realpath -e "${1:?usage: scripts/test-clients.sh ENFILADE [PYTEST ARGUMENTS]}")
shift

conda_program AWS aws awscli 2.36.47
conda_program MC mc minio-client 2025.08.13.08.35.41
conda_program RCLONE rclone rclone 1.73.3
conda_program RESTIC restic restic 0.18.1
conda_program VAULT vault vault 2.0.1
command -v openssl >/dev/null || "$root/scripts/setup.sh" --packages openssl
python_environment clients "$root/tests/clients/requirements.txt"

export ENFILADE PYTHONDONTWRITEBYTECODE=1
exec pytest -p no:cacheprovider "$root/tests/clients" "$@"
