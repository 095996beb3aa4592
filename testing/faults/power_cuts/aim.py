"""Lets a disk complete one request after the other, until a process is at a chosen step of a phase."""

from __future__ import annotations

import contextlib
import os
import platform
import random
import re
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass

from disk import Disk

from harness import HANG_SECONDS, Failure

_SYSTEM_CALLS = {
    "x86_64": {"1": "write", "18": "pwrite", "74": "fsync", "75": "fdatasync", "277": "sync_file_range"},
    "aarch64": {"64": "write", "68": "pwrite", "82": "fsync", "83": "fdatasync", "84": "sync_file_range"},
}
_SYSCALL_LINE_BYTES_MAX = 512
_POLL_SECONDS = 0.05
# A cut after a phase lets up to this many further requests pass, such as the log's reset after a snapshot.
_LATE_REQUESTS_MAX = 4
# A phase takes hundreds of requests, and on a busy machine each waits for a processor several times.
_PHASE_SECONDS_MAX = 5 * HANG_SECONDS


@dataclass(frozen=True)
class Target:
    """A phase of one process."""

    process: subprocess.Popen[str]
    disk: Disk
    files: str
    """A regular expression for the paths that the phase writes."""
    has_begun: Callable[[], bool]
    has_ended: Callable[[], bool]

    def blocked_call(self) -> str | None:
        """Returns a write or a sync of `files` in which a thread waits for the disk, such as `fsync member/db`."""
        names = _SYSTEM_CALLS[platform.machine()]
        folder = f"{self.disk.folder}/"
        process = f"/proc/{self.process.pid}"
        for thread in _threads(process):
            # A thread may end, or close its file, at any time.
            with contextlib.suppress(OSError):
                number, *arguments = _read(f"{process}/task/{thread}/syscall").split()
                if number not in names:
                    continue
                path = os.readlink(f"{process}/fd/{int(arguments[0], 16)}")
                if path.startswith(folder) and re.search(self.files, path.removeprefix(folder)):
                    return f"{names[number]} {path.removeprefix(folder)}"
        return None


class Aim:
    """Spreads the cuts of a scenario evenly over the steps of its phase.

    A step is a write or a flush that the disk receives while the process waits for a file of the phase. The first cut
    comes just after the phase, and counts its steps. Each later cut draws one of them.
    """

    def __init__(self, chance: random.Random) -> None:
        self._chance = chance
        self._steps: int | None = None

    def advance(self, target: Target) -> None:
        """Returns at the drawn step, or after the end of the phase. The disk must hold requests, and still does."""
        drawn_step = self._chance.randrange(self._steps) if self._steps else None
        late_requests = self._chance.randint(0, _LATE_REQUESTS_MAX)
        deadline = time.monotonic() + _PHASE_SECONDS_MAX

        step = 0
        while True:
            # This order tells a process that has failed from one that has ended its phase by exiting.
            has_exited = target.process.poll() is not None
            if target.has_ended():
                break
            if has_exited:
                raise Failure(f"process exited before the cut status={target.process.returncode}")
            if time.monotonic() > deadline:
                raise Failure(f"phase does not end begun={target.has_begun()} steps={step}")
            if not target.disk.becomes_held(_POLL_SECONDS):
                continue
            if target.has_begun() and target.blocked_call():
                if step == drawn_step:
                    return
                step += 1
            target.disk.hold_next()
        self._steps = step

        for _ in range(late_requests):
            if target.disk.becomes_held(_POLL_SECONDS):
                target.disk.hold_next()


def _read(path: str) -> str:
    # Each step reads a file for each thread, and a text file of Python would cost several times as much.
    descriptor = os.open(path, os.O_RDONLY)
    try:
        return os.read(descriptor, _SYSCALL_LINE_BYTES_MAX).decode()
    finally:
        os.close(descriptor)


def _threads(process: str) -> list[str]:
    try:
        return os.listdir(f"{process}/task")
    except OSError:
        return []
