"""The child processes that parse binary files, observed through queries on Parquet."""

import os
import shutil
import signal
import subprocess
from pathlib import Path

import pyarrow as pa
import pytest
import selecting
from botocore.exceptions import ClientError, ReadTimeoutError
from capabilities import require
from selecting import parquet, select

import cluster
from cluster import wait_for

COUNT = "SELECT COUNT(line) AS n FROM S3Object"


def lines(megabytes, **options):
    """A small file whose single row group decodes to this many megabytes."""
    table = pa.table({"line": pa.chunked_array([pa.repeat("x" * 1000, 1000)] * megabytes)})
    return parquet(table, compression="zstd", use_dictionary=False, **options)


def children():
    """The parsers of the clusters that this test process started."""

    def pgrep(*arguments):
        found = subprocess.run(["pgrep", *arguments], capture_output=True, text=True, check=False)
        return found.stdout.split()

    servers = ",".join(pgrep("-P", str(os.getpid())))
    return [int(pid) for pid in pgrep("-P", servers, "-x", "enfilade-parser")]


def stall(s3, bucket):
    """Starts a query whose output nobody reads, and returns its events and its child."""
    s3.put_object(Bucket=bucket, Key="long", Body=lines(200))
    wait_for(lambda: not children())
    events = selecting.start(s3, bucket, "long", "SELECT * FROM S3Object")
    wait_for(children)
    (child,) = children()
    wait_for(lambda: limits(child)["open files"] == "0")
    return events, child


def limits(pid):
    """The soft limits of a process."""
    rows = Path(f"/proc/{pid}/limits").read_text().splitlines()[1:]
    return {row[4:26].strip(): row[26:].split()[0] for row in rows}


def filters(pid):
    status = Path(f"/proc/{pid}/status").read_text()
    return int(status.split("Seccomp_filters:")[1].split()[0])


def is_running(pid):
    try:
        return "State:\tZ" not in Path(f"/proc/{pid}/status").read_text()
    except (FileNotFoundError, ProcessLookupError):
        return False


def test_memory_is_limited_by_the_page_and_not_by_the_row_group(s3, bucket):
    s3.put_object(Bucket=bucket, Key="group", Body=lines(400))
    assert select(s3, bucket, "group", COUNT).rows == [{"n": 400_000}]

    one_page = lines(280, data_page_size=1 << 30, max_rows_per_page=1 << 30)
    s3.put_object(Bucket=bucket, Key="page", Body=one_page)
    with pytest.raises(ClientError, match=r"ParquetParsingError.*more than 256 MiB of memory"):
        select(s3, bucket, "page", COUNT)


def test_a_child_is_limited_and_ends_when_its_client_leaves(s3, bucket):
    events, child = stall(s3, bucket)
    found = limits(child)
    assert found["data size"] == str(256 << 20) and found["cpu time"] == "60"
    assert int(found["core file size"]) <= 1
    status = Path(f"/proc/{child}/status").read_text()
    assert "Threads:\t1\n" in status and "NoNewPrivs:\t1\n" in status
    wait_for(lambda: filters(child) == filters(os.getpid()) + 1)
    events.close()
    wait_for(lambda: not Path(f"/proc/{child}").exists())


def test_a_child_that_is_killed_does_not_blame_the_file(s3, bucket):
    events, child = stall(s3, bucket)
    os.kill(child, signal.SIGKILL)
    with pytest.raises(ClientError, match="Retry the request"):
        selecting.finish(events)
    assert select(s3, bucket, "long", COUNT).rows == [{"n": 200_000}]


def test_a_user_with_slow_clients_leaves_a_child_to_other_users(tmp_path):
    # This budget allows two children.
    with cluster.start(tmp_path, "--limit", "read_budget=64MiB") as server:
        s3 = server.client("s3")
        s3.create_bucket(Bucket="files")
        neighbour = server.client("s3", server.add_user("neighbour", "readonly"))
        events, _ = stall(s3, "files")
        impatient = server.client("s3", read_timeout=3, retries={"total_max_attempts": 1})
        with pytest.raises(ReadTimeoutError):
            selecting.start(impatient, "files", "long", "SELECT * FROM S3Object")
        assert select(neighbour, "files", "long", COUNT).rows == [{"n": 200_000}]
        events.close()


@pytest.fixture
def installed(tmp_path, monkeypatch):
    """A copy of the program, behind a script that leaves descriptor 7 open in it."""
    program, script = tmp_path / "enfilade", tmp_path / "start"
    shutil.copy(os.environ["ENFILADE"], program)
    script.write_text('#!/bin/sh\nexec "${0%/*}/enfilade" "$@" 7</dev/zero\n')
    script.chmod(0o755)
    monkeypatch.setenv("ENFILADE", str(script))
    return program


def test_a_child_starts_after_an_upgrade_and_dies_with_its_parent(installed, tmp_path):
    with cluster.start(tmp_path) as server:
        installed.unlink()
        installed.write_text("another version")
        s3 = server.client("s3")
        s3.create_bucket(Bucket="files")
        events, child = stall(s3, "files")
        assert "Records" in next(iter(events))
    wait_for(lambda: not is_running(child))


def test_a_child_inherits_no_descriptor_and_no_environment(installed, tmp_path):
    # Only root can inspect an undumpable process.
    require("root")
    with cluster.start(tmp_path) as server:
        s3 = server.client("s3")
        s3.create_bucket(Bucket="files")
        events, child = stall(s3, "files")
        assert Path(f"/proc/{child}/environ").read_bytes() == b""
        targets = [os.readlink(link) for link in Path(f"/proc/{child}/fd").iterdir()]
        kinds = sorted(target.split(":")[0] for target in set(targets))
        assert kinds == ["/dev/null", "pipe", "socket"]
        events.close()
