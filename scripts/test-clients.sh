#!/usr/bin/env bash
# Installs real S3 clients, HAProxy, Vault, MinIO, Azurite, moto and Prometheus, and runs
# tests/clients against clusters of the given program.
#
#   scripts/test-clients.sh ENFILADE [PYTEST ARGUMENTS]
#   scripts/test-clients.sh --quick ENFILADE [PYTEST ARGUMENTS]
#
# --quick is the gate's selection: the tests marked `quick`. It needs only apt and pip, and fails if
# a test is skipped or none runs. It uses AWS CLI 2 if micromamba is on PATH, and otherwise CLI 1.
#
# AWS, AZURITE, COMPOSE, MC, MINIO, PROMETHEUS, PROMTOOL, RCLONE, RESTIC, S5CMD, TERRAFORM and VAULT
# name existing programs to use instead of the pinned ones: MC=/path/to/mc. TERRAFORM_PLUGINS names
# a folder for `terraform init -plugin-dir`, and E2E the executable of tests/e2e.rs, if it is built.
set -euo pipefail
# shellcheck source=scripts/tools.sh
source "$(dirname "${BASH_SOURCE[0]}")/tools.sh"

# install_azurite VERSION: exports the path of Azurite's blob server in AZURITE, after installing it
# from npm, unless the variable is already set.
install_azurite() {
  local folder=$tools/azurite-$1
  [ -z "${AZURITE:-}" ] || return 0
  export AZURITE=$folder/node_modules/.bin/azurite-blob
  [ ! -x "$AZURITE" ] || return 0
  npm install --prefix "$folder" --ignore-scripts --no-audit --no-fund --loglevel=error "azurite@$1"
}

