# Generated from ../_lifecycle.py by `make python-sync`. Do not edit.
"""The startup and shutdown of a service, for threads."""

from __future__ import annotations

import inspect
import json
import logging
import os
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Generic, TypeVar, cast

from .. import _encode as enc
from .. import _native as native
from .._crash import crash_reason
from .._encode import Text
from .._errors import CallCancelled, FolkmootError
from .._requests import acquire_options
from .._servers import Server
from .._typed import parser
from .._types import MissedTicks
from .._unclaimed import unclaimed
from .._unstarted import note_start
from ._autostart import arrange_start
from ._call import settle
from ._client import Client
from ._config import ConfigWatch, TypedConfig
from ._handover import Handover
from ._recipes import Message, Tick
from ._registry import HealthCheck, Registration, Registry
from ._scope import perform
from ._session import Leadership
from ._task import Task, as_work, load_on_demand

log = logging.getLogger("folkmoot")

A = TypeVar("A")
T = TypeVar("T")
LeaderWork = TypeVar("LeaderWork", bound=Callable[[Leadership], object])
JobWork = TypeVar("JobWork", bound=Callable[[Tick], object])
MessageWork = TypeVar("MessageWork", bound=Callable[[Message], object])

RESTART_DELAY = 1.0
"""Seconds before a leader or job that has ended starts again."""
RESIGN_WAIT = 1.0
"""Seconds for which a slow leader can delay the drain."""
CLEANUP_WAIT = 5.0
"""Seconds after its grace in which work must end and release its claim."""


@dataclass(eq=False)
class _Recipe:
    """A declared leader, job or consumer."""

    name: str
    run: Callable[[], object]
    grace: float
    is_leader: bool
    is_exclusive: bool = True
    """Whether only one service may use the name. Several may consume a queue."""

    def keep_running(self, declarations: native.Declarations, task: Task) -> None:
        while not task.is_cancelled:
            try:
                if declarations.permits(self.name):
                    self.run()
            except Exception as error:
                if not (task.is_cancelled and isinstance(error, FolkmootError)):
                    log.exception("leader or job failed name=%r", self.name)
            task.sleep(RESTART_DELAY)


def _with_traceback(name: str, work: Callable[[A], object]) -> Callable[[A], object]:
    """Log the exceptions of a job or consumer, of which the store keeps only the last line."""

    def run(claim: A) -> object:
        try:
            return work(claim)
        except Exception as error:
            if not isinstance(error, CallCancelled):
                log.exception("work raised an exception name=%r", name)
            raise

    return run


def _log_releases(namespace: str, watch: ConfigWatch[Any], _task: Task) -> None:
    # The watch fails only when its reader or client closes.
    with suppress(FolkmootError):
        for change in watch:
            log.info(
                "applied a release namespace=%s revision=%d source=%s",
                namespace,
                change.revision,
                change.source,
            )


def _declared(kind: str, works: dict[str, A], name: str) -> A:
    if name not in works:
        raise ValueError(f"no such {kind} is declared name={name!r} declared={','.join(works)}")
    return works[name]


