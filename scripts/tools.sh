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
