"""Servicing a running node whose drives are loop devices: hangs, replacements and the history."""

import json
import os
import subprocess
import time
from contextlib import ExitStack, contextmanager

import pytest
from capabilities import require
from test_drives import new_host

from cluster import background, wait_for

ENFILADE = os.environ.get("ENFILADE")
NODE = ("node", "--config", "/etc/enfilade/node.toml")
# These run in the host's network namespace.
CLIENT = """
import boto3, os, sys
s3 = boto3.client(
    "s3", endpoint_url="http://127.0.0.1:9000", region_name="us-east-1",
    aws_access_key_id=os.environ["ENFILADE_ROOT_USER"],
    aws_secret_access_key=os.environ["ENFILADE_ROOT_PASSWORD"],
)
"""
LOAD = f"""{CLIENT}
from concurrent.futures import ThreadPoolExecutor
s3.create_bucket(Bucket="load")
while True:
    with ThreadPoolExecutor(8) as pool:
        pool.map(lambda key: s3.put_object(Bucket="load", Key=str(key), Body=b"x"), range(500))
"""
S3 = f"""{CLIENT}
action, key = sys.argv[1:]
body = key.encode() * 50_000
if action == "put":
    if not s3.list_buckets()["Buckets"]:
        s3.create_bucket(Bucket="media")
    s3.put_object(Bucket="media", Key=key, Body=body)
assert s3.get_object(Bucket="media", Key=key)["Body"].read() == body
"""


class Enclosure:
    def __init__(self, host):
        self.host, self.runs = host, 0

    @contextmanager
    def serve(self, command):
        self.runs += 1
        folder = self.host.folder / f"run{self.runs}"
        folder.mkdir()
        with background(command, folder, lambda _: True, {}) as process:
            yield process

    @contextmanager
    def node(self, command=None):
        with self.serve(command or self.line(*NODE)) as process:
            wait_for(lambda: process.poll() is not None or self.is_serving())
            assert process.poll() is None
            yield process

    def create(self, drives):
        devices = [self.host.device() for _ in range(drives)]
        return self.node(self.host.command(*devices, "--format", "--profile", "2+1"))

    def line(self, *words):
        return [*self.host.enter, ENFILADE, *words]

    def attempt(self, *words):
        return subprocess.run(self.line(*words), capture_output=True, text=True, check=False)

    def json(self, *words):
        return json.loads(self.host.run(ENFILADE, *words, "--json"))

    def is_serving(self):
        done = self.attempt("status", "--json")
        return done.returncode == 0 and any(
            one["writable"] for one in json.loads(done.stdout)["classes"]
        )

    def states(self):
        return {drive["folder"]: drive["state"] for drive in self.json("drive", "list")}

    def s3(self, action, key):
        self.host.run("python3", "-c", S3, action, key)

    def kill_drive(self, drive):
        self.host.run("xfs_io", "-x", "-c", "shutdown", drive["folder"])
        wait_for(lambda: self.states()[drive["folder"]] in ("failing", "gone"))


@pytest.fixture
def enclosure(tmp_path, monkeypatch):
    require("loop")
    monkeypatch.setenv("ENFILADE_ROOT_USER", "tester")
    monkeypatch.setenv("ENFILADE_ROOT_PASSWORD", "a-password-of-tests")
    with new_host(tmp_path) as host:
        yield Enclosure(host)


def test_a_node_that_is_killed_during_a_hang_starts_again_without_the_drive(enclosure):
    with ExitStack() as stack:
        node = stack.enter_context(enclosure.create(5))
        enclosure.s3("put", "before")
        wait_for(lambda: all(drive["hardware"] for drive in enclosure.json("drive", "list")))
        hung = enclosure.json("drive", "list")[0]["folder"]
        enclosure.host.run("fsfreeze", "--freeze", hung)
        with ExitStack() as frozen:
            frozen.callback(enclosure.host.run, "fsfreeze", "--unfreeze", hung)
            assert "does not respond" in enclosure.attempt("doctor").stdout
            enclosure.s3("put", "during")
            wait_for(lambda: enclosure.states()[hung] == "failing")
            node.kill()
            wait_for(lambda: enclosure.attempt("status").returncode != 0)
            # The hung thread keeps the process from ending.
            assert node.poll() is None
            stack.enter_context(enclosure.node())
            wait_for(lambda: list(enclosure.states().values()).count("healthy") == 4)
            enclosure.s3("get", "before")
            enclosure.s3("put", "after")
        wait_for(lambda: set(enclosure.states().values()) == {"healthy"})
        assert "after a crash" in enclosure.attempt("events").stdout


