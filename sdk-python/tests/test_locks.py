"""Sessions, locks and elections, with asyncio."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress

import pytest

import folkmoot
from folkmoot import (
    Client,
    Compare,
    DeadlineExceeded,
    Keys,
    LeaderEvent,
    NotHeld,
    NotLeader,
    SessionLost,
    WouldBlock,
)
from folkmoot.sync import Client as SyncClient

from .conftest import PATIENCE, eventually, eventually_sync
from .testd import Store


async def keys_of(client: Client, prefix: str) -> int:
    return (await client.get_range(Keys.prefix(prefix), count_only=True)).count


async def test_m_11_a_task_cannot_wait_for_its_own_lock(client: Client) -> None:
    async with client.session() as session:
        async with session.mutex("m").lock():
            with pytest.raises(folkmoot.FailedPrecondition, match="already held by this task"):
                await session.mutex("m").lock()
            other = asyncio.create_task(session.mutex("m").lock())
        await (await other).unlock()
        await (await session.mutex("m").lock()).unlock()


async def test_m_4_a_call_that_has_timed_out_is_no_contender(client: Client) -> None:
    async with client.session() as holder, client.session() as waiter, holder.mutex("m").lock():
        mutex = waiter.mutex("m")
        for turn in range(50):
            with pytest.raises(TimeoutError):
                await mutex.lock(timeout=turn / 5000)
            assert len(await mutex.contenders()) == 1


async def test_lock_can_run_as_a_task_and_tokens_compare_like_numbers(client: Client) -> None:
    async with client.session() as session:
        first = await asyncio.create_task(session.mutex("a").lock())
        async with session.mutex("b").lock() as second:
            assert second.token > first.token
            assert f"{first.token:d}" == str(first.token.revision)
        waiting = asyncio.create_task(session.mutex("a").lock())
        await asyncio.sleep(0.01)
        waiting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await waiting
        assert await first.unlock()


async def test_a_cancelled_unlock_still_releases(client: Client) -> None:
    async with client.session() as session:
        # Keeping the guards stops the garbage collector from releasing their locks.
        guards = []
        for _ in range(200):
            guards.append(await session.mutex("m").lock(timeout=20))
            # This cancels the call right after its start, without a turn of the event loop.
            unlocking = guards[-1].unlock()
            with suppress(StopIteration):
                unlocking.send(None)
            unlocking.close()


async def test_a_closed_watch_or_session_cannot_be_opened_again(client: Client) -> None:
    watch, session = client.watch("x"), client.session()
    async with watch, session:
        pass
    for ended in (watch, session):
        with pytest.raises(folkmoot.Closed):
            async with ended:
                pass


async def test_a_session_keeps_its_lease_and_reports_its_loss(client: Client) -> None:
    async with client.session(ttl=10) as session:
        assert session.ttl == 10
        assert session.state == "active"
        assert 5 < session.remaining <= 10
        session.check()
        states = session.states()
        assert await states.__anext__() == "active"
        await client.put("hangs", "x", lease=session.lease_id)
        assert await client.lease_revoke(session.lease_id)
        why = await asyncio.wait_for(session.lost(), 20)
        assert isinstance(why, SessionLost)
        assert [state async for state in states] == ["lease_gone"]
        with pytest.raises(SessionLost):
            session.check()
        with pytest.raises(SessionLost):
            await session.mutex("x").lock()
    assert "lease_gone" in repr(session)


async def test_closing_a_session_revokes_its_lease(client: Client) -> None:
    session = client.session()
    with pytest.raises(folkmoot.Closed):
        session.check()
    await session.open()
    lease = session.lease_id
    await session.close()
    await session.close()
    assert session.state == "closed"
    assert await client.lease_ttl(lease) is None


async def test_a_lock_has_one_holder_and_a_queue_of_waiters(client: Client) -> None:
    async with client.session() as a, client.session() as b:
        async with a.mutex("m", owner="ann").lock(timeout=10) as guard:
            with pytest.raises(WouldBlock):
                await b.mutex("m").try_lock()
            with pytest.raises(WouldBlock):
                await a.mutex("m").try_lock()
            async with _joining_and_leaving(client, "m/"):
                with pytest.raises(TimeoutError) as late:
                    await b.mutex("m").lock(timeout=0.05)
            assert isinstance(late.value, DeadlineExceeded)
            waiting = asyncio.ensure_future(_lock(b))
            await eventually("the second waiter", lambda: _count(client, "m/", 2))
            holder, waiter = await a.mutex("m").contenders()
            assert (holder.owner, holder.revision) == (b"ann", guard.token.revision)
            assert waiter.lease == b.lease_id
            await guard.txn().put("cursor", b"42").commit()
            refused = await guard.txn().when(Compare.value("cursor", "==", "0")).put("cursor", b"1").commit()
            assert not refused.succeeded
        later = await asyncio.wait_for(waiting, 20)
        assert later.token.revision > guard.token.revision
        assert int(later.token) == later.token.revision == int(str(later.token))
        with pytest.raises(NotHeld):
            await guard.txn().put("cursor", b"43").commit()
        with pytest.raises(NotHeld):
            guard.check()
        assert await guard.lost() is None
        assert await later.unlock()
        assert not await later.unlock()
        async with await a.mutex("m").try_lock():
            pass
    assert await keys_of(client, "m/") == 0


async def _lock(session: folkmoot.Session) -> folkmoot.LockGuard:
    return await session.mutex("m").lock()


@asynccontextmanager
async def _joining_and_leaving(client: Client, prefix: str) -> AsyncGenerator[None, None]:
    """Wait for the block's waiter to join and leave a queue. Both may happen after its call has timed out."""
    async with client.watch(Keys.prefix(prefix)) as watch:
        yield
        for kind in ("put", "delete"):
            assert (await asyncio.wait_for(watch.__anext__(), 20)).events[0].kind == kind


