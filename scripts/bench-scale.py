#!/usr/bin/env python3
"""Measures what must not grow with the size of a cluster. Needs boto3.

    bench-scale.py ENFILADE idle [OBJECTS]  idle CPU, status, saved changes and memory at N and 10 N
    bench-scale.py ENFILADE rebuild         a lost drive, with 6 and 24 drives in an enclosure
    bench-scale.py ENFILADE fragments       the CPU time to rebuild a small fragment
    bench-scale.py ENFILADE restore         metadata that exceeds each node's capacity, under load
    bench-scale.py ENFILADE merge           sparse volumes, and a backup from before their merge
    bench-scale.py ENFILADE extract         small images per CPU second

Each starts temporary clusters on loopback, prints its figures, and fails if one is out of bounds.
N is 200,000 objects by default, with a partition for 10,000 and a volume for 200 of them.
"""

import asyncio
import json
import os
import random
import re
import shutil
import statistics
import struct
import subprocess
import sys
import time
import zlib
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any
from urllib.request import urlopen

from benchmark.processes import Failure, peak_mib, run_script
from benchmark.servers import (
    Enfilade,
)

BUCKET = "bench"
MIB, CONNECTIONS, PATIENCE_SECONDS = 1 << 20, 64, 900
REBUILT = r"^enfilade_storage_node_rebuilt_fragments_total\S* (\d+)"
MANY_VOLUMES = "--enclosures 3 --profile 2+1 --limit new_volumes_a_minute=65536"


def key(number: int) -> str:
    return f"{number:08}"


def body(number: int, size: int) -> bytes:
    """Content that the metadata store cannot compress."""
    return random.Random(number).randbytes(size)


def image(number: int, size: int) -> bytes:
    """A grey PNG image of about this size."""

    def chunk(content: bytes) -> bytes:
        return struct.pack(f">I{len(content)}sI", len(content) - 4, content, zlib.crc32(content))

    head = chunk(b"IHDR" + struct.pack(">IIB4x", size, 1, 8))
    pixels = chunk(b"IDAT" + zlib.compress(b"\0" + body(number, size)))
    return b"\x89PNG\r\n\x1a\n" + head + pixels + chunk(b"IEND")


def until(test: Callable[[], object], seconds: float = PATIENCE_SECONDS) -> float:
    start = time.monotonic()
    while not test():
        if time.monotonic() > start + seconds:
            sys.exit("timed out")
        time.sleep(0.5)
    return time.monotonic() - start


def require(holds: bool, what: str) -> None:
    if not holds:
        sys.exit(f"failed: {what}")


