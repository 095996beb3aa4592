"""Causes each kind of incident with real processes, and checks the list of problems."""

import json
import shlex
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import incidents
import pytest
from harness import ROOT, until
from incidents import FOREVER, SECRET, START, THRESHOLD_SECONDS, Store, add_dead_letter, random_name, stop

LATE_SECONDS_MAX = 15
NO_SYNC = "--unsafe-no-fsync"


@pytest.fixture
def member(site):
    return site.member(flags=[NO_SYNC, "--bcrypt-cost=4"]).start()


@pytest.fixture
def store(member):
    return Store(member)


def play(store, incident):
    """Causes an incident, checks its problem, fixes it, and waits until its subject has no problem."""
    name = random_name(f"{START} {incident.__name__}")
    began_ms = time.time() * 1000
    steps = incident(store, name)
    expected = next(steps)

    def appears():
        found = store.problems_of(name)
        if expected.kind not in found or expected.cause not in found[expected.kind]["cause"]:
            raise OSError(f"expected={expected} found={found}")
        return found[expected.kind]

    problem = until(appears, expected.delay + THRESHOLD_SECONDS + LATE_SECONDS_MAX)
    assert problem["cause"] and problem["next_step"]
    assert SECRET not in json.dumps(problem)
    if expected.instance:
        assert problem["instance"] == expected.instance
    if store.has_history and expected.kind != "damaged-record":
        assert began_ms - 1000 <= problem["since_ms"] <= time.time() * 1000
    store.run(*shlex.split(problem["command"])[1:])

    next(steps, None)

    def goes():
        if found := store.problems_of(name):
            raise OSError(f"found={found}")
        return True

    until(goes, LATE_SECONDS_MAX)


def play_together(store, chosen):
    store.shorten_thresholds()
    with ThreadPoolExecutor(len(chosen)) as threads:
        plays = {incident.__name__: threads.submit(play, store, incident) for incident in chosen}
    assert not {name: repr(done.exception()) for name, done in plays.items() if done.exception()}
    until(lambda: not store.problems(), LATE_SECONDS_MAX)


def test_each_incident_appears_with_its_start_and_its_cause_and_goes_when_it_is_fixed(store):
    play_together(store, incidents.INCIDENTS)


def test_on_etcd_the_incidents_that_need_no_times_appear(site):
    etcd = subprocess.check_output([ROOT / "scripts/setup", "which-etcd"], text=True).strip()
    play_together(Store(site.member(etcd, flags=[NO_SYNC]).start(), has_history=False), incidents.WITHOUT_TIMES)


def test_a_dismissal_holds_while_a_job_keeps_failing_and_ends_with_the_next_occurrence(store):
    def last_states(count):
        return [run["state"] for run in store.read("job", "runs", "sync") if run["state"] != "running"][:count]

    store.start("every", "sync", "200ms", "--", "test", "-e", "works")
    [first] = until(store.problems)
    store.run("problems", "dismiss", "sync")
    assert store.problems() == []

    dismissed_at = store.revision()
    until(lambda: store.revision() > dismissed_at + 4)
    [later] = store.problems("--all")
    assert later["is_dismissed"]
    assert (later["since_ms"], later["revision"]) == (first["since_ms"], first["revision"])

    works = store.touch("works")
    until(lambda: last_states(1) == ["succeeded"])
    assert store.problems("--all") == []
    works.unlink()
    [again] = until(store.problems)
    assert again["since_ms"] > first["since_ms"]

    store.run("problems", "dismiss", "sync")
    store.run("problems", "restore", "sync")
    assert store.kinds() == {("job-failed", "sync")}


@pytest.mark.parametrize(
    ("kind", "command"),
    [
        ("service-flapping", ["registry", "register", "loop", "127.0.0.1:2", "--drain=10ms"]),
        ("election-flapping", ["elect", "loop", "a", "--once"]),
    ],
)
def test_a_crash_loop_keeps_its_start_and_its_dismissal_beyond_its_window(store, kind, command):
    window_seconds = 4

    def crash():
        store.run(*command, "--", "false", fails=True)
        return store.problems("--all")

    store.run("problems", "threshold", kind, f"{window_seconds}s")
    crash()
    first_failure = store.revision()
    [first] = until(crash)
    assert (first["kind"], first["severity"]) == (kind, "critical")
    assert first["revision"] <= first_failure
    store.run("problems", "dismiss", "loop")

    # By then, the search needs more than one replay of the history.
    while time.time() < first["since_ms"] / 1000 + 3 * window_seconds:
        [later] = until(crash)
        assert (later["kind"], later["since_ms"], later["is_dismissed"]) == (kind, first["since_ms"], True)

    store.run("problems", "restore", "loop")
    assert not until(crash)[0]["is_dismissed"]


