#!/usr/bin/env python3
"""Measures the server CPU time that authorization, encryption and TLS add.

    bench-security.py ENFILADE [--compression]

Starts two temporary single-process clusters on loopback, one of them with TLS, and alternates the
cases within each round. Needs boto3 and the openssl command. With --compression it measures
instead what compression adds to uploads of incompressible data, on one cluster.
"""

import http.client
import json
import os
import ssl
import statistics
import sys
from collections.abc import Callable
from functools import partial
from typing import Any

from benchmark.processes import cpu_seconds, run_script
from benchmark.servers import (
    SECRET,
    enfilade,
)

USER = "benchuser"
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


def repeat(s3: Any, bucket: str, key: str, count: int, body: bytes | None = None) -> None:
    """Sends one presigned GET, or a PUT of `body`, `count` times on one connection."""
    method, operation = ("PUT", "put_object") if body else ("GET", "get_object")
    url = s3.generate_presigned_url(operation, {"Bucket": bucket, "Key": key})
    scheme, _, address, target = url.split("/", 3)
    connection = http.client.HTTPConnection(address)
    if scheme == "https:":
        connection = http.client.HTTPSConnection(address, context=ssl.create_default_context())
    for _ in range(count):
        connection.request(method, f"/{target}", body)
        response = connection.getresponse()
        text = response.read()
        if response.status != 200:
            sys.exit(f"{method} {bucket}/{key} failed with {response.status}: {text!r}")
    connection.close()


def compare(pids: list[int], title: str, scale: float, *cases: Callable[[], None]) -> None:
    """Prints the median CPU time of a baseline and of its variants, multiplied by `scale`."""
    samples: list[list[float]] = [[] for _ in cases]
    for _ in range(ROUNDS):
        for case, times in zip(cases, samples, strict=True):
            before = cpu_seconds(pids)
            case()
            times.append((cpu_seconds(pids) - before) * scale)
    base, *variants = (statistics.median(times) for times in samples)
    print(
        f"{title}: {base:.2f}",
        *(f"{one:.2f} ({one / base:.2f} x)" for one in variants),
        sep=", ",
    )


def measure(pids: list[int], root: Any, user: Any, tls: Any) -> None:
    tls.create_bucket(Bucket="plain")
    tls.put_object(Bucket="plain", Key="small", Body=os.urandom(4096))
    for bucket in ("plain", "guarded", "encrypted"):
        root.create_bucket(Bucket=bucket)
        root.put_object(Bucket=bucket, Key="small", Body=os.urandom(4096))
    root.put_bucket_policy(Bucket="guarded", Policy=json.dumps(POLICY))
    rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}
    root.put_bucket_encryption(
        Bucket="encrypted", ServerSideEncryptionConfiguration={"Rules": [rule]}
    )
    compare(
        pids,
        "4 KiB GET as root, as a user under two policies, and over TLS, in CPU microseconds",
        1e6 / GETS,
        partial(repeat, root, "plain", "small", GETS),
        partial(repeat, user, "guarded", "small", GETS),
        partial(repeat, tls, "plain", "small", GETS),
    )
    for method, body in (("PUT", os.urandom(LARGE_BYTES)), ("GET", None)):
        compare(
            pids,
            f"64 MiB {method} in the clear, with SSE-S3, and over TLS, in CPU seconds per GiB",
            (1 << 30) / (LARGE_BYTES * LARGE_COUNT),
            partial(repeat, root, "plain", "large", LARGE_COUNT, body),
            partial(repeat, root, "encrypted", "large", LARGE_COUNT, body),
            partial(repeat, tls, "plain", "large", LARGE_COUNT, body),
        )


def measure_compression(program: str) -> None:
    with enfilade(program) as server:
        s3 = server.client()
        for bucket in ("plain", "compressed"):
            s3.create_bucket(Bucket=bucket)
        server.command("bucket", "set", "compressed", "--compression", "zstd")
        s3.list_buckets()  # Makes the gateway load the setting.
        for kib, count in ((4, 2000), (64, 600), (1024, 150), (65536, 4)):
            body = os.urandom(kib << 10)
            compare(
                [server.pid],
                f"{kib} KiB PUT without and with compression, in CPU milliseconds",
                1e3 / count,
                partial(repeat, s3, "plain", "random", count, body),
                partial(repeat, s3, "compressed", "random", count, body),
            )


def main() -> None:
    if len(sys.argv) < 2 or sys.argv[2:] not in ([], ["--compression"]):
        sys.exit(__doc__)
    program = sys.argv[1]
    if sys.argv[2:]:
        measure_compression(program)
        return
    with enfilade(program) as plain, enfilade(program, tls=True) as secure:
        plain.command("user", "add", USER, "--access-key", USER, "--secret-key", SECRET)
        plain.command("policy", "attach", "readonly", "--user", USER)
        os.environ["SSL_CERT_FILE"] = str(secure.certificate)
        measure([plain.pid, secure.pid], plain.client(), plain.client(USER), secure.client())


if __name__ == "__main__":
    run_script(main)
