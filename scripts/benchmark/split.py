"""Splits the servers' CPU time by the function that `perf` finds running."""

import re
import subprocess
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

from .processes import Failure
from .servers import Servers

# A prime, so that the samples do not fall in step with a timer.
SAMPLES_PER_SECOND = 1999
COPIES, KERNEL, USER = "Kernel copies", "Other kernel", "Other user"
USER_PARTS = {
    "Cipher": re.compile(r"(?<![a-z])(aes|vpaes|gcm|ghash|chacha|poly1305|aead)", re.IGNORECASE),
    "Digests": re.compile(
        r"enfilade_digest::|crc_fast::|crc32|crc64|^<?md5::|md5_block|sha(1|256|512)_block"
        r"|enfilade_erasure::(checksum|simd::block_checksums)"
    ),
    "Codec": re.compile(r"enfilade_erasure::"),
}
KERNEL_COPY = re.compile(r"rep_movs|copy_(to|from)_(iter|user)|copy_user|copy_(folio|page)_from")
PARTS = (*USER_PARTS, COPIES, KERNEL, USER)
SAMPLE = re.compile(r"^ *([\d.]+): +([0-9a-f]+) (.*) \((.*)\)$", re.MULTILINE)


def part_of(symbol: str, in_kernel: bool) -> str:
    if in_kernel:
        return COPIES if KERNEL_COPY.search(symbol) else KERNEL
    return next((part for part, names in USER_PARTS.items() if names.search(symbol)), USER)


def with_split(cluster: Servers, measure: Callable[[], dict[str, Any]]) -> dict[str, Any]:
    """Adds to a run its "samples": their number by part and symbol, during the load only."""
    file = cluster.folder / "perf.data"
    file.unlink(missing_ok=True)
    command = f"perf record -e cpu-clock -F {SAMPLES_PER_SECOND} -k CLOCK_MONOTONIC -B -N".split()
    command += ["-p", ",".join(map(str, cluster.pids())), "-o", str(file)]
    with cluster.spawn(*command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE) as perf:
        try:
            run = measure()
            has_failed = perf.poll() is not None
        finally:
            perf.terminate()
        errors = perf.communicate()[1].decode().strip()
    if has_failed:
        raise Failure(f"perf failed: {errors}")
    window = f"{run['began']:.6f},{run['began'] + run['seconds']:.6f}"
    text = cluster.run("perf", "script", "-i", file, "--time", window, "-F", "time,ip,sym,dso")
    samples: dict[str, Counter[str]] = {part: Counter() for part in PARTS}
    for _, address, symbol, library in SAMPLE.findall(text):
        in_kernel = int(address, 16) >= 1 << 63
        name = f"unknown in {Path(library).name}" if symbol == "[unknown]" else symbol
        samples[part_of(symbol, in_kernel)][name] += 1
    # Without the permission, perf silently samples only user space.
    if not any(not name.startswith("unknown in") for name in samples[KERNEL]):
        raise Failure("perf saw no kernel functions; run as root on the host")
    return {**run, "samples": samples}
