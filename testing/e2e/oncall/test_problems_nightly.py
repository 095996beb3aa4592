"""Checks that healthy deployments cause no problem or alert, and measures the list of problems in a large store."""

import json
import os
import threading
import time
from pathlib import Path

import pytest
from harness import FOLKMOOT, b64, until
from incidents import FOREVER, Store, stop
from production import POLL_SECONDS, Production, Prometheus

pytestmark = pytest.mark.nightly

DEPLOYMENTS = 10
REPLICAS = 3
INSTANCES = 10_000
INSTANCES_PER_SERVICE = 20
JOBS = 1000
TXN_OPS = 128
IDLE_SECONDS = 120
# Without FOLKMOOT_PREVIOUS, this build is upgraded to itself, acting as a later release with a new format.
PREVIOUS = os.environ.get("FOLKMOOT_PREVIOUS")
OLD_RELEASE = PREVIOUS or FOLKMOOT
NEW_RELEASE = FOLKMOOT if PREVIOUS else ["env", "UNSAFE_FOLKMOOT_NEXT_FORMAT=1", FOLKMOOT]


def start_application(store, number):
    """Starts the processes of one replica, and waits until it serves."""
    processes = [
        store.register("shop", f"--id=shop-{number}", "--drain=1s", port=1000 + number),
        # Each run outlasts a step of the deployment, and the next replica repeats it.
        store.start("every", "report", "5s", "--repeat", "--grace=0s", "--", "sleep", "4"),
        store.start("elect", "scheduler", f"shop-{number}"),
        store.start(
            "config", "exec", "shop", "--prefix=APP_", f"--id=shop-{number}", "--min-uptime=1s", "--", *FOREVER
        ),
        store.start("every", f"locker-{number % REPLICAS}", "10s", "--", *lock_briefly(store)),
    ]
    until(lambda: f"shop-{number}" in store.run("registry", "list", "shop"))
    return processes


def lock_briefly(store):
    return store.site.folkmoot, *store.flags, "--command-timeout=60s", "lock", "ledger", "sleep", "0.2"


def test_ten_rolling_deployments_and_a_rolling_upgrade_cause_no_problem_and_no_alert(site):
    production = Production(site, OLD_RELEASE).start()
    production.start_agent("web")
    prometheus = Prometheus(production)
    store = production.operator
    store.run("config", "set", "shop", "version", 0)
    replicas = [start_application(store, number) for number in range(REPLICAS)]
    store.run("registry", "expect", "shop", "--min", REPLICAS)

    seen = []
    samples = 0
    is_done = threading.Event()

    def observe():
        nonlocal samples
        while not is_done.wait(0.2):
            # A member that restarts is a problem of the store, and this test is about applications.
            found = until(lambda: [store.problems()])[0]
            seen.extend(problem for problem in found if problem["subject"]["kind"] != "store")
            samples += 1

    def contend():
        # This isn't a job, because a job that waits for a lock would skip ticks, which is a problem.
        while not is_done.wait(0.5):
            until(lambda: [store.run("--command-timeout=60s", "lock", "ledger", "sleep", "0.2")])

    threads = [threading.Thread(target=target) for target in [observe, *[contend] * REPLICAS]]
    for thread in threads:
        thread.start()
    try:
        for deployment in range(1, DEPLOYMENTS + 1):
            store.run("config", "set", "shop", "version", deployment, "--wait")
            for index in range(REPLICAS):
                replicas.append(start_application(store, deployment * REPLICAS + index))
                stop(*replicas.pop(0))
            if deployment == 1:
                production.restart_members(NEW_RELEASE)
                stop(production.agent)
                production.start_agent("web")
        store.run("upgrade", "finalize")

        # A false crash would appear only after a TTL and a threshold.
        time.sleep(90)
        assert all(thread.is_alive() for thread in threads)
    finally:
        is_done.set()
        for thread in threads:
            thread.join()

    print(f"\n{len(seen)} problems in {samples} lists")
    # A pending alert must go away, because it may need longer to fire than this test runs.
    until(lambda: not prometheus.query('ALERTS{alertstate="pending"}') or time.sleep(POLL_SECONDS))
    fired = prometheus.fired()
    print(f"alerts during {DEPLOYMENTS} healthy deployments and a rolling upgrade: {len(fired)}", *fired, sep="\n")
    assert seen == []
    assert fired == []
    assert store.problems() == []

    # The silence counts only if Prometheus has seen everything.
    prometheus.scrapes_all()
    assert prometheus.query("folkmoot_problems")


