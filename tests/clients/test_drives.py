"""Selecting, formatting and mounting drives, on loop devices that the tests create.

Needs root. Commands run in private mount and network namespaces with their own /etc, /mnt, /run and
/var/lib, so the machine's fstab and mounts never change.
"""

import hashlib
import os
import shutil
import signal
import struct
import subprocess
import tomllib
import zlib
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from capabilities import require

from cluster import TIMEOUT, background, run

MIB = 1 << 20
# The last line has no newline, which a new entry must not run into.
FSTAB = "# static file systems\nproc /proc proc defaults 0 0"
ISOLATE = """
ip link set lo up
for folder in /mnt /run /var/lib /var/log; do mount -n -t tmpfs tmpfs $folder; done
mkdir /run/upper /run/work
mount -t overlay overlay -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work /etc
rm -rf /etc/fstab /etc/enfilade
echo ready
exec sleep infinity
"""


class Host:
    def __init__(self, folder, cleanup):
        self.folder, self.cleanup, self.images = folder, cleanup, {}
        command = ["unshare", "--mount", "--net", "--propagation=private", "sh", "-ec", ISOLATE]
        holder = cleanup.enter_context(background(command, folder, lambda out: "ready" in out, {}))
        self.root = Path(f"/proc/{holder.pid}/root")
        self.enter = ["nsenter", f"--target={holder.pid}", "--mount", "--net"]
        self.fstab = self.path("/etc/fstab")
        self.fstab.write_text(FSTAB)
        self.programs = folder / "bin"
        self.programs.mkdir()

    def path(self, inside):
        return self.root / inside.lstrip("/")

    def run(self, *command):
        return run(*self.enter, *command)

    def device(self, size=320 * MIB, content=None):
        """Returns a new loop device. `content` maps offsets to bytes."""
        image = self.folder / f"image{len(self.images)}"
        with image.open("wb") as file:
            file.truncate(size)
            for offset, data in (content or {}).items():
                os.pwrite(file.fileno(), data, offset)
        self.cleanup.callback(image.unlink)
        return self.attach(image)

    def attach(self, image, *flags):
        device = run("losetup", "--find", "--show", "--partscan", *flags, str(image)).strip()
        self.cleanup.callback(run, "losetup", "--detach", device)
        self.images[device] = image
        return device

    def mount_point(self, folder):
        self.path(folder).mkdir()
        self.run("mount", "-t", "tmpfs", "tmpfs", folder)
        return folder

    def replace(self, program, script):
        """Substitutes a script for a program. $REAL is the original."""
        path = self.programs / program
        path.write_text(f"#!/bin/sh\nREAL={shutil.which(program)}\n{script}\n")
        path.chmod(0o755)
        return path

    def command(self, *arguments):
        search = f"PATH={self.programs}:{os.environ['PATH']}"
        create = [os.environ["ENFILADE"], "cluster", "create", "--address", "127.0.0.1"]
        return [*self.enter, "env", search, *create, "--drives", *arguments]

    def create(self, *arguments):
        """Runs a new cluster until it is ready, and returns the folders of its drives."""
        with background(self.command(*arguments), self.folder, lambda out: "is running" in out, {}):
            pass
        config = tomllib.loads(self.path("/etc/enfilade/node.toml").read_text())
        return [drive["folder"] for drive in config["node"]["drives"]]

    def fail(self, *arguments):
        done = subprocess.run(
            self.command(*arguments), capture_output=True, text=True, timeout=TIMEOUT, check=False
        )
        assert done.returncode != 0, done.stdout + done.stderr
        return done.stderr

    def refuse(self, *arguments):
        """Returns the error of a command that must fail without changing anything."""
        before = self.state()
        error = self.fail(*arguments)
        assert self.state() == before, error
        return error

    def state(self):
        folders = ("/mnt", "/etc/enfilade")
        files = sorted(path for folder in folders for path in self.path(folder).rglob("*"))
        heads = [head(device) for device in self.images]
        return self.fstab.read_text(), self.run("cat", "/proc/self/mountinfo"), files, heads

    def source(self, folder):
        return self.run("findmnt", "-n", "-o", "SOURCE,FSTYPE", "--mountpoint", folder).split()

    def entries(self):
        text = self.fstab.read_text()
        assert text.startswith(FSTAB + "\n")
        return [line.split() for line in text.removeprefix(FSTAB + "\n").splitlines()]


