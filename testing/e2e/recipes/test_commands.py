"""`folkmoot every`, `job`, `queue` and `elect`, the modes of `folkmoot lock`, and their rows in `folkmoot locks`."""

import json
import signal
import sys
from datetime import datetime, timedelta
from pathlib import Path

import folkmoot.sync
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
    assert [(job["name"], job["state"]) for job in read(member, "job", "list")] == [("report", "no-replicas")]
    assert "no replica" in member.run("job", "run", "report", fails=True)
    member.run("job", "delete", "report")
    assert member.keys() == []


def test_j_5_a_failed_run_is_recorded_and_the_job_continues(site, member):
    assert "has not run" in member.run("job", "runs", "report", fails=True)
    start(member, "every report 1s --repeat", f"{RECORD}; exit 3")
    # A stall of this machine counts as an outage, so a second attempt may come before the next tick.
    assert any(runs(site, count)[-1][1] == "1" for count in (2, 3, 4))
    assert "exit code 3" in (site.folder / "log").read_text()
    failed = {"state": "failed", "error": "exit code 3"}
    until(lambda: failed.items() <= read(member, "job", "runs", "report")[-1].items())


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
    first = start(member, f"every report 100ms --repeat --grace=0 --ttl={ttl}", f"{RECORD}; exec sleep 600")
    [(tick, _, _, pid)] = runs(site, 1)
    first.send_signal(signal.Signals[how])
    until(lambda: has_ended(pid))
    until(lambda: "interrupted" in member.run("job", "runs", "report"))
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
        (["every", "j", "1s", "--time-limit=0"], "--time-limit"),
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


def test_j_10_a_command_that_ignores_its_time_limit_is_killed_before_the_next_run(site, member):
    start(member, "every report 100ms --time-limit=1s --kill-after=100ms", f"trap '' TERM; {RECORD}; sleep 600")
    assert has_ended(runs(site, 2)[0][-1])
    first = read(member, "job", "runs", "report")[-1]
    assert first["state"] == "failed" and "time limit" in first["error"] and first["duration_ms"] >= 1000
    until(lambda: "ticks pass" in (site.folder / "log").read_text())


@pytest.mark.parametrize(("code", "state"), [(0, "succeeded"), (3, "failed")])
def test_j_11_a_signal_lets_the_command_finish(site, member, code, state):
    # The command's parent is the watchdog, whose parent is folkmoot.
    script = f"kill $(ps -o ppid= -p $PPID); sleep 0.5; exit {code}"
    replica = start(member, "every report 100ms --grace=60s", script)
    assert replica.wait(60) == 0
    assert [run["state"] for run in read(member, "job", "runs", "report")] == [state]


def test_j_13_an_operator_runs_a_paused_job(site, member):
    assert "not found" in member.run("job", "pause", "report", fails=True)
    start(member, "every report 440000h", RECORD)
    until(lambda: "idle" in member.run("job", "list"))
    member.run("job", "pause", "report")
    member.run("job", "run", "report")
    until(lambda: member.run("job", "list").split()[-1] == "succeeded")
    assert read(member, "job", "list")[0]["state"] == "paused"
    member.run("job", "resume", "report")
    assert read(member, "job", "list")[0]["state"] == "idle"
    assert "still has replicas" in member.run("job", "delete", "report", fails=True)


def test_j_13_an_operator_runs_past_ticks_again(site, member):
    start(member, "every report @yearly --time-zone=Asia/Tokyo --retries=1 --retry-delay=0", f"{RECORD}; false")
    until(lambda: "idle" in member.run("job", "list"))
    error = member.run("job", "run", "report", "--tick=2021-01-01T00:00Z", fails=True)
    assert "previous=2020-12-31T15:00:00Z" in error
    assert "between 1970 and now" in member.run("job", "run", "report", "--tick=2999-12-31T15:00Z", fails=True)

    ticks = ["2019-12-31T15:00:00Z", "2020-12-31T15:00:00Z"]
    for tick in ticks:
        member.run("job", "run", "report", "--tick", tick)
    assert [run[:2] for run in runs(site, 4)] == [[tick, attempt] for tick in ticks for attempt in "12"]


