"""Registration under uvicorn and gunicorn."""

from __future__ import annotations

import asyncio
import itertools
import signal
import socket
import subprocess
import sys
import threading
import urllib.request

import pytest

import folkmoot
from folkmoot import Health
from folkmoot.sync import Client

from .conftest import PATIENCE, eventually_sync
from .testd import Store

UVICORN = """
import contextlib, socket, sys
import fastapi, folkmoot, uvicorn

endpoint, loop = sys.argv[1:]
listener = socket.create_server(("127.0.0.1", 0))
port = listener.getsockname()[1]

@contextlib.asynccontextmanager
async def lifespan(app):
    async with folkmoot.Client(endpoint) as client:
        async with client.registry("prod").lifespan("myapp", port=port, host="127.0.0.1", drain=1.5):
            yield

app = fastapi.FastAPI(lifespan=lifespan)

@app.get("/")
async def root():
    return "served"

uvicorn.Server(uvicorn.Config(app, loop=loop, log_level="warning")).run([listener])
"""

GUNICORN = """
import sys
import folkmoot.gunicorn, folkmoot.sync, gunicorn.app.base

endpoint, worker = sys.argv[1:]

def when_ready(server):
    host, port = server.LISTENERS[0].getsockname()
    registry = folkmoot.sync.Client(endpoint).registry("prod")
    folkmoot.gunicorn.register(server, registry, "myapp", port=port, host=host, drain=1.5)

def app(environ, start_response):
    start_response("200 OK", [])
    return [b'"served"']

class Server(gunicorn.app.base.BaseApplication):
    def load_config(self):
        settings = dict(bind="127.0.0.1:0", workers=2, worker_class=worker, control_socket_disable=True)
        for name, value in dict(settings, when_ready=when_ready).items():
            self.cfg.set(name, value)

    def load(self):
        return app

Server().run()
"""

SERVERS = {"uvicorn": (UVICORN, ("asyncio", "uvloop")), "gunicorn": (GUNICORN, ("sync", "gthread", "gevent"))}


@pytest.mark.slow
@pytest.mark.parametrize("server", SERVERS)
def test_no_request_fails_during_ten_restarts(folkmoot_server: Store, server: str) -> None:
    program, variants = SERVERS[server]
    turns = itertools.cycle(variants)

    def start() -> subprocess.Popen[bytes]:
        return subprocess.Popen([sys.executable, "-c", program, folkmoot_server.endpoint, next(turns)])

    failures: list[str] = []
    served = 0
    over = threading.Event()
    with Client(folkmoot_server.endpoint) as client:
        registry = client.registry("prod")

        def both_are_up() -> bool:
            instances = registry.resolve("myapp")
            return sum(instance.health == Health.UP for instance in instances) == 2

        services = [start(), start()]
        try:
            eventually_sync("both instances to be up", both_are_up)
            balancer = registry.balancer("myapp")

            def ask() -> None:
                nonlocal served
                while not over.is_set():
                    address = ""
                    try:
                        address = balancer.pick().addr
                        with urllib.request.urlopen(f"http://{address}/", timeout=PATIENCE) as answer:
                            assert answer.read() == b'"served"'
                        served += 1
                    except Exception as error:
                        failures.append(f"{address}: {error!r}")

            asking = threading.Thread(target=ask)
            asking.start()
            try:
                for number in range(10):
                    at = number % 2
                    services[at].send_signal(signal.SIGTERM)
                    assert services[at].wait(PATIENCE) in (0, -signal.SIGTERM)
                    before = served
                    services[at] = start()
                    eventually_sync("both instances to be up", both_are_up)
                    eventually_sync("requests", lambda before=before: served > before)  # type: ignore[misc]
            finally:
                over.set()
                asking.join()
        finally:
            for service in services:
                service.terminate()
            for service in services:
                service.wait(PATIENCE)
    assert failures == []


def test_r_15_gunicorn_is_announced_after_a_worker_has_loaded(folkmoot_server: Store, name: str) -> None:
    slow_start = "print('loading', flush=True); sys.stdin.read(); return app"
    program = GUNICORN.replace("return app", slow_start).replace("myapp", name)
    command = [sys.executable, "-c", program, folkmoot_server.endpoint, "sync"]
    with (
        Client(folkmoot_server.endpoint) as client,
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as server,
    ):
        try:
            assert server.stdin
            assert server.stdout
            registry = client.registry("prod")
            server.stdout.readline()
            assert [instance.health for instance in registry.resolve(name)] == [Health.STARTING]
            server.stdin.close()
            eventually_sync("the announcement", lambda: registry.resolve(name)[0].health == Health.UP)
        finally:
            server.terminate()


async def test_r_15_a_health_check_starts_when_the_server_serves(folkmoot_server: Store, name: str) -> None:
    checked = threading.Event()

    async def check() -> bool:
        checked.set()
        return True

    listener = socket.create_server(("127.0.0.1", 0))
    async with folkmoot.Client(folkmoot_server.endpoint) as client:
        registry = client.registry("prod")
        async with registry.lifespan(name, port=80, local_port=listener.getsockname()[1], health=check):
            assert [instance.health for instance in await registry.resolve(name)] == [Health.STARTING]
            assert not checked.is_set()
            async with await asyncio.start_server(lambda _, writer: writer.close(), sock=listener):
                assert await asyncio.to_thread(checked.wait, PATIENCE)
