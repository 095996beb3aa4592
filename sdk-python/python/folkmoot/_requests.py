"""Converts arguments to native calls. Shared by the asyncio and blocking clients."""

from __future__ import annotations

import asyncio
import dataclasses
import json
import os
import sys
from collections.abc import Mapping
from typing import Any, TypedDict

from . import _convert as conv
from . import _encode as enc
from . import _native as native
from ._call import Call, same
from ._ops import get_tuple, keys, put_tuple
from ._types import (
    Alarm,
    BindLeases,
    DeleteResult,
    HashKv,
    Header,
    Health,
    KeyValue,
    Leader,
    Lease,
    LeaseTtl,
    Member,
    MemberStatus,
    MissedTicks,
    NameKind,
    OnConflict,
    Permission,
    Policy,
    PutResult,
    RangeResult,
)


class Options(TypedDict):
    """The configuration of a client."""

    endpoints: list[str] | None
    user: str | None
    password: str | None
    password_command: str | None
    tls: native.TlsTuple | None
    namespace: bytes
    connect_timeout: float | None
    request_timeout: float | None
    auto_sync: float | None
    bind_leases: str | None
    instance_id: str | None
    environment: str | None


def native_client(options: Options) -> native.Client:
    # A spawned worker has a command line of its own, but the same `sys.argv` as its parent.
    arguments = [str(argument).encode(errors="replace").decode() for argument in sys.argv]
    return native.Client(**options, program_arguments=arguments)


