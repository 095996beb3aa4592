"""The reuse of a lock's lease (M-13), as far as it needs a real store or process. Rust tests the timing."""

from __future__ import annotations

import textwrap
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import folkmoot
from folkmoot import Keys
from folkmoot.sync import Client, LockGuard

from .conftest import PATIENCE, eventually_sync, run_script
from .testd import Store

DELAY = 0.3


def lease_of_holder(client: Client) -> int:
    return client.get_range(Keys.prefix("m/")).kvs[0].lease


def lock_on_reused_lease(client: Client) -> tuple[LockGuard, int]:
    """Repeat a lock until it has the lease of its predecessor. A stall of a second prevents that."""
    previous = 0
    for _ in range(100):
        guard = client.lock("m")
        lease = lease_of_holder(client)
        if lease == previous:
            return guard, lease
        previous = lease
        guard.unlock()
    raise AssertionError("no lease was reused")


@pytest.mark.parametrize("attribute", ["key", "token"])
def test_m_13_a_lease_whose_id_was_read_ends_with_its_lock(sync_client: Client, attribute: str) -> None:
    guard, lease = lock_on_reused_lease(sync_client)
    getattr(guard, attribute)
    guard.unlock()
    assert lease not in sync_client.leases()


def test_m_13_a_released_guard_cannot_affect_the_next_holder(sync_client: Client) -> None:
    stale, _ = lock_on_reused_lease(sync_client)
    txn = stale.txn().put("k", "stale")
    stale.unlock()
    with sync_client.lock("m"):
        assert not stale.unlock()
        with pytest.raises(folkmoot.NotHeld):
            txn.commit()


def test_m_9_the_loss_of_a_reused_lease_delays_the_next_holder(sync_client: Client) -> None:
    guard, lease = lock_on_reused_lease(sync_client)
    with sync_client.session() as session, ThreadPoolExecutor() as pool:
        mutex = session.mutex("m", lock_delay=DELAY)
        waiting = pool.submit(mutex.lock)
        eventually_sync("the waiter", lambda: len(mutex.contenders()) == 2)
        revoked = time.monotonic()
        sync_client.lease_revoke(lease)
        waiting.result(PATIENCE).unlock()
        assert time.monotonic() - revoked >= DELAY
        assert guard.lost(PATIENCE) is not None


def test_m_13_the_end_of_a_spare_lease_is_no_event_in_the_history(own_server: Store) -> None:
    with Client(own_server.endpoint) as client:
        guard, _ = lock_on_reused_lease(client)
        guard.unlock()
        revision = client.get_range(Keys.prefix("m/")).header.revision
        eventually_sync("the end of the lease", lambda: not client.leases())
        assert client.get_range(Keys.prefix("m/")).header.revision == revision


def test_m_13_a_bound_lease_ends_with_its_lock(own_server: Store) -> None:
    with Client(own_server.endpoint, bind_leases="all") as client:
        for _ in range(3):
            client.lock("m").unlock()
            assert not client.leases()


def test_s_12_m_13_a_child_takes_no_spare_lease_and_an_exit_leaves_no_key(own_server: Store) -> None:
    script = """
        import os, sys
        from folkmoot import Keys
        from folkmoot.sync import Client

        def lock_once():
            with client.lock("m", ttl=5):
                return client.get_range(Keys.prefix("m/")).kvs[0].lease

        client = Client(sys.argv[1])
        leases = [lock_once() for _ in range(3)]
        if os.fork() == 0:
            os._exit(lock_once() in leases)
        assert os.wait()[1] == 0
        lock_once()
    """
    run_script(textwrap.dedent(script), own_server.endpoint)
    with Client(own_server.endpoint) as client:
        assert not client.get_range(Keys.prefix("m/")).kvs
        eventually_sync("the expiry of the spare lease", lambda: not client.leases())


def test_m_13_a_closed_client_revokes_its_spare_lease(own_server: Store) -> None:
    with Client(own_server.endpoint) as client:
        for _ in range(3):
            client.lock("m", ttl=60).unlock()

    def is_revoked() -> bool:
        left = [observer.lease_ttl(lease) for lease in observer.leases()]
        assert all(lease is None or lease.remaining > 30 for lease in left), "the lease is left to expire"
        return not left

    with Client(own_server.endpoint) as observer:
        eventually_sync("the revocation", is_revoked)
