"""NAS volumes through their mount: states, objects from S3, restore and detach."""

import errno
import json
import os
import random
import shutil
import signal
import subprocess
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import nas
import pytest
from botocore.exceptions import ClientError
from nas import MIB, Volume

import cluster
from cluster import wait_for

# A volume needs root, and the gate does not.
quick = pytest.mark.quick if os.geteuid() == 0 else lambda test: test
BODY = random.Random(1).randbytes(3 * MIB + 17)


@pytest.fixture
def disk(request, tmp_path):
    with nas.disk(tmp_path, getattr(request, "param", "ext4")) as disk:
        yield disk


@pytest.fixture
def volume(server, disk, tmp_path):
    volume = Volume(server, disk.path / "volume", tmp_path / "mount")
    volume.set_up()
    return volume


def fails_with(number, action):
    with pytest.raises(OSError) as error:
        action()
    assert error.value.errno == number


@quick
def test_a_file_passes_through_all_states_and_keeps_its_bytes_and_its_time(volume):
    with volume.mounted("--idle", "1s"):
        file, large = volume.path / "shot/a.mov", random.Random(2).randbytes(40 * MIB)
        file.parent.mkdir()
        file.write_bytes(large)
        wait_for(lambda: volume.state("shot/a.mov") == "premigrated")
        assert volume.s3.get_object(Bucket=volume.bucket, Key="shot/a.mov")["Body"].read() == large
        before = file.stat()
        assert volume.run("migrate")["files"] == {"migrated": {"files": 1, "bytes": len(large)}}
        assert (volume.backing / "shot/a.mov").stat().st_blocks <= 16
        assert file.stat().st_mtime_ns == before.st_mtime_ns
        assert file.stat().st_blocks * 512 >= len(large)
        with file.open("rb") as stub:
            assert os.pread(stub.fileno(), 100, 30 * MIB) == large[30 * MIB :][:100]
        file = file.parent.rename(volume.path / "final") / "a.mov"
        assert volume.state("final/a.mov") == "migrated"
        volume.run("recall", "final")
        assert (volume.state("final/a.mov"), file.read_bytes()) == ("premigrated", large)
        assert file.stat().st_mtime_ns == before.st_mtime_ns
        # A writer that changes nothing costs no upload, and an edit goes to the new path.
        file.open("r+b").close()
        volume.run("migrate")
        assert [one["Key"] for one in volume.versions("final")] == []
        with file.open("r+b") as stub:
            stub.write(b"edit")
        volume.run("premigrate")
        found = volume.s3.get_object(Bucket=volume.bucket, Key="final/a.mov")["Body"].read()
        assert found == file.read_bytes() == b"edit" + large[4:]
        volume.stop()
        fails_with(errno.EPERM, (volume.path / "stray").touch)


@quick
def test_objects_appear_as_files_and_never_replace_a_change(volume):
    def put(key, body):
        volume.s3.put_object(Bucket=volume.bucket, Key=key, Body=body)

    def shows(name, body):
        wait_for(
            lambda: (volume.path / name).exists() and (volume.path / name).read_bytes() == body
        )

    put("early/a", BODY)
    with volume.mounted():
        with (volume.path / "early/a").open("rb") as reader:
            put("early/a", b"second")
            shows("early/a", b"second")
            assert reader.read() == BODY
        (volume.path / "mine.txt").write_bytes(b"local")
        (volume.path / "out").symlink_to(volume.path.parent)
        bad = ["../escape", "a//b", "out/escape", "mine.txt/below", "n" * 256]
        for key in [*bad, "mine.txt", "folder/", "last"]:
            put(key, b"" if key.endswith("/") else b"remote")
        shows("last", b"remote")
        wait_for(lambda: list(volume.path.glob("mine.conflict-*.txt")))
        assert (volume.path / "mine.txt").read_bytes() == b"local"
        (volume.path / "last").unlink()
        volume.s3.delete_object(Bucket=volume.bucket, Key="early/a")
        assert set(volume.run("sync")["volume"]["unusable_keys"]) == set(bad)
        assert not (volume.path / "last").exists() and (volume.path / "early/a").exists()
        assert (volume.path / "folder").is_dir() and not (volume.path.parent / "escape").exists()
        fails_with(errno.EPERM, (volume.path / ".enfilade").mkdir)


