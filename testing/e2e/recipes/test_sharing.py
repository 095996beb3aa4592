"""The elections, jobs and groups of the Go SDK: beside Python and Node under faults, and through outages.

In nightly runs, FAULTS and OUTAGE_SECONDS set the sizes. START is the seed.
"""

import itertools
import os
import random
import re
import time
from collections import Counter, defaultdict
from pathlib import Path
from typing import NamedTuple

import pytest
from stage import Stage, go, node, python

from detectors import WORK
from test_faults import Group

HERE = Path(__file__).parent
COMMANDS = {"go": go("sharer"), "python": python(HERE / "sharer.py"), "node": node(HERE / "sharer.mjs")}
FAULTS = int(os.environ.get("FAULTS", "100"))
OUTAGE_SECONDS = int(os.environ.get("OUTAGE_SECONDS", "300"))
PARTITIONS = 4
# Time after an outage that the control gets to recover. gRPC waits up to 120 s between attempts to connect.
CONTROL_SECONDS_MAX = 150
# Time after the recovery in which a second leader could still appear: three TTLs.
SETTLE_SECONDS = 15


class Step(NamedTuple):
    """A moment at which a process was working, and its SDK reported no loss."""

    time_ms: int
    token: int
    subject: str
    name: str


def now_ms():
    return time.time_ns() // 1_000_000


def steps_of(programs, since_ms=0):
    """Returns the steps from a time on, in order. All processes read the clock of this machine."""
    steps = []
    for program in programs:
        for line in reversed(program.lines):
            if found := re.fullmatch(r"step (\S+) (\d+) (\d+)", line):
                if int(found[3]) < since_ms:
                    break
                steps.append(Step(int(found[3]), int(found[2]), found[1], program.name))
    return sorted(steps)


def overlaps(steps):
    """Returns the steps that a process took after its successor had begun."""
    newest = {}
    late = []
    for step in steps:
        holder = newest.setdefault(step.subject, step)
        if step.token > holder.token:
            newest[step.subject] = step
        elif step.token < holder.token or step.name != holder.name:
            late.append(step)
    return late


def stray_writes(events):
    """Returns the writes in the store's history whose token was not that of the oldest key of their subject."""
    claims = {}
    stray = []
    for event in events:
        kv = event.kv
        if kv.key.startswith(WORK):
            subject = b"test/" + kv.key.removeprefix(WORK)
            tokens = [token for key, token in claims.items() if key.startswith(subject)]
            if min(tokens, default=None) != int(kv.value.split()[0]):
                stray.append(kv)
        elif kv.create_revision:
            claims[kv.key] = kv.create_revision
        else:
            del claims[kv.key]
    return stray


class Sharers(Group):
    """Processes that share `sets` elections, jobs and groups."""

    def __init__(self, stage, languages, sets=1, mode="sound"):
        self.stage = stage
        self.recipe = "0/group"
        self.sets = sets
        self.mode = mode
        self.numbers = itertools.count()
        self.replicas = []
        self.started = []
        for language in languages:
            self.join(language)

    def join(self, language):
        name = f"{language}-{self.mode}-{next(self.numbers)}"
        endpoints = ",".join(self.stage.store.control("client", name=name)["endpoints"])
        pause = "100ms" if self.sets == 1 else "500ms"
        flags = [f"-sets={self.sets}", f"-pause={pause}", f"-mode={self.mode}"] if language == "go" else []
        program = self.stage.start(name, [*COMMANDS[language], *flags, endpoints, name])
        self.replicas.append(program)
        self.started.append(program)

    def wait_for_work(self):
        """Waits until all processes take part, and each election, job and partition has a new write."""
        client = self.stage.client
        before = client.get_prefix(WORK).header.revision
        subjects = self.sets * (2 + PARTITIONS)

        def is_working():
            kvs = client.get_prefix("test/").kvs
            written = sum(kv.key.startswith(WORK) and kv.mod_revision > before for kv in kvs)
            present = sum(b"/members/" in kv.key or b"/election/" in kv.key for kv in kvs)
            return written == subjects and present == 3 * self.sets * len(self.replicas)

        self.wait("work in all recipes", is_working)

    def led_elections(self):
        """Counts the elections in which exactly one process has worked during the last two seconds."""
        leaders = defaultdict(set)
        for step in steps_of(self.replicas, now_ms() - 2000):
            if step.subject.endswith("/election"):
                leaders[step.subject].add(step.name)
        return sum(len(names) == 1 for names in leaders.values())


