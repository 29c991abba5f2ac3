"""One `enfilade up` cluster for all client tests. Run them with `make test-clients`."""

import json
import os
import subprocess
import time
import uuid
from dataclasses import dataclass

import boto3
import pytest

TIMEOUT = 240
SETTINGS = ("AWS_", "BOTO_", "ENFILADE_", "MC_", "S3CMD_")


@dataclass
class Server:
    address: str
    user: str = "tester"
    password: str = "a-password-of-tests"


@pytest.fixture(scope="session", autouse=True)
def clean_environment(tmp_path_factory):
    """Hides the caller's cloud settings and proxies, so that clients run with their defaults."""
    with pytest.MonkeyPatch.context() as patch:
        for name in list(os.environ):
            if name.startswith(SETTINGS) or name.upper().endswith("_PROXY"):
                patch.delenv(name)
        patch.setenv("HOME", str(tmp_path_factory.mktemp("home")))
        patch.setenv("AWS_EC2_METADATA_DISABLED", "true")
        yield


@pytest.fixture(scope="session")
def server(clean_environment, tmp_path_factory):
    folder = tmp_path_factory.mktemp("cluster")
    log = folder / "up.log"
    login = {"ENFILADE_ROOT_USER": Server.user, "ENFILADE_ROOT_PASSWORD": Server.password}
    command = [os.environ["ENFILADE"], "up", "--s3", "127.0.0.1:0", "--admin", "127.0.0.1:0"]
    with (folder / "stdout").open("w") as stdout, log.open("w") as stderr:
        process = subprocess.Popen(
            command, cwd=folder, env=os.environ | login, stdout=stdout, stderr=stderr
        )
    try:
        deadline = time.monotonic() + TIMEOUT
        while "ready" not in (folder / "stdout").read_text():
            assert process.poll() is None and time.monotonic() < deadline, log.read_text()
            time.sleep(0.1)
        yield Server(json.loads((folder / "data/run.json").read_text())["s3"])
    finally:
        process.kill()
        process.wait()


@pytest.fixture
def s3(server):
    return boto3.client(
        "s3",
        endpoint_url=f"http://{server.address}",
        aws_access_key_id=server.user,
        aws_secret_access_key=server.password,
    )


@pytest.fixture
def bucket(s3):
    name = f"test-{uuid.uuid4().hex}"
    s3.create_bucket(Bucket=name)
    return name


@pytest.fixture
def run():
    """Runs a command that must succeed, and returns its output."""

    def run(*command):
        done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    return run
