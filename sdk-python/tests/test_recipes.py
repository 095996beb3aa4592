"""Tasks, threads and exceptions in jobs, shards and the other recipes. The scenarios test the protocols."""

from __future__ import annotations

import asyncio
import contextlib
import sys
import textwrap
import threading
import time
from typing import Any

import pytest

from folkmoot import CallCancelled, Client, Closed, FailedPrecondition, Message, Partition, Stm, Tick, sync

from .conftest import PATIENCE, eventually_sync, run_script
from .testd import Store


@pytest.fixture
def store(folkmoot_server: Store) -> Store:
    return folkmoot_server


class SlowToStop:
    """Work whose cleanup waits for the test, and then writes under the fence."""

    def __init__(self) -> None:
        self.started, self.stopped, self.may_end = asyncio.Semaphore(0), asyncio.Event(), asyncio.Event()

    async def __call__(self, held: Tick | Partition) -> None:
        self.started.release()
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            self.stopped.set()
            await self.may_end.wait()
            await held.txn().put("checkpoint", "").commit()


@pytest.mark.parametrize(("method", "argument"), [("every", "10ms"), ("shards", 1)])
async def test_cancelled_work_ends_before_its_release(client: Client, method: str, argument: object) -> None:
    work = SlowToStop()
    loop = asyncio.create_task(getattr(client, method)("w", argument, work))
    await asyncio.wait_for(work.started.acquire(), PATIENCE)
    loop.cancel()
    await asyncio.wait_for(work.stopped.wait(), PATIENCE)
    assert len(await client.locks()) == 1
    assert not loop.done()
    work.may_end.set()
    await asyncio.wait([loop], timeout=PATIENCE)
    assert loop.cancelled()
    assert await client.get("checkpoint")
    assert not [kv for kv in await client.get_prefix("w/") if kv.lease]


async def test_a_partition_moves_after_its_work_has_ended(client: Client) -> None:
    work, found = SlowToStop(), asyncio.Queue[object]()

    async def successor(_: Partition) -> None:
        found.put_nowait(await client.get("checkpoint"))

    first = asyncio.create_task(client.shards("g", 2, work))
    for _ in range(2):
        await asyncio.wait_for(work.started.acquire(), PATIENCE)
    second = asyncio.create_task(client.shards("g", 2, successor))
    await asyncio.wait_for(work.stopped.wait(), PATIENCE)
    work.may_end.set()
    assert await asyncio.wait_for(found.get(), PATIENCE)
    client.close()
    ends = await asyncio.wait_for(asyncio.gather(first, second, return_exceptions=True), PATIENCE)
    assert all(isinstance(end, Closed) for end in ends), ends


def test_a_job_in_a_thread_survives_exceptions_but_not_ctrl_c(sync_client: sync.Client) -> None:
    errors = [OSError("\udcff"), ValueError(), KeyboardInterrupt()]

    def work(_: sync.Tick) -> None:
        raise errors.pop(0)

    with pytest.raises(KeyboardInterrupt):
        sync_client.every("job", "10ms", work)
    run = sync_client.last_run("job")
    assert run
    assert run.state == "interrupted"


@pytest.mark.unix
def test_ctrl_c_stops_the_threads_of_shards_before_the_release(store: Store, name: str) -> None:
    script = """
        import os, signal, sys, threading
        from folkmoot.sync import Client
        signal.signal(signal.SIGINT, signal.default_int_handler)
        client = Client(sys.argv[1], namespace=sys.argv[2])
        started = threading.Barrier(3, lambda: os.kill(os.getpid(), signal.SIGINT))
        def work(partition):
            started.wait()
            partition.txn().put(f"end/{partition.index}", partition.lost().code).commit()
        try:
            client.shards("g", 3, work)
        except KeyboardInterrupt:
            print(*(kv.value.decode() for kv in client.get_prefix("end/")), client.get_prefix("g/").count)
    """
    assert run_script(textwrap.dedent(script), store.endpoint, name).split() == [*["CANCELLED"] * 3, "0"]