def put_all(member, pairs, lease=0):
    puts = [{"request_put": {"key": b64(key), "value": b64(value), "lease": lease}} for key, value in pairs]
    for start in range(0, len(puts), TXN_OPS):
        member.call("kv/txn", success=puts[start : start + TXN_OPS])


def cpu_seconds(member):
    fields = Path(f"/proc/{member.process.pid}/stat").read_text().rpartition(")")[2].split()
    user_ticks, system_ticks = fields[11:13]
    return (int(user_ticks) + int(system_ticks)) / os.sysconf("SC_CLK_TCK")


def cost(member, command):
    """Describes the fastest of three runs. Its CPU time depends little on the load of the machine."""

    def clocks():
        times = os.times()
        return time.monotonic(), times.children_user + times.children_system, cpu_seconds(member)

    runs = []
    for _ in range(3):
        before = clocks()
        command()
        runs.append([end - start for start, end in zip(before, clocks(), strict=True)])
    elapsed, of_command, of_member = min(runs)
    return f"{elapsed:.2f} s, with {of_command:.2f} s of CPU in the command and {of_member:.2f} s in the member"


def test_measure_a_store_with_ten_thousand_instances_and_a_thousand_jobs(site):
    member = site.member().start()
    store = Store(member)

    # Real processes write one record of each kind, and the others are copies of it.
    models = [store.register("model", "--id=model"), store.start("every", "model", "1d", "--", "true")]
    store.has_keys("model/last")
    store.run("job", "run", "model")
    until(lambda: store.read("job", "runs", "model")[0]["state"] == "succeeded")
    store.has_keys("services/default/model/")
    instance = store.run("get", "--prefix", "services/default/model/", "--print-value-only").strip()
    run = store.run("get", "model/last", "--print-value-only").strip()
    stop(*models)
    store.run("job", "delete", "model")

    lease = int(member.call("lease/grant", TTL=3600)["ID"])
    for service in range(INSTANCES // INSTANCES_PER_SERVICE):
        ids = [f"i{number}" for number in range(INSTANCES_PER_SERVICE)]
        put_all(member, [(f"services/default/s{service}/{id}", instance.replace("model", id)) for id in ids], lease)
    jobs = [f"job-{number}" for number in range(JOBS)]
    put_all(member, [(f"{job}/members/{lease:x}", json.loads(run)["schedule"]) for job in jobs], lease)
    put_all(member, [(f"{job}/last", run) for job in jobs])
    put_all(member, [(f".folkmoot/recipes/{job}/job", "") for job in jobs])
    assert store.problems() == []

    print(f"\nproblems: {cost(member, store.problems)}")
    print(f"events --since 1h: {cost(member, lambda: store.run('events', '--since=1h'))}")
    for label, unrelated_keys in ("idle", 0), ("with an unrelated write each second", 1):
        before = cpu_seconds(member)
        for second in range(IDLE_SECONDS):
            put_all(member, [("unrelated", str(second))] * unrelated_keys)
            # Prometheus scrapes at this interval.
            if second % 15 == 0:
                member.request("/metrics")
            time.sleep(1)
        print(f"CPU, {label}: {(cpu_seconds(member) - before) / IDLE_SECONDS:.2%} of a core")
