"""Incidents of applications, caused with the command line, and the list of problems that must show them.

An incident is a generator. It causes its trouble, yields the problem that it expects, and then fixes the trouble.
"""

import json
import os
import random
import signal
import string
import subprocess
import threading
import time
from dataclasses import dataclass

from harness import HANG_SECONDS, until

START = int(os.environ.get("PROPTEST_RNG_SEED", "1"))
THRESHOLD_SECONDS = 1
"""Replaces the thresholds that would take minutes."""
SHORTENED = [
    "service-lost",
    "service-down",
    "service-below-minimum",
    "election-without-candidate",
    "partitions-unowned",
    "job-overdue",
    "job-without-replica",
    "job-runs-long",
    "readers-lag",
    "lock-held-long",
    "queue-old-message",
    "rollout-forgotten",
]
SECRET = "s3cret-value"
"""The value of messages and items. No problem may show it."""
FOREVER = ("sleep", "3600")
# The least TTL of a job. The other commands use it too.
TTL_SECONDS = 5
# Concurrent waits share one list of this age, because each list costs a process.
_LIST_SECONDS = 0.25


@dataclass
class Expected:
    kind: str
    cause: str = ""
    """A part of the cause."""
    delay: float = 0
    """Seconds from the yield until the state begins, such as the TTL of a killed process."""
    instance: str = ""
    """The instance that the problem must name."""


class Store:
    """Runs the commands of applications and operators against one or more members."""

    def __init__(self, *members, has_history=True):
        self.has_history = has_history
        self.site = members[0].site
        self.flags = ["--endpoints", ",".join(member.endpoint for member in members)]
        self._spawning = threading.Lock()
        self._listing = threading.Lock()
        self._listed = []
        self._listed_at = float("-inf")

    def run(self, *words, **options):
        return self.site.run(*self.flags, f"--command-timeout={HANG_SECONDS}s", *words, **options)

    def read(self, *words):
        """Returns the JSON of a command, whatever its exit status. Raises OSError if it has printed none."""
        command = [self.site.folkmoot, *self.flags, f"--command-timeout={HANG_SECONDS}s", "-w", "json", *words]
        done = subprocess.run(command, env=self.site.env, capture_output=True, text=True, check=False)
        assert "panicked" not in done.stderr, done.stderr
        if not done.stdout:
            raise OSError(done.stderr)
        return json.loads(done.stdout)

    def start(self, *words):
        with self._spawning:
            return self.site.spawn(self.site.folkmoot, *self.flags, *words, log=self.site.folder / "applications.log")

    def problems(self, *words):
        return self.read("problems", *words)

    def kinds(self, *words):
        """Returns the kind and the name of each problem."""
        return {(problem["kind"], problem["subject"]["name"]) for problem in self.problems(*words)}

    def problems_of(self, name):
        """Returns the recent problems of a subject, by kind."""
        with self._listing:
            if time.monotonic() - self._listed_at > _LIST_SECONDS:
                self._listed = self.problems()
                self._listed_at = time.monotonic()
            return {problem["kind"]: problem for problem in self._listed if problem["subject"]["name"] == name}

    def shorten_thresholds(self):
        for kind in SHORTENED:
            self.run("problems", "threshold", kind, f"{THRESHOLD_SECONDS}s")

    def revision(self):
        return int(self.read("get", "nothing")["header"]["revision"])

    def count(self, prefix):
        return int(self.read("get", "--prefix", "--keys-only", prefix).get("count", 0))

    def has_keys(self, prefix, count=1):
        """Waits until a prefix has exactly this many keys."""
        until(lambda: self.count(prefix) == count or time.sleep(_LIST_SECONDS))

    def lease(self, seconds):
        """Grants a lease, and returns its id in hexadecimal digits."""
        return self.run("lease", "grant", seconds).split()[1]

    def register(self, name, *flags, port=1):
        return self.start("registry", "register", name, f"127.0.0.1:{port}", "--drain=10ms", *flags)

    def touch(self, name):
        """Creates a file in the working directory of all processes, and returns it."""
        file = self.site.folder / name
        file.touch()
        return file


def stop(*processes):
    """Ends processes in order."""
    for process in processes:
        process.send_signal(signal.SIGTERM)
        process.send_signal(signal.SIGCONT)
    for process in processes:
        process.wait(HANG_SECONDS)


def random_name(seed):
    generator = random.Random(seed)
    return "".join(generator.choices(string.ascii_lowercase, k=6)) + generator.choice(["", "-1", "_v2", ".eu"])


def checked_by(file):
    """Returns the flags of a health check that follows a file at once."""
    # `test -e` would fail with status 1, which only degrades the instance.
    return f"--check-command=ls {file}", "--check-interval=1s", "--check-failures=1", "--check-successes=1"


def service_lost(store, name):
    instance = store.register(name, f"--ttl={TTL_SECONDS}")
    store.has_keys(f"services/default/{name}/")
    instance.kill()
    yield Expected("service-lost", delay=TTL_SECONDS)
    store.register(name)


