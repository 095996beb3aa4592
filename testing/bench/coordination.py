#!/usr/bin/env python3
"""Measures locks, crash detection and failover of Folkmoot, etcd, ZooKeeper and Redis. Prints a table.

`make bench` installs the servers and clients. docs/reference/performance.md describes the method.
"""

import argparse
import contextlib
import functools
import itertools
import logging
import multiprocessing
import os
import re
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections import defaultdict
from pathlib import Path

import folkmoot.sync
import kazoo.client
import kazoo.exceptions
import redis

sys.path.append(str(Path(__file__).resolve().parent / "../harness/python"))
import harness
from harness import HOST

CONTENDERS = 8
# Times in seconds. The first only ends a run that hangs.
WAIT_MAX = 60
WARMUP = 0.2
# The ages at which clients are killed, spread over the 5 s between two keepalives. More than eight crashes
# at once would make Folkmoot suspect a proxy, and wait for the TTL.
LIFETIMES = (1, 2.5, 4)

FREE = "take and release a free lock"
ACQUIRED = f"acquisitions among {CONTENDERS} processes"
HANDED_OVER = "of those, hand-overs to another process"
IN_SESSION = ", with `session.mutex`"
INSTANCE = "instance killed, until a subscriber drops it"
PAUSED_INSTANCE = "instance paused, until a subscriber drops it"
HOLDER = "holder killed, until the next has the lock"
BOUND_HOLDER = "the same with `FOLKMOOT_BIND_LEASES=all`"
LEADER = "leader killed, until the next write"
PAUSED_LEADER = "leader paused, until the next write"
INSTANCES = (INSTANCE, PAUSED_INSTANCE)
LEADERS = (LEADER, PAUSED_LEADER)


class Site(harness.Site):
    """A site in a temporary folder below `parent`, with its servers by their ports, and with client processes."""

    def __init__(self, parent):
        folder = tempfile.TemporaryDirectory(prefix="bench-", dir=parent)
        super().__init__(Path(folder.name))
        self.enter_context(folder)
        self.servers = {}
        self.clients = contextlib.ExitStack()

    def __exit__(self, kind, error, traceback):
        # The clients end first, or they would report the loss of their servers.
        self.clients.close()
        if isinstance(error, Exception):
            for log in self.folder.glob("*.log"):
                print(log.read_text()[-1000:], file=sys.stderr)
        return super().__exit__(kind, error, traceback)

    def ports(self, count):
        return [self.port() for _ in range(count)]

    def serve(self, port, *command):
        self.servers[port] = self.spawn(*command, log=self.folder / f"{port}.log")

    def fork(self, function, *arguments):
        """Runs `function(pipe, *arguments)` in a new process, and returns the other end of the pipe."""
        ours, theirs = multiprocessing.Pipe()
        process = multiprocessing.Process(target=function, args=(theirs, *arguments))
        process.start()
        theirs.close()
        self.clients.enter_context(ours)
        self.clients.callback(process.join)
        self.clients.callback(process.kill)
        return ours


def receive(pipe, after=0):
    if not pipe.poll(after + WAIT_MAX):
        raise TimeoutError("a client process did not respond")
    return pipe.recv()


def until(attempt, pause=0.05):
    """Returns the first true result, and retries while the server is unavailable."""
    deadline, last = time.monotonic() + WAIT_MAX, None
    while time.monotonic() < deadline:
        try:
            if result := attempt():
                return result
        except (OSError, folkmoot.FolkmootError, kazoo.exceptions.KazooException, redis.RedisError) as error:
            last = error
        time.sleep(pause)
    raise TimeoutError("a server did not respond") from last


class Etcd:
    name = "etcd"
    crashes = (*INSTANCES, HOLDER, *LEADERS)
    warmup = 0

    def __init__(self, program):
        self.program = program
        self.version_command = (program, "--version")

    def launch(self, site, ports):
        members = harness.form_cluster([site.member(self.program, endpoint=f"{HOST}:{port}") for port in ports])
        for port, member in zip(ports, members, strict=True):
            site.servers[port] = member.launch().process

    def connect(self, port, **options):
        return folkmoot.sync.Client(f"{HOST}:{port}", **options)

    def leads(self, port):
        with self.connect(port) as client:
            status = client.status(f"{HOST}:{port}")
        return status.leader == status.header.member_id

    def lock(self, client, name):
        return client.lock(name)

    def register(self, client, name):
        return client.registry("bench").register(name, port=8080)

    def subscribe(self, client, name, on_count):
        count = 0
        for event in client.registry("bench").subscribe(name):
            count += len(event.added) - len(event.removed)
            on_count(count)

    def writer(self, port):
        # A write that was forwarded to the dead leader may get no response.
        client = self.connect(port, request_timeout=0.1)
        return lambda: client.put("key", "value")


