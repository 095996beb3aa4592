"""Silences one member of three again and again, and checks that each write of the SDKs succeeds and applies once.

Unlike in silent_member.py, the clients outlive each fault, and the member returns with the requests that it has held.
"""

import argparse
import contextlib
import itertools
import random
import re
import sys
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parent / "../harness/python"))
from actors import Actor
from harness import HANG_SECONDS, Member, Site, b64, exit_on_signals, until
from single_faults import FAULTS, Cluster

# The shortest faults end while clients are about to leave the member, and the longest outlast the request timeout.
FAULT_SECONDS = (0.5, 6)
WRITE_PAUSE_SECONDS = 0.1
# The victim is in use again once it answers this share of the puts within the window.
SHARE_IN_USE = 0.3
SHARE_WINDOW_SECONDS = 1
ROLES = ["follower", "leader"]
HANDLED_PUTS = re.compile(rb'^grpc_server_handled_total\{grpc_code="OK",grpc_method="Put".* (\d+)$', re.MULTILINE)


@dataclass(frozen=True)
class Case:
    """One fault, and the role of its victim."""

    role: str
    fault: str
    seconds: float


class Writer:
    """Writes one key through an actor until it is stopped."""

    def __init__(self, actor: Actor, operation: str) -> None:
        """Starts writing."""
        self.actor = actor
        self.operation = operation
        self.key = f"written/{actor.name}/{operation}"
        self.acknowledged = 0
        self.errors: list[object] = []
        self.slowest_seconds = 0.0
        self._is_stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """Waits for the last write."""
        self._is_stopped.set()
        self._thread.join()

    def _run(self) -> None:
        while not self._is_stopped.wait(WRITE_PAUSE_SECONDS):
            start = time.monotonic()
            response = self.actor.start(self.operation, None, **self._arguments()).result(HANG_SECONDS)
            self.slowest_seconds = max(self.slowest_seconds, time.monotonic() - start)
            # The comparison fails for a repeat that doesn't get the original response.
            if "result" in response and response["result"].get("succeeded", True):
                self.acknowledged += 1
            else:
                self.errors.append(response)

    def _arguments(self) -> dict[str, Any]:
        put = {"key": self.key, "value": ""}
        if self.operation == "kv.put":
            return put
        is_current = {"key": self.key, "target": "version", "is": "=", "to": self.acknowledged}
        return {"if": [is_current], "then": [{"put": put}], "else": [{"get": {"key": self.key}}]}


def handled_puts(member: Member) -> int:
    """Returns how many puts a member has answered since its start."""
    return sum(map(int, HANDLED_PUTS.findall(member.request("/metrics"))))


def is_victim_in_use(cluster: Cluster) -> bool:
    """Returns whether all clients send their share of the puts to the victim."""
    before = [handled_puts(member) for member in cluster.members]
    time.sleep(SHARE_WINDOW_SECONDS)
    puts = {member: handled_puts(member) - count for member, count in zip(cluster.members, before, strict=True)}
    return puts[cluster.victim] > SHARE_IN_USE * sum(puts.values())


def read(cluster: Cluster, prefix: str) -> list[dict[str, str]]:
    """Returns the keys in a folder."""
    found = until(partial(cluster.others[0].call, "kv/range", key=b64(f"{prefix}/"), range_end=b64(f"{prefix}0")))
    kvs: list[dict[str, str]] = found.get("kvs", [])
    return kvs


def leaderships(cluster: Cluster) -> set[str]:
    """Returns the create revisions of the leaders' keys, which change when their work restarts."""
    return {kv["create_revision"] for kv in read(cluster, "leading")}


@contextlib.contextmanager
def writing(site: Site, cluster: Cluster, adapters: list[str]) -> Iterator[list[Writer]]:
    """Runs an election leader, puts and transactions in each language."""
    endpoints = [member.endpoint for member in cluster.members]
    writers = []
    for adapter in adapters:
        actor = Actor(site, *adapter.split("=", 1))
        actor.call("hello", endpoints=endpoints, tls=None, folder=str(site.folder))
        actor.start("client.keep_leading", name=f"leading/{actor.name}", key=f"work/{actor.name}")
        writers += [Writer(actor, "kv.put"), Writer(actor, "kv.txn")]
    until(lambda: len(read(cluster, "work")) == len(adapters))
    try:
        yield writers
    finally:
        for writer in writers:
            writer.stop()