def test_a_hung_metadata_device_does_not_stall_the_drives_of_its_node(enclosure):
    host, meta = enclosure.host, "/mnt/data/enclosures/3/meta"
    up = ("up", "--data=/mnt/data", "--processes", "--enclosures=3", "--drives=1", "--profile=2+1")
    with enclosure.serve(enclosure.line(*up)) as process:
        wait_for(lambda: enclosure.attempt("status", "--check", "--data=/mnt/data").returncode == 0)
        process.terminate()
        process.wait()
    device = host.device(2 << 30)
    host.run("mkfs.xfs", "-q", device)
    move = 'mv "$1" /mnt/meta; mkdir "$1"; mount "$2" "$1"; cp -a /mnt/meta/. "$1"'
    host.run("sh", "-ec", move, "-", meta, device)
    with enclosure.serve(enclosure.line(*up)):
        wait_for(lambda: enclosure.attempt("status", "--check", "--data=/mnt/data").returncode == 0)
        node = enclosure.json("enclosure", "list", "--data=/mnt/data")[2]["admin"]
        with enclosure.serve([*host.enter, "python3", "-c", LOAD]) as load:
            for _ in range(4):
                time.sleep(2)
                host.run("fsfreeze", "--freeze", meta)
                try:
                    time.sleep(3)
                    host.run("curl", "-fsS", "--max-time", "20", f"http://{node}/health/live")
                finally:
                    host.run("fsfreeze", "--unfreeze", meta)
            assert load.poll() is None


def test_drives_are_added_and_replaced_by_device_and_stay_after_a_restart(enclosure):
    host = enclosure.host
    with enclosure.create(3):
        enclosure.s3("put", "secret-name")
        before, device = host.fstab.read_text(), host.device()
        assert "--format" in enclosure.attempt("drive", "add", device).stderr
        host.path("/mnt/bare").mkdir()
        assert "not a mount point" in enclosure.attempt("drive", "add", "/mnt/bare").stderr
        assert host.fstab.read_text() == before
        added = enclosure.json("drive", "add", device, "--format")
        old = enclosure.json("drive", "list")[0]
        enclosure.kill_drive(old)
        replace = ("drive", "replace", old["id"], "--format")
        assert "which is in service" in enclosure.attempt(*replace, device).stderr
        assert enclosure.states()[old["folder"]] != "replaced"
        spare = host.device()
        new = enclosure.json(*replace, spare)
        assert enclosure.json(*replace, spare) == new
        assert "/" not in enclosure.states()
        assert "has taken its place" in enclosure.attempt(*replace, host.device()).stderr
        mounted = [line for line in host.fstab.read_text().splitlines() if line.startswith("UUID")]
        assert len(mounted) == 4 and old["folder"] not in "".join(mounted)
    with enclosure.node():
        wait_for(lambda: enclosure.attempt("status", "--check").returncode == 0)
        drives = {drive["id"]: drive for drive in enclosure.json("drive", "list")}
        assert drives[added["drive"]]["state"] == drives[new["drive"]]["state"] == "healthy"
        assert drives[old["id"]]["hardware"]["device"] == old["hardware"]["device"]
        enclosure.s3("get", "secret-name")
        assert f"{old['description']} is replaced" in enclosure.attempt("events").stdout
        enclosure.json("partition", "split", "1", "--at", "media/secret-name")
        wait_for(lambda: "secret-name" in enclosure.attempt("status", "--json").stdout)
        assert enclosure.json("support-bundle", "/mnt/bundle")["missing"] == []
        bundle = host.path("/mnt/bundle").read_text()
        token = host.path("/etc/enfilade/token").read_text().split()[-1]
        assert old["id"] in bundle
        assert not any(text in bundle for text in ("secret-name", "a-password", token[-20:]))
        assert enclosure.attempt("support-bundle", "/mnt/bundle").returncode == 1


def test_a_replaced_drive_comes_back_in_another_folder_without_a_restart(enclosure):
    host = enclosure.host
    with enclosure.create(4):
        wait_for(lambda: all(drive["hardware"] for drive in enclosure.json("drive", "list")))
        old = enclosure.json("drive", "list")[0]
        enclosure.kill_drive(old)
        enclosure.json("drive", "replace", old["id"], host.device(), "--format")
        host.path("/mnt/old").mkdir()
        host.run("mount", old["hardware"]["device"], "/mnt/old")
        assert enclosure.json("drive", "add", "/mnt/old")["drive"] == old["id"]
        wait_for(lambda: enclosure.states().get("/mnt/old") == "healthy")


def test_the_drive_service_mounts_a_dead_file_system_again(enclosure):
    with enclosure.create(4), enclosure.serve(enclosure.line("drive", "watch")):
        enclosure.s3("put", "kept")
        wait_for(lambda: all(drive["hardware"] for drive in enclosure.json("drive", "list")))
        drive = enclosure.json("drive", "list")[0]
        # Without udev, /dev has no links by UUID.
        uuid, fstab = os.path.basename(drive["folder"]), enclosure.host.fstab
        fstab.write_text(fstab.read_text().replace(f"UUID={uuid}", drive["hardware"]["device"]))
        enclosure.host.run("xfs_io", "-x", "-c", "shutdown", drive["folder"])

        def is_back():
            now = enclosure.json("drive", "list")[0]
            return now["state"] == "healthy" and now["generation"] > drive["generation"]

        wait_for(is_back)
        enclosure.s3("get", "kept")
        assert "bay is unknown" in enclosure.attempt("drive", "locate", drive["id"]).stderr


