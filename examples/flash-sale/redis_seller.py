"""The same seller on Redis, in three ways: ``redis_seller.py SOCKET lock|script|script+wait``."""

import sys
from contextlib import suppress

from redis import Redis
from redis.exceptions import LockNotOwnedError

TAKE_ONE = "if tonumber(redis.call('GET', KEYS[1])) > 0 then redis.call('DECR', KEYS[1]) return 1 end"


def sell_with_lock(redis: Redis, buyer: str) -> None:
    """Sell a ticket under the lock of redis-py: ``SET NX PX`` with a random token."""
    # The release reports an expired lock, but the ticket is sold by then.
    with suppress(LockNotOwnedError), redis.lock("lock", timeout=5):
        if int(redis.get("stock") or 0) <= 0:
            print(f"{buyer}: sold out", flush=True)
            return
        input(f"{buyer}: please pay\n")
        redis.decr("stock")
        print(f"{buyer}: confirmed", flush=True)


def sell_with_script(redis: Redis, buyer: str, wait: bool) -> None:
    """Sell a ticket without a lock: Redis runs the script atomically."""
    input(f"{buyer}: please pay\n")
    if not redis.eval(TAKE_ONE, 1, "stock"):
        print(f"{buyer}: sold out", flush=True)
    elif wait and not redis.wait(1, 200):
        print(f"{buyer}: not confirmed, no replica has the write", flush=True)
    else:
        print(f"{buyer}: confirmed", flush=True)


path, method = sys.argv[1:]
# WAIT covers only the writes of its own connection.
with Redis(unix_socket_path=path, single_connection_client=True, socket_timeout=None) as redis:
    for buyer in map(str.strip, sys.stdin):
        if method == "lock":
            sell_with_lock(redis, buyer)
        else:
            sell_with_script(redis, buyer, wait=method == "script+wait")
