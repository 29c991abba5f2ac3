"""The installed botocore knows no S3 operation or request header that lacks a decision."""

from pathlib import Path

import botocore.session
import pytest

DECISIONS = Path(__file__).parents[2] / "gateway/src/front/request/decisions.txt"


def decisions():
    """Maps each operation to its decision and its decided headers."""
    found, headers = {}, set()
    for line in DECISIONS.read_text().splitlines():
        decision, *words = line.split()
        if line.startswith(" "):
            headers.update(word.partition("=")[0] for word in words)
        elif decision != "#":
            headers = set()
            found[words[0]] = (decision, headers)
    return found


@pytest.mark.quick
def test_every_operation_and_header_has_a_decision():
    model = botocore.session.get_session().get_service_model("s3")
    decided = decisions()
    missing = [name for name in model.operation_names if name not in decided]
    for name in model.operation_names:
        decision, headers = decided.get(name, (None, None))
        if decision != "served":
            continue
        for member in model.operation_model(name).input_shape.members.values():
            wire = member.serialization
            is_header = wire.get("location") in ("header", "headers")
            if is_header and wire["name"].lower() not in headers:
                missing.append(f"{name}: {wire['name']}")
    assert not missing, f"decide on these, and add them to {DECISIONS}"