def test_a_removed_drive_is_released_and_one_in_service_is_not(enclosure):
    host = enclosure.host
    config = host.path("/etc/enfilade/node.toml")
    with enclosure.create(5):
        enclosure.s3("put", "kept")
        wait_for(lambda: all(drive["hardware"] for drive in enclosure.json("drive", "list")))
        drive = enclosure.json("drive", "list")[0]
        before = (host.fstab.read_text(), config.read_text())
        assert "stop the node" in enclosure.attempt("drive", "release", drive["id"]).stderr
        assert "not exactly one" in enclosure.attempt("drive", "release", "/mnt").stderr
        assert (host.fstab.read_text(), config.read_text()) == before
        enclosure.json("drive", "drain", drive["id"])
        wait_for(lambda: enclosure.attempt("drive", "remove", drive["id"]).returncode == 0)
        wait_for(lambda: enclosure.attempt("drive", "release", drive["folder"]).returncode == 0)
        assert drive["folder"] not in host.run("findmnt", "--fstab") + host.run("findmnt", "--list")
        assert drive["id"] not in config.read_text()
    with enclosure.node():
        wait_for(lambda: enclosure.attempt("status", "--check").returncode == 0)
        assert len(enclosure.json("drive", "list")) == 4
        enclosure.s3("get", "kept")


def test_the_old_host_releases_a_drive_that_has_moved(enclosure):
    host = enclosure.host
    config, second = host.path("/etc/enfilade/node.toml"), ("--config", "/mnt/two/node.toml")
    flags = "--address 127.0.0.1 --s3-port 0 --admin-port 9101 --meta-port 7101 --data-port 7102"
    flags += " --state /mnt/state --allow-folders --drives /mnt/own"
    for folder in ("/mnt/own", "/mnt/moved"):
        host.path(folder).mkdir()
    with enclosure.create(4), enclosure.serve(enclosure.line("drive", "watch")):
        enclosure.s3("put", "kept")
        wait_for(lambda: all(drive["hardware"] for drive in enclosure.json("drive", "list")))
        drive, pulled = enclosure.json("drive", "list")[:2]
        token = enclosure.json("cluster", "token", "join")["token"]
        with enclosure.serve(enclosure.line("join", token, *second, *flags.split())):
            wait_for(lambda: len(enclosure.json("drive", "list")) == 5)
            for one in (pulled, drive):
                enclosure.kill_drive(one)
                wait_for(lambda one=one: one["folder"] not in host.run("findmnt", "--list"))
            # Until the node lets go, the kernel hands out the dead file system again.
            device = drive["hardware"]["device"]
            wait_for(lambda: not os.path.exists(f"/sys/fs/xfs/{os.path.basename(device)}"))
            host.run("mount", device, "/mnt/moved")
            assert enclosure.json("drive", "add", "/mnt/moved", *second)["drive"] == drive["id"]
            wait_for(lambda: drive["id"] not in config.read_text())
            mounts = host.run("findmnt", "--fstab")
            assert drive["folder"] not in mounts
            assert pulled["folder"] in mounts and pulled["id"] in config.read_text()


def test_a_join_token_is_listed_used_up_and_revoked(enclosure):
    def join(token, number):
        flags = f"--address 127.0.0.1 --s3-port 0 --admin-port 910{number} --meta-port 710{number}"
        flags += f" --data-port 720{number} --state /mnt/state{number} --allow-folders"
        flags += f" --config /mnt/config{number}/node.toml --drives /mnt/drive{number}"
        enclosure.host.path(f"/mnt/drive{number}").mkdir(exist_ok=True)
        return ("join", token["token"], *flags.split())

    with enclosure.create(3):
        # The token that `cluster create` prints.
        wait_for(lambda: enclosure.json("cluster", "token", "list"))
        (first,) = enclosure.json("cluster", "token", "list")
        enclosure.json("cluster", "token", "revoke", first["id"])
        once, other = (enclosure.json("cluster", "token", "join", "--uses", n) for n in "12")
        # A command that fails a check can be repeated.
        assert "does not exist" in enclosure.attempt(*join(once, 1), "--after", "9").stderr
        with enclosure.serve(enclosure.line(*join(once, 1))):
            wait_for(lambda: len(enclosure.json("enclosure", "list")) == 2)
            assert "is used up" in enclosure.attempt(*join(once, 2)).stderr
            listed = enclosure.json("cluster", "token", "list")
            uses = {one["id"]: one["used_by"] for one in listed}
            assert uses == {once["id"]: ["127.0.0.1"], other["id"]: []}
            enclosure.json("cluster", "token", "revoke", other["id"])
            assert "was revoked" in enclosure.attempt(*join(other, 2)).stderr
