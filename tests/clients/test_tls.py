"""Clients with different TLS libraries move files through a gateway that serves https.

test_degraded.py covers the AWS CLI, rclone and restic.
"""

import os
import random

import pytest
from pyarrow import fs

import cluster
from cluster import ROOT, run

RECORD = 16 << 10
# Empty, around one TLS record, beyond a batch of records, and in several parts.
SIZES = [0, 1, RECORD - 1, RECORD, RECORD + 1, (1 << 20) + 7, (70 << 20) + 3]
FILES = {f"{size}.bin": random.Random(size).randbytes(size) for size in SIZES}


@pytest.fixture(scope="module")
def server(clean_environment, tmp_path_factory):
    folder = tmp_path_factory.mktemp("tls")
    ca, cert, key = cluster.make_certificate(folder)
    flags = ("--processes", "--tls-cert", cert, "--tls-key", key, "--tls-required")
    with cluster.start(folder, *flags, ca=ca) as server:
        yield server
    cluster.remove(folder)


@pytest.fixture(autouse=True)
def trust(server, monkeypatch):
    for name, value in {
        "AWS_ACCESS_KEY_ID": ROOT[0],
        "AWS_SECRET_ACCESS_KEY": ROOT[1],
        "AWS_DEFAULT_REGION": "us-east-1",
        "SSL_CERT_FILE": server.ca,
    }.items():
        monkeypatch.setenv(name, value)


@pytest.fixture
def source(tmp_path):
    folder = tmp_path / "source"
    folder.mkdir()
    for name, body in FILES.items():
        (folder / name).write_bytes(body)
    return folder


@pytest.fixture
def copy(tmp_path):
    folder = tmp_path / "copy"
    folder.mkdir()
    return folder


def differing(folder):
    return [name for name, body in FILES.items() if (folder / name).read_bytes() != body]


def test_boto3(s3, bucket, source, copy):
    for name in FILES:
        s3.upload_file(source / name, bucket, name)
        s3.download_file(bucket, name, copy / name)
    assert differing(copy) == []


def test_mc(server, bucket, source, copy):
    env = {"MC_HOST_test": f"https://{ROOT[0]}:{ROOT[1]}@{server.address}"}
    run(os.environ["MC"], "mirror", source, f"test/{bucket}", env=env)
    run(os.environ["MC"], "mirror", f"test/{bucket}", copy, env=env)
    assert differing(copy) == []


def test_s5cmd(server, bucket, source, copy):
    s5cmd = (os.environ["S5CMD"], "--endpoint-url", server.url(), "--retry-count", "0", "cp")
    run(*s5cmd, f"{source}/", f"s3://{bucket}/")
    run(*s5cmd, f"s3://{bucket}/*", f"{copy}/")
    assert differing(copy) == []


def test_s3cmd(server, bucket, source, copy):
    s3cmd = ("s3cmd", "--config", os.devnull, "--ssl", "--ca-certs", server.ca)
    s3cmd += ("--host", server.address, "--host-bucket", server.address, "sync")
    run(*s3cmd, f"{source}/", f"s3://{bucket}/")
    run(*s3cmd, f"s3://{bucket}/", f"{copy}/")
    assert differing(copy) == []


def test_pyarrow(server, bucket, source, copy):
    store = fs.S3FileSystem(
        endpoint_override=server.url(),
        access_key=ROOT[0],
        secret_key=ROOT[1],
        tls_ca_file_path=server.ca,
    )
    fs.copy_files(str(source), bucket, destination_filesystem=store)
    fs.copy_files(bucket, str(copy), source_filesystem=store)
    assert differing(copy) == []


@pytest.mark.parametrize("version", ["1.2", "1.3"])
def test_curl(server, s3, bucket, source, copy, version):
    curl = ("curl", "-fsS", "--cacert", server.ca, f"--tlsv{version}", "--tls-max", version)
    for name in FILES:
        at = {"Bucket": bucket, "Key": name}
        run(*curl, "-T", source / name, s3.generate_presigned_url("put_object", at))
        run(*curl, "-o", copy / name, s3.generate_presigned_url("get_object", at))
    assert differing(copy) == []
