"""A NAS volume gives the right bytes or an error: by any access method, in races and in crashes."""

import ctypes
import fcntl
import mmap
import os
import random
import shutil
import struct
import subprocess
import threading
import time
from contextlib import contextmanager, suppress
from pathlib import Path

import nas
import pytest
from nas import MIB, Volume

import cluster

FICLONE = 0x40049409
# A program, so that it can be executed too.
BODY = Path(shutil.which("echo")).read_bytes() + random.Random(1).randbytes(2 * MIB)
BODY += bytes(-len(BODY) % 4096)


@pytest.fixture(params=["xfs", "ext4"])
def disk(request, tmp_path):
    with nas.disk(tmp_path, request.param) as disk:
        yield disk


@pytest.fixture
def volume(server, disk, tmp_path):
    volume = Volume(server, disk.path / "volume", tmp_path / "mount")
    volume.set_up()
    return volume


@contextmanager
def descriptor(path, flags=os.O_RDONLY):
    number = os.open(path, flags, 0o644)
    try:
        yield number
    finally:
        os.close(number)


def by_mmap(file, _):
    # A failed fault is SIGBUS, so it runs in a child.
    script = "import mmap,sys; f=open(sys.argv[1]); m=mmap.mmap(f.fileno(), 0, prot=1); "
    script += "sys.stdout.buffer.write(m[:])"
    return subprocess.run(["python3", "-c", script, file], capture_output=True, check=True).stdout


def by_exec(file, _):
    output = subprocess.run([file, "ran"], executable=file, capture_output=True, check=True).stdout
    return BODY if output == b"ran\n" else output


def copied(call, target):
    def copy(file, outside):
        copy = file.with_suffix(".copy") if target == "within" else outside / file.name
        with descriptor(file) as source, descriptor(copy, os.O_WRONLY | os.O_CREAT) as sink:
            while call(source, sink):
                pass
        return copy.read_bytes()

    return copy


def by_command(*words, target="outside"):
    def copy(file, outside):
        copy = file.with_suffix(".copy") if target == "within" else outside / file.name
        subprocess.run([*words, file, copy], capture_output=True, check=True)
        return copy.read_bytes()

    return copy


def by_truncate(file, _):
    os.truncate(file, MIB)
    return file.read_bytes() + BODY[MIB:]


def by_o_trunc(file, _):
    file.write_bytes(b"new")
    return BODY if file.read_bytes() == b"new" else b""


def by_edit(file, _):
    with descriptor(file, os.O_WRONLY) as number:
        os.pwrite(number, BODY[5000:5010], 5000)
    return file.read_bytes()


def by_o_direct(file, _):
    with descriptor(file, os.O_DIRECT) as number, mmap.mmap(-1, len(BODY)) as buffer:
        return buffer[: os.preadv(number, [buffer], 0)]


def by_io_uring(file, _):
    libc, parameters = ctypes.CDLL(None), ctypes.create_string_buffer(120)
    buffer = ctypes.create_string_buffer(len(BODY))
    with descriptor(file) as number:
        ring = libc.syscall(425, 1, parameters)
        assert ring >= 0
        tail, completions = (struct.unpack_from("I", parameters, at)[0] for at in (44, 100))
        rings, entries = mmap.mmap(ring, 4096), mmap.mmap(ring, 64, offset=0x10000000)
        read = (22, number, 0, ctypes.addressof(buffer), len(BODY))
        struct.pack_into("BxxxiQQI", entries, 0, *read)
        struct.pack_into("I", rings, tail, 1)
        assert libc.syscall(426, ring, 1, 1, 1, None, None) == 1
        (result,) = struct.unpack_from("i", rings, completions + 8)
        for one in (rings, entries):
            one.close()
        os.close(ring)
    if result < 0:
        raise OSError(-result, "io_uring")
    return buffer.raw[:result]


def by_seek_hole(file, _):
    with descriptor(file) as number:
        start = os.lseek(number, 0, os.SEEK_DATA)
        return bytes(start) + os.pread(number, os.lseek(number, start, os.SEEK_HOLE) - start, start)


def by_tar(file, _):
    pack = subprocess.run(["tar", "-Scf", "-", file], capture_output=True, check=True).stdout
    return subprocess.run(["tar", "-xOf", "-"], input=pack, capture_output=True, check=True).stdout


