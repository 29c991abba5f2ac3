#!/usr/bin/env python3
"""Measures a NAS volume beside plain XFS, a direct GET, s3fs and `rclone mount`.

    bench-nas.py ENFILADE speed RCLONE
    bench-nas.py ENFILADE frames FORMER_ENFILADE [MIB]
    bench-nas.py ENFILADE audit
    bench-nas.py ENFILADE memory [FILES]
    bench-nas.py ENFILADE history [FILES]

Needs root, boto3, xfsprogs, Samba, smbclient, s3fs and curl. It starts a temporary cluster on
loopback, and puts the volume and the plain folder on one XFS image. The sides take turns.
"""

import os
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

from benchmark import servers
from benchmark.processes import peak_mib, run_script

MIB, ROUNDS = 1024, 5
ENVIRONMENT = os.environ | servers.ENVIRONMENT | {"ENFILADE_LOG": "error"}
ENVIRONMENT |= {"AWSACCESSKEYID": servers.ROOT, "AWSSECRETACCESSKEY": servers.SECRET}


def run(*words: object) -> None:
    subprocess.run(list(map(str, words)), env=ENVIRONMENT, stdout=subprocess.DEVNULL, check=True)


def listens(port: int) -> bool:
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0


@contextmanager
def serving(serves: Callable[[], bool], *words: object) -> Iterator[int]:
    """Runs a server until the block ends, and gives its process id."""
    command, null = list(map(str, words)), subprocess.DEVNULL
    with subprocess.Popen(
        command, env=ENVIRONMENT, stdin=null, stdout=null, start_new_session=True
    ) as process:
        try:
            while not serves():
                if process.poll() is not None:
                    sys.exit(f"{command[0]} has ended")
                time.sleep(0.1)
            yield process.pid
        finally:
            process.terminate()


def compare(title: str, sides: dict[str, Callable[[], None]], before: Callable[[], None]) -> None:
    """Prints the median time of each side, and the speed of the first relative to it."""
    times: dict[str, list[float]] = {name: [] for name in sides}
    for _ in range(ROUNDS):
        for name, work in sides.items():
            before()
            began = time.monotonic()
            work()
            times[name].append(time.monotonic() - began)
    own = next(iter(times.values()))
    print(title)
    for name, other in times.items():
        ratio = statistics.median(theirs / ours for ours, theirs in zip(own, other, strict=True))
        print(f"  {name:14}{statistics.median(other):7.2f} s   volume at {ratio:.2f}", flush=True)


def read(path: Path) -> None:
    run("dd", f"if={path}", "of=/dev/null", "bs=1M", "status=none")


def write(path: Path) -> None:
    run("dd", "if=/dev/zero", f"of={path}", "bs=1M", f"count={MIB}", "conv=fsync", "status=none")


def resident(mount: Path, plain: Path) -> None:
    def clear() -> None:
        for path in files.values():
            path.unlink(missing_ok=True)
        os.sync()

    files = {"volume": mount / "large", "XFS": plain / "large"}
    compare("write and sync 1 GiB", {k: partial(write, v) for k, v in files.items()}, clear)
    write(files["volume"])
    compare("read 1 GiB, cached", {k: partial(read, v) for k, v in files.items()}, lambda: None)
    clear()


def small_files(mount: Path, plain: Path, folder: Path, other: str = "XFS") -> None:
    port, samba, frames = servers.free_ports(1)[0], folder / "samba", folder / "frames"
    for path in (samba, frames):
        path.mkdir()
    for number in range(500):
        (frames / f"{number:04}.exr").write_bytes(os.urandom(16384))
    places = ["private dir", "ncalrpc dir"]
    places += [f"{name} directory" for name in ("lock", "state", "cache", "pid")]
    lines = ["[global]", *(f"{name} = {samba}" for name in places), f"log file = {samba}/log"]
    lines += [f"smb ports = {port}", "interfaces = lo", "bind interfaces only = yes"]
    lines += ["map to guest = bad user", "guest account = root", "guest ok = yes", "writable = yes"]
    lines += ["vfs objects = streams_xattr acl_xattr", "[volume]", f"path = {mount}"]
    (samba / "smb.conf").write_text("\n".join([*lines, f"[{other}]", f"path = {plain}", ""]))

    def put(share: str) -> None:
        name = time.monotonic_ns()
        script = f"prompt; lcd {frames}; mkdir {name}; cd {name}; mput *"
        command = ["smbclient", f"//127.0.0.1/{share}", "-N", "-p", str(port), "-c", script]
        subprocess.run(command, capture_output=True, check=True)

    smbd = ["/usr/sbin/smbd", "--foreground", "--no-process-group", "-s", samba / "smb.conf"]
    with serving(partial(listens, port), *smbd):
        sides: dict[str, Callable[[], None]] = {k: partial(put, k) for k in ("volume", other)}
        compare("put 500 files of 16 KiB over SMB", sides, os.sync)


