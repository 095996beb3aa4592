"""Runs the example: backends are restarted one by one, and two are killed, under load."""

from __future__ import annotations

import importlib.util
import os

from stage import HERE, Program, Stage, java, node, python, ruby, rust

_spec = importlib.util.spec_from_file_location("load", HERE / "gateway/load.py")
assert _spec is not None
assert _spec.loader is not None
_load = importlib.util.module_from_spec(_spec)
_spec.loader.exec_module(_load)

COMMANDS = {
    "python": python("gateway/backend.py"),
    "rust": rust("example-backend"),
    "fastify": node("gateway/backend.mjs"),
    "puma": ruby("gateway/backend.rb"),
    "spring": java("spring/backend.jar"),
}
BACKENDS = ("python-1", "rust-1", "fastify-1", "puma-1", "spring-1")
RESTARTS = int(os.environ.get("RESTARTS", "1"))
"""How often each backend is restarted."""


def play(stage: Stage) -> None:
    """Restart all backends in turn, and then kill two, under load. No request may fail."""

    def start(name: str) -> Program:
        backend = stage.start(name, [*COMMANDS[name.split("-")[0]], stage.endpoints, name])
        backend.expect("^registered")
        return backend

    def gateway(retries: int) -> tuple[Program, str]:
        program = stage.start("gateway", [*node("gateway/gateway.mjs"), stage.endpoints, str(retries)])
        return program, program.expect(r"^listening on (\S+)")[1]

    backends = {name: start(name) for name in BACKENDS}

    stage.say("rolling restart, without retries in the gateway")
    program, url = gateway(retries=0)
    load = _load.Load(url)
    try:
        for name in BACKENDS:
            load.serves(name)
        for name in BACKENDS * RESTARTS:
            backends[name].terminate()
            backends[name] = start(name)
            load.serves(name)
    finally:
        load.stop()
    stage.say(str(load))
    assert not load.failures, str(load)
    assert load.retried == 0
    program.terminate()

    stage.say("kill backends; the gateway retries a GET at another one if the response has not begun")
    program, url = gateway(retries=5)
    load = _load.Load(url)
    try:
        for name in BACKENDS:
            load.serves(name)
        backends["python-1"].kill()
        load.wait("a retry", lambda: load.retried > 0)
        for name in BACKENDS[1:]:
            load.serves(name)
        backends["rust-1"].kill()
        load.serves("fastify-1")
        load.serves("puma-1")
        stage.say("start them again; they replace the dead instances of the same id")
        for name in ("python-1", "rust-1"):
            backends[name] = start(name)
            load.serves(name)
    finally:
        load.stop()
    stage.say(str(load))
    assert not load.failures, str(load)
    program.terminate()
    for backend in backends.values():
        backend.terminate()
    assert stage.client.registry("example").resolve("greeter") == ()
