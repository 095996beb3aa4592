"""Locks and `cas` through three agents, while agents and members are killed and paused.

Each fault has its own two keys and its own sessions, so that its history stays short. All keys are read again at the
end of the run, which finds a write that a later fault has lost. `make suite NAME=consul.locks` sets FAULTS and START.
"""

import base64
import contextlib
import http.client
import itertools
import json
import math
import os
import random
import signal
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest
from lock_history import KEYS, REFUSED, UNKNOWN, Operation, Session, State, Step, Version, apply, find_violation
from stage import FOLKMOOT, harness, request, until

SEED = int(os.environ.get("START", "1"))
FAULTS = int(os.environ.get("FAULTS", "4"))
ETCD_FAULTS = math.ceil(FAULTS / 10)
KINDS = list(itertools.product(["agent", "leader", "follower", "two agents", "all members"], ["kill", "pause"]))
AGENT_TTL = 2
FAULT_SECONDS = [0.1, 0.2, 0.1, 0.8, 0.3, 0.1, 1.2, AGENT_TTL + 1.5, 0.1, 0.3, 0.5]
"""Their number has no divisor in common with that of KINDS, so each kind gets each duration."""
REQUEST_SECONDS = 1
"""Shorter than some pauses, so that requests take effect after their client has gone on."""
THINK_SECONDS = 0.04
RETRY_SECONDS = 0.1
CLIENTS_PER_AGENT = 2
WARM_UP_OPERATIONS = 25
ABANDON_EVERY = 100
CONTROL_ROUNDS_MAX = 100

SESSIONS = {
    "steady": ({"TTL": "1h", "NodeChecks": []}, 3600),
    "abandoned": ({"TTL": "10s", "NodeChecks": []}, 10),
    # A busy machine can make any agent late, so this one may end at any time.
    "of its node": ({}, 0),
}
"""The fields of each kind of session, and the seconds before which it must not expire."""
READ_ALL = [Step("read", key) for key in KEYS]


class NotApplied(Exception):
    """The request has certainly had no effect."""


class Indefinite(Exception):
    """The request may have had an effect, or may still have one."""


class Agent:
    """Has the methods of a member that a fault needs."""

    def __init__(self, site, name, members, prefix):
        self.site = site
        self.name = name
        self.port = site.port()
        self.command = [FOLKMOOT, "--endpoints", ",".join(member.url for member in members), "agent"]
        self.command += [f"--node={name}", f"--advertise-address={harness.HOST}", f"--ttl={AGENT_TTL}"]
        self.command += [f"--http-listen={harness.HOST}:{self.port}", "--dns-listen=off", "--xds-listen=off"]
        self.command += [f"--data-dir={site.folder / name}", f"--kv-prefix={prefix}", "--kv-writes"]

    def launch(self):
        self.process = self.site.spawn(*self.command, log=self.site.folder / f"{self.name}.log")

    def ready(self):
        until(lambda: self.process.poll() is not None or request(self.port, "/readyz").status == 200)
        assert self.process.poll() is None, f"agent has exited name={self.name}"

    def kill(self):
        self.process.kill()
        self.process.wait()

    def pause(self):
        self.process.send_signal(signal.SIGSTOP)

    def resume(self):
        self.process.send_signal(signal.SIGCONT)

    def send(self, method, path, body=None):
        """Returns the JSON of a definite answer: False for a refusal, and an empty list for a missing key."""
        connection = http.client.HTTPConnection(harness.HOST, self.port, timeout=REQUEST_SECONDS)
        try:
            with contextlib.closing(connection):
                connection.request(method, f"/v1/{path}", body)
                response = connection.getresponse()
                text = response.read().decode()
        except ConnectionRefusedError as error:
            raise NotApplied from error
        except (OSError, http.client.HTTPException) as error:
            raise Indefinite from error

        # The agent promises that only this text leaves the outcome open. The history holds it to that.
        if "may have been applied" in text:
            raise Indefinite
        if response.status == 500 and "had no effect" in text:
            raise NotApplied
        if response.status == 409 or text.startswith("invalid session"):
            return False
        if response.status == 404 and method == "GET":
            return []
        assert response.status == 200, (path, response.status, text)
        return json.loads(text)


