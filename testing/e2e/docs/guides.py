"""Follows the first guides as a reader would, with their programs for Python and Node. scripts/quick-starts calls it.

A code block whose first line is a comment with a file name is a complete program. It runs unchanged, except for the
address of the store. The caller provides the module `harness`.
"""

import re
import shlex
import signal
from dataclasses import dataclass
from pathlib import Path

from harness import ROOT, Failure, until

ADDRESS = "127.0.0.1:2379"
PROGRAM = re.compile(r"^```(?:python|js)\n((?:#|//) (\w+\.(?:py|mjs))\n.*?)^```", re.S | re.M)


@dataclass
class Runtime:
    """The command of an interpreter, and the folder in which it finds the SDK."""

    command: list
    folder: Path


class Shell:
    """A running program of a guide, and its output."""

    def __init__(self, site, command, file):
        self.name = file.name
        self.log = site.folder / f"{file.name}.log"
        self.process = site.spawn(*command, file, log=self.log, env={"PYTHONUNBUFFERED": "1"})

    def output(self):
        return self.log.read_text()

    def failure(self, fact):
        return Failure(f"{self.name} {fact}\n{self.output()}")

    def prints(self, pattern, start=0):
        """Waits for a match in the output after the position `start`, and returns it."""
        try:
            return until(lambda: re.search(pattern, self.output()[start:]))
        except Failure:
            raise self.failure(f"did not print {pattern!r}") from None

    def never_printed(self, text):
        if text in self.output():
            raise self.failure(f"printed {text!r}")

    def succeeds(self):
        until(lambda: self.process.poll() is not None)
        if self.process.returncode != 0:
            raise self.failure(f"exited with status {self.process.returncode}")

    def interrupt(self):
        """Presses Ctrl-C, after which the program must exit with status 0."""
        self.process.send_signal(signal.SIGINT)
        self.succeeds()


class Guide:
    """A page of docs/, and the member on which its programs and commands run."""

    def __init__(self, page, member, runtimes):
        self.text = (ROOT / "docs" / page).read_text()
        self.member = member
        self.runtimes = runtimes
        self.unused = {name: text for text, name in PROGRAM.findall(self.text)}

    def start(self, name):
        text = self.unused.pop(name, "")
        # Otherwise the program might use another store that listens on the default port.
        if ADDRESS not in text:
            raise Failure(f"the guide has no such program that names the address {ADDRESS}: {name=}")

        runtime = self.runtimes[Path(name).suffix]
        file = runtime.folder / name
        file.write_text(text.replace(ADDRESS, self.member.endpoint))
        return Shell(self.member.site, runtime.command, file)

    def run(self, name):
        """Runs a program that must exit by itself with status 0."""
        shell = self.start(name)
        shell.succeeds()
        return shell

    def type(self, command, fails=False):
        """Runs a command of `folkmoot` that the page contains, and returns its output."""
        if f"folkmoot {command}" not in self.text:
            raise Failure(f"the guide has no such command: {command=}")
        return self.member.site.run("--endpoints", self.member.endpoint, *shlex.split(command), fails=fails)


def concepts(guide):
    guide.run("fence.py").prints(r"token \d+")
    guide.run("view.mjs").prints("dark mode is on")


def languages(guide):
    guide.run("steps.py").prints(r"Limits\(max=7\)")
    guide.run("steps.mjs").prints("max: 7")


def discovery(guide):
    backends = [guide.start("backend.py"), guide.start("backend.mjs")]
    for backend in backends:
        instance = backend.prints(r"registered as (\S+)\n")[1]
        if instance not in guide.type("registry list greeter"):
            raise backend.failure("is not listed")

    callers = [guide.start("caller.py"), guide.start("caller.mjs")]
    for caller in callers:
        caller.prints("hello from Python")
        caller.prints("hello from Node")

    backends[0].interrupt()
    for caller in callers:
        caller.prints("(hello from Node\n.*){2}", start=len(caller.output()))
        caller.never_printed("call failed")

    backends[1].interrupt()
    for caller in callers:
        caller.prints("call failed")


def typed_config(guide):
    guide.type("config set shop connections 10")
    readers = [guide.start("settings.py"), guide.start("settings.mjs")]
    for reader in readers:
        reader.prints("connections: 10")

    guide.type("config set shop connections 20")
    for reader in readers:
        reader.prints("connections: 20")

    guide.type("config set shop connections many --wait", fails=True)
    guide.type("config set shop connections 30")
    for reader in readers:
        reader.prints("connections: 30")
        reader.never_printed("connections: many")


def settings(guide):
    service = guide.start("shop.py")
    service.prints("rps=10 ")
    guide.type("config set shop rps 20 --wait")
    guide.type("config settings shop")
    guide.type("config set shop rps abc", fails=True)
    guide.type("config set shop rsp 30", fails=True)
    service.prints("rps=20 ")


def leaders(guide):
    first = guide.start("leader.py")
    first.prints("counted to 1\n")
    second = guide.start("leader.mjs")
    second.prints("campaigning")
    first.prints("counted to", start=len(first.output()))
    second.never_printed("counted to")

    first.interrupt()
    if second.prints(r"counted to (\d+)\n")[1] == "1":
        raise second.failure("did not continue the count")

    third = guide.start("leader_sync.py")
    third.prints("campaigning")
    second.interrupt()
    if third.prints(r"counted to (\d+)\n")[1] == "1":
        raise third.failure("did not continue the count")

    third.process.terminate()
    third.succeeds()


SCENARIOS = {
    "concepts/overview.md": concepts,
    "guides/languages.md": languages,
    "guides/discovery.md": discovery,
    "guides/typed-config.md": typed_config,
    "guides/settings.md": settings,
    "guides/leaders.md": leaders,
}


def follow(page, member, runtimes):
    """Plays the scenario of a page. `runtimes` has a `Runtime` for each file suffix."""
    guide = Guide(page, member, runtimes)
    SCENARIOS[page](guide)
    if guide.unused:
        raise Failure(f"the scenario omits programs of the guide: names={list(guide.unused)}")