def test_following_the_bucket_costs_no_listing_even_after_a_restart(server, volume):
    def requests():
        page = urllib.request.urlopen(f"{server.url('admin')}/metrics").read().decode()
        lines = [one for one in page.splitlines() if one.startswith("enfilade_gateway_sent_bytes")]
        return sum(float(line.split()[-1]) for line in lines)

    for number in range(300):
        volume.s3.put_object(Bucket=volume.bucket, Key=f"old/{number}", Body=b"x")
    with volume.mounted():
        volume.run("sync")
    before = requests()
    volume.s3.list_object_versions(Bucket=volume.bucket)
    listing = requests() - before
    volume.s3.put_object(Bucket=volume.bucket, Key="new", Body=b"x")
    with volume.mounted():
        wait_for((volume.path / "new").exists)
        assert len(os.listdir(volume.path / "old")) == 300
    assert requests() - before - listing < listing / 4


def test_a_read_only_volume_follows_overwrites_and_deletes(server, disk, bucket, s3, tmp_path):
    s3.put_object(Bucket=bucket, Key="a/b", Body=BODY)
    volume = Volume(server, disk.path / "volume", tmp_path / "mount", bucket)
    volume.set_up("init", "--read-only")
    with volume.mounted():
        file = volume.path / "a/b"
        fails_with(errno.EROFS, file.unlink)
        with file.open("rb") as reader:
            s3.put_object(Bucket=bucket, Key="a/b", Body=bytes(len(BODY)))
            fails_with(errno.EIO, reader.read)
        volume.run("sync")
        assert file.read_bytes() == bytes(len(BODY))
        s3.delete_object(Bucket=bucket, Key="a/b")
        wait_for(lambda: not os.listdir(volume.path))
    assert "Status" not in s3.get_bucket_versioning(Bucket=bucket)
    nas.enfilade(server, "nas", "forget", bucket)


def test_only_the_volume_deletes_versions_and_only_those_that_nothing_needs(server, volume):
    volume.s3.put_object(Bucket=volume.bucket, Key="foreign", Body=BODY)
    with volume.mounted("--keep-deleted", "1s", "--catalog-interval", "1s"):
        for name in ("kept", "deleted", "changed"):
            (volume.path / name).write_bytes(BODY)
        volume.run("migrate")
        (version,) = volume.versions("kept")
        with pytest.raises(ClientError, match="NAS volume"):
            volume.s3.delete_object(
                Bucket=volume.bucket, Key="kept", VersionId=version["VersionId"]
            )
        (volume.path / "kept").rename(volume.path / "renamed")
        (volume.path / "deleted").unlink()
        (volume.path / "foreign").unlink()
        (volume.path / "changed").write_bytes(b"new")
        volume.run("premigrate")
        expected = [".enfilade/volume", "changed", "foreign", "kept"]

        def is_collected():
            # Each change replaces a catalog.
            os.utime(volume.path)
            return [one["Key"] for one in volume.versions()] == expected

        wait_for(is_collected)
        assert volume.run("check", "", "--deep")["files"]["verified"]["files"] == 2
    other = Volume(server, volume.backing.with_name("other"), volume.path, volume.bucket)
    assert "nas restore" in other.set_up(ok=False)
    assert "--force" in nas.enfilade(server, "nas", "forget", volume.bucket, ok=False)


def test_find_prints_present_paths(volume):
    with volume.mounted():
        for name, size in (("a/large", 5000), ("a/small", 1), ("b", 6000), ("gone", 7000)):
            (volume.path / name).parent.mkdir(exist_ok=True)
            (volume.path / name).write_bytes(bytes(size))
        volume.run("migrate")
        (volume.path / "a").rename(volume.path / "moved")
        (volume.path / "gone").unlink()
        lines = volume.run("find", "", "size > 100").splitlines()
        found = {json.loads(line)["path"] for line in lines}
        assert found == {str(volume.path / "moved/large"), str(volume.path / "b")}
        assert "expression" in volume.run("find", "", "size >", ok=False).lower()


@pytest.mark.parametrize("disk", ["xfs", "ext4"], indirect=True)
def test_the_watermarks_and_the_age_move_the_coldest_and_spare_pins(volume):
    body = random.Random(3).randbytes(20 * MIB)
    with volume.mounted("--high", "50", "--low", "30"):
        (volume.path / "pinned").mkdir()
        volume.run("pin", "pinned")
        names = ["pinned/a", *(f"{number:02}" for number in range(30))]
        for name in names:
            (volume.path / name).write_bytes(name.encode() + body)
        assert (volume.state("00"), volume.state("29")) == ("migrated", "resident")
        assert "is pinned" in volume.run("unpin", "pinned/a", ok=False)
        # One writer fills the disk, and loses nothing that it has synced.
        with (volume.path / "huge").open("wb", buffering=0) as file:
            file.write(body)
            os.fsync(file.fileno())
            fails_with(errno.ENOSPC, lambda: [file.write(body) for _ in range(100)])
            assert (volume.path / "00").read_bytes() == b"00" + body
        wait_for(lambda: volume.state("huge") == "migrated")
        with (volume.path / "huge").open("rb") as file:
            assert file.read(len(body)) == body
        assert all((volume.path / name).read_bytes() == name.encode() + body for name in names)
        (volume.path / "young").write_bytes(BODY)
    with volume.mounted("--migrate-after", "2s"):
        wait_for(lambda: volume.state("young") == "migrated")
        assert volume.state("pinned/a") != "migrated"


