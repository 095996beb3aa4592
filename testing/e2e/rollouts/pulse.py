"""Measures whether the machine keeps up with the scenarios. All processes of a run share the result."""

import multiprocessing
import time

from harness import Member

STALL_SECONDS = 2
"""A longer delay can exceed the default timeouts of connections and health checks."""
_BEAT_SECONDS = 0.5
_CALM_SECONDS = 0.4
_START_INTERVAL_SECONDS = 0.3
_START_DELAY_MAX_SECONDS = 3


class Pulse:
    def __init__(self) -> None:
        self._due_at = multiprocessing.RawValue("d", time.monotonic())
        self._stalled_at = multiprocessing.RawValue("d", 0)
        self._latency = multiprocessing.RawValue("d", 0)
        self._starts = multiprocessing.Lock()

    def beat(self, member: Member) -> None:
        """Times a new process that writes a key, and sleeps until the next beat is due."""
        member.run("put", "pulse", "1")
        now = time.monotonic()
        self._latency.value = now - self._due_at.value
        if self._latency.value > STALL_SECONDS:
            self._stalled_at.value = now
        self._due_at.value = now + _BEAT_SECONDS
        time.sleep(_BEAT_SECONDS)

    def has_stalled_since(self, moment: float) -> bool:
        return time.monotonic() > self._due_at.value + STALL_SECONDS or self._stalled_at.value > moment

    def admit(self) -> None:
        """Spreads the starts of scenarios, and slows them down while the machine is busy."""
        with self._starts:
            deadline = time.monotonic() + _START_DELAY_MAX_SECONDS
            time.sleep(_START_INTERVAL_SECONDS)
            while self._latency.value > _CALM_SECONDS and time.monotonic() < deadline:
                time.sleep(_START_INTERVAL_SECONDS)
