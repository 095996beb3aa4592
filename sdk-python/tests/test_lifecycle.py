"""The lifecycle without a framework. ``test_frameworks.py`` runs it under real servers."""

from __future__ import annotations

import asyncio
import functools
import logging
import pickle
import queue
import signal
import socket
import subprocess
import sys
from dataclasses import dataclass
from typing import Any

import pytest

import folkmoot
from folkmoot import Client, InvalidArgument, Lifecycle, sync
from folkmoot.sync._wsgi import run_in_threaded_server

from .conftest import PATIENCE, eventually_sync, run_script
from .testd import BINARY, Store

ADDRESS = ("127.0.0.1", 8000)


@pytest.mark.parametrize(
    ("listeners", "options", "registered"),
    [
        ([("10.0.0.1", 1)], {}, "10.0.0.1:1"),
        ([("0.0.0.0", 1)], {}, "127.0.0.1:1"),
        (["/run/app.sock", ("::1", 1, 0, 0)], {}, "[::1]:1"),
        ([("10.0.0.1", 1), ("10.0.0.2", 2)], {"port": 2}, "10.0.0.2:2"),
        ([("10.0.0.1", 1)], {"host": "public"}, "public:1"),
        (["/run/app.sock"], {"host": "public", "port": 80}, "public:80"),
    ],
)
async def test_the_address_is_the_servers_unless_it_is_given(
    client: Client, listeners: list[object], options: dict[str, Any], registered: str
) -> None:
    lifecycle = Lifecycle[None]("web", client=client, **options)
    await lifecycle.start(*listeners)
    assert [instance.addr for instance in await client.registry("default").resolve("web")] == [registered]

    await lifecycle.close()
    assert await client.registry("default").resolve("web") == ()


def test_the_variables_override_the_code(
    sync_client: sync.Client, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "folkmoot")
    lifecycle = sync.Lifecycle[None]("web", client=sync_client, host="code", port=1, drain=PATIENCE)
    monkeypatch.setenv("FOLKMOOT_ADVERTISE_HOST", "public")
    monkeypatch.setenv("FOLKMOOT_ADVERTISE_PORT", "80")
    monkeypatch.setenv("FOLKMOOT_DRAIN_SECONDS", "0")

    lifecycle.start(ADDRESS)
    assert [instance.addr for instance in sync_client.registry().resolve("web")] == ["public:80"]
    lifecycle.drain()
    lifecycle.close()
    assert "draining service=web drain=0s" in caplog.messages

    monkeypatch.setenv("FOLKMOOT_ADVERTISE_PORT", "http")
    with pytest.raises(InvalidArgument, match="FOLKMOOT_ADVERTISE_PORT"):
        sync.Lifecycle("web")


