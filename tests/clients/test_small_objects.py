"""Moves of inline objects into volumes, from the command line and from the console."""

import contextlib
import hashlib
import json
import os
import random
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from playwright.sync_api import expect

import cluster

BUCKET = "files"
COUNT = 3000
INLINE_MAX = 16 << 10
INLINE = "inline, with the metadata"
MARKUP = "<img src=x onerror=alert(1)>"


@contextlib.contextmanager
def start(folder, *flags):
    with cluster.start(folder, "--drives", "1", "--drive-capacity", "1GiB", *flags) as server:
        yield server
    cluster.remove(folder)


@pytest.fixture
def server(tmp_path):
    with start(tmp_path) as server:
        yield server


def query(server, *command):
    return json.loads(server.admin(*command, "--json"))


def location(server, path, *flags):
    return query(server, "object", "where", path, *flags)["copies"][0]["location"]


def content(seed):
    generator = random.Random(seed)
    return generator.randbytes(generator.randint(INLINE_MAX - 2000, INLINE_MAX))


def put(s3, bucket, key, seed):
    """Returns the bucket, key, version id and seed of the new version."""
    response = s3.put_object(Bucket=bucket, Key=key, Body=content(seed))
    return bucket, key, response.get("VersionId", "null"), seed


def verify(s3, version):
    bucket, key, version_id, seed = version
    response = s3.get_object(Bucket=bucket, Key=key, VersionId=version_id)
    assert response["Body"].read() == content(seed), version
    assert response["ETag"] == f'"{hashlib.md5(content(seed)).hexdigest()}"', version
    assert response.get("VersionId", "null") == version_id, version


def metadata_sizes(server):
    """The bytes that the database of each enclosure with replicas occupies."""

    def size(enclosure):
        total = 0
        for path in (server.folder / enclosure["folder"] / "meta/db").iterdir():
            with contextlib.suppress(FileNotFoundError):
                total += path.stat().st_blocks * 512
        return total

    return [size(one) for one in server.run_file()["enclosures"] if one["meta"]]


def test_objects_move_under_overwrites_free_the_metadata_and_survive_two_drives(tmp_path):
    with start(tmp_path, "--processes") as server, ThreadPoolExecutor(8) as pool:
        s3 = server.client("s3")
        for bucket in (BUCKET, "versioned"):
            s3.create_bucket(Bucket=bucket)
        s3.put_bucket_versioning(Bucket="versioned", VersioningConfiguration={"Status": "Enabled"})
        files = list(pool.map(lambda n: put(s3, BUCKET, f"{n:04}", n), range(COUNT)))
        history = [put(s3, "versioned", f"{n % 10}", f"old {n}") for n in range(30)]
        assert location(server, f"{BUCKET}/0001") == INLINE
        before = metadata_sizes(server)
        stored = sum(len(content(n)) for n in range(COUNT))
        assert len(before) == 5 and min(before) > stored

        stop = threading.Event()

        def overwrite(first):
            """Rewrites its own share of the keys, and reads each one before it does."""
            generator = random.Random(first)
            while not stop.is_set():
                n = generator.randrange(first, COUNT, 20)
                verify(s3, files[n])
                files[n] = put(s3, BUCKET, f"{n:04}", generator.random())
                history.append(put(s3, "versioned", f"{n % 10}", generator.random()))

        writers = [pool.submit(overwrite, first) for first in (0, 10)]
        try:
            job = query(server, "meta", "move-inline", "--days", "0", "--wait")
        finally:
            stop.set()
        for writer in writers:
            writer.result()
        assert (job["state"], job["failed"]) == ("done", 0)
        assert job["objects"] >= COUNT * 0.9 and len(history) > 30

        # The second job moves what the writers stored behind the first one.
        query(server, "meta", "move-inline", "--days", "0", "--wait")
        assert query(server, "meta", "move-inline", "--days", "0", "--dry-run")["objects"] == 0
        versions = files + history
        for bucket, key, version_id, _ in versions[::101] + history[:10]:
            found = location(server, f"{bucket}/{key}", "--version-id", version_id)
            assert found.startswith("4+2 in volume"), found
        list(pool.map(lambda version: verify(s3, version), versions))
        pages = s3.get_paginator("list_object_versions").paginate(Bucket="versioned")
        listed = [one["VersionId"] for page in pages for one in page["Versions"]]
        assert sorted(listed) == sorted(version_id for _, _, version_id, _ in history)

        cluster.wait_for(lambda: max(metadata_sizes(server)) < stored * 0.75)

        # Each enclosure has one drive.
        for enclosure in server.run_file()["enclosures"][:2]:
            os.kill(enclosure["pid"], signal.SIGKILL)
        list(pool.map(lambda version: verify(s3, version), versions))