def head(device):
    with open(device, "rb") as file:
        return hashlib.sha256(file.read(MIB)).hexdigest()


def uuid_of(device):
    return run("blkid", "--probe", "-o", "value", "-s", "UUID", device).strip()


@contextmanager
def new_host(folder):
    with ExitStack() as cleanup:
        yield Host(folder, cleanup)


@pytest.fixture
def host(tmp_path):
    require("loop")
    with new_host(tmp_path) as host:
        yield host


def partition_table(sectors=0):
    entry = struct.pack("<B3xB3xII", 0, 0x83, 2048, sectors or 2048)
    return {446: entry, 510: b"\x55\xaa"}


def raid_member():
    """An md superblock of version 1.2."""
    block = bytearray(256)
    struct.pack_into("<II8x16s", block, 0, 0xA92B4EFC, 1, b"0123456789abcdef")
    struct.pack_into("<Q", block, 144, 8)
    total = sum(struct.unpack("<64I", block))
    struct.pack_into("<I", block, 216, ((total & 0xFFFFFFFF) + (total >> 32)) & 0xFFFFFFFF)
    return {4096: bytes(block)}


def lvm_member():
    body = struct.pack("<I8s32s", 32, b"LVM2 001", b"a" * 32).ljust(492, b"\0")
    checksum = zlib.crc32(body, 0xF597A6CF ^ 0xFFFFFFFF) ^ 0xFFFFFFFF
    return {512: b"LABELONE" + struct.pack("<QI", 1, checksum) + body}


def add_partition(device):
    """Adds a partition of 320 MiB, whether or not the kernel reads partition tables."""
    partition = f"{device}p1"
    if not os.path.exists(partition):
        run("addpart", device, "1", "2048", str(320 * 2048))
    return partition


def test_blank_devices_get_xfs_and_mounts_that_return_after_a_reboot(host):
    devices = [host.device(), host.device()]
    root = "/mnt/it's a \\040 #root"
    folders = host.create(*devices, "--format", "--mount-root", root)
    assert folders == [f"{root}/{uuid_of(device)}" for device in devices]
    assert sorted(os.listdir(host.path(root))) == sorted(map(uuid_of, devices))
    for device, entry in zip(devices, host.entries(), strict=True):
        assert entry[0] == f"UUID={uuid_of(device)}"
        assert entry[2] == "xfs" and "nofail" in entry[3].split(",")
    contents = [sorted(os.listdir(host.path(folder))) for folder in folders]
    assert all(contents)

    host.run("umount", *devices)
    assert not any(os.listdir(host.path(folder)) for folder in folders)
    host.run("mount", "--all")
    assert [host.source(folder) for folder in folders] == [[device, "xfs"] for device in devices]
    assert [sorted(os.listdir(host.path(folder))) for folder in folders] == contents


def test_a_device_is_not_formatted_without_the_flag(host):
    assert "add --format" in host.refuse(host.device())


@pytest.mark.parametrize(
    ("kind", "content", "command"),
    [
        ("ext4", None, ["mkfs.ext4", "-q"]),
        ("xfs", None, ["mkfs.xfs", "-q", "-L", "enfilade"]),
        ("swap", None, ["mkswap"]),
        ("dos", partition_table(), None),
        ("linux_raid_member", raid_member(), None),
        ("LVM2_member", lvm_member(), None),
        ("crypto_LUKS", {0: b"LUKS\xba\xbe\0\1"}, None),
    ],
)
def test_one_signature_keeps_all_devices_from_being_formatted(host, kind, content, command):
    blank, used = host.device(), host.device(content=content)
    if command:
        run(*command, used)
    assert f"{used}: has a signature ({kind})" in host.refuse(blank, used, "--format")


def test_an_erased_device_is_blank(host):
    device = host.device()
    run("mkfs.ext4", "-q", device)
    run("wipefs", "--all", device)
    [folder] = host.create(device, "--format")
    assert host.source(folder) == [device, "xfs"]


