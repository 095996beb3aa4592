"""Repeats operations at fixed rates, and counts them."""

import asyncio
import itertools
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable

WORKERS = 4
"""Operations of one kind that may run at once."""
OPERATION_SECONDS_MAX = 30


class Churn:
    """The operations of one process since its last report."""

    def __init__(self) -> None:
        self.done: Counter[str] = Counter()
        self.failed: Counter[str] = Counter()
        self.latencies_ms: list[float] = []

    async def repeat(self, kind: str, rate: float, operation: Callable[[int], Awaitable[object]]) -> None:
        """Calls `operation` with ascending numbers, `rate` times a second. Catches up after a delay."""
        start = time.monotonic()
        numbers = itertools.count()

        async def work() -> None:
            for number in numbers:
                await asyncio.sleep(start + number / rate - time.monotonic())
                # Before Python 3.12, `wait_for` can swallow the cancellation that ends the run.
                task = asyncio.ensure_future(operation(number))
                await asyncio.wait([task], timeout=OPERATION_SECONDS_MAX)
                try:
                    if task.cancel():
                        raise TimeoutError
                    task.result()
                    self.done[kind] += 1
                except Exception as error:  # noqa: BLE001
                    self.failed[kind] += 1
                    print(f"operation failed kind={kind} error={error!r}", file=sys.stderr)

        await asyncio.gather(*(work() for _ in range(WORKERS)))

    def record_latency(self, start: float) -> None:
        """Records a request that began at this monotonic time, and has just ended."""
        self.latencies_ms.append(round(1000 * (time.monotonic() - start), 2))

    def add(self, report: dict) -> None:
        """Adds the report of another process."""
        self.done.update(report["done"])
        self.failed.update(report["failed"])
        self.latencies_ms.extend(report["latencies_ms"])

    def take_report(self) -> dict:
        """Returns the operations since the last call."""
        report = {"done": self.done, "failed": self.failed, "latencies_ms": self.latencies_ms}
        self.done = Counter()
        self.failed = Counter()
        self.latencies_ms = []
        return report
