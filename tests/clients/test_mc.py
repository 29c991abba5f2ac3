import os
import random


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
