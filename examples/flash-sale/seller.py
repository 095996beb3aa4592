"""A seller of tickets, with Folkmoot's lock: ``seller.py ENDPOINTS``.

An order is two lines of the standard input: the name of the buyer, and then the payment.
"""

import sys

from folkmoot import Ambiguous, DeadlineExceeded, NotHeld, SessionLost, Unavailable
from folkmoot.sync import Client

LOCK = "example/sale/lock"
STOCK = "example/sale/stock"


def sell(client: Client, buyer: str) -> None:
    """Sell a ticket, if one is left."""
    with client.lock(LOCK, ttl=5, timeout=1) as guard:
        stock = client.get(STOCK)
        left = int(stock.value) if stock else 0
        if left <= 0:
            print(f"{buyer}: sold out", flush=True)
            return
        input(f"{buyer}: please pay\n")
        # The store rejects this transaction unless the seller still holds the lock.
        guard.txn().put(STOCK, str(left - 1)).put(f"example/sale/orders/{buyer}", str(left)).commit()
        print(f"{buyer}: confirmed", flush=True)


with Client(sys.argv[1]) as client:
    for buyer in map(str.strip, sys.stdin):
        try:
            sell(client, buyer)
        except (NotHeld, SessionLost, DeadlineExceeded, Unavailable, Ambiguous) as error:
            print(f"{buyer}: not confirmed, {error}", flush=True)
