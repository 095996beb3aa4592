"""Runs long suites with a fresh seed, each within its time limit."""

import dataclasses
import os
import re

from running import in_lanes

# These change what make, a test runner or a test does, as do the variables in suites.toml.
SETTINGS = re.compile(
    r"GNUMAKEFLAGS|MAKEFILES|START|RELEASE|ROCKSDB|CONSOLE|BINARY|GOFLAGS|MUTANT"
    r"|(PYTEST|PROPTEST|NEXTEST|SDK_TEST)_.*|.*FOLKMOOT.*"
)
BUILD_FAILURE = "an error in its build"


def environment(all_suites):
    """Returns the caller's variables, without those that could make a suite test less than its definition says."""
    settings = {name for suite in all_suites for name in suite.variables}
    kept = {name: value for name, value in os.environ.items() if name not in settings and not SETTINGS.fullmatch(name)}
    # With CI, a test that lacks a privilege fails instead of being skipped.
    return kept | {"CI": "1"}


def run_all(run, suites, seed, lanes, on_start=lambda suite: None, on_result=lambda suite, result: None):
    """Builds and runs the suites. A suite's time limit grows with the number of lanes, unless it runs alone."""
    # One suite at a time, so that a broken download fails only the suites that need it.
    failed_builds = {suite.name: run.build([suite], f"{suite.name}.") for suite in suites}

    def run_one(suite):
        on_start(suite)
        if result := failed_builds[suite.name]:
            result = run.results[suite.name] = result._replace(failure=BUILD_FAILURE)
            (run.logs / f"{suite.name}.log").write_text(f"the build failed, see {suite.name}.*build.log\n")
        else:
            seeded = dataclasses.replace(suite, variables=suite.variables | {"START": seed})
            minutes = suite.minutes if suite.alone else suite.minutes * lanes
            run.print_progress(f"{suite.name}: starting seed={seed} limit={minutes}m")
            result = run.suite(seeded, timeout=minutes * 60)
        on_result(suite, result)

    in_lanes(suites, lanes, run_one)
