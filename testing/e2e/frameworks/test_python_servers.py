"""Takes a Python service through start, reload and stop under each server in docs/guides/python-services.md."""

import json
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import takewhile
from pathlib import Path

import pytest
from deployment import RECORDS, Deployment, connect, get
from folkmoot import Keys

from harness import HANG_SECONDS, HOST, Site, until

pytestmark = pytest.mark.nightly

PICK_INTERVAL_SECONDS = 0.02
GUNICORN = "gunicorn --bind=127.0.0.1:{port}"
UVICORN_WORKER = f"{GUNICORN} served_asgi:app -k uvicorn_worker.UvicornWorker"
HYPERCORN = "hypercorn served_asgi:app --bind=127.0.0.1:{port}"
GRANIAN = "granian --port={port}"

RELOADING = {
    "uvicorn": ("uvicorn served_asgi:app --port={port} --workers=2 --timeout-worker-healthcheck=60", 2),
    "gunicorn-sync": (f"{GUNICORN} served_wsgi:app", 1),
    "gunicorn-gthread": (f"{GUNICORN} served_wsgi:app --workers=2 --threads=2 --preload", 2),
    "gunicorn-gevent": (f"{GUNICORN} served_wsgi:app -k gevent", 1),
    "gunicorn-uvicorn": (f"{UVICORN_WORKER} --workers=2", 2),
    "gunicorn-asgi": (f"{GUNICORN} served_asgi:app -k asgi", 1),
    "hypercorn-1": (HYPERCORN, 1),
    "hypercorn-2": (f"{HYPERCORN} --workers=2 -k uvloop", 2),
    "granian": (f"{GRANIAN} --interface=asgi served_asgi:app --respawn-interval=0.5", 1),
}
"""The servers that reload at SIGHUP, and their numbers of workers."""

RECYCLING = {
    "gunicorn-sync": f"{GUNICORN} served_wsgi:app --max-requests=20",
    "gunicorn-uvicorn": f"{UVICORN_WORKER} --max-requests=20",
    "hypercorn": f"{HYPERCORN} --max-requests=20",
    "uvicorn": "uvicorn served_asgi:app --port={port} --workers=2 --limit-max-requests=10",
}

SINGLE = {
    "uvicorn": "uvicorn served_asgi:app --port={port}",
    "hypercorn": f"{HYPERCORN} --workers=0",
    "waitress": "waitress --listen=127.0.0.1:{port} served_wsgi:app",
    "flask": "flask --app=served_wsgi run --port={port}",
}

DEVELOPING = {
    "flask-debug": "flask --app=served_wsgi run --port={port} --debug",
    "app-run": "served_wsgi",
    "runserver": "django runserver --settings=served_django {port}",
    "uvicorn-reload": "uvicorn served_asgi:app --port={port} --reload",
}

UNSUPPORTED = {
    "daphne": "daphne --port={port} served_asgi:app",
    "uwsgi": "uwsgi_main --http-socket=127.0.0.1:{port} --module=served_wsgi:app",
    "granian-wsgi": f"{GRANIAN} --interface=wsgi served_wsgi:app",
    "hypercorn-wsgi": "hypercorn served_wsgi:app --bind=127.0.0.1:{port}",
    "gunicorn-asgi-app": f"{GUNICORN} served_asgi:app",
    "gunicorn-uvicorn-preload": f"{GUNICORN} served_wsgi:app -k uvicorn_worker.UvicornWorker --preload",
}

ASGI = {
    "uvicorn": "uvicorn served_asgi:app --port={port}",
    "gunicorn-uvicorn-preload": f"{UVICORN_WORKER} --preload",
    "gunicorn-asgi": f"{GUNICORN} served_asgi:app -k asgi",
    "hypercorn": HYPERCORN,
    "granian": f"{GRANIAN} --interface=asgi served_asgi:app",
}

DJANGO = {
    "gunicorn": (f"{GUNICORN} django_site:wsgi", "import it in wsgi.py"),
    "uvicorn": ("uvicorn django_site:asgi --port={port}", "mount it in Starlette"),
    "daphne": ("daphne --port={port} django_site:asgi", "mount it in Starlette"),
}
"""The servers that can't start a lifecycle that only Django's views import, and the remedy."""

