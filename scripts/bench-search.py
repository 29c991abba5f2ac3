#!/usr/bin/env python3
"""Measures `enfilade search` on a bucket of small objects. Needs boto3.

    bench-search.py ENFILADE [OBJECTS [FLAG...]]

Starts a cluster on loopback, and writes the objects (default: 1,000,000) with anonymous requests.
Each has a content type, user metadata and two tags. The flags go to `enfilade up`.
"""

import asyncio
import json
import statistics
import sys
import time

from benchmark.processes import run_script
from benchmark.servers import (
    Enfilade,
    enfilade,
)

BUCKET = "bench"
ROUNDS, CONNECTIONS, SHOWS = 5, 128, 1000
# Each expression matches the objects whose number is 7 modulo the divisor, or none.
CASES = (
    ("size > 1000", None),
    ("key LIKE '%007.mp4'", 1000),
    ("tags.show = 'show-7'", SHOWS),
    ("tags.show = 'show-7' AND location = 'local'", SHOWS),
    ("video.height >= 2160", None),
    ("meta.camera = 'camera-7'", 10),
)


async def write(address: str, numbers: range) -> None:
    host, port = address.rsplit(":", 1)
    reader, writer = await asyncio.open_connection(host, int(port))
    for number in numbers:
        request = (
            f"PUT /{BUCKET}/footage/{number // 1000:04}/clip-{number:07}.mp4 HTTP/1.1\r\n"
            f"Host: {address}\r\nContent-Type: video/mp4\r\nContent-Length: 5\r\n"
            f"x-amz-meta-camera: camera-{number % 10}\r\n"
            f"x-amz-tagging: show=show-{number % SHOWS}&take={number % 30}\r\n\r\nbytes"
        )
        writer.write(request.encode())
        response = await reader.readuntil(b"\r\n\r\n")
        if not response.startswith(b"HTTP/1.1 200"):
            raise RuntimeError(f"a write failed: {response!r}")
    writer.close()


async def fill(address: str, objects: int) -> None:
    shares = (range(first, objects, CONNECTIONS) for first in range(CONNECTIONS))
    await asyncio.gather(*(write(address, share) for share in shares))


def create_bucket(cluster: Enfilade) -> None:
    client = cluster.client()
    client.create_bucket(Bucket=BUCKET)
    statement = {
        "Effect": "Allow",
        "Principal": "*",
        "Action": ["s3:PutObject", "s3:PutObjectTagging"],
        "Resource": f"arn:aws:s3:::{BUCKET}/*",
    }
    policy = {"Version": "2012-10-17", "Statement": [statement]}
    client.put_bucket_policy(Bucket=BUCKET, Policy=json.dumps(policy))


def measure(cluster: Enfilade, objects: int) -> None:
    print("| Expression | Matches | Median | Range |\n|---|---|---|---|")
    for expression, divisor in CASES:
        expected, seconds = len(range(7, objects, divisor)) if divisor else 0, []
        for _ in range(ROUNDS):
            began = time.monotonic()
            lines = cluster.command("search", BUCKET, expression, "--json").count("\n")
            seconds.append(time.monotonic() - began)
            if lines != expected:
                raise RuntimeError(f"{expression} found {lines} objects instead of {expected}")
        times = f"{statistics.median(seconds):.2f} s | {min(seconds):.2f} to {max(seconds):.2f} s"
        print(f"| `{expression}` | {expected:,} | {times} |", flush=True)


def main() -> None:
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    binary, objects = sys.argv[1], int(sys.argv[2]) if len(sys.argv) > 2 else 1_000_000
    with enfilade(binary, "--drives", "1", *sys.argv[3:]) as cluster:
        create_bucket(cluster)
        asyncio.run(fill(cluster.address, objects))
        measure(cluster, objects)


if __name__ == "__main__":
    run_script(main)