@pytest.mark.parametrize("disk", ["xfs", "ext4"], indirect=True)
def test_a_restore_rebuilds_the_tree_and_fences_the_former_server(server, volume, tmp_path):
    with volume.mounted():
        nas.decorate(volume.path)
        (volume.path / "edited").write_bytes(b"old")
        volume.run("migrate")
        (volume.path / "kinds/Ü 1+&%?#").rename(volume.path / "renamed")
        with (volume.path / "open").open("wb", buffering=0) as writer:
            writer.write(b"never uploaded")
            assert "is open" in volume.run("sync", ok=False)
            (volume.path / "edited").write_bytes(BODY)
            (volume.path / "later").write_bytes(BODY)
            volume.run("premigrate", ok=False)
            (volume.path / "open").unlink()
        expected = nas.snapshot(volume.path)
        new = Volume(server, volume.backing.with_name("new"), tmp_path / "new", volume.bucket)
        assert "--force" in new.set_up("restore", ok=False)
        restored = new.set_up("restore", "--force")
        assert (restored["never_uploaded"], restored["later_uploads"]) == (["open"], 2)
        with new.mounted():
            assert new.state("kinds/plain") == "migrated"
            found = nas.snapshot(new.path)
            found["."]["mtime"] = expected["."]["mtime"]
            assert found == expected
            assert "checked" in new.run("check")["notes"][0]
            new.run("sync")
            assert set(nas.snapshot(new.path)) == set(expected)
        wait_for(lambda: volume.run("status")["volume"]["fenced"])
        fails_with(errno.EROFS, lambda: (volume.path / "zombie").write_bytes(BODY))
        volume.run("migrate", "later", ok=False)
        assert (volume.path / "later").read_bytes() == BODY and not volume.versions("zombie")
    assert "taken over" in volume.set_up(ok=False)
    assert "not empty" in volume.set_up("restore", ok=False)


def test_a_catalog_has_every_file_while_folders_are_renamed(server, volume, tmp_path):
    with volume.mounted():
        for number in range(600):
            (volume.path / f"{number % 20}/sub").mkdir(parents=True, exist_ok=True)
            (volume.path / f"{number % 20}/sub/file-{number}").touch()
        volume.run("premigrate")
        command = [os.environ["ENFILADE"], "nas", "sync", volume.path]
        sync, dice, moves = subprocess.Popen(command), random.Random(4), 0
        while sync.poll() is None:
            source, target = (volume.path / str(number) for number in dice.sample(range(20), 2))
            moves += 1
            for folder in list(source.iterdir())[:1]:
                (target / f"new-{moves}").mkdir()
                (folder if folder.name == "sub" else folder / "sub").rename(
                    target / f"new-{moves}/sub"
                )
                if folder.name != "sub":
                    folder.rmdir()
        assert sync.returncode == 0
    new = Volume(server, volume.backing.with_name("new"), tmp_path / "new", volume.bucket)
    new.set_up("restore")
    assert sorted(path.name for path in new.backing.rglob("file-*")) == sorted(
        f"file-{number}" for number in range(600)
    )


def test_init_adopts_files_and_detach_gives_them_back(server, disk, bucket, s3, tmp_path):
    backing = disk.path / "existing"
    backing.mkdir(0o751)
    nas.decorate(backing)
    (backing / "copied").write_bytes(BODY)
    s3.put_object(Bucket=bucket, Key="copied", Body=BODY)
    expected = nas.snapshot(backing)
    volume = Volume(server, backing, tmp_path / "mount", bucket)
    volume.set_up()
    assert backing.stat().st_mode & 0o777 == 0o700
    with volume.mounted():
        assert "resident" not in volume.run("migrate")["files"]
        assert len(volume.versions("copied")) == 1
        with (volume.path / "copied").open("rb"):
            assert "exporters" in volume.run("detach", ok=False)
        volume.run("detach")
        assert volume.process.wait(cluster.TIMEOUT) == 0
    found = nas.snapshot(backing)
    found["."]["mtime"] = expected["."]["mtime"]
    assert found == expected
    assert json.loads(nas.enfilade(server, "nas", "list", bucket, "--json")) == []


