"""A service that uses the Python SDK at the rates in its argument, and prints a report each second.

Each operation has a name that was never used before, where applications have such names, and leaves no key behind.
"""

import asyncio
import json
import os
import sys
import threading
import time
from pathlib import Path

import folkmoot
from churn import Churn

SETTINGS = json.loads(sys.argv[1])
FOLDER = Path(SETTINGS["folder"])
SHORT_TTL_SECONDS = 5
LEAKED_BYTES = 512 << 10
DELAY_SECONDS_PER_LEAK = 0.005

churn = Churn()
client = folkmoot.Client()
registry = client.registry("default")
config = client.config("python")
leaked = []


async def write(number):
    key = f"state/{number % SETTINGS['keys']}"
    start = time.monotonic()
    await client.put(key, os.urandom(SETTINGS["value_bytes"]))
    churn.record_latency(start)
    assert await client.get(key)


async def lock(number):
    async with client.session() as session, session.mutex(f"locks/python-{number}").lock():
        pass


async def watch(number):
    key = f"results/python-{number}"
    async with client.watch(key) as events:
        await client.put(key, "done")
        await anext(events)
    await client.delete(key)


async def log_in(_number):
    async with folkmoot.Client() as visitor:
        assert await visitor.get("state/0")


async def send_message(number):
    await client.enqueue("queues/python", str(number))
    async with client.receive("queues/python") as message:
        await message.ack()


async def abandon_lease(number):
    lease = await client.lease_grant(SHORT_TTL_SECONDS)
    await client.put(f"presence/python-{number}", "here", lease=lease.id)


async def elect(number):
    await client.lead(f"leaders/python-{number}", lambda _leadership: asyncio.sleep(0))


async def deploy(number):
    name = f"python-{number}"
    async with config.typed(dict, id=name), registry.register("web", id=name, port=80, version=name, drain=0):
        assert await registry.resolve("web")


async def release(number):
    await config.publish({"version": number}, keep=SETTINGS["releases_kept"])


async def run_tick(tick):
    await tick.txn().put("reports/python", str(tick.time_ms)).commit()
    churn.done["ticks"] += 1


async def leak(number):
    """The bug of the control. It leaks each resource, here and in the members, and gets slower with each call."""
    visitor = folkmoot.Client()
    lease = await visitor.lease_grant(24 * 3600)
    await visitor.put(f"leaked/{number}", "", lease=lease.id)
    threading.Thread(target=threading.Event().wait, daemon=True).start()
    (FOLDER / f"leaked-{number}").write_text("leaked")

    leaked.append((visitor, os.urandom(LEAKED_BYTES)))
    time.sleep(DELAY_SECONDS_PER_LEAK * len(leaked))  # noqa: ASYNC251


OPERATIONS = {
    "writes": write,
    "locks": lock,
    "watches": watch,
    "logins": log_in,
    "messages": send_message,
    "expiries": abandon_lease,
    "elections": elect,
    "deployments": deploy,
    "releases": release,
    "leaks": leak,
}


async def follow_and_report():
    """Keeps a reader, a view and a balancer for the whole run, which receive the changes of the operations."""
    async with (
        config.typed(dict, cache_dir=FOLDER),
        client.view("presence/"),
        registry.register("web", port=80),
    ):
        balancer = await registry.balancer("web")
        while True:
            with balancer.pick():
                print(json.dumps(churn.take_report()), flush=True)
            await asyncio.sleep(1)


async def main():
    await release(-1)
    await asyncio.gather(
        follow_and_report(),
        *(client.every(f"jobs/python-{job}", "1s", run_tick, missed="all") for job in range(SETTINGS["jobs"])),
        *(churn.repeat(kind, rate, OPERATIONS[kind]) for kind, rate in SETTINGS["rates"].items()),
    )


asyncio.run(main())
