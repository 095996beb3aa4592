"""Silences one member of three, and records what applications see *during* the fault.

Each run starts a cluster and clients of each SDK, of etcd's client for Go, of the command line and of the agent. All
have default settings and know all members. The run fails if a figure misses its goal in
docs/concepts/member-failures.md, so it needs an idle machine. With --etcd, it only prints the figures.
"""

import argparse
import contextlib
import itertools
import json
import random
import subprocess
import sys
import threading
import time
import urllib.request
from collections import defaultdict
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from functools import partial
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent / "../harness/python"))
from actors import Actor, Response
from harness import Site, b64, exit_on_signals, until
from single_faults import FAULTS, Cluster

# Longer than the default TTL of the agent's lease and of a leader.
FAULT_SECONDS = 18
# The watches have their witnesses by then.
SETTLE_SECONDS = 2
CALL_PAUSE_SECONDS = 0.1
COMMAND_PAUSE_SECONDS = 0.5
CHANGE_PAUSE_SECONDS = 0.5
WRITE_TIMEOUT_SECONDS = 0.3
# etcd's client only leaves a member that refuses its calls, so those of the first seconds may fail.
ETCD_CLIENT_GRACE_SECONDS = 5
TTL_SECONDS = 5
# Each client chooses a member at random, so there are several of each kind.
IDLE_CLIENTS = 3
AGENTS = 2

# The one key that all watch: an instance whose port counts the changes.
WATCHED_KEY = "services/default/watched/1"
# A service whose only instance is down, which `folkmoot problems` must list.
BROKEN_KEY = "services/default/broken/1"

READ = "slowest read"
FAILED_READS = "failed reads"
WRITE = "slowest write"
FAILED_WRITES = "failed writes"
WATCH = "watch delay"
AGENT = "agent delay"
HANDOVER = "lock handover"
COMMAND = "slowest `get`"
FAILED_COMMANDS = "failed commands"
RESTARTS = "restarts of a leader's work"
LOST = "locks, leaderships and registrations lost"
ETCD_WATCH = "etcd's client: watch delay"
ETCD_FAILURES = "etcd's client: failed calls after 5 s"
TIMES = [READ, WRITE, WATCH, AGENT, HANDOVER, COMMAND, ETCD_WATCH]
COUNTS = [FAILED_READS, FAILED_WRITES, FAILED_COMMANDS, RESTARTS, LOST, ETCD_FAILURES]

HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))

Figures = dict[str, float]


def goals(fault: str, role: str) -> Figures:
    """Returns the limit of each figure that has one."""
    is_leader = role == "leader"
    delay = 4 if is_leader else 2
    limits: Figures = {READ: 3 if is_leader else 1, FAILED_READS: 0, FAILED_COMMANDS: 0, LOST: 0}
    limits |= {WRITE: 4 if is_leader else 1.5, FAILED_WRITES: 0, RESTARTS: 0}
    if fault == "disk hung":
        delay = 5 if is_leader else 4
        limits |= {WRITE: delay, ETCD_FAILURES: 0, ETCD_WATCH: delay}
    return limits | {WATCH: delay, AGENT: delay, HANDOVER: delay}


