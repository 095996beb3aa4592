"""Guarantees that concern Python itself: cancellation, garbage collection, forks, threads, process exit."""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import gc
import os
import random
import signal
import sys
import textwrap
import threading
import time
import warnings
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

import pytest

import folkmoot
from folkmoot import Client, Keys, KeyValue
from folkmoot.sync import Client as SyncClient

from .conftest import PATIENCE, eventually, eventually_sync, run_script
from .testd import Store

CHANCE = random.Random(3)


async def count(client: Client, prefix: str) -> int:
    return (await client.get_range(Keys.prefix(prefix), count_only=True)).count


async def none_left(client: Client, prefix: str) -> bool:
    return await count(client, prefix) == 0


@pytest.mark.slow
@pytest.mark.parametrize("what", ["lock", "campaign"])
async def test_cancel_leaks_nothing(folkmoot_server: Store, name: str, what: str) -> None:
    chance = random.Random(11)
    async with Client(folkmoot_server.endpoint, namespace=f"{name}/") as client:
        async with client.session(ttl=60) as a, client.session(ttl=60) as b:

            async def contend(session: folkmoot.Session) -> None:
                if what == "lock":
                    held: Any = await session.mutex("x").lock()
                else:
                    held = await session.election("x").campaign("me")
                # A cancellation must hit the acquisition, so do not wait for the release.
                held._native.release()

            # Moving average of a call's duration, used to spread cancellations over all stages of the call.
            usual = 0.001

            async def timed(session: folkmoot.Session) -> None:
                nonlocal usual
                begun = time.perf_counter()
                await contend(session)
                usual = 0.8 * usual + 0.2 * (time.perf_counter() - begun)

            await timed(a)
            done = cancelled = 0
            for turn in range(1000):
                task = asyncio.ensure_future(timed(a if turn % 2 else b))
                patience = chance.choice(
                    [0, chance.uniform(0, usual), chance.uniform(0, 2 * usual), usual * 20]
                )
                if turn % 3 == 0:
                    await asyncio.sleep(patience)
                else:
                    with contextlib.suppress(asyncio.TimeoutError):
                        await asyncio.wait_for(asyncio.shield(task), patience)
                task.cancel()
                await asyncio.wait([task])
                done += not task.cancelled()
                cancelled += task.cancelled()
            assert done > 100, (done, cancelled)
            assert cancelled > 100, (done, cancelled)
            await eventually("all keys to leave the queue", lambda: none_left(client, "x/"))
            # No cancelled call still holds the lock or the leadership.
            if what == "lock":
                await asyncio.wait_for(a.mutex("x").lock(), PATIENCE)
            else:
                await asyncio.wait_for(b.election("x").campaign(), PATIENCE)


TTL = 5.0
# Without keepalives, the session would be lost by the end of a stall.
STALL = TTL + 0.5


def busy_loop() -> None:
    """Block the event loop, but not the GIL."""
    until = time.monotonic() + STALL
    while time.monotonic() < until:
        pass


def busy_interpreter() -> None:
    """Block the GIL: unlike CDLL, PyDLL does not release it during a call."""
    ctypes.PyDLL(None).usleep(int(STALL * 1e6))


@pytest.mark.parametrize("stall", [busy_loop, pytest.param(busy_interpreter, marks=pytest.mark.unix)])
async def test_stall_keeps_lease(store: Store, name: str, stall: Callable[[], None]) -> None:
    async with Client(store.endpoint, namespace=f"{name}/") as client:
        async with client.session(ttl=TTL) as session:
            guard = await session.mutex("x").lock()
            # Completed calls that wait for the event loop must not delay the keepalives either.
            waiting = [asyncio.ensure_future(client.get("x")) for _ in range(50)]
            await asyncio.sleep(0)
            stall()
            assert session.remaining > TTL / 2 - 0.2
            guard.check()
            await guard.txn().put("y", "1").commit()
            assert session.state == "active"
            await asyncio.gather(*waiting)