def test_j_13_a_tick_that_is_still_to_run_cannot_be_requested(member):
    start(member, "every report 1s --missed=all", RECORD)
    until(lambda: "succeeded" in member.run("job", "list"))
    member.run("job", "pause", "report")
    tick = member.run("job", "next", "1s", "--limit=1").strip()

    def refusal():
        return member.run("job", "run", "report", "--tick", tick, fails=True)

    until(lambda: "hasn't reached this tick" in refusal())


def test_j_6_a_time_zone_needs_no_file(site):
    # A database that has only one zone, whatever this machine has.
    (site.folder / "zones").mkdir()
    (site.folder / "zones/Other").write_bytes(b"TZif")
    site.env["TZDIR"] = str(site.folder / "zones")
    ticks = site.run("job", "next", "@daily", "--time-zone=Europe/Berlin", "--after=2024-07-01T00:00Z", "--limit=1")
    assert ticks == "2024-07-01T22:00:00Z\n"


def test_e_8_a_command_leads_again_after_a_loss_and_after_a_full_store(site, member):
    put = f"{FOLKMOOT} --endpoints {member.endpoint} put cursor 1 >/dev/null"
    start(member, "elect e host-a", f"echo $FOLKMOOT_LEADER_KEY >> runs; while {put}; do sleep 0.1; done; exit 1")
    [[key]] = runs(site, 1)
    assert holders(member) == [("e", "election", 0)]
    member.run("del", key)
    runs(site, 2)

    alarm = {"memberID": member.call("maintenance/status")["header"]["member_id"], "alarm": "NOSPACE"}
    member.call("maintenance/alarm", action="ACTIVATE", **alarm)
    until(lambda: "failed during an outage" in (site.folder / "log").read_text())
    member.call("maintenance/alarm", action="DEACTIVATE", **alarm)
    runs(site, 3)
    assert [one["kind"] for one in read(member, "locks", "--recorded")] == ["election"]


def test_e_8_a_started_command_is_restarted_until_it_succeeds(site, member):
    leader = start(member, "elect e host-a", "[ -e runs ] || sleep 1; echo run >> runs; [ $(wc -l < runs) = 7 ]")
    until(lambda: leader.poll() is not None)
    assert leader.returncode == 0


def test_e_8_a_command_that_never_starts_ends_with_its_code_after_five_runs(site, member):
    # On a busy machine, a run can take a second. The sixth run then succeeds, and the test tries again.
    def gives_up():
        (site.folder / "runs").unlink(missing_ok=True)
        return start(member, "elect e host-a", "echo run >> runs; [ $(wc -l < runs) = 6 ] || exit 9").wait() == 9

    until(gives_up)
    assert (site.folder / "runs").read_text().count("run") == 5


def test_q_5_an_operator_reads_retries_and_deletes_dead_letters(member):
    with folkmoot.sync.Client(member.endpoint) as client:
        for value in "first", "second", "third":
            client.enqueue("mail", value)
            held = client.receive("mail", max_attempts=1)
            if value != "third":
                held.release()
        assert read(member, "queue", "list") == [{"name": "mail", "messages": 1, "held": 1, "retrying": 0, "dead": 2}]

        first, _, third = (message["id"] for message in read(member, "queue", "show", "mail"))
        assert member.run("queue", "show", "mail", first) == "first"
        assert "in use" in member.run("queue", "delete", "mail", third, fails=True)
        assert "typo" in member.run("queue", "delete", "mail", first, "typo", fails=True)
        assert read(member, "queue", "delete", "mail", first) == {"deleted": 1}
        assert read(member, "queue", "retry", "mail", "--dead") == {"retried": 1}
        with client.receive("mail") as message:
            assert (message.value, message.attempt) == (b"second", 1)
        held.ack()


def test_q_5_an_operator_fills_purges_and_deletes_a_queue(member):
    for command in "purge", "delete":
        assert "not found" in member.run("queue", command, "mail", fails=True)
    ids = [member.run("queue", "enqueue", "mail", value).strip() for value in ("first", "second", "third")]
    with folkmoot.sync.Client(member.endpoint) as client, client.receive("mail") as message:
        assert (message.id, message.value) == (ids[0], b"first")
        message.reject("no such user")

    assert "messages=2 dead=1" in member.run("queue", "delete", "mail", fails=True)
    assert read(member, "queue", "purge", "mail") == {"deleted": 2}
    assert [(one["id"], one["error"]) for one in read(member, "queue", "show", "mail")] == [(ids[0], "no such user")]
    member.run("queue", "delete", "mail", "--dead")
    member.run("queue", "delete", "mail")
    assert member.keys() == []