METHODS = {
    "read": lambda file, _: file.read_bytes(),
    "mmap": by_mmap,
    "exec": by_exec,
    "sendfile": copied(lambda source, sink: os.sendfile(sink, source, None, MIB), "outside"),
    "copy_file_range": copied(lambda source, sink: os.copy_file_range(source, sink, MIB), "within"),
    "reflink": copied(lambda source, sink: fcntl.ioctl(sink, FICLONE, source), "within"),
    "truncate": by_truncate,
    "o_trunc": by_o_trunc,
    "edit": by_edit,
    "o_direct": by_o_direct,
    "io_uring": by_io_uring,
    "seek_hole": by_seek_hole,
    "cp_within": by_command("cp", target="within"),
    "cp_out": by_command("cp"),
    "mv": by_command("mv"),
    "tar": by_tar,
    "rsync": by_command("rsync", "--sparse"),
}


def try_all(folder, outside):
    """Returns the methods that fail. Each of the others must give the right bytes."""
    failed = set()
    for name, method in METHODS.items():
        try:
            assert method(folder / name, outside) == BODY, name
        except (OSError, subprocess.CalledProcessError):
            failed.add(name)
    return failed


def test_all_17_methods_give_the_bytes_or_an_error(disk, tmp_path):
    assert len(METHODS) == 17
    outside = disk.path / "outside"
    outside.mkdir()
    with cluster.start(tmp_path) as server:
        volume = Volume(server, disk.path / "volume", tmp_path / "mount")
        volume.set_up()
        with volume.mounted():
            for folder in ("up", "cluster down", "daemon dead"):
                (volume.path / folder).mkdir()
                for name in METHODS:
                    (volume.path / folder / name).write_bytes(BODY)
                    (volume.path / folder / name).chmod(0o755)
            assert volume.run("migrate")["files"]["migrated"]["files"] == 51
            assert try_all(volume.path / "up", outside) == {"reflink"}
    with volume.mounted("--deadline=200ms"):
        assert try_all(volume.path / "cluster down", outside) == set(METHODS) - {"o_trunc"}
        with (volume.path / "daemon dead/read").open("rb") as reader:
            volume.kill()
            with pytest.raises(OSError):
                reader.read()
        assert try_all(volume.path / "daemon dead", outside) == set(METHODS)


def test_a_mapping_or_a_descriptor_of_a_dead_daemon_keeps_its_file_resident(volume):
    with volume.mounted():
        for name in ("mapped", "open"):
            (volume.path / name).write_bytes(BODY)
        libc = ctypes.CDLL(None)
        libc.mmap.restype = ctypes.c_void_p
        with descriptor(volume.path / "mapped", os.O_RDWR) as number:
            address = libc.mmap(None, len(BODY), 3, mmap.MAP_SHARED, number, ctypes.c_long(0))
        with descriptor(volume.path / "open") as number:
            volume.kill()
            volume.start()
            assert volume.run("migrate", ok=False).count("the file is open") >= 2
            assert os.pread(number, len(BODY), 0) == BODY
        ctypes.memmove(address, b"late", 4)
        libc.munmap(ctypes.c_void_p(address), len(BODY))
        volume.run("migrate")
        assert (volume.path / "mapped").read_bytes() == b"late" + BODY[4:]


def random_step(dice):
    """An operation on a tree, whose result must be the same in any."""
    first, second = (f"{dice.choice('ab')}/{dice.randrange(6)}" for _ in range(2))
    offset, data = dice.randrange(300_000), dice.randbytes(dice.randrange(1, 200_000))

    def opened(action, flags=os.O_RDWR):
        def step(root):
            with descriptor(root / first, flags) as number:
                return action(number)

        return step

    def mapped(number):
        if size := os.fstat(number).st_size:
            with mmap.mmap(number, size) as memory:
                memory[offset % size] ^= 0xFF

    def timed(root):
        os.utime(root / first, ns=(1, offset))
        time.sleep(0.01)
        return (root / first).stat().st_mtime_ns

    return dice.choice(
        [
            lambda root: (root / first).write_bytes(data),
            lambda root: (root / first).read_bytes(),
            lambda root: (root / first).read_bytes(),
            lambda root: (root / first).stat().st_size,
            lambda root: os.truncate(root / first, offset),
            lambda root: os.rename(root / first, root / second),
            lambda root: os.link(root / first, root / second),
            lambda root: os.unlink(root / first),
            lambda root: os.chmod(root / first, offset & 0o777),
            opened(lambda number: os.pwrite(number, data, offset), os.O_RDWR | os.O_CREAT),
            opened(lambda number: os.write(number, data), os.O_WRONLY | os.O_APPEND),
            opened(lambda number: os.pread(number, len(data), offset), os.O_RDONLY),
            opened(lambda number: os.posix_fallocate(number, offset, len(data))),
            opened(mapped),
            timed,
        ]
    )


