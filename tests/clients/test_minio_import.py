"""`enfilade import` moves a real MinIO that takes writes meanwhile."""

import base64
import datetime
import itertools
import json
import os
import random
import socket
import subprocess
import threading
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import boto3
import minio_identities
import pytest
from botocore.exceptions import ClientError

import cluster

KEYS = ("minio-root", "a-password-of-minio")
BUCKETS = ("plain", "sse-s3", "sse-kms", "versioned", "locked")
KEPT_HEADERS = (
    *("ContentType", "Metadata", "ServerSideEncryption"),
    *("ObjectLockMode", "ObjectLockRetainUntilDate"),
)


@dataclass
class Move:
    """A MinIO server, and the cluster that imports it."""

    folder: Path
    url: str
    server: cluster.Server

    def __post_init__(self):
        self.new = self.server.client("s3")
        self.old = boto3.client(
            "s3",
            endpoint_url=self.url,
            region_name="us-east-1",
            aws_access_key_id=KEYS[0],
            aws_secret_access_key=KEYS[1],
        )

    def mc(self, *arguments):
        host = self.url.replace("//", f"//{KEYS[0]}:{KEYS[1]}@")
        env = {f"MC_HOST_{minio_identities.ALIAS}": host}
        return cluster.run(os.environ["MC"], *map(str, arguments), env=env)

    def run(self, *flags, succeeds=True):
        """Runs `enfilade import`, and returns all its output."""
        env = cluster.LOGIN | {
            "ENFILADE_ADMIN": self.server.url("admin"),
            "ENFILADE_TIER_ACCESS_KEY": KEYS[0],
            "ENFILADE_TIER_SECRET_KEY": KEYS[1],
        }
        done = subprocess.run(
            [os.environ["ENFILADE"], "import", "--endpoint", self.url, *flags],
            env=os.environ | env,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=cluster.TIMEOUT,
            check=False,
        )
        assert (done.returncode == 0) == succeeds, done.stdout
        self.server.refresh()
        return done.stdout


@pytest.fixture
def move(tmp_path, request):
    flags = getattr(request, "param", "").split()
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = f"127.0.0.1:{free.getsockname()[1]}"
    env = {
        "MINIO_ROOT_USER": KEYS[0],
        "MINIO_ROOT_PASSWORD": KEYS[1],
        "MINIO_BROWSER": "off",
        "MINIO_UPDATE": "off",
        "MINIO_KMS_SECRET_KEY": "site:" + base64.b64encode(os.urandom(32)).decode(),
    }

    def is_ready(_):
        with suppress(OSError), urllib.request.urlopen(f"http://{address}/minio/health/cluster"):
            return True
        return False

    for name in ("minio", "cluster"):
        (tmp_path / name).mkdir()
    command = [os.environ["MINIO"], "server", "data", "--address", address, "--quiet"]
    with (
        cluster.background(command, tmp_path / "minio", is_ready, env),
        cluster.start(tmp_path / "cluster", *flags) as server,
    ):
        yield Move(tmp_path, f"http://{address}", server)


def fill(move):
    s3, alias = move.old, minio_identities.ALIAS
    for bucket in BUCKETS:
        s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=bucket == "locked")
    move.mc("version", "enable", f"{alias}/versioned")
    move.mc("encrypt", "set", "sse-s3", f"{alias}/sse-s3")
    move.mc("encrypt", "set", "sse-kms", "site", f"{alias}/sse-kms")
    move.mc("retention", "set", "--default", "compliance", "1d", f"{alias}/locked")
    move.mc("quota", "set", f"{alias}/plain", "--size", "1GiB")
    move.mc("tag", "set", f"{alias}/plain", "team=web")
    move.mc("anonymous", "set", "download", f"{alias}/plain/public")
    rule = ("ilm", "rule", "add", f"{alias}/versioned")
    move.mc(*rule, "--noncurrent-expire-days", "30")
    move.mc(*rule, "--prefix", "tmp/", "--expire-days", "9", "--expire-all-object-versions")
    chance = random.Random(1)
    for bucket in BUCKETS:
        for key in ("dir/", "dir/file", "007", "1e3", 'é "x",+%20 y', "public/a", *"abcdefgh"):
            body = b"" if key == "dir/" else chance.randbytes(chance.choice([1, 5000, 300_000]))
            s3.put_object(Bucket=bucket, Key=key, Body=body, Metadata={"n": "1"}, Tagging="a=b")
        at = {"Bucket": bucket, "Key": "multipart"}
        at["UploadId"] = s3.create_multipart_upload(**at)["UploadId"]
        parts = []
        for number, size in enumerate([5 << 20, 1000], 1):
            part = s3.upload_part(**at, PartNumber=number, Body=chance.randbytes(size))
            parts.append({"PartNumber": number, "ETag": part["ETag"]})
        s3.complete_multipart_upload(**at, MultipartUpload={"Parts": parts})


