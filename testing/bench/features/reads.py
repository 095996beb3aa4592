"""Large reads and the replay of a watch, beside each language's usual client for etcd, against the same member."""

import asyncio
import os
import sys
import time
from collections.abc import Awaitable, Callable

import folkmoot
import folkmoot.sync
from cases import FOLDER, Bench, Times, case, timed
from harness import HOST

PREFIX = "keys/"
VALUE_BYTES = 100
WRITERS = 64
TRIES = 3
"""The best of these counts, so that neither side pays for its connection or its compiler."""


def fill(bench: Bench) -> str:
    """Writes each key at a revision of its own, and returns the endpoint."""
    pairs = [(f"{PREFIX}{index:08}", bench.random.randbytes(VALUE_BYTES)) for index in range(bench.size)]

    async def write_all() -> None:
        async with folkmoot.Client(bench.member.endpoint) as client:

            async def write(share: list[tuple[str, bytes]]) -> None:
                for key, value in share:
                    await client.put(key, value)

            await asyncio.gather(*(write(pairs[writer::WRITERS]) for writer in range(WRITERS)))

    asyncio.run(write_all())
    return bench.member.endpoint


async def best(bench: Bench, count_bytes: Callable[[], Awaitable[int]]) -> float:
    """Returns the shortest time in which `count_bytes` has looked at all values."""
    seconds = []
    for _ in range(TRIES):
        began = time.perf_counter()
        assert await count_bytes() == bench.size * VALUE_BYTES
        seconds.append(time.perf_counter() - began)
    return min(seconds)


def in_node(bench: Bench, work: str) -> Times:
    endpoint = fill(bench)
    ours = bench.node("programs/reads.mjs", "folkmoot", work, endpoint, PREFIX, bench.size, TRIES)
    theirs = bench.node("programs/reads.mjs", "etcd3", work, endpoint, PREFIX, bench.size, TRIES)
    return Times(ours, theirs)


@case("Read a prefix", interface="Node", peer="etcd3", size=10_000, unit="keys")
def prefix_in_node(bench: Bench) -> Times:
    return in_node(bench, "read")


@case("Replay a watch", interface="Node", peer="etcd3", size=10_000, unit="events")
def replay_in_node(bench: Bench) -> Times:
    return in_node(bench, "replay")


@case("Read a prefix", interface="Python, asyncio", peer="aetcd", size=10_000, unit="keys")
def prefix_with_asyncio(bench: Bench) -> Times:
    import aetcd  # type: ignore[import-not-found, unused-ignore]

    endpoint = fill(bench)
    port = int(endpoint.rpartition(":")[2])
    unlimited = {"grpc.max_receive_message_length": -1}

    async def compare() -> Times:
        async with folkmoot.Client(endpoint) as client, aetcd.Client(HOST, port, options=unlimited) as peer:

            async def ours() -> int:
                return sum(len(kv.value) for kv in await client.get_prefix(PREFIX))

            async def theirs() -> int:
                return sum(len(kv.value) for kv in await peer.get_prefix(PREFIX.encode()))

            return Times(await best(bench, ours), await best(bench, theirs))

    return asyncio.run(compare())


@case("Replay a watch", interface="Python", peer="etcd3", size=10_000, unit="events")
def replay_in_python(bench: Bench) -> Times:
    endpoint = fill(bench)

    def replay() -> None:
        left = bench.size
        with client.watch(folkmoot.Keys.prefix(PREFIX), from_revision=1) as watch:
            while left > 0:
                left -= len(next(watch).events)
        assert left == 0

    with folkmoot.sync.Client(endpoint) as client:
        ours = min(timed(replay) for _ in range(TRIES))

    # etcd3 needs an older protobuf than aetcd, so it has a process and a folder of packages to itself.
    packages = {"PYTHONPATH": os.environ["ETCD3_PACKAGES"]}
    script = FOLDER / "programs/etcd3_replay.py"
    output = bench.site.run(script, endpoint, PREFIX, bench.size, TRIES, program=sys.executable, env=packages)
    return Times(ours, float(output.splitlines()[0]))
