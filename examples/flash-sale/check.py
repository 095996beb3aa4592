"""Runs the example: the same sale on Folkmoot and on Redis, with a paused seller and with a failover."""

from __future__ import annotations

import itertools
import socket
import tempfile
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager

from redis import Redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry

from stage import PATIENCE, Program, Stage, python

MEMBERS = 3
TICKETS = 10
NUMBERS = itertools.count(1)


class Shop(ABC):
    """The two sales. They count the confirmations that buyers receive, whatever the store contains."""

    def __init__(self, stage: Stage) -> None:
        self.stage = stage
        self.confirmed: list[str] = []
        self.sellers: list[Program] = []

    @abstractmethod
    def restock(self) -> None:
        """Offer all tickets again."""

    @abstractmethod
    def failover(self) -> AbstractContextManager[None]:
        """Interrupt replication, and replace the leader at the end of the ``with`` block."""

    def start_sellers(self, script: str, *arguments: str) -> None:
        """Start three sellers."""
        command = [*python(f"flash-sale/{script}"), *arguments]
        self.sellers = [self.stage.start(f"seller {name}", command) for name in "abc"]

    def order(self, seller: Program) -> tuple[str, str]:
        """Order a ticket; return the buyer and the seller's response."""
        buyer = f"buyer-{next(NUMBERS)}"
        seller.send(buyer)
        return buyer, seller.expect(f"^{buyer}: (.*)")[1]

    def pay(self, seller: Program, buyer: str) -> str:
        """Pay for an order; return the seller's response."""
        seller.send("paid")
        response = seller.expect(f"^{buyer}: (.*)")[1]
        if response == "confirmed":
            self.confirmed.append(buyer)
        return response

    def buy(self, seller: Program) -> str:
        """Order and pay; return the seller's last response."""
        buyer, response = self.order(seller)
        return self.pay(seller, buyer) if response == "please pay" else response

    def sell_out(self, sellers: list[Program]) -> None:
        """Buy from these sellers concurrently, until no ticket is left."""
        until = time.monotonic() + 2 * PATIENCE

        def rush(seller: Program) -> None:
            while self.buy(seller) != "sold out":
                assert time.monotonic() < until, f"the sale does not end: {seller.lines}"

        with ThreadPoolExecutor() as pool:
            list(pool.map(rush, sellers))

    def oversold(self) -> int:
        """End a sale; return the number of confirmations without a ticket."""
        count, self.confirmed = len(self.confirmed), []
        self.stage.say(f"{count} confirmations for {TICKETS} tickets")
        return max(0, count - TICKETS)

    def sale_with_pause(self) -> int:
        """Pause a seller before its write, until the others have sold all tickets."""
        self.restock()
        slow, *others = self.sellers
        orders = (self.order(slow) for _ in range(int(PATIENCE)))
        buyer = next(buyer for buyer, response in orders if response == "please pay")
        slow.pause()
        self.sell_out(others)
        slow.go_on()
        self.pay(slow, buyer)
        return self.oversold()

    def sale_with_failover(self) -> int:
        """Order from a leader that cannot replicate, and buy the rest from its successor."""
        self.restock()
        with self.failover(), ThreadPoolExecutor() as pool:
            list(pool.map(self.buy, self.sellers))
        self.sell_out(self.sellers)
        return self.oversold()


class FolkmootShop(Shop):
    """Sells from the store of the stage."""

    def __init__(self, stage: Stage) -> None:
        super().__init__(stage)
        self.start_sellers("seller.py", stage.endpoints)

    def restock(self) -> None:
        """Delete the orders, and set the stock."""
        self.stage.client.delete_prefix("example/sale/orders/")
        self.stage.client.put("example/sale/stock", str(TICKETS))

    @contextmanager
    def failover(self) -> Iterator[None]:
        """Pause the followers, and then kill the leader."""
        control = self.stage.store.control
        leader = control("leader")["member"]
        followers = set(range(MEMBERS)) - {leader}
        self.stage.say("SIGSTOP to the followers")
        for member in followers:
            control("pause", member=member)
        yield
        self.stage.say("kill -9 the leader, SIGCONT to the followers")
        control("stop", member=leader)
        for member in followers:
            control("resume", member=member)

    def oversold(self) -> int:
        """Also check that each ticket has one order, and that each confirmed order is stored."""
        orders = self.stage.client.namespace("example/sale/orders/").get_prefix("buyer").kvs
        assert sorted(int(order.value) for order in orders) == list(range(1, TICKETS + 1)), orders
        assert {order.key.decode() for order in orders} >= set(self.confirmed), "a confirmed order is lost"
        return super().oversold()


class RedisServer:
    """A process of Redis. Clients use its Unix socket, and replicas its port."""

    def __init__(self, stage: Stage, name: str, primary: RedisServer | None = None) -> None:
        folder = tempfile.mkdtemp(dir=stage.folder)
        self.path = f"{folder}/socket"
        with socket.create_server(("127.0.0.1", 0)) as free:
            self.port: int = free.getsockname()[1]
        flags = f"--bind 127.0.0.1 --port {self.port} --logfile log --repl-diskless-sync no"
        if primary:
            flags += f" --replicaof 127.0.0.1 {primary.port}"
        self.program = stage.start(
            name, ["redis-server", "--dir", folder, "--unixsocket", self.path, *flags.split()]
        )
        self.client = Redis(
            unix_socket_path=self.path, socket_timeout=PATIENCE, retry=Retry(ConstantBackoff(0.05), 1200)
        )
        self.client.ping()

    def wait_for_replica(self) -> None:
        """Wait until a replica has all writes."""
        self.client.incr("replicated")
        assert self.client.wait(1, int(PATIENCE * 1000)) == 1


class RedisShop(Shop):
    """Sells from a primary of Redis with one replica."""

    def __init__(self, stage: Stage, method: str) -> None:
        super().__init__(stage)
        self.method = method
        self.primary = RedisServer(stage, "primary")
        self.replica = RedisServer(stage, "replica", self.primary)
        self.start_sellers("redis_seller.py", self.primary.path, method)

    def restock(self) -> None:
        """Set the stock on the primary and the replica."""
        self.primary.client.set("stock", TICKETS)
        self.primary.wait_for_replica()

    @contextmanager
    def failover(self) -> Iterator[None]:
        """Disconnect the replica, and then promote it with the command that Sentinel sends."""
        self.replica.program.pause()
        self.primary.client.client_kill_filter(_type="slave")
        yield
        self.primary.program.kill()
        self.replica.program.go_on()
        self.replica.client.replicaof("NO", "ONE")
        self.primary, self.replica = self.replica, RedisServer(self.stage, "replica", self.replica)
        self.primary.wait_for_replica()
        self.start_sellers("redis_seller.py", self.primary.path, self.method)


def play(stage: Stage) -> None:
    """Run both sales in each shop, and compare the results with the README."""
    stage.say("Folkmoot, lock")
    shop: Shop = FolkmootShop(stage)
    results = {
        "Folkmoot, lock": (shop.sale_with_pause(), shop.sale_with_failover() if stage.owns_store else "-")
    }
    for method in ("lock", "script", "script+wait"):
        stage.say(f"Redis, {method}")
        shop = RedisShop(stage, method)
        results[f"Redis, {method}"] = (shop.sale_with_pause(), shop.sale_with_failover())

    for name, (paused, failover) in {"tickets oversold": ("pause", "failover"), **results}.items():
        stage.say(f"{name:<20}{paused:>6}{failover:>10}")
    assert list(results.values()) == [(0, 0 if stage.owns_store else "-"), (1, 3), (0, 3), (0, 0)], results
