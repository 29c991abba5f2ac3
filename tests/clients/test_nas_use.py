"""NAS volumes in use: the working set, cold media, and the record of who did what."""

# ruff: noqa: F811
import errno
import json
import os
import random
import re
import socket
import subprocess
import tempfile
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import nas
import pytest
from nas import MIB, Volume
from test_discovery import get
from test_nas import BODY, disk, fails_with, volume  # noqa: F401

import cluster
from cluster import wait_for

ANN, BOB = 1001, 1002


def run_as(user, volume, script):
    """Runs a script in the mount, where `$E` is enfilade."""
    with open(os.environ["ENFILADE"], "rb") as program:
        return subprocess.run(
            ["sh", "-c", script],
            cwd=volume.path,
            env={"E": f"/proc/self/fd/{program.fileno()}", "PATH": os.environ["PATH"]},
            pass_fds=[program.fileno()],
            user=user,
            group=user,
            extra_groups=[],
            capture_output=True,
            text=True,
            check=False,
        )


def free_address():
    with socket.create_server(("127.0.0.1", 0)) as free:
        return f"127.0.0.1:{free.getsockname()[1]}"


def metric(address, name):
    with urllib.request.urlopen(f"http://{address}/metrics") as page:
        return float(re.findall(rf"^{name}.* (\S+)$", page.read().decode(), re.MULTILINE)[0])


def test_repeated_use_displaces_colder_files_and_a_scan_changes_nothing(server, tmp_path):
    def stubs():
        return [name for name in names if volume.state(name) == "migrated"]

    body = random.Random(4).randbytes(10 * MIB)
    with nas.disk(tmp_path, "ext4", 96) as disk:
        volume = Volume(server, disk.path / "volume", tmp_path / "mount")
        volume.set_up()
        names = ["hot", "other", *"abcdef"]
        with volume.mounted("--high", "90", "--scanner-uid", str(BOB)):
            for name in names:
                (volume.path / name).write_bytes(body)
                volume.run("migrate" if len(name) > 1 else "premigrate", name)
            for name in reversed(names):
                assert (volume.path / name).read_bytes() == body
            assert (
                run_as(BOB, volume, "cat * *>/dev/null; sleep 2; cat *>/dev/null").returncode == 0
            )
            assert stubs() == ["hot", "other"]
        with volume.mounted("--high", "90"):
            assert (volume.path / "hot").read_bytes() == body
            wait_for(lambda: volume.state("hot") == "premigrated")
            assert stubs() == ["other", "a"]


def test_only_clients_change_the_ctime_and_a_copy_is_not_unused(volume):
    file = volume.path / "a"

    def ctime():
        """Beyond the kernel's cache."""
        return int(cluster.run("stat", "--cached=never", "-c", "%.9Z", file).replace(".", ""))

    def write():
        with file.open("r+b") as opened:
            opened.write(os.urandom(9))

    changes = [
        write,
        partial(file.chmod, 0o640),
        partial(os.utime, file, (1, 1)),
        partial(os.setxattr, file, "user.a", b"1"),
        partial(os.link, file, volume.path / "b"),
        (volume.path / "b").unlink,
        lambda: file.rename(volume.path / "c").rename(file),
        partial(os.truncate, file, MIB),
    ]
    with volume.mounted():
        file.write_bytes(BODY)
        for change in changes:
            before = ctime()
            for verb in ("premigrate", "migrate", "pin", "unpin"):
                volume.run(verb, "a")
                file.open("r+b").close()
            volume.run("migrate")
            assert ctime() == before
            change()
            assert ctime() > before, change
    with volume.mounted("--idle", "1s", "--migrate-after", "20s"):
        (volume.path / "copy").write_bytes(BODY)
        os.utime(volume.path / "copy", (1e9, 1e9))
        time.sleep(12)
        assert volume.state("copy") == "premigrated"
        wait_for(lambda: volume.state("copy") == "migrated")


@pytest.fixture
def open_folder():
    """A folder that every user can reach by its path."""
    with tempfile.TemporaryDirectory() as folder:
        os.chmod(folder, 0o755)
        yield Path(folder)