def test_without_the_cluster_and_after_its_restore_no_file_is_wrong(disk, tmp_path):
    with cluster.start(tmp_path, "--backup-interval", "off") as server:
        ports = ["--s3", server.address, "--admin", server.run_file()["admin"]]
        volume = Volume(server, disk.path / "volume", tmp_path / "mount")
        volume.set_up()
        with volume.mounted():
            (volume.path / "stub").write_bytes(BODY)
            volume.run("migrate")
            (volume.path / "after the backup").write_bytes(BODY[::-1])
            volume.run("premigrate")
    with volume.mounted("--idle", "1s", "--deadline", "2s"):
        fails_with(errno.EIO, (volume.path / "stub").read_bytes)
        with (volume.path / "stub").open("r+b", buffering=0) as stub:
            fails_with(errno.EIO, lambda: stub.write(b"x"))
        (volume.path / "offline").write_bytes(BODY)
        assert (volume.path / "after the backup").read_bytes() == BODY[::-1]
        assert volume.run("status")["volume"]["fault"]
        # The only backups are those that the migration asked for.
        backups = [found.parent for found in tmp_path.glob("data/**/backup-*/manifest")]
        backup = max(backups, key=lambda folder: folder.name)
        shutil.copytree(backup, tmp_path / "backup")
        restore = ["meta", "restore", tmp_path / "backup", "--data", tmp_path / "data"]
        cluster_id = (tmp_path / "data/cluster.toml").read_text().split('"')[1]
        nas.enfilade(server, *restore, "--replace", cluster_id, "--allow-lost-writes")
        command = [os.environ["ENFILADE"], "up", *ports]
        with cluster.background(command, tmp_path, lambda out: "ready" in out, cluster.LOGIN):
            finish = [os.environ["ENFILADE"], "meta", "restore", "finish", "--allow-lost-writes"]
            wait_for(lambda: subprocess.call(finish, env=nas.environment(server)) == 0)
            wait_for(lambda: volume.versions("after the backup") and volume.versions("offline"))
            volume.run("migrate")
            assert (volume.path / "stub").read_bytes() == BODY
            assert (volume.path / "after the backup").read_bytes() == BODY[::-1]


def test_the_saved_changes_cover_a_stub_as_soon_as_it_exists(disk, tmp_path):
    with cluster.start(tmp_path) as server:
        ports = ["--s3", server.address, "--admin", server.run_file()["admin"]]
        volume = Volume(server, disk.path / "volume", tmp_path / "mount")
        volume.set_up()
        with volume.mounted():
            for name in ["first", "second"]:
                (volume.path / name).write_bytes(BODY + name.encode())
                volume.run("migrate")
            # Keeps what a crash at this moment would leave. A copy is not atomic, so its points
            # could be ahead of its logs.
            points = shutil.ignore_patterns("point-*")
            for changes in tmp_path.glob("data/**/meta-backups/changes"):
                shutil.copytree(changes, changes.with_name("at-the-crash"), ignore=points)
    for kept in list(tmp_path.glob("data/**/meta-backups/at-the-crash")):
        shutil.rmtree(kept.with_name("changes"))
        kept.rename(kept.with_name("changes"))
    cluster_id = (tmp_path / "data/cluster.toml").read_text().split('"')[1]
    restore = ["meta", "restore", "--latest", "--data", tmp_path / "data"]
    nas.enfilade(server, *restore, "--replace", cluster_id)
    command = [os.environ["ENFILADE"], "up", *ports]
    with cluster.background(command, tmp_path, lambda out: "ready" in out, cluster.LOGIN):
        finish = [os.environ["ENFILADE"], "meta", "restore", "finish"]
        wait_for(lambda: subprocess.call(finish, env=nas.environment(server)) == 0)
        with volume.mounted():
            for name in ["first", "second"]:
                assert (volume.path / name).read_bytes() == BODY + name.encode()


def test_the_unit_of_a_mount_is_valid_and_keeps_the_flags(server, volume, tmp_path):
    words = ["nas", "mount", volume.backing, tmp_path / "a %n $b", "--keep-deleted", "36h"]
    nas.enfilade(server, *words, f"--systemd={tmp_path}")
    unit = tmp_path / f"enfilade-nas-{volume.bucket}.service"
    assert '/a %%n $b" "--keep-deleted=1day 12h"' in unit.read_text()
    cluster.run("systemd-analyze", "verify", unit)
    assert "--low" in nas.enfilade(server, *words, "--low", "90", ok=False)