def write_once(s3, chance):
    bucket, key = chance.choice(BUCKETS), f"live/{chance.randrange(8)}"
    action = chance.random()
    if action < 0.7:
        s3.put_object(Bucket=bucket, Key=key, Body=chance.randbytes(chance.randrange(50_000)))
    elif action < 0.9 or bucket != "versioned":
        s3.delete_object(Bucket=bucket, Key=key)
    elif found := versions(s3, bucket, key):
        s3.delete_object(Bucket=bucket, Key=key, VersionId=chance.choice(found)["VersionId"])


@contextmanager
def writes(s3):
    """Writes, overwrites and deletes until the block ends."""
    stop, chance = threading.Event(), random.Random(2)

    def write():
        while not stop.wait(0.02):
            write_once(s3, chance)

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            yield
        finally:
            stop.set()
    writer.result()


def versions(s3, bucket, prefix=""):
    pages = list(s3.get_paginator("list_object_versions").paginate(Bucket=bucket, Prefix=prefix))
    kinds = itertools.product(["Versions", "DeleteMarkers"], pages)
    return [one for kind, page in kinds for one in page.get(kind, [])]


def describe(s3, bucket, version):
    """All that a client sees of a version, except its id."""
    seen = {name: version.get(name) for name in ("Key", "IsLatest", "ETag")}
    # Listings give whole seconds here, as in S3.
    seen["time"] = version["LastModified"].replace(microsecond=0)
    if "Size" not in version:
        return seen
    at = {"Bucket": bucket, "Key": version["Key"], "VersionId": version["VersionId"]}
    response = s3.get_object(**at)
    seen |= {name: response.get(name) for name in KEPT_HEADERS}
    seen["hold"] = response.get("ObjectLockLegalHoldStatus") == "ON"
    return seen | {"body": response["Body"].read(), "tags": s3.get_object_tagging(**at)["TagSet"]}


def assert_same_versions(move, lines):
    ids = {(it["bucket"], it["key"], it["source_version_id"]): it["version_id"] for it in lines}
    for bucket in BUCKETS:
        old, new = versions(move.old, bucket), versions(move.new, bucket)
        mapped = [ids.get((bucket, it["Key"], it["VersionId"]), it["VersionId"]) for it in old]
        assert mapped == [it["VersionId"] for it in new], bucket
        for theirs, ours in zip(old, new, strict=True):
            assert describe(move.old, bucket, theirs) == describe(move.new, bucket, ours), bucket


def status_of(request, **arguments):
    try:
        return request(**arguments)["ResponseMetadata"]["HTTPStatusCode"]
    except ClientError as error:
        return error.response["ResponseMetadata"]["HTTPStatusCode"]


def test_a_minio_is_moved_while_it_takes_writes(move):
    old, new, export, ids = move.old, move.new, move.folder / "iam.zip", move.folder / "ids.jsonl"
    minio_identities.create(move.mc, old, move.folder)
    fill(move)
    move.mc("admin", "cluster", "iam", "export", minio_identities.ALIAS, "--output", export)
    flags = ("--identities", export)

    assert '"site" does not exist' in move.run(*flags, "--dry-run", succeeds=False)
    move.server.admin("kms", "create", "site")
    dry_run = move.run(*flags, "--dry-run")
    assert "ExpiredObjectAllVersions" in dry_run
    assert new.list_buckets()["Buckets"] == []

    with writes(old):
        for _ in range(3):
            move.run(*flags, "--allow-deletes", "1000")
        assert status_of(new.put_object, Bucket="plain", Key="early") == 409
        assert status_of(new.delete_object, Bucket="plain", Key="a") == 409
        refusal = move.run(*flags, "--allow-deletes", "1000", "--cut-over", succeeds=False)
        assert "cannot cut over" in refusal
    at = {"Bucket": "locked", "Key": "a"}
    old.put_object_legal_hold(**at, LegalHold={"Status": "ON"})
    later = datetime.datetime.now(datetime.UTC).replace(microsecond=0) + datetime.timedelta(days=2)
    old.put_object_retention(**at, Retention={"Mode": "COMPLIANCE", "RetainUntilDate": later})
    old.put_object_tagging(**at, Tagging={"TagSet": [{"Key": "late", "Value": "yes"}]})
    old.put_object(Bucket="versioned", Key="dir/", Metadata={"n": "2"})
    move.run(*flags, "--allow-deletes", "1000", "--cut-over", "--version-map", ids)

    assert json.loads(move.server.admin("remote", "list", "--json")) == []
    lines = [json.loads(line) for line in ids.read_text().splitlines()]
    assert {"007", "1e3"} <= {line["key"] for line in lines}
    assert_same_versions(move, lines)
    assert new.get_bucket_tagging(Bucket="plain")["TagSet"] == [{"Key": "team", "Value": "web"}]
    [rule] = new.get_bucket_lifecycle_configuration(Bucket="versioned")["Rules"]
    assert rule["NoncurrentVersionExpiration"] == {"NoncurrentDays": 30}
    [quota] = json.loads(move.server.admin("quota", "list", "--json"))
    assert (quota["bucket"], quota["bytes"]) == ("plain", 1 << 30)
    with urllib.request.urlopen(f"{move.server.url()}/plain/public/a") as response:
        assert response.status == 200
    assert "were cut over" in move.run(*flags, succeeds=False)
    new.put_object(Bucket="plain", Key="late")
    minio_identities.compare(move.url, move.server.url(), dry_run)


