"""Takes a FastAPI, a Django and a Fastify service through rolling restarts and the failures of their workers."""

import json
import os
import re
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise, takewhile

import pytest
from checker import Entry, finished_ticks, missed_ticks, repeated_ticks, seconds_without_leader
from deployment import COMMANDS, RECORDS, SERVICES, Deployment, Load, Server, connect, read_response
from folkmoot import Keys

from harness import Site, until

STORES = ["folkmoot", "etcd"]
# The SDKs' defaults.
DRAIN_SECONDS = 5
TTL_SECONDS = 15


@pytest.fixture
def in_each_framework(tmp_path):
    """Runs a scenario for all frameworks at once, since it mostly waits. Each has its own store."""

    def run_one(framework, scenario, store, options):
        folder = tmp_path / framework
        folder.mkdir()
        with Site(folder) as site:
            try:
                scenario(Deployment(site, framework, store, **options))
            except Exception as error:
                logs = "\n".join(log.read_text()[-3000:] for log in folder.glob("server-*.log"))
                print(f"\n{framework} on {store} failed: {error!r}\n{logs}")
                raise

    def run(scenario, store="folkmoot", **options):
        with ThreadPoolExecutor(len(COMMANDS)) as pool:
            list(pool.map(lambda framework: run_one(framework, scenario, store, options), COMMANDS))

    return run


def stop_leader(deployment, server):
    """Stops the server that leads, during a request that outlasts the drain."""
    with connect(server.address) as connection:
        connection.request("GET", f"/?seconds={DRAIN_SECONDS + 1}")
        signalled = time.monotonic()
        server.stop()
        assert read_response(connection) == server.process.pid

    own = [entry for entry in deployment.journal() if entry.server == server.process.pid]
    resigned = max(entry.time for entry in own if entry.kind == "resigned")
    assert resigned > signalled, "the server was not the leader"
    assert resigned < signalled + DRAIN_SECONDS, "the server kept leading while it drained"


def restart_under_load(deployment, stops):
    """Restarts two servers in turn, checks requests and ticks, and returns each stop's seconds without a leader."""
    first = Server(deployment).start()
    deployment.next_entry("elected", after=0)
    servers = [first, Server(deployment).start()]

    times = []
    with Load(deployment.start_haproxy()) as load:
        for server in servers:
            load.wait_for(server)
        deployment.next_entry("finished", after=0)

        for stop in range(stops):
            server = servers[stop % len(servers)]
            times.append(time.monotonic())
            stop_leader(deployment, server)
            load.wait_for(server.start())
            assert len(deployment.instances()) == len(servers)
    times.append(time.monotonic())
    deployment.next_entry("finished", after=times[-1])

    journal = deployment.journal()
    gaps = [seconds_without_leader(journal, start, end) for start, end in pairwise(times)]
    print(
        f"\n{deployment.framework}: {stops=} requests={load.served.total()} ticks={len(finished_ticks(journal))}"
        f" longest_time_without_leader={max(gaps):.3f}s"
    )
    assert load.failures == []
    assert missed_ticks(journal, deployment.interval_ms) == []
    assert repeated_ticks(journal) == []
    return gaps


@pytest.mark.parametrize(
    "files", [["fastapi_service.py"], ["django_service.py", "gunicorn.conf.py"], ["fastify_service.mjs", "cluster.mjs"]]
)
def test_a_service_has_at_most_ten_lines_for_folkmoot(files):
    lines = [line for file in files for line in (SERVICES / file).read_text().splitlines()]

    assert sum(bool(re.search(r"folkmoot|lifecycle|leadership\.", line)) for line in lines) <= 10


def test_a_restart_loses_no_request_and_no_tick(in_each_framework):
    # Other suites share the CPU, and a stall that outlasts the interval would skip a tick.
    in_each_framework(lambda deployment: restart_under_load(deployment, stops=1), interval_ms=4000)


@pytest.mark.nightly
@pytest.mark.parametrize("store", STORES)
def test_rolling_restarts_lose_nothing_and_replace_the_leader_within_a_second(in_each_framework, store):
    def scenario(deployment):
        gaps = restart_under_load(deployment, stops=2 * int(os.environ["RESTARTS"]))
        assert max(gaps) < 1

    in_each_framework(scenario, store)


