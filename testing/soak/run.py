"""Runs the operations of a busy year, and fails if any process leaks. See docs/internals/soak-test.md."""

import argparse
import asyncio
import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent / "../harness/python"))
import chart
import year
from checker import P99, TIMINGS, Run, count
from subjects import Agent, ProbedMember, Service, Store

from harness import FOLKMOOT, ROOT, Site, exit_on_signals

# No divisor of a second, so that the samples meet each phase of the ticks and flushes.
SAMPLE_SECONDS = 1.7
# Enough for all blocking operations at once.
THREADS = 32

LEAKS_PER_SECOND = 1
PLANTED = {
    "python": ["memory_mib", "descriptors", "threads", "files", "disk_mib", P99],
    "store": ["leases"],
    "m1": ["descriptors"],
    "m2": ["descriptors"],
    "m3": ["descriptors"],
}
"""The resources that the control must report."""
UNTOUCHED = {"node": ["descriptors", "threads", "files"], "agent": ["descriptors"]}
"""Resources that the control must not report. These are level from the first seconds on."""


def start_subjects(site: Site, options: argparse.Namespace) -> list:
    logs = options.out
    store = Store(site, options.pace, logs)
    agent = Agent(site, options.pace, logs)
    members = [ProbedMember(member, store.log_in()) for member in store.members]

    rates = year.rates(year.OF_SERVICES, options.pace / 2)
    leaks = {"leaks": LEAKS_PER_SECOND} if options.control else {}
    python = Service(site, "python", rates | leaks, logs, options.node_sdk)
    node = Service(site, "node", rates, logs, options.node_sdk)
    return [*members, agent, python, node, store]


async def record(subjects: list, options: argparse.Namespace, path: Path) -> None:
    """Keeps the subjects busy, and writes each sample at once."""
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(THREADS))
    rates = {subject.name: subject.rates for subject in subjects}
    plan = {"seconds": 60 * options.minutes, "pace": options.pace, "rates": rates}
    tasks = [asyncio.create_task(subject.work()) for subject in subjects]

    with path.open("w") as file:
        print(json.dumps(plan), file=file)
        start = time.monotonic()
        seconds = 0.0
        while seconds < plan["seconds"]:
            ended, _ = await asyncio.wait(tasks, timeout=SAMPLE_SECONDS)
            for task in ended:
                task.result()

            samples = {}
            for subject in subjects:
                resources = await asyncio.to_thread(subject.resources)
                samples[subject.name] = {"resources": resources, **subject.churn.take_report()}
            seconds = time.monotonic() - start
            print(json.dumps({"seconds": seconds, "subjects": samples}), file=file, flush=True)


def print_summary(run: Run) -> None:
    print(f"{'':21}{'done':>10}{'failed':>10}")
    for subject, rates in run.plan["rates"].items():
        samples = run.samples(subject)
        for kind in rates:
            print(f"{subject:8}{kind:13}{count(samples, 'done', kind):10}{count(samples, 'failed', kind):10}")

    print(f"\n{'quarter':21}{'second':>10}{'last':>10}", *run.trends(), sep="\n")
    minutes = run.seconds / 60
    print(f"\n{minutes:.1f} minutes, planned as {year.DAYS * run.plan['pace'] * minutes / year.RUN_MINUTES:.0f} days")


def failures_of_run(run: Run, is_machine_shared: bool) -> list[str]:
    trends = run.trends()
    if is_machine_shared:
        print("not checked on a shared machine:", *TIMINGS)
        trends = [trend for trend in trends if trend.resource not in TIMINGS]
    return run.missing_churn() + [f"resource climbs: {trend}" for trend in trends if trend.climbs]


def failures_of_control(run: Run) -> list[str]:
    trends = {(trend.subject, trend.resource): trend for trend in run.trends()}
    planted = [trends[subject, name] for subject, names in PLANTED.items() for name in names]
    untouched = [trends[subject, name] for subject, names in UNTOUCHED.items() for name in names]

    missed = [f"planted leak not found: {trend}" for trend in planted if not trend.climbs]
    invented = [f"leak found where none was planted: {trend}" for trend in untouched if trend.climbs]
    return missed + invented


def positive(text: str) -> float:
    if not float(text) > 0:
        raise argparse.ArgumentTypeError("must be above 0")
    return float(text)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("out", type=Path, help="folder for the samples, the chart and the logs")
    parser.add_argument("--folkmoot", default=FOLKMOOT, help="binary under test")
    parser.add_argument("--node-sdk", type=Path, default=ROOT / "sdk-node", help="folder of the built Node SDK")
    parser.add_argument("--minutes", type=positive, default=year.RUN_MINUTES, help="duration (default: %(default)s)")
    parser.add_argument("--pace", type=positive, default=1, help="years in 90 minutes (default: %(default)s)")
    parser.add_argument("--shared-machine", action="store_true", help="record p99 and CPU, but do not check them")
    parser.add_argument("--control", action="store_true", help="plant leaks, and fail unless they are found")
    parser.add_argument("--check-only", action="store_true", help="check and draw the samples in the folder again")
    options = parser.parse_args()

    samples = options.out / "samples.jsonl"
    if not options.check_only:
        options.out.mkdir(parents=True, exist_ok=True)
        exit_on_signals()
        with Site(folkmoot=options.folkmoot) as site:
            asyncio.run(record(start_subjects(site, options), options, samples))

    run = Run(samples)
    print_summary(run)
    chart.draw(run, options.out / "soak-test.svg")
    failures = failures_of_control(run) if options.control else failures_of_run(run, options.shared_machine)
    print(*failures, f"{'FAILED' if failures else 'passed'}; samples, chart and logs are in {options.out}", sep="\n")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
