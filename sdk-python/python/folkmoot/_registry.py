"""Services and their instances, for asyncio."""

from __future__ import annotations

import asyncio
import inspect
import logging
from collections.abc import Awaitable, Callable, Mapping
from concurrent.futures import CancelledError, Future
from contextlib import AbstractAsyncContextManager, suppress
from types import TracebackType
from typing import Any

from . import _convert as conv
from . import _encode as enc
from . import _native as native
from ._call import Call, run, same
from ._encode import Text
from ._errors import Closed
from ._lifespan import lifespan
from ._requests import health, outward_address, policy, register_call
from ._session import Acquire, Held
from ._stream import Stream
from ._typed import in_loop
from ._types import Health, Instance, OnConflict, Policy, RegistrationEvent, ServiceEvent

log = logging.getLogger("folkmoot")

HealthCheck = Callable[[], "Health | str | bool | Awaitable[Health | str | bool]"]
"""A health check, called every five seconds. The health is downgraded after three bad results in a row, and
upgraded after two good ones. A check that takes more than three seconds counts as bad."""


def prober(check: object, loop: asyncio.AbstractEventLoop | None) -> Callable[[native.Probe], None] | None:
    """Return the function that runs a health check. A thread of the native part calls it."""
    if check is None:
        return None
    if not callable(check):
        raise TypeError(f"health must be a callable, not {type(check).__name__}")
    if loop is None and inspect.iscoroutinefunction(check):
        raise TypeError("health must not be a coroutine function in folkmoot.sync, use folkmoot.Client")
    asked: Callable[[], Any] = check

    def probe(probe: native.Probe) -> None:
        # A check that raises counts as down, and the exception is logged.
        try:
            answer = asked()
            if not inspect.isawaitable(answer):
                probe.answer(health(answer, "health check result"))
                return
            verdict = in_loop(answer, loop)
        except Exception:
            log.exception("health check failed, counting it as down")
            probe.answer("DOWN")
            return

        def done(verdict: Future[Any]) -> None:
            try:
                probe.answer(health(verdict.result(), "health check result"))
            except (CancelledError, asyncio.CancelledError):
                # The event loop of the check has ended.
                probe.answer("DOWN")
            except BaseException:
                log.exception("health check failed, counting it as down")
                probe.answer("DOWN")

        verdict.add_done_callback(done)

    return probe


class RegistrationWatch(Stream[RegistrationEvent]):
    """Events of a registration. Up to 64 unread events are kept, and further ones are dropped."""


class Registration(Held):
    """A registered instance. It is registered again after failures, until it is deregistered.

    Leaving ``async with`` drains and deregisters it. Dropping the object does not.
    """

    def __init__(self, registration: native.Registration, grace: float) -> None:
        self._native = registration
        registration.hand_over()
        self._grace = grace

    def __repr__(self) -> str:
        return f"Registration(id={self.id!r})"

    @property
    def id(self) -> str:
        """The id of the instance, unique within the service."""
        return self._native.id()

    def set_health(self, status: Health | str | bool) -> None:
        """Report the health of the instance."""
        self._native.set_health(health(status, "status"))

    def events(self) -> RegistrationWatch:
        """Watch the events of the registration."""
        return RegistrationWatch(self._native.events, conv.registration_event)

    async def drain(self, grace: float = 5.0) -> None:
        """Report the instance as draining, and wait ``grace`` seconds for clients to notice.

        Afterwards, close your listeners and call ``deregister()``. Deregistering earlier ends the wait.
        """
        await run(Call(self._native.drain(enc.seconds(grace, "grace")), same))

    async def deregister(self) -> None:
        """Remove the instance from the registry. Further calls have no effect."""
        await run(Call(self._native.deregister(), same))

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            if self._grace > 0 and not isinstance(error, asyncio.CancelledError):
                # `Closed` means that the block has already deregistered the instance.
                with suppress(Closed):
                    await self.drain(self._grace)
        finally:
            await super().__aexit__(kind, error, trace)

    async def _leave(self) -> None:
        await self.deregister()


class PickBase:
    """An instance that was picked for one call.

    In a ``with`` block, an exception counts as a failure of the instance. Otherwise call ``ok()``, ``fail()``
    or ``done()``. Without any report, the call counts as a success. Only the first report counts.
    """

    def __init__(self, pick: native.Pick) -> None:
        self._native = pick
        self._instance = conv.instance(pick.instance())

    def __repr__(self) -> str:
        return f"Pick({self.addr!r})"

    @property
    def instance(self) -> Instance:
        """The picked instance."""
        return self._instance

    @property
    def addr(self) -> str:
        """The address of the instance, as ``host:port``."""
        return self._instance.addr

    def done(self, success: bool, latency: float | None = None) -> None:
        """Report the result of the call. ``latency`` (seconds) defaults to the time since the pick."""
        self._native.finish(enc.flag(success, "success"), enc.optional_seconds(latency, "latency"))

    def ok(self) -> None:
        """Report that the call succeeded."""
        self.done(True)

    def fail(self) -> None:
        """Report that the call failed because of the instance."""
        self.done(False)

    def __enter__(self) -> Pick:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        # A cancellation or Ctrl-C is not a failure of the instance.
        self.done(error is None or not isinstance(error, Exception))


