"""Jobs and shards with replicas in three languages, on three members, under faults. START is the seed."""

import itertools
import os
import random
import time
from collections import Counter
from dataclasses import replace
from pathlib import Path

import pytest
from stage import PATIENCE, Stage, node, python, ruby

from detectors import INTERVAL_MS, LAST, PARTITIONS, WORK, check_partitions, check_ticks

HERE = Path(__file__).parent
COMMANDS = {
    "python": python(HERE / "replica.py"),
    "node": node(HERE / "replica.mjs"),
    "ruby": ruby(HERE / "replica.rb"),
}
COUNT = 256
# Longer than the TTL, so that some faults end just before the lease expires, and some just after.
FAULT_SECONDS_MAX = 7


@pytest.fixture
def stage():
    with Stage(members=3, loud=False) as stage:
        yield stage


@pytest.fixture
def dice():
    return random.Random(int(os.environ.get("START", "1")))


class Group:
    """The running replicas of a recipe. Each has its own links to the members."""

    def __init__(self, stage, recipe, size, bug=None):
        self.stage, self.recipe, self.bug = stage, recipe, [bug] if bug else []
        self.languages = itertools.cycle(["node"] if bug else COMMANDS)
        self.numbers = itertools.count()
        self.replicas = []
        for _ in range(size):
            self.join()

    def join(self, language=None):
        language = language or next(self.languages)
        name = f"{language}-{next(self.numbers)}"
        endpoints = ",".join(self.stage.store.control("client", name=name)["endpoints"])
        self.replicas.append(self.stage.start(name, [*COMMANDS[language], endpoints, self.recipe, name, *self.bug]))

    def wait(self, goal, condition):
        """Returns the first true result of `condition`."""
        until = time.monotonic() + 2 * PATIENCE
        while not (result := condition()):
            output = {replica.name: replica.lines[-10:] for replica in self.replicas}
            assert not any(replica.ended for replica in self.replicas), f"a replica has exited: {output}"
            assert time.monotonic() < until, f"timed out while waiting for {goal}: {output}"
            time.sleep(0.2)
        return result

    def members(self):
        return {kv.lease for kv in self.stage.client.get_prefix(f"test/{self.recipe}/members/").kvs}

    def wait_for_members(self):
        self.wait("all members", lambda: len(self.members()) == len(self.replicas))

    def inject(self, fault, victim, dice):
        control = self.stage.store.control
        match fault:
            case "kill":
                self.replicas.remove(victim)
                victim.kill()
            case "leave":
                self.replicas.remove(victim)
                victim.terminate()
            case "pause":
                victim.pause()
                time.sleep(dice.uniform(0, FAULT_SECONDS_MAX))
                victim.go_on()
            case "expire":
                victim.pause()
                self.wait("an expired lease", lambda: len(self.members()) < len(self.replicas))
                victim.go_on()
            case "isolate":
                control("partition", client=victim.name, ways=dice.choice(["both", "to_store", "from_store"]))
                time.sleep(dice.uniform(0, FAULT_SECONDS_MAX))
                control("heal")
            case "revoke":
                self.stage.client.lease_revoke(dice.choice(sorted(self.wait("a member", self.members))))
            case "store":
                control("chaos", seed=dice.getrandbits(32), times=3, faults=["drop_streams", "move_leader", "restart"])

    def events(self, first_revision=1):
        return [event for batch in self.stage.history("test/", first_revision) for event in batch]


def run_job(stage, dice, ticks, faults, bug=None):
    """Spreads the faults over at least this number of ticks. Two of three aim at the runner, during its work."""
    group = Group(stage, "job", 5, bug)
    group.wait_for_members()
    first = group.wait("a tick", lambda: stage.client.last_run("test/job")).tick_ms

    def current():
        return (stage.client.last_run("test/job").tick_ms - first) // INTERVAL_MS

    def advance():
        goal = current() + ticks // len(faults)
        group.wait("more ticks", lambda: current() >= goal)

    for number, fault in enumerate(faults):
        victim = dice.choice(group.replicas)
        if number % 3 < 2:
            for replica in group.replicas:
                replica.skip()
            victim, _ = stage.first(group.replicas, "^running")
        group.inject(fault, victim, dice)
        if fault == "kill":
            group.join(victim.name.split("-")[0])
        advance()
    group.wait_for_members()
    return group.events()