class Round:
    """The keys and the history of one fault."""

    def __init__(self, number, bug):
        self.folder = f"round-{number}/"
        self.bug = bug
        self.history = []
        self.indexes = {None: 0}
        """The `ModifyIndex` of each version that was read."""
        self.values = map(str, itertools.count())
        self.is_over = threading.Event()

    def create_session(self, agent, kind, behavior):
        """Returns None after a failure. A session whose id was lost holds no key, so the model can omit it."""
        fields, seconds = SESSIONS[kind]
        body = json.dumps(fields | {"Behavior": behavior, "LockDelay": "0s"})
        start = time.monotonic()
        try:
            session = Session(agent.send("PUT", "session/create", body)["ID"], behavior)
        except (NotApplied, Indefinite):
            return None
        self.history.append(Operation([Step("end", session=session)], start + seconds))
        return session

    def perform(self, agent, *steps):
        """Sends and records an operation. Returns its result, or None without a definite one."""
        operation = Operation(steps, time.monotonic(), agent=agent.name)
        try:
            answer = agent.send(*self.encode(steps))
        except (NotApplied, Indefinite) as failure:
            if isinstance(failure, Indefinite):
                self.history.append(operation)
            time.sleep(RETRY_SECONDS)
            return None
        end = time.monotonic()

        reads = (self.decode(answer, step.key) for step in steps if step.verb == "read")
        result = REFUSED if answer is False else tuple(reads)
        self.history.append(operation._replace(end=end, result=result))
        return result

    def encode(self, steps):
        """Returns the method, the path and the body of a request."""
        step = steps[0]
        path = f"kv/{self.folder}{step.key}"
        if step.verb == "end":
            return "PUT", f"session/destroy/{step.session.id}", None
        if step.verb == "read":
            target = f"{path}?" if len(steps) == 1 else f"kv/{self.folder}?recurse"
            return "GET", target + ("&stale" if self.bug == "stale reads" else ""), None
        if len(steps) > 1:
            return "PUT", "txn", json.dumps([{"KV": self.encode_in_txn(step)} for step in steps])

        if self.bug == f"unconditional {step.verb}":
            return "PUT", path, step.value
        if step.session:
            parameter = "acquire" if step.verb == "lock" else "release"
            return "PUT", f"{path}?{parameter}={step.session.id}", step.value
        return "PUT" if step.verb == "cas" else "DELETE", f"{path}?cas={self.indexes[step.expected]}", step.value

    def encode_in_txn(self, step):
        fields = {"Verb": step.verb, "Key": self.folder + step.key, "Value": harness.b64(step.value or "")}
        return fields | ({"Session": step.session.id} if step.session else {"Index": self.indexes[step.expected]})

    def decode(self, rows, key):
        for row in rows:
            if row["Key"] == self.folder + key:
                version = Version(base64.b64decode(row["Value"]).decode(), row.get("Session"))
                index = self.indexes.setdefault(version, row["ModifyIndex"])
                assert self.bug or index == row["ModifyIndex"], f"a write was applied twice row={row} index={index}"
                return version
        return None

    def run_client(self, agent, rng):
        session = None
        seen = dict.fromkeys(KEYS)
        is_holder = False

        while not self.is_over.wait(rng.uniform(0, THINK_SECONDS)):
            if not session:
                kind = rng.choice(["steady", "of its node"])
                session = self.create_session(agent, kind, rng.choice(["release", "delete"]))
                continue

            steps = self.choose(rng, session, seen, is_holder)
            verb = steps[0].verb
            if verb == "end":
                self.destroy(agent, session)
                # A session that has ended must not acquire a lock.
                self.perform(agent, Step("lock", "lock", next(self.values), session))
                session = None
                is_holder = False
                continue

            result = self.perform(agent, *steps)
            if verb == "read" and result:
                seen.update(zip((step.key for step in steps), result))
            elif verb in ("lock", "unlock"):
                is_holder = result is None or (verb == "lock" and result != REFUSED)

        if session:
            self.destroy(agent, session)

    def choose(self, rng, session, seen, is_holder):
        """Returns the steps of a client's next operation."""

        def with_session(verb, key):
            return Step(verb, key, next(self.values), session)

        def cas(key):
            return Step("cas", key, next(self.values), expected=seen[key])

        choices = [
            (6, READ_ALL),
            (2, [rng.choice(READ_ALL)]),
            (4, [cas("data")]),
            (2, [cas(key) for key in KEYS]),
            (1, [Step("delete-cas", "data", expected=seen["data"])]),
            (6, [with_session("lock", "lock")]),
            (1, [with_session("lock", "lock"), cas("data")]),
            (12 if is_holder else 1, [with_session("unlock", "lock")]),
            (8 if is_holder else 1, [with_session("check-session", "lock"), Step("set", "data", next(self.values))]),
            (4 if is_holder else 0.5, [Step("end", session=session)]),
        ]
        weights, operations = zip(*choices)
        return rng.choices(operations, weights)[0]

    def destroy(self, agent, session):
        while self.perform(agent, Step("end", session=session)) is None and not self.is_over.is_set():
            pass

    def abandon_lock(self, agent):
        """Takes the lock with a session that is never renewed. The round thus lasts until that has expired."""
        session = until(lambda: self.create_session(agent, "abandoned", "release"))
        until(lambda: self.perform(agent, Step("lock", "lock", next(self.values), session)) == ())

    def has_recovered(self, agents, since):
        """Returns whether each agent has applied a write, and a lock and a `cas` have succeeded."""
        writes = [op for op in self.history if op.start > since and op.result == ()]
        has_both_verbs = {"lock", "cas"} <= {op.steps[0].verb for op in writes}
        return has_both_verbs and len({op.agent for op in writes}) == len(agents)

    def count(self):
        """Counts the outcomes, and the locks that have passed on although their holder has sent nothing to end them."""
        sent = sorted((op for op in self.history if op.agent), key=lambda op: op.start)
        counts = Counter(operations=len(sent))
        for op in sent:
            verb = op.steps[0].verb
            name = "txn" if len(op.steps) > 1 and verb != "read" else verb
            counts[op.result if op.result in (UNKNOWN, REFUSED) else name] += 1

        grants = [op for op in sent if op.steps[0].verb == "lock" and op.result == ()]
        for first, second in itertools.pairwise(grants):
            holder = first.steps[0].session
            between = (op.steps[0] for op in sent if op.end > first.start and op.start < second.end)
            is_given_up = any(step.verb in ("unlock", "end") and step.session == holder for step in between)
            counts["expired"] += first.end < second.start and second.steps[0].session != holder and not is_given_up
        return counts


