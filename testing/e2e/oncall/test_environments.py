"""Problems, events and metrics across environments."""

import json
import re
import shlex
import subprocess

import pytest
from browser import console
from harness import ROOT, Member, Site, b64, until
from incidents import Store
from test_metric import DOWN, HEALTHY, metrics

PREFIX = ".folkmoot/environments/"
SERIES = re.compile(r'^folkmoot_problems\{environment="([^"]*)",kind="([^"]*)",.* 1$', re.M)


def put_all(member: Member, values: dict[str, str]) -> None:
    puts = [{"request_put": {"key": b64(key), "value": b64(value)}} for key, value in values.items()]
    for start in range(0, len(puts), 100):
        member.call("kv/txn", success=puts[start : start + 100])


def service(environment: str, record: str = DOWN) -> dict[str, str]:
    """Returns the keys of a service whose problem is due at once."""
    prefix = f"{PREFIX}{environment}/" if environment else ""
    thresholds = {f"{prefix}.folkmoot/recipes/.all/.threshold.service-{kind}": "0" for kind in ("down", "lost")}
    return {f"{prefix}services/default/api/one": record, **thresholds}


def places(store: Store, *words: str) -> list[str]:
    return [problem.get("environment", "") for problem in store.problems(*words)]


def series(member: Member) -> dict[str, str]:
    return dict(SERIES.findall(metrics(member)))


@pytest.mark.parametrize("is_etcd", [False, True])
def test_a_user_gets_the_environments_that_it_may_read_and_their_problems(site: Site, is_etcd: bool) -> None:
    etcd = subprocess.check_output([ROOT / "scripts/setup", "which-etcd"], text=True).strip() if is_etcd else None
    member = site.member(etcd, flags=["--bcrypt-cost=4"]).start()
    store = Store(member)
    assert store.read("environment", "list") == []
    # These sort around each other's slash, and some keys lie in no environment.
    names = ["prod", "prod-eu", "prod.2", "prod0", "staging"]
    for name in "", *names:
        put_all(member, service(name))
    put_all(member, {f"{PREFIX}{folder}{number}": "" for folder in ("prod/k", "Bad/", "x") for number in range(20)})

    listed = store.read("environment", "list")
    assert [(row["name"], row["keys"]) for row in listed] == [(name, 23 if name == "prod" else 3) for name in names]
    assert places(store) == places(store, "api") == ["", *names]
    assert places(store, "--environment=prod") == ["prod"]
    assert re.search(r"ENVIRONMENT.*\nstaging +service api +service-down", store.run("problems", fails=True), re.S)

    store.run("put", "--environment=staging", "services/default/api/only-here", DOWN)
    _, *advice = shlex.split(store.problems()[-1]["command"])
    assert "only-here" in store.run(*advice)

    store.run("problems", "dismiss", "api", "--environment=prod")
    store.run("problems", "dismiss", "api")
    assert places(store) == names[1:]

    for line in "user add root:x", "user add kim:x", "role add team", "user grant-role kim team":
        store.run(*line.split())
    for prefix in "staging/services/", "staging/.folkmoot/", "prod0/", "empty/":
        store.run("role", "grant-permission", "team", "read", PREFIX + prefix, "--prefix")
    store.run("auth", "enable")
    listed = store.read("environment", "list", "--user=kim:x")
    assert {row["name"]: row["is_fully_readable"] for row in listed} == {"empty": True, "prod0": True, "staging": False}
    assert places(store, "--user=kim:x") == ["prod0", "staging"]
    assert "may read none" in store.run("problems", "--user=kim:x", "--environment=prod", fails=True)


def test_a_crash_that_leaves_its_environment_empty_is_reported_and_outlasts_a_compaction(site: Site) -> None:
    member = site.member().start()
    store = Store(member)
    put_all(member, service("calm", HEALTHY))
    instance = store.register("api", "--environment=prod", "--ttl=1h")
    until(lambda: store.count(f"{PREFIX}prod/services/"))
    instance.kill()
    until(lambda: series(member) == {"prod": "service-lost"})

    [before] = store.problems()
    store.run("compact", member.put("other", "key"), "--physical")
    [after] = store.problems()
    assert (after["environment"], after["since_ms"]) == ("prod", before["since_ms"])

    # The Raft leader has skipped this environment while it was quiet.
    put_all(member, service("calm") | service("prod", HEALTHY))
    until(lambda: series(member) == {"calm": "service-down"})
    until(lambda: ".open." not in store.run("get", "--prefix", "--keys-only", f"{PREFIX}prod/"))


def test_an_environment_with_only_deleted_keys_is_checked(site: Site) -> None:
    member = site.member().start("--problem-metrics=off")
    store = Store(member)
    put_all(member, {f"{PREFIX}{name}/services/default/api/one": DOWN for name in ("a", "b", "c")})
    for name in "a", "c":
        store.run("delete", "--environment", name, "services/default/api/one")

    assert [row["name"] for row in store.read("environment", "list")] == ["b"]
    until(lambda: places(store) == ["a", "c", "b"])


def test_a_new_scan_finds_the_crash_loop_of_an_environment_that_has_been_quiet_since(site: Site) -> None:
    member = site.member().start("--problem-metrics=off")
    put_all(member, service("calm", HEALTHY))
    for record in [HEALTHY, DOWN] * 3 + [HEALTHY]:
        put_all(member, service("prod", record))
    put_all(member, service("calm", HEALTHY))

    [problem] = Store(member).problems()

    assert (problem["environment"], problem["kind"]) == ("prod", "service-flapping")


def test_a_flood_in_one_of_many_environments_hides_no_other(site: Site) -> None:
    member = site.member().start()
    names = [f"e{number:02}" for number in range(30)]
    put_all(member, {key: value for name in names for key, value in service(name).items()})
    put_all(member, {f"{PREFIX}e00/services/default/s{number}/one": DOWN for number in range(1000)})

    found = Store(member).problems()

    assert {problem["environment"] for problem in found[:1000]} == set(names)
    assert [problem["cause"].split()[0] for problem in found[1000:]] == ["29", "1"]
    overview = console(member.url, "problems/list", prefix="")["problems"]
    assert {problem.get("environment") for problem in overview} >= set(names)
    until(lambda: sorted(series(member)) == names)


def test_events_instances_and_queues_stay_in_their_environment(site: Site) -> None:
    member = site.member().start("--problem-metrics=subjects")
    store = Store(member)
    site.env["FOLKMOOT_INSTANCE_ID"] = "web-1"
    store.start("lock", "--environment=prod", "--ttl=60", "migration")
    queue = {f"{PREFIX}prod/{key}": "" for key in (".folkmoot/recipes/mail/queue", "mail/items/1")}
    put_all(member, service("prod") | queue)
    until(lambda: "migration" in store.run("locks", "--environment=prod"))

    shown = json.loads(store.run("instance", "show", "web-1", "--environment=prod", "-w", "json"))
    assert [holding["name"] for holding in shown["holdings"]] == ["migration"]
    assert "service api" in store.run("events", "--environment=prod")
    for other in "", "staging":
        assert "instance not found" in store.run("instance", "show", "web-1", f"--environment={other}", fails=True)
        assert "api" not in store.run("events", f"--environment={other}")
    assert console(member.url, "locks/list", prefix="")["locks"] == []
    until(lambda: 'folkmoot_queue_messages{environment="prod",subject="mail"} 1' in metrics(member))
