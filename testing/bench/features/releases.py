"""The time from a publication to its reader, beside that from a put to its watcher."""

import asyncio
import statistics
import time
from collections.abc import AsyncIterator, Awaitable, Callable

import folkmoot
from cases import Bench, Times, case

CHANGES = 20
PAUSE_SECONDS = 0.15
"""Changes that follow each other within 50 ms count as a burst, and are delivered together."""


async def latency(write: Callable[[str], Awaitable[object]], changes: AsyncIterator[object]) -> float:
    """Returns the median time from the start of a write until its change has arrived."""

    async def arrival() -> float:
        await anext(changes)
        return time.perf_counter()

    seconds = []
    for number in range(CHANGES):
        arrived = asyncio.create_task(arrival())
        await asyncio.sleep(PAUSE_SECONDS)
        began = time.perf_counter()
        await write(f"v{number}")
        seconds.append(await arrived - began)
    return statistics.median(seconds)


async def compare(bench: Bench) -> Times:
    endpoint = bench.member.endpoint
    async with folkmoot.Client(endpoint) as writer, folkmoot.Client(endpoint) as reader:
        config = writer.config("shop")
        await config.publish({f"item{index}": bench.random.randrange(1000) for index in range(bench.size)})
        await config.set("item0", "first")
        async with reader.config("shop").typed(dict) as typed:
            releases = aiter(typed.watch())
            await anext(releases)
            ours = await latency(lambda value: config.set("item0", value), releases)
            assert typed.current["item0"] == f"v{CHANGES - 1}"

        async with reader.watch("key") as puts:
            theirs = await latency(lambda value: writer.put("key", value), puts)
    return Times(ours, theirs)


@case("A release reaches its reader", interface="Python", peer="a put and a watch", size=5, unit="items")
def small_release(bench: Bench) -> Times:
    return asyncio.run(compare(bench))
