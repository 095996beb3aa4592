"""Compares `stm` of the Rust SDK with Go's STM: 64 writers on 8 keys of one member. Fails if an update is lost."""

import argparse
import os
from statistics import median

from stage import Stage, rust

WRITERS = 64


def start_writers(stage, language, each, width):
    """Starts writers that commit `each` transactions on `width` keys."""
    load = [str(WRITERS), str(each), str(width)]
    if language == "rust":
        return stage.start("rust", [*rust("folkmoot-stm-writers"), stage.endpoints, "numbers", *load])
    go = stage.start("go", [os.environ["GO_RECIPES"], stage.endpoints, "numbers"])
    go.send(" ".join(["stm", *load]))
    go.process.stdin.close()
    return go


def total(stage):
    return sum(int(kv.value) for kv in stage.client.get_prefix("numbers/").kvs)


def measure(stage, language, each, width):
    """Returns the commits per second, the attempts per commit, and the seconds of the slowest transaction."""
    before, commits = total(stage), WRITERS * each
    writers = start_writers(stage, language, each, width)
    writers.process.wait()
    seconds, attempts, slowest = map(float, writers.expect(r"^stm \w+=(\S+) \w+=(\S+) \w+=(\S+)").groups())
    assert total(stage) - before == commits * width, f"an update was lost or repeated language={language}"
    return commits / seconds, attempts / commits, slowest


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--store", choices=("folkmoot", "etcd"), default="folkmoot")
    parser.add_argument("--each", type=int, default=100, help="transactions of each writer in a round")
    parser.add_argument("--rounds", type=int, default=3)
    flags = parser.parse_args()
    print("| keys per transaction | client | commits/s, median | range | attempts per commit | slowest |")
    print("|---|---|---|---|---|---|")
    with Stage(flags.store, loud=False) as stage:
        for width in (1, 2):
            results = {"rust": [], "go": []}
            for number in range(flags.rounds):
                for language in sorted(results, reverse=number % 2 == 1):
                    results[language].append(measure(stage, language, flags.each, width))
            for language, rounds in results.items():
                rates, attempts, slowest = zip(*rounds)
                print(
                    f"| {width} | {language} | {median(rates):.0f} | {min(rates):.0f}-{max(rates):.0f} "
                    f"| {median(attempts):.1f} | {max(slowest):.2f} s |"
                )
    print("no update was lost")


if __name__ == "__main__":
    main()
