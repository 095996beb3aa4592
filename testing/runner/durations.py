"""Keeps testing/durations.md, the record of how long the suites of the first two tiers take.

A run only leaves its times beside its logs, so that `make test` doesn't change the working tree.
"""

import datetime
import re

from running import clock
from suites import ROOT, TARGET

LOGS = TARGET / "suites"
PAGE = ROOT / "testing/durations.md"


def remember(suite, result):
    cells = f"{clock(result.seconds)} | {clock(result.cpu_seconds)} | {datetime.date.today()}"
    (LOGS / f"{suite.name}.time").write_text(cells)


def record(suites):
    """Rewrites the table at the end of the page. A suite that hasn't passed here keeps its recorded times."""
    text = PAGE.read_text()
    recorded = dict(re.findall(r"^\| `(.+)` \| \d \| (.+) \|$", text, re.MULTILINE))
    recorded |= {path.stem: path.read_text() for path in LOGS.glob("*.time")}

    lines = [line for line in text.splitlines() if not line.startswith("| `")]
    for suite in suites:
        if suite.tier in (1, 2) and suite.name in recorded:
            lines.append(f"| `{suite.name}` | {suite.tier} | {recorded[suite.name]} |")
    PAGE.write_text("\n".join(lines) + "\n")
