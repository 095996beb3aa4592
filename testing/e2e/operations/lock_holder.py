"""A service that holds a lock, writes under it, and watches its writes, until the file `stop` exists.

It takes its credentials from the variables, and retries nothing: a failed call, a lost lock or a missing event ends it
with an error. It prints the number of each write that has come back through the watch.
"""

import asyncio
import itertools
from pathlib import Path

import folkmoot

PAUSE_SECONDS = 0.02


async def main():
    async with (
        folkmoot.Client() as client,
        client.lock("shop/lock") as guard,
        client.watch("shop/count") as watch,
    ):
        batches = aiter(watch)
        for number in itertools.count(1):
            value = str(number).encode()
            await guard.txn().put("shop/count", value).commit()
            batch = await anext(batches)
            assert [event.kv.value for event in batch.events] == [value]
            print(number, flush=True)

            if Path("stop").exists():
                return
            await asyncio.sleep(PAUSE_SECONDS)


asyncio.run(main())
