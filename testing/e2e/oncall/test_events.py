"""`folkmoot events` against real members: the sentences, and that a follower neither loses nor repeats an event."""

import json
import shutil
import signal

import pytest
from harness import HANG_SECONDS, b64, start_all, until

RECORD = '{"Addr":"127.0.0.1:80"}'
# Appends the event to a file. Fails while the file `refuse` exists.
HOOK = 'test ! -e refuse && cat >> delivered && echo "$FOLKMOOT_EVENT_KIND $FOLKMOOT_EVENT_INSTANCE" >> variables'


@pytest.fixture
def member(site):
    return site.member().start("--unsafe-no-fsync")


def parse(text):
    """Returns the events among whole lines of output."""
    return [json.loads(line) for line in text.splitlines(keepends=True) if line[0] == "{" and line[-1] == "\n"]


def events(member, *words):
    return parse(member.run("events", "-w", "json", *words))


def kinds(found):
    return [event["kind"] for event in found]


def in_file(path):
    return parse(path.read_text()) if path.exists() else []


def labels(path):
    """Returns the instance of each event in a file, or its kind if it has none."""
    return [event["instance"] or event["kind"] for event in in_file(path)]


def spawn(member, *words, log="other.log"):
    site = member.site
    return site.spawn(site.folkmoot, "--endpoints", member.endpoint, *words, log=site.folder / log)


def follow(member, *words):
    """Starts a follower that logs to `follow.log`, and waits until it has a position."""
    process = spawn(member, "events", "-w", "json", "--state-file=state", *words, log="follow.log")
    until((member.site.folder / "state").exists)
    return process


def stop(process):
    process.terminate()
    return process.wait(HANG_SECONDS)


def register(member, name, **fields):
    return member.put(f"services/default/web/{name}", RECORD, **fields)


@pytest.mark.parametrize("command", [[], ["--", "sleep", "600"]])
def test_a_follower_reports_the_crash_of_a_leader_that_was_elected_before_it_started(member, command):
    leader = spawn(member, "elect", "--ttl=5s", "boss", "host-a", *command)
    until(lambda: events(member, "boss"))
    follow(member, "--follow", "boss")

    leader.kill()
    followed = until(lambda: in_file(member.site.folder / "follow.log"))
    assert kinds(followed) == ["leader-lost"]


def test_an_incident_is_told_in_order(member):
    member.run("config", "set", "shop", "token", "SEKRET", "--message", "rotate the token")
    member.put("config/shop/items/limit", "SEKRET")
    register(member, "a", lease=member.call("lease/grant", TTL=1)["ID"])
    until(lambda: "instance-lost" in kinds(events(member, "web")))

    leader = spawn(member, "elect", "boss", "host-a")
    until(lambda: events(member, "boss"))
    stop(leader)

    replica = spawn(member, "every", "bill", "0 0 1 1 *", "--", "false")
    until(lambda: events(member, "bill"))
    member.run("job", "run", "bill")
    until(lambda: "run-failed" in kinds(events(member, "bill")))
    stop(replica)
    member.run("job", "delete", "bill")

    found = events(member)
    assert "member-started" in kinds(found)
    of_keys = [event for event in found if event["subject"]["kind"] != "store"]
    assert kinds(of_keys) == [
        *["release-published", "items-changed", "instance-registered", "instance-lost"],
        *["leader-elected", "leader-resigned", "job-created", "run-requested", "run-failed", "job-deleted"],
    ]
    assert all(event["time_ms"] for event in found)

    text = member.run("events")
    assert "rotate the token" in text and "Leader host-a of election boss resigned." in text
    assert "SEKRET" not in text
    assert kinds(events(member, "--bad")) == ["instance-lost", "run-failed"]
    assert "omitted=3" in member.run("events", "job:", "--limit=1")

    member.run("compact", register(member, "b"))
    assert "compacted" in member.run("events")


def test_a_user_sees_only_the_events_of_readable_keys(member):
    register(member, "a")
    member.put("services/default/billing/b", RECORD)
    for line in [
        "user add root:secret",
        "user add kim:secret",
        "role add web",
        "role grant-permission web read services/default/web/ --prefix",
        "user grant-role kim web",
        "auth enable",
    ]:
        member.run(*line.split())
    assert [event["instance"] for event in events(member, "service:", "--user=kim:secret")] == ["a"]


def test_the_events_of_members_are_merged(site):
    members = start_all(site.cluster(flags=["--unsafe-no-fsync"]))
    endpoints = ",".join(member.endpoint for member in members)
    found = parse(site.run("events", "store:", "-w", "json", "--endpoints", endpoints))
    started = [event["subject"]["name"] for event in found if event["kind"] == "member-started"]
    assert sorted(started) == sorted(member.name for member in members)


