"""What `make bench` saves, and the statistics of it."""

import json
import math
import statistics
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from .cases import CASES
from .processes import Failure

SERVERS = {"enfilade": "Enfilade", "minio": "MinIO", "baseline": "Baseline"}
TRANSPORTS = {"": "In plaintext", "-tls": "With TLS"}
# Student's t for a two-sided 95 % interval, by degrees of freedom. A missing count takes the value
# of the next lower one, which widens the interval.
STUDENT = {1: 12.71, 2: 4.30, 3: 3.18, 4: 2.78, 5: 2.57, 6: 2.45, 7: 2.36, 9: 2.26, 11: 2.20}
STUDENT |= {15: 2.13, 19: 2.09, 29: 2.05}

# The conditions; in "runs", one entry for each round of each set-up; and in "costs", the passes of
# the floor in each round.
Results = dict[str, Any]


def read_results(path: Path) -> Results:
    try:
        results: Results = json.loads(path.read_text())
        complete = len(results["runs"]) == results["rounds"] * len(results["setups"])
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise Failure(f"cannot read the runs in {path}: {error!r}") from None
    if not complete:
        raise Failure(f"{path} is from a benchmark that was interrupted")
    return results


def number(value: float) -> str:
    """At least three significant digits."""
    return f"{value:,.0f}" if value >= 99.95 else f"{value:#.3g}"


def conditions(results: Results) -> str:
    rounds = "one round" if results["rounds"] == 1 else f"median of {results['rounds']} rounds"
    machine = f"{results['cores']} cores of {results['processor']}"
    return f"{machine}; {rounds} of {results['seconds']} s"


def runs_of(results: Results, setup: str) -> list[dict[str, Any]]:
    return [run for run in results["runs"] if run["setup"] == setup]


def rounds_of(results: Results, setup: str, name: str) -> list[dict[str, Any]]:
    """The measurement of a case in each round; none if a round lacks it."""
    runs = [run["cases"][name] for run in runs_of(results, setup) if name in run["cases"]]
    return runs if len(runs) == results["rounds"] else []


def medians(results: Results, setup: str, name: str) -> tuple[float, float] | None:
    """The rate and the CPU time of a case, unless a round lacks it."""
    if not (runs := rounds_of(results, setup, name)):
        return None
    rates, cpus = zip(*map(CASES[name].figures, runs), strict=True)
    return statistics.median(rates), statistics.median(cpus)


def peak(results: Results, setup: str) -> float | None:
    peaks = [run["peak_mib"] for run in runs_of(results, setup) if "peak_mib" in run]
    return max(peaks) if len(peaks) == results["rounds"] else None


@dataclass(frozen=True)
class Ratios:
    """The ratios of two servers' figures, round by round."""

    rounds: list[float]

    @property
    def mean(self) -> float:
        return statistics.geometric_mean(self.rounds)

    @property
    def interval(self) -> tuple[float, float] | None:
        """The 95 % confidence interval of the mean, which needs two rounds."""
        count = len(self.rounds)
        if count < 2:
            return None
        student = STUDENT[max(degrees for degrees in STUDENT if degrees < count)]
        error = statistics.stdev(map(math.log, self.rounds)) / math.sqrt(count)
        return self.mean / math.exp(student * error), self.mean * math.exp(student * error)


def paired(results: Results, ours: str, theirs: str, name: str) -> tuple[Ratios, Ratios] | None:
    """The ratios of the rates and of the CPU times, unless a round lacks the case."""
    first, second = (
        list(map(CASES[name].figures, rounds_of(results, setup, name))) for setup in (ours, theirs)
    )
    if not first or not second:
        return None
    pairs = list(zip(first, second, strict=True))
    return Ratios([a[0] / b[0] for a, b in pairs]), Ratios([a[1] / b[1] for a, b in pairs])