def test_running_shards_do_not_prevent_the_exit(store: Store, name: str) -> None:
    script = """
        import asyncio, sys, threading, folkmoot.sync
        started = threading.Semaphore(0)
        args = sys.argv[2] + "-sync", 1, lambda partition: started.release() or partition.lost()
        threading.Thread(target=folkmoot.sync.Client(sys.argv[1]).shards, args=args, daemon=True).start()
        started.acquire()
        async def main():
            task = asyncio.create_task(folkmoot.Client(sys.argv[1]).shards(sys.argv[2], *args[1:]))
            await asyncio.to_thread(started.acquire)
        asyncio.run(main())
    """
    run_script(textwrap.dedent(script), store.endpoint, name)
    with sync.Client(store.endpoint) as client:
        assert client.get_prefix(f"{name}/").count == 0


async def test_stm_returns_the_result_of_the_run_that_committed(client: Client) -> None:
    async def body(tx: Stm) -> bytes | None:
        value = await tx.get("n")
        if value is None:
            await client.increment("n")
        tx.delete("n")
        return value

    assert await client.stm(body) == b"1"
    assert await client.get("n") is None


async def test_a_message_is_delivered_again_until_its_block_acknowledges_it(client: Client) -> None:
    await client.enqueue("q", "a")
    with pytest.raises(KeyError):
        async with client.receive("q"):
            raise KeyError
    async with client.receive("q", timeout=PATIENCE) as message:
        await message.ack()
        # The acknowledgement is no loss, so it must not cancel the block.
        assert await message.lost() is None
    assert (message.value, message.attempt) == (b"a", 2)


def test_the_scopes_work_in_a_thread(sync_client: sync.Client) -> None:
    with sync_client.read_lock("rw"), pytest.raises(FailedPrecondition):
        sync_client.write_lock("rw", timeout=PATIENCE)
    with sync_client.view("v/") as view:
        view.wait_for(
            sync_client.double_barrier("b", 1, lambda _: sync_client.put("v/a", "").header.revision)
        )
        assert view.snapshot().kvs == (view.get("v/a"),)
    with pytest.raises(Closed):
        view.get("v/a")


def test_an_invalid_argument_is_named(sync_client: Any) -> None:
    for error, argument, call in (
        (TypeError, "schedule", lambda: sync_client.every("j", 30, print)),
        (TypeError, "work", lambda: sync_client.every("j", "1s", None)),
        (ValueError, "missed", lambda: sync_client.every("j", "1s", print, missed="some")),
        (ValueError, "partitions", lambda: sync_client.shards("g", -1, print)),
        (TypeError, "limit", lambda: sync_client.semaphore("s", 1.5)),
        (ValueError, "by", lambda: sync_client.increment("n", 2**63)),
        (TypeError, "generator", lambda: sync_client.stm(lambda tx: (yield tx))),
    ):
        with pytest.raises(error, match=argument):
            call()  # type: ignore[no-untyped-call]


async def test_work_that_awaits_a_cancelled_task_has_failed(client: Client) -> None:
    attempts: asyncio.Queue[int] = asyncio.Queue()

    async def work(tick: Tick) -> None:
        attempts.put_nowait(tick.attempt)
        raise asyncio.CancelledError

    loop = asyncio.create_task(client.every("w", "10ms", work, repeat=True))
    assert [await asyncio.wait_for(attempts.get(), PATIENCE) for _ in range(2)] == [1, 1]
    loop.cancel()
    await asyncio.wait([loop], timeout=PATIENCE)


@pytest.mark.unix
def test_j_11_ctrl_c_lets_a_tick_finish_within_its_grace(store: Store, name: str) -> None:
    script = """
        import os, signal, sys
        from folkmoot.sync import Client
        signal.signal(signal.SIGINT, signal.default_int_handler)
        client = Client(sys.argv[1], namespace=sys.argv[2])
        def work(tick):
            os.kill(os.getpid(), signal.SIGINT)
            assert tick.lost(timeout=1) is None
        try:
            client.every("j", "10ms", work, grace=60)
        except KeyboardInterrupt:
            print(client.last_run("j").state)
    """
    assert run_script(textwrap.dedent(script), store.endpoint, name).split() == ["succeeded"]


@pytest.mark.unix
@pytest.mark.tier2
def test_j_11_ctrl_c_loses_no_tick_whose_claim_is_in_flight(store: Store, name: str) -> None:
    script = """
        import os, signal, sys, threading, time
        from folkmoot.sync import Client
        signal.signal(signal.SIGINT, signal.default_int_handler)
        direct, slow = (Client(endpoint, namespace=sys.argv[1]) for endpoint in sys.argv[2:])
        def interrupt():
            while not direct.last_run("j"):
                time.sleep(0.01)
            os.kill(os.getpid(), signal.SIGINT)
        threading.Thread(target=interrupt).start()
        try:
            slow.every("j", "10ms", lambda tick: None, grace=60)
        except KeyboardInterrupt:
            print(direct.last_run("j").state)
    """
    # With this delay, the direct client sees the claim before the job learns that it has won.
    [slow] = store.control("client", name=name)["endpoints"]
    store.control("delay", client=name, ms=150)

    assert run_script(textwrap.dedent(script), name, store.endpoint, slow).split() == ["succeeded"]