def test_a_passive_lifecycle_only_reads(sync_client: sync.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    sync_client.config("shop").set("size", 3)
    billing = reporting("billing", sync_client)
    billing.load()

    # It would be refused if it declared its job.
    monkeypatch.setenv("FOLKMOOT_PASSIVE", "1")
    shop = reporting("shop", sync_client, config=dict)
    shop.start()
    assert shop.config == {"size": 3}
    assert sync_client.registry().services() == ()
    assert not shop._tasks
    shop.close()
    billing.close()


def test_each_step_is_logged_and_a_failed_job_with_its_traceback(
    sync_client: sync.Client, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "folkmoot")
    lifecycle = sync.Lifecycle("web", client=sync_client, config=dict, id="a")
    lifecycle.lead("leader")(lambda leadership: leadership.lost())
    lifecycle.every("job", "100ms")(lambda _: 1 / 0)

    lifecycle.start(ADDRESS)
    revision = sync_client.config("web").set("size", 3)
    lines = {
        "registered service=web id=a host=127.0.0.1 port=8000",
        "became leader name=leader",
        f"applied a release namespace=web revision={revision} source=live",
        "work raised an exception name='job'",
    }
    eventually_sync("the lines", lambda: lines <= set(caplog.messages))
    lifecycle.close()
    assert "lambda _: 1 / 0" in caplog.text


@dataclass
class Settings:
    size: int = 1


async def test_a_test_runs_declared_work_without_a_store() -> None:
    lifecycle = Lifecycle("web", config=Settings, port=1)
    passes: list[int] = []

    @lifecycle.every("job", "1h")
    async def job(tick: folkmoot.Tick) -> tuple[int, int]:
        tick.check()
        return tick.time_ms, lifecycle.config.size

    @lifecycle.lead("leader")
    async def lead(_: folkmoot.Leadership) -> None:
        while True:
            passes.append(lifecycle.config.size)
            await asyncio.sleep(2 * PATIENCE)

    lifecycle.use_config({"size": 3})
    async with lifecycle.lifespan():
        assert await lifecycle.run_tick("job", time_ms=7) == (7, 3)
        await lifecycle.run_leader("leader")
    assert passes == [3]
    with pytest.raises(ValueError, match="declared=job"):
        await lifecycle.run_tick("leader")
    with pytest.raises(ValueError, match="size"):
        lifecycle.use_config({"size": "many"})


def test_work_in_a_test_writes_to_the_store_and_sees_its_loss(sync_client: sync.Client) -> None:
    lifecycle = sync.Lifecycle[None]("web", client=sync_client)
    lifecycle.every("job", "1h")(lambda tick: tick.txn().put("cursor", "42").commit())
    lifecycle.lead("leader")(lambda leadership: leadership.lost(timeout=2 * PATIENCE))

    lifecycle.run_tick("job")
    assert sync_client.get("cursor") is not None
    assert isinstance(lifecycle.run_leader("leader"), folkmoot.CallCancelled)


async def test_mistakes_are_reported_before_the_server_listens(client: Client) -> None:
    async def work(_: object) -> None: ...

    lifecycle = Lifecycle("web", client=client, config=dict)
    lifecycle.every("job", "sometimes")(work)
    with pytest.raises(InvalidArgument, match="sometimes"):
        await lifecycle.load()
    with pytest.raises(ValueError, match="has this name"):
        lifecycle.lead("job")(work)
    with pytest.raises(folkmoot.Closed, match="not loaded"):
        _ = lifecycle.config
    with pytest.raises(TypeError, match="async def"):
        lifecycle.lead("leader")(print)  # type: ignore[type-var]
    with pytest.raises(TypeError, match="plain function"):
        sync.Lifecycle("web").lead("leader")(work)
    with pytest.raises(TypeError, match="helth"):
        Lifecycle("web", helth=work)


def test_c_22_the_option_precedes_the_variable_and_survives_pickling(
    store: Store, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("FOLKMOOT_ENDPOINTS", store.endpoint)
    monkeypatch.setenv("FOLKMOOT_ENVIRONMENT", "staging")
    with sync.Client() as staging, sync.Client(environment="") as outside:
        prod = staging.in_environment("prod")
        prod.put(name, "1")
        monkeypatch.setenv("FOLKMOOT_ENVIRONMENT", "other")
        copies = [pickle.loads(pickle.dumps(client)) for client in (prod, staging, outside)]

        assert [copy.environment for copy in copies] == ["prod", "staging", None]
        assert [copy.get(name) is not None for copy in copies] == [True, False, False]
        assert sync.Lifecycle("web", environment="prod").client.environment == "prod"
        with staging.lock(name), prod.lock(name), pytest.raises(InvalidArgument, match="lowercase"):
            staging.in_environment("Prod")


def reporting(service: str, client: sync.Client, **options: Any) -> sync.Lifecycle[Any]:
    """Return a lifecycle with a job that stores the name of its service."""
    lifecycle = sync.Lifecycle[Any](service, client=client, **options)
    lifecycle.every("report", "100ms")(lambda tick: tick.txn().put(f"report/by-{service}", "").commit())
    return lifecycle


def test_j_15_only_another_service_or_namespace_in_the_same_environment_is_refused(
    sync_client: sync.Client,
) -> None:
    billing = reporting("billing", sync_client, config=dict)
    billing.start(ADDRESS)

    with pytest.raises(folkmoot.FailedPrecondition, match=r'environment.*other_service="billing"'):
        reporting("shop", sync_client).start(ADDRESS)
    with pytest.raises(folkmoot.FailedPrecondition, match=r'same configuration.*other_namespace="default"'):
        sync.Lifecycle("billing", client=sync_client, namespace="staging", config=dict).load()
    assert sync_client.registry().resolve("shop") == ()

    for accepted in (
        reporting("billing", sync_client, config=dict),
        reporting("shop", sync_client, environment="staging"),
        sync.Lifecycle(
            "billing", client=sync_client, namespace="eu", config=dict, config_namespace="billing"
        ),
    ):
        accepted.load()
        accepted.close()

    billing.close()
    renamed = reporting("shop", sync_client)
    renamed.load()
    renamed.close()


@pytest.mark.parametrize("kind", ["folkmoot", "etcd"])
def test_j_15_j_16_the_permissions_of_role_permit_suffice_and_none_is_needed(kind: str) -> None:
    roles = {
        "prod": "--job=report --config-report=billing",
        "staging": "--job=report --config=billing",
        "blind": "--lead=other",
    }
    commands = ["user add root:secret", "role add root", "user grant-role root root"]
    for role, permissions in roles.items():
        commands += [f"user add {role}:secret", f"role add {role}", f"user grant-role {role} {role}"]
        commands.append(f"role permit {role} {permissions}")

    store = Store(kind)
    try:
        for command in [*commands, "auth enable"]:
            subprocess.run([BINARY, "--endpoints", store.endpoint, *command.split()], check=True)
        prod, staging, blind = (sync.Client(store.endpoint, user=role, password="secret") for role in roles)
        with prod, staging, blind:
            for client in prod, staging, blind:
                client.verify()
            running = reporting("billing", prod, config=dict)
            running.load()

            with pytest.raises(folkmoot.FailedPrecondition, match='name="report"'):
                reporting("shop", staging).load()
            with pytest.raises(folkmoot.FailedPrecondition, match='name="billing"'):
                sync.Lifecycle("billing", client=staging, namespace="staging", config=dict).load()
            for accepted in reporting("billing", staging, config=dict), reporting("shop", blind):
                accepted.load()
                accepted.close()
            running.close()
    finally:
        store.close()


@pytest.mark.tier2
def test_j_16_a_conflict_after_an_outage_holds_back_the_job(
    own_server: Store, caplog: pytest.LogCaptureFixture
) -> None:
    with sync.Client(own_server.endpoint, request_timeout=1) as client:
        billing, shop = reporting("billing", client), reporting("shop", client)
        billing.start(ADDRESS)
        own_server.pause()
        shop.start(ADDRESS)
        own_server.resume()

        eventually_sync("the error", lambda: 'other_service="billing"' in caplog.text)
        assert client.get("report/by-shop") is None

        billing.close()
        eventually_sync("a tick", lambda: client.get("report/by-shop") is not None)
        shop.close()


async def test_r_15_an_unknown_server_is_registered_once_it_accepts_connections(client: Client) -> None:
    elected = asyncio.Event()
    listener = socket.socket()
    listener.bind(("127.0.0.1", 0))
    lifecycle = Lifecycle[None]("web", client=client, port=listener.getsockname()[1])

    @lifecycle.lead("leader")
    async def lead(_: folkmoot.Leadership) -> None:
        elected.set()

    async with lifecycle.lifespan():
        assert await client.registry("default").resolve("web") == ()
        async with await asyncio.start_server(lambda _, writer: writer.close(), sock=listener):
            await asyncio.wait_for(elected.wait(), PATIENCE)
        assert len(await client.registry("default").resolve("web")) == 1


def test_a_lifespan_without_a_server_or_a_port_fails() -> None:
    script = """
import asyncio, folkmoot
try:
    asyncio.run(folkmoot.Lifecycle("web").lifespan().__aenter__())
except RuntimeError as error:
    print(error)
"""
    assert "pass port" in run_script(script)


async def test_sigterm_reaches_the_server_although_the_drain_fails(client: Client) -> None:
    class Broken(Lifecycle[None]):
        async def drain(self) -> None:
            raise RuntimeError("broken")

    stopped = asyncio.Event()
    previous = signal.signal(signal.SIGTERM, lambda *_: stopped.set())
    try:
        async with Broken("web", client=client, port=1).lifespan():
            signal.raise_signal(signal.SIGTERM)
            await asyncio.wait_for(stopped.wait(), PATIENCE)
    finally:
        signal.signal(signal.SIGTERM, previous)


def test_a_management_command_gets_the_configuration_and_registers_nothing(sync_client: sync.Client) -> None:
    sync_client.config("web").set("size", 3)
    lifecycle = sync.Lifecycle("web", client=sync_client, config=dict)
    assert lifecycle.config == {"size": 3}
    assert sync_client.registry("default").resolve("web") == ()
    lifecycle.close()


@pytest.mark.parametrize(("server", "refusal"), [("uWSGI", SystemExit), ("Daphne", RuntimeError)])
def test_a_server_that_cannot_start_a_lifecycle_refuses_its_jobs(
    sync_client: sync.Client,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    server: str,
    refusal: type[BaseException],
) -> None:
    monkeypatch.setattr("folkmoot._servers.server_without_hooks", lambda: server)
    monkeypatch.setattr("folkmoot._unstarted._settled", set[Any]())
    # Django imports the module again for each request that fails.
    sync.Lifecycle[Any]("reader", client=sync_client)
    reader = sync.Lifecycle[Any]("reader", config=dict, client=sync_client)
    [record] = [record for record in caplog.records if "has not been started" in record.message]
    assert record.levelno == logging.ERROR
    assert reader.config == {}
    with pytest.raises(refusal, match="pass autostart=False"):
        reader.every("report", "1s")(print)
    reader.close()

    by_hand = sync.Lifecycle[None]("web", client=sync_client, autostart=False)
    by_hand.every("report", "1h")(print)
    by_hand.start(ADDRESS)
    assert len(sync_client.registry().resolve("web")) == 1
    by_hand.close()


def test_a_program_may_start_a_lifecycle_that_its_server_has_started(
    sync_client: sync.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("folkmoot.sync._wsgi.threaded_server_addresses", lambda: [ADDRESS])
    lifecycle = sync.Lifecycle[None]("web", client=sync_client)
    run_in_threaded_server(lifecycle, is_certain=False)
    eventually_sync("the start", lambda: lifecycle._is_started)

    lifecycle.start(ADDRESS)
    assert len(sync_client.registry().resolve("web")) == 1
    lifecycle.close()


@pytest.mark.tier2
def test_a_leader_starts_again_however_it_ends(sync_client: sync.Client) -> None:
    lifecycle = sync.Lifecycle[None]("web", client=sync_client)
    endings: list[Any] = [lambda: None, lambda: 1 / 0, sys.exit]
    terms: queue.Queue[sync.Leadership] = queue.Queue()

    @lifecycle.lead("leader")
    def lead(leadership: sync.Leadership) -> None:
        if endings:
            endings.pop()()
        else:
            terms.put(leadership)
            leadership.lost()

    lifecycle.start(ADDRESS)
    terms.get(timeout=PATIENCE).check()
    lifecycle.close()
    assert sync_client.leader("leader") is None


@pytest.mark.tier2
@pytest.mark.parametrize("grace", [0, 0.1])
def test_a_thread_is_told_when_its_grace_is_over(sync_client: sync.Client, grace: float) -> None:
    lifecycle = sync.Lifecycle[None]("web", client=sync_client, grace=grace)
    ticks: queue.Queue[sync.Tick] = queue.Queue()

    @lifecycle.every("job", "1s")
    def job(tick: sync.Tick) -> None:
        ticks.put(tick)
        tick.lost()

    lifecycle.start(ADDRESS)
    ticks.get(timeout=PATIENCE)
    lifecycle.close()

    run = sync_client.last_run("job")
    assert run is not None
    assert run.state == "interrupted"


@pytest.mark.tier2
async def test_j_11_a_stop_at_the_moment_of_a_claim_loses_no_tick(client: Client) -> None:
    lifecycle = Lifecycle[None]("web", client=client)
    ran: set[str] = set()
    jobs = [f"jobs/{number}" for number in range(20)]
    claimed = asyncio.Event()

    async def work(job: str, _: folkmoot.Tick) -> None:
        ran.add(job)
        claimed.set()

    for job in jobs:
        lifecycle.every(job, "1s")(functools.partial(work, job))

    # All jobs are due together, so the claims of the others are in flight when the first one runs.
    await lifecycle.start(ADDRESS)
    await asyncio.wait_for(claimed.wait(), PATIENCE)
    await lifecycle.close()

    recorded = {job: run.state for job in jobs if (run := await client.last_run(job))}
    assert recorded == dict.fromkeys(ran, "succeeded")
