"""A service without a server, whose work never ends. Its TTL outlasts the tests, so it's only ever replaced early."""

import asyncio
import os
import signal
import sys
from pathlib import Path

import folkmoot
import work

TTL_SECONDS = 600

lifecycle: folkmoot.Lifecycle[None] = folkmoot.Lifecycle("api", host="127.0.0.1", port=int(sys.argv[1]))


def fork_child() -> None:
    if child := os.fork():
        Path("child").write_text(str(child))
    else:
        signal.pause()


@lifecycle.lead("leaders/api", ttl=TTL_SECONDS)
async def lead(_leadership: folkmoot.Leadership) -> None:
    if "FORKS" in os.environ:
        fork_child()
    with work.leading():
        await asyncio.Event().wait()


@lifecycle.every("jobs/api", work.SCHEDULE, ttl=TTL_SECONDS)
async def run(tick: folkmoot.Tick) -> None:
    with work.running(tick):
        await asyncio.Event().wait()


async def main() -> None:
    await lifecycle.start()
    await asyncio.Event().wait()


asyncio.run(main())