def test_e_8_the_error_that_ends_a_leader_is_logged_with_its_stack(
    sync_client: sync.Client, caplog: pytest.LogCaptureFixture
) -> None:
    def faulty_work(_: sync.Leadership) -> None:
        raise KeyError

    with pytest.raises(KeyError):
        sync_client.lead("e", faulty_work)
    eventually_sync("the log", lambda: "has resigned" in caplog.text and "in faulty_work" in caplog.text)


async def test_j_11_a_cancelled_job_lets_its_tick_finish_within_the_grace(client: Client) -> None:
    async def work(tick: Tick) -> None:
        loop.cancel()
        for _ in range(10):
            await tick.txn().put("k", "").commit()

    loop: asyncio.Task[None] = asyncio.create_task(client.every("j", "10ms", work, grace=PATIENCE))
    await asyncio.wait([loop], timeout=PATIENCE)
    run = await client.last_run("j")
    assert loop.cancelled()
    assert run
    assert run.state == "succeeded"


async def test_q_6_work_that_acknowledges_early_ends_before_the_next_starts(client: Client) -> None:
    counts: asyncio.Queue[int] = asyncio.Queue()

    async def work(message: Message) -> None:
        counts.put_nowait(await client.increment("steps", 0))
        await message.ack()
        for _ in range(20):
            await client.increment("steps")

    for value in "ab":
        await client.enqueue("q", value)
    loop = asyncio.create_task(client.consume("q", work))
    assert [await asyncio.wait_for(counts.get(), PATIENCE) for _ in range(2)] == [0, 20]
    loop.cancel()
    await asyncio.wait([loop], timeout=PATIENCE)


@pytest.mark.parametrize("kind", ["folkmoot", "etcd"])
@pytest.mark.parametrize("operations_max", [128, 16])
async def test_q_10_many_receivers_stay_within_the_limits_of_a_store(kind: str, operations_max: int) -> None:
    with contextlib.closing(Store(kind, (f"--max-txn-ops={operations_max}",))) as store:
        async with Client(store.endpoint, request_timeout=20) as client:
            # Together, the long ids exceed the size of a request.
            ids = [f"{number}{'x' * 20_000 * (number % 10 == 0)}" for number in range(200)]
            await asyncio.gather(*(client.put(f"q/items/{each}", "") for each in ids))

            messages = await asyncio.gather(*(client.receive("q") for _ in ids))
            assert sorted((message.id, message.attempt) for message in messages) == sorted(
                (each, 1) for each in ids
            )

            await asyncio.gather(*(message.ack() for message in messages))
            assert not list(await client.get_prefix("q/"))


async def test_a_stored_queue_with_a_name_above_the_limit_can_be_emptied(client: Client) -> None:
    name = "q" * 1025
    await client.put(f"{name}/items/first", "stored")

    message = await client.receive(name, timeout=PATIENCE)
    assert message.value == b"stored"
    await message.ack()
    assert not (await client.get_prefix(f"{name}/items/")).kvs


def test_q_10_t_5_a_forked_child_shares_no_receiver_or_counter(store: Store, name: str) -> None:
    script = """
        import os, sys
        from folkmoot.sync import Client

        client = Client(sys.argv[1], namespace=sys.argv[2])
        for value in "first", "second":
            client.enqueue("q", value)
        client.increment("c")
        held = client.receive("q")
        if os.fork() == 0:
            del held
            with client.receive("q") as message:
                print(message.value.decode(), client.increment("c"), flush=True)
            os._exit(0)
        os.wait()
        held.ack()
        print(held.value.decode(), client.increment("c"))
    """
    assert run_script(textwrap.dedent(script), store.endpoint, name) == "second 2\nfirst 3\n"


