"""Decides what a person sees of a run: progress, each test runner's own summary, and the log of a failure."""

import contextlib
import re
import threading
from collections.abc import Callable, Iterator

PROGRESS_SECONDS = 60
# The tools of this project sum up with long lines.
LINE_CHARACTERS_MAX = 160
COLOUR = re.compile(r"\x1b\[[\d;]*m")
SUMMARIES = {
    "nextest": r" *Summary \[.*",
    "cargo test": r"test result: ok\. [1-9].*",
    "pytest and Playwright": r"[= ]*\d+ (passed|skipped)\b.*|SKIPPED .*",
    "node --test": r"\S (tests|pass|fail|skipped) \d+",
    "go test": r"ok +\t\S+\t\S+",
    "Maven": r"\[\w+\] Tests run: .*Skipped: \d+",
    "minitest": r"\d+ runs, .*",
    "unittest": r"Ran \d+ tests? in .*|OK( \(.*\))?",
    "our own tools": r"\d+ (seeds|scenarios run), .*|skipped, because .*",
}
SUMMARY = re.compile("|".join(SUMMARIES.values()))


def lines_of(log: str) -> list[str]:
    """Returns the lines that have text, without colours."""
    return [line.rstrip() for line in COLOUR.sub("", log).splitlines() if line.strip()]


def shorten(line: str) -> str:
    """Cuts a line to a length that a person would still read."""
    return line if len(line) <= LINE_CHARACTERS_MAX else line[: LINE_CHARACTERS_MAX - 3] + "..."


def summary(log: str) -> list[str]:
    """Returns the summaries in the log of a suite that has passed, or else its last line."""
    lines = lines_of(log)
    found = [line for line in lines if SUMMARY.fullmatch(line)]
    return [shorten(line) for line in found or lines[-1:]]


@contextlib.contextmanager
def reporting(print_progress: Callable[[], None]) -> Iterator[None]:
    """Calls the function at intervals until the block ends."""
    ended = threading.Event()

    def repeat() -> None:
        while not ended.wait(PROGRESS_SECONDS):
            print_progress()

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()
