"""Converts the tuples returned by the native module to dataclasses."""

from __future__ import annotations

from typing import Any

from . import _native as n
from ._types import (
    Alarm,
    ConfigChange,
    ConfigHeard,
    ConfigItems,
    ConfigRejected,
    DeleteResult,
    FencingToken,
    HashKv,
    Header,
    Health,
    Instance,
    KeyValue,
    Leader,
    LeaderEvent,
    Lease,
    LeaseTtl,
    Member,
    MemberStatus,
    Permission,
    PutResult,
    RangeResult,
    RegistrationEvent,
    ServiceEvent,
    TxnResult,
)


def header(answer: n.HeaderTuple) -> Header:
    """Convert a response header."""
    return Header(*answer)


def first(answer: n.RangeResponseTuple) -> KeyValue | None:
    """Convert the response to a read of one key."""
    found = answer[1]
    return found[0] if found else None


def range_result(answer: n.RangeResponseTuple) -> RangeResult:
    """Convert the response to a read of a range."""
    return RangeResult(Header(*answer[0]), answer[1], answer[2], answer[3])


def put_result(answer: n.PutResponseTuple) -> PutResult:
    """Convert the response to a put."""
    return PutResult(Header(*answer[0]), answer[1])


def delete_result(answer: n.DeleteResponseTuple) -> DeleteResult:
    """Convert the response to a deletion."""
    return DeleteResult(Header(*answer[0]), answer[1], answer[2])


_OPS: dict[str, Any] = {"get": range_result, "put": put_result, "delete": delete_result}


def txn_result(answer: n.TxnResponseTuple) -> TxnResult:
    """Convert the response to a transaction."""
    responses = tuple([_OPS[kind](content) for kind, content in answer[2]])
    return TxnResult(Header(*answer[0]), answer[1], responses)


_OPS["txn"] = txn_result


def token(answer: n.TokenTuple) -> FencingToken:
    """Convert a fencing token."""
    return FencingToken(*answer)


def lease(answer: n.LeaseTuple) -> Lease:
    """Convert a lease."""
    return Lease(*answer)


def lease_ttl(answer: n.LeaseTtlTuple | None) -> LeaseTtl | None:
    """Convert the remaining TTL of a lease."""
    return None if answer is None else LeaseTtl(*answer)


def member(answer: n.MemberTuple) -> Member:
    """Convert a member."""
    return Member(*answer)


def members(answer: tuple[n.MemberTuple, ...]) -> tuple[Member, ...]:
    """Convert members."""
    return tuple([Member(*item) for item in answer])


def status(answer: n.StatusTuple) -> MemberStatus:
    """Convert the status of a member."""
    return MemberStatus(Header(*answer[0]), *answer[1:])


def alarms(answer: tuple[n.AlarmTuple, ...]) -> tuple[Alarm, ...]:
    """Convert alarms."""
    return tuple([Alarm(member_id, "corrupt" if corrupt else "no_space") for member_id, corrupt in answer])


def hash_kv(answer: n.HashTuple) -> HashKv:
    """Convert a hash."""
    return HashKv(Header(*answer[0]), answer[1], answer[2])


def permissions(answer: tuple[n.PermissionTuple, ...]) -> tuple[Permission, ...]:
    """Convert permissions."""
    return tuple([Permission(*item) for item in answer])


def leader(answer: n.LeaderTuple | None) -> Leader | None:
    """Convert a leader."""
    return None if answer is None else Leader(*answer)


def leader_event(answer: n.LeaderEventTuple) -> LeaderEvent:
    """Convert a change of the leader."""
    if answer[0] == "vacant":
        return LeaderEvent("vacant", None, answer[1])
    found = Leader(*answer[1])
    return LeaderEvent(answer[0], found, found.revision)


def instance(answer: n.InstanceTuple) -> Instance:
    """Convert an instance."""
    fields = (*answer[:7], Health(answer[7]), *answer[8:])
    return Instance(*fields)


def instances(answer: tuple[n.InstanceTuple, ...]) -> tuple[Instance, ...]:
    """Convert instances."""
    return tuple([instance(item) for item in answer])


def registration_event(answer: n.RegistrationEventTuple) -> RegistrationEvent:
    """Convert an event of a registration."""
    return RegistrationEvent(*answer)


def service_event(answer: n.ServiceEventTuple) -> ServiceEvent:
    """Convert an event of a service."""
    match answer:
        case ("snapshot", found, revision):
            return ServiceEvent("snapshot", instances(found), revision=revision)
        case ("delta", added, updated, removed, revision, resync):
            return ServiceEvent(
                "delta", instances(added), instances(updated), instances(removed), revision, resync
            )
        case (heard,):
            return ServiceEvent(heard)


def config_items(answer: tuple[tuple[tuple[str, bytes], ...], int]) -> ConfigItems:
    """Convert the items of a namespace."""
    return ConfigItems(dict(answer[0]), answer[1])


def config_event(answer: n.ConfigEventTuple) -> ConfigChange[Any] | ConfigRejected | ConfigHeard:
    """Convert an event of a configuration."""
    match answer:
        case ("rejected", revision, error):
            return ConfigRejected(revision, error)
        case ("changed", old, new, paths, revision, source):
            return ConfigChange(old, new, paths, revision, source)
        case (heard,):
            return ConfigHeard(heard == "fresh")
