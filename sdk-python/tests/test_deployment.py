"""Forks, greenlets, variables and permissions, as a deployment meets them."""

from __future__ import annotations

import json
import os
import pickle
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest

from folkmoot import PermissionDenied
from folkmoot.sync import Client, Leadership

from .conftest import run_script
from .testd import Store

FORK = """
import os, queue, sys
from folkmoot.sync import Client

client = Client(sys.argv[1], namespace=sys.argv[2])
client.config("c").set("n", 1)
seen = queue.SimpleQueue()
config = client.config("c").typed(dict, validate=lambda old, new: seen.put(new["n"]))
if os.fork() == 0:
    client.config("c").set("n", 2)
    # The reader follows before its first use.
    while seen.get(timeout=50) != 2:
        pass
    next(change for change in config.watch() if change.new["n"] == 2)
    print(config.current, flush=True)
    os._exit(0)
os.wait()
print(next(change.new for change in config.watch() if change.new["n"] == 2))
"""

FORK_WITH_CALLBACK = """
import gc, os, queue, sys
from folkmoot.sync import Client

def config():
    return Client(sys.argv[1], namespace=sys.argv[2]).config("c")

config().set("n", 1)
seen = queue.SimpleQueue()
config().typed(dict, on_change=lambda old, new: seen.put((old, new)))
gc.collect()
assert seen.get_nowait() == (None, {"n": 1})
if os.fork() == 0:
    while len(config().readers()) < 2:
        pass
    assert len(config().wait_for_readers(config().set("n", 2))) == 2
    print(*seen.get_nowait(), flush=True)
    os._exit(0)
os.wait()
print(*seen.get_nowait())
"""

FORK_AND_WRITE = """
import os, sys
from folkmoot.sync import Client

def connect():
    return Client(sys.argv[1], namespace=sys.argv[2])

parent = connect()
for worker in "abc":
    if os.fork() == 0:
        connect().put(worker, "")
        os._exit(0)
    os.wait()
print(parent.get("a") is not None, parent.get("b") is not None, parent.get("c") is not None)
"""

WORKERS = """
import multiprocessing
from folkmoot.sync import Client

def work():
    print(Client("127.0.0.1:1").instance_id, flush=True)

if __name__ == "__main__":
    for method in "fork", "spawn":
        worker = multiprocessing.get_context(method).Process(target=work)
        worker.start()
        worker.join()
"""

GEVENT = """
import gevent.monkey
gevent.monkey.patch_all()
import sys
from folkmoot.sync import Client

client = Client(sys.argv[1], namespace=sys.argv[2])
with client.lock("m") as guard:
    killed, waiter = gevent.spawn(client.lock, "m"), gevent.spawn(client.lock, "m")
    while client.get_prefix("m/").count < 3:
        gevent.sleep(0.01)
    killed.kill()
print(waiter.get().token > guard.token)
"""


def test_cf_13_a_configuration_follows_the_store_after_a_fork(folkmoot_server: Store, name: str) -> None:
    assert run_script(FORK, folkmoot_server.endpoint, name) == "{'n': 2}\n" * 2


def test_cf_23_a_callback_runs_in_each_forked_worker(folkmoot_server: Store, name: str) -> None:
    assert run_script(FORK_WITH_CALLBACK, folkmoot_server.endpoint, name) == "{'n': 1} {'n': 2}\n" * 2


def test_c_3_forked_workers_share_no_write_ids(folkmoot_server: Store, name: str) -> None:
    assert run_script(FORK_AND_WRITE, folkmoot_server.endpoint, name) == "True True True\n"


def test_c_20_workers_share_an_id_and_servers_do_not(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    server = tmp_path / "server.py"
    server.write_text(WORKERS)

    ids = set()
    for port in "80", "81":
        forked, spawned = subprocess.check_output([sys.executable, server, port], timeout=60).split()
        assert forked == spawned
        ids.add(forked)
    assert len(ids) == 2


def test_c_20_a_pickled_client_keeps_its_chosen_id() -> None:
    client = Client("127.0.0.1:1", instance_id="web-1")
    assert pickle.loads(pickle.dumps(client.namespace("a/"))).instance_id == "web-1"


def test_a_wait_lets_other_greenlets_run(folkmoot_server: Store, name: str) -> None:
    assert run_script(GEVENT, folkmoot_server.endpoint, name) == "True\n"


def test_e_8_a_thread_leads_again_after_a_loss_but_not_after_its_own_error(sync_client: Client) -> None:
    tokens = []

    def work(leadership: Leadership) -> None:
        tokens.append(leadership.token)
        if len(tokens) == 1:
            sync_client.delete(leadership.key)
        leadership.txn().put("k", "").commit()
        raise PermissionDenied("of the work")

    with pytest.raises(PermissionDenied):
        sync_client.lead("e", work)
    # A stalled request counts as an outage, and causes a further run.
    del tokens[2:]
    first, second = pickle.loads(pickle.dumps(tokens))
    assert first < second
    assert json.loads(json.dumps(tokens)) == [first.revision, second.revision]
    assert [kv.key for kv in sync_client.get_prefix("k")] == [b"k"]


def test_objects_are_published_as_json(sync_client: Client) -> None:
    @dataclass
    class Database:
        pin: str

    config = sync_client.config("c")
    config.publish({"db.json": Database("007"), "hosts.json": ["a"], "on": True, "share": 0.5})
    with config.typed(dict) as typed:
        assert typed.current == {"db": {"pin": "007"}, "hosts": ["a"], "on": True, "share": 0.5}
    for path, value in ("plain", {"a": 1}), ("a.json", {1}), ("a.json", float("nan")):
        with pytest.raises((TypeError, ValueError)):
            config.set(path, value)


@pytest.mark.parametrize("kind", ["folkmoot", "etcd"])
def test_c_12_c_13_the_first_day_with_users(
    kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest
) -> None:
    store = Store(kind)
    request.addfinalizer(store.close)

    def command(line: str) -> None:
        flags = [f"--endpoints={store.endpoint}", "--user=root:r", "--command-timeout=60s"]
        subprocess.run([os.environ["FOLKMOOT_BINARY"], *flags, *line.split()], check=True)

    for line in (
        "user add root:r",
        "user add app:old",
        "role add app",
        "user grant-role app app",
        "auth enable",
    ):
        command(line)
    command(
        "role permit app --lock m --lead e --observe o --register n/s --discover d --config r --publish c"
    )
    command("role permit app --config c")
    (file := tmp_path / "password").write_text("old\n")
    monkeypatch.setenv("FOLKMOOT_USER", "app")
    monkeypatch.setenv("FOLKMOOT_PASSWORD_FILE", str(file))
    with Client(store.endpoint, request_timeout=60) as client:
        with client.lock("m"), client.observe("o"), client.config("r").typed(dict):
            client.lead("e", lambda leadership: leadership.proclaim("v"))
            client.registry("n").register("s", port=1).deregister()
            assert client.registry("d").balancer("any").instances == ()
        with pytest.raises(PermissionDenied, match=r'user="app" .*access=write key="config/r/items/k"'):
            client.config("r").set("k", "v")
        with pytest.raises(PermissionDenied, match='user="app" access=read prefix="services/n/t/"'):
            client.registry("n").resolve("t")
        with pytest.raises(PermissionDenied, match='user="app" access=read key="k"'):
            next(client.watch("k", from_revision=1))
        file.write_text("new\n")
        with Client(store.endpoint, user="root", password="r", request_timeout=60) as root:
            root.auth.user_change_password("app", "new")
        client.config("c").set("k", "v")
