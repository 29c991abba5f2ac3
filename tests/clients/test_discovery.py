"""Prometheus's service discovery and the cluster's traffic, against real processes."""

import base64
import json
import os
import socket
import ssl
import subprocess
import urllib.error
import urllib.request
from contextlib import contextmanager

import boto3
import pytest

import cluster
from cluster import ROOT, wait_for

SMALL = ("--enclosures", "3", "--drives", "1", "--profile", "2+1", "--drive-capacity", "256MiB")


def get(url, ca=None, keys=None):
    request = urllib.request.Request(url)
    if keys:
        pair = base64.b64encode(":".join(keys).encode()).decode()
        request.add_header("Authorization", f"Basic {pair}")
    # Loading the system's authorities for each request would slow a flood to a trickle.
    context = ssl.create_default_context(cafile=ca) if ca else None
    with urllib.request.urlopen(request, context=context, timeout=cluster.TIMEOUT) as response:
        return response.read().decode()


def status(url, **options):
    """Returns the status code of a GET request, or None if the connection fails."""
    try:
        get(url, **options)
    except urllib.error.HTTPError as error:
        return error.code
    except OSError:
        return None
    return 200


def targets(admin, **options):
    """Returns the labels of each target by its address."""
    url = f"{admin}/prometheus/targets"
    wait_for(lambda: status(url, **options) != 503)
    groups = json.loads(get(url, **options))
    found = {address: group["labels"] for group in groups for address in group["targets"]}
    assert len(found) == len(groups), groups
    return found


def enclosures(admin):
    return sorted(one["enclosure"] for one in targets(admin).values() if "enclosure" in one)


def scrape_all(admin, **options):
    """Scrapes every target as Prometheus would, and returns their number."""
    listed = targets(admin, **options)
    for address, labels in listed.items():
        metrics = get(f"{labels['__scheme__']}://{address}/metrics", **options)
        assert "process_start_time_seconds" in metrics
    return len(listed)


def traffic(admin, keys=ROOT):
    return json.loads(get(f"{admin}/admin/v1/traffic", keys=keys))


def total(series, field):
    return sum(sample[field] for sample in series["samples"]) * series["interval_seconds"]


def free_addresses(count):
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    addresses = [f"127.0.0.1:{one.getsockname()[1]}" for one in sockets]
    for one in sockets:
        one.close()
    return addresses


@contextmanager
def gateway(server, folder, addresses=None, settings=""):
    """Runs a gateway-only process. Yields it with its admin and S3 addresses."""
    folder.mkdir(exist_ok=True)
    admin, s3 = addresses or free_addresses(2)
    topology = json.loads(get(f"{server.url('admin')}/admin/v1/topology", keys=ROOT))
    replicas = ", ".join(
        f'{{ enclosure = {number}, address = "{one["meta_address"]}" }}'
        for number, one in topology["enclosures"].items()
    )
    (folder / "node.toml").write_text(f"""
        folder = "state"
        roles = ["gateway"]
        {settings}
        token_file = "{server.folder}/data/token"
        metadata = [{replicas}]
        admin = {{ listen = "{admin}" }}
        gateway = {{ listen = "{s3}" }}
    """)
    command = [os.environ["ENFILADE"], "node", "--config", "node.toml"]

    def is_ready(_):
        return status(f"http://{admin}/health/ready") == 200

    with cluster.background(command, folder, is_ready, cluster.LOGIN) as process:
        yield process, admin, s3


@pytest.fixture
def processes(tmp_path):
    with cluster.start(tmp_path, *SMALL, "--processes") as server:
        wait_for(lambda: len(targets(server.url("admin"))) == 4)
        yield server


def test_a_single_process_is_listed_once_and_closed_with_its_metrics(tmp_path):
    with cluster.start(tmp_path, *SMALL, "--no-open-metrics") as server:
        admin = server.url("admin")
        reader = server.add_user("reader", "monitor")
        stranger = server.add_user("stranger")
        wait_for(lambda: status(f"{admin}/health/ready") == 200)
        for route in ("prometheus/targets", "admin/v1/traffic"):
            codes = [status(f"{admin}/{route}", keys=keys) for keys in (None, stranger, reader)]
            assert codes == [401, 403, 200], route
        identity = json.loads(server.admin("status", "--json"))["cluster"]
        labels = {"__scheme__": "http", "cluster": identity, "role": "up"}
        assert targets(admin, keys=reader) == {server.run_file()["admin"]: labels}


