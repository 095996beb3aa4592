"""Runs the release set on one commit, resumes an interrupted run, and says whether the commit can be released."""

import dataclasses
import json
import os
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Mapping

import nightly
from processes import Result
from running import Run, clock
from suites import TARGET, Suite

LOGS = TARGET / "release-tests"
STATE = LOGS / "state.json"
# A failing property test writes these files. They only add failing inputs, so they can't make a later suite pass.
NOT_OUTPUTS = ":!*proptest-regressions*"


@dataclasses.dataclass
class Progress:
    """The results on one commit so far."""

    commit: str
    seed: int
    # Each suite's attempts, in order.
    attempts: dict[str, list[Result]] = dataclasses.field(default_factory=dict)
    # Each suite that has failed with this seed, with the commit of that failure, until it passes on another one.
    suspects: dict[str, str] = dataclasses.field(default_factory=dict)

    def has_passed(self, name: str) -> bool:
        """Returns whether the latest attempt has passed."""
        return name in self.attempts and not self.attempts[name][-1].failure

    def add(self, name: str, result: Result) -> None:
        """Records an attempt."""
        self.attempts.setdefault(name, []).append(result)
        if result.failure:
            self.suspects[name] = self.commit
        elif self.suspects.get(name) != self.commit:
            self.suspects.pop(name, None)

    def save(self) -> None:
        """Replaces the stored progress in one step, because a run may be killed at any moment."""
        draft = STATE.with_suffix(".new")
        draft.write_text(json.dumps(vars(self)))
        draft.replace(STATE)


def clean_commit() -> str | None:
    """Returns the checked-out commit, or None if the working tree differs from it."""
    if subprocess.check_output(["git", "status", "--porcelain", "--", ".", NOT_OUTPUTS]):
        return None
    return subprocess.check_output(["git", "rev-parse", "--short=12", "HEAD"], text=True).strip()


def resume(commit: str, seed: int | None) -> Progress:
    """Returns the progress on this commit. A new commit keeps a seed that has failed, or else gets a fresh one."""
    fresh = Progress(commit, int(time.time()) if seed is None else seed)
    if not STATE.exists():
        return fresh

    stored = Progress(**json.loads(STATE.read_text()))
    stored.attempts = {name: [Result(*one) for one in results] for name, results in stored.attempts.items()}
    if seed not in (None, stored.seed):
        if stored.suspects:
            sys.exit(f"seed {stored.seed} has failed, and must pass first: omit --seed, or delete {STATE}")
        return fresh
    if stored.commit == commit:
        return stored
    return Progress(commit, stored.seed, suspects=stored.suspects) if stored.suspects else fresh


def outcome(results: list[Result]) -> str:
    """Describes a suite's attempts."""
    if not results:
        return "not run"
    if results[-1].failure:
        return f"FAILED with {results[-1].failure}"
    return "passed" if len(results) == 1 else f"passed, but only in attempt {len(results)}: find out why"


def report(suites: list[Suite], progress: Progress) -> bool:
    """Prints a line for each suite, and the verdict. Returns whether all have passed."""
    print(f"\nRelease tests of commit {progress.commit}, with seed {progress.seed}:")
    for suite in suites:
        results = progress.attempts.get(suite.name, [])
        print(f"  {suite.name:22}{clock(results[-1].seconds) if results else '':>7}  {outcome(results)}")

    missing = [suite.name for suite in suites if not progress.has_passed(suite.name)]
    if missing:
        print(f"NOT READY: `make test-release` runs these again: {' '.join(missing)}. The logs are in {LOGS}")
    else:
        print("READY: this commit can be released, if it has also passed CI.")
    return not missing


def check(suites: list[Suite], variables: Mapping[str, str], seed: int | None, lanes: int) -> bool:
    """Runs the suites that haven't passed on this commit. Returns whether all have passed then."""
    commit = clean_commit()
    if not commit:
        sys.exit("the results must belong to a commit: commit or stash what `git status` lists")

    if os.geteuid() != 0 and any(suite.root for suite in suites):
        sys.exit('some of these tests need root: run sudo --preserve-env env "PATH=$PATH" make test-release')
    if subprocess.check_output(["git", "rev-parse", "--is-shallow-repository"], text=True).strip() == "true":
        sys.exit("the test of upgrades builds an earlier commit: run git fetch --unshallow")

    run = Run(variables, LOGS)
    progress = resume(commit, seed)
    progress.suspects = {one.name: progress.suspects[one.name] for one in suites if one.name in progress.suspects}
    saving = threading.Lock()

    def record(suite: Suite, result: Result) -> None:
        with saving:
            if clean_commit() != commit:
                result = result._replace(failure=result.failure or "a change of the working tree")
            progress.add(suite.name, result)
            progress.save()
            log = LOGS / f"{suite.name}.log"
            if result.failure and log.exists():
                shutil.copy(log, log.with_suffix(f".{commit}-{len(progress.attempts[suite.name])}.log"))

    remaining = [suite for suite in suites if not progress.has_passed(suite.name)]
    # The longest go first, so that the lanes end together.
    remaining.sort(key=lambda suite: -suite.minutes)
    nightly.run_all(run, run.runnable(remaining), progress.seed, lanes, record)
    return report(suites, progress)
