"""Typed configuration, with asyncio."""

from __future__ import annotations

import asyncio
import json
import logging
from dataclasses import dataclass, field, make_dataclass
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any, NewType, cast

import pytest
from pydantic import BaseModel, Field, SecretStr, create_model

import folkmoot
from folkmoot import (
    Client,
    ConfigChange,
    ConfigRejected,
    Conflict,
    InvalidConfig,
    Rejected,
)

from .conftest import eventually
from .testd import Store


class Limits(BaseModel):
    rate: int = 10


class Settings(BaseModel):
    timeout_ms: int = 500
    upstreams: list[str] = []
    limits: Limits = Limits()


@dataclass(frozen=True)
class Plain:
    timeout_ms: int = 500
    upstreams: list[str] = field(default_factory=list)


async def test_a_rejected_configuration_is_logged(client: Client, caplog: pytest.LogCaptureFixture) -> None:
    config = client.config("gw")
    await config.set("timeout_ms", "1")
    async with config.typed(Settings):
        with caplog.at_level(logging.WARNING, "folkmoot"):
            await config.set("timeout_ms", "much")

            async def told() -> bool:
                return "configuration rejected" in caplog.text

            await eventually("the warning", told)


class Login(BaseModel):
    password: SecretStr
    version: str | None = None
    ratio: float = 1.0


@dataclass(frozen=True)
class PlainLogin:
    password: str
    version: str | None = None
    ratio: float = 1.0


@pytest.mark.parametrize("model", [Login, PlainLogin])
async def test_cf_11_cf_12_the_model_selects_the_reading_and_unused_items_are_named(
    client: Client, caplog: pytest.LogCaptureFixture, model: Any
) -> None:
    config = client.config("gw")
    await config.publish(
        {"password": "123456", "ratio": "0.50", "_.yaml": "version: 1.10", "app.yaml": "a: 1"}
    )
    async with config.typed(model, extends=["typo"]) as typed:
        assert typed.current == model(password="123456", version="1.10", ratio=0.5)

    async def warned() -> bool:
        return "unused=app" in caplog.text and 'check its name namespace="typo"' in caplog.text

    await eventually("the warnings", warned)


Mode = NewType("Mode", int)


async def test_cf_11_a_number_field_rejects_an_ambiguous_octal_number(client: Client) -> None:
    bad = client.config("bad")
    good = client.config("good")
    await bad.publish({"_.yaml": "pin: 0123\nmodes: [007, 0400]"})
    await good.publish({"_.properties": "pin=0123\nmodes[0]=007\nmodes[1]=0o400"})

    for kind in list[int], list[float], list[Decimal], list[Mode], set[int], tuple[int, int | None]:
        models: list[Any] = [
            create_model("Model", pin=(str, ...), modes=(kind, ...)),
            make_dataclass("Model", [("pin", str), ("modes", kind)]),
        ]
        for model in models:
            with pytest.raises(InvalidConfig, match='0o400 or 400 path="modes/1"'):
                await bad.typed(model)
            async with good.typed(model) as typed:
                assert (typed.current.pin, sorted(typed.current.modes)) == ("0123", [7, 256])


async def test_cf_12_a_constraint_in_a_plain_dataclass_is_refused(client: Client) -> None:
    model = make_dataclass("Model", [("sizes", list[Annotated[int, Field(le=10)]])])
    with pytest.raises(TypeError, match="field=sizes"):
        await client.config("gw").typed(model)


async def test_cf_12_a_wait_names_a_changed_value_that_no_reader_uses(
    client: Client, caplog: pytest.LogCaptureFixture
) -> None:
    class Pool(BaseModel):
        size: int = 1

    config = client.config("gw")
    await config.set("_.yaml", "size: 1\nlegacy: 1")
    async with config.typed(Pool):
        await config.wait_for_readers(await config.set("size", 2))
        await config.wait_for_readers(await config.set("sise", 3))

    async def warned() -> bool:
        return 'unused=["sise"]' in caplog.text

    await eventually("the warning", warned)
    assert caplog.text.count("no reader uses") == 1


class Nested(BaseModel):
    many: list[Limits]
    named: dict[str, Limits]
    max_n: int = Field(default=1, alias="maxN")


async def test_cf_12_unused_items_are_found_in_collections(
    client: Client, caplog: pytest.LogCaptureFixture
) -> None:
    await client.config("gw").set("_.yaml", "{many: [{rate: 1, a: 1}], max_n: 5, named: {x: {b: 1}}}")
    async with client.config("gw").typed(Nested) as typed:
        assert "unused=many.0.a,max_n,named.x.b" in caplog.text
        assert "rate" not in repr(typed)


