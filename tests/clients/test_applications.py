"""The AWS CLI, samtools and the HDF5 tools as they are shipped, and what they depend on."""

import json
import os
import random
import ssl
import urllib.request

import pytest
from botocore.exceptions import ClientError

import cluster
from cluster import ROOT, run

KEYS = {
    "AWS_ACCESS_KEY_ID": ROOT[0],
    "AWS_SECRET_ACCESS_KEY": ROOT[1],
    "AWS_DEFAULT_REGION": "us-east-1",
}
SMALL = ("--enclosures", "3", "--drives", "1", "--profile", "2+1", "--drive-capacity", "256MiB")


def publish(s3, bucket):
    allow = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
    allow["Resource"] = f"arn:aws:s3:::{bucket}/*"
    policy = {"Version": "2012-10-17", "Statement": [allow]}
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps(policy))


@pytest.mark.quick
def test_the_aws_cli_copies_syncs_and_moves_within_the_store(server, s3, bucket, tmp_path):
    def aws(*words):
        run(os.environ["AWS"], "--endpoint-url", server.url(), "s3", *words, env=KEYS)

    files = {"empty": b"", "a b+c": b"text", "large": random.Random(1).randbytes(9 << 20)}
    for name, body in files.items():
        s3.put_object(Bucket=bucket, Key=f"in/{name}", Body=body)
    other = f"{bucket}-other"
    s3.create_bucket(Bucket=other)
    aws("cp", f"s3://{bucket}/in/a b+c", f"s3://{bucket}/in/copy")
    aws("sync", f"s3://{bucket}/in", f"s3://{other}")
    aws("mv", "--recursive", f"s3://{other}", f"s3://{bucket}/out")
    aws("sync", f"s3://{bucket}/out", tmp_path)
    assert {one.name: one.read_bytes() for one in tmp_path.iterdir()} == files | {"copy": b"text"}
    assert s3.list_objects_v2(Bucket=other)["KeyCount"] == 0


@pytest.mark.parametrize("reads", [1, 8000], ids=["one part", "three parts"])
def test_samtools_stores_and_reads_alignments(server, s3, bucket, tmp_path, reads):
    fields = f"4\t*\t0\t0\t*\t*\t0\t0\t{'ACGT' * 250}\t{'I' * 1000}"
    records = [f"read{number}\t{fields}" for number in range(reads)]
    source = tmp_path / "in.sam"
    source.write_text("\n".join(["@SQ\tSN:chr1\tLN:1000", *records, ""]))
    env = KEYS | {"HTS_S3_HOST": server.address, "HTS_S3_ADDRESS_STYLE": "path"}
    url = f"s3+http://{bucket}/out.bam"
    run("samtools", "view", "-u", "-o", url, source, env=env)
    assert s3.head_object(Bucket=bucket, Key="out.bam")["ContentLength"] > reads * 1500
    assert run("samtools", "view", url, env=env).splitlines() == records


def test_h5ls_opens_a_public_object(server, s3, bucket, tmp_path):
    path = tmp_path / "scan.h5"
    run("h5mkgrp", path, "detector")
    s3.put_object(Bucket=bucket, Key=path.name, Body=path.read_bytes())
    publish(s3, bucket)
    listed = run("h5ls", "--vfd=ros3", f"{server.url()}/{bucket}/{path.name}")
    assert listed.split() == ["detector", "Group"]


def test_the_location_of_an_upload_over_tls_is_a_link(tmp_path):
    ca, cert, key = cluster.make_certificate(tmp_path)
    with cluster.start(tmp_path, *SMALL, "--tls-cert", cert, "--tls-key", key, ca=ca) as server:
        s3 = server.client("s3")
        s3.create_bucket(Bucket="clips")
        publish(s3, "clips")
        at = {"Bucket": "clips", "Key": "day 1/take #2?.mov"}
        at["UploadId"] = s3.create_multipart_upload(**at)["UploadId"]
        part = {"PartNumber": 1, "ETag": s3.upload_part(**at, PartNumber=1, Body=b"x")["ETag"]}
        link = s3.complete_multipart_upload(**at, MultipartUpload={"Parts": [part]})["Location"]
        assert link == f"{server.url()}/clips/day%201/take%20%232%3F.mov"
        with urllib.request.urlopen(link, context=ssl.create_default_context(cafile=ca)) as got:
            assert got.read() == b"x"
            assert {"ETag", "Content-Length", "Date", "x-amz-request-id"} <= set(got.headers)


@pytest.mark.parametrize("mode", [(), ("--processes",)], ids=["one process", "processes"])
def test_only_the_named_header_is_ignored(tmp_path, mode):
    def create_with(header):
        s3 = server.client("s3")
        s3.meta.events.register(
            "before-sign.s3", lambda request, **_: request.headers.add_header(header, "1")
        )
        s3.create_bucket(Bucket="hinted")

    with cluster.start(tmp_path, *SMALL, *mode, "--ignore-header", "X-Amz-Hint") as server:
        create_with("x-amz-hint")
        with pytest.raises(ClientError, match="x-amz-other is not implemented"):
            create_with("x-amz-other")