async def _count(client: Client, prefix: str, count: int) -> bool:
    return await keys_of(client, prefix) == count


async def test_a_lost_lock_cancels_its_block_with_the_reason(client: Client) -> None:
    async with client.session() as session:
        entered = asyncio.Event()

        async def work() -> None:
            async with session.mutex("m").lock() as guard, guard.cancel_on_lost():
                entered.set()
                await asyncio.sleep(3600)

        working = asyncio.ensure_future(work())
        await asyncio.wait_for(entered.wait(), 20)
        await client.lease_revoke(session.lease_id)
        # The error depends on which the client detects first: the revoked lease or the deleted key.
        with pytest.raises((SessionLost, NotHeld)):
            await asyncio.wait_for(working, 20)


async def test_a_cancelled_or_failed_block_is_not_reported_as_a_lost_lock(client: Client) -> None:
    async with client.session() as session:
        with pytest.raises(ZeroDivisionError):
            async with session.mutex("m").lock() as guard, guard.cancel_on_lost():
                raise ZeroDivisionError
        entered = asyncio.Event()

        async def work() -> None:
            async with session.mutex("m").lock() as guard, guard.cancel_on_lost():
                entered.set()
                await asyncio.sleep(3600)

        working = asyncio.ensure_future(work())
        await asyncio.wait_for(entered.wait(), 20)
        working.cancel()
        with pytest.raises(asyncio.CancelledError):
            await working
        async with session.mutex("m").lock(timeout=20) as guard, guard.cancel_on_lost():
            await asyncio.sleep(0)
        assert not asyncio.current_task().cancelled()  # type: ignore[union-attr]


@pytest.mark.skipif(sys.version_info < (3, 11), reason="a task does not count its cancellations")
async def test_a_cancellation_by_the_caller_takes_precedence_over_a_lost_lock(client: Client) -> None:
    async with client.session() as session:
        entered = asyncio.Event()

        async def work() -> None:
            async with session.mutex("m").lock() as guard, guard.cancel_on_lost():
                entered.set()
                try:
                    await asyncio.sleep(3600)
                finally:
                    # The caller cancels the task while it is already being cancelled because of the lost
                    # lock.
                    asyncio.current_task().cancel()  # type: ignore[union-attr]

        working = asyncio.ensure_future(work())
        await asyncio.wait_for(entered.wait(), 20)
        await client.lease_revoke(session.lease_id)
        with pytest.raises(asyncio.CancelledError):
            await asyncio.wait_for(asyncio.shield(working), 20)
        assert working.cancelled()


async def test_a_holder_is_notified_when_its_key_is_deleted(client: Client) -> None:
    async with client.session() as session:
        with pytest.raises(NotHeld):
            async with session.mutex("m").lock() as guard:
                await client.delete(guard.key)
                assert isinstance(await asyncio.wait_for(guard.lost(), 20), NotHeld)
        detached = await session.mutex("d").lock()
        detached.detach()
        assert await keys_of(client, "d/") == 1