async def test_a_configuration_is_typed_and_watched(client: Client) -> None:
    config = client.config("gw")
    assert await config.get("timeout_ms") is None
    revision = await config.publish({"timeout_ms": "250", "upstreams.json": '["a", "b"]', "limits/rate": "7"})
    items = await config.items()
    assert items.items["timeout_ms"] == b"250"
    assert items.revision >= revision
    async with config.typed(Settings) as settings:
        assert settings.current == Settings(timeout_ms=250, upstreams=["a", "b"], limits=Limits(rate=7))
        assert settings.source == "live"
        async with settings.events() as events:
            first = await events.__anext__()
            assert isinstance(first, ConfigChange)
            assert first.old is None
            assert first.new is settings.current, "the event and `current` share one object"
            await config.set("timeout_ms", "300")
            change = await asyncio.wait_for(events.__anext__(), 20)
            assert isinstance(change, ConfigChange)
            assert change.old is first.new
            assert (change.new.timeout_ms, list(change.changed_paths)) == (300, ["timeout_ms"])
            await config.set("timeout_ms", "never")
            rejected = await asyncio.wait_for(events.__anext__(), 20)
            assert isinstance(rejected, ConfigRejected)
            assert isinstance(rejected.error, InvalidConfig)
            assert "timeout_ms" in rejected.error.message
            assert settings.current.timeout_ms == 300
            await config.remove("timeout_ms")
            change = await asyncio.wait_for(events.__anext__(), 20)
            assert isinstance(change, ConfigChange)
            assert change.new.timeout_ms == 500
            assert settings.revision >= change.revision


async def test_any_callable_is_a_model(client: Client) -> None:
    config = client.config("gw")
    await config.publish({"timeout_ms": "250", "upstreams.yaml": "[a]\n", "unknown": "x"})
    plain = await config.typed(Plain)
    assert plain.current == Plain(250, ["a"])
    raw = await config.typed(dict)
    assert raw.current["unknown"] == "x"
    text = await config.typed(json.dumps)
    assert json.loads(text.current)["timeout_ms"] == 250
    async with text.watch() as changes:
        async for change in changes:
            assert change.new == text.current
            break


async def test_a_validator_can_reject_a_configuration(client: Client) -> None:
    config = client.config("gw")
    await config.set("timeout_ms", "250")
    seen: list[tuple[Settings | None, Settings]] = []

    async def check(old: Settings | None, new: Settings) -> None:
        await asyncio.sleep(0)
        # A validator may use the client.
        assert await client.get("config/gw/items/timeout_ms") is not None
        seen.append((old, new))
        if new.timeout_ms > 1000:
            raise ValueError("too slow")

    settings = await config.typed(Settings, validate=check)
    assert seen == [(None, settings.current)]
    async with settings.events() as events:
        await events.__anext__()
        await config.set("timeout_ms", "5000")
        rejected = await asyncio.wait_for(events.__anext__(), 20)
        assert isinstance(rejected, ConfigRejected)
        assert "ValueError: too slow" in rejected.error.message
    assert settings.current.timeout_ms == 250
    with pytest.raises(Rejected) as refused:
        await config.typed(Settings, validate=lambda old, new: new.timeout_ms < 100)
    assert isinstance(refused.value, ValueError)
    newcomer = await config.typed(Plain, validate=cast("Any", check))
    assert (newcomer.current.timeout_ms, newcomer.source) == (250, "fallback")


@pytest.mark.parametrize("is_async", [False, True])
async def test_cf_23_only_a_configuration_that_the_callback_accepts_is_reported_and_cached(
    client: Client, tmp_path: Path, is_async: bool
) -> None:
    config = client.config("gw")
    loop = asyncio.get_running_loop()
    calls: asyncio.Queue[tuple[str | None, str]] = asyncio.Queue()

    def apply(old: Any, new: Any) -> None:
        assert asyncio.get_running_loop() is loop
        calls.put_nowait((old and old["mode"], new["mode"]))
        if new["mode"] == "CANARY":
            raise ValueError(f"unusable {new}")

    async def apply_later(old: Any, new: Any) -> None:
        await asyncio.sleep(0)
        apply(old, new)

    async def expect(*expected: tuple[str | None, str]) -> None:
        for call in expected:
            assert await asyncio.wait_for(calls.get(), 20) == call

    on_change = apply_later if is_async else apply
    await config.set("mode", "CANARY")
    with pytest.raises(Rejected, match="unusable"):
        await config.typed(dict, on_change=on_change, cache_dir=tmp_path)
    await expect((None, "CANARY"))

    await config.set("mode", "one")
    async with config.typed(dict, on_change=on_change, cache_dir=tmp_path) as reader:
        assert calls.get_nowait() == (None, "one")
        await config.wait_for_readers(await config.set("mode", "two"))
        assert calls.get_nowait() == ("one", "two")

        with pytest.raises(Rejected, match="unusable") as raised:
            await config.wait_for_readers(await config.set("mode", "CANARY"))
        assert "CANARY" in str(raised.value), "without secrets, the publisher sees the whole message"
        await expect(("two", "CANARY"), ("CANARY", "two"))
        assert reader.current == {"mode": "two"}

        # The release has failed, so a new reader doesn't try it.
        async with config.typed(dict, on_change=on_change) as newcomer:
            assert newcomer.source == "fallback"
        await expect((None, "two"))

    async with config.typed(dict, on_change=on_change, cache_dir=tmp_path) as restarted:
        assert (restarted.current, restarted.source) == ({"mode": "two"}, "disk_cache")


