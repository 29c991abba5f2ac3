"""An x86-64 binary and an ARM binary under qemu-user take turns on one data folder.

Run it with `make test-arm`. The file's name keeps it out of `make test-clients`.
"""

import base64
import hashlib
import os
import random
import re
import shutil
import ssl
import urllib.request
import zlib
from collections import Counter
from contextlib import contextmanager
from dataclasses import dataclass, field

import pytest
from capabilities import skip_if_listed

import cluster

BUCKET = "shared"
PART = 5 << 20
# Objects of at least this size have data on four drives.
STRIPED = 300_001
# Each drive is missing in one turn, whichever drives hold the parity.
PAIRS = [(1, 2), (3, 4), (5, 6)]
SYSROOT = "/usr/aarch64-linux-gnu"


def crc(polynomial, width):
    """Returns a reflected CRC that starts and ends inverted, independent of the server's code."""
    table = list(range(256))
    for _ in range(8):
        table = [(entry >> 1) ^ (polynomial if entry & 1 else 0) for entry in table]

    def digest(body):
        state = ones = (1 << 8 * width) - 1
        for byte in body:
            state = table[(state ^ byte) & 0xFF] ^ (state >> 8)
        return (state ^ ones).to_bytes(width, "big")

    return digest


CHECKSUMS = {
    "CRC32": lambda body: zlib.crc32(body).to_bytes(4, "big"),
    "CRC32C": crc(0x82F63B78, 4),
    "CRC64NVME": crc(0x9A6C9329AC4BC9B5, 8),
    "SHA1": lambda body: hashlib.sha1(body).digest(),
    "SHA256": lambda body: hashlib.sha256(body).digest(),
}


@dataclass
class Object:
    key: str
    size: int
    checksum: str | None = None
    is_multipart: bool = False
    # Request parameters for writing, and for both writing and reading.
    encryption: dict = field(default_factory=dict)
    customer_key: dict = field(default_factory=dict)

    def __post_init__(self):
        self.body = random.Random(self.key).randbytes(self.size)
        self.address = {"Bucket": BUCKET, "Key": self.key} | self.customer_key
        self.checksums = {}
        if self.checksum:
            digest = CHECKSUMS[self.checksum](self.body)
            self.checksums[f"Checksum{self.checksum}"] = base64.b64encode(digest).decode()

    def write(self, s3):
        if not self.is_multipart:
            s3.put_object(Body=self.body, **self.address, **self.encryption, **self.checksums)
            return
        upload = s3.create_multipart_upload(**self.address, **self.encryption)
        address, parts = self.address | {"UploadId": upload["UploadId"]}, []
        for number, start in enumerate(range(0, self.size, PART), 1):
            part = s3.upload_part(PartNumber=number, Body=self.body[start:][:PART], **address)
            parts.append({"PartNumber": number, "ETag": part["ETag"]})
        s3.complete_multipart_upload(MultipartUpload={"Parts": parts}, **address)

    def verify(self, s3):
        response = s3.get_object(ChecksumMode="ENABLED", **self.address)
        is_intact = response["Body"].read() == self.body
        assert is_intact, self.key
        for name, value in (self.checksums | self.encryption).items():
            assert response[name] == value, self.key
        if not (self.is_multipart or self.encryption or self.customer_key):
            assert response["ETag"] == f'"{hashlib.md5(self.body).hexdigest()}"', self.key
        if self.size:
            first, last = self.size // 3, self.size // 2
            response = s3.get_object(Range=f"bytes={first}-{last}", **self.address)
            is_intact = response["Body"].read() == self.body[first : last + 1]
            assert is_intact, f"a range of {self.key}"


def make_objects(writer):
    managed = {"ServerSideEncryption": "AES256"}
    customer = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}
    return [
        Object(f"{writer}/empty", 0),
        # Bytes above 0x7f sort differently if they are compared as signed characters.
        Object(f"{writer}/é inline", 100),
        Object(f"{writer}/small", 20_000),
        Object(f"{writer}/large", (6 << 20) + 77),
        Object(f"{writer}/multipart", PART + STRIPED, is_multipart=True),
        Object(f"{writer}/sse-s3 inline", 100, encryption=managed),
        Object(f"{writer}/sse-s3", (1 << 20) + 1, encryption=managed),
        Object(f"{writer}/sse-s3 multipart", PART + 1, is_multipart=True, encryption=managed),
        Object(f"{writer}/sse-c", STRIPED, customer_key=customer),
        *(Object(f"{writer}/{name}", STRIPED, checksum=name) for name in CHECKSUMS),
    ]


OLD, NEW = make_objects("x86"), make_objects("arm")


def x86():
    return [os.environ["ENFILADE"]]


def arm(*flags, cpu="cortex-a72"):
    """The Cortex-A72 implements only ARMv8.0, so the binary fails here if it assumes more."""
    # The loader of the sysroot must not pick up the C library of a multiarch installation.
    libraries = ["-L", SYSROOT, "-E", f"LD_LIBRARY_PATH={SYSROOT}/lib"]
    return ["qemu-aarch64", "-cpu", cpu, *libraries, *flags, os.environ["ARM_ENFILADE"]]


