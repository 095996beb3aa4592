#!/usr/bin/env python3
"""Plays generated rollout scenarios with real programs, and fails if one has a violation. See README.md."""

from __future__ import annotations

import argparse
import multiprocessing
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent / "../../harness/python"))
from instance import HERE, Stage
from journal import Violation
from plan import Plan, generate
from pulse import Pulse
from scenario import Scenario

from harness import ROOT, Site, b64, exit_on_signals

_ATTEMPTS = 3
_stage: Stage


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folkmoot", help="binary under test")
    parser.add_argument("seeds", nargs="*", type=int, help="play only these seeds")
    parser.add_argument("--start", type=int, default=1, help="first seed")
    parser.add_argument("--scenarios", type=int, default=500, help="number of seeds")
    parser.add_argument("--jobs", type=int, default=100, help="scenarios at a time")
    parser.add_argument("--logs", type=Path, help="keep the journal and the logs of each failed scenario here")
    parser.add_argument("--node-sdk", type=Path, default=ROOT / "sdk-node", help="folder of the built SDK for Node")
    parser.add_argument("--list", action="store_true", help="print the plans, and play none")
    parser.add_argument(
        "--control", action="store_true", help="disable batches and check periods, and expect violations"
    )
    return parser.parse_intermixed_args()


def enter_stage(stage: Stage) -> None:
    """Prepares a worker. After Ctrl-C, the pool ends it."""
    global _stage
    _stage = stage
    signal.signal(signal.SIGINT, signal.SIG_IGN)


def play(plan: Plan) -> tuple[list[Violation], Counter[str]]:
    """Plays a plan. Repeats it if it fails after a recorded stall, which can move a crash out of its check period."""
    stage = _stage
    shared = stage.member.site
    namespace = f"scenario-{plan.seed}"
    for attempt in range(_ATTEMPTS):
        stage.pulse.admit()
        stage.member.call("kv/deleterange", key=b64(f"config/{namespace}/"), range_end=b64(f"config/{namespace}0"))
        folder = shared.folder / str(attempt) / namespace
        folder.mkdir(parents=True)
        with Site(folder, folkmoot=shared.folkmoot) as site:
            scenario = Scenario(plan, stage, site)
            scenario.play()
        scenario.counts["repetitions after a stall"] = attempt

        if not scenario.journal.violations or stage.is_control:
            break
        show_failure(scenario, stage.logs)
        if scenario.journal.is_conclusive:
            break
    return list(scenario.journal.violations), scenario.counts


def show_failure(scenario: Scenario, logs: Path | None) -> None:
    doubt = "" if scenario.journal.is_conclusive else " (after a stall)"
    for violation, detail in scenario.journal.violations.items():
        print(f"seed {scenario.plan.seed}{doubt}: {violation.value}: {detail}", flush=True)
    if logs:
        kept = logs / str(scenario.plan.seed)
        shutil.rmtree(kept, ignore_errors=True)
        shutil.copytree(scenario.site.folder, kept, symlinks=True)
        (kept / "plan").write_text(f"{scenario.plan}\n")
    else:
        print(scenario.plan, scenario.journal.path.read_text(), sep="\n", flush=True)


def play_all(plans: list[Plan], stage: Stage, jobs: int) -> Counter[Violation]:
    began = time.monotonic()
    longest_first = sorted(plans, key=lambda plan: -plan.period)
    # Threads would share the interpreter's lock, for which the proxies wait for seconds on a busy machine.
    with multiprocessing.get_context("fork").Pool(min(jobs, len(plans)), enter_stage, [stage]) as pool:
        results = pool.map_async(play, longest_first, chunksize=1)
        while not results.ready():
            stage.pulse.beat(stage.member)

        # The end of the block sends SIGTERM, which a worker misses if it is just beginning to wait for a task.
        pool.close()
        pool.join()

    violations: Counter[Violation] = Counter()
    counts: Counter[str] = Counter()
    for scenario_violations, scenario_counts in results.get():
        violations.update(scenario_violations)
        counts.update(scenario_counts)

    print(f"{len(plans)} scenarios in {time.monotonic() - began:.0f} s")
    for name, count in sorted(counts.items()):
        print(f"{count:6} {name}")
    for violation in Violation:
        print(f"{violations[violation]:6} scenarios in which {violation.value}")
    return violations


def main() -> int:
    arguments = parse_arguments()
    seeds = arguments.seeds or range(arguments.start, arguments.start + arguments.scenarios)
    plans = [generate(seed) for seed in seeds]
    if arguments.list:
        print(*plans, sep="\n")
        return 0
    if sys.platform != "linux":
        sys.exit("the scenarios need Linux")

    exit_on_signals()
    with (
        tempfile.TemporaryDirectory(prefix="folkmoot-", dir="/dev/shm", ignore_cleanup_errors=True) as memory,
        # Containers do not execute files in /dev/shm.
        tempfile.TemporaryDirectory(prefix="folkmoot-") as programs,
        Site(Path(memory), folkmoot=arguments.folkmoot) as site,
    ):
        service = Path(programs) / "service"
        subprocess.run(["cc", "-Wall", "-Wextra", "-o", service, HERE / "service.c"], check=True)
        member = site.member(flags=["--storage-engine=memory"]).start()
        stage = Stage(member, Pulse(), service, arguments.node_sdk.resolve(), arguments.logs, arguments.control)
        violations = play_all(plans, stage, arguments.jobs)

    if arguments.control:
        return 0 if {Violation.MINORITY, Violation.FALSE_SUCCESS, Violation.LOST} <= violations.keys() else 1
    return 1 if violations else 0


if __name__ == "__main__":
    sys.exit(main())