# install_samba_domain: exports in SAMBA_DOMAIN a folder with the packages that a domain controller
# and a member need beside the installed Samba. They are only unpacked, because installing them
# would start winbindd and can change /etc/nsswitch.conf.
install_samba_domain() {
  local version name wanted=()
  version=$(dpkg-query --show --showformat '${Version}' samba)
  export SAMBA_DOMAIN=$tools/samba-domain-${version#*:}
  [ ! -x "$SAMBA_DOMAIN/usr/sbin/winbindd" ] || return 0
  # Older distributions have the first two in the package samba. winbind marks the end.
  for name in samba-ad-dc samba-ad-provision samba-dsdb-modules libnss-winbind winbind; do
    if [[ $name != samba-ad-* ]] || apt-cache show "$name" &>/dev/null; then
      wanted+=("$name=$version")
    fi
  done
  mkdir -p "$SAMBA_DOMAIN"
  if ! (cd "$SAMBA_DOMAIN" && apt-get download --quiet "${wanted[@]}"); then
    echo "test-clients: cannot download ${wanted[*]}. Run 'apt-get update', and upgrade samba." >&2
    exit 1
  fi
  for name in "${wanted[@]}"; do
    dpkg-deb --extract "$SAMBA_DOMAIN/${name%=*}"_*.deb "$SAMBA_DOMAIN"
  done
  rm "$SAMBA_DOMAIN"/*.deb
}

# install_grafana_schema VERSION TYPESCRIPT_VERSION: installs Grafana's schema package and
# TypeScript from npm, and exports their folder in GRAFANA_SCHEMA.
install_grafana_schema() {
  export GRAFANA_SCHEMA=$tools/grafana-schema-$1-typescript-$2
  [ ! -x "$GRAFANA_SCHEMA/node_modules/.bin/tsc" ] || return 0
  npm install --prefix "$GRAFANA_SCHEMA" --ignore-scripts --no-audit --no-fund --loglevel=error \
    "@grafana/schema@$1" "typescript@$2"
}

# install_chromium: needs Playwright on PATH. Ubuntu has Chromium only as a snap, which does not
# run in a container, so it gets Playwright's build.
install_chromium() {
  ! command -v chromium >/dev/null || return 0
  if ! grep -qE '^ID(_LIKE)?=.*ubuntu' /etc/os-release; then
    "$root/scripts/setup.sh" --packages chromium
    return
  fi
  export PLAYWRIGHT_BROWSERS_PATH=$tools/playwright
  [ -d "$PLAYWRIGHT_BROWSERS_PATH" ] || playwright install-deps chromium
  playwright install --only-shell chromium
}

quick=false
if [ "${1:-}" = --quick ]; then
  quick=true
  shift
fi
ENFILADE=$(realpath -e "${1:?usage: scripts/test-clients.sh [--quick] ENFILADE [PYTEST ARGUMENTS]}")
shift
export ENFILADE PYTHONDONTWRITEBYTECODE=1
tests=$root/tests/clients

if "$quick"; then
  if command -v micromamba >/dev/null; then
    install_aws_cli
  elif [ -z "${AWS:-}" ]; then
    echo "test-clients: using AWS CLI 1; install micromamba or set AWS to test version 2." >&2
    python_environment aws-cli "$tests/requirements-aws.txt"
    export AWS=$tools/aws-cli/bin/aws
  fi
  mkdir -p "$tools"
  grep -vE '^(duckdb|pyarrow)==' "$tests/requirements.txt" >"$tools/quick-requirements.txt"
  python_environment quick "$tools/quick-requirements.txt"
  install_chromium
  # The other files import packages that are not installed.
  mapfile -t files < <(grep -l 'pytest\.mark\.quick' "$tests"/test_*.py)
  exec pytest -p no:cacheprovider -ra -m quick --no-skips "${files[@]:-$tests}" "$@"
fi

install_aws_cli
conda_program COMPOSE docker-compose docker-compose 5.5.1
conda_program MC mc minio-client 2025.08.13.08.35.41
conda_program RCLONE rclone rclone 1.73.3
conda_program RESTIC restic restic 0.18.1
conda_program S5CMD s5cmd s5cmd 2.3.0
conda_program TERRAFORM terraform terraform 1.15.5
conda_program TERRAFORM_PLUGINS terraform-provider-aws terraform-provider-aws 6.46.0 plugins
conda_program VAULT vault vault 2.0.1
install_minio
install_node
install_azurite 3.38.0
install_grafana_schema 13.2.3 7.1.2
command -v openssl >/dev/null || "$root/scripts/setup.sh" --packages openssl
packages=()
for pair in smbd:samba smbclient:smbclient s3fs:s3fs fusermount3:fuse3 nfs-cat:libnfs-utils \
  mkfs.xfs:xfsprogs mkfs.ext4:e2fsprogs ip:iproute2 systemctl:systemd pgrep:procps \
  ganesha.nfsd:nfs-ganesha rsync:rsync setfacl:acl haproxy:haproxy samtools:samtools \
  h5ls:hdf5-tools fio:fio tcpdump:tcpdump certutil:libnss3-tools; do
  PATH=$PATH:/usr/sbin command -v "${pair%:*}" >/dev/null || packages+=("${pair#*:}")
done
compgen -G '/usr/lib/*/ganesha/libfsalvfs.so*' >/dev/null || packages+=(nfs-ganesha-vfs)
# Newer distributions have these modules in the package samba.
if ! compgen -G '/usr/lib/*/samba/vfs/streams_xattr.so' >/dev/null; then
  packages+=(samba-vfs-modules)
fi
# The domain controller's password module links to it.
compgen -G '/usr/lib/*/libgpgme.so.*' >/dev/null || packages+=(libgpgme11)
compgen -G '/usr/lib/*/faketime/libfaketimeMT.so.1' >/dev/null || packages+=(libfaketime)
for pair in curl:curl fish:fish man:man-db systemd-analyze:systemd zsh:zsh; do
  command -v "${pair%:*}" >/dev/null || packages+=("${pair#*:}")
done
[ -e /usr/share/bash-completion/bash_completion ] || packages+=(bash-completion)
for pair in ffmpeg:ffmpeg exiftool:libimage-exiftool-perl heif-enc:libheif-examples; do
  command -v "${pair%:*}" >/dev/null || packages+=("${pair#*:}")
done
# Newer distributions package the encoder of heif-enc separately.
if ! command -v heif-enc >/dev/null && apt-cache show libheif-plugin-x265 &>/dev/null; then
  packages+=(libheif-plugin-x265)
fi
[ "${#packages[@]}" -eq 0 ] || "$root/scripts/setup.sh" --packages "${packages[@]}"
install_prometheus
install_samba_domain
python_environment moto "$tests/requirements-moto.txt"
export MOTO=$tools/moto/bin/moto_server
python_environment crt "$tests/requirements-crt.txt"
export CRT_PYTHON=$tools/crt/bin/python
python_environment openapi "$tests/requirements-openapi.txt"
export OPENAPI_PYTHON=$tools/openapi/bin/python
python_environment clients "$tests/requirements.txt"
install_chromium

[ "${CI:-}" = true ] || export ENFILADE_SKIP=${ENFILADE_SKIP-$("$root/scripts/capabilities.sh")}
exec pytest -p no:cacheprovider -ra "$tests" "$@"
