"""The startup and shutdown of a service, for asyncio."""

from __future__ import annotations

import inspect
import logging
import os
import socket
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Generic, TypeVar

from . import _encode as enc
from . import _native as native
from ._asgi import serve
from ._call import settle
from ._client import Client
from ._config import TypedConfig
from ._encode import Text
from ._errors import FolkmootError
from ._recipes import Message, Tick
from ._registry import HealthCheck, Registration, Registry
from ._requests import acquire_options, outward_address
from ._scope import blocking
from ._session import Leadership
from ._task import Task, as_work, load_on_demand
from ._types import MissedTicks

log = logging.getLogger("folkmoot")

T = TypeVar("T")
LeaderWork = TypeVar("LeaderWork", bound=Callable[[Leadership], Awaitable[object]])
JobWork = TypeVar("JobWork", bound=Callable[[Tick], Awaitable[object]])
MessageWork = TypeVar("MessageWork", bound=Callable[[Message], Awaitable[object]])

RESTART_DELAY = 1.0
"""Seconds before a leader or job that has ended starts again."""
RESIGN_WAIT = 1.0
"""Seconds for which a slow leader can delay the drain."""
CLEANUP_WAIT = 5.0
"""Seconds after its grace in which work must end and release its claim."""
WILDCARD_FAMILIES = {"0.0.0.0": socket.AF_INET, "::": socket.AF_UNSPEC}
"""The kind of address at which a server on all interfaces can be reached."""


@dataclass(eq=False)
class _Recipe:
    """A declared leader, job or consumer."""

    name: str
    run: Callable[[], Awaitable[object]]
    grace: float
    is_leader: bool
    is_exclusive: bool = True
    """Whether only one service may use the name. Several may consume a queue."""

    async def keep_running(self, declarations: native.Declarations, task: Task) -> None:
        while not task.is_cancelled:
            try:
                if declarations.permits(self.name):
                    await self.run()
            except Exception as error:  # noqa: BLE001
                if not (task.is_cancelled and isinstance(error, FolkmootError)):
                    log.error("leader or job failed name=%r error=%r", self.name, error)
            await task.sleep(RESTART_DELAY)