class ClientBase:
    """Base class of the clients for asyncio and for threads."""

    _options: Options
    _native: native.Client

    def __init__(
        self,
        endpoints: object,
        user: object,
        password: object,
        password_command: object,
        tls: object,
        namespace: object,
        connect_timeout: object,
        request_timeout: object,
        auto_sync: object,
        bind_leases: object,
        instance_id: object,
        environment: object,
    ) -> None:
        options: Options = {
            "endpoints": enc.endpoints(endpoints),
            "user": enc.optional_text(user, "user"),
            "password": enc.optional_text(password, "password"),
            "password_command": enc.optional_text(password_command, "password_command"),
            "tls": enc.tls(tls),
            "namespace": enc.data(namespace, "namespace"),
            "connect_timeout": enc.optional_seconds(connect_timeout, "connect_timeout", zero=False),
            "request_timeout": enc.optional_seconds(request_timeout, "request_timeout", zero=False),
            "auto_sync": enc.optional_seconds(auto_sync, "auto_sync", zero=False),
            "bind_leases": None
            if bind_leases is None
            else enc.choice(bind_leases, "bind_leases", BindLeases),
            "instance_id": enc.optional_text(instance_id, "instance_id"),
            "environment": None if environment is None else enc.text(environment, "environment", empty=True),
        }
        client = native_client(options)
        # A process that unpickles this client must work in the same environment.
        options["environment"] = client.environment() or ""
        if options["endpoints"] is None:
            # Store the endpoints, because a process that unpickles this client may have a different
            # environment.
            options["endpoints"] = enc.endpoints(os.environ["FOLKMOOT_ENDPOINTS"])
        self._open(options, client)

    def _open(self, options: Options, client: native.Client) -> None:
        self._options = options
        self._native = client
        self._stops: set[asyncio.Future[None]] = set()

    def __getstate__(self) -> Options:
        return self._options

    def __setstate__(self, options: Options) -> None:
        self._open(options, native_client(options))

    def __repr__(self) -> str:
        options = self._options
        namespace = f", namespace={options['namespace']!r}" if options["namespace"] else ""
        environment = f", environment={self.environment!r}" if self.environment else ""
        return f"{type(self).__name__}({','.join(options['endpoints'] or ())!r}{namespace}{environment})"

    @property
    def environment(self) -> str | None:
        """The environment that this client works in, if it has one."""
        return self._native.environment()

    @property
    def instance_id(self) -> str:
        """The name of this application in all recipes."""
        return self._native.instance_id()

    @property
    def cluster_id(self) -> int:
        """The id of the cluster; 0 before the first response."""
        return self._native.cluster_id()

    @property
    def endpoints(self) -> list[str]:
        """The endpoints of the members."""
        return self._native.endpoints()

    @property
    def closed(self) -> bool:
        """Whether the client is closed."""
        return self._native.is_stopped()

    def close(self) -> None:
        """Close the client and its namespaced clients: calls fail, and watches end.

        Requires no event loop. Close sessions first: otherwise their leases remain until the TTL expires.
        Remaining instances are deregistered, which blocks for up to a second. Further calls have no effect.
        """
        self._native.stop()

    def _within(self, prefix: object) -> tuple[Options, native.Client]:
        added = enc.key(prefix, "prefix")
        options: Options = {**self._options, "namespace": self._options["namespace"] + added}
        return options, self._native.namespace(added)

    def _moved_to(self, environment: object) -> tuple[Options, native.Client]:
        name = enc.text(environment, "name", empty=True)
        options: Options = {**self._options, "environment": name}
        return options, self._native.in_environment(name)

    def _job(
        self,
        name: object,
        schedule: object,
        time_zone: object,
        missed: object,
        repeat: object,
        ttl: object,
        time_limit: object,
        grace: object,
        retries: object,
        retry_delay: object,
    ) -> native.Claims:
        return self._native.job(
            enc.text(name, "name"),
            enc.text(schedule, "schedule"),
            enc.optional_text(time_zone, "time_zone"),
            enc.choice(missed, "missed", MissedTicks),
            enc.flag(repeat, "repeat"),
            enc.optional_seconds(ttl, "ttl", zero=False),
            enc.optional_seconds(time_limit, "time_limit", zero=False),
            enc.optional_seconds(grace, "grace"),
            enc.u32(retries, "retries"),
            enc.optional_seconds(retry_delay, "retry_delay"),
        )

    def _consumer(
        self,
        name: object,
        ttl: object,
        retry_delay: object,
        max_attempts: object,
        time_limit: object,
        grace: object,
    ) -> native.Claims:
        options = receive_options(ttl, None, retry_delay, max_attempts, time_limit, grace)
        return self._native.consumer(enc.text(name, "name"), options)

    def _verify(self) -> Call[None]:
        return Call(self._native.verify(), same)

    def _get(self, key: object, revision: object, serializable: object) -> Call[KeyValue | None]:
        one = ("one", enc.key(key), b"")
        revision = enc.count(revision, "revision")
        how = (
            one,
            0,
            revision,
            None,
            False,
            enc.flag(serializable, "serializable"),
            False,
            False,
            (0, 0, 0, 0),
        )
        return Call(self._native.get(how), conv.first)

    def _get_range(self, what: object, options: Mapping[str, Any]) -> Call[RangeResult]:
        return Call(self._native.get(get_tuple(what, **options)), conv.range_result)

    def _put(
        self, key: object, value: object, lease: object, prev: object, keep_value: object, keep_lease: object
    ) -> native.Pending[PutResult]:
        return self._native.put(*put_tuple(key, value, lease, prev, keep_value, keep_lease))

    def _delete(self, what: object, prev: object) -> Call[DeleteResult]:
        return Call(self._native.delete(keys(what), enc.flag(prev, "prev")), conv.delete_result)

    def _compact(self, revision: object, physical: object) -> Call[Header]:
        call = self._native.compact(enc.count(revision, "revision"), enc.flag(physical, "physical"))
        return Call(call, conv.header)

    def _watch(
        self,
        what: object,
        from_revision: object,
        prev: object,
        puts: object,
        deletes: object,
        progress: object,
        fail_when_full: object,
        buffer: tuple[int, int] | None,
    ) -> tuple[native.KeysTuple, int | None, bool, bool, bool, bool, bool, tuple[int, int] | None]:
        if buffer is not None:
            batches, size = buffer
            buffer = enc.integer(batches, "buffer", 1, 2**31), enc.integer(size, "buffer", 1, 2**40)
        return (
            keys(what),
            None if from_revision is None else enc.integer(from_revision, "from_revision", 1),
            enc.flag(prev, "prev"),
            not enc.flag(puts, "puts"),
            not enc.flag(deletes, "deletes"),
            enc.flag(progress, "progress"),
            enc.flag(fail_when_full, "fail_when_full"),
            buffer,
        )

    def _leader(self, name: object) -> Call[Leader | None]:
        return Call(self._native.leader(enc.text(name, "name")), conv.leader)

    def _lease_grant(self, ttl: object, id: object) -> Call[Lease]:  # noqa: A002
        wanted = None if id is None else enc.integer(id, "id", 1)
        return Call(self._native.lease_grant(enc.seconds(ttl, "ttl", zero=False), wanted), conv.lease)

    def _lease_revoke(self, lease: object) -> Call[bool]:
        return Call(self._native.lease_revoke(enc.integer(lease, "lease")), same)

    def _lease_ttl(self, lease: object, with_keys: object) -> Call[LeaseTtl | None]:
        call = self._native.lease_ttl(enc.integer(lease, "lease"), enc.flag(with_keys, "keys"))
        return Call(call, conv.lease_ttl)

    def _lease_renew(self, lease: object) -> Call[Lease]:
        return Call(self._native.lease_renew(enc.integer(lease, "lease")), conv.lease)

    def _leases(self) -> Call[tuple[int, ...]]:
        return Call(self._native.leases(), same)

    def _members(self) -> Call[tuple[Member, ...]]:
        return Call(self._native.members(), conv.members)

    def _member_add(self, peer_urls: object, learner: object) -> Call[Member]:
        urls = enc.texts(peer_urls, "peer_urls")
        return Call(self._native.member_add(urls, enc.flag(learner, "learner")), conv.member)

    def _member_remove(self, member: object) -> Call[tuple[Member, ...]]:
        return Call(self._native.member_remove(enc.identifier(member, "member")), conv.members)

    def _member_update(self, member: object, peer_urls: object) -> Call[tuple[Member, ...]]:
        urls = enc.texts(peer_urls, "peer_urls")
        return Call(self._native.member_update(enc.identifier(member, "member"), urls), conv.members)

    def _member_promote(self, member: object) -> Call[tuple[Member, ...]]:
        return Call(self._native.member_promote(enc.identifier(member, "member")), conv.members)

    def _status(self, endpoint: object) -> Call[MemberStatus]:
        return Call(self._native.status(enc.text(endpoint, "endpoint")), conv.status)

    def _alarms(self) -> Call[tuple[Alarm, ...]]:
        return Call(self._native.alarms(), conv.alarms)

    def _alarm_disarm(self, alarm: object) -> Call[tuple[Alarm, ...]]:
        if not isinstance(alarm, Alarm):
            raise enc.fail("alarm", "a folkmoot.Alarm", alarm)
        return Call(self._native.alarm_disarm(alarm.member_id, alarm.kind == "corrupt"), conv.alarms)

    def _defragment(self, endpoint: object) -> Call[None]:
        return Call(self._native.defragment(enc.text(endpoint, "endpoint")), same)

    def _hash_kv(self, endpoint: object, revision: object) -> Call[HashKv]:
        call = self._native.hash_kv(enc.text(endpoint, "endpoint"), enc.count(revision, "revision"))
        return Call(call, conv.hash_kv)

    def _move_leader(self, endpoint: object, member: object) -> Call[None]:
        call = self._native.move_leader(enc.text(endpoint, "endpoint"), enc.identifier(member, "member"))
        return Call(call, same)


