#!/usr/bin/env python3
"""Writes an archive for tests/released with the program of a release. Needs boto3 and GNU tar.

From level 4, it also needs root, loop devices and FUSE.

Usage: scripts/archive-release.py ENFILADE ARCHIVE.tar.gz
"""

import base64
import contextlib
import hashlib
import json
import os
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import boto3

# The credentials of tests/e2e/cluster.rs.
USER, PASSWORD = "tester", "a-password-of-tests"
SIZES = {"empty": 0, "inline": 4000, "small": 40_000, "stripe": 300_000, "large": 2_500_000}
PART_SIZES = (5 << 20, 777)
# Replicas save their changes every 5 seconds, and an idle one adds a mark every 30.
SAVED_WITHIN_SECONDS = 45
# A job notices its pause when a gateway next loads the documents.
PAUSED_WITHIN_SECONDS = 10
# The archive names these addresses in its remotes and its NAS volume. Nothing else uses them, so
# the tests can reserve them until they have pointed those to their own clusters.
MAIN_HOST, SITE_HOST = "127.0.4.1", "127.0.4.2"
S3_PORT, ADMIN_PORT = 9400, 9401
SITE_URL = f"http://{SITE_HOST}:{S3_PORT}"


def body(name: str, size: int) -> bytes:
    """Bytes that compress well, but differ for every name and every 4 KiB block."""
    words = (hashlib.sha256(f"{name}{n}".encode()).digest()[:8] for n in range(size // 4096 + 1))
    return b"".join(word * 512 for word in words)[:size]


def run(*command: str | Path) -> None:
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


def wait_for(condition: Callable[[], Any]) -> None:
    deadline = time.monotonic() + 300
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError("the cluster did not reach the awaited state")
        time.sleep(0.2)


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

    def admin(self, *words: str, document: Any = None) -> Any:
        """Runs a command. It can read `document` from standard input."""
        command = [str(self.program), *words, "--json", "--admin", f"http://{self.address}"]
        return json.loads(subprocess.check_output(command, input=json.dumps(document).encode()))

    def post(self, route: str, document: Any) -> None:
        login = base64.b64encode(f"{USER}:{PASSWORD}".encode()).decode()
        fields = {"Authorization": f"Basic {login}", "Content-Type": "application/json"}
        url = f"http://{self.address}/admin/v1/{route}"
        request = urllib.request.Request(url, json.dumps(document).encode(), fields)
        urllib.request.urlopen(request).close()

    def create_versioned(self, bucket: str) -> None:
        self.s3.create_bucket(Bucket=bucket)
        self.s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})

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

    def record_bucket(self, bucket: str) -> None:
        """Records a bucket to which a job or a NAS volume has written, as the release serves it."""
        self.versions[:] = [version for version in self.versions if version["bucket"] != bucket]
        for version in reversed(self.s3.list_object_versions(Bucket=bucket)["Versions"]):
            key = version["Key"]
            response = self.s3.get_object(Bucket=bucket, Key=key, VersionId=version["VersionId"])
            self.record(bucket, key, response, response["Body"].read())
            self.versions[-1]["headers"] = {
                "content_type": response["ContentType"],
                "metadata": response["Metadata"],
            }

    def put(self, bucket: str, key: str, size: int, **more: Any) -> None:
        content = body(f"{bucket}/{key}/{size}", size)
        # Version 1 mishandles the `Expect: 100-continue` that boto3 sends with an empty body.
        arguments = headers(bucket) | more | ({"Body": content} if content else {})
        response = self.s3.put_object(Bucket=bucket, Key=key, **arguments)
        self.record(bucket, key, response, content)

    def erase(self, bucket: str, key: str) -> None:
        """Permanently deletes the only version of a key."""
        (version,) = (it for it in self.versions if (it["bucket"], it["key"]) == (bucket, key))
        self.s3.delete_object(Bucket=bucket, Key=key, VersionId=version["id"])
        self.versions.remove(version)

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
def running(
    program: Path, folder: Path, versions: list[dict[str, Any]], host: str, *flags: str
) -> Iterator[Cluster]:
    """Runs a cluster, and kills it with SIGKILL at the end."""
    command = [str(program), "up", "--s3", f"{host}:{S3_PORT}", "--admin", f"{host}:{ADMIN_PORT}"]
    command += ["--drives", "1", "--drive-capacity", "1GiB", *flags]
    with subprocess.Popen(command, cwd=folder, stdout=subprocess.PIPE, text=True) as process:
        try:
            if not any("ready" in line for line in process.stdout or []):
                sys.exit("`enfilade up` ended before it was ready")
            yield Cluster(program, folder, versions)
        finally:
            process.kill()


