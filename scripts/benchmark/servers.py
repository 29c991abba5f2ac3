"""Starts temporary clusters of Enfilade and MinIO, each in a fresh folder below TMPDIR."""

import base64
import json
import os
import secrets
import signal
import socket
import ssl
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any

from .processes import Failure, cpu_seconds, family, stat_fields, uninterrupted

LOOPBACK = "127.0.0.1"
ROOT, SECRET = "benchroot", secrets.token_hex(16)
START_SECONDS, STOP_SECONDS, SETTLE_SECONDS = 90, 10, 3
# Servers that use less than this share of a core count as idle.
IDLE_SHARE = 0.15
# Nothing else is inherited, so that no setting or proxy of the caller takes effect.
INHERITED = ("PATH", "TMPDIR", "LD_LIBRARY_PATH")
ENVIRONMENT = {
    **{name: os.environ[name] for name in INHERITED if name in os.environ},
    **dict.fromkeys(["AWS_ACCESS_KEY_ID", "ENFILADE_ROOT_USER", "ENFILADE_TIER_ACCESS_KEY"], ROOT),
    **dict.fromkeys(["AWS_SECRET_ACCESS_KEY", "ENFILADE_ROOT_PASSWORD"], SECRET),
    "ENFILADE_TIER_SECRET_KEY": SECRET,
    "AWS_EC2_METADATA_DISABLED": "true",
}


def free_ports(count: int, host: str = LOOPBACK) -> list[int]:
    with ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server((host, 0))) for _ in range(count)]
        return [listener.getsockname()[1] for listener in listeners]


def http_get(connection: HTTPConnection, path: str) -> tuple[int, bytes]:
    try:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read()
    except (OSError, HTTPException) as error:
        raise Failure(f"no response from port {connection.port}: {error}") from None
    finally:
        connection.close()


class Servers:
    """The processes and the folder of one cluster, which `close` removes."""

    def __init__(self, program: str, tls: bool = False, host: str = LOOPBACK) -> None:
        self.program, self.tls, self.host = program, tls, host
        self.scheme = "https" if tls else "http"
        self.temporary = tempfile.TemporaryDirectory(prefix="enfilade-bench-")
        self.folder = Path(self.temporary.name)
        self.log = self.folder / "log"
        self.environment = ENVIRONMENT | {"HOME": str(self.folder)}
        self.servers: list[subprocess.Popen[bytes]] = []
        # The S3 address.
        self.address = ""
        # MinIO prescribes these names.
        self.certificate = self.folder / "certs/public.crt"
        self.key = self.folder / "certs/private.key"
        self.certificate.parent.mkdir()
        if tls:
            openssl = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
            files = ["-keyout", str(self.key), "-out", str(self.certificate)]
            names = f"subjectAltName=IP:{host}"
            self.run(*openssl.split(), "-subj", "/CN=bench", "-addext", names, *files)

    @property
    def endpoint(self) -> str:
        return f"{self.scheme}://{self.address}"

    @property
    def pid(self) -> int:
        """The first process."""
        return self.servers[0].pid

    def pids(self) -> list[int]:
        return family([server.pid for server in self.servers if server.poll() is None])

    def cpu_seconds(self) -> float:
        return cpu_seconds(self.pids())

    def client(self, access_key: str = ROOT, **config: Any) -> Any:
        """A client of boto3, which `make bench` does not need."""
        import boto3
        from botocore.config import Config

        return boto3.client(
            "s3",
            "us-east-1",
            endpoint_url=self.endpoint,
            verify=str(self.certificate) if self.tls else None,
            aws_access_key_id=access_key,
            aws_secret_access_key=SECRET,
            config=Config(signature_version="s3v4", proxies={}, **config),
        )

    def connect(self, address: str = "", timeout: float = 60) -> HTTPConnection:
        """A connection to the S3 address, or to another with the same certificate."""
        if not self.tls:
            return HTTPConnection(address or self.address, timeout=timeout)
        context = ssl.create_default_context(cafile=self.certificate)
        return HTTPSConnection(address or self.address, timeout=timeout, context=context)

    def spawn(self, *command: str | Path, **streams: Any) -> subprocess.Popen[bytes]:
        """Starts a program in its own process group, so that Ctrl-C reaches only this script."""
        return subprocess.Popen(
            command,
            env=self.environment,
            preexec_fn=os.setpgrp,  # noqa: PLW1509 (takes no lock; process_group needs Python 3.11)
            **{"stdin": subprocess.DEVNULL, **streams},
        )

    def serve(self, *command: str | Path) -> None:
        with self.log.open("a") as log:
            self.servers.append(self.spawn(*command, stdout=log, stderr=log))

    def run(self, *command: str | Path) -> str:
        done = subprocess.run(command, env=self.environment, capture_output=True, check=False)
        if done.returncode != 0:
            raise Failure(f"{command[0]} failed: {done.stderr.decode().strip()}")
        return done.stdout.decode()

    def wait_until(
        self, goal: str, reached: Callable[[], object], seconds: float = START_SECONDS
    ) -> None:
        deadline, cause = time.monotonic() + seconds, ""
        while time.monotonic() < deadline and all(one.poll() is None for one in self.servers):
            try:
                if reached():
                    return
                cause = ""
            except Failure as failure:
                cause = f" ({failure})"
            time.sleep(0.2)
        log = "\n".join(self.log.read_text(errors="replace").splitlines()[-15:])
        raise Failure(f"the servers did not {goal}{cause}. Their log ends with:\n{log}")

    def settle(self) -> None:
        """Lets the background work of earlier requests end."""
        os.sync()
        pids, interval = self.pids(), 0.2
        for _ in range(round(SETTLE_SECONDS / interval)):
            before = cpu_seconds(pids)
            time.sleep(interval)
            if cpu_seconds(pids) - before < IDLE_SHARE * interval:
                return

    def stop(self, how: signal.Signals = signal.SIGKILL) -> None:
        """Ends all processes, and keeps the folder."""
        with uninterrupted():
            pids = self.pids()
            for pid in pids:
                with suppress(ProcessLookupError):
                    os.kill(pid, how)
            while self.servers:
                self.servers.pop().wait()
            deadline = time.monotonic() + STOP_SECONDS
            while any(map(stat_fields, pids)) and time.monotonic() < deadline:
                time.sleep(0.05)

    def close(self) -> None:
        with uninterrupted():
            # The data is discarded, so an orderly shutdown would only take time.
            self.stop()
            self.temporary.cleanup()


