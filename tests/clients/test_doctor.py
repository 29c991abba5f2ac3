"""`enfilade doctor`, and the host names and folders in the tables."""

import json
import os
import shutil
import socket
import subprocess
import tempfile
import tomllib
from pathlib import Path

import hosts
import pytest

import cluster

SMALL = ("--enclosures", "3", "--profile", "2+1", "--drives", "1", "--drive-capacity", "256MiB")
HOST = socket.gethostname()


def doctor(*arguments, env=None, prefix=()):
    return subprocess.run(
        [*prefix, os.environ["ENFILADE"], "doctor", *map(str, arguments)],
        env=os.environ | (env or {}),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=cluster.TIMEOUT,
        check=False,
    )


def diagnose(*arguments, **options):
    """Returns the JSON output, after checking that the exit status agrees with it."""
    done = doctor("--json", *arguments, **options)
    assert done.stdout, done.stderr
    diagnosis = json.loads(done.stdout)
    assert done.returncode == int(bool(failures(diagnosis))), done.stdout + done.stderr
    return diagnosis


def of_cluster(server, *arguments):
    return diagnose("--admin", server.url("admin"), *arguments, env=cluster.LOGIN)


def failures(diagnosis):
    return [one for one in diagnosis["findings"] if one["severity"] == "failure"]


def matching(diagnosis, text):
    return [one for one in diagnosis["findings"] if text in one["problem"]]


def find(diagnosis, text):
    found = matching(diagnosis, text)
    assert len({one["problem"] for one in found}) == 1, diagnosis
    return {**found[0], "subjects": [one["subject"] for one in found]}


def node_config(server, enclosure):
    return server.folder / f"data/enclosures/{enclosure}/node.toml"


@pytest.fixture(scope="module")
def embedded(tmp_path_factory):
    """A single-process cluster in a folder whose name would clear a terminal."""
    folder = tmp_path_factory.mktemp("doctor") / "a\x1b[2J\nb"
    folder.mkdir()
    with cluster.start(folder, *SMALL) as server:
        yield server
    cluster.remove(folder)


@pytest.fixture
def processes(tmp_path):
    with cluster.start(tmp_path, "--processes", *SMALL) as server:
        cluster.wait_for(lambda: not failures(of_cluster(server)))
        yield server
    cluster.remove(tmp_path / "data")


@pytest.fixture
def network(tmp_path):
    with hosts.start(tmp_path) as network:
        yield network


def test_tables_show_hosts_and_folders_with_control_characters_escaped(embedded):
    drives = json.loads(embedded.admin("drive", "list", "--json"))
    assert [one["host"] for one in drives] == [HOST] * 3
    for one in drives:
        assert Path(one["folder"]).is_relative_to(embedded.folder)
        assert Path(one["folder"]).is_dir()
    assert len({one["folder"] for one in drives}) == 3

    table = embedded.admin("drive", "list")
    assert len(table.splitlines()) == 4
    assert table.count("a\\u{1b}[2J\\nb") == 3
    for command in (["status"], ["enclosure", "list"]):
        text = embedded.admin(*command)
        assert "\x1b" not in text
        assert [row.split()[1] for row in text.splitlines()[-4:]] == ["HOST"] + [HOST] * 3


def test_shared_hardware_is_a_warning_that_fails_only_a_strict_check(embedded):
    diagnosis = of_cluster(embedded)
    assert not failures(diagnosis)
    assert len(find(diagnosis, "3 drives share device")["subjects"]) == 3
    assert find(diagnosis, "3 enclosures run on one machine")["severity"] == "warning"

    strict = doctor("--strict", "--admin", embedded.url("admin"), env=cluster.LOGIN)
    assert strict.returncode == 1
    assert "fix    give each drive a device of its own" in strict.stdout
    assert "a\\u{1b}[2J\\nb" in strict.stdout
    assert "\x1b" not in strict.stdout


def test_the_cluster_is_checked_only_for_a_user_who_may_read_it(embedded):
    keys = embedded.add_user("visitor")
    env = {"ENFILADE_ACCESS_KEY": keys[0], "ENFILADE_SECRET_KEY": keys[1]}
    diagnosis = diagnose("--admin", embedded.url("admin"), env=env)
    assert diagnosis["enclosures"] == 0
    assert "admin:Read" in find(diagnosis, "could not be checked")["problem"]


def test_a_host_outside_any_cluster_is_checked_on_its_own(tmp_path):
    for name in ("nvme0", "nvme1"):
        (tmp_path / name).mkdir()
    diagnosis = diagnose("--local", "--drives", tmp_path / "nvme*")
    assert diagnosis["examined"] == [f"this host ({HOST})"]
    assert len(find(diagnosis, "2 drives share device")["subjects"]) == 2

    with tempfile.TemporaryDirectory(dir="/dev/shm") as folder:
        diagnosis = diagnose("--local", "--drives", folder, prefix=["prlimit", "--nofile=512"])
    assert find(diagnosis, "a reboot erases it")["severity"] == "failure"
    files = find(diagnosis, "the open file limit is 512")
    assert files["severity"] == "failure"
    assert "LimitNOFILE=16384" in files["advice"]

    typo = doctor("--local", "--drives", tmp_path / "nvne*")
    assert typo.returncode == 1
    assert "matches nothing" in typo.stderr
    (tmp_path / "node.toml").write_text("roles = 3")
    broken = diagnose("--local", "--config", tmp_path / "node.toml")
    assert find(broken, "cannot be loaded")["severity"] == "failure"