def test_a_copy_of_the_folder_needs_its_marks_and_fences_the_original(server, volume, tmp_path):
    def beside(name):
        return Volume(server, volume.backing.with_name(name), tmp_path / name, volume.bucket)

    def refusal(other):
        return nas.enfilade(server, "nas", "mount", other.backing, other.path, ok=False)

    with volume.mounted():
        (volume.path / "stub").write_bytes(BODY)
        volume.run("migrate")
    bare, copy = beside("bare"), beside("copy")
    cluster.run("cp", "-r", volume.backing, bare.backing)
    cluster.run("cp", "-a", volume.backing, copy.backing)
    assert "zeros" in refusal(bare) and "zeros" in bare.set_up(ok=False)
    assert "is a copy" in refusal(copy)
    assert "below it" in Volume(server, volume.backing.parent, volume.path).set_up(ok=False)
    copy.set_up()
    with copy.mounted(), volume.mounted():
        assert (copy.path / "stub").read_bytes() == BODY
        assert "taken the volume over" in volume.run("sync", ok=False)


@pytest.mark.parametrize("remains", [None, 5000, 10])
def test_a_lost_ledger_brings_no_deleted_file_back(volume, remains):
    volume.s3.put_object(Bucket=volume.bucket, Key="foreign", Body=b"1")
    with volume.mounted():
        for name in ("early", "kept", "late"):
            (volume.path / name).write_bytes(BODY)
            volume.run("premigrate" if name == "late" else "sync")
        (volume.path / "kept").rename(volume.path / "renamed")
        for name in ("early", "foreign", "late"):
            (volume.path / name).unlink()
    ledger = volume.backing / ".enfilade/ledger"
    os.truncate(ledger, remains) if remains else ledger.unlink()
    with volume.mounted():
        volume.run("sync")
        assert os.listdir(volume.path) == ["renamed"]


def test_an_unreadable_object_replaces_no_file_and_stops_no_restore(server, volume, tmp_path):
    with volume.mounted():
        (volume.path / "file").write_bytes(BODY)
        volume.run("sync")
        secret = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}
        volume.s3.put_object(Bucket=volume.bucket, Key="file", Body=b"secret", **secret)
        assert "SSE-C" in volume.run("sync")["volume"]["unusable_keys"]["file"]
        assert (volume.path / "file").read_bytes() == BODY
    new = Volume(server, volume.backing.with_name("new"), tmp_path / "new", volume.bucket)
    assert new.set_up("restore")["files"] == 1


def test_a_wait_for_space_stops_no_other_work_and_ends_if_nothing_is_freed(disk, tmp_path):
    with cluster.start(tmp_path) as server:
        volume = Volume(server, disk.path / "volume", tmp_path / "mount")
        volume.set_up()
        with volume.mounted("--high", "10"), ThreadPoolExecutor(1) as pool:
            (volume.path / "old").touch()
            os.kill(server.run_file()["pid"], signal.SIGSTOP)
            # Nothing can be freed while the file is open, but that changes with its close.
            with (volume.path / "large").open("wb") as file:
                file.write(BODY * 20)
                wait_for(lambda: volume.run("status")["volume"]["space_fault"])
            assert "is open" in volume.run("status")["volume"]["space_fault"]
            waiting = pool.submit((volume.path / "new").write_bytes, b"new")
            wait_for((volume.backing / "new").exists)
            (volume.path / "old").unlink()
            assert sorted(os.listdir(volume.path)) == ["large", "new"]
            with pytest.raises(TimeoutError):
                waiting.result(timeout=1)
            waiting.result()
            wait_for(lambda: "cannot" in volume.run("status")["volume"]["space_fault"])
            os.kill(server.run_file()["pid"], signal.SIGCONT)
            wait_for(lambda: volume.state("large") == "migrated")


def test_requested_backups_do_not_push_out_the_scheduled_one(disk, tmp_path):
    def backups():
        found = tmp_path.glob("data/enclosures/1/**/meta-backups/backup-*/manifest")
        return sorted(path.parent.name for path in found)

    with cluster.start(tmp_path) as server:
        volume = Volume(server, disk.path / "volume", tmp_path / "mount")
        volume.set_up()
        wait_for(backups)
        scheduled, seen = backups()[0], set()
        with volume.mounted():
            while len(seen) < 5:
                (volume.path / "file").write_bytes(os.urandom(MIB))
                volume.run("migrate")
                seen.update(backups())
        assert backups()[0] == scheduled
