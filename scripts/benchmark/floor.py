"""The floor of a large transfer: the CPU time of its passes over the bytes, each timed alone.

All costs are CPU seconds per GiB.
"""

import json
import mmap
import os
import socket
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from .cases import CASES, CONCURRENT_PARTS, GIB, KIB, MIB, Case
from .processes import Failure
from .servers import LOOPBACK

SENT, WRITTEN, WRITE_LEN = 256 * MIB, 128 * MIB, MIB
SEND_LENS = (64 * KIB, 256 * KIB, MIB)
CIPHERS = {
    "TLS_AES_128_GCM_SHA256": "aes-128-gcm",
    "TLS_AES_256_GCM_SHA384": "aes-256-gcm",
    "TLS_CHACHA20_POLY1305_SHA256": "chacha20-poly1305",
}
SSE_CIPHER = "aes-256-gcm"
PARTS = ("Network", "Cipher", "Digests", "Codec", "Write")
FORMULA = """\
With e = (k + m) / k, and the terms in brackets only with TLS:

    GET = 2 send + receive + [2 encrypt + decrypt] + crc32c + crc64nvme
    PUT = receive + e (send + receive) + [decrypt + e (encrypt + decrypt)]
          + md5 + crc64nvme + 2 e crc32c + encode + e write

MD5 has as many lanes as there are concurrent bodies. SSE-S3 adds a pass of AES-256-GCM, a multipart
upload adds crc32, and a stopped node adds decode / e. A range has no crc64nvme."""

Costs = dict[str, float]


def loopback(length: int) -> tuple[float, float]:
    """The costs of sending and of receiving over TCP, in calls of this length."""

    def send(address: tuple[str, int]) -> float:
        with socket.create_connection(address) as connection:
            block, began = os.urandom(length), time.thread_time()
            for _ in range(SENT // length):
                connection.sendall(block)
            return time.thread_time() - began

    with ThreadPoolExecutor(1) as pool, socket.create_server((LOOPBACK, 0)) as listener:
        sender = pool.submit(send, listener.getsockname())
        with listener.accept()[0] as connection:
            buffer, began = bytearray(length), time.thread_time()
            while connection.recv_into(buffer, length, socket.MSG_WAITALL):
                pass
            received = time.thread_time() - began
    return sender.result() * GIB / SENT, received * GIB / SENT


def write(flags: int) -> float:
    """The cost of appending to a file below TMPDIR, and of syncing it once."""
    # Direct I/O needs an aligned buffer.
    with tempfile.TemporaryDirectory() as folder, mmap.mmap(-1, WRITE_LEN) as block:
        block.write(os.urandom(WRITE_LEN))
        with open(os.open(f"{folder}/file", os.O_WRONLY | os.O_CREAT | flags), "wb", 0) as file:
            began = time.thread_time()
            written = sum(file.write(block) for _ in range(WRITTEN // WRITE_LEN))
            os.fdatasync(file)
            return (time.thread_time() - began) * GIB / written


def kernels(program: str) -> Costs:
    """The costs of the server's own ciphers, digests and codec; of several kernels, the least."""
    costs: Costs = {}

    def rates(*words: str) -> list[dict[str, float]]:
        command = [program, "bench", *words, "--rounds", "5", "--json"]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            cause = done.stderr.strip().partition("\n")[0]
            raise Failure(f"`bench {words[0]}` failed ({cause}); give a newer --generator")
        return list(json.loads(done.stdout)["rates"])

    def add(name: str, gb_per_second: float) -> None:
        costs[name] = min(costs.get(name, float("inf")), GIB / 1e9 / gb_per_second)

    for row in rates("cipher"):
        add(f"encrypt {row['cipher']}", row["encrypt"])
        add(f"decrypt {row['cipher']}", row["decrypt"])
    for row in rates("digest"):
        lanes = f" x{row['bodies']}" if str(row["digest"]) == "md5" else ""
        add(f"{row['digest']}{lanes}", row["rate"])
    profiles = sorted({case.layout.profile for case in CASES.values()})
    for row in rates("codec", "--profile", *profiles):
        add(f"encode {row['profile']}", row["encode"])
        add(f"decode {row['profile']}", row["decode_one"])
    return costs


def measure_costs(program: str) -> Costs:
    costs = kernels(program)
    costs["send"], costs["receive"] = min(map(loopback, SEND_LENS), key=sum)
    costs["write"] = write(0)
    # Some file systems refuse direct I/O.
    with suppress(OSError):
        costs["write"] = min(costs["write"], write(os.O_DIRECT))
    return costs


def passes(case: Case, costs: Costs, suites: dict[str, str] | None) -> list[tuple[str, str, float]]:
    """The part, the name in `costs` and the count of each pass. Plaintext has no suites."""
    layout, writes = case.layout, case.load in ("put", "multipart")
    # Each byte crosses between the client and the gateway once. A read fetches no parity.
    inner = layout.expansion if writes else 1
    way = "decrypt" if writes else "encrypt"
    found = [("Network", "receive" if writes else "send", 1.0)]
    found += [("Network", "send", inner), ("Network", "receive", inner)]
    if suites:
        clients, nodes = CIPHERS[suites["clients"]], CIPHERS[suites["nodes"]]
        found += [("Cipher", f"{way} {clients}", 1)]
        found += [("Cipher", f"encrypt {nodes}", inner), ("Cipher", f"decrypt {nodes}", inner)]
    if case.encrypted:
        found += [("Cipher", f"{'encrypt' if writes else 'decrypt'} {SSE_CIPHER}", 1)]
    # The gateway computes the checksum of each block, and the node verifies it.
    found += [("Digests", "crc32c", 2 * inner if writes else 1)]
    if case.load != "range":
        found += [("Digests", "crc64nvme", 1)]
    if case.load == "multipart":
        found += [("Digests", "crc32", 1)]
    if writes:
        bodies = case.clients * (CONCURRENT_PARTS if case.load == "multipart" else 1)
        usable = (name for lanes in range(1, bodies + 1) if (name := f"md5 x{lanes}") in costs)
        found += [("Digests", min(usable, key=costs.__getitem__), 1)]
        found += [("Codec", f"encode {layout.profile}", 1), ("Write", "write", inner)]
    if layout.stops_node:
        found += [("Codec", f"decode {layout.profile}", 1 / layout.expansion)]
    return found


def floor(case: Case, costs: Costs, suites: dict[str, str] | None) -> Costs:
    """The floor of a case, by part."""
    parts = dict.fromkeys(PARTS, 0.0)
    for part, name, count in passes(case, costs, suites):
        parts[part] += count * costs[name]
    return parts