def test_a_follower_continues_after_an_outage_a_compaction_and_a_restoration(site, member):
    log = site.folder / "follow.log"
    register(member, "before")
    follower = follow(member, "service:", "--follow")
    register(member, "a")
    until(lambda: labels(log) == ["a"])
    member.run("snapshot", "save", "backup")

    member.stop()
    member.start()
    register(member, "b")
    until(lambda: labels(log) == ["a", "b"])

    assert stop(follower) == 0
    member.run("compact", register(member, "compacted"))
    register(member, "c")
    follow(member, "service:", "--follow")
    until(lambda: labels(log) == ["a", "b", "gap", "c"])

    member.stop()
    shutil.rmtree(member.data_dir)
    site.run("snapshot", "restore", "backup", *member.identity())
    member.start()
    register(member, "d")
    until(lambda: labels(log)[-1] == "d")
    assert [label for label in labels(log)[4:] if label != "gap"] == ["d"]
    assert "restored" in in_file(log)[4]["text"]


def test_a_follower_that_starts_in_an_outage_waits_and_loses_nothing(site, member):
    log = site.folder / "follow.log"
    register(member, "before")
    member.stop()
    follower = spawn(member, "events", "web", "--follow", "-w", "json", "--command-timeout=1s", log="follow.log")
    until(lambda: "waiting for it" in log.read_text())

    # The event happens before the follower can connect.
    follower.send_signal(signal.SIGSTOP)
    member.start()
    register(member, "a")
    follower.send_signal(signal.SIGCONT)
    until(lambda: labels(log) == ["a"])


def test_a_follower_refuses_at_its_start_what_cannot_work(member):
    follow(member, "--follow")
    assert "another process uses" in member.run("events", "--follow", "--state-file=state", fails=True)
    assert "no such executable" in member.run("events", "--", "no-such-program", fails=True)
    assert "write job:x" in member.run("events", "jobs:x", "--follow", fails=True)
    assert 'no events of "job:x"' in member.run("events", "job:x")

    member.run("user", "add", "root:secret")
    member.run("auth", "enable")
    assert "password" in member.run("events", "--follow", "--user=root:wrong", fails=True)


def test_a_follower_notices_a_new_job(site, member):
    follow(member, "job:", "--follow")
    member.put(".folkmoot/recipes/bill/job", "")
    member.put("bill/last", "null")
    member.put("bill/paused", "")
    until(lambda: labels(site.folder / "follow.log") == ["job-created", "job-paused"])


def test_a_command_receives_each_event_once_also_across_a_restart_within_a_revision(site, member):
    delivered = site.folder / "delivered"
    refuse = site.folder / "refuse"
    hook = f'{HOOK} && if [ "$FOLKMOOT_EVENT_INSTANCE" = a ]; then touch refuse; fi'
    register(member, "before")
    follower = follow(member, "web", "--attempts=0", "--", "sh", "-c", hook)

    puts = [{"request_put": {"key": b64(f"services/default/web/{name}"), "value": b64(RECORD)}} for name in "ab"]
    member.call("kv/txn", success=puts)
    until(lambda: "retrying" in (site.folder / "follow.log").read_text())
    assert stop(follower) == 0

    refuse.unlink()
    register(member, "$(touch injected)")
    follower = follow(member, "web", "--", "sh", "-c", HOOK)
    until(lambda: len(labels(delivered)) >= 3)
    assert stop(follower) == 0
    assert labels(delivered) == ["a", "b", "$(touch injected)"]
    assert (site.folder / "variables").read_text().splitlines()[1] == "instance-registered b"
    assert not (site.folder / "injected").exists()


def test_an_event_whose_command_hangs_is_reported_and_the_next_one_is_delivered(site, member):
    hook = f'if [ "$FOLKMOOT_EVENT_INSTANCE" = a ]; then sleep 600; fi; {HOOK}'
    follower = follow(member, "web", "--attempts=1", "--timeout=2s", "--", "sh", "-c", hook)
    register(member, "a")
    register(member, "b")
    until(lambda: labels(site.folder / "delivered") == ["b"])

    assert stop(follower) == 1
    assert "event was not delivered: command exceeded --timeout" in (site.folder / "follow.log").read_text()


def test_on_etcd_only_new_events_are_known(site):
    member = site.member("etcd").start()
    assert "records no times" in member.run("events", fails=True)

    log = site.folder / "follow.log"
    spawn(member, "events", "--follow", "-w", "json", log="follow.log")
    # Without a state file, only an event shows that the follower has started.
    numbers = iter(range(1_000_000))
    until(lambda: register(member, next(numbers)) and labels(log))

    member.put(".folkmoot/recipes/bill/job", "")
    member.put("bill/paused", "")
    until(lambda: "job-paused" in labels(log))
    assert in_file(log)[0]["time_ms"] is None
