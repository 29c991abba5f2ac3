import os
import random
import re
import subprocess


def test_undo_restores_every_object_that_rm_removed(server, s3, bucket, run, monkeypatch):
    monkeypatch.setenv("MC_HOST_test", f"http://{server.user}:{server.password}@{server.address}")
    mc, target = os.environ["MC"], f"test/{bucket}/"
    run(mc, "version", "enable", target)
    expected = {}
    for number in range(30):
        key = f"folder {number % 3}/é{number}"
        for version in range(1 + number % 3):
            expected[key] = random.Random(f"{key}{version}").randbytes(number * 3000)
            s3.put_object(Bucket=bucket, Key=key, Body=expected[key])

    def contents():
        keys = [entry["Key"] for entry in s3.list_objects_v2(Bucket=bucket).get("Contents", [])]
        return {key: s3.get_object(Bucket=bucket, Key=key)["Body"].read() for key in keys}

    versions = s3.list_object_versions(Bucket=bucket)["Versions"]
    run(mc, "rm", "-r", "--force", target)
    assert contents() == {}

    run(mc, "undo", "-r", "--force", target)
    listing = s3.list_object_versions(Bucket=bucket)
    assert listing.get("Versions") == versions
    assert "DeleteMarkers" not in listing
    assert contents() == expected


def test_extensions_are_refused_and_plain_commands_work(server, s3, bucket, run, monkeypatch):
    monkeypatch.setenv("MC_HOST_test", f"http://{server.user}:{server.password}@{server.address}")
    mc = os.environ["MC"]
    target = f"test/{bucket}"
    s3.put_object(Bucket=bucket, Key="dir/a", Body=b"text")
    for words in [
        ("rm", "--force", "--purge", f"{target}/dir"),
        ("version", "enable", "--excluded-prefixes", "tmp/", target),
        ("watch", target),
    ]:
        done = subprocess.run([mc, *words], capture_output=True, text=True, timeout=60, check=False)
        assert re.search("not (implemented|supported)", done.stdout + done.stderr), words
    assert "Status" not in s3.get_bucket_versioning(Bucket=bucket)
    run(mc, "mirror", "--preserve", f"{target}/dir", f"{target}/copy")
    assert run(mc, "cat", f"{target}/copy/a") == "text"
    run(mc, "rb", "--force", target)
