"""Measures what a crowd of idle clients costs a cluster, and shows that a slow cluster starts no stampede.

Each client of the Python SDK has a watch and a session, as a service has. While the cluster is slow, each also reads
once a second. The run fails if many of them then open a new connection or stream.
"""

import argparse
import asyncio
import contextlib
import logging
import os
import random
import re
import sys
import time
from collections.abc import Sequence
from pathlib import Path

import folkmoot

sys.path.append(str(Path(__file__).resolve().parent / "../harness/python"))
from harness import Member, Site, exit_on_signals, start_all

SETTLE_SECONDS = 5
PHASE_SECONDS = 60
READ_PAUSE_SECONDS = 1
# Each member runs for a moment, and is then paused for a random time in this range.
RUN_SECONDS = 0.1
PAUSE_SECONDS = (0.3, 0.8)
# The share of the clients that may move a stream, or connect again, in the whole phase.
MOVED_MAX = 0.05

STREAMS = re.compile(r'^grpc_server_started_total{.*grpc_method="Watch".*} (\d+)', re.MULTILINE)


def cpu_seconds(members: Sequence[Member]) -> float:
    """Returns the CPU time of all members so far."""
    stats = [Path(f"/proc/{member.process.pid}/stat").read_text().split() for member in members if member.process]
    return sum(int(stat[13]) + int(stat[14]) for stat in stats) / os.sysconf("SC_CLK_TCK")


def watch_streams(members: Sequence[Member]) -> int:
    """Returns the number of watch streams that were opened so far."""
    return sum(int(count) for member in members for count in STREAMS.findall(member.request("/metrics").decode()))


def connections(members: Sequence[Member]) -> set[str]:
    """Returns the open connections to the client ports, by their two addresses."""
    established = "01"
    ports = {f"{int(member.endpoint.rpartition(':')[2]):04X}" for member in members}
    rows = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:])
    return {row[1] + row[2] for row in rows if row[1].rpartition(":")[2] in ports and row[3] == established}


async def join(stack: contextlib.AsyncExitStack, members: Sequence[Member], number: int) -> folkmoot.Client:
    """Connects a client that watches a key and keeps a session."""
    client = await stack.enter_async_context(folkmoot.Client([member.endpoint for member in members]))
    await stack.enter_async_context(client.watch(f"watched/{number}"))
    await stack.enter_async_context(client.session())
    return client


async def measure_idle(members: Sequence[Member]) -> float:
    """Returns the CPU seconds that the members use in a phase."""
    await asyncio.sleep(SETTLE_SECONDS)
    before = cpu_seconds(members)
    await asyncio.sleep(PHASE_SECONDS)
    return cpu_seconds(members) - before


async def read(client: folkmoot.Client, failures: list[Exception]) -> None:
    """Reads until it is cancelled."""
    while True:
        await asyncio.sleep(random.uniform(0, 2 * READ_PAUSE_SECONDS))
        try:
            await client.get("plain")
        except folkmoot.FolkmootError as error:
            failures.append(error)


def throttle(member: Member, generator: random.Random) -> None:
    """Lets a member run only now and then, and independently of the others, as a CPU limit does."""
    end = time.monotonic() + PHASE_SECONDS
    while time.monotonic() < end:
        member.pause()
        time.sleep(generator.uniform(*PAUSE_SECONDS))
        member.resume()
        time.sleep(RUN_SECONDS)


async def run(members: Sequence[Member], count: int, seed: int) -> bool:
    """Prints the figures, and returns whether there was no stampede."""
    alone = await measure_idle(members)
    async with contextlib.AsyncExitStack() as stack:
        clients = [await join(stack, members, number) for number in range(count)]
        cpu_ms = (await measure_idle(members) - alone) * 1000 / count * 60 / PHASE_SECONDS
        print(f"an idle client: {cpu_ms:.2f} ms of CPU a minute, {len(connections(members)) / count:.1f} connections")

        failures: list[Exception] = []
        readers = [asyncio.create_task(read(client, failures)) for client in clients]
        await asyncio.sleep(2 * SETTLE_SECONDS)
        streams_before = watch_streams(members)
        open_before = connections(members)
        generators = [random.Random(f"{seed} {member.name}") for member in members]
        await asyncio.gather(*(asyncio.to_thread(throttle, *pair) for pair in zip(members, generators, strict=True)))
        for reader in readers:
            reader.cancel()

        moved = watch_streams(members) - streams_before
        open_after = connections(members)
        closed = len(open_before - open_after)
        print(f"a slow cluster: {moved} watches moved, {closed} connections closed, {len(failures)} reads failed")
        print(f"a client then has {len(open_after) / count:.1f} connections, before {len(open_before) / count:.1f}")
    return max(moved, closed) <= MOVED_MAX * count


def main() -> None:
    """Runs both phases on one cluster."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--clients", type=int, default=1000)
    parser.add_argument("--start", type=int, default=1, help="the seed")
    options = parser.parse_args()
    exit_on_signals()
    logging.disable(logging.WARNING)

    with Site() as site:
        is_calm = asyncio.run(run(start_all(site.cluster()), options.clients, options.start))
    sys.exit(None if is_calm else "too many clients have moved")


if __name__ == "__main__":
    main()
