"""Runs the suites of testing/suites.toml. Start it through make, which sets up the compilers' environment.

A suite that fails doesn't stop the others. The exit status is 1 if any failed.
"""

import argparse
import contextlib
import json
import os
import shlex
import signal
import sys
import time

import jobs
import nightly
import output
import release
import suites as definitions
from processes import stop_all_and_exit
from running import Run, in_stages
from suites import LONG_TIERS, TARGET


def print_list(suites):
    for suite in suites.values():
        if suite.name == suite.family:
            print(f"{suite.name:22}{suite.tier!s:9}{suite.about}")
            variants = [one for one in suites.values() if one.family == suite.name and one is not suite]
            if variants:
                print(" " * 30, *(one.name.removeprefix(suite.name) for one in variants))
    print("\nRun one or more with `make suite NAME='chaos unit.slow' ROUNDS=5`. For their variables, add LIST=1.")


def print_details(selected):
    for suite in selected:
        variables = [f"{key}={shlex.quote(str(value))}" for key, value in suite.variables.items()]
        print(f"{suite.name:28}{suite.tier!s:8}", *filter(None, [suite.about, *variables]), sep="  ")


def arguments_for(selected):
    """Returns the words of ARGS. Exits if a suite would ignore them."""
    try:
        arguments = shlex.split(os.environ.get("ARGS", ""))
    except ValueError as error:
        sys.exit(f"cannot split ARGS into words, quote it as for a shell: {error}")

    for suite in selected:
        if arguments and "$@" not in suite.command:
            sys.exit(f"this suite takes no ARGS, LIST=1 lists its variables name={suite.name}")
    return arguments


def run_suites(suites, options):
    if options.tier and options.names:
        sys.exit("a tier runs all of its suites: to select some, use `make suite NAME=...`")
    selected = definitions.of_tiers(suites, options.tier) + definitions.select(suites, options.names.split())
    if options.list:
        families = {suite.family for suite in selected or suites.values()}
        return print_details(suite for suite in suites.values() if suite.family in families)
    if not selected and options.names:
        sys.exit(f"this suite has only variants of other tiers, LIST=1 lists them name={options.names}")
    if not selected:
        return print_list(suites)

    arguments = arguments_for(selected)
    run = Run(os.environ, TARGET / "suites")
    selected = run.runnable(selected)
    is_live = len(selected) == 1

    def run_one(suite, is_idle=False):
        run.suite(suite, arguments, options.timeout, is_live=is_live, is_idle=is_idle)

    if run.build(selected):
        sys.exit("the build failed, so no suite has run")
    with contextlib.nullcontext() if is_live else output.reporting(run.print_running):
        in_stages(selected, options.lanes, run_one)

    run.print_times()
    if failed := run.failed():
        print(f"\nFAILED: {' '.join(failed)}; `make suite NAME=...` runs a suite again")
        sys.exit(1)


def run_nightly(suites, options):
    selected = definitions.select_long(suites, options.names.split(), options.exact)
    if options.list or not selected:
        print_details(selected or definitions.of_tiers(suites, LONG_TIERS))
        return print("\nRun some with `make test-nightly NAME='chaos backups'`. All of them take most of a day.")

    seed = int(time.time()) if options.seed is None else options.seed
    run = Run(nightly.environment(suites.values()), TARGET / "nightly")
    nightly.run_all(run, run.runnable(selected), seed, options.lanes)

    run.print_times()
    for name in run.failed():
        print(f"{name}: FAILED, to repeat it run: make test-nightly NAME={name} ARGS='--exact --seed {seed}'")
    sys.exit(1 if run.failed() else 0)


def run_release(suites, options):
    selected = definitions.of_tiers(suites, ["release"])
    if options.names:
        sys.exit("the release set runs as a whole: to select some, use `make test-nightly NAME=...`")
    if options.list:
        return print_details(selected)
    sys.exit(0 if release.check(selected, nightly.environment(suites.values()), options.seed, options.lanes) else 1)


def print_jobs(suites, options):
    print(json.dumps(jobs.divide(definitions.of_tiers(suites, LONG_TIERS if options.long else [1, 2]))))


def at_least(minimum):
    def number(text):
        if int(text) < minimum:
            raise argparse.ArgumentTypeError(f"must be at least {minimum}")
        return int(text)

    return number


def main():
    parser = argparse.ArgumentParser(prog="testing/runner", description=__doc__)
    commands = parser.add_subparsers(required=True)

    run = commands.add_parser("run", help="run suites with the words of $ARGS, or list them")
    run.set_defaults(action=run_suites)
    run.add_argument("--names", default="", help="run these suites, separated by spaces")
    run.add_argument("--tier", type=int, choices=[1, 2], nargs="*", default=[], help="run the suites of these tiers")
    run.add_argument("--list", action="store_true", help="list their variants and variables instead")
    run.add_argument("--lanes", type=at_least(1), default=4, help="run this many suites at a time (default: 4)")
    run.add_argument("--timeout", type=at_least(1), metavar="SECONDS", help="stop a suite after this time (default: never)")

    night = commands.add_parser("nightly", help="run long suites with a fresh seed")
    night.set_defaults(action=run_nightly)
    night.add_argument("--names", default="", help="run the long variants of these suites, separated by spaces")
    night.add_argument("--list", action="store_true", help="list them instead")
    night.add_argument("--exact", action="store_true", help="don't add the variants of a suite")
    night.add_argument("--lanes", type=at_least(1), default=1, help="run this many suites at a time (default: 1)")
    night.add_argument("--seed", type=at_least(0), help="start at this seed (default: the time)")

    gate = commands.add_parser("release", help="run or resume the release set on this commit")
    gate.set_defaults(action=run_release)
    gate.add_argument("--names", default="", help=argparse.SUPPRESS)
    gate.add_argument("--list", action="store_true", help="list its suites instead")
    gate.add_argument("--lanes", type=at_least(1), default=2, help="run this many suites at a time (default: 2)")
    gate.add_argument("--seed", type=at_least(0), help="start at this seed (default: the failed one, or the time)")

    matrix = commands.add_parser("jobs", help="print the jobs of the workflows as JSON")
    matrix.set_defaults(action=print_jobs)
    matrix.add_argument("--long", action="store_true", help="those of the long suites, instead of tiers 1 and 2")

    options = parser.parse_args()
    os.chdir(definitions.ROOT)
    for number in signal.SIGINT, signal.SIGTERM, signal.SIGHUP:
        # nohup ignores SIGHUP on purpose.
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, stop_all_and_exit)
    options.action(definitions.load(), options)


main()