def test_an_enclosure_is_listed_from_joining_until_its_removal(processes):
    admin = processes.url("admin")
    listed = targets(admin)
    assert sorted(one["role"] for one in listed.values()) == ["enclosure"] * 3 + ["up"]
    assert scrape_all(admin) == 4
    for address in listed:
        wait_for(lambda address=address: targets(f"http://{address}") == listed)

    processes.admin("enclosure", "add")
    wait_for(lambda: enclosures(admin) == ["1", "2", "3", "4"])
    assert scrape_all(admin) == 5

    def state():
        listed = json.loads(processes.admin("enclosure", "list", "--json"))
        return next(one["state"] for one in listed if one["id"] == 4)

    processes.admin("enclosure", "stop", "4", "--kill")
    wait_for(lambda: state() == "down")
    assert enclosures(admin) == ["1", "2", "3", "4"]

    processes.admin("enclosure", "out", "4")
    remove = [os.environ["ENFILADE"], "enclosure", "remove", "4", "--admin", admin]
    env = os.environ | cluster.LOGIN
    wait_for(lambda: subprocess.run(remove, env=env, check=False).returncode == 0)
    wait_for(lambda: targets(admin) == listed)


def test_a_gateway_is_listed_until_it_stops_cleanly(processes, tmp_path):
    admin = processes.url("admin")
    with (
        gateway(processes, tmp_path / "stopped") as (stopped, stopped_address, _),
        gateway(processes, tmp_path / "killed") as (killed, killed_address, _),
    ):
        wait_for(lambda: len(targets(admin)) == 6)
        wait_for(lambda: targets(f"http://{killed_address}") == targets(admin))
        assert targets(admin)[stopped_address]["role"] == "gateway"
        assert scrape_all(admin) == 6
        killed.kill()
        stopped.terminate()
        wait_for(lambda: stopped_address not in targets(admin))
        assert killed_address in targets(admin)
        wait_for(lambda: [one["silent"] for one in traffic(admin)["samples"][-1:]] == [1])


def test_traffic_sums_all_gateways_and_has_a_history(processes, tmp_path):
    size = 1 << 20
    with gateway(processes, tmp_path / "gateway") as (_, _, s3):
        second = boto3.client(
            "s3",
            endpoint_url=f"http://{s3}",
            region_name="us-east-1",
            aws_access_key_id=ROOT[0],
            aws_secret_access_key=ROOT[1],
        )
        listed = targets(processes.url("admin"))
        admin = next(f"http://{at}" for at, one in listed.items() if one["role"] == "enclosure")
        wait_for(lambda: len(targets(admin)) == 5)
        first = processes.client("s3")
        first.create_bucket(Bucket="traffic")
        for client in (first, second):
            client.put_object(Bucket="traffic", Key="key", Body=os.urandom(size))
        assert len(second.get_object(Bucket="traffic", Key="key")["Body"].read()) == size

        def is_complete():
            series = traffic(admin)
            last = series["samples"][-1:]
            quiet = [one["requests"] for one in last] == [0]
            return quiet and last[0]["space"] and total(series, "bytes_out") > size / 2

        wait_for(is_complete)
        series = traffic(admin)
    # The boundaries of the intervals shift with the latency of the queries.
    assert total(series, "bytes_in") == pytest.approx(2 * size, rel=0.25)
    assert total(series, "bytes_out") == pytest.approx(size, rel=0.25)
    assert total(series, "requests") >= 3
    times = [sample["time_ms"] for sample in series["samples"]]
    assert len(times) > 1 and times == list(range(times[0], times[-1] + 1, 5000))
    assert max(sample["processes"] for sample in series["samples"]) == 2
    assert series["samples"][-1]["space"]["free"] > 0


@pytest.mark.parametrize("required", [False, True])
def test_every_target_can_be_scraped_under_https(tmp_path, required):
    ca, _, _ = cluster.make_certificate(tmp_path)
    flags = ["--processes", "--tls-cert", "cert", "--tls-key", "key"]
    flags += ["--tls-required"] * required
    with cluster.start(tmp_path, *SMALL, *flags, ca=ca) as server:
        admin = server.url("admin")
        expected = {("up", "https"), ("enclosure", "https")}

        def schemes():
            return {(one["role"], one["__scheme__"]) for one in targets(admin, ca=ca).values()}

        wait_for(lambda: schemes() == expected)
        if not required:
            # The enclosures then have their certificates from the cluster's authority.
            with open(ca, "a") as trusted:
                trusted.write(server.admin("security", "ca"))
        assert scrape_all(admin, ca=ca) == 4