class Lifecycle(Generic[T]):
    """Starts and stops a service's configuration, registration, leaders and jobs in the right order.

    Create it at import: it connects only when it is used. Each worker then calls ``load``, ``start``,
    ``drain`` and ``close``: through ``lifespan`` with ASGI, and by itself with gunicorn, Waitress and the
    development servers. With another server, pass ``autostart=False`` and call them yourself.

    ``FOLKMOOT_ADVERTISE_HOST``, ``FOLKMOOT_ADVERTISE_PORT`` and ``FOLKMOOT_DRAIN_SECONDS`` override ``host``,
    ``port`` and ``drain``. With ``FOLKMOOT_PASSIVE=1``, only the configuration is loaded.
    """

    def __init__(
        self,
        service: str,
        *,
        environment: str | None = None,
        namespace: str = "default",
        config: type[T] | Callable[[dict[str, Any]], T] | None = None,
        config_namespace: str | None = None,
        config_options: Mapping[str, Any] | None = None,
        client: Client | None = None,
        host: str | None = None,
        port: int | None = None,
        drain: float = 5.0,
        grace: float = 20.0,
        register: bool = True,
        autostart: bool = True,
        **registration: Any,
    ) -> None:
        """Describe the service.

        :param environment: the environment, such as ``prod``; by default that of ``client``, or else
            ``FOLKMOOT_ENVIRONMENT``.
        :param namespace: namespace of the registry.
        :param config: model of the configuration, as for ``Config.typed``.
        :param config_namespace: namespace of the configuration; the service's name by default.
        :param config_options: further arguments of ``Config.typed``, such as ``cache_dir``.
        :param client: a client to use, which stays open. By default, one is made from the environment.
        :param host: host to register, if callers don't use the address on which the server listens.
        :param port: port to register, likewise.
        :param drain: seconds for which the server keeps serving after it is marked as draining.
        :param grace: seconds that a running job or a leader's work has to end at a stop.
        :param register: whether the service has callers. If not, it needs no port, and a Celery worker that
            imports it starts it, but a WSGI server doesn't.
        :param autostart: whether the server that imports the lifecycle starts it. If it can't, declaring
            a leader, job or consumer fails. A server that runs without having started it logs an error.
        :param registration: further arguments of ``Registry.register``, such as ``health`` and ``tags``.
        """
        # Rejects a misspelt option now, and not when the server is already listening.
        inspect.signature(Registry.register).bind_partial(**registration)
        if config is None and (config_namespace or config_options):
            raise TypeError("config_namespace and config_options need a model, pass it as config")

        self._service = enc.text(service, "service")
        self._namespace = enc.text(namespace, "namespace")
        self._model = config
        self._config_namespace = enc.optional_text(config_namespace, "config_namespace") or service
        # A configuration that is named explicitly is shared on purpose.
        self._default_config = service if config is not None and config_namespace is None else None
        self._config_options = dict(config_options or {})
        self._environment = None if environment is None else enc.text(environment, "environment", empty=True)
        self._client = client if client is None or environment is None else client.in_environment(environment)
        self._owns_client = client is None
        self._given_host = enc.optional_text(host, "host")
        self._given_port = None if port is None else enc.u32(port, "port")
        self._given_drain = enc.seconds(drain, "drain")
        self._grace = enc.seconds(grace, "grace")
        self._has_callers = enc.flag(register, "register")
        self._registration_options = registration
        native.lifecycle_variables()

        self._recipes: list[_Recipe] = []
        self._validations: list[Callable[[], object]] = []
        self._tasks: dict[_Recipe, Task] = {}
        self._declarations: dict[int, native.Declarations] = {}
        """By process id, because a forked worker cannot use those of its parent."""
        self._reader: TypedConfig[T] | None = None
        self._registration: Registration | None = None
        self._handover: Handover | None = None
        self._server = Server()
        self._releases: tuple[ConfigWatch[T], Task] | None = None
        self._is_started = False
        self._starters: dict[int, str] = {}
        """By process id, whether the program or its server was the first to start the lifecycle."""
        self._refusal: BaseException | None = None
        """Raised for a declaration, under a server that can't start the lifecycle."""
        self._stopped_at: float | None = None

        self._leaders: dict[str, Callable[[Leadership], object]] = {}
        self._jobs: dict[str, Callable[[Tick], object]] = {}
        self._override: tuple[Any] | None = None
        """The configuration that a test has given."""

        if enc.flag(autostart, "autostart"):
            arrange_start(self)

    # The variables are read late, because an application may load them from a file after this import.

    @property
    def _host(self) -> str | None:
        host, _port, _drain, _is_passive = native.lifecycle_variables()
        return host or self._given_host

    @property
    def _port(self) -> int | None:
        _host, port, _drain, _is_passive = native.lifecycle_variables()
        return port or self._given_port

    @property
    def _drain(self) -> float:
        _host, _port, drain, _is_passive = native.lifecycle_variables()
        return self._given_drain if drain is None else drain

    @property
    def _is_passive(self) -> bool:
        _host, _port, _drain, is_passive = native.lifecycle_variables()
        return is_passive

    @property
    def _registers(self) -> bool:
        return self._has_callers and not self._is_passive

    @property
    def client(self) -> Client:
        """The client, for other calls such as locks and balancers."""
        if self._client is None:
            self._client = Client(environment=self._environment)
        return self._client

    @property
    def config(self) -> T:
        """The current configuration. Read it once for each request, because it changes with releases."""
        if self._override is not None and self._model is not None:
            return cast("T", self._override[0])
        if self._reader is None and self._model is not None:
            load_on_demand(self.load)
        if self._reader is None:
            raise AttributeError("lifecycle has no configuration, pass a model as config")
        return self._reader.current

    def lead(
        self, name: str, *, value: Text = b"", ttl: float | None = None, health: HealthCheck | None = None
    ) -> Callable[[LeaderWork], LeaderWork]:
        """Declare a function that runs in one worker of all instances. See ``Client.lead`` for the options.

        If it returns or raises an exception, the worker resigns, and campaigns again a second later.
        """
        enc.text(name, "name")
        acquire_options(enc.data(value, "value"), ttl, None)

        def declare(function: LeaderWork) -> LeaderWork:
            checked = as_work(function)

            def work(leadership: Leadership) -> object:
                log.info("became leader name=%s", name)
                return checked(leadership)

            def run() -> None:
                self.client.lead(name, work, value=value, ttl=ttl, health=health)

            self._declare(_Recipe(name, run, self._grace, is_leader=True))
            self._leaders[name] = function
            return function

        return declare

    def every(
        self,
        name: str,
        schedule: str,
        *,
        time_zone: str | None = None,
        missed: MissedTicks = "latest",
        repeat: bool = False,
        ttl: float | None = None,
        time_limit: float | None = None,
        grace: float | None = None,
        retries: int = 0,
        retry_delay: float | None = None,
    ) -> Callable[[JobWork], JobWork]:
        """Declare a function that runs once for each tick, in one worker of all instances.

        The options are those of ``Client.every``, but ``grace`` defaults to the lifecycle's.
        """
        options: dict[str, Any] = {
            "time_zone": time_zone,
            "missed": missed,
            "repeat": repeat,
            "ttl": ttl,
            "time_limit": time_limit,
            "grace": self._grace if grace is None else enc.seconds(grace, "grace"),
            "retries": retries,
            "retry_delay": retry_delay,
        }

        def declare(function: JobWork) -> JobWork:
            work = _with_traceback(name, as_work(function))

            def run() -> None:
                self.client.every(name, schedule, work, **options)

            self._declare(_Recipe(name, run, options["grace"], is_leader=False))
            self._jobs[name] = function
            self._validations.append(lambda: self.client._job(name, schedule, **options))
            return function

        return declare

    def consume(
        self,
        name: str,
        *,
        ttl: float | None = None,
        retry_delay: float | None = None,
        max_attempts: int | None = None,
        time_limit: float | None = None,
        grace: float | None = None,
    ) -> Callable[[MessageWork], MessageWork]:
        """Declare a function that each worker runs for one message of a queue after the other.

        The options are those of ``Client.consume``, but ``grace`` defaults to the lifecycle's.
        """
        options: dict[str, Any] = {
            "ttl": ttl,
            "retry_delay": retry_delay,
            "max_attempts": max_attempts,
            "time_limit": time_limit,
            "grace": self._grace if grace is None else enc.seconds(grace, "grace"),
        }

        def declare(function: MessageWork) -> MessageWork:
            work = _with_traceback(name, as_work(function))

            def run() -> None:
                self.client.consume(name, work, **options)

            self._declare(_Recipe(name, run, options["grace"], is_leader=False, is_exclusive=False))
            self._validations.append(lambda: self.client._consumer(name, **options))
            return function

        return declare

    def use_config(self, values: Mapping[str, Any]) -> None:
        """For tests: fit these values to the model, and make them the configuration.

        From now on, the lifecycle loads nothing and starts nothing, so it needs no store.
        """
        self._override = (None if self._model is None else parser(self._model)(json.dumps(dict(values))),)

    def run_tick(self, name: str, *, time_ms: int | None = None) -> Any:
        """For tests: run a job's work once, and return its result. Only the tick's ``txn()`` needs a store.

        :param time_ms: the scheduled time of the tick, in milliseconds since 1970; now by default.
        """
        work = _declared("job", self._jobs, name)
        time_ms = int(time.time() * 1000) if time_ms is None else enc.count(time_ms, "time_ms")
        return perform(work, Tick(unclaimed(name, lambda: self.client._native, time_ms=time_ms)))

    def run_leader(self, name: str, *, duration: float = 0.1) -> Any:
        """For tests: run a leader's work without an election. Only the leadership's ``txn()`` needs a store.

        :param duration: seconds after which the leadership is lost, which may interrupt the work.
        """
        work = _declared("leader", self._leaders, name)
        held = unclaimed(name, lambda: self.client._native, duration=enc.seconds(duration, "duration"))
        result = None
        with suppress(CallCancelled):
            leadership = Leadership(held)
            with leadership:
                result = perform(work, leadership)
        return result

    def load(self) -> None:
        """Check the declared jobs, and load the configuration. Call it before the server listens.

        Raises ``FailedPrecondition`` if a running lifecycle of another service or registry namespace has one
        of the jobs or elections, or gets the same configuration by default.
        """
        if self._override is not None:
            return
        client = self.client
        for validate in self._validations:
            validate()

        if not self._is_passive:
            names = [recipe.name for recipe in self._recipes if recipe.is_exclusive]
            settle(self._own_declarations().declare(names, self._default_config))

        if self._model is not None and self._reader is None:
            config = client.config(self._config_namespace)
            self._reader = config.typed(self._model, **self._config_options)
            if self._is_passive:
                log.info(
                    "passive, so nothing is registered and no leaders or jobs run service=%s", self._service
                )

    def start(self, *addresses: object) -> None:
        """Register the instance, and start the leaders and jobs. Call it once the server listens.

        It does nothing if a WSGI server has already started the lifecycle by itself.

        :param addresses: the server's addresses, as from ``getsockname()``. The first TCP address is
            registered, unless the lifecycle has a ``port``.
        """
        if self._claim_start("program"):
            self._start_in(Server(), addresses)

    def drain(self) -> None:
        """Resign, stop claiming ticks, and drain the instance. The server must keep serving meanwhile."""
        self._resign()
        if (registration := self._registration) is not None:
            log.info("draining service=%s drain=%gs", self._service, self._drain)
            try:
                registration.drain(self._drain)
            except FolkmootError as problem:
                log.warning("instance could not be drained before the server stops: %s", problem)

    def close(self, error: BaseException | None = None) -> None:
        """Deregister, wait for running jobs, and close. Call it when the last request has finished.

        :param error: the exception that has ended the server, so that the end counts as a crash.
        """
        stopped_at = self._resign()
        self._stop_logging_releases()
        registration, self._registration = self._registration, None
        handover, self._handover = self._handover, None
        self._is_started = False
        self._starters.clear()
        if registration is not None:
            try:
                if handover is not None and crash_reason(error) is None:
                    handover.leave(registration)
                else:
                    registration.__exit__(None, error, None)
            except FolkmootError as problem:
                log.warning("instance could not be deregistered, it expires after its TTL: %s", problem)

        tasks, self._tasks = self._tasks, {}
        for recipe, task in tasks.items():
            deadline = stopped_at + recipe.grace + CLEANUP_WAIT
            if not task.join(deadline - time.monotonic()):
                log.warning("work has ignored the stop, its claim expires after its TTL name=%r", recipe.name)

        self._disconnect()

    def _claim_start(self, starter: str) -> bool:
        # The two may run in different threads, and only ``setdefault`` is atomic.
        return self._starters.setdefault(os.getpid(), starter) == starter

    def _start_in(self, server: Server, addresses: Sequence[Any]) -> None:
        if self._is_started:
            raise RuntimeError("lifecycle has already started, use it with one server at a time")
        if self._override is not None:
            return

        note_start(self._service)
        self._server = server
        address = self._public_address(addresses) if self._registers else None
        self.load()
        if address is not None:
            self._register(*address)
        self._start_work()
        self._warn_of_early_kill()

    def _register(self, host: str, port: int) -> None:
        instance = dict(self._registration_options)
        instance.update(service=self._service, host=host, port=port)
        # A stand-in gets a copy of these.
        instance["tags"] = enc.texts(instance.get("tags", ()), "tags")
        self._registration = self.client.registry(self._namespace).register(**instance, drain=0)
        instance["id"] = self._registration.id
        log.info("registered service=%s id=%s host=%s port=%d", self._service, instance["id"], host, port)

        if (supervisor := self._server.supervisor) is not None:
            self._handover = Handover(self._server, supervisor, self.client, self._namespace, instance)

    def _start_work(self) -> None:
        self._is_started = True
        self._stopped_at = None
        if self._reader is not None:
            watch = self._reader.watch()
            self._releases = (
                watch,
                Task("folkmoot-releases", partial(_log_releases, self._config_namespace, watch)),
            )
        if not self._is_passive:
            declarations = self._own_declarations()
            for recipe in self._recipes:
                self._tasks[recipe] = Task(recipe.name, partial(recipe.keep_running, declarations))

    def _warn_of_early_kill(self) -> None:
        if self._server.stop_timeout is None or self._is_passive:
            return
        setting, timeout = self._server.stop_timeout
        grace = max((recipe.grace for recipe in self._recipes), default=0)
        if timeout <= max(self._drain, grace):
            log.warning(
                "%s would kill the worker before its cleanup, raise it or lower drain and grace "
                "timeout=%gs drain=%gs grace=%gs",
                *(setting, timeout, self._drain, grace),
            )

    def _prepare_stop(self) -> None:
        """Drain, unless only this worker is replaced. The server must keep serving meanwhile."""
        if self._handover is not None:
            self._handover.wait_for_successors()
        if self._server.is_replaced:
            self._resign()
        else:
            self.drain()

    def _declare(self, recipe: _Recipe) -> None:
        if self._refusal is not None:
            raise self._refusal
        if self._is_started:
            raise RuntimeError(f"lifecycle has already started, declare this earlier name={recipe.name!r}")
        if any(other.name == recipe.name for other in self._recipes):
            raise ValueError(f"another leader or job has this name, choose a new one name={recipe.name!r}")
        self._recipes.append(recipe)

    def _own_declarations(self) -> native.Declarations:
        # Threads may load the configuration at once, and only ``setdefault`` is atomic.
        empty = self.client._native.declarations(self._service, self._namespace)
        return self._declarations.setdefault(os.getpid(), empty)

    def _public_address(self, addresses: Sequence[Any]) -> tuple[str, int]:
        """Return the host and port to register. Raises ``FailedPrecondition`` if callers can't reach them."""
        listeners: list[Any] = [address for address in addresses if isinstance(address, tuple)]
        port: int | None = self._port or next((address[1] for address in listeners), None)
        if port is None:
            raise ValueError("server listens on no TCP port, pass the one that callers use as port")
        if (host := self._host) is not None:
            return host, port

        # Another port than the server's belongs to a proxy or a mapping, whose address is unknown.
        hosts = [address[0] for address in listeners if address[1] == port]
        # Only a connection shows whether a socket for IPv6 also accepts IPv4.
        return settle(self.client._native.advertised_host(hosts, port if "::" in hosts else None)), port

    def _resign(self) -> float:
        """Stop all leaders and jobs, wait briefly for the leaders, and return the time of the first call."""
        if self._stopped_at is None:
            self._stopped_at = time.monotonic()
        for task in self._tasks.values():
            task.cancel()

        for recipe, task in self._tasks.items():
            if recipe.is_leader:
                task.join(self._stopped_at + RESIGN_WAIT - time.monotonic())
        return self._stopped_at

    def _stop_logging_releases(self) -> None:
        # The watch keeps the reader's report alive, and so would a cancelled wait for it.
        releases, self._releases = self._releases, None
        if releases is not None:
            watch, task = releases
            watch.stop()
            task.join(RESIGN_WAIT)

    def _disconnect(self) -> None:
        if self._reader is not None:
            self._reader.stop()
            self._reader = None
        if (declarations := self._declarations.pop(os.getpid(), None)) is not None:
            settle(declarations.end())
        if (client := self._client) is None:
            return

        # A cancelled campaign deletes its key in the background. If that stayed, it could win the election.
        with suppress(FolkmootError):
            settle(client._native.finish_cleanups())
        if self._owns_client:
            client.close()
            self._client = None
