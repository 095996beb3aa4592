"""Counters, beside Redis' INCR."""

import asyncio
import time
from collections.abc import Awaitable, Callable

import folkmoot
from cases import Bench, Times, case
from harness import HOST

KEY = "counter"


async def add_all(add: Callable[[int], Awaitable[int]], amounts: list[int], tasks: int) -> float:
    """Returns the seconds in which the tasks add all amounts."""

    async def add_share(share: list[int]) -> None:
        for amount in share:
            await add(amount)

    # This opens the connections.
    await asyncio.gather(*(add(0) for _ in range(tasks)))
    began = time.perf_counter()
    await asyncio.gather(*(add_share(amounts[task::tasks]) for task in range(tasks)))
    seconds = time.perf_counter() - began

    assert await add(0) == sum(amounts)
    return seconds


async def compare(bench: Bench, tasks: int) -> Times:
    import redis.asyncio

    amounts = [bench.random.randint(1, 100) for _ in range(bench.size)]
    async with folkmoot.Client(bench.member.endpoint) as client:
        ours = await add_all(lambda amount: client.increment(KEY, amount), amounts, tasks)
    async with redis.asyncio.Redis(host=HOST, port=bench.redis_port) as peer:
        theirs = await add_all(lambda amount: peer.incrby(KEY, amount), amounts, tasks)
    return Times(ours, theirs)


@case("`increment` by one task", interface="Python", peer="Redis' `INCR`", size=500, unit="increments")
def one_task(bench: Bench) -> Times:
    return asyncio.run(compare(bench, tasks=1))


@case("`increment` by 32 tasks", interface="Python", peer="Redis' `INCR`", size=2_000, unit="increments")
def many_tasks(bench: Bench) -> Times:
    return asyncio.run(compare(bench, tasks=32))
