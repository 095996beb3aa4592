#!/usr/bin/env python3
"""Runs the tour, and has termtosvg render its commands and their real output as an animated SVG.

usage: record.py PATH-TO-FOLKMOOT FOLDER-OF-MAKE-TOUR OUTPUT.svg

Each section gets one screen. The pauses are for reading, and say nothing about how long a command takes.
"""

import itertools
import json
import subprocess
import sys
import tempfile
from collections.abc import Iterator

from tour import LAST_SECTION, Step, follow

COLUMNS = 120
ROWS = 20
CLEAR = "\x1b[2J\x1b[H"
HIDE_CURSOR = "\x1b[?25l"
BOLD, GREEN, YELLOW, PLAIN = "\x1b[1m", "\x1b[32m", "\x1b[33m", "\x1b[0m"
COMMAND_SECONDS = 0.7
OUTPUT_SECONDS = 1.3
SECTION_SECONDS = 2.5


def frames(steps: list[Step]) -> Iterator[tuple[str, float]]:
    """Yields each text for the terminal, and the seconds until the next."""
    for section, commands in itertools.groupby(steps, lambda step: step.section):
        if section == LAST_SECTION:
            return

        yield f"{HIDE_CURSOR}{CLEAR}{YELLOW}# {section}{PLAIN}\n", COMMAND_SECONDS
        for step in commands:
            yield f"{GREEN}${PLAIN} {BOLD}{step.command}{PLAIN}\n", COMMAND_SECONDS
            if step.output:
                yield f"{step.output}\n", OUTPUT_SECONDS
        yield "", SECTION_SECONDS


def asciicast(steps: list[Step]) -> Iterator[object]:
    """Yields the lines of a recording in asciinema's format."""
    yield {"version": 2, "width": COLUMNS, "height": ROWS}
    time = 0.0
    for text, seconds in frames(steps):
        yield [round(time, 1), "o", text.replace("\n", "\r\n")]
        time += seconds


def main() -> None:
    folkmoot, installed, output = sys.argv[1:]
    steps = follow(folkmoot, installed)

    with tempfile.NamedTemporaryFile("w", suffix=".cast") as cast:
        print(*map(json.dumps, asciicast(steps)), sep="\n", file=cast, flush=True)
        flags = ["--template=window_frame", f"--loop-delay={SECTION_SECONDS * 1000:.0f}"]
        subprocess.run([sys.executable, "-m", "termtosvg", "render", cast.name, output, *flags], check=True)


if __name__ == "__main__":
    main()
