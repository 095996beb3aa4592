"""Runs the release set on one commit, resumes an interrupted run, and says whether the commit can be released."""

import dataclasses
import fcntl
import json
import os
import subprocess
import sys
import threading
import time
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

import nightly
from processes import Result
from running import Run, clock
from suites import TARGET, Suite

LOGS = TARGET / "release-tests"
# Only grows. An attempt gets a line at its start and one at its end, and all else is derived from these.
JOURNAL = LOGS / "attempts.jsonl"
# A failing property test writes these files. They only add failing inputs, so they can't make a later suite pass.
NOT_OUTPUTS = ":!*proptest-regressions*"
INTERRUPTED = "an interruption"
CHANGED_TREE = "a change of the working tree"


class Attempt(NamedTuple):
    """One run of a suite."""

    commit: str
    seed: int
    suite: str
    number: int
    seconds: float = 0
    failure: str | None = INTERRUPTED

    @property
    def blames_seed(self) -> bool:
        """Whether the suite itself has failed."""
        return self.failure not in (None, INTERRUPTED, CHANGED_TREE, nightly.BUILD_FAILURE)


def read_journal() -> list[Attempt]:
    """Returns the last line of each attempt, in the order of their starts."""
    try:
        lines = [Attempt(*json.loads(line)) for line in JOURNAL.read_text().splitlines()]
    except (ValueError, TypeError) as error:
        sys.exit(f"cannot read the earlier results, repair or delete {JOURNAL}: {error}")
    return list({(line.commit, line.suite, line.number): line for line in lines}.values())


def choose_seed(attempts: list[Attempt], commit: str, wanted: int | None) -> int:
    """Returns a seed that has failed on this commit, or whose suite hasn't passed with it on a later one."""
    for position, failed in enumerate(attempts):
        retries = (one for one in attempts[position:] if (one.suite, one.seed) == (failed.suite, failed.seed))
        is_fixed = failed.commit != commit and any(not one.failure and one.commit != failed.commit for one in retries)
        if failed.blames_seed and not is_fixed:
            if wanted not in (None, failed.seed):
                sys.exit(f"seed {failed.seed} has failed, and must pass first: omit --seed, or delete {JOURNAL}")
            return failed.seed

    earlier = [attempt.seed for attempt in attempts if attempt.commit == commit]
    return [int(time.time()), *earlier][-1] if wanted is None else wanted


def git(*words: str) -> str:
    """Returns the output of a git command."""
    return subprocess.check_output(["git", *words], text=True).strip()


def is_clean() -> bool:
    """Returns whether the working tree equals its commit."""
    return not git("status", "--porcelain", "--untracked-files=normal", "--", ".", NOT_OUTPUTS)


def last_edit() -> int:
    """Returns when a tracked file was last written. That also shows an edit which was undone after a build."""
    paths = map(Path, git("ls-files", "-z", "--", ".", NOT_OUTPUTS).strip("\0").split("\0"))
    return max(path.lstat().st_mtime_ns for path in paths if os.path.lexists(path))


def outcome(attempts: list[Attempt]) -> str:
    """Describes a suite's attempts."""
    if not attempts:
        return "not run"
    if attempts[-1].failure:
        return f"FAILED with {attempts[-1].failure}"
    if any(attempt.blames_seed for attempt in attempts):
        return f"passed, but only in attempt {len(attempts)}: find out why"
    was_interrupted = any(attempt.failure == INTERRUPTED for attempt in attempts)
    return "passed after an interruption: if it hung, read the earlier log" if was_interrupted else "passed"


class Progress:
    """The attempts on one commit with one seed."""

    def __init__(self, commit: str, suites: list[Suite], wanted_seed: int | None) -> None:
        """Reads the journal."""
        names = {suite.name for suite in suites}
        self.commit = commit
        self.seed = choose_seed([one for one in read_journal() if one.suite in names], commit, wanted_seed)
        self.writing = threading.Lock()

    def attempts(self, suite: Suite) -> list[Attempt]:
        """Returns a suite's attempts, in order."""
        wanted = (self.commit, self.seed, suite.name)
        return [one for one in read_journal() if (one.commit, one.seed, one.suite) == wanted]

    def has_passed(self, suite: Suite) -> bool:
        """Returns whether the latest attempt has passed."""
        return any(not attempt.failure for attempt in self.attempts(suite)[-1:])

    def begin(self, suite: Suite) -> None:
        """Records a start, and gives the log a second name that no later attempt overwrites."""
        with self.writing:
            number = 1 + sum((one.commit, one.suite) == (self.commit, suite.name) for one in read_journal())
            self.append(Attempt(self.commit, self.seed, suite.name, number))

        log = LOGS / f"{suite.name}.log"
        log.unlink(missing_ok=True)
        log.symlink_to(f"{suite.name}.{self.commit}-{number}.log")

    def end(self, suite: Suite, result: Result) -> None:
        """Records the result of the latest start."""
        with self.writing:
            self.append(self.attempts(suite)[-1]._replace(seconds=result.seconds, failure=result.failure))

    def append(self, attempt: Attempt) -> None:
        """Adds a line to the journal."""
        with JOURNAL.open("a") as journal:
            journal.write(f"{json.dumps(attempt)}\n")


def report(suites: list[Suite], progress: Progress) -> bool:
    """Prints a line for each suite, and the verdict. Returns whether all have passed."""
    print(f"\nRelease tests of commit {progress.commit}, with seed {progress.seed}:")
    for suite in suites:
        attempts = progress.attempts(suite)
        print(f"  {suite.name:22}{clock(attempts[-1].seconds) if attempts else '':>7}  {outcome(attempts)}")

    missing = [suite.name for suite in suites if not progress.has_passed(suite)]
    if missing:
        print(f"NOT READY: `make test-release` runs these again: {' '.join(missing)}. The logs are in {LOGS}")
    else:
        print("READY: this commit can be released, if it has also passed CI.")
    return not missing


def on_shipped_binary(suite: Suite) -> Suite:
    """Makes a suite test the binary of `make dist`, whose RocksDB and timing differ from a development build's."""
    return dataclasses.replace(suite, needs=[*suite.needs, "dist-binary"])


def check(suites: list[Suite], variables: Mapping[str, str], seed: int | None, lanes: int) -> bool:
    """Runs the suites that haven't passed on this commit. Returns whether all have passed then."""
    if not is_clean():
        sys.exit("the results must belong to a commit: commit or stash what `git status` lists")
    if os.geteuid() != 0 and any(suite.root for suite in suites):
        sys.exit('some of these tests need root: run sudo --preserve-env env "PATH=$PATH" make test-release')
    if git("rev-parse", "--is-shallow-repository") == "true":
        sys.exit("the test of upgrades builds an earlier commit: run git fetch --unshallow")

    run = Run(variables, LOGS)
    with JOURNAL.open("a") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            sys.exit("the release tests are already running in this folder: wait for them, or stop them")
        progress = Progress(git("rev-parse", "--short=12", "HEAD"), suites, seed)
        edited = last_edit()

        def record(suite: Suite, result: Result) -> None:
            is_unchanged = is_clean() and last_edit() == edited
            progress.end(suite, result if is_unchanged else result._replace(failure=CHANGED_TREE))

        remaining = [on_shipped_binary(suite) for suite in suites if not progress.has_passed(suite)]
        # Those that need an idle machine go last. The longest go first, so that the lanes end together.
        remaining.sort(key=lambda suite: (suite.alone, -suite.minutes))
        nightly.run_all(run, run.runnable(remaining), progress.seed, lanes, progress.begin, record)
        return report(suites, progress)
