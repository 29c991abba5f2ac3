"""Two gateways behind HAProxy with the shipped configuration, and the headers of other senders."""

import http.client
import json
import os
import shutil
import ssl
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from urllib.request import urlopen

import boto3
import pytest
from botocore.config import Config
from test_audit import read
from test_discovery import SMALL, free_addresses, gateway

import cluster
from cluster import ROOT, wait_for

SHIPPED = Path(__file__).parents[2] / "packaging/haproxy.cfg"
SETTINGS = 'trusted_proxies = ["127.0.0.1"]\naudit = { path = "audit.log" }'


class Site:
    def __init__(self, server, stack):
        self.server, self.stack, folder = server, stack, server.folder
        self.ca, cert, key = cluster.make_certificate(folder)
        (folder / "s3.pem").write_text(Path(cert).read_text() + Path(key).read_text())
        (folder / "enfilade-ca.crt").write_text(server.admin("security", "ca"))
        self.address, *ports = free_addresses(5)
        self.gateways = [ports[:2], ports[2:]]
        self.processes = [self.start(number) for number in range(2)]
        text = SHIPPED.read_text().replace(":443", self.address)
        text = text.replace("/etc/haproxy", str(folder))
        for number, (admin, s3) in enumerate(self.gateways):
            own = f"{s3} port {admin.split(':')[1]}"
            text = text.replace(f"10.0.0.1{number + 1}:9000 port 9001", own)
        assert "10.0.0." not in text
        (folder / "proxy").mkdir()
        (folder / "proxy/haproxy.cfg").write_text(text)
        command = [shutil.which("haproxy", path=f"{os.environ['PATH']}:/usr/sbin"), "-db"]
        command += ["-f", "haproxy.cfg"]
        stack.enter_context(cluster.background(command, folder / "proxy", self.is_ready, {}))

    def start(self, number):
        folder = self.server.folder / f"gateway{number}"
        running = gateway(self.server, folder, self.gateways[number], SETTINGS)
        return self.stack.enter_context(running)[0]

    def is_ready(self, _):
        with suppress(OSError):
            return self.get("/", "127.0.0.1") == 403

    def get(self, path, source, headers=None, direct=False):
        options = {"source_address": (source, 0), "timeout": cluster.TIMEOUT}
        context = ssl.create_default_context(cafile=self.ca)
        connection = http.client.HTTPSConnection(self.address, context=context, **options)
        if direct:
            connection = http.client.HTTPConnection(self.gateways[0][1], **options)
        connection.request("GET", path, headers=headers or {})
        status = connection.getresponse().status
        connection.close()
        return status

    def client(self, **config):
        keys = {"aws_access_key_id": ROOT[0], "aws_secret_access_key": ROOT[1]}
        url, config = f"https://{self.address}", Config(region_name="us-east-1", **config)
        return boto3.client("s3", endpoint_url=url, verify=self.ca, config=config, **keys)

    def lines(self, number):
        return read(self.server.folder / f"gateway{number}/audit.log")


@pytest.fixture(scope="module")
def site(clean_environment, tmp_path_factory):
    folder = tmp_path_factory.mktemp("proxy")
    with cluster.start(folder, *SMALL, "--processes") as server, ExitStack() as stack:
        yield Site(server, stack)
    cluster.remove(folder)


def test_policies_encryption_and_the_audit_log_see_the_client(site):
    s3 = site.client()
    s3.create_bucket(Bucket="lan")
    s3.put_object(Bucket="lan", Key="k")
    everyone = {"Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::lan/*"}
    inside = {"IpAddress": {"aws:SourceIp": "127.0.0.0/24"}}
    statements = [
        everyone | {"Effect": "Allow", "Condition": inside},
        everyone | {"Effect": "Deny", "Condition": {"Bool": {"aws:SecureTransport": False}}},
        everyone | {"Effect": "Deny", "Condition": {"NumericLessThan": {"s3:TlsVersion": 1.2}}},
    ]
    policy = {"Version": "2012-10-17", "Statement": statements}
    s3.put_bucket_policy(Bucket="lan", Policy=json.dumps(policy))
    forged = {"X-Forwarded-For": "127.0.0.9", "X-Forwarded-Proto": "https"}
    wait_for(lambda: site.get("/lan/k", "127.0.0.1", forged, direct=True) == 200)
    wait_for(lambda: site.get("/lan/k", "127.0.0.9") == 200)
    assert site.get("/lan/k", "127.0.1.9", forged) == 403
    assert site.get("/lan/k", "127.0.0.9", forged, direct=True) == 403

    def clients():
        return {(line["client"], line["tls"]) for line in site.lines(0) + site.lines(1)}

    wait_for(lambda: {("127.0.1.9", True), ("127.0.0.9", False)} <= clients())
    key = {"Bucket": "lan", "Key": "a b+c", "SSECustomerAlgorithm": "AES256"}
    s3.put_object(**key, SSECustomerKey="k" * 32, Body=b"secret")
    assert s3.get_object(**key, SSECustomerKey="k" * 32)["Body"].read() == b"secret"


def test_header_names_keep_their_spelling(site):
    s3 = site.client(signature_version="s3v4")
    s3.create_bucket(Bucket="spelled")
    s3.put_object(Bucket="spelled", Key="k", Body=b"text")
    url = s3.generate_presigned_url("get_object", {"Bucket": "spelled", "Key": "k"})
    with urlopen(url, context=ssl.create_default_context(cafile=site.ca)) as response:
        assert {"ETag", "Content-Length", "Last-Modified"} <= set(response.headers.keys())


def test_no_request_fails_while_each_gateway_restarts(site):
    s3, done = site.client(), threading.Event()
    s3.create_bucket(Bucket="load")

    def work(key):
        while not done.is_set():
            body = os.urandom(300_000)
            s3.put_object(Bucket="load", Key=key, Body=body)
            assert s3.get_object(Bucket="load", Key=key)["Body"].read() == body

    def await_requests(number):
        before = len(site.lines(number))
        wait_for(lambda: any(w.done() for w in workers) or len(site.lines(number)) > before + 20)

    with ThreadPoolExecutor() as pool:
        workers = [pool.submit(work, key) for key in "abcd"]
        try:
            for number in range(2):
                await_requests(number)
                site.processes[number].terminate()
                assert site.processes[number].wait() == 0
                await_requests(1 - number)
                site.processes[number] = site.start(number)
                await_requests(number)
        finally:
            done.set()
        for worker in workers:
            worker.result()
