"""Keys, values, transactions, leases, watches and members."""

from __future__ import annotations

import asyncio
import pickle
import random
import socket
from typing import Any

import pytest

from folkmoot import (
    Ambiguous,
    AuthFailed,
    Client,
    Closed,
    Compacted,
    Compare,
    DeadlineExceeded,
    Event,
    Keys,
    KeyValue,
    Op,
    PermissionDenied,
    PutResult,
    RangeResult,
    TxnResult,
    Unavailable,
    WatchBatch,
)

from .conftest import eventually
from .testd import Store


async def test_keys_and_events_equal_those_of_their_constructors(client: Client) -> None:
    revision = (await client.put("a", "1")).header.revision
    stored = KeyValue(b"a", b"1", revision, revision, 1, 0)
    assert (await client.get_prefix("a")).kvs == (stored,)
    assert (await client.delete("a", prev=True)).prev == (stored,)

    deleted = KeyValue(b"a", b"", 0, revision + 1, 0, 0)
    async with client.watch("a", from_revision=revision, prev=True) as watch:
        for event in Event("put", stored, None), Event("delete", deleted, stored):
            batch = await anext(watch)
            assert {batch, pickle.loads(pickle.dumps(batch))} == {WatchBatch(event.kv.mod_revision, (event,))}


async def test_keys_are_put_read_and_deleted(client: Client) -> None:
    assert await client.get("a") is None
    first = await client.put("a", "1")
    assert first.prev is None
    second = await client.put(b"a", bytearray(b"2"), prev=True)
    assert second.prev is not None
    assert second.prev.value == b"1"
    assert second.header.revision > first.header.revision
    found = await client.get("a")
    assert found is not None
    assert (found.key, found.value, found.version) == (b"a", b"2", 2)
    assert found.create_revision == first.header.revision
    assert found.mod_revision == second.header.revision
    old = await client.get("a", revision=first.header.revision)
    assert old is not None
    assert old.value == b"1"
    assert await client.get("a", serializable=True) == found
    await client.put("a", "", keep_value=True)
    kept = await client.get("a")
    assert kept is not None
    assert (kept.value, kept.version) == (b"2", 3)
    gone = await client.delete("a", prev=True)
    assert (gone.deleted, [kv.value for kv in gone.prev]) == (1, [b"2"])
    assert (await client.delete("a")).deleted == 0


async def test_ranges_have_bounds_order_and_limits(client: Client) -> None:
    for number in (3, 1, 2):
        await client.put(f"n/{number}", str(number))
    await client.put("o", "other")

    async def found(result: RangeResult) -> list[bytes]:
        return [kv.key for kv in result.kvs]

    all_three = await client.get_prefix("n/")
    assert await found(all_three) == [b"n/1", b"n/2", b"n/3"]
    assert (all_three.count, all_three.more) == (3, False)
    by_age = await client.get_range(Keys.prefix("n/"), sort_by="create", descending=True, limit=2)
    assert await found(by_age) == [b"n/2", b"n/1"]
    assert (by_age.count, by_age.more) == (3, True)
    assert await found(await client.get_range(Keys.range("n/1", "n/3"))) == [b"n/1", b"n/2"]
    assert await found(await client.get_range(Keys.from_key("n/3"))) == [b"n/3", b"o"]
    assert len((await client.get_range(Keys.all())).kvs) == 4
    only = await client.get_range(Keys.prefix("n/"), keys_only=True, limit=1)
    assert only.kvs[0].value == b""
    counted = await client.get_range(Keys.prefix("n/"), count_only=True)
    assert (counted.count, counted.kvs) == (3, ())
    newest = max(kv.mod_revision for kv in all_three.kvs)
    assert await found(await client.get_range(Keys.prefix("n/"), min_mod_revision=newest)) == [b"n/2"]
    assert (await client.delete_prefix("n/", prev=True)).deleted == 3


async def test_a_transaction_runs_one_of_its_two_branches(client: Client) -> None:
    put = await client.put("a", "1")

    async def swap(revision: int) -> TxnResult:
        return await (
            client.txn()
            .when(Compare.mod_revision("a", "==", revision), Compare.value("a", "!=", "9"))
            .put("a", "2")
            .get("a")
            .otherwise(Op.get("a"), Op.delete("nothing"))
            .commit()
        )

    done = await swap(put.header.revision)
    assert done.succeeded
    assert isinstance(done.responses[0], PutResult)
    assert isinstance(done.responses[1], RangeResult)
    assert done.responses[1].kvs[0].value == b"2"
    refused = await swap(put.header.revision)
    assert not refused.succeeded
    assert isinstance(refused.responses[0], RangeResult)
    nested = await (
        client.txn()
        .when(
            Compare.exists("a"),
            Compare.absent("b"),
            Compare.version("a", ">", 1),
            Compare.lease("a", "==", 0),
        )
        .then(Op.txn(when=[Compare.create_revision("a", "<", 1)], then=[], otherwise=[Op.put("b", "3")]))
        .commit()
    )
    assert nested.succeeded
    inner = nested.responses[0]
    assert isinstance(inner, TxnResult)
    assert not inner.succeeded
    assert (await client.get("b")) is not None


