"""Forks and Finder data on a NAS volume, room for its marks, and the guards of its shares."""

import errno
import os
import socket
import struct
from contextlib import suppress

import nas
import pytest
from nas import MIB, Volume
from test_shares import attempt, nfs_url, share, smbclient

import cluster

FINDER_DATA = struct.pack(">4sIII32s12x", b"AFP", 0x100, 0, 1 << 31, b"TEXTttxt")
NOBODY = 65534


def apple_double(fork):
    """A `._` file as a Mac writes it: Finder data, one extended attribute, and the fork."""
    attribute = struct.pack(">IIHB13s5s", 144, 5, 0, 12, b"com.apple.x", b"value")
    header = struct.pack(">32s2x4sIIII12xHH", b"TEXTttxt", b"ATTR", 0, 149, 144, 5, 0, 1)
    entries = struct.pack(">HIIIIII", 2, 9, 50, 3760, 2, 3810, len(fork))
    start = struct.pack(">II16s", 0x51607, 0x20000, b"Mac OS X".ljust(16))
    return start + entries + (header + attribute).ljust(3760, b"\0") + fork


def set_stream(path, name, value):
    """Stores a stream as Samba's `streams_xattr` does."""
    os.setxattr(path, f"user.DosStream.{name}:$DATA", value + b"\0")


class Client:
    def __init__(self, port, volume, scratch):
        self.port, self.bucket, self.file = port, volume.bucket, scratch / "transfer"

    def run(self, script):
        # Undoes the helper's `recurse`, with which `del` would also search the folders.
        output = cluster.run(*smbclient(self.port, self.bucket, f"recurse; {script}"))
        assert "NT_STATUS" not in output, output
        return output

    def put(self, name, body):
        self.file.write_bytes(body)
        self.run(f"put {self.file} {name}")

    def get(self, name):
        self.file.unlink(missing_ok=True)
        self.run(f"get {name} {self.file}")
        return self.file.read_bytes()

    def names(self):
        return {line.split()[0] for line in self.run("ls").splitlines() if line.startswith("  ")}


def shared_volume(server, disk):
    """Returns the folder for `share`, and the volume that it serves."""
    state = disk.path / "share/state dir"
    return state.parent, Volume(server, state / "volume", state / "mount")


@pytest.mark.parametrize("kind", ["ext4", "xfs"])
def test_forks_and_finder_data_survive_migration_and_a_restore(server, tmp_path, kind):
    streams = {"folder:AFP_AfpInfo": FINDER_DATA}
    for name, size in (("small", 100_000), ("folder/large", 5 * MIB)):
        streams[name] = os.urandom(20_000)
        streams[f"{name}:AFP_Resource"] = os.urandom(size)
        streams[f"{name}:AFP_AfpInfo"] = FINDER_DATA
        streams[f"{name}:Zone.Identifier"] = b"zone"

    def check(client):
        for name, body in streams.items():
            assert client.get(name) == body, name
        assert "[:AFP_Resource:$DATA], 100000 bytes" in client.run("allinfo small")

    with nas.disk(tmp_path, kind) as disk:
        folder, volume = shared_volume(server, disk)
        with share(server, folder, "smb", volume.bucket, "--nas") as port:
            client = Client(port, volume, tmp_path)
            client.run("mkdir folder")
            for name, body in streams.items():
                client.put(name, body)
            check(client)
            volume.run("migrate")
            assert {volume.state("._small"), volume.state("folder/._large")} == {"migrated"}
            check(client)
            volume.run("sync")

        disk.unmount()
        disk.format()
        disk.mount()
        assert volume.set_up("restore")["never_uploaded"] == []
        with share(server, folder, "smb", volume.bucket, "--nas") as port:
            client = Client(port, volume, tmp_path)
            check(client)
            client.run("rename small folder/moved")
            assert client.get("folder/moved:AFP_Resource") == streams["small:AFP_Resource"]
            client.run("del folder/moved; del folder/large; rmdir folder")
            assert client.names() == {".", ".."}


