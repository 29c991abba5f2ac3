#!/usr/bin/env python3
"""Compares the CPU time of labelling in a cluster with that of the model alone. Needs boto3.

    bench-labels.py ENFILADE [MODEL]

Installs docs/examples/label-images and scikit-image's photographs in a temporary folder. Each round is a
backfill, and then the same photographs in the labeller's code without a cluster.
"""

import os
import statistics
import subprocess
import sys
import time
import tomllib
from contextlib import closing
from pathlib import Path

from benchmark.processes import run_script
from benchmark.servers import Enfilade

INSTALL = Path(__file__).resolve().parents[1] / "docs/examples/label-images/install.py"
ROUNDS, COPIES = 5, 25
NAMES = ("astronaut.png", "chelsea.png", "coffee.png", "motorcycle_left.png")
# Enlarges the photographs to a camera's size, with noise that gives them its file size too.
ENLARGE = """
import sys, numpy, PIL.Image
for name in sys.argv[1:]:
    pixels = numpy.asarray(PIL.Image.open(name).convert("RGB").resize((4000, 3000)))
    noisy = pixels + numpy.random.default_rng(0).normal(0, 5, (3000, 4000, 1))
    PIL.Image.fromarray(noisy.clip(0, 255).astype("uint8")).save(name + ".jpg", quality=90)
"""
# Prints the seconds per photograph of decoding, and of the forward pass.
ALONE = """
import sys, time, pathlib, label
labeller = label.Labeller(pathlib.Path("model"), 0.5)
files = [pathlib.Path(name).read_bytes() for name in sys.argv[1:]]
labeller.fields(files[0])
decoding = forward = 0
for data in files:
    start = time.process_time()
    tensor = labeller.tensor(data)
    decoded = time.process_time()
    labeller.network.probabilities(tensor)
    decoding, forward = decoding + decoded - start, forward + time.process_time() - decoded
print(decoding / len(files), forward / len(files))
"""


def run(*command: str | Path, cwd: Path | None = None) -> str:
    return subprocess.check_output(command, cwd=cwd, text=True)


def cpu_seconds(pid: int) -> tuple[float, float]:
    """The CPU time of a process and all its descendants, and the labeller's part of it."""
    process = Path(f"/proc/{pid}")
    fields = (process / "stat").read_text().rpartition(")")[2].split()
    total = sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")
    labeller = total if b"label.py" in (process / "cmdline").read_bytes() else 0
    for children in process.glob("task/*/children"):
        for child in children.read_text().split():
            below = cpu_seconds(int(child))
            total, labeller = total + below[0], labeller + below[1]
    return total, labeller


def measure(cluster: Enfilade, bucket: str, files: list[Path]) -> None:
    s3 = cluster.client()
    s3.create_bucket(Bucket=bucket)
    for number, file in enumerate(files):
        s3.put_object(Bucket=bucket, Key=str(number), Body=file.read_bytes())
    cluster.command("bucket", "set", bucket, "--extract", "on", "--wait")
    labelled = cluster.command("search", bucket, "external.labels.model IS NOT NULL", "--json")
    if len(labelled.splitlines()) != len(files):
        sys.exit("bench-labels.py: some photographs were not labelled")

    rounds = [one_round(cluster, bucket, files) for _ in range(ROUNDS)]
    size = statistics.mean(file.stat().st_size for file in files) / 1e6
    print(f"{bucket}, {size:.1f} MB each; median (lowest to highest) of {ROUNDS} rounds:")
    for title in rounds[0]:
        values = sorted(one[title] for one in rounds)
        middle = statistics.median(values)
        print(f"  {title:34}{middle:7.2f} ({values[0]:.2f} to {values[-1]:.2f})", flush=True)


def one_round(cluster: Enfilade, bucket: str, files: list[Path]) -> dict[str, float]:
    folder, pid = cluster.folder, cluster.pid
    start, before = time.monotonic(), cpu_seconds(pid)
    cluster.command("bucket", "set", bucket, "--extract-again", "--wait")
    middle, after = time.monotonic(), cpu_seconds(pid)
    # The extractor has no environment either, and variables can select other kernels of OpenBLAS.
    alone = run("env", "-i", folder / "venv/bin/python", "-c", ALONE, *files, cwd=folder)
    idle_share = (cpu_seconds(pid)[0] - after[0]) / (time.monotonic() - middle)
    idle = idle_share * (middle - start) / len(files)
    total, labeller = ((last - first) / len(files) for first, last in zip(before, after))
    decoding, forward = map(float, alone.split())
    return {
        "wall time, ms": 1000 * (middle - start) / len(files),
        "node, ms": 1000 * (total - labeller),
        "of which it uses when idle, ms": 1000 * idle,
        "extractor, ms": 1000 * labeller,
        "decoding alone, ms": 1000 * decoding,
        "forward pass alone, ms": 1000 * forward,
        "ratio to both": total / (decoding + forward),
        "the same without the idle part": (total - idle) / (decoding + forward),
        "ratio to the forward pass": total / forward,
    }


def install_and_measure(cluster: Enfilade, model: list[str]) -> None:
    folder = cluster.folder
    cluster.data.mkdir()
    section = run(sys.executable, INSTALL, folder, *(f"--model={name}" for name in model))
    (cluster.data / "config.toml").write_text(section)
    python = tomllib.loads(section)["extractors"][0]["command"][0]
    run(python, "-m", "pip", "install", "--no-deps", "--target", folder, "scikit-image==0.26.0")
    small = [folder / "skimage/data" / name for name in NAMES]
    run(python, "-c", ENLARGE, *small)

    cluster.up()
    measure(cluster, "small-png", small * COPIES)
    measure(cluster, "large-jpeg", [Path(f"{file}.jpg") for file in small] * COPIES)


def main() -> None:
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    with closing(Enfilade(sys.argv[1])) as cluster:
        install_and_measure(cluster, sys.argv[2:])


if __name__ == "__main__":
    run_script(main)