Pick = PickBase


class Balancer:
    """Selects instances of a service, without waiting.

    While the store is unreachable, it uses the last known instances. It avoids an instance for a while after
    calls to it have failed.
    """

    def __init__(self, balancer: native.Balancer) -> None:
        self._native = balancer

    def pick(self, key: Text | None = None) -> Pick:
        """Select an instance, or raise ``NoInstances``. ``key`` is used only by the policy ``ring_hash``."""
        return Pick(self._native.pick(None if key is None else enc.data(key, "key")))

    @property
    def instances(self) -> tuple[Instance, ...]:
        """The last known instances."""
        return conv.instances(self._native.instances())


class ServiceWatch(Stream[ServiceEvent]):
    """Events of a service: all instances first, then each change."""


class Registry:
    """The service registry of a namespace."""

    def __init__(self, registry: native.Registry, namespace: str, endpoints: list[str]) -> None:
        self._native = registry
        self._namespace = namespace
        self._endpoints = endpoints

    @property
    def namespace(self) -> str:
        """The name of the namespace."""
        return self._namespace

    def register(
        self,
        service: str,
        *,
        port: int,
        host: str | None = None,
        id: str | None = None,  # noqa: A002
        ports: Mapping[str, int] | None = None,
        weight: int = 100,
        status: Health | str = Health.UP,
        version: str = "",
        zone: str = "",
        attrs: Mapping[str, str] | None = None,
        ttl: float | None = None,
        on_conflict: OnConflict = "fail",
        health: HealthCheck | None = None,
        drain: float = 5.0,
    ) -> Acquire[Registration]:
        """Register an instance, and keep it registered when the store fails or restarts.

        ``async with registry.register("users", port=8080):`` drains the instance for ``drain`` seconds at the
        end, and deregisters it. If you await the call instead, do both yourself.

        ``host`` defaults to the local address used to reach the store, and ``id`` to a generated one. ``ttl``
        is how long the instance stays registered without contact with the store, 15 s by default. ``health``
        is a check that runs every five seconds.
        """
        grace = enc.seconds(drain, "drain")

        async def acquire() -> Registration:
            loop = asyncio.get_running_loop()
            where: object = host
            if where is None:
                # Resolves names, which may block.
                where = await loop.run_in_executor(None, outward_address, self._endpoints)
            pending = register_call(
                self._native,
                service,
                port=port,
                host=where,
                id=id,
                ports={} if ports is None else ports,
                weight=weight,
                status=status,
                version=version,
                zone=zone,
                attrs={} if attrs is None else attrs,
                ttl=ttl,
                on_conflict=on_conflict,
                check=prober(health, loop),
            )
            return Registration(await run(Call(pending, same)), grace)

        return Acquire(acquire)

    def lifespan(
        self,
        service: str,
        *,
        port: int,
        host: str | None = None,
        id: str | None = None,  # noqa: A002
        ports: Mapping[str, int] | None = None,
        weight: int = 100,
        version: str = "",
        zone: str = "",
        attrs: Mapping[str, str] | None = None,
        ttl: float | None = None,
        on_conflict: OnConflict = "fail",
        drain: float = 5.0,
    ) -> AbstractAsyncContextManager[Registration]:
        """Register an instance in the lifespan of an ASGI server such as uvicorn.

        The server opens its port after the lifespan has begun, and closes it before the lifespan ends. The
        instance is therefore announced when the port accepts connections. On SIGTERM, the instance is drained
        first, and the server receives the signal ``drain`` seconds later. A second SIGTERM ends the wait. The
        arguments are those of ``register``.
        """
        grace = enc.seconds(drain, "drain")
        registering = self.register(
            service,
            port=port,
            host=host,
            id=id,
            ports=ports,
            weight=weight,
            status=Health.STARTING,
            version=version,
            zone=zone,
            attrs=attrs,
            ttl=ttl,
            on_conflict=on_conflict,
            # Do not drain on exit: the port is already closed when the lifespan ends.
            drain=0,
        )
        return lifespan(registering, host, port, grace)

    async def resolve(self, service: str) -> tuple[Instance, ...]:
        """Return the current instances of a service."""
        return await run(Call(self._native.resolve(enc.text(service, "service")), conv.instances))

    def subscribe(self, service: str) -> ServiceWatch:
        """Watch the instances of a service."""
        name = enc.text(service, "service")
        return ServiceWatch(lambda: self._native.subscribe(name), conv.service_event)

    async def balancer(self, service: str, policy: Policy = "round_robin") -> Balancer:
        """Return a balancer for a service."""
        pending = self._native.balancer(enc.text(service, "service"), _policy(policy))
        return Balancer(await run(Call(pending, same)))


_policy = policy