async def test_the_keys_of_a_revoked_lease_are_deleted(client: Client) -> None:
    lease = await client.lease_grant(30)
    assert lease.ttl >= 30
    await client.put("leased", "x", lease=lease.id)
    left = await client.lease_ttl(lease.id, keys=True)
    assert left is not None
    assert left.keys == (b"leased",)
    assert 0 < left.remaining <= left.granted == lease.ttl
    assert (await client.lease_renew(lease.id)).id == lease.id
    assert lease.id in await client.leases()
    assert await client.lease_revoke(lease.id)
    assert not await client.lease_revoke(lease.id)
    assert await client.get("leased") is None
    assert await client.lease_ttl(lease.id) is None
    with pytest.raises(LookupError):
        await client.lease_renew(lease.id)


async def test_a_watch_delivers_every_change_after_it_has_opened(client: Client) -> None:
    await client.put("w/before", "")
    async with client.watch(Keys.prefix("w/"), prev=True) as watch:
        await client.put("w/a", "1")
        await client.txn().put("w/a", "2").put("w/b", "3").commit()
        await client.delete("w/a")
        first, second, third = [await watch.__anext__() for _ in range(3)]
    assert [event.kv.key for event in first.events] == [b"w/a"]
    assert first.events[0].is_create
    assert [(event.kv.key, event.kv.value) for event in second.events] == [(b"w/a", b"2"), (b"w/b", b"3")]
    assert second.events[0].prev is not None
    assert second.events[0].prev.value == b"1"
    assert [event.kind for event in third.events] == ["delete"]
    assert first.revision < second.revision < third.revision
    with pytest.raises(StopAsyncIteration):
        await watch.__anext__()
    again = client.watch("w/a", from_revision=first.revision, deletes=False)
    values = [(await again.__anext__()).events[0].kv.value for _ in range(2)]
    assert values == [b"1", b"2"]
    again.stop()
    native = client._native
    await eventually("the streams to be closed", lambda: _is(native.watch_stream_count() == 0))


async def _is(truth: bool) -> bool:
    return truth


async def test_300_events_are_delivered_in_order_under_random_timeouts(client: Client) -> None:
    chance = random.Random(7)
    async with client.watch(Keys.prefix("w/")) as watch:

        async def write() -> None:
            for number in range(300):
                await client.put(f"w/{number}", "")
                await asyncio.sleep(chance.uniform(0, 0.006))

        writing = asyncio.ensure_future(write())
        got: list[bytes] = []
        timeouts = 0
        while len(got) < 300:
            try:
                batch = await asyncio.wait_for(watch.__anext__(), chance.uniform(0, 0.006))
                got.extend(event.kv.key for event in batch.events)
            except (TimeoutError, asyncio.TimeoutError):
                timeouts += 1
        await writing
    assert got == [f"w/{number}".encode() for number in range(300)]
    assert timeouts > 30, "too few reads timed out"


async def test_a_watch_from_a_compacted_revision_raises_compacted(client: Client) -> None:
    first = await client.put("c", "1")
    later = await client.put("c", "2")
    await client.compact(later.header.revision, physical=True)
    with pytest.raises(Compacted) as caught:
        await client.watch("c", from_revision=first.header.revision).__anext__()
    assert caught.value.compact_revision == later.header.revision
    assert caught.value.code == "COMPACTED"
    assert not caught.value.retryable


async def test_stopping_a_watch_ends_pending_reads(client: Client) -> None:
    watch = client.watch("nothing")
    await watch.open()

    async def consume() -> int:
        return len([batch async for batch in watch])

    waiting = asyncio.ensure_future(consume())
    await asyncio.sleep(0)
    watch.stop()
    assert await asyncio.wait_for(waiting, 20) == 0


async def test_namespaces_nest(client: Client) -> None:
    inner = client.namespace("x/").namespace(b"y/")
    await inner.put("k", "1")
    found = await client.get("x/y/k")
    assert found is not None
    assert [kv.key for kv in (await inner.get_range(Keys.all())).kvs] == [b"k"]
    assert inner.cluster_id == client.cluster_id != 0


async def test_a_client_is_pickled_as_its_configuration(client: Client) -> None:
    await client.put("p", "1")
    copy: Client = pickle.loads(pickle.dumps(client.namespace("in/")))
    await copy.put("q", "2")
    assert await client.get("in/q") is not None
    copy.close()
    assert not client.closed
    assert await client.get("p") is not None


async def test_members_and_their_status_are_reported(store: Store) -> None:
    async with Client(store.endpoint) as client:
        (member,) = await client.members()
        assert member.client_urls == (f"http://{store.endpoint}",)
        status = await client.status(store.endpoint)
        assert status.leader == member.id == status.header.member_id
        assert status.version
        assert await client.alarms() == ()
        await client.defragment(store.endpoint)
        hashed = await client.hash_kv(store.endpoint)
        assert hashed.header.revision > 0
        pieces = [piece async for piece in client.snapshot(store.endpoint)]
        assert sum(map(len, pieces)) > 1000


