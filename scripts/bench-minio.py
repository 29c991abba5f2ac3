#!/usr/bin/env python3
"""Compares the rates, CPU time and memory of Enfilade with MinIO or with another Enfilade binary,
and with the floor of this machine. `make bench` runs this script.

Each server stores 4+2 on six processes with one drive each, in a fresh folder below TMPDIR; the
wide cases store 12+4 on eight with two drives each. With TLS, both the clients and the nodes use
it. The servers take turns at each case, and a figure is the median of the rounds.
`enfilade bench s3` sends the requests to one endpoint, with unsigned payloads.

CPU time is that of all server processes while the load runs, without the upload of the objects
before it and their removal after it. Any failure makes the exit status 1.
"""

import argparse
import os
import shutil
from collections.abc import Callable, Collection, Mapping
from pathlib import Path

from benchmark.cases import CASES, GROUPS, LARGE
from benchmark.chart import chart
from benchmark.processes import Failure, run_script
from benchmark.results import SERVERS, TRANSPORTS, read_results
from benchmark.rounds import measure, server_of
from benchmark.servers import LOOPBACK
from benchmark.tables import report

SETUPS = [server + transport for transport in TRANSPORTS for server in SERVERS]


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


def selection(
    known: Collection[str], groups: Mapping[str, Collection[str]]
) -> Callable[[str], list[str]]:
    def names(text: str) -> list[str]:
        chosen = [name for word in text.split(",") for name in groups.get(word, [word])]
        if not set(chosen) <= set(known):
            raise argparse.ArgumentTypeError(f"choose from {', '.join([*known, *groups])}")
        return list(dict.fromkeys(chosen))

    return names


def make_parser() -> argparse.ArgumentParser:
    # bench.sh looks for --baseline, so flags cannot be abbreviated.
    parser = argparse.ArgumentParser(
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    add = parser.add_argument
    add("--rounds", type=positive, default=3, metavar="N", help="default: 3")
    add("--seconds", type=positive, default=2, metavar="N", help="of each case; default: 2")
    cases = "; ".join(f"{group}: {', '.join(names)}" for group, names in GROUPS.items())
    add("--cases", type=selection(CASES, GROUPS), metavar="A,B", help=f"cases or groups. {cases}")
    add("--setups", type=selection(SETUPS, {}), metavar="A,B", help=f"of {', '.join(SETUPS)}")
    add("--only", choices=("tls", "plaintext"), help="leaves out the set-ups of the other")
    add("--baseline", type=program, metavar="PATH", help="another enfilade, in place of MinIO")
    add("--no-floor", action="store_true", help="does not measure the floor")
    split = "splits Enfilade's CPU time with perf; by default, that of the large cases with TLS"
    add("--split", action="store_true", help=split)
    add("--top", type=positive, default=0, metavar="N", help="lists N functions of a split's rest")
    add("--json", type=output, metavar="FILE", help="saves every run")
    add("--chart", type=output, metavar="FILE", help="draws the CPU time with TLS as an SVG")
    add("--from", dest="saved", type=Path, metavar="FILE", help="shows saved runs instead")
    add("--enfilade", type=program, metavar="PATH")
    add("--minio", type=program, metavar="PATH")
    generator = "another enfilade to send the requests and to time the floor"
    add("--generator", type=program, metavar="PATH", help=generator)
    add("--minio-host", default=LOOPBACK, metavar="IP", help="a local address for MinIO's nodes")
    return parser


def choose_setups(args: argparse.Namespace) -> list[str]:
    # perf costs some CPU time, so a split is compared only with another split.
    other = "baseline" if args.baseline else None if args.split else "minio"
    setups = args.setups or [one for one in SETUPS if server_of(one) in ("enfilade", other)]
    only = args.only or ("tls" if args.split and not args.setups else None)
    return [one for one in setups if not only or one.endswith("-tls") == (only == "tls")]


def parse_arguments() -> argparse.Namespace:
    parser = make_parser()
    args = parser.parse_args()
    if args.saved:
        if args.json:
            parser.error("--from measures nothing for --json to save")
        return args
    args.generator = args.generator or args.enfilade
    args.cases = args.cases or list(LARGE if args.split else CASES)
    args.setups = choose_setups(args)
    servers = set(map(server_of, args.setups))
    if not servers:
        parser.error("--only leaves none of --setups")
    if {"minio", "baseline"} <= servers:
        parser.error("choose the set-ups of either MinIO or the baseline")
    if missing := [f"--{one}" for one in sorted(servers | {"enfilade"}) if not getattr(args, one)]:
        parser.error(f"give {' and '.join(missing)}, or --from")
    if args.chart and not {"enfilade-tls", "minio-tls"} <= set(args.setups):
        parser.error("--chart needs the set-ups enfilade-tls and minio-tls")
    if args.top and not args.split:
        parser.error("--top needs --split")
    if args.split and not shutil.which("perf"):
        parser.error("--split needs perf; on Debian, install linux-perf")
    return args


def main() -> None:
    args = parse_arguments()
    results = read_results(args.saved) if args.saved else measure(args)
    print(*report(results, args.top), sep="\n", flush=True)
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
    run_script(main)