def test_a_policy_that_refuses_the_parts_of_an_upload_on_minio_refuses_them_here(move):
    export, policy, alias = move.folder / "iam.zip", move.folder / "p.json", minio_identities.ALIAS
    encrypted = {"StringEquals": {"s3:x-amz-server-side-encryption": ["AES256"]}}
    allow = minio_identities.statement("Allow", "PutObject", "data/*", Condition=encrypted)
    policy.write_text(minio_identities.document([allow]))
    move.old.create_bucket(Bucket="data")
    move.mc("admin", "user", "add", alias, "writer", "a-password")
    move.mc("admin", "policy", "create", alias, "encrypted", policy)
    move.mc("admin", "policy", "attach", alias, "encrypted", "--user", "writer")
    move.mc("admin", "cluster", "iam", "export", alias, "--output", export)
    move.run("--identities", export, "--cut-over")
    for url in (move.url, move.server.url()):
        keys = {"aws_access_key_id": "writer", "aws_secret_access_key": "a-password"}
        s3 = boto3.client("s3", endpoint_url=url, region_name="us-east-1", **keys)
        at = {"Bucket": "data", "Key": "k"}
        assert status_of(s3.put_object, **at) == 403
        assert status_of(s3.put_object, **at, ServerSideEncryption="AES256") == 200
        at["UploadId"] = s3.create_multipart_upload(**at, ServerSideEncryption="AES256")["UploadId"]
        assert status_of(s3.upload_part, **at, PartNumber=1, Body=b"x") == 403, url


def test_bad_input_changes_nothing_and_deletions_need_proof(move):
    old, new, export = move.old, move.new, move.folder / "iam.zip"
    for bucket in ("data", "taken"):
        old.create_bucket(Bucket=bucket)
    for key in ("a/hidden", "b", "c", "d"):
        old.put_object(Bucket="data", Key=key, Body=key.encode())
    move.mc("admin", "cluster", "iam", "export", minio_identities.ALIAS, "--output", export)
    export.write_bytes(export.read_bytes()[:-30])
    assert "iam.zip" in move.run("--identities", export, succeeds=False)
    new.create_bucket(Bucket="taken")
    assert "bucket taken already exists" in move.run(succeeds=False)
    assert json.loads(move.server.admin("remote", "list", "--json")) == []

    def keys():
        return [it["Key"] for it in versions(new, "data")]

    move.run("--bucket", "data")
    with pytest.raises(AssertionError, match="bucket data follows it"):
        move.server.admin("remote", "remove", "import-data")
    # MinIO no longer lists a/hidden, but still serves it.
    old.put_object(Bucket="data", Key="a")
    for key in "bcd":
        old.delete_object(Bucket="data", Key=key)
    assert "--allow-deletes 4" in move.run("--bucket", "data", succeeds=False)
    assert keys() == ["a", "a/hidden", "b", "c", "d"]
    report = json.loads(move.run("--bucket", "data", "--allow-deletes", "4", "--json"))
    assert report["jobs"][0]["skipped"] == 1
    assert keys() == ["a", "a/hidden"]
    old.put_object(Bucket="data", Key="a/hidden", Body=b"newer")
    assert "a/hidden: it has changed" in move.run("--bucket", "data", "--cut-over", succeeds=False)
    move.run("--cut-over", "--force")
    new.delete_object(Bucket="data", Key="a")


def test_a_cut_over_needs_the_identities_if_a_pass_has_imported_them(move):
    export, alias = move.folder / "iam.zip", minio_identities.ALIAS
    move.old.create_bucket(Bucket="data")
    move.mc("admin", "user", "add", alias, "leaver", "a-password")
    move.mc("admin", "cluster", "iam", "export", alias, "--output", export)
    move.run("--identities", export)
    assert "earlier pass" in move.run()
    assert "--identities" in move.run("--cut-over", succeeds=False)
    move.run("--cut-over", "--identities", export)


@pytest.mark.parametrize("move", ["--drives 1 --drive-capacity 64MiB"], indirect=True)
def test_a_dry_run_warns_if_the_buckets_together_do_not_fit(move):
    for bucket in ("one", "two"):
        move.old.create_bucket(Bucket=bucket)
        move.old.put_object(Bucket=bucket, Key="large", Body=bytes(140 << 20))
    assert "does not fit: it needs 280" in move.run("--dry-run")
    assert "does not fit" not in move.run("--dry-run", "--bucket", "one")
