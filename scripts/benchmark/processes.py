"""Finds and measures processes, and ends a script so that its clean-up runs."""

import os
import signal
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

STOP_SIGNALS = {signal.SIGINT, signal.SIGTERM, signal.SIGHUP}


class Failure(Exception):
    """A set-up or a case that gives no figure."""


def progress(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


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
    return int(status.partition("VmHWM:")[2].split()[0]) / 1024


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


def run_script(main: Callable[[], None]) -> None:
    """Turns stop signals into an exception, and a `Failure` into a message and exit status 1."""
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
    for stop in STOP_SIGNALS:
        if signal.getsignal(stop) != signal.SIG_IGN:
            signal.signal(stop, interrupt)
    try:
        main()
    except Failure as failure:
        sys.exit(str(failure))
    except KeyboardInterrupt:
        progress("\nInterrupted.")
        sys.exit(130)
