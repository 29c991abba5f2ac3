#!/usr/bin/env python3
"""Compares the costs of the profiles 12+4 and 4+2, and measures overwrites at 4+2. Needs boto3.

Every measurement has a fresh cluster on loopback: 8 processes with 3 drives each, below TMPDIR.

  cpu        CPU time of all server processes for PUT and GET. The profiles take turns, and a
             figure is the median of the rounds.
  rebuild    Bytes read from the surviving drives after the loss of one enclosure, without the
             read-back of the rebuilt bytes. Fragments that a rebuild decodes for another lost
             member are verified once more by that member's own move, and that read counts.
  overwrite  Bytes written to drives that live objects fill by half. A pass overwrites half as many
             random objects as there are, and waits about 2 minutes until the old data is freed.
             Waste builds up over the passes, so a steady state needs several. Logs count as idle
             after a minute; --quiet-seconds 70 waits for their compaction too.

With the defaults, a run needs 3 to 4 minutes and less than 4 GiB on two cores.
"""

import argparse
import os
import random
import re
import statistics
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from http.client import HTTPConnection

from benchmark.cases import GIB, KIB, MIB, WARM_UP, Case
from benchmark.load import run_load
from benchmark.processes import Failure, progress, run_script
from benchmark.servers import (
    Enfilade,
    enfilade,
    http_get,
)

ENCLOSURES, DRIVES = 8, 3
NARROW, WIDE = PROFILES = ("4+2", "12+4")
PARTS = ("cpu", "rebuild", "overwrite")
BUCKET, WRITERS, CLIENTS = "widen", 16, 4
# Whole stripes of both profiles.
REBUILT_SIZE = 3 * MIB
# The least `garbage_grace`, and the time in which all drives report their space.
GRACE_SECONDS, REPORT_SECONDS = 90, 5
TRAFFIC = re.compile(
    r'^enfilade_storage_node_traffic_bytes_total\{cause="(\w+)",direction="(\w+)"\} (\S+)$',
    re.MULTILINE,
)


class Cluster:
    def __init__(self, servers: Enfilade) -> None:
        self.servers, self.admin, self.s3 = servers, servers.admin, servers.client()

    def put(self, keys: Sequence[int], size: int) -> None:
        body = os.urandom(size)

        def write(share: Sequence[int]) -> None:
            with closing(self.servers.connect()) as connection:
                for key in share:
                    place = {"Bucket": BUCKET, "Key": str(key)}
                    url = self.s3.generate_presigned_url("put_object", place)
                    connection.request("PUT", url.removeprefix(self.servers.endpoint), body)
                    response = connection.getresponse()
                    text = response.read()
                    if response.status != 200:
                        raise Failure(f"PUT failed with {response.status}: {text!r}")

        with ThreadPoolExecutor(WRITERS) as pool:
            list(pool.map(write, (keys[first::WRITERS] for first in range(WRITERS))))

    def traffic(self, direction: str, without: int | None = None) -> Counter[str]:
        """The bytes so far by cause, on the drives of all enclosures except `without`."""
        total: Counter[str] = Counter()
        for enclosure in self.servers.run_file["enclosures"]:
            if enclosure["id"] == without:
                continue
            connection = HTTPConnection(enclosure["admin"], timeout=30)
            status, page = http_get(connection, "/metrics")
            if status != 200:
                raise Failure(f"/metrics of enclosure {enclosure['id']} answered {status}")
            for cause, way, value in TRAFFIC.findall(page.decode()):
                total[cause] += int(float(value)) if way == direction else 0
        return total

    def used(self) -> int:
        return int(self.admin("status")["space"]["used"])


@contextmanager
def start(args: argparse.Namespace, profile: str, *flags: str) -> Iterator[Cluster]:
    up = ["--processes", "--enclosures", str(ENCLOSURES), "--drives", str(DRIVES)]
    up += ["--profile", profile, "--backup-interval", "off"]
    with enfilade(args.enfilade, *up, *flags) as servers:
        cluster = Cluster(servers)
        servers.wait_until("become healthy", lambda: cluster.admin("status")["healthy"])
        cluster.s3.create_bucket(Bucket=BUCKET)
        yield cluster


