"""NAS volumes that follow a writer, on its bucket or at a replica, and take its place."""

import errno
import os
import shutil
import subprocess
import time
from contextlib import ExitStack
from datetime import UTC, datetime

import nas
import pytest
from nas import MIB, Volume
from test_discovery import SMALL
from test_nas import BODY, fails_with

import cluster
from cluster import wait_for

CATALOGS_2 = ".enfilade/catalog/0000000002-"


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


class Site:
    """A cluster that can be killed and started again, and a disk for volumes."""

    def __init__(self, stack, folder):
        folder.mkdir()
        self.folder, self.running = folder, ExitStack()
        self.disk = stack.enter_context(nas.disk(folder, "xfs"))
        stack.push(self.running)
        self.start()
        self.s3.create_bucket(Bucket="media")
        self.s3.put_bucket_versioning(Bucket="media", VersioningConfiguration={"Status": "Enabled"})

    def start(self):
        self.server = self.running.enter_context(cluster.start(self.folder, *SMALL))
        self.s3 = self.server.client("s3")

    def volume(self, name):
        return Volume(self.server, self.disk.path / name, self.folder / name, "media")

    def replicate_to(self, other, name, *flags):
        keys = self.folder / "keys"
        keys.write_text("access_key = {}\nsecret_key = {}\n".format(*cluster.ROOT))
        remote = ["s3://media", "--endpoint", other.server.url(), "--credentials-file", keys]
        self.server.admin("remote", "add", name, *remote)
        self.server.admin("replication", "set", "media", "--to", name, *flags)
        self.server.admin("replication", "backfill", "media", "--recheck", "--wait")


def following(volume):
    return volume.run("status")["volume"]["following"]


def sync(writer, follower):
    """Returns the writer's tree once the follower shows it, and the time that it reports."""
    began_ms = following(follower)["catalog_ms"] or 0
    writer.run("sync")
    newest = writer.s3.list_objects_v2(Bucket=writer.bucket, Prefix=".enfilade/catalog/")
    name = newest["Contents"][-1]["Key"].split("/")[2]
    wait_for(lambda: following(follower)["catalog"] == name)
    assert following(follower)["catalog_ms"] > began_ms
    return nas.snapshot(writer.path), following(follower)["catalog_ms"]


def save(path, body):
    path.with_name(".saving").write_bytes(body)
    path.with_name(".saving").rename(path)


def work(site, writer, turn):
    """Saves by rename, ingests, and deletes of both kinds of file."""
    (show := writer.path / f"show{turn}").mkdir(0o750)
    os.chown(show, 1001, 1002)
    for number in range(3):
        save(writer.path / "edit.prproj", b"cut %d of turn %d" % (number, turn))
        (show / f"{number}.exr").write_bytes(BODY[number:])
        writer.run("premigrate")
    cluster.run("setfacl", "-m", "u:77:r", show / "1.exr")
    for name, body in [("moved", BODY), ("deleted", b"x"), ("large", bytes(65 * MIB))]:
        site.s3.put_object(Bucket="media", Key=f"in{turn}/{name}", Body=body)
        wait_for((writer.path / f"in{turn}/{name}").exists)
    (writer.path / f"in{turn}/moved").rename(show / "plate.mov")
    (writer.path / f"in{turn}/deleted").unlink()
    (show / "0.exr").unlink()


