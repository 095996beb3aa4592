"""A replica for test_faults.py: `replica.py ENDPOINTS job|shards NAME`. Its work writes `TOKEN NAME` under the fence."""

import asyncio
import contextlib
import signal
import sys

import folkmoot

endpoints, recipe, name = sys.argv[1:]


async def write(held, key):
    await held.txn().put(f"test/work/{key}", f"{int(held.token)} {name}").commit()


async def run(tick):
    print("running", flush=True)
    await asyncio.sleep(0.03)
    await write(tick, tick.time_ms)


async def own(partition):
    while True:
        await write(partition, partition.index)
        await asyncio.sleep(2)


async def main():
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, asyncio.current_task().cancel)
    async with folkmoot.Client(endpoints, request_timeout=60) as client:
        with contextlib.suppress(asyncio.CancelledError):
            if recipe == "job":
                await client.every("test/job", "100ms", run, missed="all", repeat=True, ttl=5)
            else:
                await client.shards("test/shards", 256, own, ttl=5)


asyncio.run(main())
