#!/usr/bin/env python3
"""Measures how write bandwidth grows when a cluster grows from 6 to 12 enclosures. Needs boto3.

    bench-growth.py ENFILADE

Starts a temporary single-process cluster on loopback, with each drive limited to 2 MiB/s so that
the drives are the bottleneck and not the machine. Takes about a minute and 2 GiB in the temporary
folder. Fails if the bandwidth grows by less than a factor of 1.7.
"""

import http.client
import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from benchmark.processes import run_script
from benchmark.servers import (
    Enfilade,
    enfilade,
)

BUCKET = "growth"
ENCLOSURES, DRIVES, DRIVE_RATE = 6, 4, "2MiB"
WRITERS, BODY = 48, os.urandom(512 << 10)
WARM_UP_SECONDS, SECONDS, SETTLE_SECONDS = 2, 10, 5
RATIO_MIN = 1.7


def write(url: str, start: float) -> int:
    """Repeats a presigned PUT. Returns how many ended within `SECONDS` after `start`."""
    _, _, address, target = url.split("/", 3)
    connection, count = http.client.HTTPConnection(address, timeout=60), 0
    while time.monotonic() < start + SECONDS:
        connection.request("PUT", f"/{target}", BODY)
        response = connection.getresponse()
        text = response.read()
        if response.status != 200:
            sys.exit(f"PUT failed with {response.status}: {text!r}")
        count += start <= time.monotonic() < start + SECONDS
    connection.close()
    return count


class Cluster:
    def __init__(self, servers: Enfilade) -> None:
        self.admin, s3 = servers.admin, servers.client()
        s3.create_bucket(Bucket=BUCKET)
        self.urls = [
            s3.generate_presigned_url("put_object", {"Bucket": BUCKET, "Key": str(writer)})
            for writer in range(WRITERS)
        ]

    def open_volumes(self) -> list[list[str]]:
        """The drives of each open volume."""
        return [
            [member["drive"] for member in volume["members"] if member]
            for volume in self.admin("volume", "list")
            if volume["state"] == "open"
        ]

    def bandwidth(self, enclosures: int) -> float:
        """Waits until the open volumes no longer change, then measures and prints MiB/s."""
        before = None
        while (volumes := self.open_volumes()) != before:
            before = volumes
            time.sleep(SETTLE_SECONDS)
        start = time.monotonic() + WARM_UP_SECONDS
        with ThreadPoolExecutor(WRITERS) as pool:
            count = sum(pool.map(write, self.urls, [start] * WRITERS))
        rate = count * len(BODY) / (1 << 20) / SECONDS
        covered = len({drive for members in volumes for drive in members})
        print(
            f"{enclosures} enclosures: {len(volumes)} open volumes on {covered} of "
            f"{enclosures * DRIVES} drives, {rate:.1f} MiB/s"
        )
        return rate


def measure(cluster: Cluster) -> float:
    # Moves are not subject to the drive limit, and would only compete for the machine.
    cluster.admin("rebalance", "pause")
    before = cluster.bandwidth(ENCLOSURES)
    for _ in range(ENCLOSURES):
        cluster.admin("enclosure", "add", "--drives", str(DRIVES))
    return cluster.bandwidth(2 * ENCLOSURES) / before


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    flags = ["--enclosures", str(ENCLOSURES), "--drives", str(DRIVES)]
    flags += ["--drive-capacity", "1GiB", "--drive-write-rate", DRIVE_RATE]
    with enfilade(sys.argv[1], *flags) as servers:
        ratio = measure(Cluster(servers))
    print(f"ratio: {ratio:.2f}")
    if ratio < RATIO_MIN:
        sys.exit(f"the bandwidth grew by less than a factor of {RATIO_MIN}")


if __name__ == "__main__":
    run_script(main)
