#!/usr/bin/env python3
"""Measures what a migration to MinIO costs, and its speed over a long link. Needs boto3 and ss.

    bench-cloud.py ENFILADE MINIO bill
    bench-cloud.py ENFILADE MINIO streams [RCLONE]
    bench-cloud.py ENFILADE MINIO gateways

Starts MinIO, a relay in front of it and a temporary cluster on loopback. The relay counts requests
and bytes. For `streams` it limits each connection, and for `gateways` each process; in both cases
it delays by 50 ms for a round trip.
"""

import asyncio
import json
import os
import re
import resource
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import boto3

USER, SECRET, MIB = "benchroot", "benchpassword", 1 << 20
REQUEST = re.compile(rb"(?:GET|HEAD|PUT|POST|DELETE) /\S* HTTP/1\.1\r\n")
ENVIRONMENT = os.environ | {
    **dict.fromkeys(["ENFILADE_ROOT_USER", "ENFILADE_TIER_ACCESS_KEY", "MINIO_ROOT_USER"], USER),
    **dict.fromkeys(["ENFILADE_ROOT_PASSWORD", "ENFILADE_TIER_SECRET_KEY"], SECRET),
    "MINIO_ROOT_PASSWORD": SECRET,
    "MINIO_BROWSER": "off",
    "MINIO_UPDATE": "off",
    "ENFILADE_LOG": "error",
    "AWS_EC2_METADATA_DISABLED": "true",
}


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as free:
        return int(free.getsockname()[1])


def client(port: int) -> Any:
    keys = {"aws_access_key_id": USER, "aws_secret_access_key": SECRET}
    return boto3.client("s3", "us-east-1", endpoint_url=f"http://127.0.0.1:{port}", **keys)


@contextmanager
def serving(command: list[str], port: int) -> Iterator[int]:
    """Runs an S3 server until the block ends, and gives its process id."""
    with subprocess.Popen(command, env=ENVIRONMENT, stdout=subprocess.DEVNULL) as process:
        try:
            while process.poll() is None:
                with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
                    break
                time.sleep(0.2)
            yield process.pid
        finally:
            process.terminate()


