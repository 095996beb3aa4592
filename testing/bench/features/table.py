"""Formats the results as one Markdown table, and as the page that has it."""

from __future__ import annotations

import os
import platform
import re
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from cases import FOLDER, Case, Times

HEADINGS = ("feature", "interface", "size", "Folkmoot", "peer", "peer's time", "ratio")
ALIGNMENTS = ("---", "---", "--:", "--:", "---", "--:", "--:")
NOTHING = "–"
LEGEND = "A ratio is Folkmoot's time over the peer's, in one run. Losses are in bold."


@dataclass(frozen=True)
class Row:
    """A case at one size. It has no times if it has failed."""

    case: Case
    size: int
    times: Times | None


def duration(seconds: float) -> str:
    for unit, length in ("s", 1), ("ms", 1e-3), ("µs", 1e-6):
        if seconds >= length:
            return f"{figure(seconds / length)} {unit}"
    return f"{figure(seconds * 1e9)} ns"


def figure(number: float) -> str:
    return f"{number:,.0f}" if number >= 10 else f"{number:.2g}"


def line(row: Row) -> str:
    ours = duration(row.times.ours) if row.times else "**failed**"
    theirs = NOTHING
    ratio = NOTHING
    if row.times and row.times.peer is not None:
        theirs = duration(row.times.peer)
        quotient = row.times.ours / row.times.peer
        ratio = f"{quotient:.2f}" if 0.1 <= quotient < 10 else figure(quotient)
        if row.times.ours > row.times.peer:
            ratio = f"**{ratio}**"

    case = row.case
    return joined(
        [case.feature, case.interface, f"{row.size:,} {case.unit}", ours, case.peer or NOTHING, theirs, ratio]
    )


def joined(cells: Sequence[str]) -> str:
    return f"| {' | '.join(cells)} |"


def table(rows: Sequence[Row]) -> str:
    return "\n".join([joined(HEADINGS), joined(ALIGNMENTS), *map(line, rows), "", LEGEND, ""])


def page(rows: Sequence[Row], rounds: int) -> str:
    models = re.findall(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    template = (FOLDER / "page.md.in").read_text()
    return template.format(
        date=time.strftime("%Y-%m-%d"),
        processors=f"{os.cpu_count()} of {next(iter(models), platform.machine())}",
        system=f"{platform.system()} {platform.release()}",
        rounds=rounds,
        table=table(rows).rstrip(),
    )
