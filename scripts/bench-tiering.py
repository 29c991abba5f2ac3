#!/usr/bin/env python3
"""Measures migration against `rclone copy`, and the cost of a lifecycle scan. Needs boto3.

    bench-tiering.py ENFILADE migrate RCLONE
    bench-tiering.py ENFILADE scan OBJECTS...

Starts temporary single-process clusters on loopback. `migrate` alternates both tools between the
same two clusters. `scan` fills one bucket up to each count, and scans it after a restart.
"""

import http.client
import json
import os
import signal
import statistics
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from benchmark.processes import peak_mib, run_script
from benchmark.servers import (
    ROOT,
    SECRET,
    Enfilade,
    enfilade,
)

ROUNDS, WRITERS = 3, 32
CASES = ((64 << 20, 8), (1 << 20, 256))


def rclone_path(cluster: Enfilade, path: str) -> str:
    keys = f"access_key_id={ROOT},secret_access_key={SECRET}"
    return f":s3,provider=Other,{keys},endpoint='{cluster.endpoint}':{path}"


def migrate(program: str, rclone: str) -> None:
    with enfilade(program) as source, enfilade(program) as target:
        s3 = source.client()
        for bucket in ("tier", "copy"):
            target.client().create_bucket(Bucket=bucket)
        source.admin("tier", "add", "COLD", "s3://tier", "--endpoint", target.endpoint)
        for size, count in CASES:
            rates: list[tuple[float, float]] = []
            for turn in range(ROUNDS):
                bucket, body = f"data-{size}-{turn}", os.urandom(size)
                s3.create_bucket(Bucket=bucket)
                for number in range(count):
                    s3.put_object(Bucket=bucket, Key=str(number), Body=body)
                paths = [rclone_path(source, bucket), rclone_path(target, f"copy/{bucket}")]
                began = time.monotonic()
                subprocess.run([rclone, "copy", "--config=", *paths], env={}, check=True)
                copied = time.monotonic()
                source.admin("tier", "migrate", bucket, "--wait")
                mib = size * count >> 20
                rates.append((mib / (copied - began), mib / (time.monotonic() - copied)))
            theirs, ours = (statistics.median(column) for column in zip(*rates, strict=True))
            ratios = " ".join(f"{b / a:.2f}" for a, b in rates)
            print(
                f"{count} x {size >> 20} MiB: rclone {theirs:.0f}, migrate {ours:.0f} MiB/s", end=""
            )
            print(f"; ratios {ratios}", flush=True)


def fill(address: str, numbers: range) -> None:
    connection = http.client.HTTPConnection(address)
    for number in numbers:
        connection.request("PUT", f"/scan/logs/{number:09}", b"x")
        response = connection.getresponse()
        if response.read() or response.status != 200:
            sys.exit(f"PUT failed with {response.status}")


def scanned(cluster: Enfilade) -> int:
    jobs = cluster.admin("job", "list")
    return sum(job["scanned"] for job in jobs if job["kind"] == "lifecycle")


def scan(cluster: Enfilade, counts: list[int]) -> None:
    allow = {"Effect": "Allow", "Principal": "*", "Action": "s3:PutObject"}
    policy = {"Version": "2012-10-17", "Statement": allow | {"Resource": "arn:aws:s3:::scan/*"}}
    rule = {"Status": "Enabled", "Filter": {"Prefix": "logs/"}, "Expiration": {"Days": 30}}
    for present, count in zip([0, *counts], counts, strict=False):
        if not present:
            cluster.client().create_bucket(Bucket="scan")
            cluster.client().put_bucket_policy(Bucket="scan", Policy=json.dumps(policy))
        with ThreadPoolExecutor(WRITERS) as pool:
            shares = [range(present + first, count, WRITERS) for first in range(WRITERS)]
            list(pool.map(fill, [cluster.address] * WRITERS, shares))
        cluster.stop(signal.SIGTERM)
        cluster.up()
        s3, before, idle = cluster.client(), cluster.cpu_seconds(), peak_mib(cluster.pid)
        rules = {"Rules": [rule]}
        s3.put_bucket_lifecycle_configuration(Bucket="scan", LifecycleConfiguration=rules)
        while scanned(cluster) < count:
            time.sleep(0.5)
        rate, after = count / (cluster.cpu_seconds() - before), peak_mib(cluster.pid)
        print(f"{count} objects: {rate:.0f} records per CPU second;", end=" ")
        print(f"peak memory {idle:.0f} MiB before, {after:.0f} MiB after", flush=True)
        s3.delete_bucket_lifecycle(Bucket="scan")


def main() -> None:
    match sys.argv[1:]:
        case [program, "migrate", rclone]:
            migrate(program, rclone)
        case [program, "scan", *counts] if counts:
            with enfilade(program) as cluster:
                scan(cluster, [int(count) for count in counts])
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    run_script(main)