class Cluster:
    """Three members and three agents. `bug` names a deliberate fault of the set-up, which the checker must find."""

    def __init__(self, site, program=FOLKMOOT, bug=None):
        self.bug = bug
        self.rng = random.Random(SEED)
        self.members = harness.start_all(
            site.cluster(3, program, ["--heartbeat-interval=50", "--election-timeout=500"])
        )
        prefixes = ["kv/", "kv/", "other/" if bug == "different prefixes" else "kv/"]
        self.agents = harness.start_all([Agent(site, f"a{at}", self.members, to) for at, to in enumerate(prefixes)])

    def leaders(self):
        statuses = {member: member.call("maintenance/status") for member in self.members}
        return [member for member, status in statuses.items() if status.get("leader") == status["header"]["member_id"]]

    def inject(self, number):
        target, action = KINDS[number % len(KINDS)]
        leader = until(self.leaders)[0]
        victims = {
            "agent": self.rng.sample(self.agents, 1),
            "two agents": self.rng.sample(self.agents, 2),
            "leader": [leader],
            "follower": self.rng.sample([member for member in self.members if member != leader], 1),
            "all members": self.members,
        }[target]

        for victim in victims:
            assert victim.process.poll() is None, f"process has exited name={victim.name}"
            getattr(victim, action)()
        time.sleep(FAULT_SECONDS[number % len(FAULT_SECONDS)])

        if action == "kill":
            harness.start_all(victims)
        else:
            for victim in victims:
                victim.resume()

    def run_round(self, number):
        """Runs clients before, during and after one fault. Fails unless they make progress afterwards."""
        current = Round(number, self.bug)
        if number % ABANDON_EVERY == len(KINDS) and not self.bug:
            current.abandon_lock(self.agents[0])

        agents = self.agents * CLIENTS_PER_AGENT
        with ThreadPoolExecutor(len(agents)) as pool:
            clients = [pool.submit(current.run_client, agent, random.Random(self.rng.random())) for agent in agents]
            try:
                until(lambda: len(current.history) >= WARM_UP_OPERATIONS)
                self.inject(number)
                healed = time.monotonic()
                until(lambda: current.has_recovered(self.agents, healed) or any(client.done() for client in clients))
            finally:
                current.is_over.set()
                for client in clients:
                    client.result()
        return current