@pytest.mark.nightly
def test_the_checker_reports_a_server_that_is_killed_instead_of_stopped(site):
    deployment = Deployment(site, "fastify", "folkmoot")
    server = Server(deployment).start()

    with Load(deployment.start_haproxy()) as load:
        deployment.next_entry("elected", after=0)
        deployment.next_entry("finished", after=0)
        tick = deployment.next_entry("started", after=time.monotonic())
        server.kill()
        death = Entry(time.monotonic(), "resigned", server.process.pid)
        server.start()
    deployment.next_entry("elected", after=death.time)
    deployment.next_entry("finished", after=death.time)

    journal = deployment.journal()
    assert load.failures
    assert tick.tick_ms in missed_ticks(journal, deployment.interval_ms)
    assert repeated_ticks([*journal, tick]) == [tick.tick_ms]
    # A killed leader can't record its own end.
    with pytest.raises(AssertionError, match="two leaders"):
        seconds_without_leader(journal, death.time, time.monotonic())
    completed = sorted([*journal, death], key=lambda entry: entry.time)
    assert seconds_without_leader(completed, death.time, time.monotonic()) > 0


def health_since(client, record):
    """Returns every state that the registry has held since this version of a record, however briefly."""
    marker = "services/end-of-history"
    end = client.put(marker, "").header.revision
    with client.watch(Keys.prefix("services/"), from_revision=record.mod_revision) as watch:
        batches = list(takewhile(lambda batch: batch.revision < end, watch))

    events = [event for batch in batches for event in batch.events if event.kv.key.startswith(RECORDS.encode())]
    return {json.loads(event.kv.value)["Metadata"]["health"] if event.kind == "put" else "deleted" for event in events}


def replace_worker(server, number):
    """Signals the worker that holds the record, and waits until its lease has ended and it has been replaced."""
    client = server.deployment.client
    victim = server.workers()[0]
    if number == signal.SIGSTOP:
        # Otherwise uvicorn would kill the frozen worker before its lease runs low.
        server.process.send_signal(signal.SIGSTOP)

    os.kill(victim.pid, number)
    until(lambda: victim.lease not in client.leases())

    if number == signal.SIGSTOP:
        os.kill(victim.pid, signal.SIGKILL)
        server.process.send_signal(signal.SIGCONT)
    server.wait_for_workers(excluding=[victim])


@pytest.mark.nightly
@pytest.mark.parametrize("store", STORES)
def test_an_instance_stays_up_until_its_last_worker_dies(in_each_framework, store):
    def scenario(deployment):
        server = Server(deployment).start()
        record = server.record()

        for number in signal.SIGKILL, signal.SIGSTOP, signal.SIGTERM:
            replace_worker(server, number)
            assert health_since(deployment.client, record) == {"UP"}, number.name

        server.kill()
        killed = time.monotonic()
        until(lambda: server.record() is None)
        seconds = time.monotonic() - killed
        print(f"\n{deployment.framework}: killed_server_listed_for={seconds:.1f}s")
        assert seconds < (3 if store == "folkmoot" else TTL_SECONDS + 2)
        assert health_since(deployment.client, record) == {"UP", "deleted"}

    in_each_framework(scenario, store)


@pytest.mark.nightly
@pytest.mark.parametrize("store", STORES)
def test_an_operators_drain_outlasts_a_restart_and_a_crash(in_each_framework, store):
    def scenario(deployment):
        server = Server(deployment).start()
        [instance] = deployment.instances()
        deployment.member.run("registry", "drain", "api", instance.id)
        drained = server.record()

        for end in server.stop, server.kill:
            end()
            server.start()
            assert server.record().key == drained.key
            assert health_since(deployment.client, drained) == {"DRAINING", "deleted"}, end.__name__

        deployment.member.run("registry", "drain", "api", instance.id, "--undo")
        until(lambda: health_since(deployment.client, server.record()) == {"UP"})

    in_each_framework(scenario, store)