async def test_users_and_roles(store: Store) -> None:
    async with Client(store.endpoint) as client:
        auth = client.auth
        await auth.role_add("reader")
        await auth.role_grant("reader", Keys.prefix("r/"), read=True)
        (allowed,) = await auth.role_permissions("reader")
        assert (allowed.read, allowed.write, allowed.key, allowed.range_end) == (True, False, b"r/", b"r0")
        await auth.user_add("ann", "secret")
        await auth.user_grant_role("ann", "reader")
        assert await auth.user_roles("ann") == ("reader",)
        await auth.user_add("root", "root")
        await auth.user_grant_role("root", "root")
        await auth.enable()
        root = Client(store.endpoint, user="root", password="root")
        try:
            await root.put("r/1", "x")
            async with Client(store.endpoint, user="ann", password="secret") as ann:
                assert await ann.get("r/1") is not None
                with pytest.raises(PermissionDenied) as denied:
                    await ann.put("r/1", "y")
                assert isinstance(denied.value, PermissionError)
            with pytest.raises(AuthFailed) as failed:
                await Client(store.endpoint, user="ann", password="wrong").verify()
            assert not failed.value.retryable
        finally:
            await root.auth.disable()
            root.close()
        await auth.role_revoke("reader", Keys.prefix("r/"))
        await auth.user_revoke_role("ann", "reader")
        await auth.user_change_password("ann", "other")
        await auth.user_delete("ann")
        await auth.role_delete("reader")
        assert "ann" not in await auth.users()
        assert "reader" not in await auth.roles()


async def test_closing_a_client_ends_its_watches_and_fails_its_calls(store: Store) -> None:
    client = Client(store.endpoint)
    watch = await client.watch("x").open()
    waiting = asyncio.ensure_future(watch.__anext__())
    await asyncio.sleep(0)
    client.close()
    client.close()
    with pytest.raises((Closed, StopAsyncIteration)):
        await asyncio.wait_for(_outcome(waiting), 20)
    assert client.closed
    for call in (client.put("a", "b"), client.get("a"), client.session().open(), client.verify()):
        with pytest.raises(Closed):
            await call
    with pytest.raises(Closed):
        client.namespace("x")


async def _outcome(waiting: asyncio.Future[Any]) -> None:
    # The end of a stream counts as closed, too.
    await asyncio.wait([waiting])
    error = waiting.exception()
    if isinstance(error, StopAsyncIteration):
        raise Closed("stream has ended")
    if error is not None:
        raise error


async def test_calls_fail_while_the_store_is_down_and_succeed_after_its_restart(own_server: Store) -> None:
    async with Client(own_server.endpoint, request_timeout=2) as client:
        await client.put("a", "1")
        own_server.kill()
        with pytest.raises((Unavailable, DeadlineExceeded)) as caught:
            await client.get("a")
        assert caught.value.retryable
        assert caught.value.endpoint is None or own_server.endpoint in caught.value.endpoint
        with pytest.raises((Unavailable, Ambiguous, DeadlineExceeded)):
            await client.put("a", "2")
        own_server.start()

        async def reads() -> bool:
            try:
                return await client.get("a") is not None
            except (Unavailable, DeadlineExceeded):
                return False

        await eventually("the store to respond", reads)


async def test_a_call_to_a_paused_store_exceeds_its_deadline(own_server: Store) -> None:
    async with Client(own_server.endpoint, request_timeout=3) as client:
        await client.get("a")
        own_server.pause()
        try:
            with pytest.raises(TimeoutError) as caught:
                await client.put("a", "1")
            assert isinstance(caught.value, DeadlineExceeded)
            assert caught.value.maybe_applied
        finally:
            own_server.resume()


def test_endpoints_come_from_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    assert Client("localhost").endpoints == ["http://localhost:2379"]
    monkeypatch.setenv("FOLKMOOT_ENDPOINTS", "localhost,n1:1")
    there = Client()
    assert there.endpoints == ["http://localhost:2379", "http://n1:1"]
    monkeypatch.delenv("FOLKMOOT_ENDPOINTS")
    assert pickle.loads(pickle.dumps(there)).endpoints == there.endpoints
    with pytest.raises(ValueError, match="set FOLKMOOT_ENDPOINTS"):
        Client()


async def test_an_unresponsive_member_is_tried_last(store: Store) -> None:
    # Like a paused process, this member accepts connections and never responds.
    with socket.create_server(("127.0.0.1", 0)) as silent:
        endpoints = [f"127.0.0.1:{silent.getsockname()[1]}", store.endpoint]
        client = Client(endpoints, request_timeout=3)
        late = 0
        for number in range(30):
            try:
                await client.put("silent", str(number))
            except DeadlineExceeded:
                late += 1
        client.close()
        assert late <= 1

        # The silent member is also avoided if the caller cancels its calls before they time out.
        client = Client(endpoints, request_timeout=60)
        late = 0
        for number in range(30):
            try:
                await asyncio.wait_for(client.put("silent", str(number)), 3.5)
            except asyncio.TimeoutError:
                late += 1
        client.close()
        assert late <= 1