@pytest.mark.parametrize("name", ["validate", "on_change"])
async def test_a_callback_with_one_argument_is_refused(client: Client, name: str) -> None:
    options: dict[str, Any] = {name: lambda new: None}
    with pytest.raises(TypeError, match=rf"{name}\(old, new\)"):
        await client.config("gw").typed(dict, **options)


async def test_the_log_entry_of_a_rejection_names_revision_and_reason(
    client: Client, caplog: pytest.LogCaptureFixture
) -> None:
    config = client.config("gw")
    await config.set("timeout_ms", "250")
    async with config.typed(Settings) as settings, settings.events() as events:
        await events.__anext__()
        revision = (await client.put("config/gw/items/timeout_ms", "never")).header.revision
        rejected = await asyncio.wait_for(events.__anext__(), 20)
        assert isinstance(rejected, ConfigRejected)
        where = f'namespace="gw" revision={revision}'
        assert where in rejected.error.message

        async def is_logged() -> bool:
            return any(where in record.getMessage() for record in caplog.records)

        await eventually("the log entry", is_logged)
    told = next(record.getMessage() for record in caplog.records if where in record.getMessage())
    assert "invalid configuration" in told
    assert "timeout_ms" in told
    assert "validator" not in told


async def test_items_that_contradict_each_other_are_rejected(client: Client) -> None:
    config = client.config("gw")
    await config.set("limits.json", '{"rate":1}')
    with pytest.raises(InvalidConfig) as refused:
        await config.set("limits/rate", "2")
    assert 'path="limits/rate"' in refused.value.message
    assert 'other="limits.json"' in refused.value.message
    assert (await config.typed(Settings)).current.limits.rate == 1
    # A single publication can swap one of the conflicting items for the other.
    await config.publish({"limits.json": None, "limits/rate": "2"})
    assert (await config.typed(Settings)).current.limits.rate == 2


async def test_a_namespace_overrides_its_base_namespaces(client: Client) -> None:
    await client.config("base").publish({"timeout_ms": "1", "limits/rate": "2"})
    await client.config("gw").publish({"limits/rate": "3"})
    settings = await client.config("gw").typed(Settings, extends=["base"])
    assert settings.current == Settings(timeout_ms=1, limits=Limits(rate=3))


async def test_without_the_store_the_disk_cache_is_used(own_server: Store, tmp_path: Path) -> None:
    async with Client(own_server.endpoint) as client:
        config = client.config("gw")
        await config.set("timeout_ms", "250")
        live = await config.typed(Settings, cache_dir=tmp_path)
        live.stop()
        with pytest.raises(folkmoot.Closed):
            live.current  # noqa: B018
        own_server.kill()
        cached = await config.typed(Settings, cache_dir=tmp_path, initial_timeout=0.2)
        assert (cached.current.timeout_ms, cached.source) == (250, "disk_cache")
        own_server.start()
        async with cached.watch() as changes:
            async for change in changes:
                if not change.stale:
                    break
        assert cached.source == "live"


async def test_an_invalid_configuration_is_rejected_before_it_is_published(client: Client) -> None:
    config = client.config("gw")
    with pytest.raises(InvalidConfig):
        await config.set("broken.json", "{")
    with pytest.raises(ValueError, match="716800"):
        await config.set("large.txt", "x" * (1 << 20) + "x")
    with pytest.raises(ValueError, match="count=0"):
        await config.publish({})
    revision = await config.set("a", "1")
    await config.set("a", "2")
    with pytest.raises(Conflict):
        await config.publish({"a": "3"}, based_on=revision)
    await client.put("config/gw/items/odd.json", b"{")
    with pytest.raises(InvalidConfig) as caught:
        await config.typed(Settings)
    assert "odd.json" in caught.value.message


async def test_cf_15_cf_16_a_pydantic_model_is_a_schema(client: Client) -> None:
    class Shop(BaseModel):
        limits: Limits | None = None
        pin: SecretStr

    config = client.config("pydantic")
    await config.set_schema(Shop)
    with pytest.raises(InvalidConfig, match='path="limits/rate"'):
        await config.publish({"pin": "1234", "limits/rate": "many"})
    await config.publish({"pin": "1234"})
    assert await config.diff() == (folkmoot.ItemChange("pin", None, "***"),)


async def test_time_author_and_activity_are_reported(folkmoot_server: Store) -> None:
    async with Client(folkmoot_server.endpoint) as client:
        await client.put("stamped", "v")
        (version,) = await client.history("stamped")
        assert (version.value, version.address) == (b"v", "127.0.0.1")
        assert (await client.top(folkmoot_server.endpoint, 0)).clients[0].calls > 0