class Enfilade(Servers):
    """An embedded cluster. With TLS, S3 and the admin API use it."""

    admin_address: str
    # The content of run.json.
    run_file: dict[str, Any]

    @property
    def data(self) -> Path:
        return self.folder / "data"

    @property
    def admin_url(self) -> str:
        return f"{self.scheme}://{self.admin_address}"

    def launch(self, *flags: str) -> None:
        up: list[str | Path] = ["up", "--data", self.data, *flags]
        up += ["--s3", f"{LOOPBACK}:0", "--admin", f"{LOOPBACK}:0"]
        up += ["--tls-cert", self.certificate, "--tls-key", self.key] if self.tls else []
        self.log.write_text("")
        self.serve(self.program, *up)

    def wait_ready(self, seconds: float = START_SECONDS) -> None:
        self.wait_until("start", lambda: b"is ready" in self.log.read_bytes(), seconds)
        self.run_file = json.loads((self.data / "run.json").read_text())
        self.address, self.admin_address = self.run_file["s3"], self.run_file["admin"]

    def up(self, *flags: str) -> None:
        """Starts the cluster, or starts it again after `stop`."""
        self.launch(*flags)
        self.wait_ready()

    def command(self, *words: str) -> str:
        """Runs an admin command, and returns its output."""
        trust = ["--ca-cert", str(self.certificate)] if self.tls else []
        return self.run(self.program, *words, "--admin", self.admin_url, *trust)

    def admin(self, *words: str) -> Any:
        """Runs an admin command, and returns its JSON."""
        return json.loads(self.command(*words, "--json"))


class Minio(Servers):
    """One MinIO process for each node. A single drive has no erasure code."""

    def launch(self, nodes: int = 1, drives: int = 1, parity: int = 0) -> None:
        self.environment |= {
            "MINIO_ROOT_USER": ROOT,
            "MINIO_ROOT_PASSWORD": SECRET,
            "MINIO_STORAGE_CLASS_STANDARD": f"EC:{parity}",
            "MINIO_KMS_SECRET_KEY": f"bench:{base64.b64encode(os.urandom(32)).decode()}",
            "MINIO_CI_CD": "1",  # Accepts folders of the root file system as drives.
            "MINIO_BROWSER": "off",
            "MINIO_UPDATE": "off",
        }
        self.addresses = [f"{self.host}:{port}" for port in free_ports(nodes, self.host)]
        self.address = self.addresses[0]
        self.drives = [self.folder / f"drive-{number}" for number in range(nodes * drives)]
        owners = [f"{self.scheme}://{one}" if nodes > 1 else "" for one in self.addresses]
        urls = [f"{owners[number % nodes]}{drive}" for number, drive in enumerate(self.drives)]
        certificates = self.certificate.parent
        if self.tls:
            (certificates / "CAs").mkdir()
            (certificates / "CAs/public.crt").write_bytes(self.certificate.read_bytes())
        for address in self.addresses:
            flags = ["--address", address, "--certs-dir", str(certificates)]
            self.serve(self.program, "server", *flags, *urls)

    def wait_ready(self) -> None:
        def is_healthy(address: str) -> bool:
            return http_get(self.connect(address, 5), "/minio/health/cluster")[0] == 200

        self.wait_until("start", lambda: all(map(is_healthy, self.addresses)))


@contextmanager
def enfilade(program: str, *flags: str, tls: bool = False) -> Iterator[Enfilade]:
    """Runs `enfilade up` with these flags until the block ends."""
    with closing(Enfilade(program, tls)) as cluster:
        cluster.up(*flags)
        yield cluster


@contextmanager
def minio(program: str, drives: int = 1, parity: int = 0) -> Iterator[Minio]:
    """Runs one MinIO process until the block ends."""
    with closing(Minio(program)) as server:
        server.launch(1, drives, parity)
        server.wait_ready()
        yield server
