"""Runs the rounds of `make bench`.

The servers of a pair run at the same time and take turns at each case, so that both meet the same
state of the machine. Each round has fresh clusters, and reverses the order.
"""

import argparse
import json
import os
import subprocess
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import Any

from .cases import CASES, STANDARD, Layout
from .floor import measure_costs
from .load import run_load
from .processes import Failure, peak_mib, progress
from .results import SERVERS, TRANSPORTS, Results, number
from .setups import EnfiladeSetup, MinioSetup, Setup
from .split import with_split

# The figures and failures of one set-up in one round.
Run = dict[str, Any]


def server_of(setup: str) -> str:
    return setup.removesuffix("-tls")


def create(args: argparse.Namespace, setup: str) -> Setup:
    server, tls = server_of(setup), setup.endswith("-tls")
    if server == "minio":
        return MinioSetup(args.minio, tls, args.minio_host)
    return EnfiladeSetup(getattr(args, server), tls)


def fail(run: Run, subject: str, failure: Failure) -> None:
    run["failures"].append(f"{subject}: {failure}")
    progress(f"  {run['setup']}, {subject} failed: {str(failure).splitlines()[0]}")


def run_case(args: argparse.Namespace, cluster: Setup, name: str, run: Run) -> None:
    case = CASES[name]
    before = cluster.stop_node if case.layout.stops_node else None
    measure = partial(run_load, cluster, args.generator, case, args.seconds, before)
    is_split = args.split and isinstance(cluster, EnfiladeSetup)
    run["cases"][name] = with_split(cluster, measure) if is_split else measure()
    rate, cpu = map(number, case.figures(run["cases"][name]))
    progress(f"  {run['setup']}, {name}: {rate} {case.units[0]}, {cpu} {case.units[1]}")


def run_layout(args: argparse.Namespace, layout: Layout, runs: list[Run], results: Results) -> None:
    """Runs the cases of a layout on a fresh cluster for each of `runs`, and records them there."""
    with ExitStack() as stack:
        clusters = [stack.enter_context(closing(create(args, run["setup"]))) for run in runs]
        for cluster in clusters:
            cluster.start(layout)
        ready = []
        for cluster, run in zip(clusters, runs, strict=True):
            try:
                cluster.prepare(args.generator)
                if cluster.tls and isinstance(cluster, EnfiladeSetup):
                    results["suites"][server_of(run["setup"])] = cluster.cipher_suites()
                ready.append((cluster, run, cluster.pids()))
            except Failure as failure:
                fail(run, f"the start at {layout.profile}", failure)
                cluster.stop()
        for name in (name for name in args.cases if CASES[name].layout == layout):
            for cluster, run, pids in ready:
                try:
                    if cluster.pids() != pids:
                        raise Failure("a server process has ended or restarted")
                    for other, _, _ in ready:
                        other.settle()
                    run_case(args, cluster, name, run)
                except Failure as failure:
                    fail(run, name, failure)
        for cluster, run, pids in ready:
            if layout == STANDARD and cluster.pids() == pids:
                run.update(processes=len(pids), peak_mib=sum(map(peak_mib, pids)))


def run_round(args: argparse.Namespace, turn: int, results: Results) -> None:
    progress(f"Round {turn} of {args.rounds}")
    runs = [{"round": turn, "setup": one, "cases": {}, "failures": []} for one in args.setups]
    ours = [run for run in runs if server_of(run["setup"]) == "enfilade"]
    if ours and not args.no_floor and any(CASES[name].is_large for name in args.cases):
        try:
            results["costs"].append(measure_costs(args.generator))
        except Failure as failure:
            fail(ours[0], "the floor", failure)
    for transport in TRANSPORTS:
        pair = [run for run in runs if run["setup"] == server_of(run["setup"]) + transport]
        for layout in dict.fromkeys(CASES[name].layout for name in args.cases):
            run_layout(args, layout, pair if turn % 2 else pair[::-1], results)
    results["runs"] += runs


def measure(args: argparse.Namespace) -> Results:
    def version(program: str) -> str:
        words = subprocess.check_output([program, "--version"], text=True).split()
        return next((word for word in words if any(map(str.isdigit, word))), "")

    model = Path("/proc/cpuinfo").read_text().partition("model name")[2].partition("\n")[0]
    servers = set(map(server_of, args.setups))
    results: Results = {
        "versions": {name: version(getattr(args, name)) for name in SERVERS if name in servers},
        "processor": model.strip("\t :") or os.uname().machine,
        "cores": len(os.sched_getaffinity(0)),
        **{name: getattr(args, name) for name in ("rounds", "seconds", "setups", "cases")},
        "costs": [],
        "suites": {},
        "runs": [],
    }
    for turn in range(1, args.rounds + 1):
        run_round(args, turn, results)
        if args.json:
            args.json.write_text(json.dumps(results, indent=1) + "\n")
    return results