def test_an_owner_recalls_and_pins_without_root(server, disk, open_folder):
    volume = Volume(server, disk.path / "volume", open_folder / "mount")
    volume.set_up()
    with volume.mounted():
        volume.path.chmod(0o777)
        script = "mkdir shot; for n in 1 2; do yes | head -c 99999 >shot/$n; done; chmod 444 shot/2"
        assert run_as(ANN, volume, script).returncode == 0
        volume.run("migrate")
        for user, command, error in [
            (BOB, "recall shot", "another user"),
            (ANN, "pin shot", "--for"),
            (ANN, "pin shot --for 91d", "90 days"),
            (ANN, "migrate shot", "needs root"),
        ]:
            assert error in run_as(user, volume, f"$E nas {command}").stderr
        assert volume.state("shot/1") == "migrated"
        done = run_as(ANN, volume, "$E nas pin shot --for 1h --json")
        assert json.loads(done.stdout)["files"]["premigrated"]["files"] == 2, done.stderr
        assert volume.run("migrate")["files"]["pinned"]["files"] == 2
        assert run_as(ANN, volume, "$E nas unpin shot/1").returncode == 0
        os.setxattr(volume.path / "shot/2", "user.enfilade.pin", b"3s")
        assert os.getxattr(volume.path / "shot/2", "user.enfilade.pin").endswith(b"Z")
        wait_for(lambda: "pinned" not in volume.run("migrate")["files"])
        fails_with(errno.EISDIR, lambda: os.setxattr(volume.path, "user.enfilade.recall", b""))
        assert os.listxattr(volume.path / "shot/2") == []
        os.setxattr(volume.path / "shot/1", "user.enfilade.recall", b"")
        wait_for(lambda: os.getxattr(volume.path / "shot/1", "user.enfilade.state")[:3] == b"pre")

        os.link(volume.path / "shot/2", volume.path / "link")
        (volume.path / "own").write_bytes(BODY)
        owners = volume.run("status", "", "--by-owner")["owners"]
        assert (owners["0"]["name"], owners["0"]["total"]["bytes"]) == ("root", len(BODY))
        each = {"files": 1, "bytes": 99999}
        assert owners[str(ANN)]["files"] == {"premigrated": each, "migrated": each}


@pytest.mark.parametrize(
    ("step", "size", "is_ahead"), [(1, -1, True), (2, -1, False), (1, 9, False)]
)
def test_only_whole_frames_in_order_are_fetched_ahead(volume, step, size, is_ahead):
    frames = [random.Random(number).randbytes(2 * MIB) for number in range(20)]
    with volume.mounted("--deadline", "1s"):
        for number, body in enumerate(frames):
            (volume.path / f"beauty.{995 + number:04}.exr").write_bytes(body)
        volume.run("migrate")
        for number in range(0, 5 * step, step):
            with (volume.path / f"beauty.{995 + number:04}.exr").open("rb") as file:
                assert file.read(size) == frames[number][: None if size < 0 else size]
        time.sleep(2)
        # Only what is in memory can still be read.
        [one] = json.loads(volume.server.admin("nas", "list", volume.bucket, "--json"))
        volume.server.admin("user", "remove", one["user"])
        volume.server.refresh()
        following = volume.path / f"beauty.{995 + 5 * step:04}.exr"
        if is_ahead:
            assert following.read_bytes() == frames[5 * step]
        else:
            fails_with(errno.EIO, following.read_bytes)
        assert list(volume.run("status")["files"]) == ["migrated"]


def test_a_frame_that_was_fetched_ahead_can_migrate_at_once(volume):
    with volume.mounted():
        for number in range(8):
            (volume.path / f"{number}.exr").write_bytes(BODY)
        volume.run("migrate")
        assert all((volume.path / f"{number}.exr").read_bytes() == BODY for number in range(4))
        (volume.path / "6.exr").write_bytes(BODY[1:])
        assert list(volume.run("migrate")["files"]) == ["migrated"]
        volume.run("premigrate", "6.exr", "--again")
        assert (volume.state("6.exr"), len(volume.versions("6.exr"))) == ("premigrated", 3)


