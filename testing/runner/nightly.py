"""Runs nightly suites with fresh seeds, and records their results in testing/nightly.md, which explains the rules."""

import dataclasses
import datetime
import fcntl
import os
import re
import subprocess
import sys
import time
from collections import defaultdict

from running import Run, in_lanes
from suites import ROOT, TARGET

RECORD = "testing/nightly.md"
# Suites write these files. None of them can make a later suite pass: proptest's files only add failing inputs.
OUTPUTS = [f"{RECORD}*", "*proptest-regressions*"]
# These change what make, a test runner or a test does, as do the variables in suites.toml.
SETTINGS = re.compile(
    r"GNUMAKEFLAGS|MAKEFILES|START|RELEASE|ROCKSDB|CONSOLE|BINARY|GOFLAGS|MUTANT"
    r"|(PYTEST|PROPTEST|NEXTEST|SDK_TEST)_.*|.*FOLKMOOT.*"
)
NEVER = "never"
TREE_DIFFERS = "the working tree differs from the commit that was built; see git status"
LATEST = re.compile(
    r"(?P<started>[\d-]+ [\d:]+), (passed|\*\*FAILED\*\* on (?P<failed_on>\w+)), "
    r"(?P<minutes>\d+) min, seed (?P<seed>\d+)"
)
ROW = re.compile(rf"\| `(?P<name>[a-z0-9-]+)` \| (?P<last_green>[^|]+) \| (?P<latest>{NEVER}|{LATEST.pattern}) \|")


@dataclasses.dataclass(frozen=True)
class History:
    """A suite's row in the record."""

    # The commit and the date, or NEVER.
    last_green: str = NEVER
    # A match of LATEST, or NEVER.
    latest: str = NEVER

    def row(self, name):
        return f"| `{name}` | {self.last_green} | {self.latest} |\n"

    def field(self, name):
        """Returns a group of LATEST, or an empty text."""
        run = LATEST.fullmatch(self.latest)
        return run.groupdict("")[name] if run else ""

    def is_failing(self):
        return bool(self.field("failed_on"))

    def failing_seed(self):
        return int(self.field("seed")) if self.is_failing() else None

    def why_failure_stays(self, seed, commit):
        """Returns why a run with this seed and commit must not replace the latest run, or None if it may."""
        if not self.is_failing():
            return None
        if seed != self.failing_seed():
            return f"seed {self.failing_seed()} has failed, and must pass first"
        if is_ancestor(commit, self.field("failed_on")):
            return "it has failed on this commit or a later one; commit a fix, or at least the failure"
        return None

    def expected_minutes(self, limit):
        """Returns the duration of the latest run if it passed, or else the limit."""
        return limit if self.latest == NEVER or self.is_failing() else int(self.field("minutes"))


def parse(text):
    """Returns the history of each suite by name. Exits on a malformed row, because it might hide a failure."""
    histories = defaultdict(History)
    for number, line in enumerate(text.splitlines(), 1):
        if not re.match(r"\s*\|\s*`", line):
            continue
        row = ROW.fullmatch(line)
        if not row or row["name"] in histories:
            sys.exit(f"malformed or repeated row at {RECORD}:{number}")
        histories[row["name"]] = History(row["last_green"], row["latest"])
    return histories


def read():
    return parse((ROOT / RECORD).read_text())


def record(name, result, seed, commit):
    """Writes a result into its suite's row, or returns why not. Keeps what other runs have written meanwhile."""
    started = datetime.datetime.now(datetime.timezone.utc) - datetime.timedelta(seconds=result.seconds)
    outcome = f"**FAILED** on {commit}" if result.failure else "passed"
    minutes = max(1, round(result.seconds / 60))
    latest = f"{started:%Y-%m-%d %H:%M}, {outcome}, {minutes} min, seed {seed}"

    path = ROOT / RECORD
    lock = os.open(path.parent, os.O_RDONLY)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX)
        text = path.read_text()
        before = parse(text)[name]
        if reason := before.why_failure_stays(seed, commit):
            return reason

        last_green = before.last_green if result.failure else f"{commit}, {started:%Y-%m-%d}"
        row = History(last_green, latest).row(name)
        draft = path.with_name(f"{path.name}.new")
        draft.write_text(text.replace(before.row(name), row) if before.row(name) in text else text + row)
        draft.replace(path)
        return None
    finally:
        os.close(lock)


