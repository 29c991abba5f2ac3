#!/usr/bin/env bash
# Runs Prometheus and Grafana on 127.0.0.1 for a running cluster, until Ctrl-C.
#
#   scripts/monitor.sh ENFILADE [FLAGS OF `enfilade monitoring`]
#
# MONITOR_DIR holds the configuration and the history. PROMETHEUS_PORT and GRAFANA_PORT change the
# ports. PROMETHEUS names a program to use instead of Debian's.
set -euo pipefail
# shellcheck source=scripts/tools.sh
source "$(dirname "${BASH_SOURCE[0]}")/tools.sh"

enfilade=${1:?usage: scripts/monitor.sh ENFILADE [FLAGS]}
shift
folder=$(realpath -ms "${MONITOR_DIR:-${XDG_STATE_HOME:-$HOME/.local/state}/enfilade/monitor}")
prometheus_port=${PROMETHEUS_PORT:-9090} grafana_port=${GRAFANA_PORT:-3000}
image=$(sed -n 's|^ *image: \(grafana/grafana:.*\)|docker.io/\1|p' "$root/compose.yaml")
pids=()

answers() { (: <"/dev/tcp/127.0.0.1/$1") 2>/dev/null; }

# start NAME PORT COMMAND...: runs a server in the background, and waits until it listens.
start() {
  local name=$1 port=$2 log=$folder/${1,,}.log
  shift 2
  if answers "$port"; then
    echo "monitor: cannot start $name: port $port is in use. Set ${name^^}_PORT to another." >&2
    exit 1
  fi
  "$@" >"$log" 2>&1 &
  pids+=($!)
  until answers "$port"; do
    if ! kill -0 "${pids[-1]}" 2>/dev/null; then
      echo "monitor: $name has failed to start. The end of $log:" >&2
      tail -n 5 "$log" >&2
      exit 1
    fi
    sleep 0.2
  done
  echo "$name: http://127.0.0.1:$port/"
}

start_prometheus() {
  local flags=(--config.file="$folder/prometheus/prometheus.yml"
    --storage.tsdb.path="$folder/prometheus/data" --web.listen-address="127.0.0.1:$prometheus_port")
  if [ -z "${PROMETHEUS:-}" ]; then
    install_prometheus
    flags+=(--web.local-assets="$tools/prometheus/usr/share/prometheus/web")
  fi
  start Prometheus "$prometheus_port" "$PROMETHEUS" "${flags[@]}"
}

start_grafana() {
  local own=$folder/grafana server engine setting
  local settings=(GF_SERVER_HTTP_ADDR=127.0.0.1 GF_SERVER_HTTP_PORT="$grafana_port"
    GF_PATHS_PROVISIONING="$own/provisioning" GF_PATHS_DATA="$own/data"
    GF_PATHS_LOGS="$own/data/log" GF_PATHS_PLUGINS="$own/data/plugins"
    GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH="$own/dashboards/overview.json"
    GF_ANALYTICS_REPORTING_ENABLED=false)
  mkdir -p "$own/data"
  if server=$(PATH=$PATH:/usr/sbin:/usr/share/grafana/bin command -v grafana); then
    start Grafana "$grafana_port" env "${settings[@]}" \
      "$server" server --homepath "${GF_PATHS_HOME:-/usr/share/grafana}"
    return
  fi
  for engine in docker podman; do
    "$engine" info &>/dev/null || continue
    local flags=(--rm --network host --user "$(id -u):$(id -g)" --volume "$own:$own")
    [ "$engine" = docker ] || [ "$(id -u)" = 0 ] || flags+=(--userns keep-id)
    for setting in "${settings[@]}"; do flags+=(--env "$setting"); done
    start Grafana "$grafana_port" "$engine" run "${flags[@]}" "$image"
    return
  done
  echo "Grafana is not running: there is no server, and neither Docker nor Podman can run $image."
  echo "Install one of them (https://grafana.com/grafana/download), and run this command again."
}

"$enfilade" monitoring "$folder" --prometheus "http://127.0.0.1:$prometheus_port" "$@"
trap 'kill "${pids[@]}" 2>/dev/null || true; wait' EXIT
trap 'exit 0' INT TERM
start_prometheus
start_grafana
echo "monitoring is ready; Ctrl-C stops it"
wait -n || true
echo "monitor: a server has ended; see the logs in $folder" >&2
exit 1