@pytest.mark.fork
@pytest.mark.parametrize("flavour", ["os.fork", "multiprocessing"])
def test_fork_child_gets_error(store: Store, name: str, flavour: str) -> None:
    script = """
        import asyncio, gc, multiprocessing, os, sys, warnings
        import folkmoot
        from folkmoot.sync import Client
        warnings.simplefilter("ignore")
        endpoint, prefix, flavour = sys.argv[1:]
        client = Client(endpoint, namespace=prefix)
        other = folkmoot.Client(endpoint, namespace=prefix)
        session = client.session(ttl=30)
        guard = session.mutex("m").lock()
        lead = session.election("e").campaign("parent")
        watch = client.watch("w")
        registration = client.registry("prod").register("users", port=1, drain=0)
        client.put("before", "fork")

        async def use():
            assert (await other.get("before")).value == b"fork"
            async with other.session(ttl=30) as own:
                async with own.mutex("child").lock(timeout=20):
                    pass

        async def begin():
            # This call is pending during the fork.
            return other._get("x", 0, False).pending

        pending = asyncio.run(begin())

        def child():
            for refused in (
                session.check, lambda: session.state, session.close, guard.check, guard.unlock, guard.lost,
                lambda: guard.txn().put("a", "b").commit(), lead.resign, lambda: lead.proclaim("x"),
                lambda: watch.get(timeout=1), registration.deregister, lambda: registration.drain(0),
                lambda: session.mutex("other").lock(), pending.wait,
            ):
                try:
                    refused()
                except folkmoot.ForkedError as error:
                    assert not error.retryable
                else:
                    raise AssertionError("was not refused")
            # Clients connect again in the child, with threads and with an event loop.
            client.put("child", "1")
            asyncio.run(use())
            with client.session(ttl=30) as own, own.mutex("m2").lock(timeout=20):
                pass
            # The parent keeps the objects that the child drops.
            globals().update(session=None, guard=None, lead=None, watch=None, registration=None, pending=None)
            gc.collect()
            print("child", flush=True)

        if flavour == "os.fork":
            pid = os.fork()
            if pid == 0:
                try:
                    child()
                except BaseException:
                    import traceback
                    traceback.print_exc()
                    os._exit(1)
                os._exit(0)
            assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 0
        else:
            process = multiprocessing.get_context("fork").Process(target=child)
            process.start()
            process.join()
            assert process.exitcode == 0, process.exitcode
        guard.check()
        guard.txn().put("after", "fork").commit()
        assert client.get("child").value == b"1"
        assert len(client.registry("prod").resolve("users")) == 1
        assert lead.resign()
        assert pending.wait() is not None
        registration.deregister()
        session.close()
        print("parent")
    """
    printed = run_script(textwrap.dedent(script), store.endpoint, f"{name}/", flavour)
    assert printed.split() == ["child", "parent"]


async def test_m_10_garbage_collection_releases_nothing(
    client: Client, caplog: pytest.LogCaptureFixture
) -> None:
    async with client.session() as session:
        guard: Any = await session.mutex("x").lock()
        lead: Any = await session.election("y").campaign()
        registration: Any = await client.registry("prod").register("users", port=1)
        # Only the garbage collector frees objects in a cycle.
        cycle: list[Any] = [guard, lead, registration]
        cycle.append(cycle)
        del guard, lead, registration, cycle
        gc.collect()
        lease = (await client.session().open()).lease_id

        async def warned() -> bool:
            nouns = "lock", "leadership", "registration", "session"
            return all(f"{noun} was garbage-collected" in caplog.text for noun in nouns)

        await eventually("the warnings", warned)
        assert [await count(client, prefix) for prefix in ("x/", "y/", "services/")] == [1, 1, 1]
        assert await client.lease_ttl(lease) is not None
    assert await none_left(client, "x/")


async def test_an_abandoned_watch_is_closed(client: Client) -> None:
    async def broken() -> None:
        async for _ in client.watch(Keys.prefix("w/"), from_revision=revision):
            break

    revision = (await client.put("w/1", "")).header.revision
    await broken()
    gc.collect()
    await eventually("the streams to be closed", lambda: _no_streams(client))


async def _no_streams(client: Client) -> bool:
    return client._native.watch_stream_count() == 0


async def test_callback_may_call_client(client: Client, store: Store, name: str) -> None:
    # Callbacks of the synchronous client run on threads of the native module.
    config = client.config("gw")
    await config.set("a", "1")
    asked = threading.Event()

    def use_sync() -> None:
        assert inner.get("config/gw/items/a") is not None
        inner.put("from/callback", "1")

    def validate(old: Any, new: Any) -> None:
        use_sync()

    def healthy() -> bool:
        use_sync()
        asked.set()
        return True

    def work() -> None:
        with inner.config("gw").typed(dict, validate=validate) as typed:
            assert typed.current == {"a": 1}
        with inner.registry("prod").register("users", port=1, health=healthy, drain=0):
            assert asked.wait(PATIENCE)

    with SyncClient(store.endpoint, namespace=f"{name}/") as inner:
        await asyncio.get_running_loop().run_in_executor(None, work)

    # Callbacks of the asyncio client run in the event loop.
    done = asyncio.Event()

    async def validate_async(old: Any, new: Any) -> None:
        async with client.session() as session, session.mutex("m").lock():
            await client.put("from/callback", "2")

    async def healthy_async() -> str:
        await client.get("from/callback")
        done.set()
        return "UP"

    async with config.typed(dict, validate=validate_async) as typed:
        assert typed.current == {"a": 1}
        registration = client.registry("prod").register("users", port=1, health=healthy_async, drain=0)
        async with registration:
            await asyncio.wait_for(done.wait(), PATIENCE)


