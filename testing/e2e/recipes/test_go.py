"""The SDK shares its recipes with etcd's client for Go."""

import os
import threading
from concurrent.futures import ThreadPoolExecutor, wait

import pytest
from folkmoot import FailedPrecondition
from stage import PATIENCE, Stage

from bench_stm import WRITERS, start_writers, total

# Seconds for which a call must stay blocked. A slow machine can only hide a failure.
MOMENT = 0.1


class Go:
    """A client in Go, whose recipes have the name `shared`."""

    def __init__(self, stage):
        self.stage = stage
        self.program = stage.start("go", [os.environ["GO_RECIPES"], stage.endpoints, "shared"])
        self.program.expect("^ready")

    def start(self, line):
        self.pattern = f"^{line.split()[0]} (.*)"
        self.program.send(line)

    def returns(self, result="ok"):
        assert self.program.expect(self.pattern)[1] == result

    def call(self, line, result="ok"):
        self.start(line)
        self.returns(result)

    def is_blocked(self):
        with self.stage.changed:
            return not self.stage.changed.wait_for(lambda: self.program.take(self.pattern), MOMENT)


@pytest.fixture
def pool():
    with ThreadPoolExecutor() as pool:
        yield pool


# The stage ends before the pool, because closing its client ends the calls that still wait.
@pytest.fixture(params=["folkmoot", pytest.param("etcd", marks=pytest.mark.nightly)])
def stage(request, pool):
    with Stage(request.param, loud=False) as stage:
        yield stage


def is_blocked(future):
    return not wait([future], MOMENT).done


def wait_for_keys(stage, count, prefix="shared"):
    stage.store.control("wait_until", prefix=prefix, count=count, within=PATIENCE)


def test_rw_3_readers_and_writers_of_go_share_the_queue(stage, pool):
    go, client = Go(stage), stage.client
    with client.read_lock("shared"):
        go.call("read")
        go.call("unlock")
        go.start("write")
        wait_for_keys(stage, 2)
        late_reader = pool.submit(client.read_lock, "shared")
        wait_for_keys(stage, 3)
        assert go.is_blocked()
    go.returns()
    assert is_blocked(late_reader)
    go.call("unlock")
    with late_reader.result(PATIENCE):
        go.call("read")
    with client.read_lock("shared", timeout=PATIENCE):
        writer = pool.submit(client.write_lock, "shared")
        wait_for_keys(stage, 3)
    assert is_blocked(writer)
    go.call("unlock")
    with writer.result(PATIENCE):
        go.start("read")
        wait_for_keys(stage, 2)
        assert go.is_blocked()
    go.returns()
    go.call("unlock")
    wait_for_keys(stage, 0)


def test_b_1_a_barrier_is_shared_with_go(stage, pool):
    go, client = Go(stage), stage.client
    assert client.hold_barrier("shared")
    go.call("hold", "key already exists")
    go.start("wait")
    assert go.is_blocked()
    assert client.release_barrier("shared")
    go.returns()

    go.call("hold")
    assert not client.hold_barrier("shared")
    waiter = pool.submit(client.wait_barrier, "shared")
    assert is_blocked(waiter)
    go.call("release")
    waiter.result(PATIENCE)


@pytest.mark.parametrize("leaves_first", ["go", "sdk"])
@pytest.mark.parametrize("enters_first", ["go", "sdk"])
def test_b_2_a_double_barrier_is_shared_with_go(stage, pool, enters_first, leaves_first):
    go, entered, done = Go(stage), threading.Event(), threading.Event()

    def work(_):
        entered.set()
        assert done.wait(PATIENCE)

    if enters_first == "go":
        go.start("enter")
        wait_for_keys(stage, 1)
    participant = pool.submit(stage.client.double_barrier, "shared", 2, work)
    if enters_first == "sdk":
        wait_for_keys(stage, 1)
        assert not entered.wait(MOMENT)
        go.start("enter")
    go.returns()
    assert entered.wait(PATIENCE)

    Go(stage).call("enter", "too many clients")
    with pytest.raises(FailedPrecondition):
        stage.client.double_barrier("shared", 2, work, timeout=PATIENCE)

    if leaves_first == "go":
        go.start("leave")
        assert go.is_blocked()
        done.set()
    else:
        done.set()
        assert is_blocked(participant)
        go.start("leave")
    go.returns()
    participant.result(PATIENCE)
    wait_for_keys(stage, 0)


def test_q_1_messages_keep_their_order_to_and_from_go(stage, pool):
    go, client = Go(stage), stage.client

    def receive():
        with client.receive("shared", timeout=PATIENCE) as message:
            message.ack()
            return message.value.decode()

    for number in range(4):
        client.enqueue("shared", f"sdk-{number}")
        go.call(f"enqueue go-{number}")
    for value in ("sdk-0", "go-0", "sdk-1", "go-1"):
        go.call("dequeue", value)
    assert [receive() for _ in range(4)] == ["sdk-2", "go-2", "sdk-3", "go-3"]

    go.start("dequeue")
    assert go.is_blocked()
    client.enqueue("shared", "to go")
    go.returns("to go")
    receiver = pool.submit(receive)
    assert is_blocked(receiver)
    go.call("enqueue from go")
    assert receiver.result(PATIENCE) == "from go"
    wait_for_keys(stage, 0)


def test_q_1_a_receiver_in_go_ignores_claims(stage):
    """The limit of the sharing: Go has no acknowledgement, and also takes a message that is held."""
    stage.client.enqueue("shared", "held")
    with stage.client.receive("shared"):
        Go(stage).call("dequeue", "held")
    wait_for_keys(stage, 0)


def test_t_1_no_update_is_lost_beside_the_stm_of_go(stage):
    runs = []

    def body(tx):
        runs.append(int(tx.get("numbers/0") or 0))
        if len(runs) == 1:
            for writers in [start_writers(stage, language, 2, 2) for language in ("go", "rust")]:
                writers.expect("^stm ")
        tx.put("numbers/0", str(runs[-1] + 1))

    stage.client.stm(body)
    assert len(runs) == 2
    assert total(stage) == 2 * WRITERS * 2 * 2 + 1