def settle(group):
    """Waits until the live replicas have even shares, and each owner has written. Returns the revision."""

    def settled():
        state = group.stage.client.get_prefix("test/")
        kvs, shares = {kv.key: kv for kv in state.kvs}, Counter()
        for index in range(COUNT):
            claim, work = (kvs.get(b"%s%d" % (prefix, index)) for prefix in (PARTITIONS, WORK))
            if not claim or not work or work.mod_revision < claim.create_revision:
                return None
            shares[work.value.split()[1].decode()] += 1
        is_even = max(shares.values()) - min(shares.values()) <= 1
        return is_even and set(shares) == {replica.name for replica in group.replicas} and state.header.revision

    return group.wait("even shares", settled)


def measure_join(group):
    """Adds a replica. Returns the moves in fair shares, or None if a lease expired meanwhile."""
    before = settle(group)
    group.join()
    settle(group)
    events = group.events(before + 1)
    if sum(b"/members/" in event.kv.key for event in events) > 1:
        return None
    moves = sum(event.is_create and event.kv.key.startswith(PARTITIONS) for event in events)
    return moves / (COUNT / len(group.replicas))


def run_shards(stage, dice, faults, bug=None):
    """Measures a join before each fault, and injects the fault during another. Returns the events and the moves."""
    group, moves = Group(stage, "shards", 3, bug), []
    for fault in faults:
        moves.append(measure_join(group))
        victim = dice.choice(group.replicas)
        group.join()
        group.wait_for_members()
        group.inject(fault, victim, dice)
        settle(group)
        for leaver in dice.sample(group.replicas, max(0, len(group.replicas) - dice.randint(2, 6))):
            group.inject("leave", leaver, dice)
    settle(group)
    while group.replicas:
        group.inject("leave", group.replicas[0], dice)
    group.wait("no key", lambda: stage.client.get_prefix("test/shards/").count == 0)
    return group.events(), [share for share in moves if share is not None]


def rejects(check, events, text):
    with pytest.raises(AssertionError, match=text):
        check(events)


@pytest.mark.parametrize("ticks", [20, pytest.param(1000, marks=pytest.mark.nightly)])
def test_j_1_j_4_each_tick_is_recorded_once_while_replicas_are_killed_and_paused(stage, dice, ticks):
    faults = dice.choices(["kill", "kill", "pause", "expire"], k=ticks // 25) or ["expire"]
    events = run_job(stage, dice, ticks, faults)
    counts = check_ticks(events)
    print(f"\n{dict(counts)} faults={dict(Counter(faults))}")
    assert counts["ticks"] >= ticks
    assert counts["failed"] <= len(faults)
    assert counts["repeated"] >= len(faults) // 10, "the faults missed the runners"

    # The detector must reject this history after each falsification.
    end = next(e for e in events if e.kv.key == LAST and b'"succeeded"' in e.kv.value)
    work = next(e for e in events if e.kv.key.startswith(WORK))
    rejects(check_ticks, [*events, end], "recorded twice")
    rejects(check_ticks, [e for e in events if e is not end], "missed")
    rejects(check_ticks, [e for e in events if not e.kv.key.startswith(WORK)], "without its work")
    rejects(check_ticks, [*events, work], "without the claim")


@pytest.mark.parametrize("rounds", [0, pytest.param(4, marks=pytest.mark.nightly)], ids=["short", "whole"])
def test_g_1_g_2_a_partition_has_one_owner_while_members_come_and_go(stage, dice, rounds):
    faults = ["kill", "pause", "expire", "isolate", "revoke", "store"] * rounds or ["revoke"]
    dice.shuffle(faults)
    events, moves = run_shards(stage, dice, faults)
    writes, most = check_partitions(events), max(moves, default=0)
    claims = sum(e.is_create and e.kv.key.startswith(PARTITIONS) for e in events)
    print(f"\nfaults={len(faults)} claims={claims} writes={writes} joins={len(moves)} most_fair_shares={most:.2f}")
    assert len(moves) >= len(faults) // 2, "too few joins were measured"
    assert most <= 1.5

    at, work = next((at, e) for at, e in enumerate(events) if e.kv.key.startswith(WORK))
    twin = replace(work, kv=replace(work.kv, value=work.kv.value + b"-twin"))
    rejects(check_partitions, [*events, work], "without the claim")
    rejects(check_partitions, [*events[:at], work, twin], "two owners")


@pytest.mark.nightly
@pytest.mark.parametrize(("bug", "text"), [("unfenced", "without the claim"), ("forgetful", "missed")])
def test_a_job_with_a_bug_is_detected(stage, dice, bug, text):
    rejects(check_ticks, run_job(stage, dice, 50, ["expire"] * 5, bug), text)


@pytest.mark.nightly
def test_owners_without_a_fence_are_detected(stage, dice):
    events, _ = run_shards(stage, dice, ["expire"], "unfenced")
    rejects(check_partitions, events, "without the claim")