@pytest.mark.parametrize("way", ["end", "exit", "atexit"])
def test_process_exits(folkmoot_server: Store, name: str, way: str) -> None:
    # A program exits normally with open objects, pending calls in threads and running callbacks.
    script = """
        import asyncio, sys, threading, time
        import folkmoot
        from folkmoot.sync import Client
        endpoint, prefix, way = sys.argv[1:]
        client = Client(endpoint, namespace=prefix)
        session = client.session(ttl=30)
        guard = session.mutex("m").lock()
        lead = session.election("e").campaign()
        watch = client.watch("w")
        slow = threading.Event()

        def validate(old, new):
            if old is not None:
                slow.set()
                time.sleep(0.3)

        client.config("gw").set("a", "1")
        config = client.config("gw").typed(dict, validate=validate)
        registration = client.registry("prod").register("users", port=1, health=lambda: True)
        for block in (session.mutex("m").lock, watch.get, lambda: client.session().mutex("m").lock()):
            threading.Thread(target=block, daemon=True).start()

        async def main():
            client = folkmoot.Client(endpoint, namespace=prefix)
            session = await client.session().open()
            guard = await session.mutex("n").lock()
            asyncio.ensure_future(session.mutex("n").lock().__aenter__())
            asyncio.ensure_future(client.watch("x").__anext__())
            await asyncio.sleep(0.05)
            return client, session, guard

        kept = asyncio.run(main())
        client.config("gw").set("a", "2")
        assert slow.wait(20)

        class Slow:
            # Delays the exit of the interpreter, while threads of the client check for signals.
            def __del__(self, sleep=time.sleep):
                sleep(0.5)

        slow_end = Slow()
        print("ending", flush=True)
        if way == "exit":
            sys.exit(0)
        if way == "atexit":
            import atexit
            atexit.register(lambda: print(client.get("a") is None, flush=True))
    """
    begun = time.monotonic()
    printed = run_script(textwrap.dedent(script), folkmoot_server.endpoint, f"{name}/", way)
    assert printed.split()[0] == "ending"
    if way == "atexit":
        assert printed.split()[1] == "True", "exit handlers may use the client"
    assert time.monotonic() - begun < 20


def test_an_earlier_exit_handler_may_wait_for_a_thread_that_makes_a_call(folkmoot_server: Store) -> None:
    script = """
        import atexit, sys, threading
        exiting = threading.Event()
        atexit.register(lambda: (exiting.set(), thread.join()))

        from folkmoot.sync import Client
        client = Client(sys.argv[1])
        thread = threading.Thread(target=lambda: exiting.wait() and print(client.get("missing")), daemon=True)
        thread.start()
    """
    assert run_script(textwrap.dedent(script), folkmoot_server.endpoint) == "None\n"


def test_threads_ok(store: Store, name: str) -> None:
    # Several threads share a synchronous client while several event loops share an asyncio client.
    failures: list[BaseException] = []
    client = SyncClient(store.endpoint, namespace=f"{name}/", request_timeout=PATIENCE)
    shared = Client(store.endpoint, namespace=f"{name}/", request_timeout=PATIENCE)
    session = client.session(ttl=30)
    inside = 0

    def with_threads(number: int) -> None:
        nonlocal inside
        for turn in range(25):
            key = f"t/{number}/{turn}"
            client.put(key, str(turn))
            found = client.get(key)
            assert found is not None
            assert found.value == str(turn).encode()
            with session.mutex("m").lock(timeout=PATIENCE):
                inside += 1
                assert inside == 1
                inside -= 1

    def with_loop(number: int) -> None:
        async def main() -> None:
            async def one(turn: int) -> KeyValue | None:
                await shared.put(f"l/{number}/{turn}", "x")
                return await shared.get(f"l/{number}/{turn}")

            found = await asyncio.gather(*[one(turn) for turn in range(25)])
            assert all(found)

        for _ in range(3):
            asyncio.run(main())

    def caught(work: Callable[[int], None], number: int) -> None:
        try:
            work(number)
        except BaseException as error:
            failures.append(error)

    works = [(with_threads, n) for n in range(6)] + [(with_loop, n) for n in range(4)]
    threads = [threading.Thread(target=caught, args=work) for work in works]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(PATIENCE)
        assert not thread.is_alive()
    assert failures == []
    assert client.get_range(Keys.prefix("t/"), count_only=True).count == 150
    assert client.get_range(Keys.prefix("l/"), count_only=True).count == 100
    session.close()
    client.close()
    shared.close()


