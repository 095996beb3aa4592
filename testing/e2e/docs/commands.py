#!/usr/bin/env python3
"""Runs the commands of the guides that need only the store, and compares their output with the page.

usage: commands.py PATH-TO-FOLKMOOT

The commands are the lines that begin with "$ " in the ```console blocks. One shell runs them in order, in a new
directory, with a new `folkmoot dev`. The lines below a command are its expected output, in which "…" matches any text.
The server listens on a free port, which is set in FOLKMOOT_ENDPOINTS and replaces 127.0.0.1:2379 in the expected output.

Each page runs twice, because its reader may have followed another page before. No page may ask for another start.
"""

import os
import re
import subprocess
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent / "../../harness/python"))
from harness import ROOT, Site, exit_on_signals, until

# The pages, and how many of their first blocks need nothing but the store.
PAGES = {
    "guides/keys.md": None,
    "concepts/overview.md": None,
    "guides/environments.md": None,
    "guides/releases.md": 2,
    "guides/templates.md": 1,
}
# The times and the author in a table vary too, and with them its padding.
VARYING = re.compile(r"…|\d{4}-\d\d-\d\d [\d:.]+|kim@laptop")
PADDING = re.compile(" +")
START = "`folkmoot dev`"
OTHER_START = re.compile(r"(?i)(with|run|after)\s+`(make run|folkmoot serve)`|folkmoot serve &")


def steps(page, block_count):
    """Yields each command of the page with its expected output."""
    for block in re.findall(r"^```console\n(.*?)^```", page, re.S | re.M)[:block_count]:
        command, expected = None, []
        for line in block.splitlines():
            if line.startswith("$ "):
                if command is not None:
                    yield command, "\n".join(expected)
                command, expected = line[2:], []
            else:
                expected.append(line)
        if command is not None:
            yield command, "\n".join(expected)


def run_all(commands, where, env):
    """Runs all commands in one shell, and returns the output of each."""
    mark = "=== end of step ==="
    script = "".join(f"{command}\necho '{mark}'\n" for command in commands)
    done = subprocess.run(
        ["bash", "-c", "exec 2>&1\n" + script], cwd=where, env=env, capture_output=True, text=True, timeout=120
    )
    return [part.strip("\n") for part in done.stdout.split(mark + "\n")][: len(commands)]


def follow(folkmoot, page, earlier_writes):
    """Yields a description of each step whose output differs from the page, and None for each other step."""
    text = (ROOT / "docs" / page).read_text()
    yield None if START in text else f"{page} doesn't start with {START}"
    typed = list(steps(text, PAGES[page]))

    with Site(folkmoot=folkmoot) as site:
        member = site.dev().start()
        # The agent registers its host.
        until(member.keys)
        for _ in range(earlier_writes):
            member.put("greeting", "hello")
        path = f"{os.path.dirname(folkmoot)}:{os.environ['PATH']}"
        env = dict(site.env, FOLKMOOT_ENDPOINTS=member.endpoint, PATH=path)
        printed = run_all([command for command, _ in typed], site.folder, env)

    for (command, expected), found in zip(typed, printed, strict=True):
        expected = expected.strip("\n").replace("127.0.0.1:2379", member.endpoint)
        pattern = ".*".join(re.escape(part) for part in VARYING.split(PADDING.sub(" ", expected)))
        is_same = re.fullmatch(pattern, PADDING.sub(" ", found), re.S)
        yield None if is_same else f"{page}: $ {command}\n--- expected\n{expected}\n--- printed\n{found}\n"


def other_starts():
    """Yields each place that asks a reader to try something with another start."""
    pages = [*ROOT.glob("docs/guides/**/*.md"), *ROOT.glob("sdk-*/README.md"), ROOT / "docs/concepts/overview.md"]
    for page in pages:
        for sentence in re.split(r"\.\s", page.read_text()):
            if OTHER_START.search(sentence) and not re.search(r"ARGS|folkmoot dev", sentence):
                yield f"{page} asks for another start than {START}: {sentence}"


def main():
    folkmoot = os.path.realpath(sys.argv[1])
    exit_on_signals()
    results = [result for page in PAGES for writes in (0, 3) for result in follow(folkmoot, page, writes)]
    failures = [*filter(None, results), *other_starts()]

    print(*failures, f"commands: {results.count(None)} passed, {len(failures)} failed", sep="\n")
    sys.exit(1 if failures else 0)


if __name__ == "__main__":
    main()