async def test_leaders_are_elected_in_order_and_observed(client: Client) -> None:
    async with client.session() as a, client.session() as b, client.observe("e") as observed:

        async def event() -> LeaderEvent:
            return await asyncio.wait_for(observed.__anext__(), 20)

        assert (await event()).kind == "vacant"
        assert await client.leader("e") is None
        async with a.election("e").campaign("ann") as leadership:
            elected = await event()
            assert elected.leader is not None
            assert (elected.kind, elected.leader.value) == ("elected", b"ann")
            assert elected.leader.token == leadership.token.revision
            async with _joining_and_leaving(client, "e/"):
                with pytest.raises(TimeoutError):
                    await b.election("e").campaign("bob", timeout=0.05)
            await leadership.proclaim("ann two")
            assert (await event()).kind == "updated"
            await leadership.txn().put("led", "1").commit()
        assert (await event()).kind == "vacant"
        with pytest.raises(NotLeader):
            await leadership.txn().put("led", "2").commit()
        with pytest.raises(NotLeader):
            await leadership.proclaim("again")
        following = await b.election("e").campaign("bob")
        leader = await b.election("e").leader()
        assert leader is not None
        assert leader.value == b"bob"
        async with b.election("e").observe() as second:
            assert (await second.__anext__()).kind == "elected"
        assert await following.resign()
        assert not await following.resign()
        assert await following.lost() is None


@pytest.mark.parametrize("recipe", ["lead", "lock", "semaphore", "read_lock"])
async def test_m_4_a_wait_that_is_cancelled_just_before_the_close_leaves_no_key(
    client: Client, store: Store, name: str, recipe: str
) -> None:
    async def wait(other: Client) -> None:
        if recipe == "lead":
            await other.lead("m", lambda _: asyncio.sleep(0))
        elif recipe == "semaphore":
            await other.semaphore("m", 2)
        else:
            await getattr(other, recipe)("m")

    async def is_queued() -> bool:
        return await keys_of(client, "m/") == 2

    async with client.lock("m"):
        # The deletion races with the close, so one round proves little.
        for _ in range(10):
            async with Client(store.endpoint, namespace=f"{name}/") as other:
                waiting = asyncio.create_task(wait(other))
                await eventually("the waiter's key", is_queued)
                waiting.cancel()
                with suppress(asyncio.CancelledError):
                    await waiting
            assert await keys_of(client, "m/") == 1


@pytest.mark.slow
@pytest.mark.tier2
async def test_e_9_e_10_a_blocked_loop_deposes_only_a_leader_with_a_check(own_server: Store) -> None:
    terms: asyncio.Queue[folkmoot.Leadership] = asyncio.Queue()

    async def work(leadership: folkmoot.Leadership) -> None:
        terms.put_nowait(leadership)
        await asyncio.Event().wait()

    def is_stalled(name: str) -> bool:
        record = observer.get(f".folkmoot/recipes/{name}/election")
        return record is not None and record.value.startswith(b"stalled ")

    async def have_recovered() -> bool:
        return not is_stalled("plain") and not is_stalled("manual")

    async with Client(own_server.endpoint) as client, client.session() as session:
        manual = await session.election("manual").campaign()
        leaders = [asyncio.create_task(client.lead("plain", work))]
        plain = await terms.get()
        # This check runs on another thread, where it would pass.
        leaders.append(asyncio.create_task(client.lead("checked", work, ttl=5, health=lambda: True)))
        checked = await terms.get()

        with SyncClient(own_server.endpoint) as observer:
            # These waits block the event loop.
            eventually_sync("the reports", lambda: is_stalled("plain") and is_stalled("manual"))
            eventually_sync("the resignation", lambda: observer.leader("checked") is None)
            with pytest.raises(SessionLost, match="event loop is blocked"):
                checked.check()
            await eventually("the end of the reports", have_recovered)

        await plain.proclaim("still leading")
        assert await manual.resign()
        assert (await terms.get()).token.revision > checked.token.revision
        for leader in leaders:
            leader.cancel()
        await asyncio.wait(leaders)


@pytest.mark.slow
@pytest.mark.tier2
def test_e_9_a_thread_that_fails_its_check_resigns_and_leads_again_once_it_passes(own_server: Store) -> None:
    losses: list[folkmoot.FolkmootError | None] = []
    tokens: list[int] = []

    def check() -> tuple[bool, str]:
        return bool(losses), "no progress"

    def work(leadership: folkmoot.sync.Leadership) -> None:
        tokens.append(leadership.token.revision)
        if not losses:
            losses.append(leadership.lost(timeout=PATIENCE))
            leadership.check()

    with SyncClient(own_server.endpoint) as client:
        client.lead("checked", work, health=check)

    [loss] = losses
    assert isinstance(loss, SessionLost)
    assert "no progress" in str(loss)
    first, second = tokens
    assert second > first