@pytest.mark.parametrize("deletes", [(), ("--delete-markers", "--permanent-deletes")])
def test_a_follower_at_a_replica_takes_over_and_the_volume_goes_back(stack, tmp_path, deletes):
    first, second = Site(stack, tmp_path / "a"), Site(stack, tmp_path / "b")
    writer, standby = first.volume("writer"), second.volume("standby")
    writer.set_up()
    standby.set_up("init", "--follow")
    with standby.mounted():
        assert "no catalog" in following(standby)["waiting"]
        with writer.mounted("--keep-deleted", "1s"):
            nas.decorate(writer.path)
            work(first, writer, 0)
            writer.run("sync")
            first.replicate_to(second, "DR", *deletes)
            assert sync(writer, standby)[0] == nas.snapshot(standby.path)
            standby.run("pin", "show0")
            inode = (standby.path / "show0/plate.mov").stat().st_ino
            (writer.path / "show0").rename(writer.path / "kinds/final")
            work(first, writer, 1)
            # The writer forgets deleted files, which a replica without deletes still has.
            wait_for(lambda: writer.run("sync") and not writer.versions("show1/0.exr"))
            expected, at_ms = sync(writer, standby)
            assert nas.snapshot(standby.path) == expected
            assert (standby.path / "kinds/final/plate.mov").stat().st_ino == inode
            first.running.close()
            save(writer.path / "edit.prproj", b"too late")
        assert "in use" in standby.set_up("promote", ok=False)
    report = standby.set_up("promote")
    assert (report["catalog_ms"], report["unfenced"], report["warnings"]) == (at_ms, True, [])
    assert standby.state("kinds/final/plate.mov") == "premigrated"
    with standby.mounted():
        standby.run("sync")
        assert nas.snapshot(standby.path) == expected
        standby.run("check", "", "--deep")
        restored = second.volume("restored")
        assert "is connected" in restored.set_up("restore", ok=False)

        first.start()
        first.server.admin("replication", "remove", "media")
        # The old server does not know of its successor, and writes one more catalog.
        writer.server = first.server
        writer.set_up()
        with writer.mounted():
            writer.run("sync")
        between = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
        first.server.admin("nas", "forget", "media", "--force")
        work(second, standby, 2)
        second.replicate_to(first, "MAIN", "--delete-markers", "--permanent-deletes")
        home = first.volume("home")
        wait_for(
            lambda: first.s3.list_objects_v2(Bucket="media", Prefix=CATALOGS_2)["KeyCount"] > 2
        )
        assert "not detached" in home.set_up("init", ok=False)
        home.set_up("init", "--read-only")
        with home.mounted():
            expected, _ = sync(standby, home)
    [conflict] = home.set_up("promote")["stranded"]
    first.server.admin("replication", "set", "media", "--to", "DR", "--delete-markers")
    second.server.admin("replication", "remove", "media")
    second.server.admin("nas", "forget", "media", "--force")
    first.server.admin("replication", "backfill", "media", "--recheck", "--wait")
    again = second.volume("again")
    again.set_up("init", "--follow")
    with home.mounted(), again.mounted():
        found, _ = sync(home, again)
        assert nas.snapshot(again.path) == found
        assert (home.path / conflict).read_bytes() == b"too late"
        assert found | {".": None, conflict: None} == expected | {".": None, conflict: None}
        home.run("check", "", "--deep")
        home.run("recover", "edit.prproj", "--at", between, "--to", home.path / "then")
        assert (home.path / "then").read_bytes() == b"cut 2 of turn 1"
        again.stop()
        assert again.set_up("promote")["unfenced"]


def reads(path):
    """Whether another user can read a file."""
    command = ["cat", path.name]
    folder = os.open(path.parent, os.O_PATH)
    where = {"cwd": f"/proc/self/fd/{folder}", "pass_fds": [folder]}
    done = subprocess.run(command, user=1002, capture_output=True, check=False, **where)
    os.close(folder)
    return done.returncode == 0


def test_a_read_only_volume_has_the_writers_rights_and_its_promotion_fences(server, tmp_path):
    with nas.disk(tmp_path, "ext4") as disk:
        writer = Volume(server, disk.path / "writer", tmp_path / "writer")
        reader = Volume(server, disk.path / "reader", tmp_path / "reader", writer.bucket)
        writer.s3.create_bucket(Bucket=writer.bucket)
        writer.s3.put_object(Bucket=writer.bucket, Key="pay.txt", Body=b"pay")
        reader.set_up("init", "--read-only")
        assert "no volume" in reader.set_up("promote", ok=False)
        with reader.mounted():
            assert reads(reader.path / "pay.txt")
            writer.set_up()
            writer.start()
            wait_for(lambda: "following" in reader.run("status")["volume"])
            (writer.path / "pay.txt").chmod(0o600)
            (writer.path / "old").mkdir()
            (writer.path / "old/take.mov").write_bytes(BODY)
            sync(writer, reader)
            assert not reads(reader.path / "pay.txt")
            assert "old/take.mov" in reader.run("find", "")
            fails_with(errno.EROFS, (reader.path / "pay.txt").unlink)
            with (reader.path / "old/take.mov").open("rb") as file:
                shutil.rmtree(writer.path / "old")
                expected, _ = sync(writer, reader)
                time.sleep(1)
                assert (file.read(), nas.snapshot(reader.path)) == (BODY, expected)
            wait_for(lambda: "shows the state" in server.admin("nas", "list", writer.bucket))
            reader.stop()
        writer.kill()
        with writer.mounted():
            assert "is connected" in reader.set_up("promote", ok=False)
            assert reader.set_up("promote", "--force")["unfenced"] is False
            wait_for(lambda: writer.run("status")["volume"]["fenced"])
        with reader.mounted():
            assert nas.snapshot(reader.path) == expected
            (reader.path / "new").write_bytes(BODY)
            reader.run("migrate")
        assert len(server.admin("nas", "list", writer.bucket).splitlines()) == 2
