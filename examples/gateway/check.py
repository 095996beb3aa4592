"""Runs the example: backends are restarted one by one, and two are killed, under load."""

from __future__ import annotations

import http.client
import importlib.util
import json
import os
import signal
import socket
import sys
import time
from contextlib import closing, suppress

from folkmoot import Health

from stage import (
    ALL_LANGUAGES,
    HERE,
    PATIENCE,
    START_PATIENCE,
    Program,
    Stage,
    go,
    java,
    node,
    python,
    ruby,
    rust,
)

_spec = importlib.util.spec_from_file_location("load", HERE / "gateway/load.py")
assert _spec is not None
assert _spec.loader is not None
_load = importlib.util.module_from_spec(_spec)
_spec.loader.exec_module(_load)

COMMANDS = {
    "python": python("gateway/backend.py"),
    "rust": rust("example-backend"),
    "go": go("example-backend"),
    "fastify": node("gateway/backend.mjs"),
}
if ALL_LANGUAGES:
    COMMANDS |= {"puma": ruby("gateway/backend.rb"), "spring": java("spring/backend.jar")}
BACKENDS = [f"{kind}-1" for kind in COMMANDS]
RESTARTS = int(os.environ.get("RESTARTS", "1"))
"""How often each backend is restarted."""


def status(url: str, path: str) -> int | None:
    """Return the status of a GET, or None without a connection."""
    connection = http.client.HTTPConnection(url.removeprefix("http://"), timeout=PATIENCE)
    with closing(connection), suppress(ConnectionError):
        connection.request("GET", path)
        return connection.getresponse().status
    return None


def play(stage: Stage) -> None:
    """Restart all backends in turn, and then kill two, under load. No request may fail."""

    def incarnations(name: str) -> set[str]:
        instances = stage.client.registry().resolve("greeter")
        return {each.incarnation for each in instances if each.id == name and each.health is Health.UP}

    def start(name: str) -> Program:
        kind, arguments = name.split("-")[0], [stage.endpoints, name]
        # Killed backends must stay listed, as after the failure of their machine, to show the retries.
        variables = ["FOLKMOOT_BIND_LEASES=none"]
        if kind == "spring":
            arguments = [f"--folkmoot.endpoints={stage.endpoints}", f"--greeter.name={name}"]
        elif kind in ("python", "fastify"):
            arguments = []
            variables += [f"FOLKMOOT_ENDPOINTS={stage.endpoints}", f"FOLKMOOT_INSTANCE_ID={name}"]

        killed = incarnations(name)
        backend = stage.start(name, ["env", *variables, *COMMANDS[kind], *arguments])
        if kind == "python":
            # After a clean shutdown, uvicorn raises the signal again.
            backend.clean_status = -signal.SIGTERM

        deadline = time.monotonic() + START_PATIENCE
        while not incarnations(name) - killed:
            assert not backend.ended, f"{name} has exited: {backend.lines}"
            assert time.monotonic() < deadline, f"{name} has not registered: {backend.lines}"
            time.sleep(0.05)
        return backend

    def put(name: str, lease: int = 0, **fields: object) -> None:
        stage.client.put(f"example/gateway/{name}", json.dumps(fields), lease=lease)
        program.expect(f"^(put|rejected) {name}")

    program = stage.start("gateway", [*node("gateway/gateway.mjs"), stage.endpoints])
    url = program.expect(r"^listening on (\S+)")[1]
    backends = {name: start(name) for name in BACKENDS}

    stage.say("rolling restart, without retries in the gateway")
    put("upstreams/greeter", service="greeter")
    put("routes/greeter", prefix="/greeter/", upstream="greeter")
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

    stage.say("add a route with a limit and a lease; it ends with the lease")
    lease = stage.client.lease_grant(600).id
    put("routes/sale", lease, prefix="/sale", upstream="greeter", limit={"count": 2, "seconds": 3600})
    put("routes/sale", lease, prefix=["invalid"])
    assert [status(url, "/sale") for _ in range(3)] == [200, 200, 429]
    stage.client.lease_revoke(lease)
    program.expect("^delete routes/sale")
    assert status(url, "/sale") == 404

    stage.say("kill backends; the gateway retries a GET at another one if the response has not begun")
    # Five retries are enough for a dead instance: the balancer excludes it after five failures in a row.
    put("upstreams/greeter", service="greeter", retries=5)
    load = _load.Load(url)
    try:
        for name in BACKENDS:
            load.serves(name)
        backends["python-1"].kill()
        load.wait("a retry", lambda: load.retried > 0)
        for name in BACKENDS[1:]:
            load.serves(name)
        backends["rust-1"].kill()
        for name in BACKENDS[2:]:
            load.serves(name)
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
    assert stage.client.registry().resolve("greeter") == ()


def play_haproxy(stage: Stage) -> None:
    """Replace a plain web server behind HAProxy, under load. No request may fail."""
    folkmoot = [*rust("folkmoot"), "--endpoints", stage.endpoints]
    (stage.folder / "greeter").mkdir()
    (stage.folder / "greeter/hello").write_text("hello\n")
    # Other processes do not use this address of loopback, so a port that is free there stays free.
    host = "127.0.36.1"

    def free_port() -> str:
        with socket.create_server((host, 0)) as probe:
            return str(probe.getsockname()[1])

    def start() -> tuple[Program, str]:
        port = free_port()
        register = f"registry register greeter {host}:{port} --check-http / --drain 10s --"
        server = f"exec {sys.executable} -m http.server -b {host} -d {stage.folder} {port} 2>/dev/null"
        backend = stage.start(f"web-{port}", [*folkmoot, *register.split(), "sh", "-c", server])
        backend.expect("health=UP")
        return backend, port

    flags = f"agent --dns-listen {host}:0 --http-listen off --xds-listen off --data-dir"
    dns = stage.start("agent", [*folkmoot, *flags.split(), str(stage.folder / "agent")]).expect(
        rf"{host}:\d+"
    )[0]
    old, port = start()
    listen, end = f"{host}:{free_port()}", time.monotonic() + PATIENCE
    variables = [f"AGENT={dns}", f"LISTEN={listen}", f"PATH={os.environ['PATH']}:/usr/sbin"]
    stage.start("haproxy", ["env", *variables, "haproxy", "-f", str(HERE / "gateway/haproxy.cfg")])
    while status(listen, "/") != 200:
        assert time.monotonic() < end, "HAProxy has not found the backend"
        time.sleep(0.1)
    load = _load.Load(f"http://{listen}")
    try:
        load.serves(port)
        _, port = start()
        load.serves(port)
        stage.say(f"SIGTERM to {old.name}, which drains and then stops its server")
        old.process.terminate()
        old.process.wait(PATIENCE)
        load.serves(port, more=100)
    finally:
        load.stop()
    stage.say(str(load))
    assert not load.failures, str(load)
