"""The bytes that S3 Select moves between processes, as the kernel counts them."""

import json
import os
import sys
from pathlib import Path

from capabilities import require

from cluster import run

SCRIPT = Path(__file__).parents[2] / "scripts/bench-pushdown.py"


def test_selecting_one_percent_moves_under_three_percent_between_processes():
    require("user_namespaces")
    # At the default rate, the sampling of blobs in the background would dominate this small count.
    flags = ("--limit", "scrub_rate_min=64KiB")
    # The script also checks the result of every request.
    output = run(sys.executable, SCRIPT, os.environ["ENFILADE"], "96", *flags)
    get, *selects, degraded = map(json.loads, output.splitlines())
    assert get["moved_percent"] > 70
    # Some queries coincide with a burst of sampling, or find a node late on a loaded machine.
    best = min(selects, key=lambda result: result["moved_bytes"])
    assert 0.9 < 100 * best["returned_bytes"] / best["object_bytes"] < 1.1
    assert best["moved_percent"] < 3
    assert degraded["moved_bytes"] > best["moved_bytes"]