class AuthBase:
    """Users and roles. Keys are full keys of the store: the client's namespace is not added."""

    def __init__(self, auth: native.Auth) -> None:
        self._native = auth

    def _grant(self, role: object, what: object, read: object, write: object) -> Call[None]:
        allowed = enc.flag(read, "read"), enc.flag(write, "write")
        return Call(self._native.role_grant(enc.text(role, "role"), keys(what), *allowed), same)

    def _revoke(self, role: object, what: object) -> Call[None]:
        return Call(self._native.role_revoke(enc.text(role, "role"), keys(what)), same)

    def _permissions(self, role: object) -> Call[tuple[Permission, ...]]:
        return Call(self._native.role_permissions(enc.text(role, "role")), conv.permissions)


def register_call(
    registry: native.Registry,
    service: object,
    *,
    port: object,
    host: object,
    id: object,  # noqa: A002
    ports: object,
    weight: object,
    status: object,
    version: object,
    zone: object,
    attrs: object,
    tags: object,
    ttl: object,
    on_conflict: object,
    check: Any,
) -> native.Pending[native.Registration]:
    """Validate the arguments of a registration, and start it."""
    named_ports = {
        enc.text(name, "ports"): enc.integer(number, "ports", 0, 65535)
        for name, number in enc.mapping(ports, "ports").items()
    }
    return registry.register(
        "" if id is None else enc.text(id, "id"),
        enc.text(service, "service"),
        enc.text(host, "host"),
        enc.integer(port, "port", 0, 65535),
        named_ports,
        enc.integer(weight, "weight", 0, 2**31 - 1),
        health(status, "status"),
        enc.text(version, "version", empty=True),
        enc.text(zone, "zone", empty=True),
        attributes(attrs),
        enc.texts(tags, "tags"),
        enc.optional_seconds(ttl, "ttl", zero=False),
        enc.choice(on_conflict, "on_conflict", OnConflict),
        check,
    )