@pytest.mark.parametrize("flags", [(), ("--read-only",)], ids=["writable", "read-only"])
@pytest.mark.parametrize(("kind", "size"), [("ext4", 2_000), ("xfs", 60_000)])
def test_what_the_former_release_stored_stays_readable(server, tmp_path, kind, size, flags):
    longest = "n" * 255
    forks = {name: os.urandom(size) for name in ("plain", "stub", "both", "junk", longest)}
    files = {
        "._both": apple_double(b"the fork of a copy"),
        "._copied": apple_double(b"only this fork"),
        "._junk": b"no AppleDouble" * 20,
        "._orphan": apple_double(b""),
        "._folder": apple_double(b""),
    }
    with nas.disk(tmp_path, kind) as disk:
        folder, volume = shared_volume(server, disk)
        volume.set_up()
        with volume.mounted():
            (volume.path / "folder").mkdir()
            for name, body in (files | dict.fromkeys([*forks, "copied"], b"data")).items():
                (volume.path / name).write_bytes(body)
            for name, fork in forks.items():
                set_stream(volume.path / name, "AFP_Resource", fork)
                set_stream(volume.path / name, "AFP_AfpInfo", FINDER_DATA)
            os.chown(volume.path / "plain", 1234, 5678)
            os.chmod(volume.path / "plain", 0o640)
            volume.run("migrate", "stub")
            volume.stop()

        with share(server, folder, "smb", volume.bucket, "--nas", *flags) as port:
            client = Client(port, volume, tmp_path)
            assert f"[:AFP_Resource:$DATA], {size} bytes" in client.run("allinfo plain")
            for name in ("plain", "stub"):
                assert client.get(f"{name}:AFP_Resource") == forks[name], name
            assert volume.state("stub") == "migrated"
            made = (volume.path / "._plain").stat()
            assert (made.st_uid, made.st_gid, made.st_mode & 0o7777) == (1234, 5678, 0o640)
            for name in ("both", "junk", longest):
                client.run(f"allinfo {name}")
                assert ":former.AFP_Resource:" in client.run(f"allinfo {name}"), name
                assert client.get(f"{name}:former.AFP_Resource") == forks[name], name
            assert client.get("both:AFP_Resource") == b"the fork of a copy"
            assert client.get("copied:AFP_Resource") == b"only this fork"
            for name in forks:
                assert client.get(f"{name}:AFP_AfpInfo") == FINDER_DATA, name
                assert client.get(name) == b"data", name
            assert files.keys() <= client.names()
            for name, body in files.items():
                assert client.get(name) == body, name


def test_a_former_fork_follows_its_file_and_can_grow(server, tmp_path):
    fork, larger = os.urandom(2_000), os.urandom(MIB)
    with nas.disk(tmp_path, "ext4") as disk:
        folder, volume = shared_volume(server, disk)
        with share(server, folder, "smb", volume.bucket, "--nas") as port:
            client = Client(port, volume, tmp_path)
            for name in ("renamed", "grown", "deleted"):
                (volume.path / name).write_bytes(b"data")
                set_stream(volume.path / name, "AFP_Resource", fork)
            client.run("rename renamed new; del deleted")
            assert client.get("new:AFP_Resource") == fork
            client.put("grown:AFP_Resource", larger)
            assert client.get("grown:AFP_Resource") == larger
            assert client.names() == {".", "..", "new", "._new", "grown", "._grown"}


def test_a_name_too_long_for_a_fork_can_be_renamed_and_deleted(server, tmp_path):
    with nas.disk(tmp_path, "ext4") as disk:
        folder, volume = shared_volume(server, disk)
        with share(server, folder, "smb", volume.bucket, "--nas") as port:
            client = Client(port, volume, tmp_path)
            for length in (253, 254, 255):
                client.put("a" * length, b"data")
                client.run(f"rename {'a' * length} {'b' * length}; del {'b' * length}")
            assert client.names() == {".", ".."}


def fill_with_attributes(path):
    """Sets attributes until not even an empty one fits, and returns all that the file has."""
    for size in (1024, 256, 64, 16, 4, 0):
        with pytest.raises(OSError) as refusal:
            for number in range(1000):
                os.setxattr(path, f"user.{size}.{number}", os.urandom(size))
        assert refusal.value.errno == errno.ENOSPC
    return attributes(path)


def attributes(path):
    return {name: os.getxattr(path, name) for name in os.listxattr(path)}


@pytest.mark.parametrize("before", [None, "premigrate", "migrate"])
def test_attributes_cannot_crowd_out_the_mark(server, tmp_path, before):
    with nas.disk(tmp_path, "ext4") as disk:
        volume = Volume(server, disk.path / "volume", tmp_path / "mount")
        volume.set_up()
        with volume.mounted():
            path, body = volume.path / "f", os.urandom(100_000)
            path.write_bytes(body)
            if before:
                volume.run(before, "f")
            expected = fill_with_attributes(path)
            assert sum(map(len, expected.values())) > 1024

            def cycle():
                name = path.relative_to(volume.path)
                for verb, state in (("migrate", "migrated"), ("recall", "premigrated")):
                    volume.run(verb, name)
                    assert volume.state(name) == state
                    assert attributes(path) == expected
                assert path.read_bytes() == body

            volume.run("premigrate", "f")
            cycle()
            far = "/".join(["d" * 224] * 3 + ["f" * 225])
            assert len(far) == 900
            (volume.path / far).parent.mkdir(parents=True)
            path = path.rename(volume.path / far)
            cycle()
            # Only new content gets the long key.
            path.write_bytes(body := os.urandom(100_000))
            cycle()


