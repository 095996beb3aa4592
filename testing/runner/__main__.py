"""Runs the suites of testing/suites.toml. Start it through make, which sets up the compilers' environment.

A suite that fails doesn't stop the others. The exit status is 1 if any failed.
"""

import argparse
import contextlib
import os
import shlex
import signal
import sys

import durations
import nightly
import output
import suites as definitions
from processes import stop_all_and_exit
from running import Run, in_stages


def print_list(suites):
    for tier, title in definitions.TIERS.items():
        print(f"{title}:")
        for suite in suites.values():
            if suite.tier == tier:
                name = f"{suite.name} +" if suite.nightly else suite.name
                variables = [f"{key}={shlex.quote(str(value))}" for key, value in suite.variables.items() if value]
                print(f"  {name:26}{suite.about}", *variables, sep="  ")
        print()
    print("Run one or more with `make suite NAME=chaos ROUNDS=5`. Those with + have a nightly form too: add NIGHTLY=1.")


def arguments_for(selected):
    """Returns the words of ARGS. Exits if a suite would ignore them."""
    try:
        arguments = shlex.split(os.environ.get("ARGS", ""))
    except ValueError as error:
        sys.exit(f"cannot split ARGS into words, quote it as for a shell: {error}")

    for suite in selected:
        if arguments and "$@" not in suite.command:
            sys.exit(f"this suite takes no ARGS, `make suite` lists its variables name={suite.name}")
    return arguments


def run_suites(suites, options):
    if options.tier and options.names:
        sys.exit("a tier runs all of its suites: to select some, use `make suite NAME=...`")
    names = [suite.name for suite in suites.values() if suite.tier in options.tier] + options.names.split()
    if not names:
        return print_list(suites)
    selected = definitions.select(suites, names)
    if options.nightly:
        selected = [suite.nightly_form() for suite in selected]

    arguments = arguments_for(selected)
    run = Run(os.environ, durations.LOGS)
    selected = run.runnable(selected)
    is_live = len(selected) == 1

    def run_one(suite, is_idle=False):
        result = run.suite(suite, arguments, options.timeout, is_live=is_live, is_idle=is_idle)
        is_customised = arguments or options.nightly or os.environ.keys() & {"RELEASE", *suite.variables}
        if not result.failure and not is_customised:
            durations.remember(suite, result)

    if run.build(selected):
        sys.exit("the build failed, so no suite has run")
    with contextlib.nullcontext() if is_live else output.reporting(run.print_running):
        in_stages(selected, options.lanes, run_one)

    run.print_times()
    if failed := run.failed():
        print(f"\nFAILED: {' '.join(failed)}; `make suite NAME=...` runs a suite again")
        sys.exit(1)


def run_nightly(suites, options):
    forms = [suite.nightly_form() for suite in suites.values()]
    scheduled = [suite for suite in forms if suite.tier == "nightly"]
    if options.list:
        return print(*(suite.name for suite in scheduled), sep="\n")

    if options.names == "all":
        selected = scheduled
    elif options.names:
        with_limit = {suite.name: suite for suite in forms if suite.minutes}
        selected = definitions.select(with_limit, options.names.split(), "nightly suite")
    else:
        selected = nightly.oldest(scheduled, nightly.read(), options.minutes, options.lanes)
    if not selected:
        sys.exit("no suite is selected: give a NAME, or more --minutes")

    if nightly.run_all(selected, nightly.environment(forms), options.seed, options.lanes):
        sys.exit(1)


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
    run.add_argument("--nightly", action="store_true", help="use the nightly form of each suite, and record nothing")
    run.add_argument("--lanes", type=at_least(1), default=4, help="run this many suites at a time (default: 4)")
    run.add_argument("--timeout", type=int, metavar="SECONDS", help="stop a suite after this time (default: never)")

    night = commands.add_parser("nightly", help="run nightly suites, and record their results")
    night.set_defaults(action=run_nightly)
    night.add_argument("--names", default="", help="run these suites, or 'all' (default: those with the oldest results)")
    night.add_argument("--minutes", type=int, default=60, help="fill this time with the oldest suites (default: 60)")
    night.add_argument("--lanes", type=at_least(1), default=1, help="run this many suites at a time (default: 1)")
    night.add_argument("--seed", type=at_least(0), help="start at this seed (default: the failed one, or the time)")
    night.add_argument("--list", action="store_true", help="print the names of the nightly suites")

    record = commands.add_parser("durations", help="write the latest times to testing/durations.md")
    record.set_defaults(action=lambda suites, _: durations.record(suites.values()))

    options = parser.parse_args()
    os.chdir(definitions.ROOT)
    for number in signal.SIGINT, signal.SIGTERM, signal.SIGHUP:
        # nohup ignores SIGHUP on purpose.
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, stop_all_and_exit)
    options.action(definitions.load(), options)


main()
