#!/usr/bin/env python3
"""Tests the ARM kernels under qemu-user, and prints their instructions per byte.

    scripts/arm-kernels.py [--no-tests] [CPU...]

Builds tests/kernels, which needs no RocksDB, and runs the unit tests of the codec, the CRCs and MD5
on the first CPU. On every CPU, each kernel must then agree with a portable one, and execute the
instructions that ARM has for it. The counts are exact, but say nothing of cycles.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
CRATE = ROOT / "tests/kernels"
BUILD = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve() / "kernels"
TARGET = "aarch64-unknown-linux-gnu"
SYSROOT = "/usr/aarch64-linux-gnu"
CPUS = ["cortex-a72", "neoverse-n1", "max"]
# The kernel name under which AWS-LC is told that the CPU has no extensions.
PLAIN_AWS_LC = "aws-lc-plain"


@dataclass(frozen=True)
class Case:
    """An operation and kernels by their names in tests/kernels."""

    operation: str
    kernel: str
    portable: str
    instructions: str


CASES = [
    *(Case(f"encode-{profile}", "neon", "scalar", "tbl") for profile in ["4-2", "8-3"]),
    *(Case(f"md5-{bodies}", "neon", "single", "sri") for bodies in [8, 16]),
    Case("crc32c", "crc-fast", "tables", "crc32cx pmull"),
    Case("crc32", "crc-fast", "tables", "crc32x pmull"),
    Case("crc64", "crc-fast", "tables", "pmull"),
    *(Case(f"aes-{bits}-gcm", "aws-lc", PLAIN_AWS_LC, "aese pmull") for bits in [128, 256]),
    *(Case("sha256", kernel, PLAIN_AWS_LC, "sha256h") for kernel in ["aws-lc", "sha2"]),
    *(Case("hmac-sha256", kernel, PLAIN_AWS_LC, "sha256h") for kernel in ["aws-lc", "hmac"]),
    *(Case("sha1", kernel, PLAIN_AWS_LC, "sha1c") for kernel in ["aws-lc", "sha1"]),
]


@dataclass(frozen=True)
class Run:
    size: int
    result: str
    executed: Counter[str]

    def per_byte(self) -> str:
        return f"{self.executed.total() / self.size:.2f}"


def qemu(cpu: str) -> list[str]:
    # The loader of the sysroot must not pick up the C library of a multiarch installation.
    return ["qemu-aarch64", "-cpu", cpu, "-L", SYSROOT, "-E", f"LD_LIBRARY_PATH={SYSROOT}/lib"]


def cargo(command: str, cpu: str) -> None:
    prefix = f"CARGO_TARGET_{TARGET.upper().replace('-', '_')}"
    environment = {f"{prefix}_LINKER": "aarch64-linux-gnu-gcc", **os.environ}
    environment[f"{prefix}_RUNNER"] = " ".join(qemu(cpu))
    flags = ["--release", "--target", TARGET, "--target-dir", str(BUILD)]
    # Cargo finds the product's target features in .cargo/config.toml, above the crate.
    if subprocess.call(["cargo", command, *flags], cwd=CRATE, env=environment) != 0:
        sys.exit(f"arm-kernels: cargo {command} failed")


def count(log: Path) -> Counter[str]:
    """Counts mnemonics. qemu lists a block of code when it translates it, and logs each entry."""
    blocks: dict[str, list[str]] = {}
    entries: Counter[str] = Counter()
    listed: list[str] = []
    with log.open() as lines:
        for line in lines:
            if line.startswith("Trace"):
                # The addresses of the translation and of the code identify the block.
                if listed:
                    blocks[line], listed = listed, []
                entries[line] += 1
            elif instruction := re.match(r"0x\w+: +\w{8} +(\S+)", line):
                listed.append(instruction[1])
    if not blocks:
        sys.exit("arm-kernels: this qemu has no disassembler: use your distribution's qemu-user")
    executed: Counter[str] = Counter()
    for block, times in entries.items():
        for mnemonic in blocks[block]:
            executed[mnemonic] += times
    return executed


def trace(cpu: str, operation: str, kernel: str, rounds: int) -> Run:
    log = BUILD / "trace"
    command = [*qemu(cpu), "-d", "in_asm,exec,nochain", "-D", str(log)]
    if kernel == PLAIN_AWS_LC:
        command += ["-E", "OPENSSL_armcap=0"]
    command += [str(BUILD / TARGET / "release/enfilade-kernels"), operation, kernel, str(rounds)]
    size, result = subprocess.check_output(command, text=True).split()
    executed = count(log)
    log.unlink()
    return Run(int(size), result, executed)


def measure(cpu: str, operation: str, kernel: str) -> Run:
    """Returns the cost of a second round, which excludes starting and printing."""
    one, two = (trace(cpu, operation, kernel, rounds) for rounds in [1, 2])
    return Run(two.size, two.result, two.executed - one.executed)


def check(case: Case, run: Run, portable: Run) -> list[str]:
    problems = [f"ran no {name}" for name in case.instructions.split() if not run.executed[name]]
    if run.result != portable.result:
        problems.append(f"disagrees with {case.portable}")
    if run.executed.total() >= portable.executed.total():
        problems.append(f"takes no fewer instructions than {case.portable}")
    return problems


def print_row(*cells: str) -> None:
    print("|", " | ".join(cells), "|", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("cpus", nargs="*", default=CPUS, metavar="CPU", help="as qemu names it")
    parser.add_argument("--no-tests", action="store_true", help="skip the unit tests")
    args = parser.parse_args()
    if not (shutil.which("qemu-aarch64") and shutil.which("aarch64-linux-gnu-gcc")):
        sys.exit("arm-kernels: install qemu-user and g++-aarch64-linux-gnu")

    # The dependencies have the versions that the product uses.
    shutil.copy(ROOT / "Cargo.lock", CRATE)
    cargo("build", args.cpus[0])
    if not args.no_tests:
        cargo("test", args.cpus[0])

    header = ["Operation", "Kernel", *args.cpus, "Portable", "Instructions"]
    print_row(*header)
    print_row(*["---"] * len(header))
    problems = []
    for case in CASES:
        portable = measure(args.cpus[0], case.operation, case.portable)
        runs = [measure(cpu, case.operation, case.kernel) for cpu in args.cpus]
        counts = [run.per_byte() for run in [*runs, portable]]
        print_row(case.operation, case.kernel, *counts, case.instructions)
        for cpu, run in zip(args.cpus, runs, strict=True):
            subject = f"arm-kernels: {case.operation} by {case.kernel} on {cpu}"
            problems += [f"{subject} {problem}" for problem in check(case, run, portable)]
    if problems:
        sys.exit("\n".join(problems))


if __name__ == "__main__":
    main()
