"""Invalid arguments raise an error that names them, and never end the process."""

from __future__ import annotations

import re
import socket
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum
from pathlib import Path
from typing import Any, Literal, Optional, Union

import pytest

import folkmoot
from folkmoot import (
    Alarm,
    Client,
    Closed,
    Compare,
    DeadlineExceeded,
    ForkedError,
    InvalidArgument,
    Keys,
    Op,
    Tls,
    Unavailable,
)
from folkmoot._typed import build
from folkmoot.sync import Client as SyncClient

from .testd import Store

# Values of a wrong type, as programs without a type checker may pass them.
ANY: Any = object()
NOTHING: Any = None
SEVEN: Any = 7
TEXT: Any = "text"


@pytest.mark.parametrize(
    ("make", "error", "argument"),
    [
        (lambda: Client(SEVEN), TypeError, "endpoints"),
        (lambda: Client(""), ValueError, "endpoints"),
        (lambda: Client([]), ValueError, "endpoints"),
        (lambda: Client([SEVEN]), TypeError, "endpoints"),
        (lambda: Client("ftp://h:1"), ValueError, "endpoint"),
        (lambda: Client("h:1:2:3/x y"), ValueError, "endpoint"),
        (lambda: Client("h:1", user="u"), ValueError, "password"),
        (lambda: Client("h:1", password="p"), ValueError, "user"),
        (lambda: Client("h:1", user=SEVEN, password="p"), TypeError, "user"),
        (lambda: Client("h:1", tls=TEXT), TypeError, "tls"),
        (lambda: Client("h:1", tls=Tls(ca=SEVEN)), TypeError, "tls.ca"),
        (lambda: Client("h:1", tls=Tls(ca="/no/such/file")), ValueError, "/no/such/file"),
        (lambda: Client("h:1", tls=Tls(cert=b"x")), ValueError, "key"),
        (lambda: Client("h:1", tls=Tls(skip_verify=SEVEN)), TypeError, "tls.skip_verify"),
        (lambda: Client("h:1", tls=Tls(ca=b"x", skip_verify=True)), ValueError, "skip_verify"),
        (lambda: Client("h:1", namespace=SEVEN), TypeError, "namespace"),
        (lambda: Client("h:1", connect_timeout=TEXT), TypeError, "connect_timeout"),
        (lambda: Client("h:1", connect_timeout=-1), ValueError, "connect_timeout"),
        (lambda: Client("h:1", request_timeout=0), ValueError, "request_timeout"),
        (lambda: Client("h:1", request_timeout=float("nan")), ValueError, "request_timeout"),
        (lambda: Client("h:1", auto_sync=TEXT), TypeError, "auto_sync"),
        (lambda: Client("h:1", auto_sync=0.5), ValueError, "auto_sync"),
        (lambda: Keys.prefix(SEVEN), TypeError, "prefix"),
        (lambda: Keys.range("a", NOTHING), TypeError, "end"),
        (lambda: Keys.one(""), ValueError, "key"),
        (lambda: Compare.value("a", "=~", "b"), ValueError, "comparison"),  # type: ignore[arg-type]
        (lambda: Compare.value("a", "==", SEVEN), TypeError, "value"),
        (lambda: Compare.version("a", "==", TEXT), TypeError, "version"),
        (lambda: Compare.version("a", "==", True), TypeError, "version"),
        (lambda: Op.put("a", SEVEN), TypeError, "value"),
        (lambda: Op.put("a", "b", lease=-1), ValueError, "lease"),
        (lambda: Op.put("a", "b", lease=2**63), ValueError, "lease"),
        (lambda: Op.get("a", sort_by="size"), ValueError, "sort_by"),
        (lambda: Op.get(SEVEN), TypeError, "keys"),
        (lambda: Op.txn(then=[ANY]), TypeError, "op"),
    ],
)
def test_invalid_arguments_are_rejected(
    make: Callable[[], object], error: type[Exception], argument: str
) -> None:
    with pytest.raises(error, match=re.escape(argument)):
        make()


