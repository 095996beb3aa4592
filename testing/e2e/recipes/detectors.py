"""Checks the events of the store's history, without trusting any report of a replica."""

import json
import re
from collections import Counter

INTERVAL_MS = 100
WORK = b"test/work/"
LAST = b"test/job/last"
PARTITIONS = b"test/shards/partitions/"


def check_fence(events, claim_of):
    """Checks that each write comes from the one holder of the key `claim_of(subject)`. Returns their number."""
    tokens, writers, writes = {}, {}, 0
    for event in events:
        kv = event.kv
        if kv.key.startswith(WORK):
            token, name = kv.value.split()
            claim = claim_of(kv.key.removeprefix(WORK))
            assert tokens.get(claim) == int(token), f"write without the claim: {kv}"
            assert writers.setdefault((claim, token), name) == name, f"two owners share a token: {kv}"
            writes += 1
        else:
            tokens[kv.key] = kv.create_revision
    return writes


def check_ticks(events):
    """Checks that each tick ends once, in order, after its work. Returns counts for the report."""
    check_fence(events, lambda _: b"test/job/runner")
    counts, claimed, worked, due = Counter(), set(), set(), None
    for event in events:
        if event.kv.key.startswith(WORK):
            assert event.kv.value not in worked, f"work ran twice under one claim: {event}"
            worked.add(event.kv.value)
            last_work = int(event.kv.key.removeprefix(WORK)), event.kv.value.split()[1].decode()
        elif event.kv.key == LAST and event.kv.value != b"null":
            run = json.loads(event.kv.value)
            tick = run["tick_ms"]
            due = due or tick
            assert tick >= due, f"tick recorded twice: {run}"
            assert tick == due, f"tick missed before: {run}"
            if run["state"] == "running":
                assert (tick, run["attempt"]) not in claimed, f"attempt claimed twice: {run}"
                claimed.add((tick, run["attempt"]))
                counts["repeated"] += run["attempt"] > 1
                last_work = None, None
                continue
            if run["state"] == "succeeded":
                assert last_work[0] == tick, f"tick recorded without its work: {run}"
                counts[last_work[1].split("-")[0]] += 1
            else:
                # A pause can break a request. A lost claim must repeat the tick instead.
                assert re.search("(?i)ambiguous|unavailable|deadline", run["error"]), f"tick failed: {run}"
                counts["failed"] += 1
            counts["ticks"] += 1
            due += INTERVAL_MS
    return counts


def check_partitions(events):
    """Checks that no partition has two fenced owners. Returns the number of writes."""
    for event in events:
        assert not event.kv.key.startswith(PARTITIONS) or event.kv.version <= 1, f"owner overwritten: {event}"
    return check_fence(events, lambda index: PARTITIONS + index)
