"""NAS volumes: earlier states, files in use, takeovers, and a cluster that is partly down."""

# ruff: noqa: F811
import errno
import json
import os
import shutil
import stat
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import nas
import pytest
from nas import MIB, Volume
from test_discovery import SMALL, gateway
from test_nas import BODY, disk, fails_with, volume  # noqa: F401

import cluster
from cluster import wait_for


def now():
    return datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


def health(volume):
    return volume.run("status")["volume"]


def test_a_deleted_tree_returns_with_all_its_attributes(volume):
    with volume.mounted():
        show = volume.path / "show"
        show.mkdir(0o750)
        nas.decorate(show)
        volume.run("pin", "show")
        volume.run("sync")
        expected = nas.snapshot(show)
        at = volume.run("history", "show")["states"][-1]["time_ms"]
        at = f"{datetime.fromtimestamp(at // 1000, UTC):%Y-%m-%dT%H:%M:%S}.{at % 1000:03}Z"
        assert "--to" in volume.run("recover", "show", "--at", at, ok=False)
        shutil.rmtree(show)
        volume.run("sync")
        states = volume.run("history", "show/kinds/plain")["states"]
        assert [state["kind"] for state in states[-2:]] == ["file", "absent"]
        assert "did not exist" in volume.run("recover", "show", "--at", "0s", ok=False)
        assert "UTC" in volume.run("recover", "show", "--at", "yesterday", ok=False)
        volume.run("recover", "show", "--at", at)
        assert volume.state("show/kinds/plain") == "migrated"
        assert "pinned" not in volume.run("status")["files"]
        assert nas.snapshot(show) == expected


