"""The settings of the Python services, and the journal in which they record their work for the checker."""

import json
import os
import time
from contextlib import contextmanager
from dataclasses import dataclass

SCHEDULE = os.environ["SCHEDULE"]
TICK_SECONDS = 0.3


@dataclass
class Settings:
    greeting: str


def response(greeting):
    return {"greeting": greeting, "server": os.getppid()}


def record(kind, tick_ms=None):
    entry = {"time": time.monotonic(), "kind": kind, "server": os.getppid(), "tick_ms": tick_ms}
    with open("journal", "a") as journal:
        journal.write(json.dumps(entry) + "\n")


@contextmanager
def leading():
    record("elected")
    try:
        yield
    finally:
        record("resigned")


@contextmanager
def running(tick):
    record("started", tick.time_ms)
    yield
    tick.check()
    record("finished", tick.time_ms)
