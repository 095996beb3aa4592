"""A teller, in Python: ``teller.py ENDPOINTS``. It moves random amounts between five accounts."""

import asyncio
import random
import sys
from functools import partial

import folkmoot

ACCOUNTS = [f"example/bank/{number}" for number in range(5)]


async def transfer(source: str, target: str, amount: int, tx: folkmoot.Stm) -> bool:
    """Move the amount if the source has it. This runs again after a conflict, so it has no other effect."""
    balance = int(await tx.get(source) or 0)
    if balance < amount:
        return False
    tx.put(source, str(balance - amount))
    tx.put(target, str(int(await tx.get(target) or 0) + amount))
    return True


async def main(endpoints: str) -> None:
    """Make transfers until the process is killed."""
    async with folkmoot.Client(endpoints) as client:
        moved = 0
        while True:
            source, target = random.sample(ACCOUNTS, 2)
            try:
                if await client.stm(partial(transfer, source, target, random.randint(1, 100))):
                    moved += 1
                    if moved % 10 == 0:
                        print(f"{moved} transfers", flush=True)
            except (folkmoot.Ambiguous, folkmoot.Unavailable, folkmoot.DeadlineExceeded) as error:
                # The store has applied both writes or neither.
                print(f"not confirmed: {error}", flush=True)


asyncio.run(main(sys.argv[1]))
