#!/usr/bin/env python3
"""Counts the bytes that a query for 1 % of a CSV object moves between processes. Needs boto3.

    bench-pushdown.py ENFILADE MIB [FLAGS OF UP]

Starts `enfilade up --processes` in a new network namespace, and reads the kernel's counter for its
loopback interface. The count includes TCP headers and all background traffic, and excludes only
the payload that the client receives. Prints one JSON object for each measurement.
"""

import fcntl
import hashlib
import json
import os
import random
import signal
import socket
import struct
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from benchmark.processes import run_script
from benchmark.servers import (
    enfilade,
)

OBJECT = {"Bucket": "bench", "Key": "events.csv"}
QUERY = "SELECT * FROM S3Object s WHERE s.category = 'c42'"
ISOLATED = "BENCH_PUSHDOWN_ISOLATED"
SIOCSIFFLAGS, IFF_UP = 0x8914, 1


def isolate() -> None:
    """Runs the rest of this script in a network namespace that has only a loopback interface."""
    if ISOLATED not in os.environ:
        command = ["unshare", "--net", "--map-root-user", sys.executable, *sys.argv]
        os.execvpe("unshare", command, os.environ | {ISOLATED: "1"})
    with socket.socket() as control:
        fcntl.ioctl(control, SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", IFF_UP))


def loopback_bytes() -> int:
    lines = Path("/proc/self/net/dev").read_text().splitlines()
    counters = dict(line.strip().split(":") for line in lines if ":" in line)
    return int(counters["lo"].split()[0])


def write_table(path: Path, size: int) -> tuple[str, str]:
    """Writes rows of about 100 bytes. Returns the digests of the file and of the selected rows."""
    generator, selected, number = random.Random(1), hashlib.sha256(), 0
    with path.open("w+b") as file:
        size -= file.write(b"id,category,amount,note\n")
        while size > 0:
            number, category = number + 1, generator.randrange(100)
            amount, note = generator.getrandbits(20), generator.getrandbits(320)
            row = b"%d,c%d,%d,%x\n" % (number, category, amount, note)
            size -= file.write(row)
            if category == 42:
                selected.update(row)
        file.seek(0)
        return hashlib.file_digest(file, "sha256").hexdigest(), selected.hexdigest()


def get(s3: Any) -> Iterator[bytes]:
    yield from s3.get_object(**OBJECT)["Body"].iter_chunks(1 << 20)


def select(s3: Any) -> Iterator[bytes]:
    response = s3.select_object_content(
        **OBJECT,
        Expression=QUERY,
        ExpressionType="SQL",
        InputSerialization={"CSV": {"FileHeaderInfo": "USE"}},
        OutputSerialization={"CSV": {}},
    )
    for event in response["Payload"]:
        if "Records" in event:
            yield event["Records"]["Payload"]


def measure(name: str, request: Iterator[bytes], expected: str, size: int) -> None:
    """Runs a request, which must not have begun, and checks the digest of its result."""
    before, began = loopback_bytes(), time.monotonic()
    digest, returned = hashlib.sha256(), 0
    for chunk in request:
        digest.update(chunk)
        returned += len(chunk)
    seconds, moved = time.monotonic() - began, loopback_bytes() - before - returned
    if digest.hexdigest() != expected:
        sys.exit(f"{name}: the result is wrong")
    result: dict[str, object] = {"request": name, "object_bytes": size, "returned_bytes": returned}
    result |= {"moved_bytes": moved, "moved_percent": round(100 * moved / size, 2)}
    print(json.dumps(result | {"seconds": round(seconds, 2)}), flush=True)


def main() -> None:
    if len(sys.argv) < 3 or not sys.argv[2].isdigit():
        sys.exit(__doc__)
    isolate()
    with enfilade(sys.argv[1], "--processes", "--drives", "1", *sys.argv[3:]) as cluster:
        table, s3 = cluster.folder / "table", cluster.client()
        whole, selected = write_table(table, int(sys.argv[2]) << 20)
        s3.create_bucket(Bucket=OBJECT["Bucket"])
        s3.upload_file(str(table), **OBJECT)
        size = table.stat().st_size
        measure("get", get(s3), whole, size)
        for _ in range(5):
            measure("select", select(s3), selected, size)
        for enclosure in cluster.run_file["enclosures"][-2:]:
            os.kill(enclosure["pid"], signal.SIGKILL)
        measure("select with two enclosures down", select(s3), selected, size)


if __name__ == "__main__":
    run_script(main)