UNSTARTED = "lifecycle has not been started"
WARM_UP_SECONDS = 8
"""Longer than a lifecycle waits for its start once the server accepts requests."""


@pytest.fixture(scope="session")
def packages(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("servers")
    requirements = Path(__file__).with_name("servers.txt")
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-compile"]
    subprocess.run([*pip, "--target", folder, "-r", requirements], check=True)
    (folder / "uwsgi_main.py").write_text("import pyuwsgi, sys\nsys.exit(pyuwsgi.run())\n")
    return folder


class Service:
    """One instance of a service in services/, and its store."""

    def __init__(self, site: Site, packages: Path) -> None:
        self.site = site
        deployment = Deployment(site, "fastapi", "folkmoot")
        self.client = deployment.client
        self.log = site.folder / "server.log"
        self.port = site.port()
        (site.folder / "steps").touch()
        # These services need no hooks.
        (site.folder / "gunicorn.conf.py").unlink()
        site.env |= {
            "FOLKMOOT_ENDPOINTS": deployment.member.endpoint,
            "FOLKMOOT_DRAIN_SECONDS": "3",
            "PORT": str(self.port),
            "PYTHONPATH": str(packages),
            "HOME": str(site.folder),
        }

    def spawn(self, command: str) -> subprocess.Popen[str]:
        return self.site.spawn(sys.executable, "-m", *command.format(port=self.port).split(), log=self.log)

    def wait_for_failure(self, command: str) -> None:
        status = self.spawn(command).wait(HANG_SECONDS)
        # Hypercorn drops the status of its only worker.
        assert status != 0 or command.startswith("hypercorn")

    def pids_with(self, step: str) -> set[int]:
        lines = (self.site.folder / "steps").read_text().splitlines()
        return {int(line.split()[0]) for line in lines if line.partition(" ")[2] == step}

    def workers(self) -> set[int]:
        """Returns the pids of the workers that are up."""
        records = [json.loads(record.value) for record in self.client.get_prefix(RECORDS).kvs]
        entries = [entry.split() for record in records for entry in record["Metadata"]["workers"]]
        return {int(entry[2].partition("@")[0]) for entry in entries if entry[3] == "up"}

    def wait_until_serving(self, workers: int = 1) -> None:
        until(lambda: len(self.workers()) == workers and self.pids_with("tick"))
        [instance] = self.client.registry().resolve("api")
        assert instance.addr == f"{HOST}:{self.port}"
        get(instance.addr)

    def slow_down_imports(self) -> None:
        (self.site.folder / "slow").touch()

    @contextmanager
    def healths(self) -> Iterator[set[str]]:
        """Collects every state that the instance had during the block, however briefly."""
        marker = "services/end-of-history"
        seen: set[str] = set()
        start = self.client.put(marker, "").header.revision
        yield seen
        end = self.client.put(marker, "").header.revision

        with self.client.watch(Keys.prefix("services/"), from_revision=start) as watch:
            for batch in takewhile(lambda batch: batch.revision < end, watch):
                for event in batch.events:
                    if event.kv.key.startswith(RECORDS.encode()):
                        is_put = event.kind == "put"
                        seen.add(json.loads(event.kv.value)["Metadata"]["health"] if is_put else "deleted")

    @contextmanager
    def callers(self) -> Iterator[set[int]]:
        """Picks and calls the instance throughout the block, and collects the pids of the workers that answered."""
        answered: set[int] = set()
        failures: list[Exception] = []
        over = threading.Event()
        balancer = self.client.registry().balancer("api")

        def call() -> None:
            while not over.wait(PICK_INTERVAL_SECONDS):
                try:
                    answered.add(get(balancer.pick().instance.addr))
                except ConnectionResetError:
                    # A server may close a connection that it has accepted just as its worker ends.
                    continue
                except Exception as error:  # noqa: BLE001
                    failures.append(error)

        caller = threading.Thread(target=call)
        caller.start()
        try:
            yield answered
        finally:
            over.set()
            caller.join()
        assert failures == []

    def stop(self, server: subprocess.Popen[str]) -> None:
        """Stops the server, which must answer while it drains and leave nothing registered."""
        with self.healths() as healths:
            server.terminate()
            until(lambda: [one.health for one in self.client.registry().resolve("api")] == ["DRAINING"])
            get(f"{HOST}:{self.port}")
            assert server.wait(HANG_SECONDS) in (0, -signal.SIGTERM)
        assert healths - {"UP"} == {"DRAINING", "deleted"}
        assert self.pids_with("cleaned") == self.pids_with("loaded")


@pytest.fixture
def service(site: Site, packages: Path) -> Iterator[Service]:
    service = Service(site, packages)
    yield service
    print(service.log.read_text()[-5000:])


@pytest.mark.parametrize("name", RELOADING)
def test_a_reload_keeps_the_instance_up_and_a_stop_drains_it(service: Service, name: str) -> None:
    command, count = RELOADING[name]
    server = service.spawn(command)
    service.wait_until_serving(count)
    old = service.workers()

    service.slow_down_imports()
    with service.healths() as healths, service.callers() as answered:
        server.send_signal(signal.SIGHUP)
        until(lambda: answered - old and service.pids_with("tick") - old)
        until(lambda: len(workers := service.workers()) == count and not workers & old)
        until(lambda: not any(Path(f"/proc/{pid}").exists() for pid in old))
    assert healths == {"UP"}

    service.stop(server)
    log = service.log.read_text()
    assert "Traceback" not in log
    assert all(line in log for line in ("registered service=api", "applied a release", "draining service=api"))


@pytest.mark.parametrize("name", RECYCLING)
def test_the_instance_stays_up_while_all_its_workers_are_recycled(service: Service, name: str) -> None:
    service.spawn(RECYCLING[name])
    until(service.workers)
    service.slow_down_imports()

    with service.healths() as healths, service.callers() as answered:
        until(lambda: len(answered) >= 3)
    assert healths == {"UP"}


@pytest.mark.parametrize("command", [f"{GUNICORN} served_wsgi:app", HYPERCORN], ids=["gunicorn", "hypercorn"])
def test_a_stand_in_ends_with_its_server(service: Service, command: str) -> None:
    server = service.spawn(command)
    service.wait_until_serving()
    [worker] = service.workers()

    # A frozen supervisor starts no successor.
    server.send_signal(signal.SIGSTOP)
    with service.healths() as healths:
        os.kill(worker, signal.SIGTERM)
        until(lambda: worker not in service.workers())
    assert healths == {"UP"}

    server.kill()
    until(lambda: not service.client.registry().resolve("api"), seconds=15)


@pytest.mark.parametrize("name", SINGLE)
def test_a_server_of_one_process_registers_and_drains(service: Service, name: str) -> None:
    server = service.spawn(SINGLE[name])
    service.wait_until_serving()
    service.stop(server)


@pytest.mark.parametrize("name", DEVELOPING)
def test_a_development_server_registers_and_runs_the_job(service: Service, name: str) -> None:
    service.spawn(DEVELOPING[name])
    service.wait_until_serving()


@pytest.mark.parametrize("name", UNSUPPORTED)
def test_a_server_that_would_not_run_the_job_does_not_start(service: Service, name: str) -> None:
    service.wait_for_failure(UNSUPPORTED[name])
    assert "leaders and jobs would never run" in service.log.read_text()


@pytest.mark.parametrize("name", ASGI)
def test_r_27_a_lifespan_that_never_runs_is_an_error_in_the_log(service: Service, name: str) -> None:
    server = service.spawn(ASGI[name].replace(":app", ":outer"))
    until(lambda: f"ERROR:folkmoot:{UNSTARTED}" in service.log.read_text())
    assert "outermost application" in service.log.read_text()
    assert server.poll() is None


@pytest.mark.parametrize("name", ASGI)
def test_r_27_a_slow_lifespan_is_no_error(service: Service, name: str) -> None:
    service.site.env["WARM_UP_SECONDS"] = str(WARM_UP_SECONDS)
    service.spawn(ASGI[name])
    service.wait_until_serving()
    assert UNSTARTED not in service.log.read_text()


def serve_django(service: Service, command: str) -> None:
    """Starts a project whose views import the lifecycle, and sends the request that loads them."""
    service.site.env["DJANGO_SETTINGS_MODULE"] = "django_settings"
    (service.site.folder / "django_settings.py").write_text(
        f"import steps\nALLOWED_HOSTS = ['{HOST}']\nROOT_URLCONF = 'served_django'\nSECRET_KEY = 'test'\n"
    )
    (service.site.folder / "django_site.py").write_text(
        "from django.core.asgi import get_asgi_application\n"
        "from django.core.wsgi import get_wsgi_application\n"
        "asgi = get_asgi_application()\nwsgi = get_wsgi_application()\n"
    )
    service.spawn(command)

    def status() -> int:
        with connect(f"{HOST}:{service.port}") as connection:
            connection.request("GET", "/")
            return int(connection.getresponse().status)

    until(status)


@pytest.mark.parametrize("name", DJANGO)
def test_r_27_a_lifecycle_that_only_views_import_is_one_error(service: Service, name: str) -> None:
    command, remedy = DJANGO[name]
    serve_django(service, command)
    [line] = [line for line in service.log.read_text().splitlines() if UNSTARTED in line]
    assert "ERROR" in line
    assert remedy in line


def test_waitress_starts_a_lifecycle_once_the_views_have_declared_its_jobs(service: Service) -> None:
    views = service.site.folder / "served_django.py"
    views.write_text(views.read_text().replace("@lifecycle", "import time\ntime.sleep(1)\n@lifecycle"))
    serve_django(service, "waitress --listen=127.0.0.1:{port} django_site:wsgi")
    service.wait_until_serving()
    assert "Traceback" not in service.log.read_text()


def test_a_program_starts_its_lifecycle_in_the_workers_of_uwsgi(service: Service) -> None:
    source = (service.site.folder / "served_wsgi.py").read_text()
    (service.site.folder / "by_hand.py").write_text(
        source.replace("config=dict", "config=dict, autostart=False") + "import uwsgi\n"
        f"uwsgi.post_fork_hook = lambda: lifecycle.start(('{HOST}', {service.port}))\n"
    )
    service.spawn("uwsgi_main --http-socket=127.0.0.1:{port} --module=by_hand:app --master --die-on-term")
    service.wait_until_serving()


@pytest.mark.parametrize("name", ["gunicorn-sync", "gunicorn-uvicorn", "hypercorn-1", "granian", "waitress"])
def test_a_refused_registration_ends_the_server(service: Service, name: str) -> None:
    service.site.env["FOLKMOOT_INSTANCE_ID"] = "taken"
    with service.client.registry().register("api", id="taken", port=1, drain=0):
        service.wait_for_failure(RELOADING[name][0] if name in RELOADING else SINGLE[name])
    assert "AlreadyRegistered" in service.log.read_text()


def test_a_server_for_ipv6_only_registers_an_address_that_it_accepts(service: Service) -> None:
    service.spawn("uvicorn served_asgi:app --port={port} --host=::")
    [instance] = until(lambda: service.client.registry().resolve("api"))
    get(instance.addr)


@pytest.mark.parametrize("pool", ["prefork", "threads"])
def test_celery_runs_the_job_and_its_tasks_follow_the_configuration(service: Service, pool: str) -> None:
    (service.site.folder / "broker").mkdir()
    options = f"--pool={pool} --concurrency=2 --max-tasks-per-child=2 --without-mingle --without-gossip"
    worker = service.spawn(f"celery -A served_celery worker {options}")
    until(lambda: service.pids_with("task hello"))
    service.client.config("api").set("greeting", "hi")
    until(lambda: service.pids_with("task hi"))
    assert service.pids_with("tick") == {worker.pid}
    assert service.client.registry().services() == ()

    worker.terminate()
    assert worker.wait(HANG_SECONDS) == 0
    assert not service.client.get_prefix("jobs/api/members/").kvs
    assert "Traceback" not in service.log.read_text()


def test_celery_leaves_the_jobs_of_a_web_application_alone(service: Service) -> None:
    (service.site.folder / "site_tasks.py").write_text(
        "import celery, served_wsgi\napp = celery.Celery(broker='memory://')\n"
    )
    service.spawn("celery -A site_tasks worker --pool=threads --loglevel=INFO")
    until(lambda: "jobs and leaders run in the web server" in service.log.read_text())
    assert not service.client.get_prefix("jobs/api/").kvs


def test_celery_does_not_start_with_a_configuration_that_it_cannot_read(service: Service) -> None:
    service.site.env["FOLKMOOT_ENVIRONMENT"] = "Not Valid"
    assert service.spawn("celery -A served_celery worker").wait(HANG_SECONDS) != 0
    assert "service could not start" in service.log.read_text()