def test_a_tiny_threshold_and_a_false_time_do_not_starve_the_search_for_other_starts(store):
    def put_down(service):
        record = {"Addr": "127.0.0.1:1", "Metadata": {"health": "DOWN", "since_ms": 1}}
        store.run("put", f"services/default/{service}/a", json.dumps(record))

    store.run("problems", "threshold", "service-lost", "1ms")
    store.run("put", ".folkmoot/recipes/services/default/greedy/.threshold.service-flapping", "1")
    starts = {}
    for service in "greedy", "victim":
        put_down(service)
        starts[service] = store.revision()
    # The history must be many thousand thresholds long.
    time.sleep(10)
    for service in starts:
        store.run("del", f"services/default/{service}/a")

    found = store.problems()
    assert {problem["subject"]["name"]: problem["revision"] for problem in found} == starts
    assert not any("begun earlier" in problem["cause"] for problem in found)


def test_runs_that_deployments_interrupt_are_no_problem(store):
    for number in range(3):
        script = f"touch run-{number}; exec {' '.join(FOREVER)}"
        replica = store.start("every", "sync", "100ms", "--grace=0s", "--", "sh", "-c", script)
        until((store.site.folder / f"run-{number}").exists)
        stop(replica)
    assert [run["state"] for run in store.read("job", "runs", "sync")] == ["interrupted"] * 3
    assert store.problems() == []


@pytest.mark.parametrize("is_old_etcd", [False, True])
def test_a_user_sees_only_the_problems_of_the_keys_that_it_may_read(site, is_old_etcd):
    if is_old_etcd:
        etcd = subprocess.check_output([ROOT / "scripts/setup", "which-etcd", "old"], text=True).strip()
        store = Store(site.member(etcd, flags=["--bcrypt-cost=4"]).start())
    else:
        store = Store(site.member(flags=[NO_SYNC, "--bcrypt-cost=4"]).start())

    for name in "mail", "payroll":
        add_dead_letter(store, name)
        store.run("put", f"config/{name}/head", "damaged")
    setup = ["user add root:secret", "user grant-role root root", "user add app:secret", "role add app"]
    for line in *setup, "user grant-role app app", "role permit app --queue mail --config mail":
        store.run(*line.split())

    own = {("queue-dead-letters", "mail"), ("damaged-record", "mail")}
    foreign = {("queue-dead-letters", "payroll"), ("damaged-record", "payroll")}
    assert store.kinds("--user=app:secret") == own | foreign

    store.run("auth", "enable")
    assert store.kinds("--user=app:secret") == own
    assert store.kinds("--user=root:secret") == own | foreign

    store.run("problems", "dismiss", "queue:payroll", "--user=app:secret", fails=True)
    store.run("problems", "dismiss", "queue:mail", "--user=app:secret")
    assert store.kinds("--user=root:secret") == foreign | {("damaged-record", "mail")}


def test_a_lost_service_outlasts_a_restart_and_a_compaction(member, store):
    store.run("problems", "threshold", "service-lost", f"{THRESHOLD_SECONDS}s")
    store.run("registry", "expect", "declared", "--min", 1)
    for name in "declared", "undeclared":
        store.run("registry", "register", name, "127.0.0.1:1", "--drain=10ms", "--", "false", fails=True)
    add_dead_letter(store, "mail")
    lasting = {("service-lost", "declared"), ("queue-dead-letters", "mail")}
    until(lambda: store.kinds() == lasting | {("service-lost", "undeclared")})
    before = store.problems()

    member.stop()
    member.start()
    assert store.problems() == before

    # The notes follow the list within a few seconds.
    until(lambda: store.run("get", ".folkmoot/recipes/services/", "--prefix").count("The last instance is gone") == 2)
    store.run("compact", member.put("unrelated", "key"), "--physical")
    assert store.problems() == before


def test_an_oversized_subject_and_a_low_limit_of_operations_hide_no_other_subject(site):
    member = site.member(flags=[NO_SYNC, "--max-txn-ops=8"]).start()
    names = [f"job-{number}" for number in range(10)]
    for name in names:
        member.put(f".folkmoot/recipes/{name}/job", "")
        member.put(f"{name}/last", "null")
    lease = member.call("lease/grant", TTL=600)["ID"]
    for number in range(9):
        member.put(f"config/huge/readers/{number}.json", "x" * (1 << 20), lease=lease)
    member.put("config/small/head", "damaged")

    others = {("unchecked", "huge"), ("damaged-record", "small")}
    assert Store(member).kinds() == {("job-without-replica", name) for name in names} | others


def test_the_id_of_one_port_shows_all_ports_of_its_instance(member, store):
    lease = member.call("lease/grant", TTL=600)["ID"]
    for name, port in ("web", 80), ("web", 81), ("other", 82):
        record = {"Addr": f"h:{port}", "Metadata": {"name": name, "workers": ["w 7 42@ up"]}}
        member.put(f"services/default/api/{name}-{port}", json.dumps(record), lease=lease)

    shown = store.read("instance", "show", "web-81")

    assert [entry["id"] for entry in shown["registrations"]] == ["web-80", "web-81"]


def test_reading_writes_nothing(member, store):
    member.put("/registry/pods/default/web", "pod")
    for has_recipes in False, True:
        if has_recipes:
            add_dead_letter(store, "mail")
        revision = store.revision()
        assert len(store.problems()) == len(store.read("inspect")["problems"]) == int(has_recipes)
        store.run("events", "--since=1h")
        member.request("/metrics")
        assert store.revision() == revision