class Lifecycle(Generic[T]):
    """Starts and stops a service's configuration, registration, leaders and jobs in the right order.

    Create it at import: it connects only when it is used. The integrations for ASGI and gunicorn call
    ``load``, ``start``, ``drain`` and ``close`` in each worker. With another server, call them yourself.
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
        self._host = enc.optional_text(host, "host")
        self._port = None if port is None else enc.u32(port, "port")
        self._drain = enc.seconds(drain, "drain")
        self._grace = enc.seconds(grace, "grace")
        self._registration_options = registration

        self._recipes: list[_Recipe] = []
        self._validations: list[Callable[[], object]] = []
        self._tasks: dict[_Recipe, Task] = {}
        self._declarations: dict[int, native.Declarations] = {}
        """By process id, because a forked worker cannot use those of its parent."""
        self._reader: TypedConfig[T] | None = None
        self._registration: Registration | None = None
        self._stopped_at: float | None = None

    @property
    def client(self) -> Client:
        """The client, for other calls such as locks and balancers."""
        if self._client is None:
            self._client = Client(environment=self._environment)
        return self._client

    @property
    def config(self) -> T:
        """The current configuration. Read it once for each request, because it changes with releases."""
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
            work = as_work(function)

            async def run() -> None:
                await self.client.lead(name, work, value=value, ttl=ttl, health=health)

            self._declare(_Recipe(name, run, self._grace, is_leader=True))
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
            work = as_work(function)

            async def run() -> None:
                await self.client.every(name, schedule, work, **options)

            self._declare(_Recipe(name, run, options["grace"], is_leader=False))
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
            work = as_work(function)

            async def run() -> None:
                await self.client.consume(name, work, **options)

            self._declare(_Recipe(name, run, options["grace"], is_leader=False, is_exclusive=False))
            self._validations.append(lambda: self.client._consumer(name, **options))
            return function

        return declare

    # asyncio only
    def lifespan(self, app: object = None) -> AbstractAsyncContextManager[None]:
        """Run the lifecycle in an ASGI application: ``FastAPI(lifespan=lifecycle.lifespan)``.

        SIGTERM reaches the server only after the drain. Servers other than uvicorn need ``port``.
        """
        del app
        return serve(self)

    async def load(self) -> None:
        """Check the declared jobs, and load the configuration. Call it before the server listens.

        Raises ``FailedPrecondition`` if a running lifecycle of another service or registry namespace has one
        of the jobs or elections, or gets the same configuration by default.
        """
        client = self.client
        for validate in self._validations:
            validate()

        names = [recipe.name for recipe in self._recipes if recipe.is_exclusive]
        await settle(self._own_declarations().declare(names, self._default_config))

        if self._model is not None and self._reader is None:
            config = client.config(self._config_namespace)
            self._reader = await config.typed(self._model, **self._config_options)

    async def start(self, *addresses: object) -> None:
        """Register the instance, and start the leaders and jobs. Call it once the server listens.

        :param addresses: the server's addresses, as from ``getsockname()``. The first TCP address is
            registered, unless the lifecycle has a ``port``.
        """
        if self._registration is not None:
            raise RuntimeError("lifecycle has already started, use it with one server at a time")
        host, port = await blocking(lambda: self._public_address(addresses))
        await self.load()

        registry = self.client.registry(self._namespace)
        options = self._registration_options
        self._registration = await registry.register(self._service, host=host, port=port, drain=0, **options)
        self._stopped_at = None
        declarations = self._own_declarations()
        for recipe in self._recipes:
            self._tasks[recipe] = Task(recipe.name, partial(recipe.keep_running, declarations))

    async def drain(self) -> None:
        """Resign, stop claiming ticks, and drain the instance. The server must keep serving meanwhile."""
        await self._resign()
        if (registration := self._registration) is not None:
            try:
                await registration.drain(self._drain)
            except FolkmootError as problem:
                log.warning("instance could not be drained before the server stops: %s", problem)

    async def close(self, error: BaseException | None = None) -> None:
        """Deregister, wait for running jobs, and close. Call it when the last request has finished.

        :param error: the exception that has ended the server, so that the end counts as a crash.
        """
        stopped_at = await self._resign()
        registration, self._registration = self._registration, None
        if registration is not None:
            try:
                await registration.__aexit__(None, error, None)
            except FolkmootError as problem:
                log.warning("instance could not be deregistered, it expires after its TTL: %s", problem)

        tasks, self._tasks = self._tasks, {}
        for recipe, task in tasks.items():
            deadline = stopped_at + recipe.grace + CLEANUP_WAIT
            if not await task.join(deadline - time.monotonic()):
                log.warning("work has ignored the stop, its claim expires after its TTL name=%r", recipe.name)

        await self._disconnect()

    def _declare(self, recipe: _Recipe) -> None:
        if self._registration is not None:
            raise RuntimeError(f"lifecycle has already started, declare this earlier name={recipe.name!r}")
        if any(other.name == recipe.name for other in self._recipes):
            raise ValueError(f"another leader or job has this name, choose a new one name={recipe.name!r}")
        self._recipes.append(recipe)

    def _own_declarations(self) -> native.Declarations:
        # Threads may load the configuration at once, and only ``setdefault`` is atomic.
        empty = self.client._native.declarations(self._service, self._namespace)
        return self._declarations.setdefault(os.getpid(), empty)

    def _public_address(self, addresses: tuple[Any, ...]) -> tuple[str | None, int]:
        """Return the host and port to register. Without a host, ``register`` finds one."""
        for address in addresses:
            if isinstance(address, tuple) and self._port in (None, address[1]):
                return self._host or self._reachable_host(address[0]), address[1]
        if self._port is None:
            raise ValueError("server listens on no TCP port, pass the one that callers use as port")
        return self._host, self._port

    def _reachable_host(self, bound: str) -> str:
        if bound not in WILDCARD_FAMILIES:
            return bound
        return outward_address(self.client._options["endpoints"] or [], WILDCARD_FAMILIES[bound])

    async def _resign(self) -> float:
        """Stop all leaders and jobs, wait briefly for the leaders, and return the time of the first call."""
        if self._stopped_at is None:
            self._stopped_at = time.monotonic()
        for task in self._tasks.values():
            task.cancel()

        for recipe, task in self._tasks.items():
            if recipe.is_leader:
                await task.join(self._stopped_at + RESIGN_WAIT - time.monotonic())
        return self._stopped_at

    async def _disconnect(self) -> None:
        if self._reader is not None:
            self._reader.stop()
            self._reader = None
        if (declarations := self._declarations.pop(os.getpid(), None)) is not None:
            await settle(declarations.end())
        if (client := self._client) is None:
            return

        # A cancelled campaign deletes its key in the background. If that stayed, it could win the election.
        with suppress(FolkmootError):
            await settle(client._native.finish_cleanups())
        if self._owns_client:
            client.close()
            self._client = None
