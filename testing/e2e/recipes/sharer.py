"""A process for test_sharing.py: `sharer.py ENDPOINTS NAME`. It takes part in one election, one job and one group."""

import asyncio
import contextlib
import signal
import sys
import time

import folkmoot

endpoints, name = sys.argv[1:]


async def step(held, subject):
    # The time is read first, so a pause before the output cannot make a valid step look late.
    time_ms = time.time_ns() // 1_000_000
    held.check()
    print(f"step {subject} {int(held.token)} {time_ms}", flush=True)
    await held.txn().put(f"test/work/{subject}", f"{int(held.token)} {name}").commit()
    await asyncio.sleep(0.1)


async def keep_working(held, subject):
    while True:
        await step(held, subject)


async def run(tick):
    for _ in range(5):
        await step(tick, "0/job/runner")


async def main():
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, asyncio.current_task().cancel)
    async with folkmoot.Client(endpoints) as client:
        recipes = [
            client.lead("test/0/election", lambda held: keep_working(held, "0/election"), ttl=5),
            client.every("test/0/job", "200ms", run, ttl=5),
            client.shards("test/0/group", 4, lambda held: keep_working(held, f"0/group/partitions/{held.index}"), ttl=5),
        ]
        with contextlib.suppress(asyncio.CancelledError):
            async with asyncio.TaskGroup() as tasks:
                for recipe in recipes:
                    tasks.create_task(recipe)


asyncio.run(main())
