"""Runs the example: the leader is killed, paused and deposed, and the reports continue without a gap."""

from __future__ import annotations

from stage import ALL_LANGUAGES, Program, Stage, go, node, python, ruby, rust

ELECTION = "example/report/leader"
LAST = "example/report/last"
COMMANDS = {
    "python": python("leader-election/replica.py"),
    "go": go("example-replica"),
    "ruby": ruby("leader-election/replica.rb"),
    "node": node("leader-election/replica.mjs"),
    "rust": rust("example-replica"),
}
if not ALL_LANGUAGES:
    del COMMANDS["ruby"]


def play(stage: Stage) -> None:
    """Start a replica in each language, let each lead in turn, and check all writes."""
    first_revision = stage.client.get_range(LAST).header.revision + 1

    def start(name: str) -> Program:
        replica = stage.start(name, [*COMMANDS[name], stage.endpoints, name])
        replica.expect("^waiting")
        return replica

    def leader_of(candidates: list[Program]) -> tuple[Program, int]:
        leader, line = stage.first(candidates, r"^leading token=(\d+)")
        leader.expect(r"^report \d+")
        stage.say(f"{leader.name} leads, token {line[1]}")
        return leader, int(line[1])

    replicas = {name: start(name) for name in COMMANDS}
    leader, token = leader_of(list(replicas.values()))

    stage.say("kill the leader; the next candidate leads when its session has expired")
    leader.kill()
    del replicas[leader.name]
    died, killed_token = leader.name, token
    leader, token = leader_of(list(replicas.values()))
    assert token > killed_token

    stage.say("pause the leader for longer than its session lasts, and continue it")
    replicas[died] = start(died)
    leader.pause()
    paused = leader
    leader, new_token = leader_of([replica for replica in replicas.values() if replica is not paused])
    assert new_token > token
    paused.go_on()
    rejected = paused.expect(r"^rejected token=(\d+)")
    assert int(rejected[1]) == token, rejected
    paused.expect("^waiting")
    leader.expect(r"^report \d+")

    # Two languages have led and a third is leading. Go on until each has led once.
    for _ in range(len(COMMANDS) - 3):
        stage.say("delete the leader's key; the store rejects its next write")
        present = stage.client.leader(ELECTION)
        assert present is not None
        assert present.token == new_token
        stage.client.delete(present.key)
        deposed = leader
        rejected = deposed.expect(r"^rejected token=(\d+)")
        assert int(rejected[1]) == new_token, rejected
        token = new_token
        leader, new_token = leader_of(list(replicas.values()))
        assert new_token > token

    history = written(stage, first_revision)
    stage.say(
        f"{len(history)} reports by {len({token for _, _, token in history})} leaders: {summary(history)}"
    )
    assert [number for number, _, _ in history] == list(range(1, len(history) + 1)), (
        "a report is missing or duplicated"
    )
    tokens = [token for _, _, token in history]
    assert tokens == sorted(tokens), "an old leader wrote after a newer one"
    assert len({(name, token) for _, name, token in history}) == len(set(tokens)), (
        "two replicas had the same token"
    )
    assert len(set(tokens)) == len(COMMANDS), "expected one leadership for each language"


def written(stage: Stage, first_revision: int) -> list[tuple[int, str, int]]:
    """Return all reports in the store's history, in order, as ``(number, replica, token)`` tuples."""
    found: list[tuple[int, str, int]] = []
    last = stage.client.get_range(LAST).header.revision
    with stage.client.watch(LAST, from_revision=first_revision) as watch:
        for batch in watch:
            for event in batch.events:
                number, name, token = event.kv.value.decode().split()
                found.append((int(number), name, int(token)))
            # The job continues, so a write at or after `last` is certain to arrive.
            if batch.revision >= last:
                return found
    raise AssertionError("the watch ended")


def summary(history: list[tuple[int, str, int]]) -> str:
    """List the report numbers of each leader."""
    parts: dict[tuple[int, str], list[int]] = {}
    for number, name, token in history:
        parts.setdefault((token, name), []).append(number)
    return ", ".join(f"{name} {numbers[0]}-{numbers[-1]}" for (_, name), numbers in parts.items())
