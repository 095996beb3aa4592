"""The synchronous client, which offers the same functions as the asyncio client."""

from __future__ import annotations

from pathlib import Path

import pytest

from folkmoot import (
    Keys,
)
from folkmoot.sync import Client as SyncClient

from .test_config import Settings


def test_the_synchronous_client_has_the_same_functions(sync_client: SyncClient, tmp_path: Path) -> None:
    client = sync_client
    client.put("a", "1")
    found = client.get("a")
    assert found is not None
    assert found.value == b"1"
    with client.watch(Keys.prefix("w/")) as watch:
        client.txn().put("w/1", "x").put("w/2", "y").commit()
        assert [event.kv.key for event in next(watch).events] == [b"w/1", b"w/2"]
        with pytest.raises(TimeoutError):
            watch.get(timeout=0.01)
        client.put("w/3", "z")
        assert watch.get(timeout=20).events[0].kv.value == b"z"
    assert list(watch) == []
    with client.session(ttl=10) as session, session.mutex("m").lock(timeout=20) as guard:
        with client.session() as other, pytest.raises(TimeoutError):
            other.mutex("m").lock(timeout=0.05)
        guard.txn().put("cursor", "1").commit()
        assert guard.lost(timeout=0.01) is None
    assert guard.lost() is None
    with client.session() as session, session.election("e").campaign("ann") as leadership:
        leadership.proclaim("ann two")
        with client.observe("e") as observed:
            event = next(observed)
            assert event.leader is not None
            assert event.leader.value == b"ann two"
        assert session.lost(timeout=0.01) is None
    registry = client.registry("prod")
    with registry.subscribe("users") as changes:
        assert next(changes).kind == "snapshot"
        with registry.register("users", port=1, health=lambda: True, drain=0.01) as registration:
            assert isinstance(registration.id, str)
            assert len(next(event for event in changes if event.kind == "delta").added) == 1
            assert registry.balancer("users").pick().addr == "127.0.0.1:1"
            with registration.events() as events, pytest.raises(TimeoutError):
                events.get(timeout=0.01)
    config = client.config("gw")
    config.set("timeout_ms", "7")
    with config.typed(Settings, validate=lambda old, new: None, cache_dir=tmp_path) as settings:
        assert settings.current.timeout_ms == 7
        with settings.watch() as configs:
            assert next(configs).new is settings.current
            config.set("timeout_ms", "8")
            assert next(configs).new.timeout_ms == 8
    assert config.get("timeout_ms") == b"8"
    assert len(client.members()) == 1
    assert client.lease_revoke(client.lease_grant(10).id)
