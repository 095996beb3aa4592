# Generated from ../_registry.py by `make python-sync`. Do not edit.
"""Services and their instances, for threads."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from types import TracebackType

from .. import _convert as conv
from .. import _encode as enc
from .. import _native as native
from .._balancer import Balancer, prober
from .._crash import crash_reason
from .._errors import Closed
from .._requests import attributes, health, policy, register_call
from .._types import Health, Instance, OnConflict, Policy, RegistrationEvent, ServiceEvent
from ._call import Call, run, same
from ._scope import Held, callback_loop
from ._stream import Stream

_CheckResult = Health | str | bool | tuple[Health | str | bool, str]
HealthCheck = Callable[[], _CheckResult]
"""A health check, called every five seconds. The health is downgraded after three bad results in a row, and
upgraded after two good ones. A check that takes more than three seconds counts as bad. It may add a
reason to its result: ``return Health.DOWN, "database unreachable"``."""


class RegistrationWatch(Stream[RegistrationEvent]):
    """Events of a registration. Up to 64 unread events are kept, and further ones are dropped."""


class Registration(Held):
    """A registered instance. It is registered again after failures, until it is deregistered.

    Leaving ``with`` drains and deregisters it. Dropping the object does not. If an exception
    other than a cancellation, Ctrl-C or ``sys.exit(0)`` leaves the block, the end counts as a crash.
    """

    def __init__(self, registration: native.Registration, grace: float) -> None:
        self._native = registration
        registration.hand_over()
        self._grace = grace
        self._crash: str | None = None

    def __repr__(self) -> str:
        return f"Registration(id={self.id!r})"

    @property
    def id(self) -> str:
        """The id of the instance, unique within the service."""
        return self._native.id()

    def set_health(self, status: Health | str | bool, reason: str = "") -> None:
        """Report the health of the instance, and why it is not up.

        Every reader of the service sees the reason, so it must not contain a secret. It is cut to one line of
        120 bytes. While the health stays the same, a new reason is written at most once a minute.
        """
        self._native.set_health(health(status, "status"), enc.text(reason, "reason", empty=True))

    def events(self) -> RegistrationWatch:
        """Watch the events of the registration."""
        return RegistrationWatch(self._native.events, conv.registration_event)

    def drain(self, grace: float = 5.0) -> None:
        """Report the instance as draining, and wait ``grace`` seconds for clients to notice.

        Afterwards, close your listeners and call ``deregister()``. Deregistering earlier ends the wait.
        """
        run(Call(self._native.drain(enc.seconds(grace, "grace")), same))

    def deregister(self) -> None:
        """Remove the instance from the registry. Further calls have no effect."""
        run(Call(self._native.deregister(), same))

    def fail(self, reason: str) -> None:
        """Mark the instance as down for this reason, and remove it, so that its end counts as a crash."""
        run(Call(self._native.fail(enc.text(reason, "reason")), same))

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._crash = crash_reason(error)
        try:
            if self._grace > 0 and (error is None or isinstance(error, Exception)):
                # `Closed` means that the block has already deregistered the instance.
                with suppress(Closed):
                    self.drain(self._grace)
        finally:
            super().__exit__(kind, error, trace)

    def _leave(self) -> None:
        if self._crash is None:
            self.deregister()
        else:
            self.fail(self._crash)


class ServiceWatch(Stream[ServiceEvent]):
    """Events of a service: all instances first, then each change."""


class Registry:
    """The service registry of a namespace."""

    def __init__(self, registry: native.Registry, namespace: str, client: native.Client) -> None:
        self._native = registry
        self._namespace = namespace
        self._client = client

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
        tags: Iterable[str] = (),
        ttl: float | None = None,
        on_conflict: OnConflict = "fail",
        health: HealthCheck | None = None,
        drain: float = 5.0,
    ) -> Registration:
        """Register an instance, and keep it registered when the store fails or restarts.

        ``with registry.register("users", port=8080):`` drains the instance for ``drain`` seconds at the
        end, and deregisters it. Without ``with``, do both yourself.

        ``host`` defaults to ``FOLKMOOT_ADVERTISE_HOST``, or else to the local address used to reach the
        store. ``id`` defaults to the instance id, plus the port if that id is generated.

        ``ttl`` is how long the instance stays registered without contact
        with the store, 15 s by default. ``health`` is a check that runs at once, and then every five seconds.

        If the store is unavailable, the call logs a warning, and the instance registers when it is back.
        """
        grace = enc.seconds(drain, "drain")

        def acquire() -> Registration:
            where = run(Call(self._client.advertised_host([], None), same)) if host is None else host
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
                tags=tags,
                ttl=ttl,
                on_conflict=on_conflict,
                check=prober(health, callback_loop()),
            )
            return Registration(run(Call(pending, same)), grace)

        return acquire()

    def matching(
        self,
        *,
        version: str | None = None,
        zone: str | None = None,
        tags: Iterable[str] = (),
        attrs: Mapping[str, str] | None = None,
    ) -> Registry:
        """Return a registry whose ``resolve``, ``subscribe`` and ``balancer`` find only such instances."""
        registry = self._native.matching(
            enc.optional_text(version, "version"),
            enc.optional_text(zone, "zone"),
            enc.texts(tags, "tags"),
            attributes({} if attrs is None else attrs),
        )
        return Registry(registry, self._namespace, self._client)

    def resolve(self, service: str) -> tuple[Instance, ...]:
        """Return the current instances of a service."""
        return run(Call(self._native.resolve(enc.text(service, "service")), conv.instances))

    def _cached(self, folder: object, max_age: object) -> native.Registry:
        seconds = enc.optional_seconds(max_age, "cache_max_age")
        return self._native.cached(enc.folder(folder, "cache_dir"), seconds)

    def subscribe(
        self,
        service: str,
        *,
        cache_dir: str | os.PathLike[str] | None = None,
        cache_max_age: float | None = None,
    ) -> ServiceWatch:
        """Watch the instances of a service. The options are those of ``balancer``."""
        name = enc.text(service, "service")
        registry = self._cached(cache_dir, cache_max_age)
        return ServiceWatch(lambda: registry.subscribe(name), conv.service_event)

    def services(self) -> tuple[str, ...]:
        """Return the sorted names of the services that have an instance."""
        return run(Call(self._native.services(), same))

    def subscribe_all(
        self,
        *,
        cache_dir: str | os.PathLike[str] | None = None,
        cache_max_age: float | None = None,
    ) -> ServiceWatch:
        """Watch the instances of all services of the namespace. The options are those of ``balancer``."""
        return ServiceWatch(self._cached(cache_dir, cache_max_age).subscribe_all, conv.service_event)

    def balancer(
        self,
        service: str,
        policy: Policy = "round_robin",
        *,
        cache_dir: str | os.PathLike[str] | None = None,
        cache_max_age: float | None = None,
    ) -> Balancer:
        """Return a balancer for a service.

        ``cache_dir`` is a directory for the instances, which are used if the store does not answer at the
        start. They are used for ``cache_max_age`` seconds after they were last current; an hour by default.
        """
        registry = self._cached(cache_dir, cache_max_age)
        pending = registry.balancer(enc.text(service, "service"), _policy(policy))
        return Balancer(run(Call(pending, same)))


_policy = policy