class Folkmoot(Etcd):
    name = "Folkmoot"
    crashes = (*INSTANCES, HOLDER, BOUND_HOLDER, *LEADERS)


class ZooKeeper:
    name = "ZooKeeper"
    crashes = (*INSTANCES, HOLDER, *LEADERS)
    # Seconds of load for the compiler of the JVM.
    warmup = 5
    java = ("java", "-cp", "/usr/share/java/zookeeper.jar")
    version_command = (*java, "org.apache.zookeeper.version.VersionInfoMain")

    def launch(self, site, ports):
        # The timers are those of the sample configuration. The log is synced by default.
        shared = ["tickTime=2000", "initLimit=10", "syncLimit=5", "admin.enableServer=false"]
        if len(ports) > 1:
            shared += ["server.{}={}:{}:{}".format(n + 1, HOST, *site.ports(2)) for n in range(len(ports))]
        for number, port in enumerate(ports, 1):
            data = site.folder / str(port)
            data.mkdir()
            (data / "myid").write_text(str(number))
            own = [f"dataDir={data}", f"clientPortAddress={HOST}", f"clientPort={port}"]
            (data / "zoo.cfg").write_text("\n".join(shared + own))
            site.serve(port, *self.java, "org.apache.zookeeper.server.quorum.QuorumPeerMain", data / "zoo.cfg")

    def connect(self, port):
        # The default backoff would count as time of the failover.
        retry = {"max_tries": -1, "delay": 0.02, "backoff": 1}
        client = kazoo.client.KazooClient(f"{HOST}:{port}", connection_retry=retry)
        client.start(WAIT_MAX)
        return client

    def leads(self, port):
        with socket.create_connection((HOST, port), timeout=1) as connection:
            connection.sendall(b"srvr")
            return re.search("Mode: (leader|standalone)", connection.makefile().read())

    @staticmethod
    @functools.cache
    def lock(client, name):
        # Each new object would send one more request, for the parent node.
        return client.Lock(f"/{name}")

    def register(self, client, name):
        return contextlib.nullcontext(client.create(f"/{name}/instance", ephemeral=True, makepath=True))

    def subscribe(self, client, name, on_count):
        client.ChildrenWatch(f"/{name}", lambda children: on_count(len(children)))
        threading.Event().wait()

    def writer(self, port):
        client = self.connect(port)
        return lambda: client.set("/", b"value")


class Redis:
    name = "Redis"
    crashes = (HOLDER,)
    warmup = 0
    version_command = ("redis-server", "--version")

    def launch(self, site, ports):
        (port,) = ports
        durable = ["--dir", site.folder, "--appendonly", "yes", "--appendfsync", "always", "--save", ""]
        site.serve(port, "redis-server", "--bind", HOST, "--port", port, *durable)

    def connect(self, port):
        return redis.Redis(HOST, port)

    def leads(self, port):
        with self.connect(port) as client:
            return client.ping()

    def lock(self, client, name):
        # Waiters poll. With the default of 100 ms, one process would have the lock to itself.
        return client.lock(name, timeout=15, sleep=0.001)


def start(site, system, members=1):
    """Starts a cluster, and returns the port of its leader."""
    ports = site.ports(members)
    system.launch(site, ports)
    return until(lambda: next(filter(system.leads, ports), None))


def median_time(operation, seconds):
    times = [time.monotonic()]
    while times[-1] < times[0] + seconds:
        operation()
        times.append(time.monotonic())
    return statistics.median(after - before for before, after in itertools.pairwise(times))


def echo(_pipe, address):
    with socket.create_connection(address) as connection:
        while data := connection.recv(1):
            connection.send(data)


