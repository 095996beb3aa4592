"""The stable recipes in each SDK, beside a client for etcd against the same member.

Each language has one program, which does the same workloads. It takes `LIBRARY WORKLOAD ENDPOINT SIZE SEED`, checks
the outcome, and prints the seconds:

- free_lock: takes and releases a lock SIZE times.
- lock_queue, election: SIZE contenders, each with its own lease, wait behind a holder. From its release to their last.
- register: registers SIZE instances, one after another. The peers grant a lease and put a key for each.
- subscribe, balancer, open_config: the median time until a new one has all SIZE instances or items.
- change: the median time from the put of one more instance until a subscription has it, while a balancer is open.
- publish: the median time of a release that changes all SIZE items.
- jobs: SIZE jobs run each second. The median time from a tick until the last job has started.

A peer is missing where its client has no such recipe, or no fair one. The suite `bench.go` has Go's free lock.

$BENCH_CLASSPATH has the Java SDK, jetcd and their dependencies. $BENCH_RECIPES_RUST names the built program in Rust.
"""

import os
import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass

import inputs
from cases import FOLDER, Bench, Times, case
from harness import ROOT

PROGRAMS: dict[str, Callable[[], list[object]]] = {
    "Python": lambda: [sys.executable, FOLDER / "programs/recipes.py"],
    "Node": lambda: ["node", FOLDER / "programs/recipes.mjs"],
    "Go": lambda: ["go", "run", "-C", ROOT / "sdk-go", "./internal/bench"],
    "Java": lambda: ["java", "-cp", os.environ["BENCH_CLASSPATH"], FOLDER / "programs/Recipes.java"],
    "Rust": lambda: [os.environ["BENCH_RECIPES_RUST"]],
}
"""Each case builds its command when it runs, so that it needs only its own variables."""
ALONE: dict[str, str | None] = dict.fromkeys(PROGRAMS)
ETCD_CLIENTS = ALONE | {"Python": "aetcd", "Node": "etcd3", "Go": "clientv3", "Java": "jetcd"}


@dataclass(frozen=True)
class Workload:
    name: str
    feature: str
    size: int
    unit: str
    peers: Mapping[str, str | None]
    """The languages that have it, each with its peer."""
    prepare: Callable[[Bench], None] = lambda _: None


def without_go(peers: Mapping[str, str | None]) -> dict[str, str | None]:
    return {language: peer for language, peer in peers.items() if language != "Go"}


def register(bench: Bench) -> None:
    inputs.register_all(bench, inputs.one_service(bench))


WORKLOADS = [
    Workload("free_lock", "Take and release a free lock", 50, "times", without_go(ETCD_CLIENTS)),
    Workload("lock_queue", "Hand a lock through its queue", 30, "waiters", ALONE | {"Go": "clientv3", "Java": "jetcd"}),
    Workload("election", "Hand leadership to each candidate", 10, "candidates", {**ETCD_CLIENTS, "Python": None}),
    Workload("register", "Register instances", 50, "instances", ETCD_CLIENTS),
    Workload("subscribe", "Open a subscription", 500, "instances", ETCD_CLIENTS, register),
    Workload("balancer", "Open a balancer", 500, "instances", ALONE, register),
    Workload("change", "A new instance reaches a subscription", 500, "instances", ETCD_CLIENTS, register),
    Workload("publish", "Publish a release", 10, "items", without_go(ALONE)),
    Workload("open_config", "Open a configuration", 100, "items", ALONE, inputs.publish_all),
    Workload("jobs", "Start all jobs of a tick", 20, "jobs", ALONE),
]


def add_case(workload: Workload, language: str, peer: str | None) -> None:
    name = f"{workload.name}_{language.lower()}"

    @case(workload.feature, interface=language, peer=peer, size=workload.size, unit=workload.unit, name=name)
    def measure(bench: Bench) -> Times:
        program, *arguments = PROGRAMS[language]()

        def seconds(library: str) -> float:
            words = [library, workload.name, bench.member.endpoint, bench.size, bench.seed]
            return float(bench.site.run(*arguments, *words, program=program).splitlines()[0])

        workload.prepare(bench)
        return Times(seconds("folkmoot"), seconds(peer) if peer else None)


for each in WORKLOADS:
    for language_and_peer in each.peers.items():
        add_case(each, *language_and_peer)
