"""Takes a Node service through start, reload and stop under each supervisor in docs/guides/node-services.md."""

import json
import os
import signal
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import takewhile
from pathlib import Path

import pytest
from deployment import RECORDS, Deployment, get
from folkmoot import Keys

from harness import HANG_SECONDS, Site, until

pytestmark = pytest.mark.nightly

# PM2 is under the AGPL, so it's only installed into a temporary folder, and is in no package's dependencies.
PACKAGES = ["pm2@7.1.5", "nodemon@3.1.15"]
SERVICE = "supervised.test.mjs"
PICK_INTERVAL_SECONDS = 0.01
UNSTARTED_CHECK_SECONDS = 10
PATIENT = "--kill-timeout=30000"


@pytest.fixture(scope="session")
def modules(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("supervisors")
    flags = ["--silent", "--no-audit", "--no-fund", "--ignore-scripts", "--prefer-offline"]
    subprocess.run(["npm", "install", *flags, "--prefix", folder, *PACKAGES], check=True)
    return folder / "node_modules"


class Service:
    """One instance of supervised.test.mjs, and its store."""

    def __init__(self, site: Site) -> None:
        self.site = site
        deployment = Deployment(site, "fastify", "folkmoot")
        self.client = deployment.client
        self.log = site.folder / "supervisor.log"
        (site.folder / "steps").touch()
        site.env |= {
            "FOLKMOOT_ENDPOINTS": deployment.member.endpoint,
            "FOLKMOOT_DRAIN_SECONDS": "2",
            "PORT": str(site.port()),
            "HOME": str(site.folder),
            "npm_config_update_notifier": "false",
        }

    def spawn(self, *command: object) -> subprocess.Popen[str]:
        return self.site.spawn(*command, log=self.log)

    def steps(self) -> list[tuple[int, str]]:
        lines = (self.site.folder / "steps").read_text().splitlines()
        return [(int(pid), step) for pid, _, step in (line.partition(" ") for line in lines)]

    def pids_with(self, prefix: str) -> set[int]:
        return {pid for pid, step in self.steps() if step.startswith(prefix)}

    def wait_for_workers(self, count: int, replacing: frozenset[int] = frozenset()) -> frozenset[int]:
        """Waits until the record has exactly this many workers, all up and none replaced, and returns their pids."""

        def workers() -> frozenset[int] | None:
            records = self.client.get_prefix(RECORDS).kvs
            entries = [line.split() for record in records for line in json.loads(record.value)["Metadata"]["workers"]]
            up = frozenset(int(entry[2].partition("@")[0]) for entry in entries if entry[3] == "up")
            return up if len(records) == 1 and len(up - replacing) == len(entries) == count else None

        return until(workers)

    def wait_for_work(self, pids: frozenset[int]) -> None:
        until(lambda: pids & self.pids_with("tick") and pids & self.pids_with("became leader"))

    def wait_for_clean_exit(self, pids: frozenset[int]) -> None:
        until(lambda: not any(map(is_running, pids)))
        assert pids <= self.pids_with("cleaned up") & self.pids_with("exit 0"), self.steps()

    @contextmanager
    def states(self) -> Iterator[list[str]]:
        """Fills a list with each change of the instance's state during the block, however brief."""
        marker = "services/marker"
        first = self.client.put(marker, "").header.revision
        states = ["UP"]
        yield states

        last = self.client.put(marker, "").header.revision
        with self.client.watch(Keys.prefix("services/"), from_revision=first + 1) as watch:
            batches = list(takewhile(lambda batch: batch.revision < last, watch))
        for event in (event for batch in batches for event in batch.events):
            state = json.loads(event.kv.value)["Metadata"]["health"] if event.kind == "put" else "deleted"
            if state != states[-1]:
                states.append(state)

    @contextmanager
    def stays_up(self) -> Iterator[None]:
        """Asserts that a caller finds the instance and gets a response, all through the block."""
        balancer = self.client.registry("default").balancer("api")
        served: list[int] = []
        failures: list[Exception] = []
        done = threading.Event()

        def call() -> None:
            while not done.wait(PICK_INTERVAL_SECONDS):
                try:
                    with balancer.pick() as pick:
                        served.append(get(pick.instance.addr))
                except Exception as error:  # noqa: BLE001
                    failures.append(error)

        caller = threading.Thread(target=call)
        with self.states() as states:
            caller.start()
            try:
                yield
            finally:
                done.set()
                caller.join()

        print(f"\ncalls={len(served)} failures={len(failures)}")
        assert states == ["UP"]
        assert failures == []
        assert served

    def stop(self, pids: frozenset[int], send: Callable[[], object]) -> None:
        with self.states() as states:
            send()
            self.wait_for_clean_exit(pids)
        assert states == ["UP", "DRAINING", "deleted"]

    def restart(self, old: frozenset[int], send: Callable[[], object]) -> frozenset[int]:
        """For a supervisor that closes the port before it starts the new process. Callers must be told first."""
        with self.states() as states:
            send()
            new = self.wait_for_workers(len(old), replacing=old)
        self.wait_for_clean_exit(old)
        self.wait_for_work(new)
        assert states == ["UP", "DRAINING", "deleted", "UP"]
        return new

    def save_file(self) -> None:
        with (self.site.folder / SERVICE).open("a") as file:
            file.write("\n")


def is_running(pid: int) -> bool:
    with suppress(FileNotFoundError, ProcessLookupError):
        # Nobody may collect an orphan that has exited.
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    return False


@pytest.fixture
def service(site: Site) -> Service:
    return Service(site)


Pm2 = Callable[..., str]


@pytest.fixture
def pm2(service: Service, modules: Path) -> Iterator[Pm2]:
    """Runs commands of a PM2 that has its own daemon, and doesn't contact its makers."""
    site = service.site
    home = site.folder / "pm2"
    home.mkdir()
    (home / "touch").touch()
    site.env |= dict.fromkeys(["PM2_DISCRETE_MODE", "PM2_DISABLE_VERSION_CHECK", "PM2_NO_INTERACTION"], "true")
    site.env["PM2_HOME"] = str(home)
    # The daemon that PM2 starts by itself would outlive a killed test.
    service.spawn("node", modules / "pm2/lib/Daemon.js")
    until(lambda: (home / "rpc.sock").exists() and (home / "pub.sock").exists())

    def run(*words: object) -> str:
        return site.run(modules / "pm2/bin/pm2", *words, program="node")

    yield run
    run("kill")


@pytest.mark.parametrize("workers", [1, 2])
def test_a_cluster_stays_up_through_a_reload(service: Service, workers: int) -> None:
    primary = service.spawn("node", "reloading_cluster.test.mjs", workers)
    old = service.wait_for_workers(workers)

    with service.stays_up():
        primary.send_signal(signal.SIGHUP)
        new = service.wait_for_workers(workers, replacing=old)
        service.wait_for_clean_exit(old)
    service.wait_for_work(new)

    service.stop(new, primary.terminate)
    assert primary.wait(HANG_SECONDS) == 0
    assert service.pids_with("started") == old | new, "the primary took an orderly exit for a crash"


def test_a_worker_finishes_its_shutdown_after_its_primary_has_exited(service: Service) -> None:
    primary = service.spawn("node", "reloading_cluster.test.mjs", 1)
    workers = service.wait_for_workers(1)

    primary.terminate()
    until(lambda: service.pids_with("draining"))
    primary.kill()

    service.wait_for_clean_exit(workers)


@pytest.mark.parametrize(
    ("workers", "flags", "variables"),
    [
        (1, [], {}),
        (2, [], {"FRAMEWORK": "fastify"}),
        # PM2 reports its metrics every second, and exits if that fails.
        (2, [PATIENT], {"CLEANUP_MS": "2500"}),
        # PM2 stops the old worker after 3 s, even if the new one doesn't listen yet.
        (1, [PATIENT], {"BOOT_MS": "6000"}),
    ],
    ids=["defaults", "fastify", "slow cleanup", "slow start"],
)
def test_pm2_in_cluster_mode_stays_up_through_a_reload(
    service: Service, pm2: Pm2, workers: int, flags: list[str], variables: dict[str, str]
) -> None:
    service.site.env |= variables
    pm2("start", SERVICE, "--instances", workers, *flags)
    old = service.wait_for_workers(workers)

    with service.stays_up():
        pm2("reload", "all")
        new = service.wait_for_workers(workers, replacing=old)
        service.wait_for_clean_exit(old)
    service.wait_for_work(new)

    service.stop(new, lambda: pm2("stop", "all"))
    assert service.pids_with("PM2 may kill") == (set() if PATIENT in flags else old | new)


def test_pm2_restarts_one_of_two_workers_unnoticed(service: Service, pm2: Pm2) -> None:
    pm2("start", SERVICE, "--instances=2", "--name=api")
    service.wait_for_workers(2)
    old = frozenset([int(pm2("pid", "api").split()[0])])

    with service.stays_up():
        pm2("restart", 0)
        service.wait_for_workers(2, replacing=old)
        service.wait_for_clean_exit(old)


@pytest.mark.parametrize(
    ("command", "flags"),
    [("restart", ["--instances=1"]), ("reload", []), ("restart", ["--shutdown-with-message"])],
    ids=["only worker", "fork mode", "message"],
)
def test_pm2_drains_a_port_before_it_closes_it(service: Service, pm2: Pm2, command: str, flags: list[str]) -> None:
    pm2("start", SERVICE, *flags)
    old = service.wait_for_workers(1)

    new = service.restart(old, lambda: pm2(command, "all"))

    service.stop(new, lambda: pm2("stop", "all"))
    assert service.pids_with("PM2 may kill") == old | new


@pytest.mark.parametrize("framework", ["http", "fastify"])
@pytest.mark.parametrize("flags", [[], ["--instances=1"]], ids=["fork", "cluster"])
def test_a_failed_start_ends_the_process_under_pm2(
    service: Service, pm2: Pm2, flags: list[str], framework: str
) -> None:
    service.site.env |= {"SCHEDULE": "sometimes", "FRAMEWORK": framework}

    pm2("start", SERVICE, "--no-autorestart", *flags)

    # In cluster mode, PM2 ends a process with status 0 after any uncaught error.
    until(lambda: service.pids_with("exit 0" if flags else "exit 1"))
    until(lambda: any("sometimes" in log.read_text() for log in service.site.folder.glob("pm2/logs/*error*")))


@pytest.mark.parametrize("reloader", ["node --watch", "nodemon"])
def test_a_reloader_restarts_the_service_in_order(service: Service, modules: Path, reloader: str) -> None:
    nodemon = [modules / "nodemon/bin/nodemon.js", "--no-update-notifier", "--signal", "SIGTERM", "--watch", SERVICE]
    parent = service.spawn("node", *(nodemon if reloader == "nodemon" else ["--watch"]), SERVICE)
    old = service.wait_for_workers(1)

    new = service.restart(old, service.save_file)

    service.stop(new, parent.terminate)


def test_the_default_signal_of_nodemon_is_like_a_crash(service: Service, modules: Path) -> None:
    service.spawn("node", modules / "nodemon/bin/nodemon.js", "--no-update-notifier", "--watch", SERVICE, SERVICE)
    old = service.wait_for_workers(1)

    service.save_file()

    service.wait_for_work(service.wait_for_workers(1, replacing=old))
    assert not service.pids_with("cleaned up")


@pytest.mark.parametrize("script", [f"exec node {SERVICE}", f"node {SERVICE} && true"], ids=["exec", "shell"])
def test_npm_start_stops_the_service(service: Service, script: str) -> None:
    (service.site.folder / "package.json").write_text(json.dumps({"scripts": {"start": script}}))
    npm = service.spawn("npm", "start")
    workers = service.wait_for_workers(1)

    service.stop(workers, npm.terminate)

    assert bool(service.pids_with("npm exits")) != script.startswith("exec")


@pytest.mark.parametrize(
    "script",
    [f"node {SERVICE} & sh wait.sh", f"node {SERVICE} &> /dev/null; sh wait.sh", ". ./start.sh"],
    ids=["background", "redirection", "sourced"],
)
def test_a_service_in_the_background_outlives_its_script(service: Service, script: str) -> None:
    folder = service.site.folder
    (folder / "package.json").write_text(json.dumps({"scripts": {"start": script}}))
    (folder / "start.sh").write_text(f"node {SERVICE} &\nsh wait.sh\n")
    (folder / "wait.sh").write_text("until grep -q registered steps; do sleep 0.1; done\n")
    npm = service.spawn("npm", "start")
    workers = service.wait_for_workers(1)
    [pid] = workers
    assert npm.wait(HANG_SECONDS) == 0

    ticks = service.steps().count((pid, "tick"))
    until(lambda: service.steps().count((pid, "tick")) > ticks + 1)

    service.stop(workers, lambda: os.kill(pid, signal.SIGTERM))


def test_a_ctrl_c_that_arrives_twice_counts_once(service: Service) -> None:
    service.spawn("node", SERVICE)
    workers = service.wait_for_workers(1)
    [pid] = workers

    os.kill(pid, signal.SIGINT)
    until(lambda: service.pids_with("draining"))
    os.kill(pid, signal.SIGINT)

    service.wait_for_clean_exit(workers)


def test_a_service_that_is_not_served_yet_says_so_and_keeps_answering(service: Service) -> None:
    service.site.env["FRAMEWORK"] = "unserved"
    process = service.spawn("node", SERVICE)
    address = f"127.0.0.1:{service.site.env['PORT']}"
    until(lambda: get(address))

    until(lambda: service.pids_with("lifecycle has not been started"))

    with pytest.raises(subprocess.TimeoutExpired):
        process.wait(UNSTARTED_CHECK_SECONDS + 1)
    assert get(address)
