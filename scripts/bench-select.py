#!/usr/bin/env python3
"""Measures S3 Select against MinIO, in one run. Needs boto3.

    bench-select.py ENFILADE MINIO [FLAG...]

Starts both servers on loopback with 4+2 on six folders, and alternates them within each round.
The flags, such as --processes, go to `enfilade up`. Both servers must return the same rows.
"""

import gzip
import json
import random
import statistics
import sys
import time
from typing import Any

from benchmark.processes import run_script
from benchmark.servers import (
    ROOT,
    enfilade,
    minio,
)

BUCKET, ROUNDS, ROWS = "bench", 3, 1_000_000
CSV = {"CSV": {"FileHeaderInfo": "USE"}}
INPUTS: dict[str, dict[str, Any]] = {
    "csv": CSV,
    "csv.gz": {**CSV, "CompressionType": "GZIP"},
    "jsonl": {"JSON": {"Type": "LINES"}},
}
FILTER = "SELECT s.id, s.title FROM S3Object s WHERE s.series = 'series-7'"
TOTALS = "SELECT COUNT(*), MAX(CAST(s.frames AS INT)) FROM S3Object s WHERE s.title LIKE '%77%'"
CASES = (("csv", FILTER), ("csv", TOTALS), ("jsonl", FILTER), ("csv.gz", FILTER))


def generate() -> dict[str, bytes]:
    """Returns the same rows in each format. One row in a hundred has any given series."""
    source = random.Random(1)
    rows = [
        {
            "id": number,
            "series": f"series-{source.randrange(100)}",
            "frames": source.randrange(100_000),
            "title": f"take {source.getrandbits(64):016x}",
            "note": f"{source.getrandbits(320):080x}",
        }
        for number in range(ROWS)
    ]
    lines = [",".join(rows[0]), *(",".join(map(str, row.values())) for row in rows), ""]
    text = "\n".join(lines).encode()
    documents = "".join(f"{json.dumps(row)}\n" for row in rows).encode()
    return {"csv": text, "csv.gz": gzip.compress(text, 1), "jsonl": documents}


def select(client: Any, key: str, expression: str) -> tuple[float, bytes]:
    """Returns the duration of a query in seconds, and its rows."""
    began = time.monotonic()
    response = client.select_object_content(
        Bucket=BUCKET,
        Key=key,
        Expression=expression,
        ExpressionType="SQL",
        InputSerialization=INPUTS[key],
        OutputSerialization={"CSV": {}},
    )
    events = list(response["Payload"])
    if "End" not in events[-1]:
        sys.exit(f"the query on {key} did not end: {expression}")
    rows = b"".join(event["Records"]["Payload"] for event in events if "Records" in event)
    return time.monotonic() - began, rows


def compare(clients: list[Any]) -> None:
    objects = generate()
    for client in clients:
        client.create_bucket(Bucket=BUCKET)
        for key, body in objects.items():
            client.put_object(Bucket=BUCKET, Key=key, Body=body)
    for key, expression in CASES:
        rounds = [[select(client, key, expression) for client in clients] for _ in range(ROUNDS)]
        if len({rows for pair in rounds for _, rows in pair}) != 1:
            sys.exit(f"the servers disagree on {key}: {expression}")
        mib = len(objects[key.removesuffix(".gz")]) / 2**20
        ours, theirs = (
            mib / statistics.median(seconds for seconds, _ in runs)
            for runs in zip(*rounds, strict=True)
        )
        rates = f"Enfilade {ours:.0f}, MinIO {theirs:.0f} MiB/s, {ours / theirs:.1f} x"
        print(f"{key}, {mib:.0f} MiB: {rates}: {expression}", flush=True)


def main() -> None:
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    with (
        enfilade(sys.argv[1], "--drives", "1", *sys.argv[3:]) as ours,
        minio(sys.argv[2], drives=6, parity=2) as theirs,
    ):
        config = {"request_checksum_calculation": "when_required"}
        compare([ours.client(ROOT, **config), theirs.client(ROOT, **config)])


if __name__ == "__main__":
    run_script(main)
