"""Wake-ups of the default event loop, and of a loop without ``add_reader`` like that of Windows."""

from __future__ import annotations

import asyncio
import gc
import sys
from collections.abc import Iterator

import pytest

from folkmoot import Client, _native

from .conftest import PATIENCE
from .testd import Store


class LoopWithoutReaders(asyncio.SelectorEventLoop):
    def add_reader(self, *_: object) -> None:
        raise NotImplementedError


LOOPS = [asyncio.SelectorEventLoop, asyncio.new_event_loop if sys.platform == "win32" else LoopWithoutReaders]


@pytest.fixture(params=LOOPS, ids=["readers", "no readers"])
def loop(request: pytest.FixtureRequest) -> Iterator[asyncio.AbstractEventLoop]:
    loop = request.param()
    # A lost wake-up then fails the test instead of hanging it.
    loop.call_later(PATIENCE, loop.stop)
    yield loop
    loop.close()


def test_each_call_wakes_its_task(loop: asyncio.AbstractEventLoop, folkmoot_server: Store, name: str) -> None:
    async def write(client: Client, writer: int) -> None:
        for turn in range(10):
            await client.put(f"w/{writer}/{turn}", "")

    async def main() -> None:
        async with Client(folkmoot_server.endpoint, namespace=f"{name}/") as client:
            await asyncio.gather(*[write(client, writer) for writer in range(20)])
            assert len((await client.get_prefix("w/")).kvs) == 200

    loop.run_until_complete(main())


def test_calls_return_after_all_tasks_were_cancelled(
    loop: asyncio.AbstractEventLoop, folkmoot_server: Store, name: str
) -> None:
    has_begun = asyncio.Event()

    async def work() -> bool:
        async with Client(folkmoot_server.endpoint, namespace=f"{name}/") as client:
            await client.put("busy", "")
            has_begun.set()
            with pytest.raises(asyncio.CancelledError):
                await asyncio.Future()
            await client.delete("busy")
            return await client.get("busy") is None

    worker = loop.create_task(work())
    loop.run_until_complete(has_begun.wait())
    # `asyncio.run` ends like this.
    for task in asyncio.all_tasks(loop):
        task.cancel()
    assert loop.run_until_complete(worker)


def test_a_closed_loop_drops_its_queue(loop: asyncio.AbstractEventLoop, folkmoot_server: Store) -> None:
    def queues() -> set[int]:
        gc.collect()
        return {id(item) for item in gc.get_objects() if type(item) is _native.CompletionQueue}

    async def main() -> None:
        async with Client(folkmoot_server.endpoint) as client:
            await client.get("key")

    others = queues()
    loop.run_until_complete(main())
    [own] = queues() - others
    loop.close()
    assert own not in queues()