def streaming(mount: Path, folder: Path, cluster: servers.Enfilade, rclone: str) -> None:
    s3, endpoint = cluster.client(), cluster.endpoint
    s3.put_object(Bucket="bench", Key="cold", Body=os.urandom(MIB << 20))
    while not (mount / "cold").exists():
        time.sleep(0.1)
    url = s3.generate_presigned_url("get_object", {"Bucket": "bench", "Key": "cold"})
    remote = f":s3,provider=Other,env_auth,endpoint='{endpoint}':bench"
    peers = {name: folder / name for name in ("s3fs", "rclone")}
    with ExitStack() as stack:
        for path in peers.values():
            path.mkdir()
        options = f"url={endpoint},use_path_request_style,tmpdir={folder}"
        s3fs = ["s3fs", "bench", peers["s3fs"], "-f", "-o", options]
        stack.enter_context(serving(peers["s3fs"].is_mount, *s3fs))
        command = [rclone, "mount", "--config=", remote, peers["rclone"]]
        stack.enter_context(serving(peers["rclone"].is_mount, *command))
        # An open stub is not recalled, however often it is read.
        stack.enter_context((mount / "cold").open("rb"))
        sides: dict[str, Callable[[], None]] = {
            "volume": partial(read, mount / "cold"),
            "direct GET": partial(run, "curl", "--fail", "--silent", url),
            **{name: partial(read, path / "cold") for name, path in peers.items()},
        }
        compare("stream 1 GiB", sides, lambda: None)


class Link:
    """A relay to a gateway that delays each request by 50 ms, and counts the bytes that return."""

    def __init__(self, port: int) -> None:
        self.listener = socket.create_server(("127.0.0.1", 0), backlog=512)
        self.url = f"http://127.0.0.1:{self.listener.getsockname()[1]}"
        self.received: list[int] = []
        threading.Thread(target=self.accept, args=(port,), daemon=True).start()

    def accept(self, port: int) -> None:
        while True:
            client = self.listener.accept()[0]
            server = socket.create_connection(("127.0.0.1", port))
            for ends in ((client, server, True), (server, client, False)):
                ends[0].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                threading.Thread(target=self.pump, args=ends, daemon=True).start()

    def pump(self, source: socket.socket, sink: socket.socket, is_request: bool) -> None:
        with suppress(OSError):
            while data := source.recv(1 << 20):
                if is_request:
                    time.sleep(0.05)
                else:
                    self.received.append(len(data))
                sink.sendall(data)
        with suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


@contextmanager
def mounted(enfilade: str, backing: Path, init: list[str], *flags: object) -> Iterator[Path]:
    """A further volume, whose bucket has the name of its folder."""
    mount = backing.with_suffix(".mount")
    run(enfilade, "nas", "init", backing.name, "--backing", backing, *init)
    with serving(mount.is_mount, enfilade, "nas", "mount", backing, mount, "--supervised", *flags):
        yield mount


