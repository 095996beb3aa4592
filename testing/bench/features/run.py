"""Times each feature beside a peer, at a usual size and ten times that, and prints one table.

Each module of this folder has the cases of one subject; cases.py says how to add one. The peers' packages are in
requirements.txt and package.json. Run it with `make suite NAME=bench.features ARGS=queues`, which installs them.
"""

from __future__ import annotations

import argparse
import importlib
import statistics
import sys
import tempfile
import time
import traceback
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent / "../../harness/python"))
from cases import CASES, FOLDER, Bench, Case, Times
from harness import Site, exit_on_signals
from table import Row, line, page, table

SCALES = (1, 10)


def find_cases(words: list[str]) -> list[Case]:
    """Returns the cases whose names contain one of the words, or all of them if there is no word."""
    for path in sorted(FOLDER.glob("*.py")):
        if path.name != Path(__file__).name:
            importlib.import_module(path.stem)

    for word in words:
        if not any(word in case.name for case in CASES):
            sys.exit(f"no case has this in its name, see --list word={word}")
    return [case for case in CASES if not words or any(word in case.name for word in words)]


def measure(case: Case, size: int, args: argparse.Namespace) -> Times:
    """Returns the medians of all rounds. Each round has new servers and the same inputs."""
    rounds = []
    for _ in range(args.rounds):
        with tempfile.TemporaryDirectory(prefix="bench-", dir=args.work_dir) as folder, Site(Path(folder)) as site:
            rounds.append(case.measure(Bench(site, size, args.seed)))

    ours = statistics.median(times.ours for times in rounds)
    theirs = [times.peer for times in rounds if times.peer is not None]
    return Times(ours, statistics.median(theirs) if theirs else None)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("words", nargs="*", metavar="NAME", help="run only the cases with one of these in their names")
    add("--list", action="store_true", help="print the names of the cases, and run none")
    add("--scales", type=int, nargs="+", default=SCALES, help="multiples of the usual size (default: 1 10)")
    add("--size", type=int, help="run each case only at this size, as a quick check that it works")
    add("--rounds", type=int, default=3, help="measurements for each median (default: 3)")
    add("--seed", type=int, default=1, help="seed of the inputs (default: 1)")
    add("--out", type=Path, help="also write the table to this file, as the page of the manual")
    add("--work-dir", default="/var/tmp", help="parent of the data, on a real disk (default: /var/tmp)")
    args = parser.parse_args()
    if min(args.rounds, *args.scales) < 1 or (args.size is not None and args.size < 1):
        parser.error("--rounds, --scales and --size must be at least 1")

    cases = find_cases(args.words)
    if args.list:
        print(*(case.name for case in cases), sep="\n")
        return 0

    exit_on_signals()
    rows = []
    for case in cases:
        for size in [args.size] if args.size else [case.size * scale for scale in args.scales]:
            began = time.monotonic()
            try:
                rows.append(Row(case, size, measure(case, size, args)))
            except Exception:
                # The other cases take minutes, so one failure doesn't end the run.
                traceback.print_exc()
                rows.append(Row(case, size, None))
            print(case.name, line(rows[-1]), f"after {time.monotonic() - began:.0f} s", file=sys.stderr)

    print(table(rows), end="")
    if args.out:
        args.out.write_text(page(rows, args.rounds))
    return 0 if all(row.times for row in rows) else 1


if __name__ == "__main__":
    sys.exit(main())
