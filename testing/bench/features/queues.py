"""Queues, beside BullMQ on Redis."""

import asyncio
import time
from collections.abc import Awaitable, Callable

import folkmoot
from cases import Bench, Times, case
from harness import HOST

QUEUE = "mail"
PEER = "BullMQ"
SIZE = 1_000
VALUE_BYTES = 50
PRODUCERS = 32


def values_of(bench: Bench) -> list[str]:
    return [bench.random.randbytes(VALUE_BYTES).hex() for _ in range(bench.size)]


async def send_all(send: Callable[[str], Awaitable[object]], values: list[str]) -> float:
    """Returns the seconds in which the producers send all values."""

    async def send_share(share: list[str]) -> None:
        for value in share:
            await send(value)

    began = time.perf_counter()
    await asyncio.gather(*(send_share(values[task::PRODUCERS]) for task in range(PRODUCERS)))
    return time.perf_counter() - began


class Tally:
    """Measures the time from its creation until each value has been handled."""

    def __init__(self, values: list[str]) -> None:
        self._missing = set(values)
        self._done = asyncio.Event()
        self._began = time.perf_counter()

    def handle(self, value: str) -> None:
        self._missing.discard(value)
        if not self._missing:
            self._done.set()

    async def seconds(self) -> float:
        await asyncio.wait_for(self._done.wait(), timeout=600)
        return time.perf_counter() - self._began


async def with_folkmoot(endpoint: str, values: list[str], consumers: int) -> tuple[float, float]:
    """Returns the seconds to fill the queue, and those to empty it."""
    async with folkmoot.Client(endpoint) as client:
        filling = await send_all(lambda value: client.enqueue(QUEUE, value), values)
        if not consumers:
            return filling, 0

        tally = Tally(values)

        async def work(message: folkmoot.Message) -> None:
            tally.handle(message.value.decode())

        tasks = [asyncio.create_task(client.consume(QUEUE, work)) for _ in range(consumers)]
        emptying = await tally.seconds()
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
    return filling, emptying


async def with_bullmq(port: int, values: list[str], consumers: int) -> tuple[float, float]:
    """As `with_folkmoot`."""
    import bullmq  # type: ignore[import-not-found]

    connection = {"host": HOST, "port": port}
    queue = bullmq.Queue(QUEUE, {"connection": connection})
    filling = await send_all(lambda value: queue.add("task", value, {"removeOnComplete": True}), values)
    await queue.close()
    if not consumers:
        return filling, 0

    tally = Tally(values)

    async def work(job: bullmq.Job, _token: str) -> None:
        tally.handle(job.data)

    worker = bullmq.Worker(QUEUE, work, {"connection": connection, "concurrency": consumers})
    emptying = await tally.seconds()
    await worker.close()
    return filling, emptying


def in_python(bench: Bench, consumers: int) -> tuple[Times, Times]:
    """Returns the times to fill the queue, and those to empty it."""
    values = values_of(bench)
    ours = asyncio.run(with_folkmoot(bench.member.endpoint, values, consumers))
    theirs = asyncio.run(with_bullmq(bench.redis_port, values, consumers))
    return Times(ours[0], theirs[0]), Times(ours[1], theirs[1])


def in_node(bench: Bench, consumers: int) -> Times:
    values = bench.site.folder / "values"
    values.write_text("\n".join(values_of(bench)))
    ours = bench.node("programs/queues.mjs", "folkmoot", bench.member.endpoint, values, consumers)
    theirs = bench.node("programs/queues.mjs", "bullmq", f"{HOST}:{bench.redis_port}", values, consumers)
    return Times(ours, theirs)


@case(f"`enqueue` by {PRODUCERS} tasks", interface="Python", peer=PEER, size=SIZE, unit="messages")
def python_enqueue(bench: Bench) -> Times:
    return in_python(bench, consumers=0)[0]


@case("A queue with one consumer", interface="Python", peer=PEER, size=SIZE, unit="messages")
def python_one_consumer(bench: Bench) -> Times:
    return in_python(bench, consumers=1)[1]


@case("A queue with 8 consumers", interface="Python", peer=PEER, size=SIZE, unit="messages")
def python_8_consumers(bench: Bench) -> Times:
    return in_python(bench, consumers=8)[1]


@case("A queue with 32 consumers", interface="Python", peer=PEER, size=SIZE, unit="messages")
def python_32_consumers(bench: Bench) -> Times:
    return in_python(bench, consumers=32)[1]


@case("A queue with 8 consumers", interface="Node", peer=PEER, size=SIZE, unit="messages")
def node_8_consumers(bench: Bench) -> Times:
    return in_node(bench, consumers=8)


@case("A queue with 32 consumers", interface="Node", peer=PEER, size=SIZE, unit="messages")
def node_32_consumers(bench: Bench) -> Times:
    return in_node(bench, consumers=32)
