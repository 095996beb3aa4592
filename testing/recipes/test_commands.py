"""`folkmoot every`, the modes of `folkmoot lock`, and their rows in `folkmoot locks`."""

import json
import signal
from datetime import datetime, timedelta
from pathlib import Path

import pytest
from harness import FOLKMOOT, until

RECORD = "echo $FOLKMOOT_TICK $FOLKMOOT_ATTEMPT $FOLKMOOT_LOCK_REV $$ >> runs"


@pytest.fixture
def member(site):
    return site.member().start()


def start(member, line, script):
    """Runs a command of folkmoot in the background. Its session outlasts the test, unless `line` sets a TTL."""
    command, *words = line.split()
    flags = ["--endpoints", member.endpoint, "--command-timeout=60s", "--ttl=600"]
    log = member.site.folder / "log"
    return member.site.spawn(FOLKMOOT, command, *flags, *words, "--", "sh", "-c", script, log=log)


def runs(site, count):
    """Waits for `count` runs, and returns the tick, attempt, token and process id of each."""
    until(lambda: (site.folder / "runs").read_text().count("\n") >= count)
    return [line.split() for line in (site.folder / "runs").read_text().splitlines()[:count]]


def has_ended(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().split()[2] == "Z"
    except OSError:
        return True


def read(member, *words):
    return json.loads(member.run(*words, "-w", "json").splitlines()[0])


def holders(member):
    return [(one["name"], one["kind"], len(one["waiters"])) for one in read(member, "locks")]


def test_j_1_three_replicas_run_each_tick_once_and_in_order(site, member):
    replicas = [start(member, "every report 100ms --missed all", RECORD) for _ in range(3)]
    until(lambda: member.run("get", "--prefix", "report/members/").count("report/members/") == 3)
    done = runs(site, len(until(lambda: (site.folder / "runs").read_text()).splitlines()) + 10)
    ticks = [datetime.fromisoformat(tick) for tick, *_ in done]
    assert ticks == [ticks[0] + timedelta(milliseconds=100 * step) for step in range(len(done))]
    tokens = [int(token) for _, _, token, _ in done]
    assert tokens == sorted(set(tokens))
    for replica in replicas:
        replica.terminate()
        assert replica.wait(60) == 0
    assert member.run("get", "--prefix", "report/", "--keys-only").split() == ["report/last"]


def test_j_5_a_failed_run_is_recorded_and_the_job_continues(site, member):
    assert "has not run" in member.run("every", "report", "--last", fails=True)
    start(member, "every report 1s --repeat", f"{RECORD}; exit 3")
    assert [attempt for _, attempt, *_ in runs(site, 2)] == ["1", "1"]
    assert "exit code 3" in (site.folder / "log").read_text()
    failed = {"state": "failed", "error": "exit code 3"}
    until(lambda: failed.items() <= read(member, "every", "report", "--last").items())


def test_j_5_a_run_that_ends_on_a_full_store_is_recorded_later_and_not_repeated(site, member):
    start(member, "every report 100ms --repeat", f"{RECORD}; until [ -e go ]; do sleep 0.05; done")
    runs(site, 1)
    alarm = {"memberID": member.call("maintenance/status")["header"]["member_id"], "alarm": "NOSPACE"}
    member.call("maintenance/alarm", action="ACTIVATE", **alarm)
    (site.folder / "go").touch()
    until(lambda: "result of the work was not stored" in (site.folder / "log").read_text())
    member.call("maintenance/alarm", action="DEACTIVATE", **alarm)
    assert [attempt for _, attempt, *_ in runs(site, 2)] == ["1", "1"]


@pytest.mark.parametrize("how", ["SIGTERM", "SIGKILL", "SIGSTOP"])
def test_j_4_an_interrupted_command_ends_and_its_tick_is_repeated(site, member, how):
    ttl = 5 if how == "SIGSTOP" else 600
    first = start(member, f"every report 100ms --repeat --ttl={ttl}", f"{RECORD}; exec sleep 600")
    [(tick, _, _, pid)] = runs(site, 1)
    first.send_signal(signal.Signals[how])
    until(lambda: has_ended(pid))
    until(lambda: "interrupted" in member.run("every", "report", "--last"))
    start(member, "every report 100ms --repeat", RECORD)
    assert runs(site, 2)[1][:2] == [tick, "2"]


def test_j_2_a_lost_claim_stops_the_command_and_the_job_continues(site, member):
    start(member, "every report 100ms", f"echo $FOLKMOOT_LOCK_KEY > key; {RECORD}; exec sleep 600")
    [(tick, _, token, pid)] = runs(site, 1)
    assert [(job["kind"], job["token"], job["waiters"]) for job in read(member, "locks")] == [("job", int(token), [])]
    member.run("del", (site.folder / "key").read_text().strip())
    assert runs(site, 2)[1][0] != tick and has_ended(pid)


def test_j_6_invalid_jobs_and_modes_are_rejected(member):
    for words, text in [
        (["every", "j", "0 0 30 2 *"], "0 0 30 2 *"),
        (["every", "j", "0 0 * * *", "--time-zone=Mars/Olympus"], "Mars/Olympus"),
        (["every", "j", "1d", "--time-zone=Europe/Berlin"], "time zone"),
        (["every", "j"], "SCHEDULE"),
        (["every", "j", "1s", "--last"], "--last"),
        (["lock", "--limit=0", "l"], "--limit"),
        (["lock", "--read", "--write", "l"], "--write"),
    ]:
        assert text in member.run(*words, "--", "true", fails=True)
    assert member.keys() == []


def test_se_1_a_semaphore_admits_its_limit(site, member):
    clients = []
    for count, waiters in [(1, 0), (2, 0), (2, 1)]:
        clients.append(start(member, "lock --limit=2 pool", "echo $FOLKMOOT_LOCK_KEY >> runs; exec sleep 600"))
        expected = [("pool", "semaphore", waiters)] * count
        until(lambda expected=expected: holders(member) == expected)
        runs(site, count)
    member.run("lock", "--try", "--limit=9", "pool", "true", fails=True)
    clients[1].terminate()
    left = read(member, "history", runs(site, 3)[1][0])[0]["time_ms"]
    clients[0].terminate()
    clients[0].wait(60)
    assert [one["since_ms"] for one in read(member, "locks")] == [left]


def test_rw_1_readers_share_until_a_writer_waits(member):
    reader = start(member, "lock --read db", "exec sleep 600")
    until(lambda: holders(member) == [("db", "read", 0)])
    member.run("lock", "--try", "--read", "db", "true")
    start(member, "lock --write db", "exec sleep 600")
    until(lambda: holders(member) == [("db", "read", 1)])
    member.run("lock", "--try", "--read", "db", "true", fails=True)
    reader.terminate()
    until(lambda: holders(member) == [("db", "write", 0)])


def test_m_14_each_recipe_is_listed_and_similar_keys_are_not(member):
    member.call("lease/grant", ID=0xAB, TTL=600)
    leased = {"gate/waiters/ab": "2", "idle/members/ab": "1h", "mail/claims/7": "a", "sync/members/ab": "4f2c:17"}
    leased |= {"work/members/ab": "16", "work/partitions/10": "a", "work/partitions/9": "a", "x/runner": "a"}
    for key, value in leased.items():
        member.put(key, value, lease=0xAB)
    for key in ["mail/items/7", "insurance/claims/1", "insurance/items/1"]:
        member.put(key, "")
    assert holders(member) == [
        ("gate", "barrier", 1),
        ("idle", "job", 1),
        ("mail", "message", 0),
        ("sync/members", "lock", 0),
        ("work/9", "partition", 0),
        ("work/10", "partition", 0),
    ]
    assert member.run("locks", "idle").splitlines()[1].split() == ["idle", "job", "-", "-", "-", "1:", "1h"]
    member.put("gate/ready", "")
    assert holders(member)[0] == ("gate", "barrier", 0)


def test_j_1_a_paused_replica_repeats_no_tick_after_the_record_was_deleted(site, member):
    line, script = "every report 100ms --missed all", f"{RECORD}; until [ -e go ]; do sleep 0.05; done"
    first = start(member, line, script)
    runs(site, 1)
    paused = start(member, line, script)
    until(lambda: member.run("get", "--prefix", "report/members/").count("report/members/") == 2)
    paused.send_signal(signal.SIGSTOP)
    since = datetime.now().astimezone()
    (site.folder / "go").touch()
    until(lambda: datetime.fromisoformat((site.folder / "runs").read_text().split()[-4]) > since)
    first.terminate()
    first.wait(60)
    member.run("del", "report/last")
    count = (site.folder / "runs").read_text().count("\n") + 3
    paused.send_signal(signal.SIGCONT)
    assert len({tick for tick, *_ in runs(site, count)}) == count