def test_a_reader_shares_a_running_recall(server, volume):
    address, body = free_address(), random.Random(5).randbytes(12 * MIB)
    with volume.mounted("--metrics", address), ThreadPoolExecutor() as pool:
        (volume.path / "a").write_bytes(body)
        volume.run("migrate")
        server.admin("qos", "set", "--bucket", volume.bucket, "--bandwidth", "1MiB")
        time.sleep(3)
        recall = pool.submit(volume.run, "recall")
        wait_for(lambda: (volume.backing / "a").stat().st_blocks > 1000)
        assert volume.state("a") == "migrated"
        assert (volume.path / "a").read_bytes() == body
        recall.result()
        assert metric(address, 'enfilade_nas_bytes_total.*"stream"') == 0


def test_the_log_has_each_access_and_the_cluster_has_the_state(server, volume, tmp_path):
    log, address = tmp_path / "access.log", free_address()
    inside = ["nas", "mount", volume.backing, volume.path, "--audit-log", volume.path / "log"]
    assert "outside" in nas.enfilade(server, *inside, ok=False)
    with volume.mounted("--audit-log", log, "--metrics", address):
        volume.path.chmod(0o777)
        script = """mkdir d; echo >'d/a
b'; mv d/a* d/c; cat d/c; chmod 600 d/c; setfacl -m u:7:r d/c; touch -c d/c; truncate -s0 d/c
rm -r d; echo >e"""
        assert run_as(ANN, volume, script).returncode == 0
        wait_for(lambda: '"/e"' in log.read_text())
        log.rename(tmp_path / "rotated")
        (volume.path / "e").read_bytes()
        assert metric(address, "enfilade_nas_audit_dropped_total") == 0

        def report():
            return json.loads(server.admin("nas", "list", volume.bucket, "--json"))[0]

        wait_for(lambda: (report()["state"] or {}).get("pending_files") == 1)
        assert report()["state"]["mount_point"] == str(volume.path)
        volume.stop()
        assert "stopped" in server.admin("nas", "list", volume.bucket)
    lines = (tmp_path / "rotated").read_text().splitlines() + log.read_text().splitlines()
    events = [json.loads(line) for line in lines]
    assert [(it["uid"], it["operation"], it["path"], it.get("to")) for it in events] == [
        (0, "permissions", "/", None),
        (ANN, "create", "/d", None),
        (ANN, "create", "/d/a\nb", None),
        (ANN, "open", "/d/a\nb", None),
        (ANN, "rename", "/d/a\nb", "/d/c"),
        (ANN, "open", "/d/c", None),
        (ANN, "permissions", "/d/c", None),
        (ANN, "permissions", "/d/c", None),
        (ANN, "open", "/d/c", None),
        (ANN, "truncate", "/d/c", None),
        (ANN, "delete", "/d/c", None),
        (ANN, "delete", "/d", None),
        (ANN, "create", "/e", None),
        (ANN, "open", "/e", None),
        (0, "open", "/e", None),
    ]
    assert log.stat().st_mode & 0o777 == 0o600


def test_a_monitoring_user_learns_of_a_failing_upload_but_not_of_its_name(server, volume):
    def fault(keys):
        url = f"{server.url('admin')}/admin/v1/buckets/{volume.bucket}/nas/reports"
        return (json.loads(get(url, keys=keys))[0]["state"] or {}).get("upload_fault")

    viewer = server.add_user(f"viewer-{volume.bucket[-8:]}", "monitor")
    server.admin("quota", "set", "--bucket", volume.bucket, "--bytes", "1KiB", "--force")
    server.refresh()
    with volume.mounted("--idle", "1s"):
        (volume.path / "secret").write_bytes(BODY)
        wait_for(lambda: fault(cluster.ROOT))
        assert "uota" in fault(cluster.ROOT)
        assert fault(viewer).startswith("(hidden")