def populate(cluster: Cluster) -> None:
    s3 = cluster.s3
    s3.create_bucket(Bucket="plain")
    cluster.create_versioned("versioned")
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


def add_identities(cluster: Cluster) -> None:
    """A key with limits, an imported user, and a provider with a proxy."""
    statement = {
        "Effect": "Allow",
        "Action": "s3:GetObject",
        "Resource": "arn:aws:s3:::guarded/local/*",
        "Condition": {"BoolIfExists": {"s3:HeadersFromUpload": "false"}},
    }
    key = ["--access-key", "limited", "--secret-key", PASSWORD, "--expires", "2100-01-01"]
    cluster.admin("key", "add", "reader", *key, "--policy", "-", document={"Statement": statement})
    policy = {"Statement": {"Effect": "Allow", "Action": "s3:GetObject", "Resource": "*"}}
    identities = {
        "policies": {"newcomers": json.dumps(policy)},
        "groups": {},
        "users": {"ann": {"policies": ["newcomers"], "keys": {"ann": {"secret_key": PASSWORD}}}},
    }
    cluster.post(
        "identity-imports", {"source": "old", "buckets": ["plain"], "identities": identities}
    )
    issuer = f"https://{SITE_HOST}:{S3_PORT}"
    provider = ["--issuer", issuer, "--audience", "tests", "--proxy", SITE_URL]
    cluster.admin("oidc", "add", "sso", *provider)


def add_pack(cluster: Cluster, site: Cluster) -> None:
    """A pack on the tier CLOUD, some of whose members are deleted."""
    site.s3.create_bucket(Bucket="cloud")
    options = ["--keep-deleted", "3650d", "--erase-days", "90", "--price", "write=0.05"]
    cluster.admin("tier", "add", "CLOUD", "s3://cloud", "--endpoint", SITE_URL, *options)
    cluster.create_versioned("packed")
    cluster.put("packed", "empty", 0)
    cluster.put("packed", "encrypted", SIZES["inline"], ServerSideEncryption="AES256")
    for key in ("small", "tagged", "deleted/alone", "deleted/one", "deleted/two"):
        cluster.put("packed", key, SIZES["small"])
    cluster.admin("tier", "migrate", "packed", "--to", "CLOUD", "--budget", "10", "--wait")

    def count(suffix: str) -> int:
        listed = site.s3.list_objects_v2(Bucket="cloud", Prefix="objects/")["Contents"]
        return sum(entry["Key"].endswith(suffix) for entry in listed)

    assert count("/index") == 1, "the objects must share one pack"
    tags = {"TagSet": [{"Key": "reel", "Value": "2"}]}
    cluster.s3.put_object_tagging(Bucket="packed", Key="tagged", Tagging=tags)
    cluster.erase("packed", "deleted/alone")
    wait_for(lambda: count(".json") == 1 and count(".deleted") == 1)
    # Members that are released in one round of the job share their tombstone.
    cluster.admin("job", "pause", "garbage-CLOUD")
    time.sleep(PAUSED_WITHIN_SECONDS)
    cluster.erase("packed", "deleted/one")
    cluster.erase("packed", "deleted/two")
    cluster.admin("job", "resume", "garbage-CLOUD")
    wait_for(lambda: count(".deleted") > 1)
    assert count(".deleted") == 2, "two members must share a tombstone"