WORKER = """
import asyncio, os, signal, sys, folkmoot

async def work(message):
    print(message.value.decode(), flush=True)
    await asyncio.sleep(0.2 if message.value == b"poison" else 1)
    if message.value == b"poison":
        os.kill(os.getpid(), signal.SIGKILL)

async def main():
    async with folkmoot.Client(sys.argv[1]) as client:
        await asyncio.gather(*(client.consume("mail", work, ttl=5, retry_delay=0, max_attempts=2) for _ in range(4)))

asyncio.run(main())
"""


def test_q_8_only_the_message_that_crashes_its_process_dies(site, member):
    for value in "a", "b", "poison", "c":
        member.run("queue", "enqueue", "mail", value)
    worker = None

    def is_empty():
        nonlocal worker
        if worker is None or worker.poll() is not None:
            worker = site.spawn(sys.executable, "-c", WORKER, member.endpoint, log=site.folder / "log")
        return read(member, "queue", "list")[0]["messages"] == 0

    until(is_empty)
    [dead] = read(member, "queue", "show", "mail")
    assert member.run("queue", "show", "mail", dead["id"]) == "poison" and "died" in dead["error"]


LEAKING_JOB = """
import sys, folkmoot.sync

client = folkmoot.sync.Client(sys.argv[1])
config = client.config("shop").typed(dict, age_key_file=sys.argv[2]).current
client.enqueue("mail", "task")
client.receive("mail").reject(f"refused {config!r}")

def work(tick):
    raise RuntimeError(f"refused {config!r} at postgres://app:hunter2@db/shop")

client.every("report", "100ms", work)
"""


def test_c_21_no_stored_error_has_a_secret_that_the_process_has_loaded(site, member):
    (site.folder / "schema").write_text(json.dumps({"properties": {"pin": {"writeOnly": True}}}))
    member.run("config", "schema", "set", "shop", "schema")
    member.run("config", "recipients", "set", "shop", site.run("config", "keygen", "key").split()[0])
    for path, value in ("pin", "hunter3"), ("smtp_password", "hunter4"), ("host", "db.example"):
        member.run("config", "set", "shop", path, value)

    site.spawn(sys.executable, "-c", LEAKING_JOB, member.endpoint, "key", log=site.folder / "log")
    until(lambda: member.run("get", "report/runs/", "--prefix"))
    for prefix in "report/", "mail/":
        stored = member.run("get", prefix, "--prefix")
        assert "refused" in stored and "db.example" in stored and "hunter" not in stored


def test_q_4_messages_that_fit_into_no_request_block_no_other(member):
    request_bytes_max = 1536 * 1024
    with folkmoot.sync.Client(member.endpoint) as client:
        client.put("mail/items/" + "x" * (request_bytes_max // 4), "huge id")
        client.enqueue("mail", bytes(request_bytes_max - 100))
        client.receive("mail", max_attempts=1).release()
        client.enqueue("mail", "small")
        with client.receive("mail", max_attempts=1) as kept, client.receive("mail", max_attempts=1) as small:
            assert (kept.attempt, small.value) == (2, b"small")


def test_m_15_a_recipe_needs_no_right_to_its_record(site):
    member = site.member().start("--bcrypt-cost=4")
    setup = ["user add root:secret", "user grant-role root root", "user add app:secret", "role add app"]
    rights = ["role permit app --job listed", "role grant-permission app readwrite unlisted/ --prefix"]
    for line in *setup, "user grant-role app app", *rights, "auth enable":
        member.run(*line.split())
    for line in "every listed 100ms", "every unlisted/job 100ms", "elect unlisted/election v":
        start(member, f"{line} --user=app:secret", "echo started >> runs; exec sleep 600")
    runs(site, 3)
    assert [job["name"] for job in read(member, "job", "list", "--user=root:secret")] == ["listed"]
