"""`make monitor` with a real Prometheus. Stand-ins for Grafana and Docker record their start."""

import json
import os
import socket
import stat
import subprocess
import sys
from contextlib import contextmanager

import monitoring
import pytest

import cluster
from cluster import wait_for

SCRIPT = monitoring.ROOT / "scripts/monitor.sh"
STAND_IN = """#!{python}
import http.server, json, os, sys
if sys.argv[1] == "info":
    sys.exit({has_no_engine})
settings = os.environ | dict(it.split("=", 1) for it in sys.argv if it.startswith("GF_"))
json.dump(settings, open({record!r}, "w"))
address = (settings["GF_SERVER_HTTP_ADDR"], int(settings["GF_SERVER_HTTP_PORT"]))
http.server.HTTPServer(address, http.server.BaseHTTPRequestHandler).serve_forever()
"""


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as free:
        return str(free.getsockname()[1])


def environment(server, folder, program=None):
    """The settings of a run on a machine whose only way to start Grafana is `program`."""
    (programs := folder / "bin").mkdir(exist_ok=True)
    for name in {"docker", "podman", program} - {None}:
        record = str(folder / "grafana.json")
        text = STAND_IN.format(python=sys.executable, has_no_engine=name != program, record=record)
        (programs / name).write_text(text)
        (programs / name).chmod(0o755)
    return cluster.LOGIN | {
        "PATH": f"{programs}:{os.environ['PATH']}",
        "ENFILADE_ADMIN": server.url("admin"),
        "MONITOR_DIR": str(folder / "it's $HOME"),
        "PROMETHEUS_PORT": free_port(),
        "GRAFANA_PORT": free_port(),
    }


@contextmanager
def monitor(folder, env):
    command = [SCRIPT, os.environ["ENFILADE"]]
    with cluster.background(command, folder, lambda out: "is ready" in out, env) as process:
        try:
            wait_for(lambda: "Server is ready" in read(env, "prometheus.log"))
            yield monitoring.Prometheus(f"127.0.0.1:{env['PROMETHEUS_PORT']}")
        finally:
            process.terminate()
            assert process.wait(cluster.TIMEOUT) == 0
    for port in (env["PROMETHEUS_PORT"], env["GRAFANA_PORT"]):
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", int(port)))


def read(env, name):
    with open(f"{env['MONITOR_DIR']}/{name}") as file:
        return file.read()


@pytest.mark.parametrize("program", ["grafana", "docker", None])
def test_one_command_watches_the_running_cluster(server, tmp_path, program):
    env = environment(server, tmp_path, program)
    with monitor(tmp_path, env) as prometheus:
        wait_for(lambda: prometheus.query("enfilade_admin_healthy"))
        (group,) = prometheus.api("rules")["groups"]
        assert "EnfiladeUnhealthy" in [rule["name"] for rule in group["rules"]]
    for name, dashboard in monitoring.dashboards().items():
        assert json.loads(read(env, f"grafana/dashboards/{name}.json")) == dashboard
    (source,) = json.loads(read(env, "grafana/provisioning/datasources/enfilade.yml"))[
        "datasources"
    ]
    assert source["url"] == f"http://{prometheus.address}"
    assert "prometheus-" not in server.admin("user", "list")
    if program:
        settings = json.loads((tmp_path / "grafana.json").read_text())
        assert settings["GF_PATHS_PROVISIONING"] == f"{env['MONITOR_DIR']}/grafana/provisioning"
    else:
        assert "grafana.com/grafana/download" in (tmp_path / "stdout").read_text()


def test_closed_metrics_behind_tls_get_one_user_who_only_watches(tmp_path):
    ca, cert, key = cluster.make_certificate(tmp_path)
    flags = ["--no-open-metrics", "--tls-cert", cert, "--tls-key", key]
    (run := tmp_path / "run").mkdir()
    with cluster.start(tmp_path, *flags, ca=ca) as server:
        env = environment(server, run) | {"ENFILADE_CA_CERT": ca}

        def users():
            return json.loads(server.admin("user", "list", "--json"))

        server.admin("monitoring", env["MONITOR_DIR"])
        (user,) = users()
        assert user["policies"] == ["monitor"]
        server.admin("monitoring", env["MONITOR_DIR"])
        assert len(users()) == 1
        server.admin("user", "remove", user["name"])
        with monitor(run, env) as prometheus:
            wait_for(lambda: prometheus.query("enfilade_admin_healthy"))
        assert len(users()) == 1
    for name in ("login.json", "prometheus.yml"):
        assert stat.S_IMODE(os.stat(f"{env['MONITOR_DIR']}/prometheus/{name}").st_mode) == 0o600


def test_a_cluster_that_refuses_prometheus_is_an_error_and_keeps_no_user(tmp_path):
    with cluster.start(tmp_path, "--no-open-metrics", "--no-basic-auth") as server:
        with pytest.raises(AssertionError, match="Turn on `basic_auth`"):
            server.admin("monitoring", tmp_path / "files")
        assert json.loads(server.admin("user", "list", "--json")) == []


def test_a_port_that_is_in_use_is_named(server, tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        env = environment(server, tmp_path) | {"PROMETHEUS_PORT": str(taken.getsockname()[1])}
        command = [SCRIPT, os.environ["ENFILADE"]]
        done = subprocess.run(
            command, env=os.environ | env, capture_output=True, text=True, check=False
        )
    assert done.returncode == 1
    assert "Set PROMETHEUS_PORT" in done.stderr
