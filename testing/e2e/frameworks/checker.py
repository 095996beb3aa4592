"""Checks the journal of the services' work. The store's records would also count a tick that was claimed but never ran."""

from collections import Counter
from dataclasses import dataclass
from itertools import pairwise


@dataclass(frozen=True)
class Entry:
    time: float
    """Seconds on the machine's monotonic clock."""
    kind: str
    """A leader was `elected` or has `resigned`, or a tick has `started` or `finished`."""
    server: int
    """The pid of the worker's supervisor."""
    tick_ms: int | None = None


def finished_ticks(journal):
    return {entry.tick_ms for entry in journal if entry.kind == "finished"}


def missed_ticks(journal, interval_ms):
    """Returns the ticks that never started or were cut short."""
    finished = finished_ticks(journal)
    return [tick for tick in range(min(finished), max(finished), interval_ms) if tick not in finished]


def repeated_ticks(journal):
    starts = Counter(entry.tick_ms for entry in journal if entry.kind == "started")
    return [tick for tick, count in starts.items() if count > 1]


def seconds_without_leader(journal, start, end):
    """Adds up the gaps that began in this period, because leadership may pass through a sibling that is stopping too."""
    changes = [entry for entry in journal if entry.kind in ("elected", "resigned")]
    assert changes[-1].kind == "elected", "no leader at the end"

    seconds = 0
    for earlier, later in pairwise(changes):
        assert earlier.kind != later.kind, f"two leaders at once: {earlier} {later}"
        if earlier.kind == "resigned" and start <= earlier.time < end:
            seconds += later.time - earlier.time
    return seconds
