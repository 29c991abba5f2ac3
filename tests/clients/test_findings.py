"""`status`, `doctor`, events, alerts and the overview agree on a fault, and on its end."""

import json
import os
import re
import shutil
import signal
from contextlib import contextmanager
from functools import partial

import monitoring
import pytest
from nas import MIB, enfilade
from test_monitoring import settle

import cluster

FLAGS = ("--drives", "1", "--drive-capacity", "64MiB", "--volume-target", "2MiB")
BOTH = "can read and write"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder = tmp_path_factory.mktemp("findings")
    with cluster.start(tmp_path_factory.mktemp("other"), *FLAGS) as other:
        shutil.copytree(other.folder / drive(1), folder / "foreign")
    with cluster.start(folder, "--processes", *FLAGS) as server:
        s3 = server.client("s3")
        s3.create_bucket(Bucket="media")
        s3.put_object(Bucket="media", Key="cold", Body=os.urandom(MIB))
        server.admin("tier", "add", "COLD", folder / "tier")
        server.admin("tier", "migrate", "media", "--wait")
        s3.put_object(Bucket="media", Key="hot", Body=os.urandom(MIB))
        yield server
    cluster.remove(folder / "data")


@pytest.fixture(scope="module")
def prometheus(site, tmp_path_factory):
    with monitoring.start(tmp_path_factory.mktemp("prometheus"), site.run_file()["admin"]) as one:
        yield one


def drive(enclosure):
    return f"data/enclosures/{enclosure}/drives/0"


@contextmanager
def renamed(moves, server):
    moves = [(server.folder / old, server.folder / new) for old, new in moves]
    for old, new in moves:
        old.rename(new)
    try:
        yield
    finally:
        for old, new in reversed(moves):
            new.rename(old)


def away(*folders):
    return partial(renamed, [(name, f"away-{at}") for at, name in enumerate(folders)])


@contextmanager
def killed(enclosures, server):
    for enclosure in enclosures:
        server.admin("enclosure", "stop", enclosure, "--kill")
    try:
        yield
    finally:
        for enclosure in enclosures:
            server.admin("enclosure", "start", enclosure)


@contextmanager
def frozen(server):
    pid = server.run_file()["enclosures"][5]["pid"]
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


@contextmanager
def filled(server):
    s3, keys = server.client("s3", retries={"total_max_attempts": 1}), []
    while not status(server)["full"]:
        keys.append(f"filler-{len(keys)}")
        try:
            s3.put_object(Bucket="media", Key=keys[-1], Body=os.urandom(2 * MIB))
        except s3.exceptions.ClientError as error:
            assert error.response["ResponseMetadata"]["HTTPStatusCode"] in (503, 507)
    try:
        yield
    finally:
        for key in keys:
            s3.delete_object(Bucket="media", Key=key)


# The fault; its finding; its alert; what clients can do; what status, doctor and an event all say.
FAULTS = {
    "tier": (away("tier"), "only_copies_unreachable", "RemoteDown", "SOME READS", "tier COLD"),
    "drive": (away(drive(3)), "drive_failed", "DriveFailing", BOTH, "slot 0 of enclosure 3"),
    "foreign": (
        partial(renamed, [(drive(2), "away"), ("foreign", drive(2))]),
        *("drive_failed", "DriveForeign", BOTH, "slot 0 of enclosure 2"),
    ),
    "killed": (partial(killed, "6"), "enclosure_down", "ProcessDown", BOTH, "enclosure 6"),
    "frozen": (frozen, "enclosure_down", "ProcessDown", BOTH, "enclosure 6"),
    "two drives": (
        away(drive(4), drive(5)),
        *("volumes_at_risk", "VolumesAtRisk", "WRITE", "no redundancy left"),
    ),
    "three drives": (
        away(drive(4), drive(5), drive(6)),
        *("volumes_unreadable", "VolumesUnreadable", "CANNOT READ", "unreadable"),
    ),
    "two enclosures": (
        partial(killed, "56"),
        *("class_unwritable", "ClassUnwritable", "WRITE", "STANDARD cannot take writes"),
    ),
    "quorum": (
        partial(killed, "345"),
        *("metadata_unavailable", "NoMetadataLeader", "CANNOT READ OR WRITE", "metadata"),
    ),
    "full": (filled, "cluster_full", "ClusterFull", "WRITE", "full"),
}


def status(server):
    return json.loads(server.admin("status", "--json"))


def health_tile(prometheus):
    """The text of the overview's first tile."""
    tile = monitoring.dashboards()["overview"]["panels"][1]
    query = monitoring.expand(tile["targets"][0]["expr"])
    (series,) = prometheus.api("query", query=query)["result"]
    (mapping,) = tile["fieldConfig"]["defaults"]["mappings"]
    return mapping["options"][series["value"][1]]["text"]


def failed(checks):
    return {name: seen for name, (holds, seen) in checks.items() if not holds}


def not_yet_well(server, prometheus, alert):
    text, tile = server.admin("status"), health_tile(prometheus)
    alerts = prometheus.alerts(f"EnfiladeUnhealthy|Enfilade{alert}")
    checks = {
        "status": (text.startswith(f"clients      {BOTH}\nstatus       healthy"), text),
        "tile": (tile.startswith("Healthy"), tile),
        "alerts": (not alerts, alerts),
    }
    return failed(checks)


@pytest.mark.parametrize("name", FAULTS)
def test_all_agree_on_a_fault_until_it_ends(site, prometheus, name):
    fault, code, alert, clients, words = FAULTS[name]

    def events():
        return site.admin("events", "--limit", "10000").splitlines()

    def disagreements():
        text, tile = site.admin("status", "--all"), health_tile(prometheus)
        codes = [it["code"] for it in status(site)["findings"] if it["severity"] == "failure"]
        new = [line for line in events() if line not in earlier]
        alerts = [it["alertname"] for it in prometheus.alerts(".*")]
        checks = {
            "finding": (code in codes, codes),
            "status": (clients in text.splitlines()[0] and words in text, text),
            "metric": (prometheus.query(f'enfilade_admin_findings{{code="{code}"}} > 0'), None),
            "events": (any(re.search(f"(error|warning) .*{words}", it) for it in new), new),
            "alerts": (f"Enfilade{alert}" in alerts, alerts),
            "tile": (tile == "Not healthy", tile),
        }
        return failed(checks)

    settle(partial(not_yet_well, site, prometheus, alert))
    earlier = set(events())
    with fault(site):
        settle(disagreements)
        assert words in enfilade(site, "doctor", ok=False)
        if clients == BOTH:
            # Blocked repairs are a cause of their own, because six drives leave no spare one.
            found = [it for it in status(site)["findings"] if it["severity"] == "failure"]
            causes = [it["code"] for it in found if not it["cause"]]
            assert [it for it in causes if it != "repair_blocked"] == [code], found
    settle(partial(not_yet_well, site, prometheus, alert))
    enfilade(site, "doctor")
    assert len(site.client("s3").get_object(Bucket="media", Key="hot")["Body"].read()) == MIB
