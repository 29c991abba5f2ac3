"""Fills clusters of three shapes, to check the usable space in `status`. `-s` prints the figures."""

import json
import os
import time
from itertools import count

import pytest
from botocore.exceptions import ClientError

import cluster

MIB = 1 << 20
# 4 and 12 data fragments both divide it without padding.
SIZE = 3 * MIB // 2
# Volumes are sealed and placed by the sizes in heartbeats. A fast machine fills these drives within
# a few heartbeats, so that the first volumes grow to several times their target.
RAW_FILL_SECONDS = 60


def status(server):
    return json.loads(server.admin("status", "--json"))


def bytes_until_full(s3, limit):
    body = os.urandom(SIZE)
    for stored in count(0, SIZE):
        assert stored < limit, "the cluster took more than its drives hold"
        try:
            s3.put_object(Bucket="data", Key=str(stored), Body=body)
        except ClientError as error:
            assert error.response["ResponseMetadata"]["HTTPStatusCode"] == 507, error
            return stored
        time.sleep(RAW_FILL_SECONDS * SIZE / limit)


@pytest.mark.parametrize(
    ("shape", "change", "drives", "stranded_in"),
    [
        pytest.param("--enclosures 7 --drives 2", None, 14, None, id="equal"),
        pytest.param("--enclosures 6 --drives 1", "enclosure add --drives 6", 12, [7], id="large"),
        pytest.param(
            "--enclosures 8 --drives 3", "class widen --profile 12+4 --wait", 24, None, id="widened"
        ),
    ],
)
def test_clients_can_write_the_usable_space(tmp_path, shape, change, drives, stranded_in):
    flags = [*shape.split(), "--drive-capacity", "64MiB", "--volume-target", "2MiB"]

    def is_ready():
        now = status(server)
        # A drive counts only after it has reported its space.
        measured = now["space"]["used"] + now["space"]["free"] > (drives - 0.5) * 64 * MIB
        return measured and now["drives"]["by_state"].get("healthy") == drives

    try:
        with cluster.start(tmp_path, *flags) as server:
            if change:
                server.admin(*change.split())
            cluster.wait_for(is_ready)
            s3 = server.client("s3", retries={"max_attempts": 10})
            s3.create_bucket(Bucket="data")
            empty = status(server)
            written = bytes_until_full(s3, empty["drives"]["capacity"])
    finally:
        cluster.remove(tmp_path)
    usable = empty["space"]["usable"]
    print(f"\n{written / MIB:.0f} MiB written, {usable / MIB:.0f} MiB usable:", end=" ")
    print(f"{written / usable:.3f}")
    assert written == pytest.approx(usable, rel=0.1)
    assert (empty["stranded"] and empty["stranded"]["enclosures"]) == stranded_in