class Cluster:
    def __init__(self, servers: Enfilade, flags: list[str]) -> None:
        self.servers, self.flags, self.data = servers, flags, servers.data
        self.start()
        s3 = servers.client()
        s3.create_bucket(Bucket=BUCKET)
        resource = f"arn:aws:s3:::{BUCKET}/*"
        allow = {
            "Effect": "Allow",
            "Principal": "*",
            "Action": "s3:*",
            "Resource": resource,
        }
        policy = {"Version": "2012-10-17", "Statement": [allow]}
        s3.put_bucket_policy(Bucket=BUCKET, Policy=json.dumps(policy))

    def start(self) -> None:
        self.servers.launch(*self.flags)
        self.servers.wait_ready(PATIENCE_SECONDS)

    def admin(self, *words: str) -> Any:
        """The command's JSON; None if it fails."""
        with suppress(Failure):
            return self.servers.admin(*words)
        return None

    def send(
        self,
        method: str,
        numbers: Iterable[int],
        size: int,
        make: Callable[[int, int], bytes] = body,
    ) -> None:
        """Writes, deletes or verifies objects, with anonymous requests."""
        address, queue = self.servers.address, iter(numbers)

        async def connection() -> None:
            host, port = address.rsplit(":", 1)
            reader, writer = await asyncio.open_connection(host, int(port))
            for number in queue:
                content = make(number, size)
                sent = content if method == "PUT" else b""
                head = f"{method} /{BUCKET}/{key(number)} HTTP/1.1\r\nHost: {address}\r\n"
                for _ in range(60):
                    writer.write(f"{head}Content-Length: {len(sent)}\r\n\r\n".encode() + sent)
                    response = await reader.readuntil(b"\r\n\r\n")
                    length = re.search(rb"(?i)content-length: (\d+)", response)
                    got = await reader.readexactly(int(length[1]) if length else 0)
                    if not response.startswith(b"HTTP/1.1 503"):
                        break
                    writer.close()
                    await asyncio.sleep(1)
                    reader, writer = await asyncio.open_connection(host, int(port))
                require(response.startswith(b"HTTP/1.1 20"), f"{method} {number}: {got!r}")
                require(method != "GET" or got == content, f"the content of {number}")
            writer.close()

        async def run() -> None:
            await asyncio.gather(*(connection() for _ in range(CONNECTIONS)))

        asyncio.run(run())

    def split(self, numbers: Iterable[int]) -> None:
        """Splits the last partition at each of some ascending keys."""
        for number in numbers:

            def is_split(at: str = f"{BUCKET}/{key(number)}") -> bool:
                groups = self.admin("partition", "list")[1:]
                last = next(group for group in groups if not group["range"][1])
                is_done: bool = last["range"][0] == at
                return is_done or bool(
                    self.admin("partition", "split", str(last["id"]), "--at", at)
                )

            until(is_split)

    def fill_volumes(self, count: int, first: int, size: int, each_second: int) -> None:
        """Writes slowly, so that volumes are sealed near their target, until there are `count`."""
        while (missing := count - self.sealed()) > 0:
            for _ in range(min(20, 1 + missing // each_second)):
                start = time.monotonic()
                self.send("PUT", range(first, first + each_second), size)
                first += each_second
                time.sleep(max(0, start + 1 - time.monotonic()))

    def cpu(self) -> float:
        """The CPU seconds of the server and of its finished children."""
        fields = Path(f"/proc/{self.servers.pid}/stat").read_text().rsplit(")", 1)[1].split()
        return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")

    def saved_bytes(self, kinds: str) -> int:
        pattern = f"enclosures/1/**/meta-backups/changes/*/*/{kinds}"
        return sum(file.stat().st_size for file in self.data.glob(pattern))

    def sealed(self) -> int:
        return sum(volume["state"] == "sealed" for volume in self.admin("volume", "list"))

    def is_rebuilt(self, lost: str) -> bool:
        volumes = self.admin("volume", "list")
        return all(it and it["drive"] != lost for volume in volumes for it in volume["members"])

    def restore(self, *words: str) -> float:
        """Loses all metadata replicas, and returns the time until the cluster accepts writes."""
        self.servers.stop()
        for meta in self.data.glob("enclosures/*/meta"):
            shutil.rmtree(meta)
        start, restore = time.monotonic(), [self.servers.program, "meta", "restore", *words]
        restore += ["--data", str(self.data)]
        until(lambda: subprocess.call(restore, env=self.servers.environment) == 0, 5)
        self.start()
        until(lambda: self.admin("meta", "restore", "finish"))
        return time.monotonic() - start


@contextmanager
def cluster(program: str, flags: str) -> Iterator[Cluster]:
    with closing(Enfilade(program)) as servers:
        yield Cluster(servers, flags.split())


def load(one: Cluster, objects: int) -> None:
    one.split(range(10_000, objects, 10_000))
    with ThreadPoolExecutor() as pool:
        volumes = pool.submit(one.fill_volumes, objects // 200, objects, 40_000, 72)
        one.send("PUT", range(objects), 16)
        volumes.result()


def figures(one: Cluster, objects: int, idle: float, status: float) -> list[float]:
    saved = one.saved_bytes("[ls]*")
    one.send("PUT", range(1, objects, objects // 2000), 16)
    time.sleep(12)
    saved = one.saved_bytes("[ls]*") - saved
    peak = peak_mib(one.servers.pid)
    print(
        f"{objects} objects, {len(one.admin('partition', 'list')) - 1} partitions, "
        f"{one.sealed()} volumes: idle {idle:.1%} of a core, status {status * 1000:.0f} ms, "
        f"{saved} bytes saved for 2000 writes, at most {peak:.0f} MiB"
    )
    print(f"restored in {one.restore('--latest'):.0f} s")
    one.servers.stop()
    return [idle, status, saved]


def idle(program: str, objects: str = "200000") -> None:
    flags = f"{MANY_VOLUMES} --drives 24 --volume-target 16KiB"
    sizes = int(objects), 10 * int(objects)
    with cluster(program, flags) as first, cluster(program, flags) as second:
        both = first, second
        with ThreadPoolExecutor() as pool:
            list(pool.map(load, both, sizes))
        # Bases, rebalancing and compaction follow the writes.
        time.sleep(240)
        before = [one.cpu() for one in both]
        time.sleep(120)
        shares = [(one.cpu() - cpu) / 120 for one, cpu in zip(both, before, strict=True)]
        turns = [[until(partial(one.admin, "status")) for one in both] for _ in range(31)]
        statuses = map(statistics.median, zip(*turns, strict=True))
        small, large = map(figures, both, sizes, shares, statuses)
    subprocess.check_call([program, "memory", "--drives", "72", "--clients", str(CONNECTIONS)])
    ratios = [after / before for before, after in zip(small, large, strict=True)]
    print("ratios of idle CPU, status and saved bytes:", *(f"{one:.2f}" for one in ratios))
    require(max(ratios) <= 2, "a cost has more than doubled")


def rebuild_seconds(program: str, drives: int) -> float:
    flags = f"{MANY_VOLUMES} --drives {drives} --drive-capacity 1GiB"
    with cluster(program, f"{flags} --volume-target 1MiB --limit rebuild_rate=256KiB/s") as one:
        # One drive rebuilds a whole shard, so all can share only if there are more shards.
        one.fill_volumes(48 * drives, 0, MIB // 2, drives)
        one.admin("settings", "set", "--pace-floor", "256KiB", "--pace-ceiling", "256KiB")
        listed = sorted(one.admin("drive", "list"), key=lambda drive: drive["shards"])
        lost = listed[len(listed) // 2]["id"]
        plan = one.admin("plan", "fail", "--drive", lost)
        require(one.admin("drive", "fail", lost, "--force"), "drive fail")
        took, mib = until(lambda: one.is_rebuilt(lost)), plan["rebuilt_bytes"] / MIB
        print(f"{drives} drives: {mib:.0f} MiB in {took:.0f} s, predicted {plan['seconds']} s")
        require(1 / 1.5 <= plan["seconds"] / took <= 1.5, "the prediction is off")
        return float(took / mib)


def rebuild(program: str) -> None:
    ratio = rebuild_seconds(program, 6) / rebuild_seconds(program, 24)
    print(f"24 drives rebuild {ratio:.1f} times as fast as 6")
    require(ratio >= 3, "the rebuild does not scale")


def fragments(program: str) -> None:
    with cluster(program, "--enclosures 6 --drives 2") as one:
        one.send("PUT", range(40_000), 33 << 10)
        time.sleep(20)
        lost = max(one.admin("drive", "list"), key=lambda drive: drive["shards"])["id"]
        before = one.cpu()
        require(one.admin("drive", "fail", lost, "--force"), "drive fail")
        until(lambda: one.is_rebuilt(lost))
        cpu = one.cpu() - before
        with urlopen(f"{one.servers.admin_url}/metrics") as response:
            count = sum(map(int, re.findall(REBUILT, response.read().decode(), re.MULTILINE)))
        print(f"{count} fragments, each in {cpu / count * 1e6:.0f} µs of CPU time")


def restore(program: str) -> None:
    capacity, objects, size = 512 * MIB, 36_000, 16_000
    flags = f"--processes --enclosures 9 --drives 1 --meta-capacity {capacity}"
    with cluster(program, flags) as one:
        one.split(range(objects // 18, objects - 18, objects // 18))
        time.sleep(60)
        one.send("PUT", (number * 7919 % objects for number in range(objects)), size)
        acknowledged: list[tuple[int, float]] = []
        start = time.monotonic()
        while time.monotonic() < start + 70:
            number = objects + len(acknowledged)
            one.send("PUT", [number], size)
            acknowledged.append((number, time.monotonic()))
        end = time.monotonic()
        took = one.restore("--latest")
        older = [number for number, at in acknowledged if at < end - 60]
        one.send("GET", [*range(objects), *older], size)
        print(
            f"restored {objects * size // MIB} MiB onto {capacity // MIB} MiB nodes in {took:.0f} s"
        )


def merge(program: str) -> None:
    flags = "--enclosures 3 --drives 1 --profile 2+1 --volume-target 4MiB --limit garbage_grace=90s"
    with cluster(program, flags) as one:
        kept = range(0, 2000, 10)
        # Faster writes would overfill a few volumes, which would then not become sparse.
        for first in range(0, 2000, 20):
            one.send("PUT", range(first, first + 20), 200_000)
            time.sleep(1)
        backup, before = str(one.servers.folder / "backup"), one.sealed()
        require(one.admin("meta", "backup", backup), "the backup")
        one.send("DELETE", (number for number in range(2000) if number not in kept), 0)
        took = until(lambda: one.sealed() <= before / 4)
        print(f"{before} volumes became {one.sealed()} in {took:.0f} s")
        one.restore(backup)
        one.send("GET", kept, 200_000)
        print(f"the earlier backup restored all {len(kept)} remaining objects")


def extract(program: str) -> None:
    with cluster(program, "--enclosures 6") as one:
        count = 3000
        one.send("PUT", range(count), 50_000, image)
        before, start = one.cpu(), time.monotonic()
        require(
            one.admin("bucket", "set", BUCKET, "--extract", "on", "--wait"),
            "the extraction",
        )
        cpu, took = one.cpu() - before, time.monotonic() - start
        found = one.servers.command("search", BUCKET, "image.width = 50000")
        require(all(key(number) in found for number in range(count)), "the extracted fields")
        print(f"{count / cpu:.0f} images per CPU second, {count / took:.0f} per second")


def main() -> None:
    runs: dict[str, Callable[..., None]] = {
        run.__name__: run for run in (idle, rebuild, fragments, restore, merge, extract)
    }
    if len(sys.argv) < 3 or sys.argv[2] not in runs:
        sys.exit(__doc__)
    runs[sys.argv[2]](os.path.abspath(sys.argv[1]), *sys.argv[3:])


if __name__ == "__main__":
    run_script(main)
