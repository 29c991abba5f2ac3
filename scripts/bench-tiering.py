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
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import boto3

ROOT, SECRET = "benchroot", "benchpassword"
ROUNDS, WRITERS = 3, 32
CASES = ((64 << 20, 8), (1 << 20, 256))
ENVIRONMENT = os.environ | {
    "ENFILADE_ROOT_USER": ROOT,
    "ENFILADE_ROOT_PASSWORD": SECRET,
    "ENFILADE_TIER_ACCESS_KEY": ROOT,
    "ENFILADE_TIER_SECRET_KEY": SECRET,
    "AWS_EC2_METADATA_DISABLED": "true",
}


@dataclass
class Cluster:
    pid: int
    s3: str
    admin: str

    def client(self) -> Any:
        keys = {"aws_access_key_id": ROOT, "aws_secret_access_key": SECRET}
        return boto3.client("s3", "us-east-1", endpoint_url=f"http://{self.s3}", **keys)

    def run(self, *arguments: str) -> Any:
        command = [sys.argv[1], *arguments, "--json", "--admin", f"http://{self.admin}"]
        return json.loads(subprocess.check_output(command, env=ENVIRONMENT))

    def rclone_path(self, path: str) -> str:
        keys = f"access_key_id={ROOT},secret_access_key={SECRET}"
        return f":s3,provider=Other,{keys},endpoint='http://{self.s3}':{path}"

    def cpu_seconds(self) -> float:
        fields = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def peak_mib(self) -> int:
        status = Path(f"/proc/{self.pid}/status").read_text()
        return int(status.partition("VmHWM:")[2].split()[0]) >> 10


@contextmanager
def start(folder: Path) -> Iterator[Cluster]:
    ports = ["--s3", "127.0.0.1:0", "--admin", "127.0.0.1:0"]
    command = [sys.argv[1], "up", "--data", str(folder), *ports]
    quiet = ENVIRONMENT | {"ENFILADE_LOG": "error"}
    with subprocess.Popen(command, env=quiet, stdout=subprocess.PIPE, text=True) as process:
        try:
            if not any("ready" in line for line in process.stdout or ()):
                sys.exit("the cluster did not start")
            run = json.loads((folder / "run.json").read_text())
            yield Cluster(process.pid, run["s3"], run["admin"])
        finally:
            process.terminate()


def migrate(folder: Path, rclone: str) -> None:
    with start(folder / "source") as source, start(folder / "target") as target:
        s3 = source.client()
        for bucket in ("tier", "copy"):
            target.client().create_bucket(Bucket=bucket)
        source.run("tier", "add", "COLD", "s3://tier", "--endpoint", f"http://{target.s3}")
        for size, count in CASES:
            rates: list[tuple[float, float]] = []
            for turn in range(ROUNDS):
                bucket, body = f"data-{size}-{turn}", os.urandom(size)
                s3.create_bucket(Bucket=bucket)
                for number in range(count):
                    s3.put_object(Bucket=bucket, Key=str(number), Body=body)
                paths = [source.rclone_path(bucket), target.rclone_path(f"copy/{bucket}")]
                began = time.monotonic()
                subprocess.run([rclone, "copy", "--config=", *paths], env={}, check=True)
                copied = time.monotonic()
                source.run("tier", "migrate", bucket, "--wait")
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


def scanned(cluster: Cluster) -> int:
    jobs = cluster.run("job", "list")
    return sum(job["scanned"] for job in jobs if job["kind"] == "lifecycle")


def scan(folder: Path, counts: list[int]) -> None:
    allow = {"Effect": "Allow", "Principal": "*", "Action": "s3:PutObject"}
    policy = {"Version": "2012-10-17", "Statement": allow | {"Resource": "arn:aws:s3:::scan/*"}}
    rule = {"Status": "Enabled", "Filter": {"Prefix": "logs/"}, "Expiration": {"Days": 30}}
    for present, count in zip([0, *counts], counts, strict=False):
        with start(folder) as cluster, ThreadPoolExecutor(WRITERS) as pool:
            if not present:
                cluster.client().create_bucket(Bucket="scan")
                cluster.client().put_bucket_policy(Bucket="scan", Policy=json.dumps(policy))
            shares = [range(present + first, count, WRITERS) for first in range(WRITERS)]
            list(pool.map(fill, [cluster.s3] * WRITERS, shares))
        with start(folder) as cluster:
            s3, before, idle = cluster.client(), cluster.cpu_seconds(), cluster.peak_mib()
            s3.put_bucket_lifecycle_configuration(
                Bucket="scan", LifecycleConfiguration={"Rules": [rule]}
            )
            while scanned(cluster) < count:
                time.sleep(0.5)
            rate = count / (cluster.cpu_seconds() - before)
            print(f"{count} objects: {rate:.0f} records per CPU second;", end=" ")
            print(f"peak memory {idle} MiB before, {cluster.peak_mib()} MiB after", flush=True)
            s3.delete_bucket_lifecycle(Bucket="scan")


def main() -> None:
    with tempfile.TemporaryDirectory() as folder:
        match sys.argv[2:]:
            case ["migrate", rclone]:
                migrate(Path(folder), rclone)
            case ["scan", *counts] if counts:
                scan(Path(folder), [int(count) for count in counts])
            case _:
                sys.exit(__doc__)


if __name__ == "__main__":
    main()