def compare(title: str, figures: dict[str, float], note: str = "") -> None:
    narrow, wide = figures[NARROW], figures[WIDE]
    print(f"{title}: {NARROW} {narrow:.2f}, {WIDE} {wide:.2f}, ratio {wide / narrow:.2f}{note}")


def measure_cpu(args: argparse.Namespace) -> None:
    # GET is first, because PUT leaves more garbage behind.
    costs: dict[str, dict[str, list[float]]] = {"get": {}, "put": {}}
    for turn in range(1, args.rounds + 1):
        for profile in PROFILES:
            progress(f"CPU, round {turn} of {args.rounds}: {profile}")
            with start(args, profile) as cluster:
                warm_up = partial(run_load, cluster.servers, args.enfilade, WARM_UP, 1)
                cluster.servers.wait_until("accept writes", warm_up)
                for load, by_profile in costs.items():
                    case = Case(load, load, args.object_mib * MIB, CLIENTS, 2 * CLIENTS)
                    cluster.servers.settle()
                    run = run_load(cluster.servers, args.enfilade, case, args.seconds)
                    cost = run["cpu_seconds"] * GIB / (run["requests"] * case.size)
                    by_profile.setdefault(profile, []).append(cost)
    for load, by_profile in costs.items():
        pairs = zip(by_profile[NARROW], by_profile[WIDE], strict=True)
        ratios = " ".join(f"{wide / narrow:.2f}" for narrow, wide in pairs)
        medians = {profile: statistics.median(rounds) for profile, rounds in by_profile.items()}
        title = f"CPU seconds per GiB, {load.upper()} of {args.object_mib} MiB"
        compare(title, medians, f" (rounds: {ratios})")


