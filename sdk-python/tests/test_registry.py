"""Service registry, with asyncio."""

from __future__ import annotations

import asyncio
import time

import pytest

import folkmoot
from folkmoot import (
    AlreadyRegistered,
    Client,
    Health,
    NoInstances,
    Registration,
)

from .conftest import eventually
from .testd import Store


async def test_instances_are_registered_watched_and_picked(client: Client) -> None:
    registry = client.registry("prod", zone="a")

    async def change(changes: folkmoot.ServiceWatch) -> folkmoot.ServiceEvent:
        # On a busy machine the subscription may report `stale` for a moment.
        return await asyncio.wait_for(anext_of(changes), 30)

    async def anext_of(changes: folkmoot.ServiceWatch) -> folkmoot.ServiceEvent:
        while True:
            event = await changes.__anext__()
            if event.kind in ("snapshot", "delta"):
                return event

    async with registry.subscribe("users") as changes:
        assert (await change(changes)).kind == "snapshot"
        balancer = await registry.balancer("users", "p2c")
        with pytest.raises(NoInstances):
            balancer.pick()
        first = registry.register(
            "users",
            port=8080,
            host="10.0.0.1",
            id="one",
            zone="a",
            ports={"admin": 9},
            attrs={"k": "v"},
            drain=1.5,
        )
        async with first as registration:
            assert registration.id == "one"
            (added,) = (await change(changes)).added
            assert (added.addr, added.zone, dict(added.ports), dict(added.attrs)) == (
                "10.0.0.1:8080",
                "a",
                {"admin": 9},
                {"k": "v"},
            )
            assert (added.health, added.weight) == (Health.UP, 100)
            with pytest.raises(AlreadyRegistered):
                await registry.register("users", port=1, id="one")
            other = await registry.register("users", port=8081, id="one", on_conflict="suffix", drain=0)
            assert other.id.startswith("one-")
            assert {instance.id for instance in await registry.resolve("users")} == {"one", other.id}
            assert (await change(changes)).added[0].host == "127.0.0.1"
            await eventually("the second instance", lambda: _has(balancer, 2))
            await other.deregister()
            await other.deregister()
            assert (await change(changes)).removed[0].id == other.id
            await eventually("one instance to remain", lambda: _has(balancer, 1))
            with balancer.pick() as pick:
                assert pick.addr == "10.0.0.1:8080"
            with pytest.raises(ConnectionError), balancer.pick():
                raise ConnectionError
            registration.set_health("degraded")
            (updated,) = (await change(changes)).updated
            assert updated.health is Health.DEGRADED
        assert (await change(changes)).updated[0].health is Health.DRAINING
        assert [instance.id for instance in (await change(changes)).removed] == ["one"]


async def _has(balancer: folkmoot.Balancer, count: int) -> bool:
    return len(balancer.instances) == count


async def test_an_instance_may_be_deregistered_within_its_block(client: Client) -> None:
    registry = client.registry("prod")
    async with registry.register("users", port=1, id="one", drain=0.05) as registration:
        await registration.deregister()
        assert await registry.resolve("users") == ()


async def test_the_host_is_found_for_every_kind_of_endpoint(client: Client) -> None:
    address = client._native.endpoints()[0].removeprefix("http://")
    for endpoint in (address, f"http://{address}", f"dns:///{address}"):
        async with Client(endpoint) as other, other.registry().register("users", port=1, drain=0):
            assert [instance.host for instance in await other.registry().resolve("users")] == ["127.0.0.1"]


async def test_invalid_records_in_the_registry_are_ignored(client: Client) -> None:
    await client.put("services/prod/users/go", '{"Op":0,"Addr":"h:1","Metadata":"blue"}')
    await client.put("services/prod/users/junk", b"\xff\xfe")
    await client.put("services/prod/users/number", "12")
    instances = await client.registry("prod").resolve("users")
    assert [(instance.id, instance.addr) for instance in instances] == [("go", "h:1")]


async def test_an_instance_is_registered_again_when_its_lease_is_revoked(client: Client) -> None:
    registry = client.registry("prod")
    registration = await registry.register("users", port=1, id="one", drain=0)
    found = (await client.get_prefix("services/prod/users/")).kvs
    await client.lease_revoke(found[0].lease)
    async with registration.events() as events:
        event = await asyncio.wait_for(events.__anext__(), 30)
        assert (event.kind, event.epoch) == ("reregistered", 2)
    assert len(await registry.resolve("users")) == 1
    await registration.deregister()


async def test_health_checks_are_called(client: Client, caplog: pytest.LogCaptureFixture) -> None:
    registry = client.registry("prod")
    asked = asyncio.Event()

    async def check() -> bool:
        asked.set()
        return True

    async with registry.register("users", port=1, health=check, drain=0):
        await asyncio.wait_for(asked.wait(), 20)
        (instance,) = await registry.resolve("users")
        assert (instance.health, instance.reason) == (Health.UP, "")

    def failing() -> Health:
        raise ZeroDivisionError

    async def is_logged() -> bool:
        return "ZeroDivisionError" in caplog.text

    async with registry.register("users", port=1, health=failing, drain=0):
        await eventually("the log of the failed check", is_logged)


async def test_r_16_a_reason_comes_from_the_application_and_never_from_an_exception(client: Client) -> None:
    registry = client.registry("prod")

    def raising() -> Health:
        raise ValueError("password=secret")

    async with registry.register("raising", port=1, health=raising, drain=0):
        (instance,) = await registry.resolve("raising")
        assert instance.reason == "check raised ValueError"
        assert abs(instance.since_ms / 1000 - time.time()) < 600

    async with registry.register("users", port=1, health=lambda: (False, "no\ndatabase"), drain=0) as users:
        assert (await registry.resolve("users"))[0].reason == "no database"
        users.set_health(Health.MAINTENANCE, "migration")

        async def has_new_reason() -> bool:
            return (await registry.resolve("users"))[0].reason == "migration"

        await eventually("the new reason", has_new_reason)


@pytest.mark.parametrize(
    ("error", "health", "reason"),
    [
        (ValueError("password=secret"), Health.DOWN, "application raised ValueError"),
        (SystemExit(2), Health.DOWN, "exited with status 2"),
        (SystemExit(0), Health.DRAINING, "shutting down"),
        (asyncio.CancelledError(), Health.DRAINING, "shutting down"),
    ],
)
@pytest.mark.parametrize("scope", ["registration", "client"])
async def test_r_17_the_last_record_shows_how_a_block_has_ended(
    own_server: Store, scope: str, error: BaseException, health: Health, reason: str
) -> None:
    async with (
        Client(own_server.endpoint) as observer,
        observer.registry("prod").subscribe("users") as events,
    ):
        owner = Client(own_server.endpoint)
        registration = await owner.registry("prod").register("users", port=1, status=Health.DOWN, drain=0)
        with pytest.raises(type(error)):
            async with registration if scope == "registration" else owner:
                raise error
        owner.close()

        removed: tuple[folkmoot.Instance, ...] = ()
        while not removed:
            removed = (await asyncio.wait_for(events.__anext__(), 30)).removed
        assert (removed[0].health, removed[0].reason) == (health, reason)


def test_registration_is_exported() -> None:
    assert Registration.__module__.startswith("folkmoot")


async def test_r_4_an_outage_does_not_fail_the_end_of_a_registration(own_server: Store) -> None:
    async with Client(own_server.endpoint, request_timeout=20) as client:
        async with client.registry("prod").register("users", port=1, drain=0):
            own_server.kill()
            killed = time.monotonic()
        assert time.monotonic() - killed < 10