def git(*arguments):
    return subprocess.check_output(["git", *arguments], text=True).strip()


def is_ancestor(commit, descendant):
    """Returns whether the history of `descendant` contains `commit`; False if a rebase has removed either."""
    command = ["git", "merge-base", "--is-ancestor", commit, descendant]
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def is_checked_out(commit):
    """Returns whether the working tree equals this commit, apart from the files that suites write."""
    paths = ["--", ".", *(f":!{pattern}" for pattern in OUTPUTS)]
    changed = git("diff", "--name-only", commit, *paths)
    untracked = git("ls-files", "--others", "--exclude-standard", *paths)
    return not changed and not untracked


def environment(all_suites):
    """Returns the caller's variables, without those that could make a suite test less than its definition says."""
    settings = {name for suite in all_suites for name in suite.variables}
    kept = {name: value for name, value in os.environ.items() if name not in settings and not SETTINGS.fullmatch(name)}
    # With CI, a test that lacks a program or a privilege fails instead of being skipped.
    return kept | {"CI": "1"}


def oldest(suites, histories, minutes, lanes=1):
    """Returns the suites with the oldest results that are expected to fit into the time.

    A suite that needs more than the whole time only runs by name. A failed run counts as a run, so that a broken suite
    doesn't take the others' time.
    """
    selected = []
    for suite in sorted(suites, key=lambda suite: histories[suite.name].field("started")):
        expected = min(histories[suite.name].expected_minutes(suite.minutes), suite.minutes)
        share = expected if suite.alone else expected / lanes
        if share <= minutes:
            selected.append(suite)
            minutes -= share
    return selected


def run_all(suites, variables, given_seed, lanes):
    """Runs and records the suites, and returns the names of those that failed."""
    histories = read()
    new_seed = int(time.time())
    commit = git("rev-parse", "--short=8", "HEAD")
    is_clean_build = is_checked_out(commit)
    if not is_clean_build:
        print(f"nightly: no result will be recorded, because {TREE_DIFFERS}", flush=True)

    run = Run(variables, TARGET / "nightly")
    suites = run.runnable(suites)
    notes = []
    # One suite at a time, so that a broken download fails only the suites that need it.
    failed_builds = {suite.name: run.build([suite]) for suite in suites}

    def run_one(suite):
        name = suite.name
        seed = next(seed for seed in (given_seed, histories[name].failing_seed(), new_seed) if seed is not None)
        seeded = dataclasses.replace(suite, variables=suite.variables | {"START": seed})
        minutes = suite.minutes if suite.alone else suite.minutes * lanes
        print(f"nightly: {name}: starting seed={seed} limit={minutes}m log={run.logs / name}.log", flush=True)

        started_clean = is_clean_build and is_checked_out(commit)
        if result := failed_builds[name]:
            run.results[name] = result
            notes.append(f"{name}: its build failed, see the output above")
        else:
            result = run.suite(seeded, timeout=minutes * 60)
        if result.failure:
            notes.append(f"{name}: FAILED, to repeat it run: make test-nightly NAME={name} ARGS='--seed {seed}'")

        # A failure may itself leave files behind, and must not hide behind an earlier pass.
        belongs_to_commit = started_clean and (result.failure or is_checked_out(commit))
        why_not = record(name, result, seed, commit) if belongs_to_commit else TREE_DIFFERS
        if why_not:
            notes.append(f"{name}: NOT RECORDED, because {why_not}")

    in_lanes(suites, lanes, run_one)

    run.print_times()
    for name, history in histories.items():
        if name not in run.results and history.is_failing():
            notes.append(f"{name}: not run now, and its latest run failed: {history.latest}")
    for note in notes:
        print(f"nightly: {note}")
    return run.failed()
