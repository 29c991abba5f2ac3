"""SSE-KMS with the transit engine of a Vault development server on loopback."""

import http.client
import json
import os
import random
import re
import socket
import subprocess
import urllib.request
from contextlib import suppress
from dataclasses import dataclass

import pytest
from botocore.exceptions import ClientError

import cluster

ROOT_TOKEN = "a-token-of-tests"
BODY = random.Random(1).randbytes(200_000)
POLICY = """
path "transit/datakey/plaintext/*" { capabilities = ["update"] }
path "transit/decrypt/*" { capabilities = ["update"] }
"""


@dataclass
class Vault:
    process: subprocess.Popen
    address: str
    unseal_key: str

    def post(self, path, **body):
        connection = http.client.HTTPConnection(self.address, timeout=cluster.TIMEOUT)
        try:
            headers = {"X-Vault-Token": ROOT_TOKEN}
            connection.request("POST", f"/v1/{path}", json.dumps(body), headers)
            response = connection.getresponse()
            text = response.read()
            assert response.status < 300, text
            return json.loads(text or "{}")
        finally:
            connection.close()


def free_address():
    """Vault also listens on the next port."""
    while True:
        with socket.create_server(("127.0.0.1", 0)) as first, suppress(OSError, OverflowError):
            port = first.getsockname()[1]
            socket.create_server(("127.0.0.1", port + 1)).close()
            return f"127.0.0.1:{port}"


def without_system_sockets():
    """A command prefix that hides /run, if namespaces are allowed: Vault probes for syslog."""
    hide = 'mount -t tmpfs none /run && exec "$@"'
    prefix = ["unshare", "--map-root-user", "--mount", "sh", "-c", hide, "sh"]
    probe = subprocess.run([*prefix, "true"], capture_output=True, check=False)
    return prefix if probe.returncode == 0 else []


@pytest.fixture
def vault(tmp_path_factory):
    folder = tmp_path_factory.mktemp("vault")
    address = free_address()
    command = [
        *without_system_sockets(),
        os.environ["VAULT"],
        "server",
        "-dev",
        "-dev-no-store-token",
    ]
    command += [f"-dev-listen-address={address}", f"-dev-root-token-id={ROOT_TOKEN}"]
    # No version check, no usage report, and no search for a desktop keyring.
    env = {
        "CHECKPOINT_DISABLE": "1",
        "OPTOUT_LICENSE_REPORTING": "true",
        "DBUS_SESSION_BUS_ADDRESS": "disabled:",
    }
    with cluster.background(command, folder, lambda out: "Root Token" in out, env) as process:
        unseal_key = re.search(r"Unseal Key: (\S+)", (folder / "stdout").read_text())[1]
        vault = Vault(process, address, unseal_key)
        vault.post("sys/mounts/transit", type="transit")
        vault.post("transit/keys/backups")
        yield vault


@pytest.fixture
def server(vault, tmp_path):
    """A cluster whose token has only the permissions that the manual asks for."""
    vault.post("sys/policies/acl/enfilade", policy=POLICY)
    token = vault.post("auth/token/create", policies=["enfilade"])["auth"]["client_token"]
    flags = ["--drives", "1", "--vault-address", f"http://{vault.address}"]
    with cluster.start(tmp_path, *flags, env={"VAULT_TOKEN": token}) as server:
        yield server


@pytest.fixture
def s3(server):
    return server.client("s3", retries={"total_max_attempts": 1})


def put(s3, bucket, key, kms_key="backups", body=BODY):
    encryption = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": kms_key}
    s3.put_object(Bucket=bucket, Key=key, Body=body, **encryption)


def get(s3, bucket, key, **options):
    return s3.get_object(Bucket=bucket, Key=key, **options)["Body"].read()


def refusal(function, *arguments, **options):
    with pytest.raises(ClientError) as caught:
        function(*arguments, **options)
    return caught.value.response["ResponseMetadata"]["HTTPStatusCode"]


def test_objects_stay_readable_when_vault_rotates_their_key(vault, s3, bucket):
    put(s3, bucket, "old")
    assert s3.head_object(Bucket=bucket, Key="old")["SSEKMSKeyId"] == "backups"
    assert refusal(put, s3, bucket, "other", "misspelled") == 400
    vault.post("transit/keys/backups/rotate")
    put(s3, bucket, "new")
    assert get(s3, bucket, "old") == BODY
    assert get(s3, bucket, "old", Range="bytes=65000-66000") == BODY[65000:66001]

    # Retiring the first version shows which version protects each object.
    vault.post("transit/keys/backups/config", min_decryption_version=2)
    assert get(s3, bucket, "new") == BODY
    assert refusal(get, s3, bucket, "old") == 503


def test_an_outage_of_vault_affects_only_its_objects(vault, s3, bucket):
    put(s3, bucket, "secret")

    def check_outage():
        assert refusal(get, s3, bucket, "secret") == 503
        assert refusal(put, s3, bucket, "secret", body=b"lost") == 503
        s3.put_object(Bucket=bucket, Key="embedded", Body=BODY, ServerSideEncryption="AES256")
        assert get(s3, bucket, "embedded") == BODY

    vault.post("sys/seal")
    check_outage()
    vault.post("sys/unseal", key=vault.unseal_key)
    assert get(s3, bucket, "secret") == BODY

    vault.process.kill()
    vault.process.wait()
    check_outage()
    s3.delete_object(Bucket=bucket, Key="secret")


def test_a_token_is_renewed_and_its_revocation_is_reported(vault, tmp_path):
    vault.post("sys/policies/acl/enfilade", policy=POLICY)
    auth = vault.post("auth/token/create", policies=["enfilade"], period="15s")["auth"]
    flags = ["--drives", "1", "--vault-address", f"http://{vault.address}"]
    with cluster.start(tmp_path, *flags, env={"VAULT_TOKEN": auth["client_token"]}) as server:

        def age():
            data = vault.post("auth/token/lookup", token=auth["client_token"])["data"]
            return data.get("last_renewal_time", 0) - data["creation_time"]

        def is_failing():
            with urllib.request.urlopen(f"{server.url('admin')}/metrics") as response:
                return b"\nenfilade_vault_failing 1" in response.read()

        cluster.wait_for(lambda: age() > 15)
        s3 = server.client("s3")
        s3.create_bucket(Bucket="data")
        put(s3, "data", "late")
        assert not is_failing() and "Vault" not in server.admin("status")
        vault.post("auth/token/revoke", token=auth["client_token"])
        cluster.wait_for(is_failing)
        assert "Vault is failing" in server.admin("status")
