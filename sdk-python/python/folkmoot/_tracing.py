"""The points at which the client creates spans. They do nothing until ``folkmoot.otel`` installs a tracer."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext


class Spans:
    """Creates no spans. ``_otel_spans`` has the subclass that does."""

    def lock_wait(self, name: str, mode: str) -> AbstractContextManager[object]:
        """Return the scope of a wait for a lock."""
        del name, mode
        return nullcontext()

    def tick(
        self, name: str, time_ms: int, attempt: int, check: Callable[[], None]
    ) -> AbstractContextManager[object]:
        """Return the scope of the work of a tick. ``check`` raises an error if the tick is lost."""
        del name, time_ms, attempt, check
        return nullcontext()


spans = Spans()
