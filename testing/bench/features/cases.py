"""What a module of benchmarks needs: the decorator `case`, and the servers and programs of one measurement.

    @case("Read a prefix", interface="Python", peer="aetcd", size=1_000, unit="keys")
    def read_prefix(bench: Bench) -> Times:
        fill(bench.member.endpoint, bench.size, bench.random)
        return Times(ours=timed(read_with_folkmoot), peer=timed(read_with_aetcd))

Import a peer's package inside its case, so that the other cases run without it.
"""

from __future__ import annotations

import functools
import os
import random
import socket
import statistics
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

from harness import HOST, Member, Site, until

FOLDER = Path(__file__).resolve().parent
SAMPLES = 9

_Result = TypeVar("_Result")


@dataclass(frozen=True)
class Times:
    """The seconds that the same work has taken with Folkmoot, and with the peer if the case has one."""

    ours: float
    peer: float | None = None


class Bench:
    """One measurement. Each server starts empty when it is first used, and ends with the measurement."""

    def __init__(self, site: Site, size: int, seed: int) -> None:
        self.site = site
        self.size = size
        self.seed = seed
        self.random = random.Random(seed)
        """The source of all inputs."""

    @functools.cached_property
    def member(self) -> Member:
        """A cluster of one member."""
        return self.site.member().start()

    @functools.cached_property
    def etcd(self) -> Member:
        """A cluster of one member of the etcd that $ETCD names."""
        return self.site.member(os.environ.get("ETCD", "etcd")).start()

    @functools.cached_property
    def redis_port(self) -> int:
        """The port of a Redis server that syncs every write, as a member does."""
        port = self.site.port()
        durable = ["--dir", self.site.folder, "--appendonly", "yes", "--appendfsync", "always", "--save", ""]
        self.serve(port, "redis-server", "--bind", HOST, "--port", port, *durable)
        return port

    def serve(self, port: int, *command: object) -> None:
        """Starts any other server, and waits until it accepts connections on `port`."""

        def is_listening() -> bool:
            with socket.create_connection((HOST, port)):
                return True

        self.site.spawn(*command, log=self.site.folder / f"{port}.log")
        until(is_listening)

    def node(self, script: str, *arguments: object) -> float:
        """Runs a script of this folder, and returns the seconds that it prints on its first line."""
        output = self.site.run(FOLDER / script, *arguments, program="node")
        return float(output.splitlines()[0])


Measure = Callable[[Bench], Times]


@dataclass(frozen=True)
class Case:
    """One feature through one interface."""

    name: str
    feature: str
    interface: str
    peer: str | None
    size: int
    unit: str
    measure: Measure


CASES: list[Case] = []
"""The cases of all imported modules."""


def case(
    feature: str, *, interface: str, size: int, unit: str, peer: str | None = None, name: str | None = None
) -> Callable[[Measure], Measure]:
    """Adds a case, named `module.function` by default.

    It runs with the usual `size`, counted in `unit`, and ten times that.
    """

    def add(measure: Measure) -> Measure:
        own_name = f"{measure.__module__}.{name or measure.__name__}"
        CASES.append(Case(own_name, feature, interface, peer, size, unit, measure))
        return measure

    return add


def timed(work: Callable[[], object]) -> float:
    """Returns the seconds that `work` takes."""
    began = time.perf_counter()
    work()
    return time.perf_counter() - began


def median_time(work: Callable[[], _Result], is_right: Callable[[_Result], bool]) -> float:
    """Returns the median seconds of several runs of `work`, and checks the result of each."""
    seconds = []
    for _ in range(SAMPLES):
        began = time.perf_counter()
        result = work()
        seconds.append(time.perf_counter() - began)
        assert is_right(result), repr(result)[:1000]
    return statistics.median(seconds)


def etcd_tool(name: str) -> Path:
    """Returns etcdctl or etcdutl, from the folder that $ETCD_TOOLS names."""
    return Path(os.environ["ETCD_TOOLS"]) / name
