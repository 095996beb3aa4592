"""A process for test_sharing.py: `sharer.py ENDPOINTS NAME [--all]`.

It takes part in one election, one job and one group. With `--all`, it also has a lock, a consumer and a view.
"""

import asyncio
import contextlib
import signal
import sys
import time

import folkmoot

endpoints, name, *flags = sys.argv[1:]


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


async def take_locks(client):
    while True:
        # Each call makes a first attempt, which a missing role fails.
        with contextlib.suppress(folkmoot.FolkmootError):
            async with client.lock("test/0/lock", ttl=5) as guard:
                for _ in range(5):
                    await step(guard, "0/lock")
        await asyncio.sleep(0.1)


async def consume(message):
    print(f"consumed {message.value.decode()}", flush=True)


async def follow(client):
    async with client.view("probes/latest") as view:
        while True:
            print(f"viewed {view.get('probes/latest').value.decode()}", flush=True)
            await view.wait_for(view.snapshot().revision + 1)


async def main():
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, asyncio.current_task().cancel)
    async with folkmoot.Client(endpoints) as client:
        recipes = [
            client.lead("test/0/election", lambda held: keep_working(held, "0/election"), ttl=5),
            client.every("test/0/job", "200ms", run, ttl=5),
            client.shards("test/0/group", 4, lambda held: keep_working(held, f"0/group/partitions/{held.index}"), ttl=5),
        ]
        if "--all" in flags:
            recipes += [take_locks(client), client.consume("probes/queue", consume, ttl=5), follow(client)]
        with contextlib.suppress(asyncio.CancelledError):
            async with asyncio.TaskGroup() as tasks:
                for recipe in recipes:
                    tasks.create_task(recipe)


asyncio.run(main())
