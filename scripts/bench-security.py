#!/usr/bin/env python3
"""Measures the server CPU time that authorization and encryption add. Needs boto3.

    bench-security.py ENFILADE

Starts a temporary single-process cluster on loopback, and alternates the cases within each round.
"""

import http.client
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import boto3
from botocore.config import Config

ROOT, USER, SECRET = "benchroot", "benchuser", "benchpassword"
ROUNDS, GETS, LARGE_BYTES, LARGE_COUNT = 5, 10_000, 64 << 20, 4
POLICY = {
    "Version": "2012-10-17",
    "Statement": {
        "Effect": "Deny",
        "Principal": "*",
        "Action": "s3:*",
        "Resource": "arn:aws:s3:::guarded/*",
        "Condition": {"NotIpAddress": {"aws:SourceIp": "127.0.0.0/8"}},
    },
}


def client(address: str, access_key: str) -> Any:
    return boto3.client(
        "s3",
        "us-east-1",
        endpoint_url=f"http://{address}",
        aws_access_key_id=access_key,
        aws_secret_access_key=SECRET,
        config=Config(signature_version="s3v4"),
    )


def repeat(s3: Any, bucket: str, key: str, count: int, body: bytes | None = None) -> None:
    """Sends one presigned GET, or a PUT of `body`, `count` times on one connection."""
    method, operation = ("PUT", "put_object") if body else ("GET", "get_object")
    url = s3.generate_presigned_url(operation, {"Bucket": bucket, "Key": key})
    _, _, address, target = url.split("/", 3)
    connection = http.client.HTTPConnection(address)
    for _ in range(count):
        connection.request(method, f"/{target}", body)
        response = connection.getresponse()
        text = response.read()
        if response.status != 200:
            sys.exit(f"{method} {bucket}/{key} failed with {response.status}: {text!r}")
    connection.close()


def cpu_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def compare(pid: int, title: str, scale: float, *cases: Callable[[], None]) -> None:
    """Prints the median CPU time of a baseline and of a variant, multiplied by `scale`."""
    samples: list[list[float]] = [[] for _ in cases]
    for _ in range(ROUNDS):
        for case, times in zip(cases, samples, strict=True):
            before = cpu_seconds(pid)
            case()
            times.append((cpu_seconds(pid) - before) * scale)
    base, variant = (statistics.median(times) for times in samples)
    print(f"{title}: {base:.2f} and {variant:.2f} ({variant / base:.2f} x)")


def measure(pid: int, address: str) -> None:
    root, user = client(address, ROOT), client(address, USER)
    for bucket in ("plain", "guarded", "encrypted"):
        root.create_bucket(Bucket=bucket)
        root.put_object(Bucket=bucket, Key="small", Body=os.urandom(4096))
    root.put_bucket_policy(Bucket="guarded", Policy=json.dumps(POLICY))
    rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}
    root.put_bucket_encryption(
        Bucket="encrypted", ServerSideEncryptionConfiguration={"Rules": [rule]}
    )
    compare(
        pid,
        "4 KiB GET as root and as a user under two policies, CPU microseconds",
        1e6 / GETS,
        partial(repeat, root, "plain", "small", GETS),
        partial(repeat, user, "guarded", "small", GETS),
    )
    for method, body in (("PUT", os.urandom(LARGE_BYTES)), ("GET", None)):
        compare(
            pid,
            f"64 MiB {method} without and with SSE-S3, CPU seconds per GiB",
            (1 << 30) / (LARGE_BYTES * LARGE_COUNT),
            partial(repeat, root, "plain", "large", LARGE_COUNT, body),
            partial(repeat, root, "encrypted", "large", LARGE_COUNT, body),
        )


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    program = os.path.abspath(sys.argv[1])
    os.environ.update(
        ENFILADE_ROOT_USER=ROOT, ENFILADE_ROOT_PASSWORD=SECRET, AWS_EC2_METADATA_DISABLED="true"
    )
    with tempfile.TemporaryDirectory() as folder, Path(folder, "log").open("w") as log:
        up = [program, "up", "--s3", "127.0.0.1:0", "--admin", "127.0.0.1:0"]
        server = subprocess.Popen(up, cwd=folder, stdout=log, stderr=log)
        try:
            while "is ready" not in (text := Path(log.name).read_text()):
                if server.poll() is not None:
                    sys.exit(f"the cluster failed to start:\n{text}")
                time.sleep(0.1)
            run = json.loads(Path(folder, "data/run.json").read_text())
            admin = ["--admin", f"http://{run['admin']}"]
            for command in (
                ["user", "add", USER, "--access-key", USER, "--secret-key", SECRET],
                ["policy", "attach", "readonly", "--user", USER],
            ):
                subprocess.run([program, *command, *admin], check=True, stdout=subprocess.DEVNULL)
            measure(server.pid, run["s3"])
        finally:
            server.kill()
            server.wait()


if __name__ == "__main__":
    main()
