"""Compares the binary's stable interfaces with the files beside this one. WRITE=1 updates them: see README.md."""

import base64
import json
import os
import re
import subprocess
from pathlib import Path

from harness import FOLKMOOT, HANG_SECONDS, until

EXPERIMENTAL = "(experimental)"
# Commands that keep running, by the start of a key that each of them writes.
HOLDERS = {
    "services/": "registry register api 127.0.0.1:1 --id one --version 2 --attr colour=green",
    "deploy/": "lock deploy",
    "scheduler/": "elect scheduler one",
    "report/": "every report @yearly -- false",
}
LEASE_ID = re.compile(r"/(?!0)[0-9a-f]{8,16}$")
JSON_TYPES = {str: "string", bool: "boolean", int: "number", float: "number"}


def test_the_stable_commands_and_flags_are_the_recorded_ones():
    assert_recorded("commands.txt", commands())


def test_the_stable_recipes_write_the_recorded_keys(site):
    member = site.member().start()
    for prefix, line in HOLDERS.items():
        site.spawn(site.folkmoot, "--endpoints", member.endpoint, *line.split(), log=site.folder / "holders.log")
        until(lambda prefix=prefix: any(key.startswith(prefix) for key in stored(member)))
    member.run("job", "run", "report")
    until(lambda: "failed" in member.run("job", "runs", "report"))
    member.run("config", "set", "shop", "rps", "10", "-m", "first")
    member.run("config", "set", "shop", "rps", "20", "-m", "second")
    member.run("config", "rollback", "shop")

    assert_recorded("keys.txt", keys(member))


def assert_recorded(name, lines):
    file = Path(__file__).with_name(name)
    found = set(lines)
    if os.environ.get("WRITE"):
        file.write_text("".join(f"{line}\n" for line in sorted(found)))

    recorded = set(file.read_text().splitlines())
    changes = [f"lost: {line}" for line in sorted(recorded - found)]
    changes += [f"new: {line}" for line in sorted(found - recorded)]
    assert not changes, "\n".join(["a stable interface has changed, see testing/compat/stability/README.md", *changes])


def commands(*path):
    """Yields the commands and flags that the help doesn't mark as experimental, with their defaults."""
    words = [*path, "--help"] if path else ["help", "--all"]
    page = subprocess.check_output([FOLKMOOT, *words], env={}, text=True, timeout=HANG_SECONDS)
    summary = page.partition("\n\n")[0]
    if EXPERIMENTAL in summary:
        return
    title = " ".join(["folkmoot", *path])
    yield title

    _, *options = re.split(r"^ {2,6}(?=(?:-\w, )?--\w)", page, flags=re.MULTILINE)
    for option in options:
        # The next heading ends an option's text.
        text = " ".join(re.split(r"\n(?=\S)", option)[0].split())
        if EXPERIMENTAL not in text:
            names = re.match(r"(-\w, )?--[\w-]+", text)[0]
            yield " ".join([title, names, *re.findall(r"\[default: .*?\]", text)])

    for name in set(re.findall(r"^  ([a-z][\w-]*)  +[A-Z]", page, re.MULTILINE)) - {"help"}:
        yield from commands(*path, name)


def stored(member):
    return {base64.b64decode(kv["key"]).decode(): base64.b64decode(kv.get("value", "")) for kv in member.keys()}


def keys(member):
    """Yields the keys in the store, and the fields of their JSON records."""
    for key, value in stored(member).items():
        # Recipes write these in the background, for the lists of names and problems.
        if key.startswith(".folkmoot/"):
            continue
        title = LEASE_ID.sub("/LEASE", key)
        yield title
        if value.startswith(b"{"):
            yield from fields(f"{title} ", json.loads(value))


def fields(path, value):
    """Yields the path and the type of each field of a JSON value."""
    if isinstance(value, dict):
        for name, inner in value.items():
            yield from fields(f"{path}.{name}", inner)
    elif isinstance(value, list):
        for inner in value:
            yield from fields(f"{path}[]", inner)
    elif value is not None:
        yield f"{path} {JSON_TYPES[type(value)]}"
