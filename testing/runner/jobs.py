"""Divides the suites among the jobs of a hosted CI, so that each runs in exactly one."""

from collections import defaultdict
from collections.abc import Iterable
from typing import TypedDict

from suites import LONG_TIERS, Suite


class Job(TypedDict):
    """One entry of a workflow's matrix."""

    name: str
    # Separated by spaces.
    suites: str
    root: bool


def job_name(suite: Suite) -> str:
    """Returns the job of a suite. Those that need root share none with the others."""
    if suite.tier in LONG_TIERS:
        return suite.name
    if suite.root:
        return f"tier-{suite.tier}-root"
    if suite.family == "lint":
        return "lint"
    if suite.tier == 1:
        return "tier-1"
    return "tier-2-" + {"idle": "compute", "last": "mixed"}.get(suite.stage, suite.stage)


def divide(suites: Iterable[Suite]) -> list[Job]:
    """Returns the jobs that run these suites."""
    groups = defaultdict(list)
    for suite in suites:
        groups[job_name(suite)].append(suite)
    return [
        Job(name=name, suites=" ".join(suite.name for suite in group), root=group[0].root)
        for name, group in groups.items()
    ]
