"""Runs the examples with Folkmoot and with etcd, and one of them against a store that is already running."""

from __future__ import annotations

import importlib.util
from types import ModuleType

import pytest

from stage import ENVIRONMENT, HERE, Stage, Store

STORES = ("folkmoot", "etcd")


def check_of(example: str) -> ModuleType:
    """Load the checks of an example."""
    spec = importlib.util.spec_from_file_location("check", HERE / example / "check.py")
    assert spec is not None
    assert spec.loader is not None
    check = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(check)
    return check


@pytest.mark.parametrize("store", STORES)
@pytest.mark.parametrize("example", ["gateway", "config-watch", "leader-election", "transfer", "sites"])
def test_the_example_behaves_as_documented(example: str, store: str) -> None:
    """The example behaves as described in its README."""
    with Stage(store, environment=ENVIRONMENT) as stage:
        check_of(example).play(stage)


def test_haproxy_needs_no_code() -> None:
    """The variant of the gateway behaves as described in its README."""
    with Stage(environment=ENVIRONMENT) as stage:
        check_of("gateway").play_haproxy(stage)


def test_the_flash_sale_has_the_documented_results() -> None:
    """It runs with one store only, because it waits for two locks to expire and for an election."""
    check = check_of("flash-sale")
    with Stage(members=check.MEMBERS, environment=ENVIRONMENT) as stage:
        check.play(stage)


def test_an_existing_store_is_left_unchanged() -> None:
    """Only the keys of the example are deleted."""
    store = Store("folkmoot")
    try:
        with Stage(endpoints=store.endpoint, environment=ENVIRONMENT) as stage:
            stage.client.put("of/others", "1")
            check_of("config-watch").play(stage)
        with Stage(endpoints=store.endpoint, environment=ENVIRONMENT) as stage:
            assert stage.client.get("of/others") is not None
            assert stage.client.get_prefix("config/").count == 0
    finally:
        store.close()