@contextmanager
def serve(program, folder, certificate, *flags):
    """Runs a cluster and then kills it, so that the next binary must also recover its logs."""
    ca, cert, key = certificate
    command = [*program, "up", "--s3", "127.0.0.1:0", "--admin", "127.0.0.1:0", *flags]
    command += ["--tls-cert", cert, "--tls-key", key]
    with cluster.background(command, folder, lambda out: "ready" in out, cluster.LOGIN):
        yield cluster.Server(folder, ca)


def metrics(server):
    context = ssl.create_default_context(cafile=server.ca)
    url = f"{server.url('admin')}/metrics"
    with urllib.request.urlopen(url, timeout=cluster.TIMEOUT, context=context) as response:
        return response.read().decode()


def decoded_stripes(server):
    return int(re.search(r"(?m)^enfilade_gateway_degraded_stripes_total (\d+)", metrics(server))[1])


def verify_all(s3, objects):
    listed = [(one["Key"], one["Size"]) for one in s3.list_objects_v2(Bucket=BUCKET)["Contents"]]
    assert listed == sorted((one.key, one.size) for one in objects)
    for one in objects:
        one.verify(s3)


@contextmanager
def copy_of(source, folder):
    """Gives a turn its own copy of the data, so that no repair in it affects a later turn."""
    shutil.copytree(source / "data", folder / "data")
    try:
        yield folder
    finally:
        shutil.rmtree(folder / "data")


@pytest.fixture(scope="module")
def certificate(tmp_path_factory):
    return cluster.make_certificate(tmp_path_factory.mktemp("certificate"))


@pytest.fixture(scope="module")
def written_on_x86(clean_environment, tmp_path_factory, certificate):
    folder = tmp_path_factory.mktemp("x86")
    with serve(x86(), folder, certificate, "--drives", "1", "--drive-capacity", "256MiB") as server:
        s3 = server.client("s3")
        s3.create_bucket(Bucket=BUCKET)
        for one in OLD:
            one.write(s3)
    yield folder
    shutil.rmtree(folder / "data")


@dataclass
class Turn:
    """The traces of a run on ARM."""

    server: cluster.Server
    metrics: str
    instructions: set


@pytest.fixture(scope="module")
def extended_on_arm(written_on_x86, tmp_path_factory, certificate):
    """The ARM binary reads the objects of the x86 binary, and adds its own."""
    with copy_of(written_on_x86, tmp_path_factory.mktemp("arm")) as folder:
        # qemu logs each block of code when it first runs.
        trace = folder / "trace"
        with serve(arm("-d", "in_asm", "-D", trace), folder, certificate) as server:
            s3 = server.client("s3")
            verify_all(s3, OLD)
            for one in NEW:
                one.write(s3)
            verify_all(s3, OLD + NEW)
            exposed = metrics(server)
        instructions = set(re.findall(r"(?m)^0x\w+: +\w{8} +(\w+)", trace.read_text()))
        trace.unlink()
        yield Turn(server, exposed, instructions)


def test_arm_runs_its_crc_aes_and_neon_instructions(extended_on_arm):
    assert {"crc32cx", "pmull", "aese", "sha256h", "tbl"} - extended_on_arm.instructions == set()
    assert 'enfilade_codec_info{kernel="neon"} 1' in extended_on_arm.metrics
    logs = list((extended_on_arm.server.folder / "data").glob("enclosures/*/meta/**/LOG"))
    assert logs
    for log in logs:
        assert "Fast CRC32 supported: Supported on Arm64" in log.read_text(), log


@pytest.mark.parametrize("program", [arm, x86])
def test_objects_of_both_writers_are_decoded_without_two_drives(
    extended_on_arm, tmp_path, certificate, program
):
    decoded = Counter()
    for pair in PAIRS:
        with copy_of(extended_on_arm.server.folder, tmp_path) as folder:
            for enclosure in pair:
                shutil.rmtree(folder / f"data/enclosures/{enclosure}/drives/0")
            with serve(program(), folder, certificate) as server:
                s3 = server.client("s3")
                for one in OLD + NEW:
                    before = decoded_stripes(server)
                    one.verify(s3)
                    decoded[one.key] += decoded_stripes(server) > before
    # Four data drives cannot lie within fewer than two pairs.
    assert [one.key for one in OLD + NEW if one.size >= STRIPED and decoded[one.key] < 2] == []


def test_a_newer_core_with_64_kib_pages_reads_and_writes(written_on_x86, tmp_path, certificate):
    flags = ["-p", "65536"]
    auxiliary = cluster.run(*arm(*flags, "-E", "LD_SHOW_AUXV=1"), "--version")
    if not re.search(r"AT_PAGESZ: +65536", auxiliary):
        skip_if_listed("large_pages")
        pytest.fail("qemu lacks 64 KiB pages: use another version, or ENFILADE_SKIP=large_pages")
    with copy_of(written_on_x86, tmp_path) as folder:
        with serve(arm(*flags, cpu="neoverse-n1"), folder, certificate) as server:
            s3 = server.client("s3")
            for one in NEW:
                one.write(s3)
            verify_all(s3, OLD + NEW)
        with serve(x86(), folder, certificate) as server:
            verify_all(server.client("s3"), OLD + NEW)
