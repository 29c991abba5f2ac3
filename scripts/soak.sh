#!/usr/bin/env bash
# scripts/soak.sh [--list] [--again] [STAGE...]: runs the stages of `make soak` that have not passed
# on this tree, or with --again all of them. STAGE is a name, or its start up to a hyphen.
set -euo pipefail

records=${CARGO_TARGET_DIR:-target}/soak
limit=${ENFILADE_STAGE_SECONDS:-1800}

# The git tree of the checkout, with uncommitted changes and new files. The index stays as it is.
tree() (
  folder=$(mktemp -d)
  trap 'rm -rf "$folder"' EXIT
  export GIT_INDEX_FILE=$folder/index
  git read-tree HEAD && git add --all && git write-tree
)

# stage NAME BUILD COMMAND...: declares a stage. The time limit does not include BUILD.
names=()
declare -A builds commands chosen results
stage() {
  names+=("$1")
  builds[$1]=$2
  commands[$1]=$(printf ' %q' "${@:3}")
}

# A record holds the tree, the seconds and the command of a stage's last run, if that passed.
recorded() {
  local passed seconds command
  if [ ! -s "$records/$1.passed" ]; then
    echo due
    return
  fi
  read -r passed seconds command <"$records/$1.passed"
  [ "$passed $command" = "$current${commands[$1]}" ] || printf 'due; last '
  echo "passed on ${passed:0:12} in $seconds s"
}

# Waits for the running stage, and ends what it has left in its process group.
running=
reap() {
  local code=0
  wait "$running" || code=$?
  # `enfilade up` needs time to stop its children, which are in other groups.
  kill -- "-$running" 2>/dev/null || true
  for _ in {1..100}; do
    kill -0 -- "-$running" 2>/dev/null || break
    sleep 0.1
  done
  kill -KILL -- "-$running" 2>/dev/null || true
  running=
  return "$code"
}

run() {
  local log=$records/$1.log began code=0
  echo "== $1:${commands[$1]}" | tee "$log"
  results[$1]=interrupted
  rm -f "$records/$1.passed"
  if ! "${builds[$1]}"; then
    results[$1]='FAILED to build'
    return
  fi
  began=$SECONDS
  timeout --kill-after=30 "$limit" bash -c "exec${commands[$1]}" </dev/null > >(tee -ia "$log") 2>&1 &
  running=$!
  reap || code=$?
  local seconds=$((SECONDS - began))
  if [ "$code" -ne 0 ] && [ "$seconds" -ge "$limit" ]; then
    results[$1]="FAILED to end within $limit s; see $log"
  elif [ "$code" -ne 0 ]; then
    results[$1]="FAILED after $seconds s; see $log"
  elif [ "$(tree)" != "$current" ]; then
    results[$1]="passed in $seconds s, but is not recorded: the tree changed meanwhile"
  else
    echo "$current $seconds${commands[$1]}" >"$records/$1.passed"
    results[$1]=$(recorded "$1")
  fi
}

summary() {
  echo "== tree ${current:0:12}, SEED=$SEED"
  for name in "${selected[@]}"; do
    printf '%-28s %s\n' "$name" "${results[$name]:-$(recorded "$name")}"
  done
}

# A stage has a process group of its own, which Ctrl-C does not reach.
interrupt() {
  trap '' INT TERM HUP
  if [ -n "$running" ]; then
    kill "$running" 2>/dev/null || true
    reap || true
  fi
  summary
  exit 130
}

current=$(tree)
# Each tree gets fresh seeds, and a failed stage cannot pass by drawing others.
SEED=${SEED:-$((16#${current:0:8}))}
if [[ ! $SEED =~ ^(0|[1-9][0-9]{0,17})$ ]]; then
  echo "soak: SEED must be a number of at most 18 digits, not $SEED" >&2
  exit 2
fi
# shellcheck source=scripts/soak-stages.sh
source scripts/soak-stages.sh

lists=false
repeats=false
for argument; do
  case $argument in
    --list) lists=true ;;
    --again) repeats=true ;;
    *)
      found=false
      for name in "${names[@]}"; do
        [[ $name- == "$argument"-* ]] || continue
        chosen[$name]=1
        found=true
      done
      if ! "$found"; then
        echo "soak: there is no stage $argument; see make soak ARGS=--list" >&2
        exit 2
      fi
      ;;
  esac
done
selected=()
for name in "${names[@]}"; do
  if [ -z "${chosen[*]}" ] || [ -n "${chosen[$name]:-}" ]; then selected+=("$name"); fi
done

if ! "$lists"; then
  mkdir -p "$records"
  trap interrupt INT TERM HUP
  for name in "${selected[@]}"; do
    current=$(tree)
    if "$repeats" || [[ $(recorded "$name") == due* ]]; then
      run "$name"
      echo "== $name ${results[$name]}"
    fi
  done
fi
summary
[[ ${results[*]} != *FAILED* ]]