def service_down(store, name):
    health = store.touch(name)
    store.register(name, *checked_by(health))
    until(lambda: '"UP"' in json.dumps(store.read("registry", "list", name)).upper())
    health.unlink()
    yield Expected("service-down", delay=1)
    health.touch()


def service_flapping(store, name):
    store.register(name)
    store.has_keys(f"services/default/{name}/")
    for _ in range(5):
        store.run("registry", "register", name, "127.0.0.1:2", "--drain=10ms", "--", "false", fails=True)
    yield Expected("service-flapping")
    # The failures leave the window.
    store.run("problems", "threshold", "service-flapping", f"{THRESHOLD_SECONDS}s", f"service:{name}")


def service_below_minimum(store, name):
    store.register(name)
    store.has_keys(f"services/default/{name}/")
    store.run("registry", "expect", name, "--min", 2)
    yield Expected("service-below-minimum", cause="2")
    store.register(name, port=2)


def job_failed(store, name):
    store.start("every", name, "1s", "--", "sh", "-c", f"test -e {name} || exit 42")
    yield Expected("job-failed", cause="42", delay=1)
    store.touch(name)


def job_whose_runners_crash(store, name):
    replicas = [store.start("every", name, "1s", f"--ttl={TTL_SECONDS}", "--", *FOREVER) for _ in range(2)]
    for _ in range(2):
        runner = until(lambda: running_replica(store, name, replicas))
        replicas.remove(runner)
        runner.kill()
    yield Expected("job-failed", cause="interrupted", delay=TTL_SECONDS)
    store.start("every", name, "1s", "--", "true")


def running_replica(store, name, replicas):
    time.sleep(_LIST_SECONDS)
    runner = store.run("get", f"{name}/runner", "--print-value-only").strip()
    return next((replica for replica in replicas if runner.endswith(f":{replica.pid}")), None)


def job_overdue(store, name):
    # A replica that is frozen during a run would keep its claim, so the job is paused for that moment.
    replica = store.start("every", name, "1s", "--ttl=120", "--", "touch", name)
    until((store.site.folder / name).exists)
    store.run("job", "pause", name)
    store.has_keys(f"{name}/runner", 0)
    replica.send_signal(signal.SIGSTOP)
    store.run("job", "resume", name)
    yield Expected("job-overdue", delay=1)
    replica.send_signal(signal.SIGCONT)


def job_runs_long(store, name):
    store.start("every", name, "2s", "--", "sh", "-c", f"until test -e {name}; do sleep 0.2; done")
    yield Expected("job-runs-long", delay=2)
    store.touch(name)


def job_skips_ticks(store, name):
    # Only for this job, because on a busy machine the others really skip some ticks too.
    store.run("problems", "threshold", "job-skips-ticks", f"{THRESHOLD_SECONDS}s", name)
    replica = store.start("every", name, "250ms", "--", "sleep", "0.5")
    yield Expected("job-skips-ticks", cause="ticks were skipped", delay=7)
    assert store.read("job", "runs", name)[0]["skipped"] > 0
    stop(replica)
    store.start("every", name, "1h", "--", "true")


def job_without_replica(store, name):
    replica = store.start("every", name, "1h", "--", "true")
    store.has_keys(f"{name}/last")
    stop(replica)
    yield Expected("job-without-replica")
    store.run("job", "pause", name)


def start_reader(store, name, *flags):
    """Starts a reader that rejects each release with the item `bad`, and waits for its report."""
    store.run("config", "set", name, "good", SECRET)
    script = 'test -z "$APP_BAD" && exec sleep 600'
    reader = store.start("config", "exec", name, "--prefix=APP_", "--id=web-1", *flags, "--", "sh", "-c", script)
    store.has_keys(f"config/{name}/readers/")
    return reader


def reader_has(store, name, state):
    until(lambda: f'"{state}"' in json.dumps(store.read("config", "readers", name)) or time.sleep(_LIST_SECONDS))


def release_rejected(store, name):
    start_reader(store, name, "--min-uptime=1s")
    reader_has(store, name, "current")
    store.run("config", "set", name, "bad", SECRET)
    yield Expected("release-rejected", cause="web-1 rejected release 2")
    store.run("config", "rollback", name)


def release_rejected_by_a_reader_that_has_ended(store, name):
    reader = start_reader(store, name, "--min-uptime=1s")
    reader_has(store, name, "current")
    store.run("config", "set", name, "bad", SECRET)
    reader_has(store, name, "rejected")
    stop(reader)
    yield Expected("release-rejected", cause="has ended")
    store.run("config", "rollback", name)


def readers_lag(store, name):
    reader = start_reader(store, name, "--min-uptime=10m")
    yield Expected("readers-lag", cause="web-1")
    stop(reader)


def rollout_forgotten(store, name):
    store.run("config", "set", name, "limit", 1)
    store.run("config", "set", name, "limit", SECRET, "--percent=10")
    yield Expected("rollout-forgotten", cause="10%")
    store.run("config", "promote", name)


def election_without_candidate(store, name):
    leader = store.start("elect", name, "host-a", f"--ttl={TTL_SECONDS}")
    store.has_keys(f".folkmoot/recipes/{name}/election")
    leader.kill()
    yield Expected("election-without-candidate", delay=TTL_SECONDS)
    store.start("elect", name, "host-b")