def test_devices_in_use_are_refused(host):
    blank, mounted, claimed, opened, stacked, listed = (host.device() for _ in range(6))
    run("mkfs.ext4", "-q", mounted)
    # Mounted for writing, ext4 changes the device by itself after a few seconds.
    host.run("mount", "--mkdir", "-o", "ro", mounted, "/mnt/used")
    host.cleanup.callback(os.close, os.open(claimed, os.O_RDONLY | os.O_EXCL))
    host.cleanup.callback(os.close, os.open(opened, os.O_RDONLY))
    upper = host.attach(stacked)
    host.fstab.write_text(f"{FSTAB}\n{listed} none swap sw 0 0\n")
    error = host.refuse(blank, mounted, claimed, opened, stacked, listed, "--format")
    assert f"{mounted}: is in use: it is mounted at /mnt/used" in error
    assert f"{claimed}: is in use by a mount" in error
    assert f"{opened}: is in use by process {os.getpid()}" in error
    assert f"{stacked}: is in use by {Path(upper).name}" in error
    assert f"{listed}: is listed in /etc/fstab" in error
    assert f"{blank}:" not in error


def test_small_and_read_only_devices_are_refused(host):
    blank, small = host.device(), host.device(64 * MIB)
    read_only = host.attach(host.images[host.device()], "--read-only")
    error = host.refuse(blank, small, read_only, "--format")
    assert f"{small}: has 64" in error and f"{read_only}: is read-only" in error


@pytest.mark.parametrize("script", ["exit 1", "echo {}", "kill -9 $$"])
def test_a_probe_that_fails_is_a_refusal(host, script):
    host.replace("wipefs", script)
    assert "cannot probe for signatures" in host.refuse(host.device(), "--format")


def test_silence_from_wipefs_is_confirmed_with_blkid(host):
    host.replace("wipefs", "exit 0")
    blank, used = host.device(), host.device()
    run("mkswap", used)
    error = host.refuse(blank, used, "--format")
    assert f"{used}: cannot probe for signatures" in error and f"{blank}:" not in error


def test_missing_prerequisites_are_found_before_any_change(host):
    device = host.device()
    assert "/mnt/nvme*: matches nothing" in host.refuse(device, "/mnt/nvme*", "--format")
    drive = host.mount_point("/mnt/drive")
    assert "inside the drive" in host.refuse(device, drive, "--format", "--mount-root", drive)
    broken = host.replace("mkfs.xfs", "exit 127")
    assert "mkfs.xfs failed" in host.refuse(device, "--format")
    broken.unlink()
    host.run("mount", "--bind", "-o", "ro", "/etc/fstab", "/etc/fstab")
    assert "cannot write /etc/fstab" in host.refuse(device, "--format")


def test_aliases_of_a_device_count_once(host):
    device = host.device()
    host.path("/mnt/link").symlink_to(device)
    os.mknod(host.path("/mnt/node"), os.stat(device).st_mode, os.stat(device).st_rdev)
    folders = host.create(device, "/mnt/[ln]*", "--drives", device, "--format")
    assert len(folders) == len(host.entries()) == 1


def test_two_paths_to_the_same_storage_are_refused(host):
    first = host.device()
    second = host.attach(host.images[first])
    assert f"same storage as {first}" in host.refuse(first, second, "--format")


@pytest.mark.parametrize("table", [partition_table(320 * 2048), None], ids=["table", "no-table"])
def test_a_device_is_refused_with_its_partition_but_the_partition_alone_is_not(host, table):
    device = host.device(322 * MIB, table)
    partition = add_partition(device)
    error = host.refuse(partition, device, "--format")
    assert f"{device}: has {'a signature' if table else 'the partition'}" in error
    [folder] = host.create(partition, "--format")
    assert host.source(folder) == [partition, "xfs"]


def test_a_partition_of_a_raid_member_is_refused(host):
    partition = add_partition(host.device(322 * MIB, raid_member()))
    assert "linux_raid_member" in host.refuse(partition, "--format")


