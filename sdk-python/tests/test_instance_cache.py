"""The cache of instances. The shared scenarios cover a start from it."""

from __future__ import annotations

import json
import time
from pathlib import Path
from typing import Any

import pytest

from folkmoot import FolkmootError, InvalidArgument, NoInstances
from folkmoot.sync import Client

from .conftest import eventually_sync
from .testd import Store

PREFIX = "services/default/shop/"
RECORD = '{"Addr": "10.0.0.1:80"}'


def cache_file(folder: Path) -> Path:
    (file,) = folder.glob("*/instances@*.jsonl")
    return file


def cached(folder: Path) -> Any:
    return json.loads(cache_file(folder).read_text().splitlines()[1])


def test_r_26_many_changes_cause_few_writes(sync_client: Client, tmp_path: Path) -> None:
    began = time.monotonic()
    balancer = sync_client.registry().balancer("shop", cache_dir=tmp_path)
    revisions = set()
    for index in range(200):
        sync_client.put(f"{PREFIX}{index}", RECORD)
        revisions.add(cached(tmp_path)["revision"])
    assert len(revisions) <= 2 + time.monotonic() - began

    eventually_sync("the last change", lambda: len(cached(tmp_path)["records"]) == 200)
    assert len(balancer.instances) == 200


def test_r_26_an_expired_instance_keeps_its_own_limit(
    own_server: Store, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("FOLKMOOT_KEEP_EXPIRED_SECONDS", "4")
    with Client(own_server.endpoint) as client:
        balancer = client.registry().balancer("shop", cache_dir=tmp_path)
        client.put(f"{PREFIX}one", RECORD, lease=client.lease_grant(2).id)
        eventually_sync("the expiry", lambda: "max_age_ms" in cache_file(tmp_path).read_text())
        own_server.kill()

    late = Client(own_server.endpoint, request_timeout=0.2)
    balancer = late.registry().balancer("shop", cache_dir=tmp_path)
    eventually_sync("the end of the instance", lambda: not balancer.instances)
    with pytest.raises(NoInstances, match=r"store is unavailable.* since=\S+ current_at="):
        balancer.pick()
    late.close()


def test_r_26_a_start_says_why_the_cache_is_no_help(own_server: Store, tmp_path: Path) -> None:
    with Client(own_server.endpoint) as client:
        client.registry().balancer("shop", cache_dir=tmp_path)
    own_server.kill()
    cache_file(tmp_path).write_text("{")

    late = Client(own_server.endpoint, request_timeout=0.2)
    with pytest.raises(FolkmootError, match=r"cache cannot be used: .*damaged file=.*instances@"):
        late.registry().balancer("shop", cache_dir=tmp_path)
    with pytest.raises(FolkmootError, match="cache cannot be used: no file"):
        late.registry().balancer("other", cache_dir=tmp_path)
    late.close()


@pytest.mark.parametrize(
    "options", [{"cache_dir": ""}, {"cache_max_age": 60}, {"cache_dir": "unused", "cache_max_age": 1}]
)
def test_r_26_invalid_cache_options_are_refused(sync_client: Client, options: dict[str, Any]) -> None:
    with pytest.raises(InvalidArgument, match="cache"):
        sync_client.registry().balancer("shop", **options)
