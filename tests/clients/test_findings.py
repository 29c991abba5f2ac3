"""`status`, `doctor`, events and the metrics agree on a fault, and on its end."""

import json
import os
import re

import pytest
from test_discovery import get

import cluster
from cluster import wait_for
from nas import MIB, enfilade

FLAGS = ("--processes", "--drives", "1", "--drive-capacity", "256MiB")


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder = tmp_path_factory.mktemp("findings")
    with cluster.start(folder, *FLAGS) as server:
        wait_for(lambda: status(server)["healthy"])
        s3 = server.client("s3")
        s3.create_bucket(Bucket="media")
        s3.put_object(Bucket="media", Key="secret", Body=os.urandom(MIB))
        server.admin("tier", "add", "COLD", folder / "tier")
        server.admin("tier", "migrate", "media", "--wait")
        yield server
    cluster.remove(folder / "data")


def status(server):
    return json.loads(server.admin("status", "--json"))


def moving(name):
    """A fault that takes a folder away, or with `False` puts it back."""

    def act(server, begins):
        paths = [server.folder / name, server.folder / "away"]
        os.rename(*(paths if begins else reversed(paths)))

    return act


def stop_enclosure(server, begins):
    server.admin("enclosure", *(["stop", "6", "--kill"] if begins else ["start", "6"]))


@pytest.mark.parametrize(
    ("fault", "code", "name", "clients"),
    [
        (moving("tier"), "only_copies_unreachable", "tier COLD", "SOME READS FAIL"),
        (moving("data/enclosures/3/drives/0"), "drive_failed", "enclosure 3", "can read and write"),
        (stop_enclosure, "enclosure_down", "enclosure 6", "can read and write"),
    ],
)
def test_a_fault_is_one_cause_everywhere_until_it_ends(site, fault, code, name, clients):
    def causes():
        found = status(site)["findings"]
        return [it["code"] for it in found if it["severity"] == "failure" and not it["cause"]]

    def metric():
        page = get(f"{site.url('admin')}/metrics", keys=cluster.ROOT)
        return re.search(rf'enfilade_admin_findings{{code="{code}".* (\d+)', page)[1]

    assert metric() == "0"
    fault(site, True)
    try:
        wait_for(lambda: causes() == [code] and metric() == "1")
        first, verdict, cause, rest = site.admin("status").splitlines()[:4]
        assert clients in first and "NOT HEALTHY" in verdict and name in cause
        assert not rest.lstrip().startswith("- ")
        assert name in enfilade(site, "doctor", ok=False)
        wait_for(lambda: re.search(f"error.*{name}", site.admin("events")))
    finally:
        fault(site, False)
    wait_for(lambda: status(site)["healthy"] and metric() == "0")
    assert site.admin("status").startswith("clients      can read and write\n")
