"""NAS volumes on loop devices, and the means to crash and compare them."""

import fcntl
import hashlib
import json
import os
import stat
import struct
import subprocess
import uuid
from contextlib import contextmanager, suppress
from pathlib import Path

import capabilities

import cluster

MIB = 1 << 20
FS_IOC_SHUTDOWN = 0x8004587D
STATES = ("resident", "premigrated", "migrated")


def environment(server):
    return cluster.LOGIN | {"ENFILADE_ADMIN": server.url("admin")}


def enfilade(server, *words, ok=True):
    """Runs a command, and returns its output. With `ok=False` it must fail."""
    done = subprocess.run(
        [os.environ["ENFILADE"], *words],
        env=os.environ | environment(server),
        capture_output=True,
        text=True,
        timeout=cluster.TIMEOUT,
        check=False,
    )
    assert ok is None or (done.returncode == 0) == ok, done.stdout + done.stderr
    return done.stdout if ok else done.stdout + done.stderr


class Disk:
    """A file system in an image."""

    def __init__(self, folder, kind, mebibytes):
        self.image, self.path, self.kind = folder / f"{kind}.img", folder / kind, kind
        self.mebibytes = mebibytes
        self.path.mkdir()

    def format(self):
        self.image.unlink(missing_ok=True)
        cluster.run("truncate", "-s", f"{self.mebibytes}M", self.image)
        cluster.run(f"/usr/sbin/mkfs.{self.kind}", "-q", self.image)

    def mount(self):
        cluster.run("mount", "-o", "loop", self.image, self.path)

    def unmount(self):
        command = ["umount", self.path]
        cluster.wait_for(lambda: subprocess.call(command, stderr=subprocess.DEVNULL) == 0)
        # The mount namespace of an NFS share can still hold the file system.
        cluster.wait_for(lambda: not cluster.run("losetup", "--associated", self.image))

    def cut_power(self, keeps_journal):
        """Stops all writes. Unsynced data is lost, with or without the latest metadata."""
        assert os.path.ismount(self.path)
        folder = os.open(self.path, os.O_RDONLY)
        fcntl.ioctl(folder, FS_IOC_SHUTDOWN, struct.pack("I", 1 if keeps_journal else 2))
        os.close(folder)


@contextmanager
def disk(folder, kind="xfs", mebibytes=512):
    for needed in ("loop", "fuse"):
        capabilities.require(needed)
    made = Disk(folder, kind, mebibytes)
    made.format()
    made.mount()
    try:
        yield made
    finally:
        subprocess.run(["umount", "-l", made.path], check=False)
        made.image.unlink()


class Volume:
    def __init__(self, server, backing, mount, bucket=None):
        self.server, self.backing, self.path = server, backing, mount
        self.bucket = bucket or f"nas-{uuid.uuid4().hex}"
        self.s3 = server.client("s3")
        self.log, self.process = Path(f"{mount}.log"), None

    def set_up(self, verb="init", *flags, ok=True):
        words = ["nas", verb, self.bucket, "--backing", self.backing, "--json", *flags]
        output = enfilade(self.server, *words, ok=ok)
        return json.loads(output) if ok else output

    def start(self, *flags):
        command = [os.environ["ENFILADE"], "nas", "mount", self.backing, self.path, *flags]
        with self.log.open("a") as log:
            self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log)
        with self.process.stdout as output:
            assert b"mounted" in output.readline(), self.log.read_text()

    def kill(self):
        self.process.kill()
        self.process.wait()

    def stop(self):
        self.process.terminate()
        assert self.process.wait(cluster.TIMEOUT) == 0, self.log.read_text()
        assert not os.path.ismount(self.path)

    @contextmanager
    def mounted(self, *flags):
        self.start(*flags)
        try:
            yield self
        finally:
            self.kill()
            subprocess.run(["umount", "-l", self.path], capture_output=True, check=False)
            subprocess.run(["chattr", "-i", self.path], capture_output=True, check=False)

    def run(self, verb, path="", *more, ok=True):
        output = enfilade(self.server, "nas", verb, self.path / path, *more, "--json", ok=ok)
        return json.loads(output) if ok and verb != "find" else output

    def state(self, path):
        """The state in the file's mark."""
        with suppress(OSError):
            return STATES[os.getxattr(self.backing / path, "trusted.enfilade")[1]]
        return "resident"

    def versions(self, prefix=""):
        found = self.s3.list_object_versions(Bucket=self.bucket, Prefix=prefix).get("Versions", [])
        return [one for one in found if not one["Key"].startswith(".enfilade/c")]


def snapshot(root, times=True):
    """Everything that a user can see of a tree, by path."""
    found, links = {}, {}
    for path in [root, *sorted(root.rglob("*"))]:
        meta = path.lstat()
        names = os.listxattr(path, follow_symlinks=False)
        entry = {
            "mode": meta.st_mode,
            "owner": (meta.st_uid, meta.st_gid),
            "attributes": {
                name: os.getxattr(path, name, follow_symlinks=False)
                for name in names
                # It has the offline flag of a stub.
                if name != "user.DOSATTRIB"
            },
            "same_as": links.setdefault(meta.st_ino, str(path.relative_to(root))),
            "mtime": times and meta.st_mtime_ns,
            "device": meta.st_rdev,
        }
        if stat.S_ISREG(meta.st_mode):
            with path.open("rb") as file:
                entry["content"] = (meta.st_nlink, hashlib.file_digest(file, "sha256").hexdigest())
        elif stat.S_ISLNK(meta.st_mode):
            entry["content"] = os.readlink(path)
        found[str(path.relative_to(root))] = entry
    return found


def decorate(root):
    """Adds one of each kind of name and attribute."""
    (root / "kinds/empty folder").mkdir(parents=True)
    kinds = root / "kinds"
    for name in ("plain", "Ü 1+&%?#", "line\nbreak", os.fsdecode(b"latin\xe9"), "x" * 255):
        (kinds / name).write_bytes(os.urandom(20_000))
    deep = kinds.joinpath(*["d" * 200] * 6)
    deep.mkdir(parents=True)
    (deep / "far").write_bytes(os.urandom(20_000))
    (kinds / "empty").touch()
    os.link(kinds / "plain", root / "hard link")
    (kinds / "link").symlink_to("../nowhere")
    os.mkfifo(kinds / "pipe")
    os.mknod(kinds / "null", stat.S_IFCHR | 0o600, os.makedev(1, 3))
    os.chown(kinds / "plain", 1234, 5678)
    os.lchown(kinds / "link", 12, 34)
    os.chmod(kinds / "plain", 0o4750)
    os.chmod(kinds, 0o2775)
    os.setxattr(kinds / "plain", "user.show", b"north\0")
    os.setxattr(root, "user.root", b"1")
    cluster.run("setfacl", "-m", "u:77:r", kinds / "plain")
    cluster.run("setfacl", "-d", "-m", "g:88:rwx", kinds)
    os.utime(kinds / "plain", ns=(5, 1_234_567_890_123_456_789))
