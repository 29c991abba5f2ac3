#!/usr/bin/env python3
"""Writes an archive for tests/released with the program of a release. Needs boto3 and GNU tar.

Usage: scripts/archive-release.py ENFILADE ARCHIVE.tar.gz
"""

import contextlib
import hashlib
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import boto3

# The credentials of tests/e2e/cluster.rs.
USER, PASSWORD = "tester", "a-password-of-tests"
SIZES = {"empty": 0, "inline": 4000, "small": 40_000, "stripe": 300_000, "large": 2_500_000}
PART_SIZES = (5 << 20, 777)
# Replicas save their changes every 5 seconds, and an idle one adds a mark every 30.
SAVED_WITHIN_SECONDS = 45


def body(name: str, size: int) -> bytes:
    """Bytes that compress well, but differ for every name and every 4 KiB block."""
    words = (hashlib.sha256(f"{name}{n}".encode()).digest()[:8] for n in range(size // 4096 + 1))
    return b"".join(word * 512 for word in words)[:size]


class Cluster:
    """A running `enfilade up`, and the record of what was written to it."""

    def __init__(self, program: Path, folder: Path, versions: list[dict[str, Any]]) -> None:
        run = json.loads((folder / "data/run.json").read_text())
        self.program, self.address, self.versions = program, run["admin"], versions
        self.s3 = boto3.client(
            "s3",
            endpoint_url=f"http://{run['s3']}",
            aws_access_key_id=USER,
            aws_secret_access_key=PASSWORD,
        )

    def admin(self, *words: str) -> Any:
        command = [str(self.program), *words, "--json", "--admin", f"http://{self.address}"]
        return json.loads(subprocess.check_output(command))

    def record(self, bucket: str, key: str, response: Any, content: bytes | None) -> None:
        """Records a new version. A delete marker has no content."""
        for older in self.versions:
            if (older["bucket"], older["key"]) == (bucket, key):
                older["latest"] = False
        self.versions.append(
            {
                "bucket": bucket,
                "key": key,
                "id": response.get("VersionId", "null"),
                "latest": True,
                "etag": response.get("ETag"),
                "md5": None if content is None else hashlib.md5(content).hexdigest(),
            }
        )

    def put(self, bucket: str, key: str, size: int, **more: Any) -> None:
        content = body(f"{bucket}/{key}/{size}", size)
        # Version 1 mishandles the `Expect: 100-continue` that boto3 sends with an empty body.
        arguments = headers(bucket) | more | ({"Body": content} if content else {})
        response = self.s3.put_object(Bucket=bucket, Key=key, **arguments)
        self.record(bucket, key, response, content)

    def upload(self, key: str) -> tuple[dict[str, Any], bytes]:
        """Uploads all parts. Returns the arguments that complete the upload, and its content."""
        at: dict[str, Any] = {"Bucket": "plain", "Key": key}
        at["UploadId"] = self.s3.create_multipart_upload(**at, **headers("plain"))["UploadId"]
        contents = [body(f"{key}/{size}", size) for size in PART_SIZES]
        parts = [
            {"PartNumber": n, "ETag": self.s3.upload_part(**at, PartNumber=n, Body=part)["ETag"]}
            for n, part in enumerate(contents, 1)
        ]
        return at | {"MultipartUpload": {"Parts": parts}}, b"".join(contents)


def headers(bucket: str) -> dict[str, Any]:
    return {"ContentType": "application/x-test", "Metadata": {"origin": bucket}}


@contextlib.contextmanager
def running(program: Path, folder: Path, versions: list[dict[str, Any]]) -> Iterator[Cluster]:
    """Runs a cluster, and kills it with SIGKILL at the end."""
    command = [str(program), "up", "--s3", "127.0.0.1:0", "--admin", "127.0.0.1:0"]
    command += ["--drives", "1", "--drive-capacity", "1GiB"]
    with subprocess.Popen(command, cwd=folder, stdout=subprocess.PIPE, text=True) as process:
        try:
            if not any("ready" in line for line in process.stdout or []):
                sys.exit("`enfilade up` ended before it was ready")
            yield Cluster(program, folder, versions)
        finally:
            process.kill()


def populate(cluster: Cluster) -> None:
    s3 = cluster.s3
    for bucket in ("plain", "versioned"):
        s3.create_bucket(Bucket=bucket)
    s3.put_bucket_versioning(Bucket="versioned", VersioningConfiguration={"Status": "Enabled"})
    for name, size in SIZES.items():
        cluster.put("plain", f"é folder/{name}", size)
        cluster.put("versioned", "overwritten", size)
    cluster.put("versioned", "deleted", SIZES["small"])
    marker = s3.delete_object(Bucket="versioned", Key="deleted")
    cluster.record("versioned", "deleted", marker, None)
    s3.put_object(Bucket="plain", Key="deleted", Body=body("deleted", SIZES["small"]))
    s3.delete_object(Bucket="plain", Key="deleted")
    upload, content = cluster.upload("multipart")
    cluster.record("plain", "multipart", s3.complete_multipart_upload(**upload), content)
    cluster.admin("partition", "split", "1", "--at", "plain/n")
    while len(groups := cluster.admin("partition", "list")) < 3 or any(
        group["splitting"] for group in groups
    ):
        time.sleep(0.2)


def populate_level_2(cluster: Cluster, tier: Path) -> None:
    s3, size = cluster.s3, SIZES["small"]
    cluster.admin("user", "add", "reader", "--access-key", "reader", "--secret-key", PASSWORD)
    cluster.admin("policy", "attach", "readonly", "--user", "reader")
    cluster.admin("class", "add", "NARROW", "--profile", "2+1")
    s3.create_bucket(Bucket="guarded", ObjectLockEnabledForBucket=True)
    cluster.admin("bucket", "set", "guarded", "--compression", "zstd")
    retention = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": "2100-01-01"}
    cluster.put("guarded", "retained", size, Tagging="reel=1", **retention)
    cluster.put("guarded", "narrow", size, StorageClass="NARROW")
    for key in ("local", "migrated", "premigrated"):
        cluster.put("guarded", f"{key}/plain", size)
        cluster.put("guarded", f"{key}/encrypted", size, ServerSideEncryption="AES256")
    cluster.put("guarded", "migrated/held", size, ObjectLockLegalHoldStatus="ON")
    tier.mkdir()
    cluster.admin("tier", "add", "COLD", str(tier))
    for action in ("migrate", "premigrate"):
        cluster.admin("tier", action, f"guarded/{action}d/", "--to", "COLD", "--wait")


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    program, archive = (Path(argument).resolve() for argument in sys.argv[1:])
    os.environ.update(ENFILADE_ROOT_USER=USER, ENFILADE_ROOT_PASSWORD=PASSWORD)
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
    versions: list[dict[str, Any]] = []
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        # The restart moves the first writes into RocksDB's tables; the later ones stay in its log.
        with running(program, folder, versions) as cluster:
            populate(cluster)
            level = cluster.admin("upgrade", "status")["level"]
            if level >= 2:
                populate_level_2(cluster, folder / "tier")
            if level >= 3:
                cluster.admin("chain", "order", "1", *"654321")
        with running(program, folder, versions) as cluster:
            for key in ("inline", "stripe"):
                cluster.put("plain", f"after the restart/{key}", SIZES[key])
            upload, content = cluster.upload("open")
            backup = cluster.admin("meta", "backup", str(folder / "backup"))
            if level >= 3:
                time.sleep(SAVED_WITHIN_SECONDS)
        manifest = {
            "cluster": backup["cluster"],
            "versions": versions,
            "upload": {"id": upload["UploadId"], "md5": hashlib.md5(content).hexdigest()},
        }
        (folder / "manifest.json").write_text(json.dumps(manifest, indent=1))
        options = ["--exclude=LOG*", "--owner=0", "--group=0", "-I", "gzip -9"]
        subprocess.run(["tar", *options, "-cf", archive, "-C", folder, "."], check=True)


if __name__ == "__main__":
    main()
