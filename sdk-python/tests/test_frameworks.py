"""The programs of ``docs/guides/python-services.md``, under real servers."""

from __future__ import annotations

import itertools
import json
import os
import re
import signal
import subprocess
import sys
import threading
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from folkmoot import Health
from folkmoot.sync import Client, ServiceWatch

from .conftest import PATIENCE, eventually_sync, run_script
from .testd import Store

pytestmark = [pytest.mark.tier2, pytest.mark.unix]

GUIDE = (Path(__file__).parents[2] / "docs/guides/python-services.md").read_text()
FILES = dict(re.findall(r"^```python\n# (\S+)\n(.*?)^```", GUIDE, re.MULTILINE | re.DOTALL))

FILES["gate.py"] = """
import os, time

def gate(name):
    '''Note that this process has arrived, and wait while the test keeps the gate shut.'''
    with open(f"{name}.arrived", "a") as file:
        file.write(f"{os.getpid()}\\n")
    while os.path.exists(f"{name}.shut"):
        time.sleep(0.02)
"""
FILES["main.py"] += """
from gate import gate

app.get("/slow")(lambda: gate("request"))

@lifecycle.every("jobs/slow", "1s")
async def slow(tick):
    await asyncio.to_thread(gate, "job")
"""
FILES["mysite/wsgi.py"] = """
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import JsonResponse
from django.urls import path
from gate import gate
from .service import lifecycle

settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"])
urlpatterns = [
    path("", lambda request: JsonResponse({"greeting": lifecycle.config.greeting})),
    path("slow", lambda request: JsonResponse(gate("request"), safe=False)),
]
lifecycle.every("jobs/slow", "1s")(lambda tick: gate("job"))
application = get_wsgi_application()
gate("load")
"""
FILES["hooks.conf.py"] = FILES["gunicorn.conf.py"] + "control_socket_disable = True\n"
FILES["gunicorn.conf.py"] = "control_socket_disable = True\n"

UVICORN = "uvicorn main:app --port 0 --no-access-log"
GUNICORN = "gunicorn mysite.wsgi --bind 127.0.0.1:0 --graceful-timeout 120"


def get(address: str, path: str = "") -> Any:
    with urllib.request.urlopen(f"http://{address}/{path}", timeout=PATIENCE) as response:
        return json.load(response)


class Site:
    """A folder with the programs, and the servers that run in it."""

    def __init__(self, folder: Path, client: Client) -> None:
        self.folder = folder
        self.client = client
        self.registry = client.registry("default")
        self.servers: list[subprocess.Popen[bytes]] = []
        self.log = folder / "log"
        (folder / "mysite").mkdir()
        for name, text in FILES.items():
            (folder / name).write_text(
                text.replace("config=Settings", "config=Settings, drain=1.5, grace=60")
            )

    def start(self, command: str) -> subprocess.Popen[bytes]:
        environment = {**os.environ, "FOLKMOOT_INSTANCE_ID": f"web-{len(self.servers)}"}
        with self.log.open("a") as log:
            arguments = [sys.executable, "-m", *command.split()]
            server = subprocess.Popen(arguments, env=environment, stderr=log, start_new_session=True)
        self.servers.append(server)
        return server

    def healths(self) -> list[Health]:
        return [instance.health for instance in self.registry.resolve("catalog")]

    def candidates(self) -> set[int]:
        """Return the pids of the workers that have started and not resigned."""
        keys = self.client.get_prefix("apps/catalog/indexer/").kvs
        return {int(key.value.rpartition(b":")[2]) for key in keys}

    def wait_until_up(self, workers: int) -> str:
        eventually_sync("the workers", lambda: len(self.candidates()) == workers)
        [instance] = self.registry.resolve("catalog")
        assert instance.health == Health.UP
        return instance.addr

    def shut(self, gate: str) -> None:
        (self.folder / f"{gate}.shut").touch()

    def open(self, gate: str) -> None:
        (self.folder / f"{gate}.shut").unlink()

    def arrivals(self, gate: str) -> int:
        file = self.folder / f"{gate}.arrived"
        return len(file.read_text().split()) if file.exists() else 0