INTERRUPTIONS = {
    "before-mkfs": ("mkfs.xfs", ""),
    # Byte 126 of the superblock is set until mkfs.xfs has finished.
    "during-mkfs": ("mkfs.xfs", r'$REAL "$@"; printf "\1" | dd of=DEVICE bs=1 seek=126'),
    "after-mkfs": ("mkfs.xfs", '$REAL "$@"'),
    "before-mount": ("mount", ""),
    "after-mount": ("mount", '$REAL "$@"'),
}


def interrupt(host, moment, victim, *devices):
    """Kills the command while it prepares the device `victim`."""
    program, step = INTERRUPTIONS[moment]
    step = step.replace("DEVICE", victim)
    script = f'case " $* " in *" {victim} "*) ;; *) exec $REAL "$@";; esac\n{step}\nkill -9 $PPID'
    path = host.replace(program, script)
    command = host.command(*devices, "--format")
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    assert done.returncode == -signal.SIGKILL, done.stdout + done.stderr
    path.unlink()


@pytest.mark.parametrize("moment", INTERRUPTIONS)
def test_an_interrupted_command_can_be_repeated(host, moment):
    devices = [host.device() for _ in range(3)]
    interrupt(host, moment, devices[1], *devices)
    first = uuid_of(devices[0])
    folders = host.create(*devices, "--format")
    assert uuid_of(devices[0]) == first
    assert [host.source(folder) for folder in folders] == [[device, "xfs"] for device in devices]
    assert [entry[0] for entry in host.entries()] == [f"UUID={uuid_of(it)}" for it in devices]


def test_files_that_appeared_after_an_interruption_stop_all_formatting(host):
    blank, device = host.device(), host.device()
    interrupt(host, "after-mount", device, device)
    photo = host.path(f"/mnt/enfilade/{uuid_of(device)}/photo")
    photo.write_text("mine")
    host.run("umount", device)
    before = head(blank)
    assert "is not empty" in host.fail(blank, device, "--format")
    assert (photo.read_text(), head(blank)) == ("mine", before)


def test_a_device_that_another_host_formatted_is_refused(host, tmp_path_factory):
    device = host.device()
    interrupt(host, "after-mkfs", device, device)
    with new_host(tmp_path_factory.mktemp("other")) as other:
        other.images = host.images
        assert "has a signature (xfs)" in other.refuse(device, "--format")


def test_a_signature_that_appears_after_the_check_is_not_overwritten(host):
    first, second = host.device(), host.device()
    host.replace("mkfs.xfs", f'[ "$1" = -V ] || mkswap {second}\nexec $REAL "$@"')
    assert "has a signature (swap)" in host.fail(first, second, "--format")
    assert run("blkid", "--probe", "-o", "value", "-s", "TYPE", second).strip() == "swap"


def test_empty_mount_points_are_drives(host):
    device = host.device()
    run("mkfs.ext4", "-q", device)
    host.run("mount", "--mkdir", device, "/mnt/nvme10")
    odd = host.mount_point('/mnt/nvme2 "$x" [é]\\')
    host.run("mount", "--mkdir", "--bind", odd, "/mnt/alias")
    assert host.create("/mnt/nvme*", odd, "/mnt/alias") == [odd, "/mnt/nvme10"]
    assert host.fstab.read_text() == FSTAB


def test_unsuitable_folders_are_refused(host):
    used, read_only, shared = (host.mount_point(f"/mnt/{it}") for it in ("used", "ro", "shared"))
    host.path(used + "/.hidden").touch()
    host.run("mount", "-o", "remount,ro", read_only)
    for name in ("a", "b"):
        host.path(f"{shared}/{name}").mkdir()
        host.run("mount", "--mkdir", "--bind", f"{shared}/{name}", f"/mnt/{name}")
    host.path("/mnt/plain").mkdir()
    error = host.refuse(used, read_only, "/mnt/?", "/mnt/plain")
    assert "/mnt/used: is not empty" in error
    assert "/mnt/ro: is not writable" in error
    assert "/mnt/b: is on the same file system as /mnt/a" in error
    assert "/mnt/plain: is not a mount point" in error
    assert "is not empty" in host.refuse(used, "--allow-folders")
    folders = ["/mnt/a", "/mnt/b", "/mnt/plain"]
    assert host.create(*folders, "--allow-folders") == folders