def test_no_loop_needed_to_close(store: Store, name: str) -> None:
    client = Client(store.endpoint, namespace=f"{name}/")
    observer = SyncClient(store.endpoint, namespace=f"{name}/")

    async def begin() -> tuple[Any, ...]:
        session = await client.session(ttl=30).open()
        watch = await client.watch("w").open()
        await client.config("gw").set("a", "1")
        config = await client.config("gw").typed(dict)
        registration = await client.registry("prod").register("users", port=1)
        return session, await session.mutex("m").lock(), watch, config, registration

    session, guard, watch, config, registration = asyncio.run(begin())
    # Without the event loop, calls that do not wait still work, and cause no warnings.
    assert config.current == {"a": 1}
    assert session.state == "active"
    guard.check()
    lease = session.lease_id
    watch.stop()
    config.stop()
    client.close()
    eventually_sync("the session to end", lambda: session.state == "closed")
    # Dropping needs no event loop either, and the lease of a closed client is left to expire.
    del guard, registration
    gc.collect()
    assert observer.lease_revoke(lease)
    observer.close()

    # Closed event loops leave no file descriptors open.
    client = Client(store.endpoint)
    late: list[asyncio.Future[Any]] = []

    async def once() -> None:
        await client.get("x")
        # The response to this call arrives after the event loop is closed.
        late.append(asyncio.ensure_future(client.get("y")))

    asyncio.run(once())
    before = len(os.listdir("/proc/self/fd")) if sys.platform == "linux" else 0
    for _ in range(20):
        asyncio.run(once())
    late.clear()

    def are_closed() -> bool:
        gc.collect()
        return sys.platform != "linux" or len(os.listdir("/proc/self/fd")) <= before + 1

    # A native thread holds the descriptors of an event loop while it wakes that loop.
    eventually_sync("the descriptors to be closed", are_closed)
    client.close()


@pytest.fixture
def interruptible() -> Iterator[None]:
    """Handle SIGINT as in a terminal. A script's background processes ignore it by default."""
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, before)


@pytest.mark.usefixtures("interruptible")
def test_ctrl_c_interrupts_a_synchronous_call(store: Store, name: str) -> None:
    with SyncClient(store.endpoint, namespace=f"{name}/") as client, client.session() as session:
        with session.mutex("m").lock(), client.session() as other:

            def interrupt() -> None:
                eventually_sync("the second waiter", lambda: len(client.get_prefix("m/").kvs) == 2)
                if sys.platform == "win32":
                    # There, `os.kill` ends the process. A console also runs the handler in another thread.
                    signal.raise_signal(signal.SIGINT)
                else:
                    os.kill(os.getpid(), signal.SIGINT)

            thread = threading.Thread(target=interrupt)
            thread.start()
            begun = time.monotonic()
            with pytest.raises(KeyboardInterrupt):
                other.mutex("m").lock()
            assert time.monotonic() - begun < 10
            thread.join()
            eventually_sync("the waiter to leave the queue", lambda: len(client.get_prefix("m/").kvs) == 1)


async def test_a_client_works_after_timeouts_of_its_calls(client: Client) -> None:
    for _ in range(200):
        with contextlib.suppress(asyncio.TimeoutError):
            await asyncio.wait_for(client.get("x"), CHANCE.uniform(0, 0.001))
    assert await client.get("x") is None


def uvloop_run(main: Callable[[], Awaitable[None]]) -> None:
    # It does not exist for Windows.
    import uvloop

    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)
        loop = uvloop.new_event_loop()
    try:
        loop.run_until_complete(main())
    finally:
        loop.close()


@pytest.mark.unix
def test_uvloop_is_supported(store: Store, name: str) -> None:
    async def main() -> None:
        async with Client(store.endpoint, namespace=f"{name}/") as client:
            async with client.watch(Keys.prefix("w/")) as watch, client.session() as session:
                writing = asyncio.gather(*[client.put(f"w/{n}", "") for n in range(100)])
                got: list[bytes] = []
                while len(got) < 100:
                    try:
                        batch = await asyncio.wait_for(watch.__anext__(), CHANCE.uniform(0, 0.003))
                        got.extend(event.kv.key for event in batch.events)
                    except asyncio.TimeoutError:
                        pass
                await writing
                assert sorted(got) == sorted(f"w/{n}".encode() for n in range(100))
                async with session.mutex("m").lock() as guard:
                    with pytest.raises(TimeoutError):
                        await asyncio.create_task(session.mutex("m").lock(timeout=0.05))
                    await guard.txn().put("x", "1").commit()
                for _ in range(50):
                    with contextlib.suppress(asyncio.TimeoutError):
                        await asyncio.wait_for(_briefly(session), CHANCE.uniform(0, 0.01))
            await eventually("all keys to leave the queue", lambda: none_left(client, "m/"))

    for _ in range(2):
        uvloop_run(main)


async def _briefly(session: folkmoot.Session) -> None:
    async with session.mutex("m").lock():
        pass