@pytest.fixture
def site(own_server: Store, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    monkeypatch.setenv("FOLKMOOT_ENDPOINTS", own_server.endpoint)
    monkeypatch.chdir(tmp_path)
    with Client() as client:
        site = Site(tmp_path, client)
        yield site
    for server in site.servers:
        with suppress(ProcessLookupError):
            os.killpg(server.pid, signal.SIGKILL)
        server.wait()
    if site.servers:
        print(site.log.read_text())


@pytest.mark.parametrize(
    "command",
    [UVICORN, f"{GUNICORN} -c hooks.conf.py", f"{GUNICORN} --threads 2 --preload", f"{GUNICORN} -k gevent"],
)
def test_r_15_a_stop_resigns_drains_and_lets_the_request_and_the_tick_finish(
    site: Site, command: str
) -> None:
    site.shut("job")
    site.shut("request")
    site.client.config("catalog").set("greeting", "first")
    server = site.start(f"{command} --workers 2")
    address = site.wait_until_up(workers=2)
    assert get(address) == {"greeting": "first"}
    site.client.config("catalog").set("greeting", "second")
    eventually_sync("the release", lambda: get(address) == {"greeting": "second"})

    with ThreadPoolExecutor() as pool:
        request = pool.submit(get, address, "slow")
        eventually_sync("a request and a tick", lambda: site.arrivals("request") == site.arrivals("job") == 1)
        # Like systemd, so that each worker gets the signal twice.
        os.killpg(server.pid, signal.SIGTERM)
        eventually_sync("the drain", lambda: site.healths() == [Health.DRAINING])
        eventually_sync("the resignations", lambda: not site.candidates())
        assert site.healths() == [Health.DRAINING]
        site.open("request")
        request.result()

    eventually_sync("the deregistration", lambda: not site.healths())
    site.open("job")
    assert server.wait(PATIENCE) == 0
    run = site.client.last_run("jobs/slow")
    assert run is not None
    assert (run.state, site.arrivals("job")) == ("succeeded", 1)
    assert not site.client.get_prefix("jobs/slow/members/").kvs
    assert site.client.config("catalog").readers() == ()
    assert not re.search("Traceback|failed|ignored", site.log.read_text())


@pytest.mark.slow
def test_no_request_fails_during_ten_restarts(site: Site) -> None:
    uvicorns = [f"{UVICORN} --loop {loop}" for loop in ("asyncio", "uvloop")]
    gunicorns = [f"{GUNICORN} -k {worker}" for worker in ("sync", "gthread", "gevent")]
    commands = itertools.cycle(uvicorns + gunicorns)
    over = threading.Event()

    def start_second_server() -> None:
        site.start(next(commands))
        eventually_sync("both instances", lambda: site.healths() == [Health.UP] * 2)

    def ask() -> set[str]:
        balancer = site.registry.balancer("catalog")
        served = set()
        while not over.wait(0.01):
            instance = balancer.pick().instance
            assert get(instance.addr) == {"greeting": "hello"}
            served.add(instance.id)
        return served

    site.start(next(commands))
    start_second_server()
    with ThreadPoolExecutor() as pool:
        asking = pool.submit(ask)
        try:
            for number in range(10):
                site.servers[number].terminate()
                assert site.servers[number].wait(PATIENCE) in (0, -signal.SIGTERM)
                start_second_server()
        finally:
            over.set()
    assert len(asking.result()) >= 10


def test_r_15_gunicorn_registers_after_loading_and_stays_up_through_a_reload(site: Site) -> None:
    site.shut("load")
    server = site.start(GUNICORN)
    eventually_sync("the worker", lambda: site.arrivals("load") == 1)
    assert site.healths() == []
    site.open("load")
    address = site.wait_until_up(workers=1)
    old = site.candidates()

    with site.registry.subscribe("catalog") as events:
        next(events)
        site.shut("load")
        server.send_signal(signal.SIGHUP)
        eventually_sync("the new worker", lambda: site.arrivals("load") == 2)
        assert get(address) == {"greeting": "hello"}
        assert site.candidates() == old

        site.open("load")
        eventually_sync("the old worker's exit", lambda: not is_alive(*old))
        assert site.wait_until_up(workers=1) == address
        assert_no_change(site, events)


def test_max_requests_replaces_the_only_worker_without_a_gap(site: Site) -> None:
    site.start(f"{GUNICORN} --max-requests 1 --preload --graceful-timeout 10")
    address = site.wait_until_up(workers=1)

    def replace_one() -> None:
        old = site.candidates()
        get(address)
        eventually_sync("a new worker", lambda: bool(site.candidates() - old))
        assert len(site.candidates()) == 1

    with site.registry.subscribe("catalog") as events:
        next(events)
        replace_one()
        # Each of these workers ends as soon as it has started, while the last one's stand-in is leaving.
        for _ in range(8):
            get(address)
        assert_no_change(site, events)
    assert "graceful_timeout would kill the worker" in site.log.read_text()


def is_alive(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


def assert_no_change(site: Site, events: ServiceWatch) -> None:
    """Events arrive in order, so a marker must be the next one."""
    with site.registry.register("catalog", id="marker", port=1, drain=0):
        assert [instance.id for instance in next(events).added] == ["marker"]


@pytest.mark.parametrize("command", [UVICORN, GUNICORN])
def test_a_refused_registration_stops_the_server(site: Site, command: str) -> None:
    with site.registry.register("catalog", id="web-0", port=1, drain=0):
        assert site.start(command).wait(PATIENCE) == 3
    assert "AlreadyRegistered" in site.log.read_text()


def test_uvicorn_does_not_replace_workers_whose_registration_is_refused(site: Site) -> None:
    with site.registry.register("catalog", id="web-0", port=1, drain=0):
        site.start(f"{UVICORN} --workers 2").wait(PATIENCE)
    assert "AlreadyRegistered" in site.log.read_text()


def test_r_27_a_server_that_does_not_run_the_lifespan_logs_why_and_keeps_serving(site: Site) -> None:
    (site.folder / "impatient.py").write_text(
        "from folkmoot import _unstarted\n"
        "_unstarted.POLL_INTERVAL = _unstarted.START_WAIT = 0.01\n"
        "from main import app\n"
    )
    site.start("uvicorn impatient:app --port 0 --lifespan off")

    eventually_sync("the error", lambda: "the server hasn't run its lifespan" in site.log.read_text())
    eventually_sync("the address", lambda: "running on" in site.log.read_text())
    [address] = re.findall(r"running on http://(\S+)", site.log.read_text())
    assert get(address, "slow") is None


def test_servers_that_start_during_an_outage_wait_for_the_store(site: Site, own_server: Store) -> None:
    own_server.kill()
    site.start(UVICORN)
    site.start(GUNICORN)
    eventually_sync("uvicorn's warning", lambda: "service could not start" in site.log.read_text())
    eventually_sync("gunicorn's warning", lambda: "worker could not start" in site.log.read_text())

    own_server.start()
    eventually_sync("both instances", lambda: site.healths() == [Health.UP] * 2)
    assert site.arrivals("load") == 1, "during a reload, gunicorn would not replace a worker that gave up"


def test_the_guides_test_passes_without_a_store(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("FOLKMOOT_ENDPOINTS")
    guide = (Path(__file__).parents[2] / "docs/guides/testing.md").read_text()
    [program] = re.findall(r"^```python\n# test_main.py\n(.*?)^```", guide, re.MULTILINE | re.DOTALL)
    (site.folder / "test_main.py").write_text(program)
    assert site.start("pytest -q test_main.py").wait(PATIENCE) == 0


def test_the_settings_source_ranks_below_the_environment(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    site.client.config("catalog").publish({"_.yaml": "greeting: stored\npool_size: 7\nunknown: 1"})
    monkeypatch.setenv("GREETING", "local")
    assert run_script("import settings; print(settings.Settings())") == "greeting='local' pool_size=7\n"
    assert site.client.config("catalog").readers() == ()
