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
import os
import re
import resource
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import dataclass, field

from benchmark.processes import run_script
from benchmark.servers import (
    ROOT,
    SECRET,
    Enfilade,
    free_ports,
    http_get,
    minio,
)

MIB = 1 << 20
REQUEST = re.compile(rb"(?:GET|HEAD|PUT|POST|DELETE) /\S* HTTP/1\.1\r\n")


def free_port() -> int:
    return free_ports(1)[0]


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
    cluster: Enfilade
    relay: Relay

    def add_tier(self) -> None:
        time.sleep(5)
        self.cluster.admin("tier", "add", "COLD", "s3://cold", "--endpoint", self.url())

    def up(self) -> None:
        self.cluster.up()
        self.add_tier()

    def url(self) -> str:
        return f"http://127.0.0.1:{self.relay.port}"

    def fill(self, bucket: str, count: int, size: int) -> None:
        s3, body = self.cluster.client(), os.urandom(size)
        s3.create_bucket(Bucket=bucket)

        def put(number: int) -> None:
            s3.put_object(Bucket=bucket, Key=f"{number:06}", Body=body)

        with ThreadPoolExecutor(8) as pool:
            list(pool.map(put, range(count)))

    def move(self, action: str, bucket: str) -> float:
        """Returns MiB per second, by the cluster's own times."""
        job = self.cluster.admin("tier", action, bucket, "--wait")
        return float(job["bytes"] / MIB / (job["ended_ms"] - job["created_ms"]) * 1000)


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
        keys = f":s3,provider=Other,access_key_id={ROOT},secret_access_key={SECRET},endpoint="
        paths = [f"{keys}'{bench.cluster.endpoint}':large", f"{keys}'{bench.url()}':cold/copy"]
        flags = ["--config=", "--transfers=32", "--multi-thread-streams=32"]
        flags += ["--s3-upload-concurrency=32", "--s3-chunk-size=16M"]
        began, cpu = time.monotonic(), bench.cluster.cpu_seconds()
        cpu += sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
        subprocess.run([program, "copy", *flags, *paths], env={}, check=True)
        cpu = (
            bench.cluster.cpu_seconds()
            + sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
            - cpu
        )
        print(f"rclone: {1024 / (time.monotonic() - began):.1f} MiB/s, {cpu:.1f} CPU seconds")
    for action in ("migrate", "recall"):
        one, cpu = bench.move(action, "chunk"), bench.cluster.cpu_seconds()
        many = bench.move(action, "large")
        print(f"{action}: {many:.1f} MiB/s, {many / one:.1f} times one stream,", end=" ")
        print(f"{bench.cluster.cpu_seconds() - cpu:.1f} CPU seconds", flush=True)


def gateways(bench: Bench) -> None:
    def start_node(*command: str) -> tuple[str, str]:
        """Returns the node's S3 and admin addresses."""
        folder = cluster.folder / f"node-{len(cluster.servers)}"
        drives = [folder / f"drive-{slot}" for slot in range(3)]
        for drive in drives:
            drive.mkdir(parents=True)
        flags = ["--drives", *map(str, drives), "--allow-folders", "--drive-capacity", "8GiB"]
        flags += ["--config", str(folder / "node.toml"), "--state", str(folder / "state")]
        ports = dict(zip(("s3", "admin", "meta", "data"), free_ports(4), strict=True))
        flags += [f"--{name}-port={port}" for name, port in ports.items()]
        cluster.serve(cluster.program, *command, *flags, "--address", "127.0.0.1", "--foreground")
        s3, admin = (f"127.0.0.1:{ports[name]}" for name in ("s3", "admin"))
        cluster.wait_until("start", lambda: http_get(cluster.connect(s3), "/"))
        return s3, admin

    cluster = bench.cluster
    bench.relay.delay, bench.relay.rate, bench.relay.by_process = 0.025, 12 * MIB, True
    cluster.address, cluster.admin_address = start_node("cluster", "create", "--profile", "2+1")
    bench.add_tier()
    for bucket, count in (("one", 100), ("three", 300)):
        bench.fill(bucket, count, 4 * MIB)
    one = bench.move("premigrate", "one")
    for _ in range(2):
        start_node("join", cluster.admin("cluster", "token", "join")["token"])
    time.sleep(10)
    three = bench.move("premigrate", "three")
    print(f"one gateway {one:.1f} MiB/s, three {three:.1f} MiB/s: {three / one:.2f} times")


def main() -> None:
    if sys.argv[3:4] not in (["bill"], ["streams"], ["gateways"]):
        sys.exit(__doc__)
    with minio(sys.argv[2]) as cold, closing(Enfilade(sys.argv[1])) as cluster:
        relay = Relay(int(cold.address.rpartition(":")[2]))
        cold.client().create_bucket(Bucket="cold")
        threading.Thread(target=asyncio.run, args=[relay.serve()], daemon=True).start()
        bench = Bench(cluster, relay)
        match sys.argv[3]:
            case "bill":
                bill(bench)
            case "streams":
                streams(bench, sys.argv[4:])
            case _:
                gateways(bench)


if __name__ == "__main__":
    run_script(main)