def test_the_age_and_the_bucket_select_the_objects(server, s3):
    versions = []
    for bucket in ("first", "second"):
        s3.create_bucket(Bucket=bucket)
        versions.append(put(s3, bucket, "key", bucket))
    assert "after 30 days" in server.admin("settings", "show")
    for command, reason in [
        ("settings set --inline-days soon", "whole number of days"),
        ("settings set --inline-days 36501", "from 0 to 36500 days"),
        ("meta move-inline --days 36501", "from 0 to 36500 days"),
        ("meta move-inline third --days 0", "bucket third does not exist"),
    ]:
        with pytest.raises(AssertionError, match=reason):
            server.admin(*command.split())
    assert query(server, "job", "list") == []

    assert query(server, "meta", "move-inline", "--wait")["objects"] == 0
    assert query(server, "settings", "set", "--inline-days", "off")["inline_days"] == "off"
    counted = query(server, "meta", "move-inline", "--days", "0", "--dry-run")
    assert (counted["objects"], counted["bytes"]) == (2, len(content("first") + content("second")))
    assert "1 object," in server.admin("meta", "move-inline", "first", "--days", "0", "--wait")
    assert "in volume" in location(server, "first/key")
    assert location(server, "second/key") == INLINE

    server.admin("settings", "set", "--inline-days", "0")
    cluster.wait_for(lambda: "in volume" in location(server, "second/key"))
    for version in versions:
        verify(s3, version)


def test_a_cold_object_with_the_shortened_code_gets_the_full_one(server, s3):
    body = random.Random(0).randbytes(2 * INLINE_MAX)
    s3.create_bucket(Bucket=BUCKET)
    s3.put_object(Bucket=BUCKET, Key="key", Body=body)

    def overhead():
        (row,) = query(server, "bucket", "du", BUCKET)["classes"]
        return row["raw_bytes"] / len(body)

    move = ("meta", "move-inline", "--days", "0")
    assert overhead() == 3
    assert query(server, *move, "--dry-run")["objects"] == 1
    assert query(server, *move, "--wait")["objects"] == 1
    assert overhead() == 1.5
    assert query(server, *move, "--dry-run")["objects"] == 0
    assert s3.get_object(Bucket=BUCKET, Key="key")["Body"].read() == body


def test_extents_lists_the_moved_last_part_of_an_object_with_many_parts(server, s3):
    """The locations of more than 64 parts are stored outside the record."""
    s3.create_bucket(Bucket=BUCKET)
    upload = {"Bucket": BUCKET, "Key": "key"}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    parts = [
        {"PartNumber": n, "ETag": s3.upload_part(**upload, PartNumber=n, Body=body)["ETag"]}
        for n, body in enumerate([bytes(5 << 20)] * 65 + [content(0)], 1)
    ]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})

    def count_blobs():
        return len(server.admin("bucket", "extents", BUCKET, "--json").splitlines())

    assert count_blobs() == 65
    assert query(server, "meta", "move-inline", "--days", "0", "--wait")["objects"] == 1
    assert count_blobs() == 66
    tail = s3.get_object(Bucket=BUCKET, Key="key", Range=f"bytes={65 * (5 << 20)}-")
    assert tail["Body"].read() == content(0)


def test_the_console_changes_the_age_and_starts_the_job(console, server, s3):
    s3.create_bucket(Bucket=BUCKET)
    put(s3, BUCKET, "key", 0)
    console.login()
    page = console.open("#/jobs")
    card = page.get_by_role("region", name="Small objects")
    expect(card).to_contain_text("after 30 days")
    for fields, text, stored in [
        ({"Move automatically": False}, "are off", "off"),
        ({"Move automatically": True, "Minimum age in days": "7"}, "after 7 days", 7),
    ]:
        console.button("Change age").click()
        console.submit("Save", fields)
        expect(card).to_contain_text(text)
        assert query(server, "settings", "show")["inline_days"] == stored

    console.button("Move now").click()
    console.submit("Start the job", {"Bucket": MARKUP})
    expect(page.get_by_role("dialog")).to_contain_text(f"{MARKUP} does not exist")
    console.screenshot("small-objects-dialog")
    console.submit("Start the job", {"Bucket": BUCKET, "Minimum age in days": "0"})
    expect(console.rows("Jobs").filter(has_text=BUCKET)).to_contain_text("Done")
    assert "in volume" in location(server, f"{BUCKET}/key")
    console.screenshot("small-objects")

    console.button("Sign out").click()
    expect(page.get_by_label("Access key")).to_be_visible()
    console.login(*server.add_user("watcher", "monitor"))
    console.open("#/jobs")
    expect(card).to_contain_text("after 7 days")
    for name in ("Change age", "Move now"):
        expect(console.button(name)).to_be_disabled()