@pytest.mark.parametrize(
    ("call", "error", "argument"),
    [
        (lambda c: c.get(SEVEN), TypeError, "key"),
        (lambda c: c.get(""), ValueError, "key"),
        (lambda c: c.get("a", revision=-1), ValueError, "revision"),
        (lambda c: c.get("a", serializable=SEVEN), TypeError, "serializable"),
        (lambda c: c.get_range("a", limit=-1), ValueError, "limit"),
        (lambda c: c.get_range("a", limit=TEXT), TypeError, "limit"),
        (lambda c: c.put("a", NOTHING), TypeError, "value"),
        (lambda c: c.put("a", "b", lease=TEXT), TypeError, "lease"),
        (lambda c: c.put("a", "b", prev=SEVEN), TypeError, "prev"),
        (lambda c: c.delete(SEVEN), TypeError, "keys"),
        (lambda c: c.compact(-1), ValueError, "revision"),
        (lambda c: c.watch("a", from_revision=0), ValueError, "from_revision"),
        (lambda c: c.watch("a", buffer=(0, 1)), ValueError, "buffer"),
        (lambda c: c.session(ttl=0), ValueError, "ttl"),
        (lambda c: c.session(ttl=TEXT), TypeError, "ttl"),
        (lambda c: c.session(ttl=True), TypeError, "ttl"),
        (lambda c: c.session(allow_short_ttl=SEVEN), TypeError, "allow_short_ttl"),
        (lambda c: c.observe(""), ValueError, "name"),
        (lambda c: c.registry(SEVEN), TypeError, "namespace"),
        (lambda c: c.config(""), ValueError, "namespace"),
        (lambda c: c.lease_grant(-5), ValueError, "ttl"),
        (lambda c: c.lease_grant(float("inf")), ValueError, "ttl"),
        (lambda c: c.lease_revoke(TEXT), TypeError, "lease"),
        (lambda c: c.member_add("http://h:1"), TypeError, "peer_urls"),
        (lambda c: c.member_remove(-1), ValueError, "member"),
        (lambda c: c.alarm_disarm(SEVEN), TypeError, "alarm"),
        (lambda c: c.status(SEVEN), TypeError, "endpoint"),
        (lambda c: c.txn().put("a", SEVEN), TypeError, "value"),
        (lambda c: c.txn().when(SEVEN), TypeError, "compare"),
        (lambda c: c.registry("r").register("s", port=70000), ValueError, "port"),
        (lambda c: c.registry("r").register("s", port=TEXT), TypeError, "port"),
        (lambda c: c.registry("r").register("s", port=1, weight=-1), ValueError, "weight"),
        (lambda c: c.registry("r").register("s", port=1, status="FINE"), ValueError, "status"),
        (lambda c: c.registry("r").register("s", port=1, ports={"a": TEXT}), TypeError, "ports"),
        (lambda c: c.registry("r").register("s", port=1, attrs=TEXT), TypeError, "attrs"),
        (lambda c: c.registry("r").register("s", port=1, on_conflict="x"), ValueError, "on_conflict"),
        (lambda c: c.registry("r").register("s", port=1, health=SEVEN), TypeError, "health"),
        (lambda c: c.registry("r").register("s", port=1, drain=-1), ValueError, "drain"),
        (lambda c: c.registry("r").balancer("s", "best"), ValueError, "policy"),
        (lambda c: c.config("g").set("a", [7]), TypeError, "changes"),
        (lambda c: c.config("g").publish([("a", "b")]), TypeError, "changes"),
        (lambda c: c.config("g").publish({"a": "b"}, based_on=TEXT), TypeError, "based_on"),
        (lambda c: c.config("g").typed(SEVEN), TypeError, "model"),
        (lambda c: c.config("g").typed(dict, validate=SEVEN), TypeError, "validate"),
        (lambda c: c.config("g").typed(dict, extends="base"), TypeError, "extends"),
        (lambda c: c.config("g").typed(dict, cache_dir=SEVEN), TypeError, "cache_dir"),
        (lambda c: c.config("g").typed(dict, initial_timeout=0), ValueError, "initial_timeout"),
        (lambda c: c.config("g").typed(dict, debounce=-1), ValueError, "debounce"),
    ],
)
async def test_arguments_of_calls_are_checked_before_a_request_is_sent(
    call: Callable[[Any], Any], error: type[Exception], argument: str
) -> None:
    # No server listens there: the client checks the arguments before it connects.
    threads = SyncClient("127.0.0.1:1")
    with pytest.raises(error, match=argument):
        call(threads)
    threads.close()
    client = Client("127.0.0.1:1")
    with pytest.raises(error, match=argument):
        waiting = call(client)
        await waiting
    client.close()


async def test_the_store_and_the_recipes_reject_invalid_arguments(client: Client) -> None:
    with pytest.raises(InvalidArgument, match="allow_short_ttl"):
        await client.session(ttl=1).open()
    with pytest.raises(ValueError, match="ttl"):
        await client.session(ttl=1e8).open()
    async with client.session() as session:
        for name in ("a/", "/"):
            with pytest.raises(ValueError, match="name"):
                await session.mutex(name).lock()
        with pytest.raises(ValueError, match="name"):
            session.mutex("")
        with pytest.raises(TypeError, match="name"):
            session.mutex(SEVEN)
        with pytest.raises(TypeError, match="timeout"):
            session.mutex("m").lock(timeout=TEXT)
        with pytest.raises(TypeError, match="owner"):
            session.mutex("m", owner=SEVEN)
        with pytest.raises(ValueError, match="lock_delay"):
            session.mutex("m", lock_delay=-1)
        with pytest.raises(TypeError, match="value"):
            session.election("e").campaign(SEVEN)
    with pytest.raises(ValueError, match="service"):
        await client.registry("prod").register("a/b", port=1)
    with pytest.raises(ValueError, match="namespace"):
        await client.registry("a/b").resolve("users")
    with pytest.raises(ValueError, match="namespace"):
        await client.config("a/b").items()
    with pytest.raises(ValueError, match="path"):
        await client.config("g").set("/a", "1")
    with pytest.raises(folkmoot.FolkmootError) as too_many:
        await client.txn().then(*[Op.put(f"k/{n}", "") for n in range(129)]).commit()
    assert not too_many.value.maybe_applied
    with pytest.raises(ValueError, match="endpoint"):
        await client.status("somewhere:1")
    with pytest.raises(folkmoot.FolkmootError):
        await client.put("k", "x" * (3 << 20))
    with pytest.raises(folkmoot.FolkmootError):
        await client.get("k", revision=2**40)
    assert await client.alarm_disarm(Alarm(0, "no_space")) == ()