def add_replication(cluster: Cluster, site: Cluster) -> None:
    """Versions that are completed, failed and pending, and a pending permanent delete."""
    bucket, size = "replicated", SIZES["inline"]
    cluster.create_versioned(bucket)
    site.create_versioned(bucket)
    cluster.admin("remote", "add", "DR", f"s3://{bucket}", "--endpoint", SITE_URL)
    deletes = ["--delete-markers", "--permanent-deletes"]
    cluster.admin("replication", "set", bucket, "--to", "DR", *deletes)

    def await_status(key: str, status: str) -> None:
        head = cluster.s3.head_object
        wait_for(lambda: head(Bucket=bucket, Key=key)["ReplicationStatus"] == status)

    # The later write at the site wins the conflict.
    cluster.admin("job", "pause", "replication-DR")
    time.sleep(PAUSED_WITHIN_SECONDS)
    cluster.put(bucket, "failed", size)
    site.put(bucket, "failed", size + 1)
    cluster.admin("job", "resume", "replication-DR")
    await_status("failed", "FAILED")
    for key in ("completed", "withdrawn"):
        cluster.put(bucket, key, size, Tagging="reel=3")
        await_status(key, "COMPLETED")
    cluster.admin("job", "pause", "replication-DR")
    time.sleep(PAUSED_WITHIN_SECONDS)
    cluster.put(bucket, "pending", size)
    cluster.erase(bucket, "withdrawn")
    site.record_bucket(bucket)


def add_jobs(cluster: Cluster, site: Cluster, folder: Path) -> None:
    """A finished rollback, and a live import before its cut-over."""
    cluster.create_versioned("undone")
    cluster.put("undone", "key", 100)
    time.sleep(1.5)
    moment = f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}"
    cluster.put("undone", "key", 200)
    cluster.admin("bucket", "rollback", "undone", "--to", moment, "--wait")
    cluster.record_bucket("undone")
    site.create_versioned("imported")
    for size in (100, SIZES["small"]):
        site.put("imported", "key", size)
    ids = ["--version-map", str(folder / "version-map.jsonl")]
    cluster.admin("import", "--endpoint", SITE_URL, "--bucket", "imported", *ids)
    cluster.record_bucket("imported")


@contextlib.contextmanager
def mounted_volume(cluster: Cluster, folder: Path) -> Iterator[Path]:
    """Mounts a new NAS volume, and kills its daemon at the end.

    The backing folder is in a disk image, because its ledger names files by inode and generation.
    """
    image, disk, mount = folder / "nas.ext4", folder / "disk", folder / "mount"
    with contextlib.ExitStack() as stack:
        for path in (disk, mount):
            path.mkdir()
            stack.callback(path.rmdir)
        run("truncate", "-s", "32M", image)
        run("mkfs.ext4", "-q", "-b", "4096", "-I", "256", image)
        run("mount", "-o", "loop", image, disk)
        stack.callback(run, "umount", disk)
        backing = str(disk / "volume")
        cluster.admin("nas", "init", "nas", "--backing", backing)
        command = [str(cluster.program), "nas", "mount", backing, str(mount), "--idle", "1h"]
        daemon = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        stack.callback(run, "chattr", "-i", mount)
        stack.callback(run, "umount", mount)
        stack.callback(daemon.wait)
        stack.callback(daemon.kill)
        if not any("mounted" in line for line in daemon.stdout or []):
            sys.exit("`enfilade nas mount` ended before it was ready")
        yield mount


