"""A lifecycle's killed leader is replaced at once, and a live one never, whatever happens to its connection."""

import os
import signal
import socket
import statistics
import sys
import time
from collections import Counter
from pathlib import Path

import pytest
from checker import Entry, seconds_without_leader
from deployment import Deployment
from sidecar import IP_LOCAL_PORT_RANGE

from harness import HOST, until

CANDIDATES = {"python": [sys.executable, "candidate.py"], "node": ["node", "fastify_service.mjs"]}
BIND_ALL = {"FOLKMOOT_BIND_LEASES": "all"}
# Twice the time in which a lease ends early. The negative controls show that this is enough.
SETTLE_SECONDS = 2.5
DOWN_SECONDS = [0.2, 0.8, 2, 8]
HAPROXY = """
defaults
  mode {mode}
  timeout connect 5s
  timeout client 10m
  timeout server 10m
listen store
  bind {address} {protocol}
  server store {store} {protocol}
"""


class Service(Deployment):
    """Candidates for one election and one job. The first one leads. In Python, it also stays in its first tick."""

    def __init__(self, site, language="python", store="folkmoot", env=None):
        super().__init__(site, language, store)
        self.env = env or {}
        self.live = []
        self.deaths = []

    def start(self, endpoint=None):
        env = {"FOLKMOOT_ENDPOINTS": endpoint or self.member.endpoint, "SCHEDULE": "1s", **self.env}
        log = self.site.folder / "candidates.log"
        process = self.site.spawn(*CANDIDATES[self.framework], self.site.port(), log=log, env=env)
        self.live.append(process)

        def has_joined():
            assert process.poll() is None, log.read_text()
            return self.count("leaders/api/") == self.count("jobs/api/members/") == len(self.live)

        until(has_joined)
        self.next_entry("elected", after=0)
        self.next_entry("started", after=0)
        return process

    def count(self, prefix):
        return len(self.client.get_prefix(prefix).kvs)

    def kill_leader(self):
        """Returns the time of the kill. A killed leader can't record its own end, so this does."""
        leader = self.live.pop(0)
        death = Entry(time.monotonic(), "resigned", leader.pid)
        leader.kill()
        leader.wait()
        self.deaths.append(death)
        return death.time

    def await_successor(self, killed):
        """Waits until the election and the job have passed on, and returns the seconds without a leader."""
        self.next_entry("elected", after=killed)
        self.next_entry("started", after=killed)
        return self.check_no_overlap(since=killed)

    def check_no_overlap(self, since=0):
        journal = sorted([*self.journal(), *self.deaths], key=lambda entry: entry.time)
        return seconds_without_leader(journal, since, time.monotonic())

    def check_undisturbed(self, fault):
        """The first leader and the first tick must still be at work, alone, and hold their keys."""
        time.sleep(SETTLE_SECONDS)
        self.check_no_overlap()
        assert Counter(entry.kind for entry in self.journal()) == {"elected": 1, "started": 1}, fault


class Proxy:
    """HAProxy for `tcp` or `http2`, or a `sidecar` that preserves the client's address and port."""

    def __init__(self, service, kind):
        self.site = service.site
        self.port = self.site.port()
        self.address = f"{HOST}:{self.port}"
        store = service.member.endpoint

        if kind == "sidecar":
            skip_without_port_ranges()
            self.command = [sys.executable, Path(__file__).with_name("sidecar.py"), self.port, store.rpartition(":")[2]]
        else:
            mode, protocol = {"tcp": ("tcp", ""), "http2": ("http", "proto h2")}[kind]
            config = HAPROXY.format(mode=mode, protocol=protocol, address=self.address, store=store)
            (self.site.folder / "proxy.cfg").write_text(config)
            self.command = ["haproxy", "-n", "100", "-f", "proxy.cfg"]
        self.start()

    def start(self):
        self.process = self.site.spawn(*self.command, log=self.site.folder / "proxy.log")
        until(lambda: socket.create_connection((HOST, self.port)).close() is None)

    def restart(self, number, down_seconds=0):
        self.process.send_signal(number)
        self.process.wait()
        time.sleep(down_seconds)
        self.start()

    def close_store_side(self):
        self.process.send_signal(signal.SIGUSR1)


def skip_without_port_ranges():
    with socket.socket() as probe:
        try:
            probe.getsockopt(socket.IPPROTO_IP, IP_LOCAL_PORT_RANGE)
        except OSError:
            pytest.skip("the sidecar needs Linux 6.3")


