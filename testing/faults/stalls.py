"""Stalls a store under live clients, and counts what they lose (S-16 and R-2 of docs/reference/sdk-guarantees.md).

Each seed starts a store of its own, with registered instances, a gateway, an election and a plain lease. It then
pauses members, throttles them or blocks their disks. The run fails if a live client loses anything. With --etcd it is
a negative control, and fails unless leases and instances are lost.
"""

import argparse
import json
import random
import sys
import threading
import time
import urllib.request
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent / "../harness/python"))
from harness import Member, Site, b64, exit_on_signals, start_all, until

TTL_SECONDS = 5
# The backend in Go has the default TTL.
LONGEST_TTL_SECONDS = 15
WRITE_PAUSE_SECONDS = 0.5
QUERY_PAUSE_SECONDS = 0.001
# A CPU limit of a few percent, with a period that is longer than the election timeout in some seeds.
THROTTLED_RUN_SECONDS = 0.05
THROTTLED_PAUSE_SECONDS = (0.5, 3)

# These are fixed in the backend.
NAMESPACE = "default"
SERVICE = "greeter"
INSTANCES = {"command", "agent", "go"}

LEASES = "live leases expired"
RECORDS = "records deleted"
ROUTES = "instances lost by the gateway"
OVERLAPS = "two leaders at once"
EXITS = "clients ended"
LOSSES = [LEASES, RECORDS, ROUTES, OVERLAPS, EXITS]

HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def pause(victims, seconds, _random, _clients):
    for member in victims:
        member.pause()
    time.sleep(seconds)
    for member in victims:
        member.resume()


def throttle(victims, seconds, generator, clients):
    pause_seconds = generator.uniform(*THROTTLED_PAUSE_SECONDS)
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        pause(victims, pause_seconds, generator, clients)
        time.sleep(THROTTLED_RUN_SECONDS)


def block_disk(victims, seconds, _random, clients):
    # A write that commits while the disks stall one by one is a known limit: see docs/concepts/limitations.md.
    with clients.site.stalled_disks([member.process for member in victims], clients.writing):
        time.sleep(seconds)


FAULTS = [pause, throttle, block_disk]
# The size of the cluster, and which members stall. The Raft leader is the first.
VICTIMS = {
    "a lone member": (1, slice(1)),
    "all three": (3, slice(3)),
    "the leader": (3, slice(1)),
    "a follower": (3, slice(1, 2)),
    "both followers": (3, slice(1, 3)),
}


class Clients:
    """The live clients of one store."""

    def __init__(self, site, members, go_backend):
        self.site = site
        self.members = members
        self.endpoints = ",".join(member.endpoint for member in members)
        self.processes = []

        self.gateway = self.start_agent("gateway")
        self.start_instances(go_backend)
        self.start_candidates()
        until(self.are_working)
        self.first_records = self.records()
        assert len(self.first_records) == len(INSTANCES)

        self.missed_routes = set()
        self.gateway_index = 0
        site.repeat(QUERY_PAUSE_SECONDS, self.follow_routes)
        # Without writes, nobody would notice a blocked disk.
        self.writing = threading.Lock()
        site.repeat(WRITE_PAUSE_SECONDS, self.write)

        # This client never gives up its lease, and renews it at every member.
        self.lease = members[0].call("lease/grant", TTL=TTL_SECONDS)["ID"]
        for member in members:
            site.repeat(TTL_SECONDS / 3, member.request, "/v3/lease/keepalive", json.dumps({"ID": self.lease}))

    def write(self):
        with self.writing:
            self.members[0].put("traffic", "value")

    def start(self, name, *words):
        self.processes.append(self.site.spawn(*words, log=self.site.folder / f"{name}.log"))

    def start_command(self, name, *words):
        self.start(name, self.site.folkmoot, "--endpoints", self.endpoints, *words)

    def start_agent(self, name, *flags):
        """Returns the address of its HTTP API."""
        address = self.site.address()
        listeners = ["--http-listen", address, "--dns-listen", self.site.address(), "--xds-listen", self.site.address()]
        identity = ["--node", name, "--data-dir", name, "--namespace", NAMESPACE]
        self.start_command(name, "agent", "--ttl", TTL_SECONDS, *listeners, *identity, *flags)
        return address

    def start_instances(self, go_backend):
        options = ["--id=command", "--namespace", NAMESPACE, "--ttl", TTL_SECONDS]
        self.start_command("command", "registry", "register", SERVICE, "127.0.0.1:1", *options)

        definitions = self.site.folder / "services"
        definitions.mkdir()
        service = {"name": SERVICE, "id": "agent", "address": "127.0.0.1", "port": 2}
        (definitions / "service.json").write_text(json.dumps({"service": service}))
        self.start_agent("agent", "--services-dir", definitions)

        self.start("go", go_backend, self.endpoints, "go")

    def start_candidates(self):
        # The kernel's file lock shows whether the work of two leaders overlaps.
        work = "exec 9>work; flock --nonblock 9 || echo >>overlaps; while touch working; do sleep 1; done"
        for name in "first", "second":
            self.start_command(name, "elect", "leader", name, "--ttl", TTL_SECONDS, "--", "sh", "-c", work)

    def routes(self, after_index=0):
        """Returns the ids of the instances to which a gateway would send requests, and the index of that list."""
        with HTTP.open(f"http://{self.gateway}/v1/health/service/{SERVICE}?passing&index={after_index}") as response:
            return {entry["Service"]["ID"] for entry in json.load(response)}, response.headers["X-Consul-Index"]

    def follow_routes(self):
        """Waits for the next change. Polling would miss an instance that is gone for only a moment."""
        try:
            routes, self.gateway_index = self.routes(self.gateway_index)
        except OSError:
            routes = set()
        self.missed_routes |= INSTANCES - routes

    def records(self):
        """Returns each record with its create revision, which changes if it was deleted for even a moment."""
        folder = f"services/{NAMESPACE}/{SERVICE}"
        found = until(lambda: self.members[0].call("kv/range", key=b64(f"{folder}/"), range_end=b64(f"{folder}0")))
        return {(kv["key"], kv["create_revision"]) for kv in found.get("kvs", [])}

    def are_working(self):
        routes, _ = self.routes()
        return routes == INSTANCES and (self.site.folder / "working").exists()

    def has_lease(self, lease):
        return "grantedTTL" in until(lambda: self.members[0].call("lease/timetolive", ID=lease))

    def recover(self):
        """Waits until every lease that nobody renews has expired, and the clients work again."""
        abandoned = until(lambda: self.members[0].call("lease/grant", TTL=LONGEST_TTL_SECONDS))["ID"]
        time.sleep(LONGEST_TTL_SECONDS)
        until(lambda: not self.has_lease(abandoned))

        (self.site.folder / "working").unlink()
        until(self.are_working)

    def losses(self):
        return {
            LEASES: int(not self.has_lease(self.lease)),
            RECORDS: len(self.first_records - self.records()),
            ROUTES: len(self.missed_routes),
            OVERLAPS: int((self.site.folder / "overlaps").exists()),
            EXITS: sum(process.poll() is not None for process in self.processes),
        }