@pytest.mark.parametrize("store", ["folkmoot", pytest.param("etcd", marks=pytest.mark.nightly)])
def test_locks_and_cas_are_linearizable_under_faults(site, store):
    faults = FAULTS if store == "folkmoot" else ETCD_FAULTS
    cluster = Cluster(site, FOLKMOOT if store == "folkmoot" else os.environ["ETCD"])
    rounds = [cluster.run_round(number) for number in range(faults)]

    counts = Counter(faults=faults)
    for past, agent in zip(rounds, itertools.cycle(cluster.agents)):
        until(lambda past=past, agent=agent: past.perform(agent, *READ_ALL))
        if violation := find_violation(past.history):
            file = site.folder / "history.txt"
            file.write_text("\n".join(map(str, sorted(past.history, key=lambda op: op.start))))
            pytest.fail(f"{violation} keys={past.folder} seed={SEED} history={file}")
        counts.update(past.count())

    print(f"\nlinearizable store={store} seed={SEED}", *(f"{name}={count}" for name, count in counts.items()))
    if faults > len(KINDS):
        assert all(counts[name] for name in ("read", "txn", "unlock", "end", "expired", UNKNOWN, REFUSED)), counts


NIGHTLY_BUGS = ["stale reads", "unconditional cas", "unconditional lock"]


@pytest.mark.parametrize(
    "bug", ["different prefixes", *(pytest.param(bug, marks=pytest.mark.nightly) for bug in NIGHTLY_BUGS)]
)
def test_the_run_finds_a_known_bug(site, bug):
    cluster = Cluster(site, bug=bug)
    assert any(find_violation(cluster.run_round(number).history) for number in range(CONTROL_ROUNDS_MAX))


def test_a_second_holder_needs_an_earlier_end_of_the_first():
    first, second = (Session(name, "release") for name in "ab")
    grants = [Operation([Step("lock", "lock", "1", first)], 0, 1, ())]
    grants += [Operation([Step("lock", "lock", "2", second)], 4, 5, ())]
    assert find_violation(grants)
    assert find_violation([*grants, Operation([Step("end", session=first)], start=6)])
    assert not find_violation([*grants, Operation([Step("end", session=first)], start=2)])


def is_valid_order(order):
    """An indefinite operation that never took effect can stand last."""
    state = State()
    for at, operation in enumerate(order):
        state, result = apply(state, operation.steps)
        if operation.result not in (result, UNKNOWN) or any(later.end < operation.start for later in order[at:]):
            return False
    return True


def test_the_search_agrees_with_a_trial_of_all_orders():
    rng = random.Random(SEED)
    sessions = [Session("a", "release"), Session("b", "delete")]
    verdicts = Counter()
    for _ in range(1000):
        source = Round(0, None)
        state = State()
        history = []
        for _ in range(5):
            steps = source.choose(rng, rng.choice(sessions), dict(zip(KEYS, state.versions)), is_holder=False)
            state, result = apply(state, steps)
            # The times are unrelated to the order in which the results were computed.
            start = rng.random()
            is_definite = rng.random() < 0.7
            history.append(Operation(steps, start, start + 0.2, result) if is_definite else Operation(steps, start))

        is_linearizable = any(map(is_valid_order, itertools.permutations(history)))
        assert (find_violation(history) is None) == is_linearizable, history
        verdicts[is_linearizable] += 1
    assert min(verdicts[True], verdicts[False]) > 100