def rebuild(args: argparse.Namespace, profile: str) -> tuple[float, float]:
    """The bytes read per rebuilt byte, and per stored object byte."""
    count = -(-args.stored_mib * MIB // REBUILT_SIZE)
    stored = count * REBUILT_SIZE
    # Many small volumes give each enclosure about the same share.
    target = max(MIB, stored // 256)
    with start(args, profile, "--volume-target", f"{target // KIB}KiB") as cluster:
        wait_until = cluster.servers.wait_until
        cluster.put(range(count), REBUILT_SIZE)
        wait_until("report the stored data", lambda: cluster.used() >= stored * 4 // 3)
        by_use = sorted(cluster.admin("status")["enclosures"], key=lambda one: one["space"]["used"])
        lost = by_use[ENCLOSURES // 2]["id"]

        def repaired(direction: str) -> int:
            return cluster.traffic(direction, without=lost)["repair"]

        def missing() -> int:
            return int(cluster.admin("rebalance", "status")["missing_shards"])

        def misses_fewer(than: int) -> bool:
            return missing() < than

        read, written = repaired("read"), repaired("write")
        cluster.admin("enclosure", "stop", str(lost))
        # The command is refused until the cluster has noticed the outage.
        wait_until("give up the enclosure", lambda: cluster.admin("enclosure", "out", str(lost)))
        wait_until("begin to rebuild", lambda: repaired("write") > written)
        while left := missing():
            wait_until("rebuild further shards", partial(misses_fewer, left))
        read, written = repaired("read") - read, repaired("write") - written
    return (read - written) / written, (read - written) / stored


def measure_rebuild(args: argparse.Namespace) -> None:
    per_rebuilt, per_stored = {}, {}
    for profile in PROFILES:
        progress(f"Rebuild: {profile}")
        per_rebuilt[profile], per_stored[profile] = rebuild(args, profile)
    compare("Rebuild of an enclosure, bytes read per rebuilt byte", per_rebuilt)
    compare("Rebuild of an enclosure, bytes read per stored object byte", per_stored)


@contextmanager
def overwrite_pass(
    cluster: Cluster, count: int, size: int, quiet_seconds: int, number: int
) -> Iterator[None]:
    """Overwrites objects, runs the block during the grace period, and prints the result."""
    progress(f"Overwrites: pass {number}")
    before, keys = (
        cluster.traffic("write"),
        random.Random(number).choices(range(count), k=count // 2),
    )
    cluster.put(keys, size)
    end, sent = time.monotonic() + GRACE_SECONDS, len(keys) * size
    time.sleep(REPORT_SECONDS)
    peak = cluster.used()
    yield
    time.sleep(max(0, end - time.monotonic()))
    cluster.servers.wait_until("free the old data", lambda: cluster.used() < peak - sent // 2)
    last = None
    while (now := (cluster.traffic("write"), cluster.used() // MIB)) != last:
        last = now
        time.sleep(quiet_seconds)
    causes = (now[0] - before).most_common()
    shares = ", ".join(f"{cause} {written / sent:.3f}" for cause, written in causes)
    total = sum(written for _, written in causes) / sent
    fill = cluster.used() / cluster.admin("status")["drives"]["capacity"]
    print(
        f"Overwrites of {size // KIB} KiB at {NARROW}, pass {number}, bytes written per client "
        f"byte: {total:.2f} ({shares}); the drives end {fill:.0%} full"
    )


@contextmanager
def measure_overwrites(args: argparse.Namespace) -> Iterator[None]:
    """The block runs while the last pass waits."""
    capacity, size = args.drive_mib * MIB, args.small_kib * KIB
    # Half of the raw space, at 1.5 raw bytes for each byte.
    count = ENCLOSURES * DRIVES * capacity // 3 // size
    flags = ["--drive-capacity", f"{args.drive_mib}MiB", "--volume-target", f"{capacity // 16}B"]
    with start(args, NARROW, *flags, "--limit", f"garbage_grace={GRACE_SECONDS}s") as cluster:
        progress(f"Overwrites: writing {count} objects")
        cluster.put(range(count), size)
        for number in range(1, args.passes):
            with overwrite_pass(cluster, count, size, args.quiet_seconds, number):
                pass
        with overwrite_pass(cluster, count, size, args.quiet_seconds, args.passes):
            yield


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("enfilade", type=os.path.abspath, metavar="BINARY")
    parser.add_argument("--only", choices=PARTS, help="runs one measurement")
    numbers = [
        ("rounds", 3, 1, "cpu: rounds"),
        ("seconds", 2, 1, "cpu: duration of each load"),
        ("object-mib", 16, 1, "cpu: size of an object"),
        ("stored-mib", 384, 48, "rebuild: size of all objects"),
        # Smaller objects get the shortened code, which takes more than 1.5 raw bytes per byte.
        ("small-kib", 100, 33, "overwrite: size of an object"),
        ("drive-mib", 64, 64, "overwrite: capacity of a drive"),
        ("passes", 1, 1, "overwrite: passes"),
        ("quiet-seconds", 10, 1, "overwrite: time without a change that ends a pass"),
    ]
    for name, default, _, text in numbers:
        text += f"; default: {default}"
        parser.add_argument(f"--{name}", type=int, default=default, metavar="N", help=text)
    args = parser.parse_args()
    for name, _, least, _ in numbers:
        if getattr(args, name.replace("-", "_")) < least:
            parser.error(f"--{name} must be at least {least}")
    if args.small_kib * KIB > args.drive_mib * MIB // 16:
        parser.error("--small-kib must be at most a sixteenth of a drive")
    if not os.path.isfile(args.enfilade) or not os.access(args.enfilade, os.X_OK):
        parser.error(f"{args.enfilade} is not a program")
    return args


def main() -> None:
    args = parse_arguments()
    print(f"{ENCLOSURES} enclosures of {DRIVES} drives. A ratio is {WIDE} over {NARROW}.")
    if args.only in (None, "cpu"):
        measure_cpu(args)
    if args.only == "rebuild":
        measure_rebuild(args)
    elif args.only != "cpu":
        # Both count bytes, so they may share the machine.
        with measure_overwrites(args):
            if not args.only:
                measure_rebuild(args)


if __name__ == "__main__":
    run_script(main)