def test_a_stopped_node_is_named_and_its_host_tells_why_it_cannot_start(processes):
    path = node_config(processes, 3)
    assert not failures(diagnose("--config", path, env=cluster.LOGIN))
    known = json.loads(processes.admin("drive", "list", "--json"))[2]
    assert known["folder"] == str(path.parent / "drives/0")

    processes.admin("enclosure", "stop", "3")
    found = sorted(failures(of_cluster(processes)), key=lambda one: one["code"])
    [unwritable, silent, exposed] = found
    assert "no redundancy left" in exposed["problem"]
    assert "class STANDARD cannot take writes" in unwritable["problem"]
    assert (silent["code"], silent["subject"]) == ("node_silent", "enclosure 3")
    listed = json.loads(processes.admin("drive", "list", "--json"))[2]
    assert (listed["host"], listed["folder"]) == (HOST, known["folder"])

    address = tomllib.loads(path.read_text())["node"]["listen"]
    (path.parent / "drives/0").rename(path.parent / "unmounted")
    processes.admin("enclosure", "stop", "2")
    with socket.create_server(("127.0.0.1", int(address.split(":")[1]))):
        local = diagnose("--config", path, env=cluster.LOGIN)
    assert len(failures(local)) == 4, local
    find(local, "the cluster could not be checked")
    find(local, f"the data port cannot be bound to {address}")
    find(local, "cannot connect to the metadata port of enclosure 2")
    assert "drives/0" in find(local, "cannot be examined")["subjects"][0]

    # The last node diagnoses the cluster without a quorum.
    def remaining():
        return diagnose("--config", node_config(processes, 1), env=cluster.LOGIN)

    cluster.wait_for(lambda: matching(remaining(), "cannot reach a quorum"))
    assert len(matching(remaining(), "sent no report")) == 2


def test_a_drive_that_vanishes_is_a_failure_and_keeps_its_folder_in_the_table(processes):
    drive = json.loads(processes.admin("drive", "list", "--json"))[1]
    shutil.rmtree(drive["folder"])
    cluster.wait_for(lambda: matching(of_cluster(processes), "does not find the drive"))
    lost = find(of_cluster(processes), "does not find the drive")
    assert lost["subjects"] == [f"drive {drive['id']} (slot 0 of enclosure 2 on {HOST})"]
    assert json.loads(processes.admin("drive", "list", "--json"))[1]["folder"] == drive["folder"]


def test_ports_that_accept_only_tls_pass(tmp_path):
    ca, cert, key = cluster.make_certificate(tmp_path)
    tls = ["--tls-cert", cert, "--tls-key", key, "--tls-required"]
    with cluster.start(tmp_path, "--processes", *SMALL, *tls, ca=ca) as server:
        cluster.wait_for(lambda: len(of_cluster(server, "--ca-cert", ca)["examined"]) == 4)
        cluster.wait_for(lambda: not failures(of_cluster(server, "--ca-cert", ca)))
    cluster.remove(tmp_path / "data")


def test_a_wrong_port_clock_and_limit_are_found_on_another_enclosure(processes, tmp_path):
    processes.admin("enclosure", "stop", "3")
    path = node_config(processes, 3)
    address = tomllib.loads(path.read_text())["node"]["listen"]
    [faketime] = Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1")
    env = cluster.LOGIN | {
        "ENFILADE_NODE_NODE__LISTEN": address.replace("127.0.0.1", "127.0.0.2"),
        "ENFILADE_NODE_NODE__ADVERTISE": address,
        "LD_PRELOAD": str(faketime),
        "FAKETIME": "+330",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
    }
    command = ["prlimit", "--nofile=2000", os.environ["ENFILADE"], "node", "--config", path]
    (tmp_path / "node").mkdir()
    third = f"enclosure 3 ({HOST})"
    with cluster.background(command, tmp_path / "node", lambda _: True, env):
        cluster.wait_for(lambda: third in of_cluster(processes)["examined"])
        diagnosis = of_cluster(processes)
    port = find(diagnosis, f"cannot connect to the data port of enclosure 3 at {address}")
    assert {f"enclosure 1 ({HOST})", f"enclosure 2 ({HOST})"} <= set(port["subjects"])
    assert "`advertise`" in port["advice"]
    clock = find(diagnosis, "the clock is 5 min ahead")
    assert (clock["severity"], clock["subjects"]) == ("failure", [third])
    assert find(diagnosis, "the open file limit is 2000")["subjects"] == [third]


def test_a_port_that_is_blocked_in_one_direction_is_found_from_either_end(network):
    """Needs root, for network namespaces."""
    first, second, third = network.create(), network.join(), network.join()

    def blocked(host):
        findings = json.loads(host.run("enfilade doctor --json || true"))["findings"]
        codes = ("node_silent", "metadata_unavailable", "cluster_unchecked", "port_unreachable")
        return [one for one in findings if one["code"] in codes]

    cluster.wait_for(lambda: not blocked(first))
    assert [row.split()[2:4] for row in first.run("enfilade drive list").splitlines()[1:]] == [
        [host.name, folder] for host in network.hosts for folder in host.drives
    ]
    second.run(f"ip rule add to {third.address} ipproto tcp dport 7002 prohibit")
    for host in (second, third):
        [finding] = blocked(host)
        assert f"data port of enclosure 3 at {third.address}:7002" in finding["problem"]
        assert finding["subject"] == f"enclosure 2 ({second.name})"

    fresh = network.add_host()
    output = fresh.run("enfilade doctor")
    assert "no cluster was checked" in output
    assert f"checked  this host ({fresh.name})" in output
