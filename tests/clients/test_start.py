"""Follows docs/start.md as its reader does, with the AWS CLI.

Each `sh` block runs, and must print the lines of the `text` block after it, in that order. A last
command with the comment `# repeat until` is repeated until it does. The cluster gets free ports.
"""

import os
import re
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

import cluster

PAGE = Path(__file__).parents[2] / "docs/start.md"
STOP = "Press Ctrl-C"
STEP = re.compile(rf"```sh\n(.*?)```\n(?:\n```text\n(.*?)```)?|{STOP}", re.DOTALL)
ADDRESSES = {"s3": "127.0.0.1:9000", "admin": "127.0.0.1:9001"}


def shows(output: str, promised: str) -> bool:
    """Ignores the width of columns. `...` matches any text within a line."""
    lines = (" ".join(line.split()) for line in output.splitlines())
    for wanted in promised.splitlines():
        pattern = ".*".join(map(re.escape, " ".join(wanted.split()).split("...")))
        if not any(re.fullmatch(pattern, line) for line in lines):
            return False
    return True


class Reader:
    """Has two terminals in a folder that stands for the checkout."""

    def __init__(self, folder: Path, first_terminal: ExitStack) -> None:
        self.folder, self.first_terminal = folder, first_terminal
        # The page's first block for the second terminal, which every later one needs.
        self.set_up = ""
        self.program = folder / "target/release/enfilade"
        self.program.parent.mkdir(parents=True)
        self.program.symlink_to(os.environ["ENFILADE"])
        self.program.with_name("aws").symlink_to(os.environ["AWS"])

    def with_real_ports(self, text: str) -> str:
        real = cluster.Server(self.folder, None).run_file()
        for name, address in ADDRESSES.items():
            text = text.replace(address, real[name])
        return text

    def make_up(self, promised: str) -> None:
        command = [self.program, "up", "--s3", "127.0.0.1:0", "--admin", "127.0.0.1:0"]
        up = cluster.background(command, self.folder, lambda out: "is ready" in out, {})
        self.process = self.first_terminal.enter_context(up)
        output = (self.folder / "stdout").read_text()
        assert shows(output, self.with_real_ports(promised)), output

    def interrupt(self) -> None:
        self.process.send_signal(signal.SIGINT)
        assert self.process.wait(cluster.TIMEOUT) == 0

    def shell(self, commands: str) -> tuple[bool, str]:
        # A stopped cluster has no ports; port 0 reaches nothing.
        script = self.set_up + commands
        if self.process.poll() is None:
            script = self.with_real_ports(script)
        else:
            script = re.sub("|".join(ADDRESSES.values()), "127.0.0.1:0", script)
        # `set -e` would ignore a failure before `&&`.
        script = script.replace(" && ", "; ")
        done = subprocess.run(
            ["bash", "-euo", "pipefail", "-c", script],
            cwd=self.folder,
            env=os.environ | {"HOME": str(self.folder)},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=cluster.TIMEOUT,
            check=False,
        )
        return done.returncode == 0, done.stdout

    def type(self, block: str, promised: str) -> None:
        final = block.splitlines(keepends=True)[-1]
        repeated = final if "# repeat until" in final else ""
        succeeded, output = self.shell(block.removesuffix(repeated))
        assert succeeded, block + output
        self.set_up = self.set_up or block
        deadline = time.monotonic() + cluster.TIMEOUT
        while repeated:
            succeeded, last = self.shell(repeated)
            if succeeded and shows(output + last, promised):
                return
            assert time.monotonic() < deadline, block + output + last
            time.sleep(0.5)
        assert shows(output, promised), block + output


@pytest.fixture
def reader(tmp_path: Path) -> Iterator[Reader]:
    with ExitStack() as first_terminal:
        yield Reader(tmp_path, first_terminal)
    cluster.remove(tmp_path)


@pytest.mark.quick
def test_the_tutorial_does_what_it_says(reader: Reader) -> None:
    page = PAGE.read_text()
    steps = list(STEP.finditer(page))
    assert sum(step[0].count("```") for step in steps) == page.count("```") > 0, "a stray block"
    for step in steps:
        block, promised = step.groups("")
        if step[0] == STOP:
            reader.interrupt()
        elif block == "make up\n":
            reader.make_up(promised)
        else:
            reader.type(block, promised)


@pytest.mark.quick
def test_promised_lines_must_be_whole_and_in_order() -> None:
    output = "status   NOT HEALTHY\ndrives   24 (24 healthy), 1 GiB\n"
    assert shows(output, "status NOT HEALTHY\ndrives 24 (24 healthy), ...")
    assert not shows(output, "status NOT")
    assert not shows(output, "drives ...\nstatus ...")