def measure_floor(folder):
    """Returns the seconds of one sync, and of one round trip to another process."""
    with Site(folder) as site, open(site.folder / "log", "wb", buffering=0) as log:
        # Overwriting is the cheapest durable write: the size and the blocks of the file stay the same.
        sync = median_time(lambda: (os.pwrite(log.fileno(), bytes(256), 0), os.fdatasync(log)), 0.2)
        listener = site.enter_context(socket.create_server((HOST, 0)))
        listener.settimeout(WAIT_MAX)
        site.fork(echo, listener.getsockname())
        connection = site.enter_context(listener.accept()[0])
        return sync, median_time(lambda: (connection.send(b"x"), connection.recv(1)), 0.1)


def contend(pipe, system, port):
    """Takes and releases a lock until each received deadline, and sends the times at which it was held."""
    client = system.connect(port)
    session = client.session() if isinstance(system, Etcd) else None
    pipe.send("ready")
    while True:
        (deadline, in_session), times = pipe.recv(), []
        while time.monotonic() < deadline:
            with session.mutex("contended").lock() if in_session else system.lock(client, "contended"):
                times.append(time.monotonic())
        pipe.send(times)


def acquisitions(contenders, seconds, in_session=False):
    """Returns the time and the process of each acquisition, in order."""
    begin = time.monotonic() + WARMUP
    end = begin + seconds
    for pipe in contenders:
        pipe.send((end, in_session))
    held = [(at, number) for number, pipe in enumerate(contenders) for at in receive(pipe, after=seconds)]
    return sorted((at, number) for at, number in held if begin <= at < end)


def measure_locks(site, systems, args):
    contenders = {}
    for system in systems:
        port = start(site, system)
        contenders[system] = [site.fork(contend, system, port) for _ in range(CONTENDERS)]
        for pipe in contenders[system]:
            receive(pipe)
        acquisitions(contenders[system], system.warmup)
    for system in in_turns(systems, args.rounds):
        for suffix in ("", IN_SESSION) if isinstance(system, Etcd) else ("",):
            pairs = itertools.pairwise(acquisitions(contenders[system][:1], args.seconds, bool(suffix)))
            yield FREE + suffix, system, statistics.median(after - before for (before, _), (after, _) in pairs)
            holders = [number for _, number in acquisitions(contenders[system], args.seconds, bool(suffix))]
            yield ACQUIRED + suffix, system, len(holders) / args.seconds
            if not suffix:
                yield HANDED_OVER, system, sum(a != b for a, b in itertools.pairwise(holders)) / args.seconds


def crash(pipe, system, port, row, name):
    """Holds a registration or a lock for the received number of seconds, sends the time, and dies or pauses."""
    if row == BOUND_HOLDER:
        os.environ["FOLKMOOT_BIND_LEASES"] = "all"
    client = system.connect(port)
    with system.register(client, name) if row in INSTANCES else system.lock(client, name):
        pipe.send("ready")
        time.sleep(pipe.recv())
        pipe.send(time.monotonic())
        signal.raise_signal(signal.SIGSTOP if row == PAUSED_INSTANCE else signal.SIGKILL)


def survive(pipe, system, port, row, name):
    """Sends the time at which the instance is gone, or at which this process has the lock."""
    client = system.connect(port)
    if row in INSTANCES:
        system.subscribe(client, name, lambda count: pipe.send("ready" if count else time.monotonic()))
    else:
        pipe.send("ready")
        with system.lock(client, name):
            pipe.send(time.monotonic())


def measure_crashes(site, systems, _args):
    # All trials run at the same time, because they only wait.
    ports, trials = {system: start(site, system) for system in systems}, []
    for row, system, lifetime in itertools.product((*INSTANCES, HOLDER, BOUND_HOLDER), systems, LIFETIMES):
        if row in system.crashes:
            trial = (system, ports[system], row, f"trial-{len(trials)}")
            receive(victim := site.fork(crash, *trial))
            receive(survivor := site.fork(survive, *trial))
            victim.send(lifetime)
            trials.append((row, system, victim, survivor))
    for row, system, victim, survivor in trials:
        delay = receive(survivor) - receive(victim)
        if delay < 0:
            raise RuntimeError(f"a session ended before its process system={system.name}")
        yield row, system, delay


def write(pipe, system, port):
    """Writes once at the start and once for each message, and sends the time of the acknowledgement."""
    # Timeouts and broken connections are expected.
    logging.disable(logging.WARNING)
    attempt = system.writer(port)
    while True:
        until(attempt, pause=0.001)
        pipe.send(time.monotonic())
        pipe.recv()


