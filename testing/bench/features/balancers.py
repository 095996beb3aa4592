"""Picking an instance, beside uhashring's consistent hashing."""

import json
from collections.abc import Callable

import folkmoot.sync
from cases import Bench, Times, case, timed

SERVICE = "shop"
KEYS = 20_000
PASSES = 3


def fastest_pass(find: Callable[[str], object], keys: list[str]) -> float:
    """Returns the seconds for finding the address of each key."""
    return min(timed(lambda: [find(key) for key in keys]) for _ in range(PASSES))


@case("`ring_hash`, 20,000 picks", interface="Python", peer="uhashring", size=100, unit="instances")
def ring_hash(bench: Bench) -> Times:
    from uhashring import HashRing  # type: ignore[import-not-found, unused-ignore]

    addresses = [f"10.0.{index // 250}.{index % 250 + 1}:80" for index in range(bench.size)]
    keys = [f"user-{bench.random.getrandbits(32)}" for _ in range(KEYS)]
    with folkmoot.sync.Client(bench.member.endpoint) as client:
        for address in addresses:
            instance_id = f"{bench.random.getrandbits(64):x}"
            client.put(f"services/default/{SERVICE}/{instance_id}", json.dumps({"Addr": address}))
        balancer = client.registry().balancer(SERVICE, "ring_hash")
        assert len(balancer.instances) == bench.size
        assert balancer.pick(keys[0]).addr in addresses
        ours = fastest_pass(lambda key: balancer.pick(key).addr, keys)

    return Times(ours, fastest_pass(HashRing(addresses).get_node, keys))