@dataclass
class Relay:
    target: int
    port: int = field(default_factory=free_port)
    # Seconds in each direction, and bytes per second for each connection or process.
    delay: float = 0
    rate: float = float("inf")
    by_process: bool = False
    requests: int = 0
    downloaded: int = 0
    busy_until: dict[tuple[str, bool], float] = field(default_factory=dict)

    async def pump(
        self, source: asyncio.StreamReader, sink: asyncio.StreamWriter, link: tuple[str, bool]
    ) -> None:
        loop = asyncio.get_running_loop()
        with suppress(OSError):
            while data := await source.read(256 << 10):
                if link[1]:
                    self.requests += len(REQUEST.findall(data, 0, 4096))
                else:
                    self.downloaded += len(data)
                start = max(self.busy_until.get(link, 0), loop.time() - 0.01)
                self.busy_until[link] = sent = start + len(data) / self.rate
                await asyncio.sleep(sent - loop.time())
                loop.call_later(self.delay, sink.write, data)
                await sink.drain()
        await asyncio.sleep(2 * self.delay)
        sink.close()

    async def connect(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        owner = str(writer.get_extra_info("peername")[1])
        if self.by_process:
            command = ["ss", "-Htnp", f"sport = :{owner}"]
            found = await asyncio.to_thread(subprocess.check_output, command, text=True)
            owner = "".join(re.findall(r"pid=(\d+)", found))
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", self.target)
        up = self.pump(reader, far_writer, (owner, True))
        await asyncio.gather(up, self.pump(far_reader, writer, (owner, False)))

    async def serve(self) -> None:
        server = await asyncio.start_server(self.connect, "127.0.0.1", self.port)
        await server.serve_forever()


@dataclass
class Bench:
    folder: Path
    relay: Relay
    stack: ExitStack
    s3: int = field(default_factory=free_port)
    admin: int = field(default_factory=free_port)
    pid: int = 0

    def run(self, *arguments: str) -> Any:
        command = [sys.argv[1], *arguments, "--json", "--admin", f"http://127.0.0.1:{self.admin}"]
        return json.loads(subprocess.check_output(command, env=ENVIRONMENT))

    def start(self, *arguments: str) -> None:
        self.pid = self.stack.enter_context(serving([sys.argv[1], *arguments], self.s3))

    def add_tier(self) -> None:
        time.sleep(5)
        self.run("tier", "add", "COLD", "s3://cold", "--endpoint", self.url())

    def up(self) -> None:
        ports = ["--s3", f"127.0.0.1:{self.s3}", "--admin", f"127.0.0.1:{self.admin}"]
        self.start("up", "--data", str(self.folder / "cluster"), *ports)
        self.add_tier()

    def url(self) -> str:
        return f"http://127.0.0.1:{self.relay.port}"

    def fill(self, bucket: str, count: int, size: int) -> None:
        s3, body = client(self.s3), os.urandom(size)
        s3.create_bucket(Bucket=bucket)

        def put(number: int) -> None:
            s3.put_object(Bucket=bucket, Key=f"{number:06}", Body=body)

        with ThreadPoolExecutor(8) as pool:
            list(pool.map(put, range(count)))

    def move(self, action: str, bucket: str) -> float:
        """Returns MiB per second, by the cluster's own times."""
        job = self.run("tier", action, bucket, "--wait")
        return float(job["bytes"] / MIB / (job["ended_ms"] - job["created_ms"]) * 1000)

    def cpu_seconds(self) -> float:
        fields = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def bill(bench: Bench) -> None:
    bench.up()
    for count, size in ((8, 64 * MIB), (10_000, 50_000)):
        bench.fill(f"data-{size}", count, size)
        relay = bench.relay
        relay.requests = relay.downloaded = 0
        bench.move("migrate", f"data-{size}")
        share = 100 * relay.downloaded / (count * size)
        print(f"{count} x {size} bytes: {relay.requests} requests, {share:.4f} % downloaded")


def streams(bench: Bench, rclone: list[str]) -> None:
    bench.up()
    bench.fill("chunk", 1, 16 * MIB)
    bench.fill("large", 1, 1024 * MIB)
    bench.relay.delay, bench.relay.rate = 0.025, 3 * MIB
    for program in rclone:
        keys = f":s3,provider=Other,access_key_id={USER},secret_access_key={SECRET},endpoint="
        paths = [f"{keys}'http://127.0.0.1:{bench.s3}':large", f"{keys}'{bench.url()}':cold/copy"]
        flags = ["--config=", "--transfers=32", "--multi-thread-streams=32"]
        flags += ["--s3-upload-concurrency=32", "--s3-chunk-size=16M"]
        began, cpu = time.monotonic(), bench.cpu_seconds()
        cpu += sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
        subprocess.run([program, "copy", *flags, *paths], env={}, check=True)
        cpu = bench.cpu_seconds() + sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - cpu
        print(f"rclone: {1024 / (time.monotonic() - began):.1f} MiB/s, {cpu:.1f} CPU seconds")
    for action in ("migrate", "recall"):
        one, cpu = bench.move(action, "chunk"), bench.cpu_seconds()
        many = bench.move(action, "large")
        print(f"{action}: {many:.1f} MiB/s, {many / one:.1f} times one stream,", end=" ")
        print(f"{bench.cpu_seconds() - cpu:.1f} CPU seconds", flush=True)


def gateways(bench: Bench) -> None:
    def node(number: int, s3: int, admin: int) -> list[str]:
        folder = bench.folder / f"node-{number}"
        drives = [folder / f"drive-{slot}" for slot in range(3)]
        for drive in drives:
            drive.mkdir(parents=True)
        flags = ["--drives", *map(str, drives), "--allow-folders", "--drive-capacity", "8GiB"]
        flags += ["--config", str(folder / "node.toml"), "--state", str(folder / "state")]
        ports = {"s3": s3, "admin": admin, "meta": free_port(), "data": free_port()}
        flags += [f"--{name}-port={port}" for name, port in ports.items()]
        return [*flags, "--address", "127.0.0.1", "--foreground"]

    bench.relay.delay, bench.relay.rate, bench.relay.by_process = 0.025, 12 * MIB, True
    bench.start("cluster", "create", "--profile", "2+1", *node(1, bench.s3, bench.admin))
    bench.add_tier()
    for bucket, count in (("one", 100), ("three", 300)):
        bench.fill(bucket, count, 4 * MIB)
    one = bench.move("premigrate", "one")
    for number in (2, 3):
        token, port = bench.run("cluster", "token", "join")["token"], free_port()
        command = [sys.argv[1], "join", token, *node(number, port, free_port())]
        bench.stack.enter_context(serving(command, port))
    time.sleep(10)
    three = bench.move("premigrate", "three")
    print(f"one gateway {one:.1f} MiB/s, three {three:.1f} MiB/s: {three / one:.2f} times")


def main() -> None:
    if sys.argv[3:4] not in (["bill"], ["streams"], ["gateways"]):
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        relay = Relay(free_port())
        minio = [sys.argv[2], "server", f"{folder}/minio", "--quiet"]
        stack.enter_context(serving([*minio, f"--address=127.0.0.1:{relay.target}"], relay.target))
        client(relay.target).create_bucket(Bucket="cold")
        threading.Thread(target=asyncio.run, args=[relay.serve()], daemon=True).start()
        bench = Bench(Path(folder), relay, stack)
        match sys.argv[3]:
            case "bill":
                bill(bench)
            case "streams":
                streams(bench, sys.argv[4:])
            case _:
                gateways(bench)


if __name__ == "__main__":
    main()
