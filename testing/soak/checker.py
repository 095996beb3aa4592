"""Reads the samples of a run, and compares its last quarter with its second. The first one fills the caches."""

import json
import math
import statistics
from dataclasses import dataclass
from pathlib import Path

GROWTH_MAX = 0.10
DONE_SHARE_MIN = 0.90
"""The share of its planned operations that each compared quarter must complete. An idle process does not age."""
FAILED_SHARE_MAX = 0.001
QUARTERS = 4
SECOND_QUARTER = 1
LAST_QUARTER = 3
P99 = "p99_ms"
TIMINGS = (P99, "cpu_cores")
"""The resources that depend on the other programs of the machine."""


@dataclass(frozen=True)
class Trend:
    """The level of one resource of one subject, in the two quarters."""

    subject: str
    resource: str
    second: float
    last: float

    @property
    def growth(self) -> float:
        if self.second == 0:
            return math.inf if self.last else 0
        return self.last / self.second - 1

    @property
    def climbs(self) -> bool:
        return self.growth > GROWTH_MAX

    def __str__(self) -> str:
        return f"{self.subject:8}{self.resource:13}{self.second:10.3f}{self.last:10.3f}{self.growth:+9.1%}"


def level(samples: list[dict], resource: str) -> float:
    """Returns the p99 of all requests, or the mean of another resource, which evens out flushes and collections."""
    if resource != P99:
        return statistics.fmean(sample["resources"][resource] for sample in samples)
    latencies = sorted(latency for sample in samples for latency in sample["latencies_ms"])
    return latencies[len(latencies) * 99 // 100] if latencies else math.nan


def count(samples: list[dict], outcome: str, kind: str) -> int:
    """Returns the number of operations that are `done`, or have `failed`."""
    return sum(sample[outcome].get(kind, 0) for sample in samples)


class Run:
    """A file with the plan in its first line, and one sample of all subjects in each further line."""

    def __init__(self, path: Path) -> None:
        # A run that goes on, or was killed, may have an incomplete last line.
        *lines, _incomplete = path.read_text().split("\n")
        if len(lines) <= 2 * QUARTERS:
            raise SystemExit(f"too few samples, run for longer path={path}")
        self.plan, *self.rows = map(json.loads, lines)
        self.seconds = self.rows[-1]["seconds"]
        self.subjects = list(self.plan["rates"])

    def samples(self, subject: str, part: int = 0, parts: int = 1) -> list[dict]:
        """Returns the samples of a subject in one of several equal parts of the run."""
        start = self.seconds * part / parts
        end = self.seconds * (part + 1) / parts
        return [row["subjects"][subject] for row in self.rows if start < row["seconds"] <= end]

    def trends(self) -> list[Trend]:
        trends = []
        for subject in self.subjects:
            second = self.samples(subject, SECOND_QUARTER, QUARTERS)
            last = self.samples(subject, LAST_QUARTER, QUARTERS)
            resources = list(last[0]["resources"])
            if any(sample["latencies_ms"] for sample in second):
                resources.append(P99)
            trends += [Trend(subject, name, level(second, name), level(last, name)) for name in resources]
        return trends

    def missing_churn(self) -> list[str]:
        """Returns the reasons why level resources would prove nothing."""
        reasons = []
        if self.seconds < self.plan["seconds"]:
            reasons.append(f"run is incomplete seconds={self.seconds:.0f} planned={self.plan['seconds']:.0f}")

        for subject, rates in self.plan["rates"].items():
            for kind, rate in rates.items():
                failed = count(self.samples(subject), "failed", kind)
                if failed > FAILED_SHARE_MAX * rate * self.seconds:
                    reasons.append(f"operations failed {subject=} {kind=} {failed=}")

                required = max(1, int(DONE_SHARE_MIN * rate * self.seconds / QUARTERS))
                for quarter in SECOND_QUARTER, LAST_QUARTER:
                    done = count(self.samples(subject, quarter, QUARTERS), "done", kind)
                    if done < required:
                        reasons.append(
                            f"too few operations {subject=} {kind=} quarter={quarter + 1} {done=} {required=}"
                        )
        return reasons
