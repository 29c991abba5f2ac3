"""The aws CLI, rclone and restic over TLS, as a user, with encryption and lost enclosures."""

import json
import os
import random
import shutil
import signal

import pytest

import cluster
from cluster import run

BUCKET = "encrypted"


def make_tree(folder):
    """Files that are stored inline, in one stripe, in several frames and in several parts."""
    (folder / "a folder").mkdir(parents=True)
    for size in (0, 100, 65536, 300_001, 20 << 20):
        content = random.Random(f"{folder.name}{size}").randbytes(size)
        (folder / "a folder" / f"é+{size}").write_bytes(content)
    return folder


def contents(folder):
    files = (path for path in folder.rglob("*") if path.is_file())
    return {path.relative_to(folder): path.read_bytes() for path in files}


class Client:
    """Stores a tree under its name with `upload`, and restores it with `download`."""

    def __init__(self, server, keys):
        self.server, self.keys = server, keys
        self.env = {"AWS_ACCESS_KEY_ID": keys[0], "AWS_SECRET_ACCESS_KEY": keys[1]}


class Aws(Client):
    def run(self, *arguments):
        flags = ["--endpoint-url", self.server.url(), "--ca-bundle", self.server.ca]
        run(os.environ["AWS"], *flags, "--region", "us-east-1", *arguments, env=self.env)

    def upload(self, tree):
        self.run("s3", "sync", tree, f"s3://{BUCKET}/aws/{tree.name}")

    def download(self, name, target):
        self.run("s3", "sync", f"s3://{BUCKET}/aws/{name}", target)


class Rclone(Client):
    def run(self, *arguments):
        remote = {
            "RCLONE_CONFIG_TEST_TYPE": "s3",
            "RCLONE_CONFIG_TEST_PROVIDER": "Other",
            "RCLONE_CONFIG_TEST_ENDPOINT": self.server.url(),
            "RCLONE_CONFIG_TEST_ACCESS_KEY_ID": self.keys[0],
            "RCLONE_CONFIG_TEST_SECRET_ACCESS_KEY": self.keys[1],
        }
        run(os.environ["RCLONE"], "--ca-cert", self.server.ca, *arguments, env=remote)

    def upload(self, tree):
        self.run("sync", "--s3-upload-cutoff", "8M", tree, f"test:{BUCKET}/rclone/{tree.name}")

    def download(self, name, target):
        self.run("sync", f"test:{BUCKET}/rclone/{name}", target)
        self.run("check", f"test:{BUCKET}/rclone/{name}", target)


class Restic(Client):
    def __init__(self, server, keys):
        super().__init__(server, keys)
        self.env["RESTIC_REPOSITORY"] = f"s3:{server.url()}/{BUCKET}/restic"
        self.env["RESTIC_PASSWORD"] = "a-password-of-tests"
        self.snapshots = {}
        self.run("init")

    def run(self, *arguments):
        flags = ["--cacert", self.server.ca, "--no-cache"]
        return run(os.environ["RESTIC"], *flags, *arguments, env=self.env)

    def upload(self, tree):
        summary = json.loads(self.run("backup", "--json", tree).splitlines()[-1])
        self.snapshots[tree.name] = f"{summary['snapshot_id']}:{tree}"

    def download(self, name, target):
        self.run("restore", self.snapshots[name], "--target", target)
        self.run("check", "--read-data")


def destroy_two_enclosures(server):
    """Destroys the enclosure that created the keyring, and another with metadata replicas."""
    creator = json.loads(server.admin("keyring", "status", "--json"))["keys"][0]["creator"]
    enclosures = {one["id"]: one for one in server.run_file()["enclosures"]}
    assert len(enclosures) == 6
    other = next(one for one in enclosures.values() if one["meta"] and one["id"] != creator)
    victims = [enclosures[creator], other]
    for victim in victims:
        os.kill(victim["pid"], signal.SIGKILL)
    cluster.wait_for(
        lambda: [one["state"] for one in server.run_file()["enclosures"]].count("exited") == 2
    )
    for victim in victims:
        shutil.rmtree(server.folder / victim["folder"])


@pytest.fixture(scope="module")
def damaged(clean_environment, tmp_path_factory):
    """Returns the clients by name, and a tree that each of them stored before the damage."""
    folder = tmp_path_factory.mktemp("damaged")
    ca, cert, key = cluster.make_certificate(folder)
    flags = ["--processes", "--tls-cert", cert, "--tls-key", key]
    with cluster.start(folder, *flags, ca=ca) as server:
        root = server.client("s3")
        root.create_bucket(Bucket=BUCKET)
        rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}
        root.put_bucket_encryption(
            Bucket=BUCKET, ServerSideEncryptionConfiguration={"Rules": [rule]}
        )
        keys = server.add_user("alice", "readwrite")
        clients = {kind.__name__.lower(): kind(server, keys) for kind in (Aws, Rclone, Restic)}
        old = make_tree(folder / "old")
        for client in clients.values():
            client.upload(old)
        destroy_two_enclosures(server)
        yield clients, old


@pytest.mark.parametrize("name", ["aws", "rclone", "restic"])
def test_old_data_is_read_and_new_data_is_written(damaged, tmp_path, name):
    clients, old = damaged
    client, new = clients[name], make_tree(tmp_path / "new")
    client.upload(new)
    for tree in (old, new):
        target = tmp_path / f"restored-{tree.name}"
        client.download(tree.name, target)
        assert contents(target) == contents(tree)

    s3 = client.server.client("s3", client.keys)
    stored = s3.list_objects_v2(Bucket=BUCKET, Prefix=f"{name}/")["Contents"]
    for entry in stored:
        assert s3.head_object(Bucket=BUCKET, Key=entry["Key"])["ServerSideEncryption"] == "AES256"
