"""The figures of docs/concepts/scrub.md, on members with 1 GB. The server's own tests cover each kind of loss."""

import json
import statistics
import time
from pathlib import Path

import pytest
from harness import FOLKMOOT, start_all, until
from inspection import firing, run_inspect

pytestmark = pytest.mark.nightly

BENCH = Path(FOLKMOOT).with_name("folkmoot-bench")
LOSE_ROWS = Path(FOLKMOOT).parent / "examples/lose_rows"
KEYS = 100_000
VALUE_BYTES = 10_000
# It sorts after the other keys, so that the pass reaches it last.
VICTIM = "~victim"
SCRUB_OFF = "--scrub-interval=0"
# The interval shortens the delay of the first pass, and does not change the pace.
SCRUB_ON = "--scrub-interval=1s"
PASS_SECONDS_MAX = 1800
PUTS_PER_SECOND = 1000
ROUNDS = 5


def bench(members, *words):
    """Runs a workload to its end, and returns its result."""
    site = members[0].site
    endpoints = ",".join(member.endpoint for member in members)
    result = site.folder / "bench.json"
    process = site.spawn(BENCH, "run", *words, "--endpoint", endpoints, "--json", result, log=site.folder / "bench.log")
    assert process.wait() == 0
    return json.loads(result.read_text())


@pytest.fixture
def members(site):
    members = start_all(site.cluster(flags=["--quota-backend-bytes", 8 << 30]), SCRUB_OFF)
    bench(members, "fill", "--key-count", KEYS, "--value-bytes", VALUE_BYTES, "--batch=10", "--in-flight=2")
    return members


def test_inspect_names_the_member_that_has_lost_a_row_within_one_pass(site, members):
    first, damaged, third = members
    damaged.put(VICTIM, "value")
    for member in members:
        member.stop()
    site.run(damaged.data_dir, VICTIM, "rev", "idx", program=LOSE_ROWS)

    began = time.monotonic()
    start_all(members, SCRUB_ON, "--auto-repair=false")
    until(lambda: "found damaged data" in damaged.latest_log(), PASS_SECONDS_MAX)
    print(f"damage found after {time.monotonic() - began:.0f} s")
    assert "finished scrub" not in damaged.latest_log()

    report = json.loads(run_inspect(first, "--no-hash", "--max-keys=1", "--command-timeout=60s").stdout)
    [problem] = [found["problem"] for found in report["attention"] if found["check"] in ("damaged", "quarantined")]
    assert f"damage on {damaged.name} " in problem
    assert "DataDamaged" in firing(damaged) - firing(first, third)

    until(lambda: "finished scrub" in first.latest_log(), PASS_SECONDS_MAX)
    print(f"pass of an intact member: {time.monotonic() - began:.0f} s")
    assert all("damaged data" not in member.latest_log() for member in (first, third))


def test_the_latency_of_puts_is_measured_with_and_without_the_scrub(members):
    p99_us = {SCRUB_OFF: [], SCRUB_ON: []}
    for flag in [SCRUB_OFF, SCRUB_ON] * ROUNDS:
        for member in members:
            member.stop()
        start_all(members, flag)
        result = bench(members, "put", "--rate", PUTS_PER_SECOND, "--key-count=100", "--warmup=3s", "--duration=10s")
        p99_us[flag].append(result["latency"]["p99_us"])

    ratio = statistics.median(p99_us[SCRUB_ON]) / statistics.median(p99_us[SCRUB_OFF])
    print(f"p99 of puts during the scrub: {ratio:.2f} times; rounds in microseconds: {p99_us}")