def measure_failover(site, systems, args):
    replicated = [system for system in systems if LEADER in system.crashes]
    for row, system in itertools.product(LEADERS, in_turns(replicated, args.rounds)):
        with Site(site.folder) as cluster:
            leader = start(cluster, system, members=3)
            writers = [cluster.fork(write, system, port) for port in cluster.servers if port != leader]
            for pipe in writers:
                receive(pipe)
            # The followers may still be connecting to each other.
            time.sleep(1)
            if not system.leads(leader):
                raise RuntimeError(f"the leader changed before it was killed system={system.name}")
            killed = time.monotonic()
            cluster.servers[leader].send_signal(signal.SIGKILL if row == LEADER else signal.SIGSTOP)
            os.waitid(os.P_PID, cluster.servers[leader].pid, os.WEXITED | os.WSTOPPED | os.WNOWAIT)
            writers[0].send("write")
            delay = receive(writers[0]) - killed
        yield row, system, delay


def in_turns(systems, rounds):
    for number in range(rounds):
        yield from reversed(systems) if number % 2 else systems


def duration(seconds):
    if seconds >= 1:
        return f"{seconds:.1f} s"
    return f"{seconds * 1e3:.0f} ms" if seconds >= 0.01 else f"{seconds * 1e3:.2f} ms"


def heading(system):
    output = subprocess.check_output(system.version_command, text=True)
    return system.name + " " + re.search(r"\d+\.\d+\.\d+", output)[0]


def report(systems, samples, floors):
    sync, round_trip = map(statistics.median, zip(*floors, strict=True))
    rows = [["figure", *map(heading, systems), "floor"]]
    for row, values in samples.items():
        floor, show = (sync + round_trip) * (2 if row.startswith(FREE) else 1), duration
        if row.startswith((ACQUIRED, HANDED_OVER)):
            floor, show = 1 / floor, "{:,.0f}/s".format
        cells = [show(statistics.median(values[system])) if values[system] else "–" for system in systems]
        rows.append([row, *cells, show(floor)])
    first, *widths = (max(map(len, column)) for column in zip(*rows, strict=True))
    rows.insert(1, ["-" * first, *(":".rjust(width, "-") for width in widths)])
    for title, *cells in rows:
        print("|", " | ".join([title.ljust(first), *map(str.rjust, cells, widths)]), "|")
    print(f"\nOne sync takes {sync * 1e6:,.0f} µs, and one round trip over loopback {round_trip * 1e6:,.0f} µs.")


def main():
    groups = {"locks": measure_locks, "crashes": measure_crashes, "failover": measure_failover}
    names = ["folkmoot", "etcd", "zookeeper", "redis"]
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--folkmoot", default="folkmoot", help="path of the folkmoot binary")
    add("--etcd", default="etcd", help="path of the etcd binary")
    add("--systems", nargs="+", choices=names, default=names, help="measure only these systems")
    add("--only", nargs="+", choices=groups, default=list(groups), help="measure only these groups of rows")
    add("--rounds", type=int, default=3, help="rounds of locks and failover (default: 3)")
    add("--seconds", type=float, default=1, help="length of each measurement of locks (default: 1)")
    add("--work-dir", default="/var/tmp", help="parent of the data, on a real disk (default: /var/tmp)")
    args = parser.parse_args()
    systems = [Folkmoot(args.folkmoot), Etcd(args.etcd), ZooKeeper(), Redis()]
    systems = [system for system in systems if system.name.lower() in args.systems]

    os.environ.pop("FOLKMOOT_BIND_LEASES", None)
    # A subscriber would keep the only instance of a service after its expiry.
    os.environ["FOLKMOOT_KEEP_EXPIRED_SECONDS"] = "0"
    harness.exit_on_signals()
    # Clients start in milliseconds, and inherit no threads or sockets.
    multiprocessing.set_start_method("forkserver")
    multiprocessing.set_forkserver_preload(["folkmoot.sync", "kazoo.client", "redis"])
    samples, floors = defaultdict(lambda: defaultdict(list)), [measure_floor(args.work_dir)]
    for group in args.only:
        with Site(args.work_dir) as site:
            for row, system, value in groups[group](site, systems, args):
                samples[row][system].append(value)
        floors.append(measure_floor(args.work_dir))
    report(systems, samples, floors)


if __name__ == "__main__":
    main()
