#!/usr/bin/env python3
"""Compares the rates, CPU time and memory of Enfilade and MinIO. `make bench` runs this script.

Each server stores 4+2 on six processes with one drive each, in a fresh folder below TMPDIR. With
TLS, both the clients and the nodes use it. The set-ups take turns, and a figure is the median of
the rounds. `enfilade bench s3` sends the requests to one endpoint, with unsigned payloads.

CPU time is that of all server processes while the load runs, without the upload of the objects
before it and their removal after it. Any failure makes the exit status 1.
"""

import argparse
import bisect
import json
import os
import secrets
import signal
import socket
import ssl
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from html import escape
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any

KIB, MIB, GIB = 1 << 10, 1 << 20, 1 << 30
NODES, LOOPBACK = 6, "127.0.0.1"
START_SECONDS, STOP_SECONDS, SETTLE_SECONDS, CLEAN_UP_SECONDS = 90, 10, 3, 300
SAMPLE_SECONDS = 0.005
# Servers that use less than this share of a core count as idle.
IDLE_SHARE = 0.15
STOP_SIGNALS = {signal.SIGINT, signal.SIGTERM, signal.SIGHUP}

SETUPS = ("enfilade", "minio", "enfilade-tls", "minio-tls")
SERVERS = {"enfilade": "Enfilade", "minio": "MinIO"}
TRANSPORTS = {"": "In plaintext", "-tls": "With TLS"}

# What --json saves: the conditions, and in "runs" one entry for each round of each set-up.
Results = dict[str, Any]


class Failure(Exception):
    """A set-up or a case that gives no figure."""


@dataclass(frozen=True)
class Case:
    title: str
    load: str
    size: int
    clients: int
    objects: int

    @property
    def units(self) -> tuple[str, str]:
        """The units of the rate and of the CPU time."""
        return ("MiB/s", "s/GiB") if self.size >= MIB else ("requests/s", "ms/request")

    def figures(self, run: dict[str, float]) -> tuple[float, float]:
        """The rate and the CPU time of a run, in `units`."""
        rate, cpu = run["requests"] / run["seconds"], run["cpu_seconds"] / run["requests"]
        if self.size >= MIB:
            return rate * self.size / MIB, cpu * GIB / self.size
        return rate, cpu * 1e3


CASES = {
    "put-64MiB": Case("PUT 64 MiB", "put", 64 * MIB, 1, 4),
    "get-64MiB": Case("GET 64 MiB", "get", 64 * MIB, 1, 4),
    "put-10MiB": Case("PUT 10 MiB", "put", 10 * MIB, 8, 32),
    "get-10MiB": Case("GET 10 MiB", "get", 10 * MIB, 8, 32),
    "put-1MiB": Case("PUT 1 MiB", "put", MIB, 16, 64),
    "get-1MiB": Case("GET 1 MiB", "get", MIB, 16, 64),
    "put-64KiB": Case("PUT 64 KiB", "put", 64 * KIB, 32, 256),
    "get-64KiB": Case("GET 64 KiB", "get", 64 * KIB, 32, 128),
    "put-4KiB": Case("PUT 4 KiB", "put", 4 * KIB, 64, 256),
    "get-4KiB": Case("GET 4 KiB", "get", 4 * KIB, 64, 128),
    "head": Case("HEAD", "head", 4 * KIB, 64, 128),
    "list": Case("LIST of 1,000", "list", 4 * KIB, 8, 1000),
}
WARM_UP = Case("warm-up", "get", MIB, 8, 8)


def stat_fields(pid: int) -> list[str]:
    """The fields of /proc/PID/stat from the state on; none if the process has ended."""
    with suppress(OSError):
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        return [] if fields[0] == "Z" else fields
    return []


def family(parents: list[int]) -> list[int]:
    """Those of the processes that still run, and their descendants."""
    pids = (int(name) for name in os.listdir("/proc") if name.isdigit())
    parent_of = {pid: int(fields[1]) for pid in pids if (fields := stat_fields(pid))}
    found = [pid for pid in parents if pid in parent_of]
    for parent in found:
        found += [pid for pid in parent_of if parent_of[pid] == parent]
    return sorted(found)


def cpu_seconds(pids: list[int]) -> float:
    """Reads the clocks of clock_getcpuclockid(3), which are finer and cheaper than /proc."""
    try:
        return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)
    except OSError:
        raise Failure("a server process has ended") from None


