"""The metric `folkmoot_problems` of real members."""

import json
import re

from harness import HANG_SECONDS, b64, start_all, until

SERIES = re.compile(
    r'^folkmoot_problems\{kind="([^"]*)",severity="\w+",subject="(.*)",subject_kind="\w+"\} (\d+)$', re.M
)
HEALTHY = '{"Addr":"127.0.0.1:80"}'
DOWN = '{"Addr":"127.0.0.1:80","Metadata":{"health":"DOWN"}}'


def metrics(member):
    return member.request("/metrics").decode()


def problems(member):
    """Returns the series above 0 as a map from kind and subject to the count."""
    return {(kind, subject): int(count) for kind, subject, count in SERIES.findall(metrics(member)) if count != "0"}


def scanning(members):
    return [member for member in members if "\nfolkmoot_problems_age_seconds " in metrics(member)]


def test_the_leader_counts_problems_without_a_login_and_names_no_subject(site):
    members = start_all(site.cluster())
    members[0].run("user", "add", "root:secret")
    members[0].run("auth", "enable")
    site.env["ETCDCTL_USER"] = "root:secret"
    members[0].run("registry", "expect", "payments", "--min", "2")

    [leader] = until(lambda: [member for member in members if problems(member)])
    assert list(problems(leader).values()) == [1]
    assert "payments" not in metrics(leader)

    leader.stop()
    others = [member for member in members if member is not leader]
    [successor] = until(lambda: [member for member in others if problems(member)])
    assert scanning(others) == [successor]

    successor.run("problems", "dismiss", "payments")
    until(lambda: not problems(successor))


def test_a_killed_instance_counts_as_lost_also_if_it_has_logged_in(site):
    member = site.member().start()
    member.run("user", "add", "root:secret")
    member.run("auth", "enable")
    site.env["ETCDCTL_USER"] = "root:secret"
    # Only the end of its connection can remove this instance in time.
    register = ["registry", "register", "payments", "127.0.0.7:80", "--ttl=1h", "--endpoints", member.endpoint]
    instance = site.spawn(site.folkmoot, *register, log=site.folder / "instance.log")
    until(lambda: "payments" in member.run("registry", "list"))
    instance.kill()

    until(lambda: problems(member) == {("service-lost", "#1"): 1})

    def listed():
        [problem] = json.loads(member.run("problems", "-w", "json", fails=True))
        return problem["kind"], problem["since_ms"], problem["instance"]

    before = listed()
    revision = json.loads(member.run("put", "other", "key", "-w", "json"))["header"]["revision"]
    member.run("compact", revision, "--physical")
    assert listed() == before
    member.stop()
    member.start()
    assert listed() == before
    until(lambda: problems(member) == {("service-lost", "#1"): 1})

    assert "no such subject" in member.run("problems", "paymnets", fails=True)
    member.run("user", "add", "monitor:secret")
    root, site.env["ETCDCTL_USER"] = site.env["ETCDCTL_USER"], "monitor:secret"
    assert "may read none" in member.run("problems", fails=True)
    site.env["ETCDCTL_USER"] = root

    member.run("put", "services/default/payments/new", HEALTHY)
    assert "no problems" in member.run("problems", "payments")
    until(lambda: ".open." not in member.run("get", "--prefix", ".folkmoot/recipes/"))


def test_hundreds_of_incidents_keep_their_starts_and_so_their_dismissals(site):
    services = [f"services/default/s{number}" for number in range(300)]
    member = site.member().start(f"--max-txn-ops={len(services)}")
    member.run("problems", "threshold", "service-lost", "1ms")

    def put_all(keys, value):
        member.call("kv/txn", success=[{"request_put": {"key": b64(key), "value": b64(value)}} for key in keys])

    put_all([f"{service}/a" for service in services], DOWN)
    put_all([f".folkmoot/recipes/{service}/.dismissed.service-down" for service in services[1:]], "1")
    member.run("delete", "--prefix", "services/")

    # A busy machine needs many rounds, with a pause after each.
    until(lambda: problems(member) == {("service-lost", "#1"): 1}, 4 * HANG_SECONDS)


def test_subjects_are_named_on_request(site):
    member = site.member().start("--problem-metrics=subjects")
    silent = site.member().start("--problem-metrics=off")
    for store in silent, member:
        store.run("registry", "expect", "payments", "--min", "2")
        store.put("services/default/payments/one", HEALTHY)

    until(lambda: problems(member) == {("service-below-minimum", "payments"): 1})
    assert not scanning([silent])

    assert 'severity="warning",subject="payments",subject_kind="service"} 1' in metrics(member)

    member.put("services/default/payments/two", HEALTHY)
    until(lambda: not problems(member))


def test_skipped_ticks_and_a_queue_without_a_consumer_are_measured(site):
    member = site.member().start("--problem-metrics=subjects")
    member.put(".folkmoot/recipes/mail/queue", "")
    member.put("mail/items/1", "a")
    member.put("mail/items/2", "b")
    every = ["every", "slow", "100ms", "--endpoints", member.endpoint, "--", "sleep", "1"]
    site.spawn(site.folkmoot, *every, log=site.folder / "job.log")

    def value(name, subject):
        found = re.search(rf'^folkmoot_{name}\{{subject="{subject}"\}} (\d+)$', metrics(member), re.M)
        return found and int(found[1])

    until(lambda: value("queue_messages", "mail") == 2 and value("queue_oldest_message_age_seconds", "mail"))
    until(lambda: value("job_skipped_ticks_total", "slow"))
    assert "the previous run took too long" in member.run("events", "job:slow")

    member.run("delete", "--prefix", "mail/items/")
    until(lambda: value("queue_messages", "mail") == value("queue_oldest_message_age_seconds", "mail") == 0)


def test_a_store_without_recipes_receives_no_call(site):
    member = site.member().start()
    member.put("/registry/pods/default/web", "x")

    def calls():
        return re.findall(r"^grpc_server_started_total\{.*$", metrics(member), re.M)

    def age():
        return [int(seconds) for seconds in re.findall(r"^folkmoot_problems_age_seconds (\d+)$", metrics(member), re.M)]

    before = calls()
    # The age returns to 0 with each round.
    until(lambda: age() > [0])
    until(lambda: age() == [0])
    assert calls() == before
