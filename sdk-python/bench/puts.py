"""Compare the put throughput of this package and aetcd, taking turns against the same server.

``python bench/puts.py ENDPOINT [SECONDS]``. Each client runs with 1, 64, 128 and 256 puts in flight. The
median of three rounds counts.
"""

from __future__ import annotations

import asyncio
import importlib
import sys
import time
from collections.abc import Awaitable, Callable
from typing import Any

import folkmoot

VALUE = b"v" * 32
Put = Callable[[bytes, bytes], Awaitable[object]]


async def rate(put: Put, tasks: int, seconds: float) -> tuple[float, float]:
    """Return the puts per second, and the CPU time of this process per put, in microseconds."""
    until = time.perf_counter() + seconds

    async def work(number: int) -> int:
        done = 0
        while time.perf_counter() < until:
            await put(b"bench/%d" % number, VALUE)
            done += 1
        return done

    begun, used = time.perf_counter(), time.process_time()
    done = sum(await asyncio.gather(*[work(number) for number in range(tasks)]))
    return done / (time.perf_counter() - begun), (time.process_time() - used) / done * 1e6


async def main(endpoint: str, seconds: float) -> None:
    host, port = endpoint.rsplit(":", 1)
    aetcd: Any = importlib.import_module("aetcd")
    async with folkmoot.Client(endpoint) as ours, aetcd.Client(host=host, port=int(port)) as theirs:
        puts: dict[str, Put] = {"folkmoot": ours.put, "aetcd": theirs.put}
        for put in puts.values():
            await rate(put, 8, 0.5)
        for tasks in (1, 64, 128, 256):
            rounds: dict[str, list[tuple[float, float]]] = {name: [] for name in puts}
            for _ in range(3):
                for name, put in puts.items():
                    rounds[name].append(await rate(put, tasks, seconds))
            (our_rate, our_cpu), (their_rate, their_cpu) = (sorted(rounds[name])[1] for name in puts)
            print(
                f"{tasks:>3} at a time: folkmoot {our_rate:>7.0f}/s ({our_cpu:.0f} us of CPU), "
                f"aetcd {their_rate:>7.0f}/s ({their_cpu:.0f} us), "
                f"ratio {our_rate / their_rate:.2f}"
            )


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], float(sys.argv[2]) if len(sys.argv) > 2 else 2.0))