def behind_proxy(site, kind, env=None):
    """Starts a leader behind a proxy, a successor that no fault of the proxy reaches, and a neighbour of the leader."""
    service = Service(site, env=env)
    proxy = Proxy(service, kind)
    for endpoint in proxy.address, None, proxy.address:
        service.start(endpoint)
    return service, proxy


@pytest.mark.parametrize("language", CANDIDATES)
def test_s_19_a_neighbour_or_a_restart_replaces_a_killed_leader_before_its_ttl(site, language):
    service = Service(site, language)
    service.start()
    service.start()
    service.await_successor(service.kill_leader())

    killed = service.kill_leader()
    service.start()
    service.await_successor(killed)

    events = service.member.run("events")
    assert events.count("failed: its process has died") == 2, events


@pytest.mark.nightly
@pytest.mark.parametrize("store", ["folkmoot", "etcd"])
@pytest.mark.parametrize("language", CANDIDATES)
def test_s_19_a_killed_leader_is_replaced_in_two_seconds(site, language, store):
    service = Service(site, language, store)
    service.start()

    gaps = []
    for _ in range(10):
        service.start()
        gaps.append(service.await_successor(service.kill_leader()))

    print(f"\n{language} on {store}: median={statistics.median(gaps):.2f}s longest={max(gaps):.2f}s")
    assert max(gaps) < 2


@pytest.mark.nightly
def test_s_19_a_paused_leader_and_a_members_restart_change_nothing(site):
    service = Service(site)
    leader = service.start()
    service.start()

    leader.send_signal(signal.SIGSTOP)
    service.check_undisturbed("pause")
    leader.send_signal(signal.SIGCONT)

    for end in service.member.stop, service.member.kill:
        end()
        service.member.start()
        service.check_undisturbed(end.__name__)

    # A death during an outage is acted on afterwards.
    service.member.kill()
    killed = service.kill_leader()
    time.sleep(SETTLE_SECONDS)
    service.member.start()
    service.await_successor(killed)


@pytest.mark.nightly
def test_s_19_a_forked_child_keeps_the_leadership_of_its_dead_parent(site):
    service = Service(site, env={"FORKS": "1"})
    service.start()
    service.start()

    killed = service.kill_leader()
    time.sleep(SETTLE_SECONDS)
    assert [entry for entry in service.journal() if entry.time > killed] == []

    os.kill(int((site.folder / "child").read_text()), signal.SIGKILL)
    service.await_successor(killed)


@pytest.mark.nightly
def test_s_19_the_variable_none_leaves_a_killed_leader_its_ttl(site):
    service = Service(site, env={"FOLKMOOT_BIND_LEASES": "none"})
    service.start()
    service.start()

    killed = service.kill_leader()
    time.sleep(SETTLE_SECONDS)
    assert [entry for entry in service.journal() if entry.time > killed] == []


@pytest.mark.nightly
@pytest.mark.parametrize("kind", ["tcp", "http2", "sidecar"])
def test_s_19_no_fault_of_a_proxy_deposes_a_live_leader(site, kind):
    service, proxy = behind_proxy(site, kind)

    proxy.restart(signal.SIGTERM)
    service.check_undisturbed("restart")
    for seconds in DOWN_SECONDS:
        proxy.restart(signal.SIGKILL, seconds)
        service.check_undisturbed(f"down for {seconds} s")
    if kind == "sidecar":
        proxy.close_store_side()
        service.check_undisturbed("half-open")
        proxy.restart(signal.SIGKILL)

    service.await_successor(service.kill_leader())


@pytest.mark.nightly
@pytest.mark.parametrize("kind", ["tcp", "http2"])
def test_s_14_a_bound_leader_outlasts_a_proxy_that_has_its_own_address(site, kind):
    service, proxy = behind_proxy(site, kind, BIND_ALL)

    for seconds in DOWN_SECONDS:
        proxy.restart(signal.SIGKILL, seconds)
        service.check_undisturbed(f"down for {seconds} s")


@pytest.mark.nightly
@pytest.mark.parametrize("fault", ["killed", "half-open"])
def test_s_15_the_checker_finds_two_bound_leaders_behind_a_transparent_proxy(site, fault):
    service, proxy = behind_proxy(site, "sidecar", BIND_ALL)

    if fault == "killed":
        proxy.process.kill()
    else:
        proxy.close_store_side()

    with pytest.raises(AssertionError, match="two leaders"):
        service.check_undisturbed(fault)
