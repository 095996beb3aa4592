"""Fills a store with keys, instances or a configuration, from the seed."""

import itertools
import json
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from cases import Bench
from folkmoot.sync import Client

SERVICE = "shop"
CONFIG = "shop"
PORT = 80
LEASE_SECONDS = 3600
BATCH = 100
"""Below the limits for the operations of a transaction, and for the items of a release."""


@dataclass(frozen=True)
class Instance:
    service: str
    id: str
    host: str
    health: str = "UP"
    environment: str | None = None


def batches(pairs: Iterable[tuple[str, bytes]]) -> Iterator[list[tuple[str, bytes]]]:
    rest = iter(pairs)
    while batch := list(itertools.islice(rest, BATCH)):
        yield batch


def put_all(endpoint: str, pairs: Iterable[tuple[str, bytes]], lease: int = 0) -> None:
    with Client(endpoint) as client:
        for batch in batches(pairs):
            txn = client.txn()
            for key, value in batch:
                txn = txn.put(key, value, lease=lease)
            txn.commit()


def instances_of(bench: Bench, services: Iterable[str]) -> list[Instance]:
    """Returns an instance with an address of its own for each of the names."""
    return [
        Instance(service, f"{bench.random.getrandbits(64):016x}", f"10.0.{index // 250}.{index % 250 + 1}")
        for index, service in enumerate(services)
    ]


def one_service(bench: Bench) -> list[Instance]:
    return instances_of(bench, [SERVICE] * bench.size)


def many_services(bench: Bench) -> list[Instance]:
    """Returns three instances for each service."""
    return instances_of(bench, [f"s{index}" for index in range(bench.size) for _ in range(3)])


def register_all(bench: Bench, instances: Sequence[Instance]) -> None:
    """Writes copies of a record that the SDK has written, with one lease."""
    with Client(bench.member.endpoint) as client, client.registry().register("model", host="a", port=PORT, drain=0):
        (model,) = (json.loads(kv.value) for kv in client.get_prefix("services/default/model/"))
        lease = client.lease_grant(LEASE_SECONDS).id

    def pair(one: Instance) -> tuple[str, bytes]:
        own = {"id": one.id, "service": one.service, "addr": one.host, "health": one.health}
        record = model | {"Addr": f"{one.host}:{PORT}", "Metadata": model["Metadata"] | own}
        prefix = f".folkmoot/environments/{one.environment}/" if one.environment else ""
        return f"{prefix}services/default/{one.service}/{one.id}", json.dumps(record).encode()

    put_all(bench.member.endpoint, map(pair, instances), lease)


def items_of(bench: Bench) -> list[tuple[str, bytes]]:
    return [(f"item{index}", f"v{bench.random.randbytes(20).hex()}".encode()) for index in range(bench.size)]


def publish_all(bench: Bench) -> None:
    with Client(bench.member.endpoint) as client:
        for batch in batches(items_of(bench)):
            client.config(CONFIG).publish(dict(batch))
