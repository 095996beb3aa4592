"""Runs the example: releases are refused, staged and rolled back, and the store is killed."""

from __future__ import annotations

import json
from collections.abc import Callable

import folkmoot

from stage import Program, Stage, node, python

COMMANDS = {"python": python("config-watch/service.py"), "node": node("config-watch/service.mjs")}
SCHEMA = {"properties": {"greeting": {"type": "string"}, "timeout_ms": {"type": "integer"}}}


def play(stage: Stage) -> None:
    """Publish configurations, and check how each service reacts."""
    config = stage.client.config("example-shop")

    def start() -> list[Program]:
        return [
            stage.start(name, [*command, stage.endpoints, str(stage.folder / name)])
            for name, command in COMMANDS.items()
        ]

    def all_use(greeting: str, timeout_ms: int, source: str = "live") -> None:
        for service in services:
            line = service.expect(rf'^using (.*"{greeting}".*) from {source}')
            assert json.loads(line[1]) == {"greeting": greeting, "timeout_ms": timeout_ms}, line[0]

    def all_reject(why: str, greeting: str, timeout_ms: int) -> None:
        for service in services:
            service.expect(rf"^rejected: .*{why}")
            line = service.expect("^keeping (.*)")
            assert json.loads(line[1]) == {"greeting": greeting, "timeout_ms": timeout_ms}, line[0]

    def refused(call: Callable[[], object]) -> None:
        try:
            call()
        except folkmoot.ConfigError as error:
            stage.say(f"refused: {error}")
        else:
            raise AssertionError("the call succeeded")

    stage.say("publish a schema, and greeting=hello")
    config.set_schema(SCHEMA)
    config.publish({"greeting": "hello"})
    services = start()
    all_use("hello", 500)

    stage.say("publish two items in one transaction; no service uses one without the other")
    config.wait_for_readers(config.publish({"greeting": "good day", "timeout_ms": "250"}), 60)
    all_use("good day", 250)

    stage.say("publish a timeout that is not a number; no service receives it")
    refused(lambda: config.set("timeout_ms", "soon"))

    stage.say("publish a timeout that only the services know to be out of range")
    refused(lambda: config.wait_for_readers(config.set("timeout_ms", -5), 60, rollback_on_reject=True))
    all_reject("timeout_ms must be from 1 to 60000", "good day", 250)

    stage.say("roll a greeting out to one service")
    revision = config.publish({"greeting": "good evening"}, labels={"id": "python"}, message="it is late")
    assert [reader.id for reader in config.wait_for_readers(revision, 60)] == ["python"]
    assert config.get("greeting") == b"good day"

    stage.say("promote it to all")
    config.promote()
    all_use("good evening", 250)

    stage.say("roll it back")
    config.rollback(message="not that late")
    all_use("good day", 250)
    for release in config.history():
        stage.say(f"release {release.number}: {release.kind} {release.paths} {release.message}")

    if not stage.owns_store:
        stage.say("skip the remaining steps, which kill the store: it was not started by this example")
        return
    for service in services:
        service.kill()
    with stage.store_away():
        stage.say("start the services without the store")
        services = start()
        all_use("good day", 250, source="disk.cache")
        for service in services:
            service.expect("^store unreachable")
    config.publish({"greeting": "good night"})
    all_use("good night", 250)