class Observer:
    """The clients of one cluster, and their figures."""

    def __init__(self, site: Site, cluster: Cluster) -> None:
        """Writes the keys that the clients expect."""
        self.site = site
        self.cluster = cluster
        self.endpoints = [member.endpoint for member in cluster.members]
        self.finished = threading.Event()
        self.began = float("inf")
        self.samples: dict[str, list[tuple[float, str]]] = defaultdict(list)
        # When the write of each change began, and the newest change that each watcher has received.
        self.changes = [0.0]
        self.received: dict[tuple[str, str], int] = {}
        self.holders: list[Actor] = []
        self.waiters: list[tuple[Actor, Future[Response]]] = []
        self.callers: list[threading.Thread] = []

        self.write_change()
        cluster.victim.put(BROKEN_KEY, json.dumps({"Addr": "127.0.0.1:1", "Metadata": {"health": "DOWN"}}))

    def record(self, figure: str, value: float, source: str) -> None:
        """Adds a sample."""
        self.samples[figure].append((value, source))

    def repeat(self, pause_seconds: float, step: Callable[[], object]) -> threading.Thread:
        """Calls `step` in the background until the run has finished."""

        def loop() -> None:
            while not self.finished.wait(pause_seconds):
                step()

        thread = threading.Thread(target=loop, daemon=True)
        thread.start()
        return thread

    def actor(self, name: str, command: str) -> Actor:
        """Starts a client with a session."""
        actor = Actor(self.site, name, command)
        actor.call("hello", endpoints=self.endpoints, tls=None, folder=str(self.site.folder), ttl=TTL_SECONDS)
        return actor

    def add_sdk(self, language: str, command: str) -> None:
        """Starts one client that calls and holds things, and several that only wait."""
        busy = self.actor(language, command)
        busy.call("mutex.lock", "kept", name=f"held/{language}/lock")
        busy.call("election.campaign", "led", name=f"held/{language}/election", value="")
        busy.call(
            "registry.register", "instance", namespace="held", service=language, id="1", addr="h:1", ttl=TTL_SECONDS
        )
        busy.start("client.keep_leading", name=f"working/{language}", key=f"work/{language}")
        self.holders.append(busy)
        self.call_repeatedly(language, READ, FAILED_READS, partial(busy.succeeds, "kv.get", key="plain"))
        self.call_repeatedly(language, WRITE, FAILED_WRITES, partial(busy.succeeds, "kv.put", key="plain", value=""))

        for number in range(IDLE_CLIENTS):
            idle = self.actor(f"{language}-{number}", command)
            self.watch(WATCH, idle)
            busy.call("mutex.lock", idle.name, name=f"passed/{idle.name}")
            self.waiters.append((idle, idle.start("mutex.lock", "lock", name=f"passed/{idle.name}")))

    def add_etcd_client(self, command: str) -> None:
        """Starts clients of etcd's library for Go."""
        busy = self.actor("etcd-client", command)

        def call(operation: str) -> None:
            is_judged = time.monotonic() >= self.began + ETCD_CLIENT_GRACE_SECONDS
            if not busy.succeeds(operation, key="plain", value="") and is_judged:
                self.record(ETCD_FAILURES, 1, operation)

        self.callers += [self.repeat(CALL_PAUSE_SECONDS, partial(call, name)) for name in ("kv.get", "kv.put")]
        for number in range(IDLE_CLIENTS):
            self.watch(ETCD_WATCH, self.actor(f"etcd-client-{number}", command))

    def add_commands(self) -> None:
        """Runs commands again and again, each with new connections."""

        def prints(text: str, *words: str) -> bool:
            command = [self.site.folkmoot, "--endpoints", ",".join(self.endpoints), *words]
            done = subprocess.run(command, env=self.site.env, capture_output=True, text=True, check=False)
            return text in done.stdout

        def list_problems() -> None:
            if not prints("broken", "problems") and self.began <= time.monotonic():
                self.record(FAILED_COMMANDS, 1, "problems")

        until(partial(prints, "broken", "problems"))
        get = partial(prints, BROKEN_KEY, "get", BROKEN_KEY)
        self.call_repeatedly("get", COMMAND, FAILED_COMMANDS, get, COMMAND_PAUSE_SECONDS)
        self.callers.append(self.repeat(COMMAND_PAUSE_SECONDS, list_problems))

    def add_agent(self, name: str) -> None:
        """Starts an agent, and asks it for the watched instance."""
        address = self.site.address()
        flags = ["--http-listen", address, "--dns-listen", self.site.address(), "--xds-listen", self.site.address()]
        flags += ["--node", name, "--data-dir", name, "--endpoints", ",".join(self.endpoints)]
        self.site.spawn(self.site.folkmoot, "agent", *flags, log=self.site.folder / f"{name}.log")

        def ask() -> bool:
            with contextlib.suppress(OSError), HTTP.open(f"http://{address}/v1/health/service/watched") as response:
                for entry in json.load(response):
                    self.receive(AGENT, name, entry["Service"]["Port"])
            return (AGENT, name) in self.received

        until(ask)
        self.repeat(CALL_PAUSE_SECONDS / 2, ask)

    def call_repeatedly(
        self, source: str, times: str, failures: str, call: Callable[[], bool], pause: float = CALL_PAUSE_SECONDS
    ) -> None:
        """Records the time of each call that ends during the fault, and whether it has failed."""

        def step() -> None:
            start = time.monotonic()
            has_succeeded = call()
            if time.monotonic() >= self.began:
                self.record(times, time.monotonic() - start, source)
                self.record(failures, int(not has_succeeded), source)

        self.callers.append(self.repeat(pause, step))

    def watch(self, figure: str, actor: Actor) -> None:
        """Has an actor watch the key."""
        actor.call("watch.open", "watch", key=WATCHED_KEY)
        self.received[figure, actor.name] = len(self.changes) - 1

        def follow(done: Future[Response]) -> None:
            batch = done.result().get("result")
            if batch and not self.finished.is_set():
                for event in batch["events"]:
                    self.receive(figure, actor.name, int(json.loads(event["value"])["Addr"].rpartition(":")[2]))
                actor.start("stream.next", handle="watch").add_done_callback(follow)

        actor.start("stream.next", handle="watch").add_done_callback(follow)

    def receive(self, figure: str, source: str, change: int) -> None:
        """Records how long a watcher has waited for the oldest change that it lacked."""
        before = self.received.setdefault((figure, source), change)
        if change > before:
            self.record(figure, time.monotonic() - self.changes[before + 1], source)
            self.received[figure, source] = change

    def write_change(self) -> None:
        """Changes the watched key through a healthy member. The delay includes the wait for a new Raft leader."""
        self.changes.append(time.monotonic())
        record = json.dumps({"Addr": f"127.0.0.1:{len(self.changes) - 1}"})
        body = json.dumps({"key": b64(WATCHED_KEY), "value": b64(record)}).encode()
        # etcd drops a write that it has forwarded to a lost leader, and only says so after 7 s.
        until(lambda: HTTP.open(f"{self.cluster.others[0].url}/v3/kv/put", body, WRITE_TIMEOUT_SECONDS).read())

    def keys(self, *prefixes: str) -> set[tuple[str, str]]:
        """Returns keys with their create revisions, which change if a key was gone for even a moment."""
        read = partial(self.cluster.others[0].call, "kv/range")
        ranges = (until(partial(read, key=b64(f"{prefix}/"), range_end=b64(f"{prefix}0"))) for prefix in prefixes)
        return {(kv["key"], kv["create_revision"]) for found in ranges for kv in found.get("kvs", [])}

    def observe(self, fault: contextlib.AbstractContextManager[None]) -> None:
        """Applies the fault, and takes all samples before it ends."""
        held = self.keys("held", "services/held")
        working = self.keys("working")
        if len(held) < 3 * len(self.holders) or len(working) < len(self.holders):
            raise RuntimeError(f"the clients hold too few keys held={held} working={working}")

        self.began = time.monotonic()
        with fault:
            start = time.monotonic()
            self.hand_over_locks(start)
            while time.monotonic() < start + FAULT_SECONDS:
                self.write_change()
                time.sleep(CHANGE_PAUSE_SECONDS)
            self.finished.set()

            # Who still waits has waited at least this long.
            for figure, source in list(self.received):
                self.receive(figure, source, len(self.changes) - 1)
            for waiter, acquired in self.waiters:
                if not acquired.done():
                    self.record(HANDOVER, FAULT_SECONDS, waiter.name)
            for caller in self.callers:
                caller.join()
            self.record(LOST, len(held - self.keys("held", "services/held")), "keys")
            self.record(LOST, sum(not holder.succeeds("session.check") for holder in self.holders), "sessions")
            self.record(RESTARTS, len(working - self.keys("working")), "leaders")

    def hand_over_locks(self, start: float) -> None:
        """Releases the lock of each waiter."""

        def acquired(name: str, done: Future[Response]) -> None:
            self.record(HANDOVER, time.monotonic() - start, name)
            self.record(LOST, int("result" not in done.result()), name)

        for number, (waiter, acquiring) in enumerate(self.waiters):
            acquiring.add_done_callback(partial(acquired, waiter.name))
            self.holders[number // IDLE_CLIENTS].start("mutex.unlock", handle=waiter.name)


def combine(figure: str, values: Iterable[float]) -> float:
    """Returns the longest time, or the total count."""
    return max(values, default=0) if figure in TIMES else sum(values)


def show(figure: str, value: float) -> str:
    """Formats a figure."""
    return f"{value:.1f} s" if figure in TIMES else f"{value:.0f}"


def run_once(fault: str, role: str, generator: random.Random, options: argparse.Namespace) -> tuple[Figures, bool]:
    """Returns the figures of one fault, and whether they meet their goals."""
    with Site() as site:
        cluster = Cluster(site, options.etcd or site.folkmoot)
        cluster.elect(cluster.victim if role == "leader" else generator.choice(cluster.others))
        observer = Observer(site, cluster)
        site.callback(observer.finished.set)
        for adapter in options.adapter:
            observer.add_sdk(*adapter.split("=", 1))
        observer.add_etcd_client(options.etcd_client)
        for number in range(AGENTS):
            observer.add_agent(f"agent-{number}")
        observer.add_commands()

        # The fault may begin at any point between two keepalives.
        time.sleep(SETTLE_SECONDS + generator.uniform(0, TTL_SECONDS / 3))
        observer.observe(FAULTS[fault](cluster))

        samples = {figure: list(observer.samples[figure]) for figure in TIMES + COUNTS}
        figures = {figure: combine(figure, (value for value, _ in found)) for figure, found in samples.items()}
        shown = ", ".join(f"{name} {show(name, value)}" for name, value in figures.items())
        print(f"{role}, {fault}: {shown}", flush=True)

        limits = {} if options.etcd else goals(fault, role)
        missed = {name: limit for name, limit in limits.items() if figures[name] > limit}
        for name, limit in missed.items():
            culprits = sorted({source for value, source in samples[name] if value > limit})
            print(f"  missed the goal of {show(name, limit)} for {name}: {', '.join(culprits)}")
        for member in cluster.members if missed else []:
            print(f"--- {member.name}", member.log_tail(), sep="\n")
    return figures, not missed


def print_table(role: str, runs: dict[str, list[Figures]]) -> None:
    """Prints the worst time and the total count of each figure, by fault."""
    print(f"\n| {role} | {' | '.join(runs)} |\n|---|{'---:|' * len(runs)}")
    for name in TIMES + COUNTS:
        cells = (show(name, combine(name, (run[name] for run in repeats))) for repeats in runs.values())
        print(f"| {name} | {' | '.join(cells)} |")


def main() -> None:
    """Runs each fault on a follower and on the Raft leader."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--adapter", action="append", default=[], help="LANGUAGE=COMMAND of an SDK's actor")
    parser.add_argument("--etcd-client", required=True, help="the program of testing/compat/etcd-actor")
    parser.add_argument("--etcd", help="run this program as the members instead of Folkmoot")
    parser.add_argument("--start", type=int, default=1, help="the seed")
    parser.add_argument("--rounds", type=int, default=1, help="how often each case runs")
    parser.add_argument("--fault", action="append", choices=FAULTS, help="run only this fault")
    parser.add_argument("--role", action="append", choices=["follower", "leader"], help="run only for this role")
    options = parser.parse_args()
    exit_on_signals()

    generator = random.Random(options.start)
    runs: dict[str, dict[str, list[Figures]]] = defaultdict(lambda: defaultdict(list))
    misses = 0
    cases = itertools.product(range(options.rounds), options.role or ["follower", "leader"], options.fault or FAULTS)
    for _, role, fault in cases:
        figures, meets_goals = run_once(fault, role, generator, options)
        runs[role][fault].append(figures)
        misses += not meets_goals

    for role, by_fault in runs.items():
        print_table(role, by_fault)
    print(f"\nruns that missed a goal: {misses}")
    sys.exit(misses > 0)


if __name__ == "__main__":
    main()
