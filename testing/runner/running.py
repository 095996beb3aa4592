"""Builds what suites need, runs them side by side, and prints their output and times."""

import itertools
import os
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import output
from processes import Result, execute
from suites import STAGES, TARGET

# An idle suite gets almost no CPU while others compute, which takes long with empty caches.
IDLE_TIMEOUT_FACTOR = 2
# These describe the call of make that started the runner, and would confuse a make that a suite starts.
CALLER_VARIABLES = {"MAKEFLAGS", "MAKEOVERRIDES", "MFLAGS", "NAME", "TIER", "ARGS", "LIST", "TIMEOUT", "LANES"}


def clock(seconds):
    return f"{int(seconds) // 60}:{int(seconds) % 60:02}"


class Run:
    """One call of the runner, with the results so far."""

    def __init__(self, environment, logs):
        self.environment = {name: value for name, value in environment.items() if name not in CALLER_VARIABLES}
        self.logs = logs
        self.results = {}
        self.running = []
        self.start = time.monotonic()
        self.printing = threading.Lock()
        logs.mkdir(parents=True, exist_ok=True)

    def build(self, suites, log_prefix=""):
        """Makes all that the suites need, so that no build replaces a file under a running test.

        Returns the result of the build that failed, or None.
        """
        for is_release, name in (False, "build"), (True, "release build"):
            needs = dict.fromkeys(need for suite in suites if suite.optimised == is_release for need in suite.needs)
            if not needs:
                continue

            result = self.make(needs, is_release, self.logs / f"{log_prefix}{name.replace(' ', '-')}.log")
            if result.failure:
                return result

            earlier = self.results.get(name, Result(0, 0, None))
            self.results[name] = Result(earlier.seconds + result.seconds, earlier.cpu_seconds + result.cpu_seconds, None)
        return None

    def make(self, targets, is_release, path):
        """Makes the targets. Their output goes to the log, except for what the setup installs."""
        command = ["make", "--no-print-directory", *(["RELEASE=1"] if is_release else [])]
        # A missing system package should show before the long compilations.
        setups = [target for target in targets if target.startswith("setup")]
        if setups and (result := execute([*command, *setups], self.environment)).failure:
            return result

        def print_last_line():
            lines = output.lines_of(path.read_text(errors="replace")) or [""]
            self.print_progress(f"building: {lines[-1].strip()}")

        self.print_progress(f"building; the logs are in {self.logs}")
        # Those targets count as made, so their checks don't run again.
        made = [f"--assume-old={target}" for target in setups]
        with path.open("w") as log, output.reporting(print_last_line):
            result = execute([*command, *made, *targets], self.environment, log)
        if result.failure:
            self.print_log(path)
        return result

    def print_progress(self, text):
        with self.printing:
            print(output.shorten(f"[{clock(time.monotonic() - self.start)}] {text}"), flush=True)

    def print_running(self):
        self.print_progress(f"running: {' '.join(self.running)}")

    def print_log(self, path):
        sys.stdout.buffer.write(path.read_bytes())
        sys.stdout.flush()

    def runnable(self, suites):
        """Returns the suites that can run on this system, and names the others."""
        is_linux = subprocess.check_output(["uname", "-s"], env=self.environment, text=True).strip() == "Linux"
        if not is_linux and (skipped := [suite.name for suite in suites if suite.linux]):
            print(f"skipped, because they need Linux: {' '.join(skipped)}", flush=True)
        return [suite for suite in suites if is_linux or not suite.linux]

    def suite(self, suite, arguments=(), timeout=None, is_live=False, is_idle=False):
        """Runs a suite. Unless its output is live, it goes to a log, which is printed if the suite fails."""
        environment = {name: str(value) for name, value in suite.variables.items()} | self.environment
        if suite.optimised:
            environment["RELEASE"] = "1"
        if "dist-binary" in suite.needs:
            environment.setdefault("FOLKMOOT", str(TARGET / "package/folkmoot"))
        script = f"SUITE=$0; source testing/suites.sh; {suite.command}"
        priority = ["nice", "-n", "19"] if is_idle else []
        if is_idle and timeout:
            timeout *= IDLE_TIMEOUT_FACTOR
        command = [*priority, "bash", "-eu", "-o", "pipefail", "-c", script, suite.name, *arguments]

        path = Path(os.devnull) if is_live else self.logs / f"{suite.name}.log"
        self.running.append(suite.name)
        with path.open("w") as log:
            result = execute(command, environment, None if is_live else log, timeout)
        self.running.remove(suite.name)

        with self.printing:
            self.results[suite.name] = result
            outcome = f"FAILED with {result.failure}" if result.failure else "passed"
            print(f"===== {suite.name}: {outcome} after {clock(result.seconds)} =====", flush=True)
            if result.failure:
                self.print_log(path)
            else:
                for line in output.summary(path.read_text(errors="replace")):
                    print(line, flush=True)
        return result

    def failed(self):
        return [name for name, result in self.results.items() if result.failure]

    def print_times(self):
        cpu_seconds = sum(result.cpu_seconds for result in self.results.values())
        total = Result(time.monotonic() - self.start, cpu_seconds, None)

        print("\n  time     CPU  suite")
        for name, result in (self.results | {"total": total}).items():
            mark = "  FAILED" if result.failure else ""
            print(f"{clock(result.seconds):>6}  {clock(result.cpu_seconds):>6}  {name}{mark}")


def in_lanes(suites, lanes, run):
    """Calls `run` for each suite in order, `lanes` at a time, except for suites that run alone."""
    for alone, group in itertools.groupby(suites, lambda suite: suite.alone):
        with ThreadPoolExecutor(1 if alone else lanes) as pool:
            list(pool.map(run, group))


def in_stages(suites, lanes, run):
    """Runs one stage after another, which keeps suites with deadlines away from those that compute."""
    with ThreadPoolExecutor(lanes) as pool:
        idle = [pool.submit(run, suite, is_idle=True) for suite in suites if suite.stage == "idle"]
        for stage in STAGES:
            in_lanes([suite for suite in suites if suite.stage == stage], lanes, run)
        for future in idle:
            future.result()
