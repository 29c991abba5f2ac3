"""Runs `enfilade bench s3`, and counts the servers' CPU time during its load."""

import bisect
import json
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from .cases import Case
from .processes import Failure, cpu_seconds
from .servers import Servers

SAMPLE_SECONDS, CLEAN_UP_SECONDS = 0.005, 300


def run_load(
    cluster: Servers,
    generator: str,
    case: Case,
    seconds: int,
    before: Callable[[], None] | None = None,
    during: Callable[[], None] | None = None,
) -> dict[str, Any]:
    """Measures a case. `before` runs after the upload of the objects, and before the load."""
    command: list[str | Path] = [generator, "bench", "s3", "--json", "--endpoint", cluster.endpoint]
    command += ["--load", case.load, "--size", str(case.size), "--duration", f"{seconds}s"]
    command += ["--clients", str(case.clients), "--objects", str(case.objects)]
    command += ["--ca-file", cluster.certificate] if cluster.tls else []
    command += ["--encrypt"] if case.encrypted else []
    command += ["--pause"] if before else []
    pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
    with cluster.spawn(*command, bufsize=0, **pipes) as process:
        try:
            if before:
                read_until(process, "Paused;")
                before()
            pids = cluster.pids()
            if before and process.stdin:
                process.stdin.write(b"\n")
            read_until(process, f"Running the step '{case.load}'")
            began, idle = time.monotonic(), cpu_seconds(pids)
            if during:
                during()
            samples = sample(process, pids, began, seconds)
            report, errors = process.communicate()
        finally:
            process.kill()
    if process.returncode != 0:
        raise Failure(errors.decode().strip() or f"exit status {process.returncode}")
    if cluster.pids() != pids:
        raise Failure("a server process has ended or restarted")
    (result,) = json.loads(report)["results"]
    end = min(bisect.bisect(samples, (result["seconds"],)), len(samples) - 1)
    kept = {name: result[name] for name in ("seconds", "requests", "p50_ms", "p99_ms")}
    return {**kept, "began": began, "cpu_seconds": samples[end][1] - idle}


def read_until(process: subprocess.Popen[bytes], start: str) -> None:
    """Reads the generator's standard error up to a line with this start."""
    output = ""
    for line in map(bytes.decode, process.stderr or ()):
        if line.startswith(start):
            return
        output += "" if line.startswith("Running the step") else line
    raise Failure(output.strip() or "the load did not begin")


def sample(
    process: subprocess.Popen[bytes], pids: list[int], began: float, seconds: int
) -> list[tuple[float, float]]:
    """The servers' CPU time by elapsed time, from the end of the duration until the exit."""
    # The load ends with its last request, and the generator says when that was only after it has
    # removed the objects. So the CPU time is sampled until then, and looked up afterwards.
    time.sleep(max(0, began + seconds - time.monotonic()))
    samples = [(time.monotonic() - began, cpu_seconds(pids))]
    while process.poll() is None:
        if samples[-1][0] > seconds + CLEAN_UP_SECONDS:
            raise Failure("the load did not end")
        time.sleep(SAMPLE_SECONDS)
        samples.append((time.monotonic() - began, cpu_seconds(pids)))
    return samples