def add_nas_volume(cluster: Cluster, folder: Path) -> dict[str, Any]:
    """Returns the MD5 of each file that the volume shows, and of each in its last catalog."""
    with mounted_volume(cluster, folder) as mount:
        files: dict[str, str] = {}

        def nas(verb: str, path: str = "") -> None:
            run(cluster.program, "nas", verb, mount / path)

        def write(path: str, size: int = SIZES["small"]) -> None:
            content = body(path, size)
            (mount / path).write_bytes(content)
            os.chown(mount / path, 1234, 5678)
            os.chmod(mount / path, 0o640)
            os.setxattr(mount / path, "user.show", b"north")
            os.utime(mount / path, (1_234_567_890, 1_234_567_890))
            files[path] = hashlib.md5(content).hexdigest()

        (mount / "é folder").mkdir()
        for path in ("é folder/stub", "line\nbreak", "on a tier", "before its rename"):
            write(path)
            nas("migrate", path)
        for path in ("premigrated", "pinned", "changed", "deleted"):
            write(path)
        nas("pin", "pinned")
        nas("sync")
        (mount / "deleted").unlink()
        del files["deleted"]
        (mount / "before its rename").rename(mount / "renamed")
        files["renamed"] = files.pop("before its rename")
        (mount / "link").symlink_to("é folder/stub")
        nas("sync")
        cluster.admin("tier", "migrate", "nas/on a tier", "--to", "COLD", "--wait")
        catalogued = dict(files)

        # No catalog has the rest. Only the ledger knows that this object has been a file.
        cluster.put("nas", "dismissed", SIZES["small"])
        wait_for((mount / "dismissed").exists)
        (mount / "dismissed").unlink()
        write("changed", SIZES["small"] + 1)
        write("never uploaded")
        os.sync()
    cluster.record_bucket("nas")
    return {"files": files, "catalogued": catalogued}


def populate_level_4(cluster: Cluster, site: Cluster, folder: Path) -> dict[str, Any]:
    """Returns the additions to the manifest."""
    add_identities(cluster)
    add_pack(cluster, site)
    add_replication(cluster, site)
    add_jobs(cluster, site, folder)
    site.admin("class", "widen", "--profile", "3+1", "--force", "--wait")
    nas = add_nas_volume(cluster, folder)
    cluster.admin("keyring", "export", str(folder / "keys.json"))
    cluster.admin("settings", "set", "--backup-tier", "COLD")
    ports = (S3_PORT, ADMIN_PORT)
    addresses = [f"{host}:{port}" for host in (MAIN_HOST, SITE_HOST) for port in ports]
    return {"addresses": addresses, "site": site.versions, "nas": nas}


def write_clusters(program: Path, folder: Path) -> dict[str, Any]:
    """Returns the manifest."""
    versions: list[dict[str, Any]] = []
    additions: dict[str, Any] = {}
    with contextlib.ExitStack() as stack:
        # The restart moves the first writes into RocksDB's tables; the later ones stay in its log.
        with running(program, folder, versions, MAIN_HOST) as cluster:
            populate(cluster)
            level = cluster.admin("upgrade", "status")["level"]
            if level >= 2:
                populate_level_2(cluster, folder / "tier")
            if level >= 3:
                cluster.admin("chain", "order", "1", *"654321")
            if level >= 4:
                (folder / "site").mkdir()
                small = ["--enclosures", "4", "--profile", "2+1"]
                site = stack.enter_context(running(program, folder / "site", [], SITE_HOST, *small))
                additions = populate_level_4(cluster, site, folder)
        with running(program, folder, versions, MAIN_HOST) as cluster:
            for key in ("inline", "stripe"):
                cluster.put("plain", f"after the restart/{key}", SIZES[key])
            upload, content = cluster.upload("open")
            backup = cluster.admin("meta", "backup", str(folder / "backup"))
            if level >= 3:
                time.sleep(SAVED_WITHIN_SECONDS)
    return additions | {
        "cluster": backup["cluster"],
        "versions": versions,
        "upload": {"id": upload["UploadId"], "md5": hashlib.md5(content).hexdigest()},
    }


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    program, archive = (Path(argument).resolve() for argument in sys.argv[1:])
    os.environ.update(ENFILADE_ROOT_USER=USER, ENFILADE_ROOT_PASSWORD=PASSWORD)
    os.environ.update(ENFILADE_TIER_ACCESS_KEY=USER, ENFILADE_TIER_SECRET_KEY=PASSWORD)
    os.environ.update(AWS_EC2_METADATA_DISABLED="true", no_proxy="*")
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        manifest = write_clusters(program, folder)
        (folder / "manifest.json").write_text(json.dumps(manifest, indent=1))
        options = ["--exclude=LOG*", "--sparse", "--owner=0", "--group=0", "-I", "gzip -9"]
        run("tar", *options, "-cf", archive, "-C", folder, ".")


if __name__ == "__main__":
    main()