def lock_queue_long(store, name):
    store.run("problems", "threshold", "lock-held-long", "1h", name)
    holder = store.start("lock", name)
    store.has_keys(f"{name}/")
    for _ in range(20):
        store.start("lock", name, "true")
    yield Expected("lock-queue-long", cause="20 waiters", delay=10)
    stop(holder)


def lock_held_long(store, name, held_as=(), wanted_as=()):
    holder = store.start("lock", *held_as, name)
    store.has_keys(f"{name}/")
    recorder = store.start("lock", *wanted_as, name, "true")
    store.has_keys(f".folkmoot/recipes/{name}/lock")

    # The waiter that has recorded the lock leaves, and another one stays.
    store.start("lock", *wanted_as, name, "true")
    store.has_keys(f"{name}/", 3)
    stop(recorder)
    yield Expected("lock-held-long", cause=f":{holder.pid}, with 1 waiter", delay=5)
    stop(holder)
    store.has_keys(f".folkmoot/recipes/{name}/", 0)


def shared_lock_held_long(store, name):
    yield from lock_held_long(store, name, held_as=["--read"], wanted_as=["--write"])


# The command line cannot join a group or consume a queue, so these incidents write the keys of the SDKs.


def join_group(store, name, lease, partitions):
    store.run("put", f"{name}/members/{lease}", 2, "--lease", lease)
    for index in partitions:
        store.run("put", f"{name}/partitions/{index}", "host:1", "--lease", lease)
    store.run("put", f".folkmoot/recipes/{name}/shards", "")


def partition_unclaimed(store, name):
    lease = store.lease(600)
    join_group(store, name, lease, [0])
    yield Expected("partitions-unowned", cause="1 of 2 partitions")
    store.run("put", f"{name}/partitions/1", "host:1", "--lease", lease)


def group_crashed(store, name):
    lease = store.lease(TTL_SECONDS)
    renewal = store.start("lease", "keep-alive", lease)
    join_group(store, name, lease, [0, 1])
    renewal.kill()
    yield Expected("partitions-unowned", cause="expired", delay=TTL_SECONDS, instance="host")
    successor = store.lease(600)
    join_group(store, name, successor, [0, 1])
    store.run("lease", "revoke", successor)


def queue_old_message(store, name):
    store.run("put", f".folkmoot/recipes/{name}/queue", "")
    store.run("put", f"{name}/items/1", SECRET)
    yield Expected("queue-old-message", cause="1 message, and no consumer")
    store.run("queue", "delete", name, 1)


def queue_consumer_hangs(store, name):
    attempts = {"due_ms": 0, "count": 1, "since_ms": round(time.time() * 1000)}
    store.run("put", f"{name}/items/1", SECRET)
    store.run("put", f"{name}/attempts/1", json.dumps(attempts))
    store.run("put", f"{name}/claims/1", "mailer:7")
    store.run("put", f".folkmoot/recipes/{name}/queue", "")
    yield Expected("queue-old-message", cause="by mailer:7", instance="mailer")
    store.run("delete", "--prefix", f"{name}/")


def add_dead_letter(store, name, message_id=1):
    attempts = {"due_ms": 0, "count": 25, "since_ms": round(time.time() * 1000), "error": f"refused {SECRET}"}
    store.run("put", f".folkmoot/recipes/{name}/queue", "")
    store.run("put", f"{name}/dead-attempts/{message_id}", json.dumps(attempts))
    store.run("put", f"{name}/dead/{message_id}", SECRET)


def queue_dead_letters(store, name):
    store.run("put", f"{name}/claims/1", "mailer:7")
    store.run("delete", f"{name}/claims/1")
    add_dead_letter(store, name)
    yield Expected("queue-dead-letters", cause="refused", instance="mailer" if store.has_history else "")
    store.run("queue", "delete", name, "--dead")


def damaged_record(store, name):
    store.run("put", f".folkmoot/recipes/{name}/job", "")
    store.run("put", f"{name}/last", SECRET)
    yield Expected("damaged-record", cause=f"{name}/last")
    store.run("delete", f"{name}/last")


INCIDENTS = [
    service_lost,
    service_down,
    service_flapping,
    service_below_minimum,
    job_failed,
    job_whose_runners_crash,
    job_overdue,
    job_runs_long,
    job_skips_ticks,
    job_without_replica,
    release_rejected,
    release_rejected_by_a_reader_that_has_ended,
    readers_lag,
    rollout_forgotten,
    election_without_candidate,
    lock_held_long,
    lock_queue_long,
    shared_lock_held_long,
    partition_unclaimed,
    group_crashed,
    queue_old_message,
    queue_consumer_hangs,
    queue_dead_letters,
    damaged_record,
]

# One command finds these without the history of Folkmoot.
WITHOUT_TIMES = [
    service_down,
    service_below_minimum,
    job_failed,
    job_overdue,
    job_runs_long,
    job_without_replica,
    release_rejected,
    rollout_forgotten,
    partition_unclaimed,
    queue_consumer_hangs,
    queue_dead_letters,
    damaged_record,
]
