# shellcheck shell=bash
# Sourced by the scripts that install development tools. The tools live outside the checkout.

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
tools=${XDG_CACHE_HOME:-$HOME/.cache}/enfilade/tools

# python_environment NAME REQUIREMENTS: installs the requirements in $tools/NAME, unless it already
# has exactly those, and puts its programs on PATH.
python_environment() {
  local folder=$tools/$1 requirements=$2
  if ! cmp -s "$requirements" "$folder/requirements.txt" || [ ! -x "$folder/bin/python" ]; then
    python3 -c 'import ensurepip' 2>/dev/null || "$root/scripts/setup.sh" --packages python3-venv
    python3 -m venv --clear "$folder"
    "$folder/bin/pip" install --quiet --disable-pip-version-check --no-compile -r "$requirements"
    cp "$requirements" "$folder/requirements.txt"
  fi
  PATH=$folder/bin:$PATH
}

# node_environment NAME PROJECT: installs the locked packages of the npm project in $tools/NAME,
# unless it already has exactly those, and puts their programs on PATH.
node_environment() {
  local folder=$tools/$1 project=$2
  install_node
  if ! cmp -s "$project/package-lock.json" "$folder/installed.json"; then
    mkdir -p "$folder"
    cp "$project/package.json" "$project/package-lock.json" "$folder"
    npm ci --prefix "$folder" --ignore-scripts --no-audit --no-fund --loglevel error
    cp "$project/package-lock.json" "$folder/installed.json"
  fi
  PATH=$folder/node_modules/.bin:$PATH
}

# conda_program VARIABLE PROGRAM PACKAGE VERSION [PATH]: exports the path of the program in
# VARIABLE, after installing the package from conda-forge, unless the variable is already set.
conda_program() {
  local variable=$1 program=$2 package=$3 version=$4 path=${5:-bin/$2}
  local folder=$tools/$program-$version
  [ -z "${!variable:-}" ] || return 0
  if [ ! -x "$folder/$path" ]; then
    if ! command -v micromamba >/dev/null; then
      cat >&2 <<END
Cannot install $program: it comes from conda-forge's package $package, and micromamba is not on
PATH. Install micromamba, which needs no root (https://mamba.readthedocs.io), or set $variable to the
path of the program.
END
      exit 1
    fi
    micromamba create --quiet --yes --prefix "$folder" \
      --override-channels --channel conda-forge "$package=$version"
  fi
  export "$variable=$folder/$path"
}

# install_node: puts Node.js 26 and its npm on PATH, unless it has that release or a later one. The
# distributions' packages are too old. NODE names an existing program to use.
install_node() {
  local version
  version=$(node --version 2>/dev/null) || version=v0
  version=${version#v}
  if [ -z "${NODE:-}" ] && [ "${version%%.*}" -ge 26 ] && command -v npm >/dev/null; then
    return 0
  fi
  conda_program NODE node nodejs 26.10.0
  PATH=$(dirname "$NODE"):$PATH
}

# install_aws_cli: exports the path of AWS CLI 2 in AWS.
install_aws_cli() { conda_program AWS aws awscli 2.36.47; }

# install_minio: exports the path of the MinIO server in MINIO.
install_minio() { conda_program MINIO minio minio-server 2025.01.20.14.49.07; }

# install_prometheus: exports the paths of Debian's prometheus and promtool in PROMETHEUS and
# PROMTOOL, unless they are already set. The package is only unpacked, because installing it would
# start a system service.
install_prometheus() {
  local folder=$tools/prometheus
  [ -z "${PROMETHEUS:-}" ] || [ -z "${PROMTOOL:-}" ] || return 0
  export PROMETHEUS=${PROMETHEUS:-$folder/usr/bin/prometheus}
  export PROMTOOL=${PROMTOOL:-$folder/usr/bin/promtool}
  [ ! -x "$folder/usr/bin/promtool" ] || return 0
  mkdir -p "$folder"
  if ! (cd "$folder" && apt-get download --quiet prometheus); then
    echo "Cannot download Debian's package prometheus. Run 'apt-get update', or set" \
      "PROMETHEUS and PROMTOOL to the paths of the programs." >&2
    exit 1
  fi
  dpkg-deb --extract "$folder"/prometheus_*.deb "$folder"
  rm "$folder"/prometheus_*.deb
}