def answers(port, source):
    """Whether NFS answers a call of its null procedure from this address."""
    call = struct.pack(">11I", 1 << 31 | 40, 7, 0, 2, 100_003, 3, 0, 0, 0, 0, 0)
    address = ("127.0.0.1", int(port))
    with (
        suppress(ConnectionError),
        socket.create_connection(address, cluster.TIMEOUT, (source, 0)) as connection,
    ):
        connection.sendall(call)
        return connection.recv(100) != b""
    return False


def test_nfs_admits_only_the_allowed_networks(server, tmp_path):
    with nas.disk(tmp_path, "ext4") as disk:
        folder, volume = shared_volume(server, disk)
        flags = ["--nas", "--writable", "--allow", "127.0.0.2/32", "--allow", "127.0.1.0/24"]
        with share(server, folder, "nfs", volume.bucket, *flags) as port:
            (volume.path / "file").write_text("content")
            sources = ("127.0.0.1", "127.0.0.2", "127.0.0.3", "127.0.1.9")
            assert [answers(port, source) for source in sources] == [False, True, False, True]
            assert "content" not in attempt("nfs-cat", nfs_url(port, "/file"))
        with share(server, folder, "nfs", volume.bucket, "--nas", "--allow", "127.0.0.0/8") as port:
            assert cluster.run("nfs-cat", nfs_url(port, "/file")) == "content"


@pytest.mark.parametrize(
    ("flags", "named"),
    [
        (["--nas", "--allow", "127.0.0.0/33"], "127.0.0.0/33"),
        (["--nas", "--allow", "127.0.0/8"], "127.0.0/8"),
        (["--nas", "--allow", "everyone"], "everyone"),
        (["--allow", "127.0.0.0/8"], "--nas"),
        (["--root-squash"], "--nas"),
    ],
)
def test_nfs_refuses_a_guard_that_it_cannot_apply(server, bucket, tmp_path, flags, named):
    words = ["share", "nfs", bucket, "--dir", tmp_path / "share", "--listen", "127.0.0.1:0"]
    output = nas.enfilade(server, *words, *flags, ok=False)
    assert named in output
    assert "unexpected argument" not in output
    assert not (tmp_path / "share").exists()


@pytest.mark.parametrize("version", [3, 4])
def test_a_squashed_root_is_nobody(server, tmp_path, version):
    (tmp_path / "upload").write_text("content")
    with nas.disk(tmp_path, "ext4") as disk:
        folder, volume = shared_volume(server, disk)
        flags = ["--nas", "--writable", "--root-squash"]
        with share(server, folder, "nfs", volume.bucket, *flags) as port:

            def url(name):
                if version == 3:
                    return nfs_url(port, f"drop/{name}")
                return f"nfs://127.0.0.1/drop/{name}?version=4&nfsport={port}"

            drop = volume.path / "drop"
            drop.mkdir()
            drop.chmod(0o777)
            for name, mode in (("public", 0o644), ("private", 0o600)):
                (drop / name).write_text("content")
                (drop / name).chmod(mode)
            assert cluster.run("nfs-cat", url("public")) == "content"
            assert "content" not in attempt("nfs-cat", url("private"))
            cluster.run("nfs-cp", tmp_path / "upload", url("new"))
            made = (drop / "new").stat()
            assert (made.st_uid, made.st_gid) == (NOBODY, NOBODY)


@pytest.mark.parametrize(
    ("options", "expected"),
    [("nosuid,nodev", os.ST_NOSUID | os.ST_NODEV), ("nosuid", os.ST_NOSUID), ("suid,dev", 0)],
)
def test_the_mount_inherits_nosuid_and_nodev(server, tmp_path, options, expected):
    with nas.disk(tmp_path, "ext4") as disk:
        cluster.run("mount", "-o", f"remount,{options}", disk.path)
        volume = Volume(server, disk.path / "volume", tmp_path / "mount")
        volume.set_up()
        with volume.mounted():
            assert os.statvfs(volume.path).f_flag & (os.ST_NOSUID | os.ST_NODEV) == expected