def peak_mib(pid: int) -> float:
    status = Path(f"/proc/{pid}/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0]) * KIB / MIB


def free_ports(host: str, count: int) -> list[int]:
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


def interrupt(*_: object) -> None:
    """Handles the first stop signal, and ignores later ones so that the clean-up completes."""
    for stop in STOP_SIGNALS:
        signal.signal(stop, signal.SIG_IGN)
    raise KeyboardInterrupt


@contextmanager
def uninterrupted() -> Iterator[None]:
    """Defers Ctrl-C and the other stop signals."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


class Cluster:
    """The processes and the folder of one set-up, which `close` removes."""

    def __init__(self, args: argparse.Namespace, tls: bool) -> None:
        self.args, self.tls, self.scheme = args, tls, "https" if tls else "http"
        self.temporary = tempfile.TemporaryDirectory(prefix="enfilade-bench-")
        self.folder = Path(self.temporary.name)
        self.log = self.folder / "log"
        # MinIO prescribes these names.
        self.certificate = self.folder / "certs/public.crt"
        self.key = self.folder / "certs/private.key"
        self.servers: list[subprocess.Popen[bytes]] = []
        self.endpoint = ""
        user, password = "benchroot", secrets.token_hex(16)
        # Nothing else is inherited, so that no setting or proxy of the caller takes effect.
        self.environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(self.folder),
            "AWS_ACCESS_KEY_ID": user,
            "AWS_SECRET_ACCESS_KEY": password,
            "AWS_EC2_METADATA_DISABLED": "true",
            "ENFILADE_ROOT_USER": user,
            "ENFILADE_ROOT_PASSWORD": password,
            "MINIO_ROOT_USER": user,
            "MINIO_ROOT_PASSWORD": password,
            "MINIO_STORAGE_CLASS_STANDARD": "EC:2",
            "MINIO_CI_CD": "1",  # Accepts folders of the root file system as drives.
            "MINIO_BROWSER": "off",
            "MINIO_UPDATE": "off",
        }

    def launch(self) -> None:
        """Starts the servers, waits until they are ready, and sets `endpoint`."""
        raise NotImplementedError

    def uses_every_drive(self) -> bool:
        """Whether the objects of the warm-up were written in full."""
        return True

    def start(self) -> None:
        self.certificate.parent.mkdir()
        if self.tls:
            openssl = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
            names = f"subjectAltName=IP:{LOOPBACK},IP:{self.args.minio_host}"
            files = ["-keyout", str(self.key), "-out", str(self.certificate)]
            self.run(*openssl.split(), "-subj", "/CN=bench", "-addext", names, *files)
        self.launch()
        self.wait_until("write to every drive", self.warm_up)

    def warm_up(self) -> bool:
        with self.load(WARM_UP, 1) as finish:
            complete = self.uses_every_drive()
            finish()
        return complete

    def close(self) -> None:
        with uninterrupted():
            # The data is discarded, so an orderly shutdown would only take time.
            pids = self.pids()
            for pid in pids:
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            for server in self.servers:
                server.wait()
            deadline = time.monotonic() + STOP_SECONDS
            while any(map(stat_fields, pids)) and time.monotonic() < deadline:
                time.sleep(0.05)
            self.temporary.cleanup()

    def pids(self) -> list[int]:
        return family([server.pid for server in self.servers if server.poll() is None])

    def spawn(self, *command: str | Path, **streams: Any) -> subprocess.Popen[bytes]:
        """Starts a program in its own process group, so that Ctrl-C reaches only this script."""
        return subprocess.Popen(
            command,
            cwd=self.folder,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            preexec_fn=os.setpgrp,  # noqa: PLW1509 (no threads; process_group needs Python 3.11)
            **streams,
        )

    def serve(self, *command: str | Path) -> None:
        with self.log.open("a") as log:
            self.servers.append(self.spawn(*command, stdout=log, stderr=log))

    def run(self, *command: str | Path) -> str:
        done = subprocess.run(
            command, cwd=self.folder, env=self.environment, capture_output=True, check=False
        )
        if done.returncode != 0:
            raise Failure(f"{command[0]} failed: {done.stderr.decode().strip()}")
        return done.stdout.decode()

    def wait_until(self, goal: str, reached: Callable[[], bool]) -> None:
        deadline, cause = time.monotonic() + START_SECONDS, ""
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
        """Lets the background work of the previous case end."""
        os.sync()
        pids, interval = self.pids(), 0.2
        for _ in range(round(SETTLE_SECONDS / interval)):
            before = cpu_seconds(pids)
            time.sleep(interval)
            if cpu_seconds(pids) - before < IDLE_SHARE * interval:
                return

    @contextmanager
    def load(self, case: Case, seconds: int) -> Iterator[Callable[[], dict[str, float]]]:
        """Yields when the measured phase begins. The function that it yields waits for the end."""
        command = [self.args.generator, "bench", "s3", "--json", "--endpoint", self.endpoint]
        command += ["--load", case.load, "--size", str(case.size), "--duration", f"{seconds}s"]
        command += ["--clients", str(case.clients), "--objects", str(case.objects)]
        command += ["--ca-file", self.certificate] if self.tls else []
        pids = self.pids()
        with self.spawn(*command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as generator:
            try:
                assert generator.stderr
                output = b""
                while (line := generator.stderr.readline()) and (
                    line.decode().strip() != f"Running the step '{case.load}'"
                ):
                    output += b"" if line.startswith(b"Running the step") else line
                if not line:
                    raise Failure(output.decode().strip() or "the load did not begin")
                start, before = time.monotonic(), cpu_seconds(pids)
                yield lambda: self.finish(generator, pids, start, before, seconds)
            finally:
                generator.kill()

    def finish(
        self,
        generator: subprocess.Popen[bytes],
        pids: list[int],
        start: float,
        before: float,
        seconds: int,
    ) -> dict[str, float]:
        # The load ends with its last request, and the generator says when that was only after it
        # has removed the objects. So the CPU time is sampled until then, and looked up afterwards.
        time.sleep(max(0, start + seconds - time.monotonic()))
        samples = [(time.monotonic() - start, cpu_seconds(pids))]
        while generator.poll() is None:
            if samples[-1][0] > seconds + CLEAN_UP_SECONDS:
                raise Failure("the load did not end")
            time.sleep(SAMPLE_SECONDS)
            samples.append((time.monotonic() - start, cpu_seconds(pids)))
        report, errors = generator.communicate()
        if generator.returncode != 0:
            raise Failure(errors.decode().strip() or f"exit status {generator.returncode}")
        if self.pids() != pids:
            raise Failure("a server process has ended or restarted")
        (result,) = json.loads(report)["results"]
        end = min(bisect.bisect(samples, (result["seconds"],)), len(samples) - 1)
        kept = {name: result[name] for name in ("seconds", "requests", "p50_ms", "p99_ms")}
        return {**kept, "cpu_seconds": samples[end][1] - before}


class Enfilade(Cluster):
    def launch(self) -> None:
        up = ["up", "--processes", "--enclosures", str(NODES), "--drives", "1", "--profile", "4+2"]
        up += ["--s3", f"{LOOPBACK}:0", "--admin", f"{LOOPBACK}:0"]
        if self.tls:
            up += ["--tls-cert", str(self.certificate), "--tls-key", str(self.key)]
            up += ["--tls-required"]
        self.serve(self.args.enfilade, *up)
        self.wait_until("start", lambda: b"is ready" in self.log.read_bytes())
        run = json.loads((self.folder / "data/run.json").read_text())
        self.endpoint = f"{self.scheme}://{run['s3']}"
        goal = "require TLS from each other" if self.tls else "talk in plaintext"
        self.wait_until(goal, lambda: self.has_transport(run))

    def has_transport(self, run: dict[str, Any]) -> bool:
        """Whether the cluster reports the wanted mode, and each node's response agrees."""
        admin = ["--admin", f"{self.scheme}://{run['admin']}"]
        admin += ["--ca-cert", str(self.certificate)] if self.tls else []
        status = self.run(self.args.enfilade, "cluster", "tls", "status", *admin)
        nodes = (HTTPConnection(one["shard_address"], timeout=5) for one in run["enclosures"])
        return status == f"mutual TLS: {'required' if self.tls else 'off'}\n" and all(
            (b"requires mutual TLS" in http_get(node, "/")[1]) == self.tls for node in nodes
        )


class Minio(Cluster):
    def launch(self) -> None:
        host, certificates = self.args.minio_host, self.certificate.parent
        addresses = [f"{host}:{port}" for port in free_ports(host, NODES)]
        drives = [f"{self.scheme}://{one}{self.drive(node)}" for node, one in enumerate(addresses)]
        if self.tls:
            (certificates / "CAs").mkdir()
            (certificates / "CAs/public.crt").write_bytes(self.certificate.read_bytes())
        for address in addresses:
            flags = ["--address", address, "--certs-dir", str(certificates)]
            self.serve(self.args.minio, "server", *flags, *drives)
        self.wait_until("start", lambda: all(map(self.is_healthy, addresses)))
        self.endpoint = f"{self.scheme}://{addresses[0]}"

    def drive(self, node: int) -> Path:
        return self.folder / f"drive-{node}"

    def is_healthy(self, address: str) -> bool:
        connection = HTTPConnection(address, timeout=5)
        if self.tls:
            context = ssl.create_default_context(cafile=self.certificate)
            connection = HTTPSConnection(address, timeout=5, context=context)
        return http_get(connection, "/minio/health/cluster")[0] == 200

    def uses_every_drive(self) -> bool:
        # MinIO accepts writes with four drives, while it still connects to the others.
        pattern = "enfilade-bench-*/*/xl.meta"
        counts = (len(list(self.drive(node).glob(pattern))) for node in range(NODES))
        return all(count >= WARM_UP.objects for count in counts)


def run_setup(args: argparse.Namespace, setup: str, run: dict[str, Any]) -> None:
    """Runs the cases on a fresh cluster, and records figures and failures in `run`."""
    cluster = (Minio if setup.startswith("minio") else Enfilade)(args, setup.endswith("-tls"))
    try:
        cluster.start()
        pids = cluster.pids()
        for name in args.cases:
            case = CASES[name]
            try:
                cluster.settle()
                with cluster.load(case, args.seconds) as finish:
                    run["cases"][name] = finish()
                rate, cpu = map(number, case.figures(run["cases"][name]))
                progress(f"  {name}: {rate} {case.units[0]}, {cpu} {case.units[1]}")
            except Failure as failure:
                run["failures"].append(f"{name}: {failure}")
                progress(f"  {name} failed: {failure}")
            if cluster.pids() != pids:
                raise Failure("a server process has ended or restarted")
        run.update(processes=len(pids), peak_mib=sum(map(peak_mib, pids)))
    except Failure as failure:
        run["failures"].append(str(failure))
        progress(f"  failed: {str(failure).splitlines()[0]}")
    finally:
        cluster.close()


def measure(args: argparse.Namespace) -> Results:
    def version(program: str) -> str:
        words = subprocess.check_output([program, "--version"], text=True).split()
        return next((word for word in words if any(map(str.isdigit, word))), "")

    model = Path("/proc/cpuinfo").read_text().partition("model name")[2].partition("\n")[0]
    servers = {setup.removesuffix("-tls") for setup in args.setups}
    results: Results = {
        "versions": {name: version(getattr(args, name)) for name in SERVERS if name in servers},
        "processor": model.strip("\t :") or os.uname().machine,
        "cores": len(os.sched_getaffinity(0)),
        **{name: getattr(args, name) for name in ("rounds", "seconds", "setups", "cases")},
        "runs": [],
    }
    for turn in range(1, args.rounds + 1):
        for setup in args.setups:
            progress(f"Round {turn} of {args.rounds}: {setup}")
            run = {"round": turn, "setup": setup, "cases": {}, "failures": []}
            run_setup(args, setup, run)
            results["runs"].append(run)
            if args.json:
                args.json.write_text(json.dumps(results, indent=1) + "\n")
    return results


def progress(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def number(value: float) -> str:
    """At least three significant digits."""
    return f"{value:,.0f}" if value >= 99.95 else f"{value:#.3g}"


def runs_of(results: Results, setup: str) -> list[dict[str, Any]]:
    return [run for run in results["runs"] if run["setup"] == setup]


def medians(results: Results, setup: str, name: str) -> tuple[float, float] | None:
    """The rate and the CPU time of a case, unless a round lacks it."""
    runs = [run["cases"][name] for run in runs_of(results, setup) if name in run["cases"]]
    if len(runs) < results["rounds"]:
        return None
    rates, cpus = zip(*map(CASES[name].figures, runs), strict=True)
    return statistics.median(rates), statistics.median(cpus)


def peak(results: Results, setup: str) -> float | None:
    peaks = [run["peak_mib"] for run in runs_of(results, setup) if "peak_mib" in run]
    return max(peaks) if len(peaks) == results["rounds"] else None


def cells(values: list[float | None], unit: str) -> list[str]:
    """One cell for each server, and the ratio if there are two."""
    texts = ["failed" if value is None else f"{number(value)} {unit}" for value in values]
    if len(values) == 2:
        ours, theirs = values
        texts.append("-" if ours is None or not theirs else f"{ours / theirs:.2f}")
    return texts


def conditions(results: Results) -> str:
    rounds = "one round" if results["rounds"] == 1 else f"median of {results['rounds']} rounds"
    machine = f"{results['cores']} cores of {results['processor']}"
    return f"{machine}; {rounds} of {results['seconds']} s"


def table(results: Results, transport: str) -> Iterator[str]:
    """The Markdown lines for the set-ups with one transport."""
    servers = [server for server in SERVERS if server + transport in results["setups"]]
    if not servers:
        return
    titles, ratio = [SERVERS[server] for server in servers], ["Ratio"] * (len(servers) - 1)
    headings = ["Request", "Clients", *titles, *ratio, *(f"{one}'s CPU" for one in titles), *ratio]
    rows, costlier = [headings], []
    for name in results["cases"]:
        case = CASES[name]
        figures = [medians(results, server + transport, name) for server in servers]
        row = [case.title, str(case.clients)]
        for index, unit in enumerate(case.units):
            row += cells([one[index] if one else None for one in figures], unit)
        rows.append(row)
        if ratio and figures[0] and figures[1] and figures[0][1] > figures[1][1]:
            costlier.append(case.title)
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    rows.insert(1, ["-" * width for width in widths])
    yield f"\n### {TRANSPORTS[transport]}\n"
    yield from (f"| {' | '.join(map(str.ljust, row, widths))} |" for row in rows)
    peaks = cells([peak(results, server + transport) for server in servers], "MiB")
    memory = ", ".join(f"{title} {text}" for title, text in zip(titles, peaks, strict=False))
    yield f"\nPeak memory, summed over the processes: {memory}."
    if costlier:
        yield f"Enfilade needs more CPU time than MinIO for: {', '.join(costlier)}."


def chart(results: Results) -> str:
    """Draws the CPU time with TLS. The colours suit both a light and a dark background."""
    pairs = {}
    for name in results["cases"]:
        enfilade, minio = (medians(results, f"{server}-tls", name) for server in SERVERS)
        if not enfilade or not minio:
            raise Failure(f"no chart: {name} lacks a round of enfilade-tls or minio-tls")
        pairs[name] = enfilade[1], minio[1]
    width, left, top, pitch, thickness = 720, 104, 62, 32, 11
    grey, blue, pale = "#757e89", "#2f81f7", "#9aa3ad"
    scale = 470 / max(1, *(ours / theirs for ours, theirs in pairs.values()))
    height = top + pitch * len(pairs) + 22

    def text(x: float, y: float, words: str, style: str = "") -> str:
        return f'<text x="{x:.0f}" y="{y:.0f}" {style}'.rstrip() + f">{escape(words)}</text>"

    def bar(x: float, y: float, length: float, colour: str) -> str:
        size = f'width="{length:.1f}" height="{thickness}"'
        return f'<rect x="{x}" y="{y}" {size} rx="2" fill="{colour}"/>'

    title = "Server CPU time with TLS, relative to MinIO (shorter is better)"
    opening = (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" '
        f'viewBox="0 0 {width} {height}" role="img" fill="{grey}" font-size="12" '
        'font-family="system-ui, Helvetica, Arial, sans-serif">'
    )
    parts = [
        opening,
        f"<title>{title}</title>",
        text(left, 18, title, 'font-size="15" font-weight="600"'),
        bar(left, 32, thickness, blue),
        text(left + 17, 42, "Enfilade"),
        bar(left + 86, 32, thickness, pale),
        text(left + 103, 42, f"MinIO {results['versions']['minio'].removeprefix('RELEASE.')[:10]}"),
    ]
    for row, (name, (ours, theirs)) in enumerate(pairs.items()):
        y, unit, length = top + row * pitch, CASES[name].units[1], scale * ours / theirs
        label = f"{number(ours)} ({ours / theirs:.2f} ×)"
        parts += [
            text(left - 10, y + 16, CASES[name].title, 'text-anchor="end" font-size="13"'),
            bar(left, y, length, blue),
            text(left + length + 6, y + 9, label, f'fill="{blue}" font-weight="600"'),
            bar(left, y + thickness + 2, scale, pale),
            text(left + scale + 6, y + thickness + 12, f"{number(theirs)} {unit}"),
        ]
    footer = f"4+2 on six processes; {conditions(results)}"
    parts += [text(left, height - 8, footer, 'font-size="11"'), "</svg>\n"]
    return "\n".join(parts)


def parse_arguments() -> argparse.Namespace:
    def positive(text: str) -> int:
        if not text.isdigit() or int(text) == 0:
            raise argparse.ArgumentTypeError("give a whole number above 0")
        return int(text)

    def program(text: str) -> str:
        if not os.path.isfile(text) or not os.access(text, os.X_OK):
            raise argparse.ArgumentTypeError(f"{text} is not a program")
        return os.path.abspath(text)

    def output(text: str) -> Path:
        if Path(text).is_dir() or not os.access(Path(text).parent, os.W_OK):
            raise argparse.ArgumentTypeError(f"cannot write {text}")
        return Path(text)

    def add_selection(flag: str, known: Collection[str]) -> None:
        def names(text: str) -> list[str]:
            if not set(text.split(",")) <= set(known):
                raise argparse.ArgumentTypeError(f"choose from {', '.join(known)}")
            return list(dict.fromkeys(text.split(",")))

        add(flag, type=names, default=list(known), metavar="A,B", help=f"of {', '.join(known)}")

    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--rounds", type=positive, default=3, metavar="N", help="default: 3")
    add("--seconds", type=positive, default=2, metavar="N", help="of each case; default: 2")
    add_selection("--cases", CASES)
    add_selection("--setups", SETUPS)
    add("--json", type=output, metavar="FILE", help="saves every run")
    add("--chart", type=output, metavar="FILE", help="draws the CPU time with TLS as an SVG")
    add("--from", dest="saved", type=Path, metavar="FILE", help="shows saved runs instead")
    add("--enfilade", type=program, metavar="PATH")
    add("--minio", type=program, metavar="PATH")
    add("--generator", type=program, metavar="PATH", help="another enfilade to send the requests")
    add("--minio-host", default=LOOPBACK, metavar="IP", help="a local address for MinIO's nodes")
    args = parser.parse_args()
    args.generator = args.generator or args.enfilade
    if args.saved and args.json:
        parser.error("--from measures nothing for --json to save")
    if not args.saved and not (args.enfilade and args.minio):
        parser.error("give --enfilade and --minio, as `make bench` does, or --from")
    if not args.saved and args.chart and not {"enfilade-tls", "minio-tls"} <= set(args.setups):
        parser.error("--chart needs the set-ups enfilade-tls and minio-tls")
    return args


def read_results(path: Path) -> Results:
    try:
        results: Results = json.loads(path.read_text())
        complete = len(results["runs"]) == results["rounds"] * len(results["setups"])
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise Failure(f"cannot read the runs in {path}: {error!r}") from None
    if not complete:
        raise Failure(f"{path} is from a benchmark that was interrupted")
    return results


def main() -> None:
    args = parse_arguments()
    for stop in STOP_SIGNALS:
        if signal.getsignal(stop) != signal.SIG_IGN:
            signal.signal(stop, interrupt)
    results = read_results(args.saved) if args.saved else measure(args)
    versions = " and ".join(f"{SERVERS[name]} {one}" for name, one in results["versions"].items())
    print(f"{versions} on {conditions(results)}. A ratio is Enfilade's figure over MinIO's.")
    for transport in TRANSPORTS:
        for line in table(results, transport):
            print(line, flush=True)
    failures = [
        f"{run['setup']}, round {run['round']}: {failure}"
        for run in results["runs"]
        for failure in run["failures"]
    ]
    if failures:
        raise Failure("\n".join(["\nFailures:", *failures]))
    if args.chart:
        args.chart.write_text(chart(results), encoding="utf-8")


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(str(failure))
    except KeyboardInterrupt:
        progress("\nInterrupted.")
        sys.exit(130)