def attributes(attrs: object) -> dict[str, str]:
    """Validate the attributes of an instance."""
    entries = enc.mapping(attrs, "attrs").items()
    return {enc.text(name, "attrs"): enc.text(value, "attrs", empty=True) for name, value in entries}


def acquire_options(value: bytes, ttl: object, timeout: object) -> native.AcquireTuple:
    """Validate the options of a resource that has a session of its own."""
    return value, enc.optional_seconds(ttl, "ttl", zero=False), enc.optional_seconds(timeout, "timeout")


def receive_options(
    ttl: object,
    timeout: object,
    retry_delay: object,
    max_attempts: object,
    time_limit: object = None,
    grace: object = None,
) -> native.ReceiveTuple:
    """Validate the options of a receiver or consumer."""
    return (
        enc.optional_seconds(ttl, "ttl", zero=False),
        enc.optional_seconds(timeout, "timeout"),
        enc.optional_seconds(retry_delay, "retry_delay"),
        None if max_attempts is None else enc.u32(max_attempts, "max_attempts"),
        enc.optional_seconds(time_limit, "time_limit", zero=False),
        enc.optional_seconds(grace, "grace"),
    )


def health(value: object, argument: str) -> str:
    """Validate a health status: a ``Health``, its name in any case, or a boolean (``True`` for up)."""
    if isinstance(value, bool):
        return "UP" if value else "DOWN"
    if isinstance(value, str):
        try:
            return Health(value.upper()).value
        except ValueError:
            names = ", ".join(item.value for item in Health)
            raise ValueError(f"{argument} must be one of {names}, not {value!r}") from None
    raise enc.fail(argument, "a folkmoot.Health or bool", value)


def policy(value: object) -> str:
    """Validate the policy of a balancer."""
    return enc.choice(value, "policy", Policy)


def lookup(kind: object, profile: object) -> tuple[str | None, str | None]:
    """Validate the options that decide what an ambiguous name addresses."""
    return (
        None if kind is None else enc.choice(kind, "kind", NameKind),
        None if profile is None else enc.text(profile, "profile", empty=True),
    )


def publication(changes: object) -> list[tuple[str, bytes | None]]:
    """Validate changes of configuration items."""
    return [
        _item(enc.text(path, "changes"), value) for path, value in enc.mapping(changes, "changes").items()
    ]


def _item(path: str, value: object) -> tuple[str, bytes | None]:
    if value is None or isinstance(value, (str, bytes, bytearray, memoryview)):
        return path, None if value is None else enc.data(value, "changes")
    # A plain item with an exponent would be read as a text.
    is_plain = isinstance(value, int) or (isinstance(value, float) and "e" not in repr(value))
    if not is_plain and not path.endswith(".json"):
        raise TypeError(f"changes: the path of this value must end with .json path={path!r}")
    return path, json.dumps(value, allow_nan=False, default=_fields).encode()


def _fields(value: Any) -> object:
    if hasattr(value, "model_dump"):
        # The mode "json" would publish asterisks in place of a `SecretStr`.
        return value.model_dump(by_alias=True)
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return dataclasses.asdict(value)
    raise TypeError(f"changes: JSON cannot hold a {type(value).__name__}, convert it first")