async def test_errors_name_an_unreachable_endpoint() -> None:
    # The port is reserved, but nothing listens on it.
    reserved = socket.socket()
    reserved.bind(("127.0.0.1", 0))
    endpoint = f"127.0.0.1:{reserved.getsockname()[1]}"
    client = Client(endpoint, request_timeout=0.3)
    for call in (client.verify(), client.get("a"), client.session().open(), client.watch("a").open()):
        with pytest.raises((Unavailable, DeadlineExceeded)) as caught:
            await call
        assert caught.value.retryable
        assert endpoint in str(caught.value)
    with pytest.raises(Unavailable) as refused:
        await Client(endpoint, request_timeout=2).put("a", "b")
    assert isinstance(refused.value, ConnectionError)
    assert not refused.value.maybe_applied
    with pytest.raises(TypeError):
        bool(await client.put("a"))  # type: ignore[call-arg]
    client.close()
    reserved.close()
    unresolvable = Client("no-such-host.invalid:2379", request_timeout=0.5)
    with pytest.raises((Unavailable, DeadlineExceeded), match="no-such-host"):
        await unresolvable.get("a")
    unresolvable.close()


def test_errors_are_pickled_with_all_their_attributes() -> None:
    import pickle

    error: Any = pickle.loads(
        pickle.dumps(ForkedError("x", endpoint="e", details={"a": 1}, maybe_applied=True))
    )
    assert (type(error), str(error), error.details) == (ForkedError, "x endpoint=e code=FORKED", {"a": 1})
    assert error.maybe_applied


async def test_a_client_detects_endpoints_of_different_clusters(
    folkmoot_server: Store, etcd_server: Store
) -> None:
    client = Client([folkmoot_server.endpoint, etcd_server.endpoint])
    with pytest.raises(folkmoot.ClusterReset):
        for _ in range(50):
            await client.get("a")
    client.close()


async def test_closed_objects_reject_calls(client: Client) -> None:
    async with client.session() as session:
        mutex = session.mutex("m")
        guard = await mutex.lock()
        await guard.unlock()
        with pytest.raises(folkmoot.NotHeld):
            guard.check()
    with pytest.raises((Closed, folkmoot.SessionLost)):
        await mutex.lock()
    registration = await client.registry("prod").register("users", port=1, drain=0)
    await registration.deregister()
    with pytest.raises(Closed):
        registration.set_health("UP")
    with pytest.raises(Closed):
        await registration.drain(0)


class Colour(Enum):
    RED = "red"


@dataclass
class Inner:
    rate: float
    names: tuple[str, ...] = ()


@dataclass
class Outer:
    inner: Inner
    by_name: dict[str, Inner]
    colour: Colour = Colour.RED
    mode: Literal["fast", "slow"] = "fast"
    limit: Optional[int] = None  # noqa: UP045  (the old syntax is supported, too)
    either: Union[int, str] = 0
    folder: Path = Path()
    anything: Any = None


def test_a_dataclass_is_built_field_by_field() -> None:
    made = build(
        Outer,
        {
            "inner": {"rate": 1, "names": ["a"]},
            "by_name": {"x": {"rate": 2.5}},
            "colour": "red",
            "mode": "slow",
            "limit": 3,
            "either": "b",
            "folder": "/tmp",
            "anything": [1],
            "newer": True,
        },
        "",
    )
    assert made == Outer(Inner(1.0, ("a",)), {"x": Inner(2.5)}, Colour.RED, "slow", 3, "b", Path("/tmp"), [1])


@pytest.mark.parametrize(
    ("change", "path", "told"),
    [
        ({"inner": {}}, "inner/rate", "is missing"),
        ({"inner": 7}, "inner", "must be an object"),
        ({"inner": {"rate": "x"}}, "inner/rate", "must be a number, not this str"),
        ({"inner": {"rate": True}}, "inner/rate", "must be a number"),
        ({"inner": {"rate": 1, "names": [1]}}, "inner/names/0", "must be a string"),
        ({"by_name": {"x": {"rate": None}}}, "by_name/x/rate", "must be a number"),
        ({"colour": "blue"}, "colour", "must be 'red'"),
        ({"mode": "soft"}, "mode", "must be 'fast' or 'slow'"),
        ({"limit": "many"}, "limit", "must be an integer"),
        ({"folder": 7}, "folder", ""),
    ],
)
def test_errors_name_the_path_of_an_invalid_field(change: dict[str, Any], path: str, told: str) -> None:
    with pytest.raises(ValueError, match=f'{re.escape(told)}.* path="{path}"'):
        build(Outer, {"inner": {"rate": 1}, "by_name": {}} | change, "")
