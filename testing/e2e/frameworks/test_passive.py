"""A laptop with FOLKMOOT_PASSIVE uses a shared environment without changing it (docs/guides/environments.md)."""

import asyncio
import json

import folkmoot
import pytest

from harness import until

CONFIG_EXEC = ["config", "exec", "shop", "--prefix=SHOP_", "--min-uptime=50ms"]
SLEEPER = ["--", "sh", "-c", "echo started; exec sleep 600"]


@pytest.fixture
def store(site):
    member = site.member().start()
    site.env["FOLKMOOT_ENDPOINTS"] = member.endpoint
    site.run("config", "set", "shop", "size", "1")
    return member


def revision(site):
    return json.loads(site.run("get", "any", "-w", "json"))["header"]["revision"]


def start(site, name, *words, **variables):
    log = site.folder / f"{name}.log"
    process = site.spawn(site.folkmoot, *words, *SLEEPER, log=log, env=variables)
    until(lambda: "started" in log.read_text())
    return process


def test_c_24_a_passive_client_writes_nothing_and_fails_no_release(site, store, monkeypatch):
    rejected = []
    runs = []

    def validate(_old, new):
        if new["size"] == 2:
            rejected.append(new)
            raise ValueError("only this laptop dislikes it")

    async def work(held):
        runs.append(held)

    async def use(client):
        reader = await client.config("shop").typed(dict, validate=validate)
        recipes = [client.lead("leader", work), client.every("job", "1s", work), client.consume("mail", work)]
        tasks = [asyncio.create_task(recipe) for recipe in recipes]
        async with client.registry().register("shop", port=1, drain=3600):
            assert await client.registry().resolve("shop") == ()
        assert revision(site) == before

        await asyncio.to_thread(start, site, "server", *CONFIG_EXEC)
        await asyncio.to_thread(site.run, "config", "set", "shop", "size", "2", "--wait")
        await asyncio.to_thread(until, lambda: rejected)
        assert reader.current == {"size": 1}
        assert len(json.loads(site.run("config", "readers", "shop", "-w", "json"))) == 1
        assert not runs and not any(task.done() for task in tasks)

    async def main():
        async with folkmoot.Client(store.endpoint) as client:
            await use(client)

    site.run("queue", "enqueue", "mail", "hello")
    before = revision(site)
    monkeypatch.setenv("FOLKMOOT_PASSIVE", "1")
    asyncio.run(main())


def test_c_24_passive_wrappers_run_their_command_and_write_nothing(site, store):
    before = revision(site)
    wrappers = [
        start(site, "register", "registry", "register", "shop", "h:1", "--drain=1h", FOLKMOOT_PASSIVE="1"),
        start(site, "exec", *CONFIG_EXEC, FOLKMOOT_PASSIVE="1"),
    ]
    for wrapper in wrappers:
        assert wrapper.poll() is None
        wrapper.terminate()
        wrapper.wait(60)
    assert revision(site) == before


def test_c_23_a_variable_replaces_the_drain_time_or_fails_the_start(site, store):
    register = ["registry", "register", "shop", "h:1", "--drain=1h"]
    wrapper = start(site, "register", *register, FOLKMOOT_DRAIN_SECONDS="0")
    assert "h:1" in site.run("registry", "list", "shop")
    wrapper.terminate()
    wrapper.wait(60)
    assert "FOLKMOOT_DRAIN_SECONDS" in site.run(*register, fails=True, env={"FOLKMOOT_DRAIN_SECONDS": "5s"})