async def test_j_11_the_scope_of_a_client_waits_for_a_cancelled_job(store: Store, name: str) -> None:
    started = asyncio.Event()

    async def work(tick: Tick) -> None:
        started.set()
        for _ in range(10):
            await tick.txn().put("k", "").commit()

    async with Client(store.endpoint) as client:
        loop = asyncio.create_task(client.namespace(name).every("j", "10ms", work, grace=PATIENCE))
        await started.wait()
        loop.cancel()

    async with Client(store.endpoint, namespace=name) as client:
        run = await client.last_run("j")
    assert run
    assert run.state == "succeeded"


@pytest.mark.skipif(sys.version_info < (3, 11), reason="a task cannot count its cancellations")
async def test_e_8_a_leader_that_awaits_a_cancelled_task_does_not_end_in_silence(
    client: Client, caplog: pytest.LogCaptureFixture
) -> None:
    async def work(_: object) -> None:
        raise asyncio.CancelledError

    await asyncio.wait([asyncio.create_task(client.lead("e", work))], timeout=PATIENCE)
    await asyncio.to_thread(eventually_sync, "the log", lambda: "has resigned" in caplog.text)


@pytest.mark.parametrize("with_recipe", [False, True])
async def test_work_whose_task_is_cancelled_does_not_end_in_silence(
    client: Client, caplog: pytest.LogCaptureFixture, with_recipe: bool
) -> None:
    async def work(_: Tick) -> None:
        task = asyncio.current_task()
        assert task
        for one in asyncio.all_tasks() - others if with_recipe else [task]:
            one.cancel()
        await asyncio.Event().wait()

    others = asyncio.all_tasks()
    loop: asyncio.Task[None] = asyncio.create_task(client.every("j", "100ms", work, grace=PATIENCE))
    expected = "without a grace" if with_recipe else "job failed"
    await asyncio.to_thread(eventually_sync, "the log", lambda: expected in caplog.text)
    loop.cancel()
    await asyncio.wait([loop], timeout=PATIENCE)


@pytest.mark.parametrize("cancels_all", [False, True])
@pytest.mark.parametrize("uncancels", [False, True])
async def test_q_6_no_shutdown_acknowledges_unfinished_work(
    client: Client, cancels_all: bool, uncancels: bool
) -> None:
    started = asyncio.Event()

    async def work(_: Message) -> None:
        started.set()
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        if uncancels:
            getattr(asyncio.current_task(), "uncancel", lambda: 0)()

    await client.enqueue("q", "x")
    others = asyncio.all_tasks()
    recipe = asyncio.create_task(client.consume("q", work, retry_delay=0, grace=0))
    await started.wait()
    for task in asyncio.all_tasks() - others if cancels_all else [recipe]:
        task.cancel()
    await asyncio.wait([recipe], timeout=PATIENCE)

    async with client.receive("q", timeout=PATIENCE) as message:
        assert message.attempt == 2


def test_q_7_the_end_of_a_blocking_client_lets_the_work_of_other_threads_finish(
    store: Store, name: str
) -> None:
    started, may_end = threading.Event(), threading.Event()

    def work(_message: sync.Message) -> None:
        started.set()
        may_end.wait(PATIENCE)

    def consume() -> None:
        with contextlib.suppress(Closed):
            client.consume(name, work, grace=PATIENCE)

    with sync.Client(store.endpoint) as client:
        client.enqueue(name, "task")
        threads = [threading.Thread(target=consume) for _ in range(2)]
        for thread in threads:
            thread.start()
        assert started.wait(PATIENCE)
        threading.Timer(0.3, may_end.set).start()

    for thread in threads:
        thread.join()
    with sync.Client(store.endpoint) as other:
        assert not list(other.get_prefix(f"{name}/items/"))


@pytest.mark.parametrize("grace", [0, 2.5])
def test_q_7_work_in_another_thread_that_outlasts_its_grace_is_stopped_before_the_close(
    store: Store, name: str, grace: float
) -> None:
    started = threading.Event()
    errors = []

    def work(message: sync.Message) -> None:
        started.set()
        try:
            while True:
                message.check()
                time.sleep(0.01)
        except Exception as error:
            errors.append(error)
            raise

    def consume() -> None:
        with contextlib.suppress(Closed):
            client.consume(name, work, grace=grace)

    with sync.Client(store.endpoint) as client:
        client.enqueue(name, "task")
        thread = threading.Thread(target=consume)
        thread.start()
        assert started.wait(PATIENCE)

    thread.join()
    assert [type(error) for error in errors] == [CallCancelled]
    with sync.Client(store.endpoint) as other:
        assert not list(other.get_prefix(f"{name}/claims/"))