def print_logs(site):
    for log in sorted(site.folder.glob("*.log")):
        print(f"--- {log.name}", *log.read_text().splitlines()[-20:], sep="\n")


def run_seed(seed, options):
    """Returns the name of the seed's fault, and its counts."""
    generator = random.Random(seed)
    # The two lengths have no common divisor, so consecutive seeds go through all combinations.
    fault = FAULTS[seed % len(FAULTS)]
    whom, (size, victims) = list(VICTIMS.items())[seed % len(VICTIMS)]
    seconds = generator.uniform(1, options.seconds_max)
    description = f"seed {seed}: {fault.__name__} of {whom} for {seconds:.1f} s"

    with Site() as site:
        try:
            members = start_all(site.cluster(size, options.etcd))
            clients = Clients(site, members, options.go_backend)
            # The stall may begin at any point between two keepalives.
            time.sleep(generator.uniform(0, TTL_SECONDS))

            fault(sorted(members, key=Member.is_leader, reverse=True)[victims], seconds, generator, clients)
            clients.recover()
            losses = +Counter(clients.losses())
        except Exception:
            print(f"{description}: failed")
            print_logs(site)
            raise

        print(f"{description}: {dict(losses) or 'nothing lost'}", flush=True)
        if losses and not options.etcd:
            print_logs(site)
    return fault.__name__, losses + Counter(stalls=1)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--go-backend", required=True, help="the program of examples/gateway/backend.go")
    parser.add_argument("--etcd", help="stall this program instead of Folkmoot")
    parser.add_argument("--start", type=int, default=1, help="the first seed")
    parser.add_argument("--stalls", type=int, default=200, help="the number of seeds")
    parser.add_argument("--seconds-max", type=float, default=60, help="the length of the longest stall")
    parser.add_argument("--jobs", type=int, default=10, help="how many stores run at a time")
    options = parser.parse_args()
    exit_on_signals()

    by_fault = defaultdict(Counter)
    with ThreadPoolExecutor(options.jobs) as pool:
        seeds = range(options.start, options.start + options.stalls)
        for fault, counts in pool.map(lambda seed: run_seed(seed, options), seeds):
            by_fault[fault] += counts

    total = sum(by_fault.values(), Counter())
    for name, counts in [*by_fault.items(), ("total", total)]:
        print(f"{name}:", ", ".join(f"{counts[column]} {column}" for column in ["stalls", *LOSSES]))

    expected = {LEASES, RECORDS, ROUTES} if options.etcd else set()
    found = {loss for loss in LOSSES if total[loss]}
    if found != expected:
        sys.exit(f"unexpected result found={sorted(found)} expected={sorted(expected)}")


if __name__ == "__main__":
    main()