def test_20000_files_return_beside_a_writer_and_outlive_their_copy(server, tmp_path):
    def describe(root):
        return {
            str(path.relative_to(root)): (meta.st_mode, meta.st_uid, meta.st_mtime_ns, body)
            for path in root.rglob("*")
            for meta, body in [(path.stat(), path.is_file() and path.read_bytes())]
        }

    def write(done):
        count = 0
        while not done.wait(0.01):
            count += 1
            (volume.path / "log").write_text(str(count))
        return count

    with nas.disk(tmp_path, "xfs", 1024) as image:
        volume = Volume(server, image.path / "volume", tmp_path / "mount")
        volume.set_up()
        show, other = volume.path / "show", volume.path / "other"
        with volume.mounted("--idle=1s"):
            for number in range(20_000):
                (folder := show / str(number // 200)).mkdir(parents=True, exist_ok=True)
                (folder / str(number)).write_text(f"frame {number}")
            os.chown(show / "7", 12, 34)
            wait_for(lambda: health(volume)["pending_files"] == 0)
            volume.run("sync")
            expected, at = describe(show), now()
            show.rename(other)
            for number in range(0, 20_000, 10):
                (other / f"{number // 200}/{number}").write_text("overwritten")
            volume.run("sync")
            shutil.rmtree(other)
            for _ in range(10):
                volume.run("sync")
            with ThreadPoolExecutor(1) as pool:
                writes = pool.submit(write, done := threading.Event())
                try:
                    recovered = volume.run("recover", "show", "--at", at)
                finally:
                    done.set()
            assert recovered["files"]["recovered"]["files"] == 20_000
            assert (volume.path / "log").read_text() == str(writes.result())
            assert describe(show) == expected
            volume.run("recover", "show", "--at", at, "--to", other)
            shutil.rmtree(other)
        with volume.mounted("--keep-deleted=1s", "--catalog-interval=1s", "--idle=1s"):
            # The overwrites expire in the same pass as the deleted copy would.
            wait_for(lambda: not volume.versions("other/"))
            volume.run("premigrate")
            checked = volume.run("check", "", "--deep")["files"]
            assert checked["verified"]["files"] == 20_001


@pytest.mark.parametrize("disk", ["xfs", "ext4"], indirect=True)
def test_a_file_in_use_is_uploaded_after_the_delay_or_stays_unprotected(volume, disk):
    def is_saved():
        (volume.path / "new").write_bytes(os.urandom(100))
        (volume.path / "new").rename(volume.path / "saved")
        return len(volume.versions("saved")) > 2

    with volume.mounted("--idle=1h", "--max-delay=2s"), (volume.path / "log").open("wb", 0) as log:
        log.write(BODY)
        wait_for(is_saved)
        if disk.kind == "xfs":
            wait_for(lambda: volume.versions("log"))
            assert volume.s3.get_object(Bucket=volume.bucket, Key="log")["Body"].read() == BODY
        else:
            wait_for(lambda: health(volume)["data_age_seconds"] > 5)
            assert not volume.versions("log")
        assert "is open" in volume.run("migrate", "log", ok=False)


def test_only_a_takeover_fences_and_only_a_connected_server_needs_consent(server, volume):
    def beside(name):
        mount = volume.path.with_name(name)
        return Volume(server, volume.backing.with_name(name), mount, volume.bucket)

    first, second = beside("first"), beside("second")
    with volume.mounted():
        (volume.path / "late").mkdir()
        volume.stop()
    first.set_up("restore")
    assert (first.backing / "late").is_dir(), "a clean stop writes a catalog"
    with first.mounted(), (first.path / "local").open("wb", 0) as local:
        local.write(b"local")
        assert "nas recover" in second.set_up("restore", ok=False)
        user = json.loads(nas.enfilade(server, "nas", "list", volume.bucket, "--json"))[0]["user"]
        server.admin("user", "remove", user)
        wait_for(lambda: health(first)["fault"])
        time.sleep(5)
        (first.path / "accepted").mkdir()
        second.set_up("restore", "--force")
        wait_for(lambda: health(first)["fenced"])
        fails_with(errno.EROFS, (first.path / "refused").mkdir)
        fails_with(errno.EROFS, (first.path / "local").unlink)
        fails_with(errno.EROFS, lambda: os.fsync(local.fileno()))
        assert (first.path / "local").read_bytes() == b"local"
    third = beside("third")
    server.admin("nas", "forget", volume.bucket, "--force")
    assert third.set_up()["epoch"] == 4


def test_a_recall_blocks_no_folder_and_only_a_write_causes_one(server, volume):
    def patch(path):
        with path.open("r+b", 0) as file:
            file.write(b"x")

    with volume.mounted(), ThreadPoolExecutor(2) as pool:
        for name in ("read", "emptied", "patched"):
            (volume.path / name).write_bytes(BODY)
        os.chown(volume.path / "emptied", 1001, 1001)
        os.chmod(volume.path / "emptied", 0o4755)
        volume.run("migrate")
        with (volume.path / "read").open("r+b", 0) as file:
            assert file.read(10) == BODY[:10]
        cluster.run("touch", volume.path / "read")
        assert volume.state("read") == "migrated"
        subprocess.run(["sh", "-c", ": > emptied"], cwd=volume.path, user=1001, check=True)
        meta = (volume.path / "emptied").stat()
        assert (meta.st_size, stat.S_IMODE(meta.st_mode)) == (0, 0o755)
        server.admin("qos", "set", "--bucket", volume.bucket, "--bandwidth", "128KiB")
        time.sleep(3)
        writer = pool.submit(patch, volume.path / "patched")
        wait_for(lambda: (volume.backing / "patched").stat().st_blocks > 100)
        cluster.run("mv", volume.path / "patched", volume.path / "moved")
        assert volume.state("moved") == "migrated", "the move has waited for the recall"
        writer.result(cluster.TIMEOUT)
        assert (volume.path / "moved").read_bytes() == b"x" + BODY[1:]


def test_fio_verifies_stubs_while_each_enclosure_restarts(disk, tmp_path):
    with cluster.start(tmp_path, "--processes") as server:
        volume = Volume(server, disk.path / "volume", tmp_path / "mount")
        volume.set_up()
        job = ["fio", "--name=frames", f"--directory={volume.path}", "--numjobs=2", "--size=16M"]
        job += ["--bs=256k", "--rw=randwrite", "--verify=crc32c", "--verify_state_save=0"]
        done = threading.Event()

        def verify():
            rounds = 0
            while not done.is_set():
                rounds += 1
                cluster.run(*job, "--rw=randread", "--verify_fatal=1", "--readonly")
            return rounds

        # A scanner's reads recall nothing.
        with volume.mounted("--scanner-uid=0"), ThreadPoolExecutor(1) as pool:
            cluster.run(*job)
            volume.run("migrate")
            rounds = pool.submit(verify)
            try:
                enclosures = json.loads(server.admin("enclosure", "list", "--json"))
                for number in (str(one["id"]) for one in enclosures):
                    server.admin("enclosure", "stop", number, "--kill")
                    (volume.path / f"during-{number}").write_bytes(bytes(MIB))
                    volume.run("premigrate", f"during-{number}")
                    time.sleep(3)
                    server.admin("enclosure", "start", number)
            finally:
                done.set()
            assert rounds.result() > 1 and len(enclosures) > 2
            assert volume.run("status")["files"]["migrated"]["files"] == 2
    cluster.remove(tmp_path / "data")


@pytest.mark.parametrize("is_named", [False, True])
def test_a_volume_finds_other_gateways_unless_one_was_named(disk, tmp_path, is_named):
    with (
        cluster.start(tmp_path, *SMALL, "--processes") as server,
        gateway(server, tmp_path / "gateway") as (first, admin, s3),
    ):
        volume = Volume(server, disk.path / "volume", tmp_path / "mount")
        volume.set_up("init", f"--admin=http://{admin}", *[f"--s3=http://{s3}"] * is_named)
        learnt = volume.backing / ".enfilade/addresses.json"
        with volume.mounted():
            (volume.path / "stub").write_bytes(BODY)
            volume.run("migrate")
            wait_for(lambda: learnt.exists() and server.address in learnt.read_text())
        first.kill()
        # The addresses outlast the mount.
        with volume.mounted("--deadline=2s"):
            if is_named:
                fails_with(errno.EIO, (volume.path / "stub").read_bytes)
            else:
                assert (volume.path / "stub").read_bytes() == BODY
                (volume.path / "new").write_bytes(BODY)
                volume.run("migrate")
    cluster.remove(tmp_path / "data")


def test_a_pin_that_cannot_fit_changes_nothing(server, tmp_path):
    with nas.disk(tmp_path, "ext4", 32) as image:
        volume = Volume(server, image.path / "volume", tmp_path / "mount")
        volume.set_up()
        for number in range(12):
            volume.s3.put_object(Bucket=volume.bucket, Key=f"{number // 6}/{number}", Body=BODY)
        with volume.mounted():
            volume.run("pin", "0")
            assert "--high" in volume.run("pin", "1", ok=False)
            assert set(volume.run("status", "1")["files"]) == {"migrated"}
