"""What tests need from the machine. See scripts/capabilities.sh."""

import os
import subprocess
from pathlib import Path

import pytest

PROBES = Path(__file__).parents[2] / "scripts/capabilities.sh"
# Read on import, before the fixture `clean_environment` hides it.
SKIPPED = os.environ.get("ENFILADE_SKIP", "").split(",")


def skip_if_listed(capability: str) -> None:
    if capability in SKIPPED:
        pytest.skip(f"ENFILADE_SKIP lists {capability}")


def require(capability: str) -> None:
    """Fails the test if the capability is missing, or skips it if ENFILADE_SKIP lists that."""
    skip_if_listed(capability)
    probe = subprocess.run([PROBES, capability], capture_output=True, text=True, check=False)
    if probe.returncode != 0:
        pytest.fail(probe.stdout + probe.stderr, pytrace=False)
