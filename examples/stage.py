"""Test harness for the examples: starts a store and programs, checks their output, and injects faults.

It is not part of the examples themselves.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import takewhile
from pathlib import Path

from folkmoot import Keys, WatchBatch
from folkmoot.sync import Client

ROOT = Path(__file__).resolve().parent.parent
HERE = ROOT / "examples"
sys.path.append(str(ROOT / "sdk-python/tests"))

from testd import Store as Store  # noqa: E402

ALL_LANGUAGES = os.environ.get("ALL_LANGUAGES") == "1"
"""Whether the programs in Java and Ruby take part. They need more tools than the others."""

ENVIRONMENT = "example"
"""Keeps the examples apart from everything else in a store."""

PATIENCE = 60.0
"""Timeout of a wait, in seconds."""

START_PATIENCE = 300.0
"""Timeout for the first line of a program, in seconds. Spring needs seconds of CPU time to start."""


def _target() -> Path:
    return Path(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target")


def rust(name: str) -> list[str]:
    """Return the command of a Rust program."""
    folder = Path(os.environ.get("EXAMPLES_BIN") or _target() / "debug")
    return [str(folder / name)]


def go(name: str) -> list[str]:
    """Return the command of a Go program."""
    return [str(_target() / "go/bin" / name)]


def python(script: str) -> list[str]:
    """Return the command of a Python program."""
    # -E ignores PYTHONUNBUFFERED. With unbuffered output, another thread's log message could land in the
    # middle of a printed line.
    return [sys.executable, "-X", "faulthandler", "-E", str(HERE / script)]


def node(script: str) -> list[str]:
    """Return the command of a Node program."""
    return ["node", str(HERE / script)]


def ruby(script: str) -> list[str]:
    """Return the command of a Ruby program."""
    return ["ruby", "-I", str(ROOT / "sdk-ruby/lib"), str(HERE / script)]


def java(jar: str) -> list[str]:
    """Return the command of a Java program, with flags for a fast start."""
    return ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-jar", str(_target() / jar)]


class Program:
    """A process, and its output."""

    def __init__(self, stage: Stage, name: str, command: Sequence[str]) -> None:
        self.name = name
        self.lines: list[str] = []
        self.ended = False
        # After SIGTERM, the JVM exits with 128 + the signal number, even if it shut down cleanly.
        self.clean_status = 128 + signal.SIGTERM if "java" in command else 0
        self._stage = stage
        self._read = 0
        self.process = subprocess.Popen(
            command,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            stdin=subprocess.PIPE,
            text=True,
            env={**os.environ, "FOLKMOOT_ENVIRONMENT": stage.environment},
        )
        self._reader = threading.Thread(target=self._follow)
        self._reader.start()

    def _follow(self) -> None:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            with self._stage.changed:
                self.lines.append(line.rstrip())
                self._stage.show(f"  {self.name:>10} | {line.rstrip()}")
                self._stage.changed.notify_all()
        with self._stage.changed:
            self.ended = True
            self._stage.changed.notify_all()

    def take(self, pattern: str) -> re.Match[str] | None:
        """Return the next matching line, and skip all lines before it."""
        for at in range(self._read, len(self.lines)):
            found = re.search(pattern, self.lines[at])
            if found:
                self._read = at + 1
                return found
        return None

    def skip(self) -> None:
        """Skip all lines that the process has printed so far."""
        self._read = len(self.lines)

    def expect(self, pattern: str) -> re.Match[str]:
        """Wait for the next matching line."""
        return self._stage.first([self], pattern)[1]

    def send(self, line: str) -> None:
        """Write a line to the standard input of the process."""
        print(line, file=self.process.stdin, flush=True)

    def kill(self) -> None:
        """Kill the process, like ``kill -9``."""
        self._stage.say(f"kill -9 {self.name}")
        self._end()

    def _end(self) -> None:
        self.process.kill()
        self.process.wait()
        self._reader.join()

    def terminate(self) -> None:
        """Send SIGTERM, and wait until the process has exited cleanly."""
        self._stage.say(f"SIGTERM to {self.name}")
        self.process.send_signal(signal.SIGTERM)
        try:
            code = self.process.wait(PATIENCE)
        except subprocess.TimeoutExpired:
            # With `faulthandler`, a Python program prints the stacks of its threads.
            self.process.send_signal(signal.SIGABRT)
            self.process.wait(PATIENCE)
            self._reader.join()
            raise AssertionError(f"{self.name} did not exit: {self.lines}") from None
        self._reader.join()
        assert code == self.clean_status, f"{self.name} exited with status {code}: {self.lines}"

    def pause(self) -> None:
        """Pause the process."""
        self._stage.say(f"SIGSTOP to {self.name}")
        self.process.send_signal(signal.SIGSTOP)

    def go_on(self) -> None:
        """Continue the paused process."""
        self._stage.say(f"SIGCONT to {self.name}")
        self.process.send_signal(signal.SIGCONT)


class Stage:
    """One run of an example: the store, the started programs, and the output."""

    def __init__(
        self,
        store: str = "folkmoot",
        endpoints: str | None = None,
        loud: bool = True,
        members: int = 1,
        environment: str = "",
    ) -> None:
        """Start a store of this kind, or use the one at ``endpoints``. Programs get ``environment``."""
        self.environment = environment
        self.changed = threading.Condition()
        self.loud = loud
        self._programs: list[Program] = []
        self._store = None if endpoints else Store(store, members=members)
        self.endpoints = endpoints or (self._store.endpoint if self._store else "")
        self.folder = Path(tempfile.mkdtemp(prefix="folkmoot-example-"))
        self.client = Client(self.endpoints, request_timeout=20, environment=environment)
        self._clear()

    def _clear(self) -> None:
        """Delete the keys of the examples."""
        for prefix in ("services/default/greeter/", "config/example-shop/", "example/"):
            self.client.in_environment(ENVIRONMENT).delete_prefix(prefix)

    def show(self, text: str) -> None:
        """Print a line, unless output is disabled."""
        if self.loud:
            print(text, flush=True)

    def say(self, text: str) -> None:
        """Print a step."""
        self.show(f"* {text}")

    def start(self, name: str, command: Sequence[str]) -> Program:
        """Start a program."""
        program = Program(self, name, command)
        self._programs.append(program)
        return program

    def first(self, programs: Sequence[Program], pattern: str) -> tuple[Program, re.Match[str]]:
        """Wait for the first program that prints a matching line."""
        started = all(program.lines for program in programs)
        until = time.monotonic() + (PATIENCE if started else START_PATIENCE)
        with self.changed:
            while True:
                for program in programs:
                    found = program.take(pattern)
                    if found:
                        return program, found
                said = {program.name: program.lines for program in programs}
                assert not all(program.ended for program in programs), f"exited without {pattern!r}: {said}"
                left = until - time.monotonic()
                assert left > 0, f"timed out while waiting for {pattern!r}: {said}"
                self.changed.wait(left)

    def history(self, prefix: str, first_revision: int = 1) -> list[WatchBatch]:
        """Return all changes of the keys with this prefix, from a revision until now."""
        marker = f"{prefix}end-of-history"
        end = self.client.put(marker, "").header.revision
        self.client.delete(marker)
        with self.client.watch(Keys.prefix(prefix), from_revision=first_revision) as watch:
            return list(takewhile(lambda batch: batch.revision < end, watch))

    @property
    def store(self) -> Store:
        """The store, for injecting faults."""
        assert self._store is not None, "a store from --endpoints must not get faults"
        return self._store

    @contextmanager
    def store_away(self) -> Iterator[None]:
        """Kill the store, and start it again at the end of the ``with`` block."""
        self.say("kill -9 the store")
        self.store.kill()
        try:
            yield
        finally:
            self.store.start()
            self.say("the store runs again")

    @property
    def owns_store(self) -> bool:
        """Whether the store may be killed."""
        return self._store is not None

    def __enter__(self) -> Stage:
        return self

    def __exit__(self, *_: object) -> None:
        for program in self._programs:
            program._end()
        try:
            if not self.owns_store:
                self._clear()
        finally:
            self.client.close()
            if self._store is not None:
                self._store.close()
            shutil.rmtree(self.folder, ignore_errors=True)