def share(languages, faults, dice, mode="sound"):
    """Aims the faults at the leader, the runner and an owner in turn. Returns the steps and the history."""
    with Stage(members=3, loud=False) as stage:
        sharers = Sharers(stage, languages, mode=mode)
        sharers.wait_for_work()
        for fault, recipe in zip(faults, itertools.cycle(["election", "job", "group"])):
            for replica in sharers.replicas:
                replica.skip()
            victim, _ = stage.first(sharers.replicas, f"^step 0/{recipe}")
            if fault == "replace":
                victim.pause()
                sharers.replicas.remove(victim)
                sharers.wait_for_work()
                sharers.replicas.append(victim)
                victim.go_on()
            else:
                sharers.inject(fault, victim, dice)

            if victim not in sharers.replicas:
                sharers.join(victim.name.split("-")[0])
            sharers.wait_for_work()
        return steps_of(sharers.started), sharers.events()


@pytest.mark.parametrize("count", [0, pytest.param(FAULTS, marks=pytest.mark.nightly)], ids=["short", "whole"])
def test_e_7_j_1_g_1_go_python_and_node_never_overlap(count):
    dice = random.Random(int(os.environ.get("START", "1")))
    # No fault revokes a lease, because only the fence stops a holder that has not received that yet (S-9).
    faults = dice.choices(["kill", "leave", "pause", "replace", "isolate", "store"], k=count) or ["leave"]
    steps, events = share(COMMANDS, faults, dice)

    holders = {(step.subject, step.token, step.name) for step in steps}
    turns = Counter(f"{subject.split('/')[1]}:{name.split('-')[0]}" for subject, _, name in holders)
    late = overlaps(steps)
    stray = stray_writes(events)
    print(f"\nfaults={dict(Counter(faults))} steps={len(steps)} holders={dict(sorted(turns.items()))}")
    print(f"overlaps={len(late)} stray_writes={len(stray)}")
    assert not late
    assert not stray
    assert count < 100 or len(turns) == 3 * len(COMMANDS), "a language has never held one of the recipes"


@pytest.mark.nightly
@pytest.mark.parametrize("bug", ["deaf", "unfenced"])
def test_work_that_ignores_its_loss_is_detected(bug):
    steps, events = share(["go", "go"], ["replace"] * 2, random.Random(1), bug)
    assert {step.subject.split("/")[1] for step in overlaps(steps)} == {"election", "job", "group"}
    assert bool(stray_writes(events)) == (bug == "unfenced")


def interrupt(stage, outage, programs, seconds):
    if outage == "stop":
        with stage.store_away():
            time.sleep(seconds)
        return

    for program in programs:
        stage.store.control("partition", client=program.name)
    time.sleep(seconds)
    stage.store.control("heal")


def test_c_14_go_works_again_after_short_outages():
    with Stage(loud=False) as stage:
        sharers = Sharers(stage, ["go", "go"])
        sharers.wait_for_work()
        # The sessions survive the first outage, and end in the second.
        for outage, seconds in [("stop", 0.5), ("partition", 5.5)]:
            interrupt(stage, outage, sharers.replicas, seconds)
            sharers.wait_for_work()
        assert not overlaps(steps_of(sharers.started))
        assert not stray_writes(sharers.events())


@pytest.mark.nightly
@pytest.mark.parametrize("outage", ["stop", "partition"])
def test_c_14_go_works_again_after_a_long_outage(outage):
    sets = 10
    with Stage(loud=False) as stage:
        sharers = Sharers(stage, ["go"] * 3, sets)
        controls = [Sharers(stage, ["go"] * 3, sets, mode) for mode in ("etcd-once", "etcd-loop")]
        groups = [sharers, *controls]
        sharers.wait_for_work()
        sharers.wait("all leaders", lambda: all(group.led_elections() == sets for group in groups))

        interrupt(stage, outage, [replica for group in groups for replica in group.replicas], OUTAGE_SECONDS)
        ended = time.monotonic()
        recovered = {}
        while (elapsed := time.monotonic() - ended) < CONTROL_SECONDS_MAX:
            for group in groups:
                if group.led_elections() == sets:
                    recovered.setdefault(group.mode, round(elapsed, 1))
            if {"sound", "etcd-loop"} <= recovered.keys() and elapsed > max(recovered.values()) + SETTLE_SECONDS:
                break
            time.sleep(0.2)

        for group in groups:
            dead_wins = sum(line == "won without a session" for program in group.started for line in program.lines)
            print(f"\n{outage} {OUTAGE_SECONDS} s, {group.mode}: one_leader={group.led_elections()}/{sets}", end=" ")
            print(f"after_seconds={recovered.get(group.mode)} wins_without_session={dead_wins}", end=" ")
            print(f"overlaps={len(overlaps(steps_of(group.started)))}")

        sharers.wait_for_work()
        sharers.wait("one leader in each election", lambda: sharers.led_elections() == sets)
        assert not overlaps(steps_of(sharers.started))
        assert not stray_writes(sharers.events())
