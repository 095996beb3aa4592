"""The workloads of ../recipes.py in Python."""

import asyncio
import collections
import json
import random
import statistics
import sys
import time
from collections.abc import Awaitable, Callable
from typing import Any

import folkmoot

LIBRARY, WORKLOAD, ENDPOINT = sys.argv[1:4]
SIZE = int(sys.argv[4])
RANDOM = random.Random(int(sys.argv[5]))

NAME = "shop"
PREFIX = f"services/default/{NAME}/"
RECORD = json.dumps({"Addr": "10.1.0.1:80"})
SAMPLES = 9
TICKS = 3
TTL = 15
POLL_SECONDS = 0.05
SETTLE_SECONDS = 0.2
"""Lets the last contenders open their watches."""


async def median(work: Callable[[int], Awaitable[object]]) -> float:
    seconds = []
    for number in range(SAMPLES):
        began = time.perf_counter()
        await work(number)
        seconds.append(time.perf_counter() - began)
    return statistics.median(seconds)


async def total(work: Callable[[int], Awaitable[object]]) -> float:
    began = time.perf_counter()
    for number in range(SIZE):
        await work(number)
    return time.perf_counter() - began


class Folkmoot:
    def __init__(self, client: folkmoot.Client) -> None:
        self.client = client
        self.registry = client.registry()

    async def free_lock(self) -> float:
        async def cycle(_: int) -> None:
            assert await (await self.client.lock(NAME)).unlock()

        await cycle(0)
        return await total(cycle)

    async def hand_over(self, enter: Callable[[folkmoot.Session], Any]) -> float:
        async def contend(session: folkmoot.Session) -> int:
            async with enter(session) as held:
                return int(held.token)

        first, *others = [await self.client.session().open() for _ in range(SIZE + 1)]
        async with enter(first):
            contenders = asyncio.gather(*map(contend, others))
            while (await self.client.get_prefix(f"{NAME}/", limit=1)).count <= SIZE:
                await asyncio.sleep(POLL_SECONDS)
            await asyncio.sleep(SETTLE_SECONDS)
            began = time.perf_counter()
        assert len(set(await contenders)) == SIZE
        return time.perf_counter() - began

    async def lock_queue(self) -> float:
        return await self.hand_over(lambda session: session.mutex(NAME).lock())

    async def election(self) -> float:
        return await self.hand_over(lambda session: session.election(NAME).campaign())

    async def register(self) -> float:
        held = []

        async def add(number: int) -> None:
            held.append(await self.registry.register(NAME, host="10.1.0.1", port=number + 1, id=str(number), drain=0))

        seconds = await total(add)
        assert len(await self.registry.resolve(NAME)) == SIZE
        return seconds

    async def subscribe(self) -> float:
        async def open_one(_: int) -> None:
            async with self.registry.subscribe(NAME) as events:
                assert len((await anext(events)).added) == SIZE

        return await median(open_one)

    async def balancer(self) -> float:
        async def open_one(_: int) -> None:
            assert (await self.registry.balancer(NAME)).pick().addr

        seconds = await median(open_one)
        assert len((await self.registry.balancer(NAME)).instances) == SIZE
        return seconds

    async def change(self) -> float:
        async def add(number: int) -> None:
            await self.client.put(f"{PREFIX}new{number}", RECORD)
            assert len((await anext(events)).added) == 1
            balancer.pick()

        balancer = await self.registry.balancer(NAME)
        async with self.registry.subscribe(NAME) as events:
            assert len((await anext(events)).added) == SIZE
            return await median(add)

    async def publish(self) -> float:
        config = self.client.config(NAME)
        releases = [{f"item{index}": RANDOM.getrandbits(32) for index in range(SIZE)} for _ in range(SAMPLES)]
        seconds = await median(lambda number: config.publish(releases[number]))
        assert len(await config.history()) == SAMPLES
        return seconds

    async def open_config(self) -> float:
        async def open_one(_: int) -> None:
            readers.append(await self.client.config(NAME).typed(dict))
            assert len(readers[-1].current) == SIZE

        readers: list[folkmoot.TypedConfig[Any]] = []
        return await median(open_one)

    async def jobs(self) -> float:
        starts: collections.Counter[int] = collections.Counter()
        delays: asyncio.Queue[float] = asyncio.Queue()

        async def work(tick: folkmoot.Tick) -> None:
            starts[tick.time_ms] += 1
            if starts[tick.time_ms] == SIZE:
                delays.put_nowait(time.time() - tick.time_ms / 1000)

        jobs = asyncio.gather(*(self.client.every(f"jobs/{n}", "1s", work, missed="all") for n in range(SIZE)))
        seconds = statistics.median([await delays.get() for _ in range(TICKS)])
        jobs.cancel()
        await asyncio.wait([jobs])
        return seconds


class Aetcd:
    def __init__(self, client: Any) -> None:
        self.client = client

    async def free_lock(self) -> float:
        async def cycle(_: int) -> None:
            lock = self.client.lock(b"peer")
            assert await lock.acquire()
            assert await lock.release()

        await cycle(0)
        return await total(cycle)

    async def register(self) -> float:
        async def add(number: int) -> None:
            await self.client.put(f"peer/{number}".encode(), RECORD.encode(), lease=await self.client.lease(TTL))

        seconds = await total(add)
        assert len(await self.client.get_prefix(b"peer/")) == SIZE
        return seconds

    async def subscribe(self) -> float:
        async def open_one(_: int) -> None:
            result = await self.client.get_prefix(PREFIX.encode())
            assert len([json.loads(kv.value) for kv in result]) == SIZE
            watches.append(await self.client.watch_prefix(PREFIX.encode(), start_revision=result.header.revision + 1))

        watches: list[object] = []
        return await median(open_one)

    async def change(self) -> float:
        async def add(number: int) -> None:
            await self.client.put(f"{PREFIX}peer{number}".encode(), RECORD.encode())
            assert json.loads((await anext(events)).kv.value)

        events = aiter(await self.client.watch_prefix(PREFIX.encode()))
        return await median(add)


async def main() -> None:
    if LIBRARY == "folkmoot":
        async with folkmoot.Client(ENDPOINT) as client:
            print(await getattr(Folkmoot(client), WORKLOAD)())
    else:
        import aetcd  # type: ignore[import-not-found, unused-ignore]

        host, _, port = ENDPOINT.rpartition(":")
        async with aetcd.Client(host, int(port), options={"grpc.max_receive_message_length": -1}) as peer:
            print(await getattr(Aetcd(peer), WORKLOAD)())


asyncio.run(main())