@contextmanager
def migrating(volume):
    """Migrates all files again and again. Yields the number of stubs after each pass."""
    stop, stubs = threading.Event(), []

    def work():
        while not stop.is_set():
            volume.run("migrate", ok=None)
            with suppress(OSError):
                paths = list(volume.backing.glob("[ab]/*"))
                stubs.append(sum(volume.state(path) == "migrated" for path in paths))

    thread = threading.Thread(target=work)
    thread.start()
    try:
        yield stubs
    finally:
        stop.set()
        thread.join()


@pytest.fixture
def hasty_volume(disk, tmp_path):
    """Frees files without waiting seconds for the saved changes, which no busy file would last."""
    with cluster.start(tmp_path, "--backup-interval", "off") as server:
        volume = Volume(server, disk.path / "volume", tmp_path / "mount")
        volume.set_up()
        yield volume


def test_random_operations_agree_with_a_plain_folder_while_files_migrate(hasty_volume, disk):
    volume = hasty_volume

    def outcome(step, root):
        try:
            return step(root)
        except OSError as error:
            return error.errno

    dice, plain = random.Random(int(os.environ.get("PROPTEST_RNG_SEED", "1"))), disk.path / "plain"
    with volume.mounted("--idle", "0s"):
        for folder in (root / name for root in (plain, volume.path) for name in "ab"):
            folder.mkdir(parents=True)
        with migrating(volume) as stubs:
            number, deadline = 0, time.monotonic() + cluster.TIMEOUT
            while number < 1500 or sum(stubs) < 25:
                step, number = random_step(dice), number + 1
                assert outcome(step, volume.path) == outcome(step, plain), number
                assert time.monotonic() < deadline, stubs
                time.sleep(0.01)
        assert nas.snapshot(volume.path, times=False) == nas.snapshot(plain, times=False)
        assert "failed" not in volume.run("check", "", "--deep")["files"]


def test_50_kills_and_power_cuts_lose_no_synced_data(volume, disk):
    """Half of them on each file system. Each strikes as a mark changes, or at a random time."""
    dice, expected, size = random.Random(1), {}, 6 * MIB

    def write(name, offset, data):
        with descriptor(volume.path / name, os.O_RDWR | os.O_CREAT) as number:
            os.pwrite(number, data, offset)
            os.fsync(number)
        old = expected.get(name, (b"", 0))[0]
        content = old[:offset] + data + old[offset + len(data) :]
        expected[name] = (content, (volume.path / name).stat().st_mtime_ns)

    with volume.mounted():
        for name in "abc":
            write(name, 0, dice.randbytes(size))
        for number in range(25):
            verb, goal = [("recall", "premigrated"), ("migrate", "migrated")][number % 2]
            write(dice.choice("abc"), dice.randrange(size // 2), dice.randbytes(MIB))
            volume.run("migrate" if verb == "recall" else dice.choice(["recall", "status"]))
            watched = [name for name in "abc" if volume.state(name) != goal]
            words = [os.environ["ENFILADE"], "nas", verb, volume.path]
            command = subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
            if number % 5 == 4:
                time.sleep(dice.uniform(0, 0.3))
            else:
                while command.poll() is None and goal not in map(volume.state, watched):
                    pass
            has_power = number % 3 == 2
            if not has_power:
                disk.cut_power(keeps_journal=number % 4 != 3)
            volume.kill()
            command.wait()
            if not has_power:
                disk.unmount()
                disk.mount()
            volume.start()
            for name, (content, mtime) in expected.items():
                path = volume.path / name
                assert path.read_bytes() == content, (number, name, volume.state(name))
                assert path.stat().st_mtime_ns == mtime, (number, name, volume.state(name))
        volume.run("migrate")
        assert volume.run("check", "", "--deep")["files"]["verified"]["files"] == 3
        assert sorted(os.listdir(volume.path)) == ["a", "b", "c"]
