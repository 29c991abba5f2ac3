"""Prints the results of `make bench` as Markdown."""

import statistics
from collections import Counter
from collections.abc import Iterator

from . import floor, split
from .cases import CASES, STANDARD
from .results import (
    SERVERS,
    TRANSPORTS,
    Ratios,
    Results,
    conditions,
    medians,
    number,
    paired,
    peak,
    rounds_of,
)


def markdown(rows: list[list[str]]) -> Iterator[str]:
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in (rows[0], ["-" * width for width in widths], *rows[1:]):
        yield f"| {' | '.join(map(str.ljust, row, widths))} |"


def cells(values: list[float | None], unit: str) -> list[str]:
    """One cell for each server, and the ratio if there are two."""
    texts = ["failed" if value is None else f"{number(value)} {unit}" for value in values]
    if len(values) == 2:
        ours, theirs = values
        texts.append("-" if ours is None or not theirs else f"{ours / theirs:.2f}")
    return texts


def figures(results: Results, servers: list[str], transport: str) -> Iterator[str]:
    titles, ratio = [SERVERS[server] for server in servers], ["Ratio"] * (len(servers) - 1)
    headings = ["Request", "Clients", *titles, *ratio, *(f"{one}'s CPU" for one in titles), *ratio]
    rows, costlier = [headings], []
    for name in results["cases"]:
        case = CASES[name]
        both = [medians(results, server + transport, name) for server in servers]
        row = [case.title, str(case.clients)]
        for index, unit in enumerate(case.units):
            row += cells([one[index] if one else None for one in both], unit)
        rows.append(row)
        if servers[1:] == ["minio"] and both[0] and both[1] and both[0][1] > both[1][1]:
            costlier.append(case.title)
    yield from markdown(rows)
    if any(CASES[name].layout == STANDARD for name in results["cases"]):
        peaks = cells([peak(results, server + transport) for server in servers], "MiB")
        memory = ", ".join(f"{title} {text}" for title, text in zip(titles, peaks, strict=False))
        yield f"\nPeak memory at {STANDARD.profile}, summed over the processes: {memory}."
    if costlier:
        yield f"Enfilade needs more CPU time than MinIO for: {'; '.join(costlier)}."


def change(ratios: Ratios, lower: str, higher: str) -> list[str]:
    """The cells of a paired figure: its mean change, the interval of that, and the verdict."""
    mean = f"{100 * (ratios.mean - 1):+.1f} %"
    if not ratios.interval:
        return [mean, "-", "needs two rounds"]
    low, high = ratios.interval
    verdict = lower if high < 1 else higher if low > 1 else "within noise"
    return [mean, f"{100 * (low - 1):+.1f} to {100 * (high - 1):+.1f}", verdict]


def changes(results: Results, transport: str) -> Iterator[str]:
    verdict = ["95 % interval", "Verdict"]
    rows = [["Request", "CPU time", *verdict, "By round", "Rate", *verdict]]
    for name in results["cases"]:
        if pair := paired(results, f"enfilade{transport}", f"baseline{transport}", name):
            rate, cpu = pair
            rounds = " ".join(f"{100 * (ratio - 1):+.0f}" for ratio in cpu.rounds)
            row = [CASES[name].title, *change(cpu, "cheaper", "COSTLIER"), rounds]
            rows.append(row + change(rate, "SLOWER", "faster"))
    if rows[1:]:
        yield "\nThe change from the baseline, as the geometric mean of the rounds' ratios:\n"
        yield from markdown(rows)


def median_costs(results: Results) -> floor.Costs:
    rounds = results.get("costs") or [{}]
    return {name: statistics.median(one[name] for one in rounds) for name in rounds[0]}


def floors(results: Results, transport: str) -> Iterator[str]:
    costs, suites = (
        median_costs(results),
        results.get("suites", {}).get("enfilade") if transport else None,
    )
    if not costs or (transport and not suites):
        return
    rows = [["Request", *floor.PARTS, "Floor", "Enfilade", "Ratio"]]
    for name in results["cases"]:
        case, measured = CASES[name], medians(results, f"enfilade{transport}", name)
        if case.is_large and measured:
            parts = floor.floor(case, costs, suites).values()
            values = [*parts, sum(parts), measured[1], measured[1] / sum(parts)]
            rows.append([case.title, *(f"{value:.2f}" if value else "-" for value in values)])
    if rows[1:]:
        yield "\nThe floor, in CPU seconds per GiB:\n"
        yield from markdown(rows)


def floor_method(results: Results) -> Iterator[str]:
    if not (costs := median_costs(results)):
        return
    suites = results.get("suites", {}).get("enfilade")
    large = [CASES[name] for name in results["cases"] if CASES[name].is_large]
    used = {name for case in large for _, name, _ in floor.passes(case, costs, suites)}
    yield f"\n### The floor\n\n{floor.FORMULA}"
    if suites:
        yield f"TLS negotiates {suites['clients']} with clients, and {suites['nodes']} with nodes."
    rows = [["Pass", "CPU seconds per GiB", "Range of the rounds"]]
    for name in sorted(used):
        rounds = [one[name] for one in results["costs"]]
        rows.append([name, f"{costs[name]:.3f}", f"{min(rounds):.3f} to {max(rounds):.3f}"])
    yield ""
    yield from markdown(rows)


def splits(results: Results, server: str, transport: str, top: int) -> Iterator[str]:
    rows, functions = [["Request", *split.PARTS, "Total", "Samples"]], []
    for name in results["cases"]:
        case, runs = CASES[name], rounds_of(results, server + transport, name)
        if not runs or "samples" not in runs[0]:
            continue
        samples = {
            part: sum((Counter(run["samples"][part]) for run in runs), Counter[str]())
            for part in split.PARTS
        }
        total = statistics.median(case.figures(run)[1] for run in runs)
        count = sum(part.total() for part in samples.values())
        shares = [f"{total * part.total() / count:.2f}" for part in samples.values()]
        rows.append([case.title, *shares, f"{total:.2f} {case.units[1]}", f"{count:,}"])
        for part in (split.KERNEL, split.USER) if top else ():
            functions.append(f"\n{case.title}, {part.lower()}, in {case.units[1]}:\n")
            for symbol, hits in samples[part].most_common(top):
                functions.append(f"    {total * hits / count:.3f}  {symbol}")
    if rows[1:]:
        yield f"\n{SERVERS[server]}'s CPU time, split by perf:\n"
        yield from markdown(rows)
        yield from functions


def report(results: Results, top: int) -> Iterator[str]:
    """The lines of the report. `top` is the number of functions to list for the rest of a split."""
    versions = " and ".join(f"{SERVERS[name]} {one}" for name, one in results["versions"].items())
    other = "the baseline" if "baseline" in results["versions"] else "MinIO"
    ratio = f" A ratio is Enfilade's figure over {other}'s." if len(results["versions"]) > 1 else ""
    yield f"{versions} on {conditions(results)}.{ratio}"
    for transport, title in TRANSPORTS.items():
        if servers := [one for one in SERVERS if one + transport in results["setups"]]:
            yield f"\n### {title}\n"
            yield from figures(results, servers, transport)
            yield from changes(results, transport)
            yield from floors(results, transport)
            for server in servers:
                yield from splits(results, server, transport, top)
    yield from floor_method(results)