class Campaign:
    """Runs cases on several clusters at once, and adds up their figures."""

    def __init__(self, adapters: list[str]) -> None:
        """Begins without figures."""
        self.adapters = adapters
        self.counts: Counter[str] = Counter()
        self.slowest: dict[tuple[str, str, str], list[float]] = defaultdict(list)
        self._counting = threading.Lock()

    def count(self, figure: str, number: int) -> None:
        """Adds to a figure."""
        with self._counting:
            self.counts[figure] += number

    def run(self, cases: list[Case]) -> None:
        """Applies the cases to one cluster in turn."""
        with Site() as site:
            cluster = Cluster(site, site.folkmoot)
            with writing(site, cluster, self.adapters) as writers:
                for case in cases:
                    self.apply(case, cluster, writers)

            versions = {kv["key"]: int(kv["version"]) for kv in read(cluster, "written")}
            for writer in writers:
                self.count("writes", writer.acknowledged)
                self.count("failed writes", len(writer.errors))
                self.count("writes not applied once", abs(versions[b64(writer.key)] - writer.acknowledged))
                if writer.errors:
                    print(f"{writer.key} failed first with {writer.errors[0]}")

    def apply(self, case: Case, cluster: Cluster, writers: list[Writer]) -> None:
        """Applies one fault, and waits until all clients use its victim again."""
        cluster.elect(cluster.victim if case.role == "leader" else cluster.others[0])
        leaders = leaderships(cluster)
        errors = sum(len(writer.errors) for writer in writers)
        for writer in writers:
            writer.slowest_seconds = 0

        with FAULTS[case.fault](cluster):
            time.sleep(case.seconds)
        until(partial(is_victim_in_use, cluster))

        restarts = len(leaders - leaderships(cluster))
        self.count("restarts of a leader's work", restarts)
        for writer in writers:
            self.slowest[case.role, case.fault, writer.operation].append(writer.slowest_seconds)
        failures = sum(len(writer.errors) for writer in writers) - errors
        times = " ".join(f"{writer.slowest_seconds:.1f}" for writer in writers)
        print(f"{case}: failures={failures} restarts={restarts} slowest={times}", flush=True)

    def report(self) -> bool:
        """Prints the figures, and returns whether no write has gone wrong."""
        print(f"\n| slowest | {' | '.join(FAULTS)} |\n|---|{'---:|' * len(FAULTS)}")
        for role, operation in itertools.product(ROLES, ["kv.put", "kv.txn"]):
            cells = (f"{max(self.slowest[role, fault, operation], default=0):.1f} s" for fault in FAULTS)
            print(f"| {operation}, {role} | {' | '.join(cells)} |")
        print("", *(f"{figure}: {number}" for figure, number in self.counts.items()), sep="\n")
        return self.counts.total() == self.counts["writes"]


def main() -> None:
    """Runs each fault equally often on a follower and on the Raft leader."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--adapter", action="append", required=True, help="LANGUAGE=COMMAND of an SDK's actor")
    parser.add_argument("--start", type=int, default=1, help="the seed")
    parser.add_argument("--faults", type=int, default=200, help="how many faults to apply")
    parser.add_argument("--jobs", type=int, default=1, help="how many clusters run at a time")
    options = parser.parse_args()
    exit_on_signals()

    generator = random.Random(options.start)
    kinds = itertools.islice(itertools.cycle(itertools.product(ROLES, FAULTS)), options.faults)
    cases = [Case(role, fault, round(generator.uniform(*FAULT_SECONDS), 1)) for role, fault in kinds]
    generator.shuffle(cases)

    campaign = Campaign(options.adapter)
    with ThreadPoolExecutor(options.jobs) as pool:
        list(pool.map(campaign.run, (cases[job :: options.jobs] for job in range(options.jobs))))
    sys.exit(not campaign.report())


if __name__ == "__main__":
    main()