def cold_frames(
    programs: dict[str, str], disk: Path, cluster: servers.Enfilade, mebibytes: int
) -> None:
    """Reads 200 stubs in order. Each round has new ones, and both volumes are idle before it."""
    s3, port = cluster.client(), int(cluster.address.rpartition(":")[2])
    body = os.urandom(mebibytes << 20)
    times: dict[str, list[float]] = {name: [] for name in programs}
    for turn in range(3):
        for name, program in programs.items():
            link, bucket = Link(port), f"{name}{turn}"
            s3.create_bucket(Bucket=bucket)
            for number in range(200):
                s3.put_object(Bucket=bucket, Key=f"shot.{1001 + number}.exr", Body=body)
            with mounted(program, disk / bucket, ["--s3", link.url]) as mount:
                run(program, "nas", "sync", mount)
                link.received.clear()
                began = time.monotonic()
                if sum(path.read_bytes() == body for path in sorted(mount.iterdir())) != 200:
                    sys.exit("a frame is wrong or missing")
                times[name].append(time.monotonic() - began)
                time.sleep(2)
                fetched = sum(link.received) / (200 * len(body))
            print(f"  {name:8}{times[name][-1]:7.2f} s, {fetched:.3f} times the bytes", flush=True)
    ratios = [former / own for own, former in zip(*times.values(), strict=True)]
    print(f"200 cold frames of {mebibytes} MiB: {statistics.median(ratios):.1f} times as fast")


def memory(mount: Path, pid: int, count: int) -> None:
    """The worst case: the kernel remembers every file, and each waits for its upload."""
    for number in range(count):
        if number % 1000 == 0:
            (folder := mount / f"shot-{number // 1000}").mkdir()
        os.mknod(folder / f"frame-{number:07}.exr")
    report_memory(pid, count)


def report_memory(pid: int, count: int) -> None:
    print(f"{count} files: the daemon's peak memory is {peak_mib(pid):.0f} MiB")


def history(enfilade: str, mount: Path, pid: int, count: int) -> None:
    """Uploads a tenth of the files, and recovers that tree nine times."""

    def seconds(*words: object) -> float:
        began = time.monotonic()
        run(enfilade, "nas", *words)
        return time.monotonic() - began

    for number in range(tenth := count // 10):
        if number % 100 == 0:
            (folder := mount / f"show/shot-{number // 100}").mkdir(parents=True)
        (folder / f"frame-{number:07}.exr").write_text(str(number))
    seconds("sync", mount)
    for copy in range(9):
        took = seconds("recover", mount / "show", "--at=0s", "--to", mount / f"copy-{copy}")
        print(f"recovery {copy + 1}: {tenth / took:.0f} files a second", flush=True)
    for catalogs in range(1, 4):
        print(f"catalog {catalogs}: {seconds('sync', mount / 'show/shot-0'):.0f} s")
        print(f"history: {seconds('history', mount / 'copy-4/shot-0/frame-0000000.exr'):.2f} s")
    report_memory(pid, count)


def main(enfilade: str, mode: str, *more: str) -> None:
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        disk, mount = folder / "disk", folder / "mount"
        disk.mkdir()
        run("truncate", "-s", "8G", folder / "image")
        run("/usr/sbin/mkfs.xfs", "-q", folder / "image")
        run("mount", "-o", "loop", folder / "image", disk)
        stack.callback(run, "umount", "-l", disk)
        cluster = stack.enter_context(servers.enfilade(enfilade))
        ENVIRONMENT["ENFILADE_ADMIN"] = cluster.admin_url
        run(enfilade, "nas", "init", "bench", "--backing", disk / "volume")
        daemon = [enfilade, "nas", "mount", disk / "volume", mount, "--idle=1h", "--supervised"]
        pid = stack.enter_context(serving(mount.is_mount, *daemon))
        if mode == "memory":
            memory(mount, pid, int(more[0]) if more else 1_000_000)
            return
        if mode == "history":
            history(enfilade, mount, pid, int(more[0]) if more else 1_000_000)
            return
        if mode == "frames":
            size = int(more[1]) if more[1:] else 2
            cold_frames({"volume": enfilade, "former": more[0]}, disk, cluster, size)
            return
        if mode == "audit":
            flags = ["--idle=1h", "--audit-log", folder / "access.log"]
            with mounted(enfilade, disk / "logged", [], *flags) as logged:
                small_files(logged, mount, folder, "unlogged")
            return
        (disk / "plain").mkdir()
        resident(mount, disk / "plain")
        small_files(mount, disk / "plain", folder)
        streaming(mount, folder, cluster, *more)


if __name__ == "__main__":
    if len(sys.argv) < 3 or sys.argv[2] not in ("speed", "frames", "audit", "memory", "history"):
        sys.exit(__doc__)
    run_script(lambda: main(*sys.argv[1:]))
