"""The Python client as an actor of the conformance scenarios.

It reads one JSON object per line, executes the operation and writes the response.
``testing/conformance/README.md`` describes the protocol and all operations.
"""

from __future__ import annotations

import asyncio
import json
import sys
from collections.abc import Awaitable, Callable
from dataclasses import asdict, dataclass, field
from functools import partial
from typing import Any

from show import (
    Args,
    Settings,
    batch,
    config_event,
    error,
    instances,
    kv,
    leader,
    leader_event,
    registration_event,
    response,
    sensible,
    service_event,
    state,
    text,
    token,
)

import folkmoot
from folkmoot import Compare, FolkmootError, Keys, Op


class Fault(Exception):
    """An invalid request. No scenario expects this."""


class Boom(Exception):
    """The failure of work that a scenario has requested."""


@dataclass
class Open:
    """A resource that outlives the operation that opened it."""

    kind: str
    it: Any
    stream: Any = None
    show: Callable[[Any], Args] | None = None


@dataclass
class Actor:
    """The client of this process, its session and its open resources."""

    client: folkmoot.Client | None = None
    own_session: folkmoot.Session | None = None
    folder: str = ""
    things: dict[str, Open] = field(default_factory=dict)

    def session(self) -> folkmoot.Session:
        if self.own_session is None:
            raise Fault("the actor has no session")
        return self.own_session

    def opened(self, a: Args, *kinds: str) -> Open:
        thing = self.things.get(a.get("handle", ""))
        if thing is None:
            raise Fault(f"unknown handle={a.get('handle')}")
        if thing.kind not in kinds:
            raise Fault(f"handle is not a {' or '.join(kinds)}")
        return thing

    def taken(self, a: Args, *kinds: str) -> Open:
        thing = self.opened(a, *kinds)
        del self.things[a["handle"]]
        return thing


def keys(a: Args) -> Keys:
    if "prefix" not in a:
        return Keys.one(a.get("key", ""))
    return Keys.prefix(a["prefix"]) if a["prefix"] else Keys.all()


def times(a: Args) -> Args:
    names = "ttl", "timeout", "retry_delay", "max_attempts", "time_limit", "grace"
    return {name: a[name] for name in names if name in a}


def compare(one: Args) -> Compare:
    target, to = one["target"], one.get("to", 0)
    make = {
        "value": Compare.value,
        "create_revision": Compare.create_revision,
        "mod_revision": Compare.mod_revision,
        "version": Compare.version,
    }.get(target)
    if make is None:
        raise Fault(f"unknown comparison target={target}")
    return make(keys(one), "==" if one["is"] == "=" else one["is"], to)  # type: ignore[arg-type, operator]


def operation(one: Args) -> Op:
    [(name, a)] = one.items()
    if name == "put":
        return Op.put(a.get("key", ""), a.get("value", ""))
    if name == "get":
        return Op.get(keys(a))
    if name == "delete":
        return Op.delete(keys(a))
    raise Fault("operation is not put, get or delete")


async def opening(actor: Actor, op: str, a: Args) -> tuple[Open, Args] | None:
    """Execute an operation that opens a resource; return ``None`` for any other operation."""
    client = actor.client
    if client is None:
        return None

    cache_dir = actor.folder if a.get("cache") else None
    max_age = a.get("cache_max_age")

    def registry() -> folkmoot.Registry:
        return client.registry(a.get("namespace", ""), zone=a.get("zone", "")).matching(**a.get("filter", {}))

    if op in ("mutex.lock", "mutex.try_lock"):
        mutex = actor.session().mutex(
            a.get("name", ""), owner=a.get("owner", ""), lock_delay=float(a.get("lock_delay", 0))
        )
        guard = await (mutex.lock() if op == "mutex.lock" else mutex.try_lock())
        return Open("lock", guard), token(guard)
    if op == "client.lock":
        lock = {
            "": client.lock,
            "try": client.try_lock,
            "read": client.read_lock,
            "write": client.write_lock,
            "semaphore": partial(client.semaphore, limit=a.get("limit", 0)),
        }[a.get("mode", "")]
        guard = await lock(a["name"], **times(a))
        return Open("lock", guard), token(guard)
    if op == "view.open":
        return Open("view", await client.view(a.get("prefix", ""))), {}
    if op == "queue.receive":
        message = await client.receive(a["name"], **times(a))
        return Open("message", message), {"value": text(message.value), "attempt": message.attempt}
    if op == "election.campaign":
        lead = await actor.session().election(a.get("name", "")).campaign(a.get("value", ""))
        return Open("lead", lead), token(lead)
    streams: dict[str, Callable[[], tuple[Any, Callable[[Any], Args]]]] = {
        "election.observe": lambda: (client.observe(a.get("name", "")), leader_event),
        "session.states": lambda: (actor.session().states(), state),
        "watch.open": lambda: (
            client.watch(keys(a), from_revision=a.get("from"), prev=a.get("prev", False)),
            batch,
        ),
        "registry.subscribe": lambda: (
            registry().subscribe(a.get("service", ""), cache_dir=cache_dir, cache_max_age=max_age),
            service_event,
        ),
        "registry.subscribe_all": lambda: (registry().subscribe_all(), service_event),
    }
    if op in streams:
        stream, show = streams[op]()
        return Open("stream", None, await stream.open(), show), {}
    if op == "registry.register":
        host, _, port = a.get("addr", "").rpartition(":")
        registration = await registry().register(
            a.get("service", ""),
            host=host,
            port=int(port),
            id=a.get("id") or None,
            zone=a.get("zone", ""),
            tags=a.get("tags", []),
            weight=a.get("weight", 100),
            ttl=a.get("ttl", 15),
            on_conflict=a.get("on_conflict") or "fail",
        )
        return Open("registration", registration, registration.events(), registration_event), {
            "id": registration.id
        }
    if op == "registry.balancer":
        policy = a.get("policy") or "round_robin"
        service = a.get("service", "")
        balancer = await registry().balancer(service, policy, cache_dir=cache_dir, cache_max_age=max_age)
        return Open("balancer", balancer), {}
    if op == "config.open":
        config = await client.config(a.get("namespace", "")).typed(
            Settings,
            extends=a.get("extends", []),
            profiles=a.get("profiles", []),
            labels=a.get("attrs"),
            initial_timeout=float(a.get("initial_timeout", 5)),
            cache_dir=cache_dir,
            validate=sensible if a.get("validate") else None,
        )
        return Open("config", config, config.events(), config_event), {}
    return None


async def hello(actor: Actor, a: Args) -> Args:
    tls = folkmoot.Tls(**a["tls"]) if a.get("tls") else None
    client = folkmoot.Client(
        a["endpoints"],
        user=a.get("user"),
        password=a.get("password"),
        password_command=a.get("password_command"),
        tls=tls,
        environment=a.get("environment") or "",
    )
    if not a.get("lazy"):
        await client.verify()
    actor.client = client
    actor.folder = a.get("folder", "")
    if a.get("ttl") is not None:
        actor.own_session = await client.session(ttl=a["ttl"], allow_short_ttl=True).open()
    return {"language": "python", "version": folkmoot.__version__}


async def bye(actor: Actor, _a: Args) -> Args:
    for thing in actor.things.values():
        if thing.kind == "registration":
            await thing.it.deregister()
    actor.things.clear()
    if actor.own_session is not None:
        await actor.own_session.close()
    if actor.client is not None:
        await actor.client.aclose()
    return {}


async def changed(client: folkmoot.Client, key: str, revision: int) -> None:
    async with client.watch(key, from_revision=revision + 1) as watch:
        await anext(watch)


async def work(client: folkmoot.Client, a: Args, held: Any) -> Args:
    """Put a key, which other actors can observe, and return when one of them deletes it."""
    begun = await client.put(a["key"], "")
    await changed(client, a["key"], begun.header.revision)
    return token(held)


def health_check(client: folkmoot.Client, a: Args) -> folkmoot.HealthCheck | None:
    """Return a check that fails while the key ``down_while`` exists."""

    async def check() -> tuple[bool, str]:
        return await client.get(a["down_while"]) is None, "stuck"

    return check if a.get("down_while") else None


async def keyed(actor: Actor, client: folkmoot.Client, op: str, a: Args) -> Any:
    """Execute an operation on keys or leases."""
    if op == "kv.put":
        lease = a.get("lease", "")
        number = actor.session().lease_id if lease == "session" else int(lease, 16) if lease else 0
        put = await client.put(a.get("key", ""), a.get("value", ""), lease=number, prev=a.get("prev", False))
        return {"revision": put.header.revision, "prev": kv(put.prev)}
    if op == "kv.get":
        got = await client.get_range(
            keys(a),
            limit=a.get("limit", 0),
            revision=a.get("revision", 0),
            serializable=a.get("serializable", False),
        )
        found = [kv(one) for one in got.kvs]
        return {"revision": got.header.revision, "count": got.count, "more": got.more, "kvs": found}
    if op == "kv.delete":
        deleted = await client.delete(keys(a))
        return {"deleted": deleted.deleted, "revision": deleted.header.revision}
    if op == "kv.txn":
        txn = client.txn().when(*map(compare, a.get("if", [])))
        txn = txn.then(*map(operation, a.get("then", []))).otherwise(*map(operation, a.get("else", [])))
        done = await txn.commit()
        parts = [response(one) for one in done.responses]
        return {"succeeded": done.succeeded, "revision": done.header.revision, "responses": parts}
    if op == "lease.grant":
        granted = await client.lease_grant(a["ttl"])
        return {"id": f"{granted.id:x}", "ttl": int(granted.ttl)}
    if op == "lease.revoke":
        return {"existed": await client.lease_revoke(int(a["lease"], 16))}
    raise Fault(f"there is no operation {op}")


async def held(actor: Actor, client: folkmoot.Client, op: str, a: Args) -> Any:
    """Execute an operation on sessions, locks or elections."""
    if op == "session.check":
        return actor.session().check() or {}
    if op == "session.lost":
        return error(await actor.session().lost())
    if op == "session.close":
        return await actor.session().close() or {}
    if op == "session.lease":
        return {"id": f"{actor.session().lease_id:x}"}
    if op == "mutex.contenders":
        line = await actor.session().mutex(a.get("name", "")).contenders()
        return [{"owner": text(one.owner), "token": one.revision, "key": text(one.key)} for one in line]
    if op == "mutex.run":
        async with actor.session().mutex(a["name"]).lock() as guard:
            return await work(client, a, guard)
    if op == "election.run":
        async with actor.session().election(a["name"]).campaign(a["value"]) as lead:
            return await work(client, a, lead)
    if op == "client.with_lock":
        async with client.lock(a["name"]) as guard:
            return await (client.lock(a["name"]) if a.get("nested") else work(client, a, guard))
    if op == "client.lead":
        return await client.lead(
            a["name"], lambda lead: work(client, a, lead), value=a["value"], health=health_check(client, a)
        )
    if op == "mutex.unlock":
        return {"held": await actor.taken(a, "lock").it.unlock()}
    if op == "election.resign":
        return {"held": await actor.taken(a, "lead").it.resign()}
    if op == "election.proclaim":
        return await actor.opened(a, "lead").it.proclaim(a.get("value", "")) or {}
    if op == "election.leader":
        found = await client.leader(a.get("name", ""))
        return None if found is None else leader(found)
    if op == "guard.put":
        txn = actor.opened(a, "lock", "lead").it.txn().put(a.get("key", ""), a.get("value", ""))
        return {"revision": (await txn.commit()).header.revision}
    if op == "guard.check":
        return actor.opened(a, "lock", "lead").it.check() or {}
    if op == "guard.lost":
        why = await actor.opened(a, "lock", "lead").it.lost()
        return None if why is None else error(why)
    if op == "guard.drop":
        leaving = asyncio.ensure_future(actor.taken(a, "lock", "lead").it.__aexit__(None, None, None))
        await asyncio.sleep(0)
        leaving.cancel()
        return {}
    raise Fault(f"there is no operation {op}")


async def shared(actor: Actor, client: folkmoot.Client, op: str, a: Args) -> Any:
    """Execute an operation on jobs, shards, views, counters, barriers or queues."""
    name, key, value, count = a.get("name", ""), a.get("key", ""), a.get("value", ""), a.get("count", 0)

    async def job(tick: folkmoot.Tick) -> None:
        mark = f"{key}{tick.time_ms}/{tick.attempt}"
        begun = await tick.txn().put(mark, value).commit()
        if a.get("hold"):
            await changed(client, mark, begun.header.revision)
        if a.get("fail"):
            raise Boom("boom")

    async def own(partition: folkmoot.Partition) -> None:
        await partition.txn().put(f"{key}{partition.index}", value).commit()
        await asyncio.Event().wait()

    async def keep_writing(leadership: folkmoot.Leadership) -> None:
        while True:
            await leadership.txn().put(key, "").commit()
            await asyncio.sleep(0.2)

    async def process(message: folkmoot.Message) -> None:
        await message.txn().put(f"{key}{text(message.value)}/{message.attempt}", "").commit()
        if message.value == b"boom":
            raise Boom("boom")
        if message.value == b"bad":
            await message.reject(message.id)
        if message.value == b"hang":
            await message.lost()

    async def body(tx: folkmoot.Stm) -> Args:
        prefix = a.get("prefix", "")
        for index in range(count):
            tx.put(f"{prefix}{index}", str(int(await tx.get(f"{prefix}{index}") or 0) + 1))
        if a.get("fail"):
            raise Boom("boom")
        return {"value": int(await tx.get(f"{prefix}0") or 0)}

    if op == "client.every":
        names = "time_zone", "missed", "repeat", "ttl", "time_limit", "retries", "retry_delay"
        options = {one: a[one] for one in names if a.get(one)}
        await client.every(name, a.get("schedule", ""), job, **options)
    if op == "client.keep_leading":
        await client.lead(name, keep_writing)
    if op == "queue.consume":
        await client.consume(name, process, **times(a))
    if op == "client.last_run":
        run = await client.last_run(name)
        return run and {
            "tick": run.tick_ms,
            "attempt": run.attempt,
            "state": run.state,
            "error": run.error,
            "skipped": run.skipped,
        }
    if op == "client.shards":
        await client.shards(name, count, own, **times(a))
    if op == "client.increment":
        return {"value": await client.increment(key, a.get("by", 0))}
    if op == "client.stm":
        try:
            return await client.stm(body)
        except Boom:
            return {"raised": True}
    if op == "view.get":
        return kv(actor.opened(a, "view").it.get(key))
    if op == "view.snapshot":
        now = actor.opened(a, "view").it.snapshot()
        return {"revision": now.revision, "stale": now.stale, "kvs": [kv(one) for one in now.kvs]}
    if op == "barrier.hold":
        return {"changed": await client.hold_barrier(name)}
    if op == "barrier.release":
        return {"changed": await client.release_barrier(name)}
    if op == "view.wait_for":
        await actor.opened(a, "view").it.wait_for(a.get("revision", 0))
    elif op == "view.close":
        actor.taken(a, "view").it.close()
    elif op == "barrier.wait":
        await client.wait_barrier(name, **times(a))
    elif op == "barrier.double":
        await client.double_barrier(name, count, partial(work, client, a), **times(a))
    elif op == "queue.enqueue":
        await client.enqueue(name, value)
    elif op == "queue.ack":
        await actor.taken(a, "message").it.ack()
    elif op == "queue.release":
        await actor.taken(a, "message").it.release()
    else:
        raise Fault(f"there is no operation {op}")
    return {}


async def found(actor: Actor, client: folkmoot.Client, op: str, a: Args) -> Any:
    """Execute an operation on the registry, the configuration or streams."""
    if op in ("registry.resolve", "registry.services"):
        registry = client.registry(a.get("namespace", "")).matching(**a.get("filter", {}))
        if op == "registry.services":
            return {"names": await registry.services()}
        return instances(await registry.resolve(a.get("service", "")))
    if op == "registration.health":
        return actor.opened(a, "registration").it.set_health(a["health"]) or {}
    if op == "registration.drain":
        return await actor.opened(a, "registration").it.drain(float(a.get("grace", 5))) or {}
    if op == "registration.deregister":
        return await actor.taken(a, "registration").it.deregister() or {}
    if op == "balancer.instances":
        return instances(actor.opened(a, "balancer").it.instances)
    if op == "balancer.pick":
        pick = actor.opened(a, "balancer").it.pick(a.get("key", ""))
        pick.done(a.get("failing") != pick.instance.id)
        return {"id": pick.instance.id}
    if op == "config.get":
        config = client.config(a.get("namespace", ""))
        item = await config.get(a.get("path", ""), kind=a.get("kind"), profile=a.get("profile"))
        return None if item is None else text(item)
    if op == "config.publish":
        config = client.config(a.get("namespace", ""))
        return {
            "revision": await config.publish(
                a.get("items", {}),
                based_on=a.get("based_on"),
                kind=a.get("kind"),
                profile=a.get("profile"),
                message=a.get("message", ""),
                labels=a.get("attrs"),
            )
        }
    if op == "config.current":
        return actor.opened(a, "config").it.current.shown()
    if op == "stream.next":
        thing = actor.opened(a, "stream", "registration", "config")
        item = await anext(thing.stream, None)
        return None if item is None else thing.show(item)  # type: ignore[misc]
    if op == "stream.close":
        thing = actor.taken(a, "stream", "registration", "config")
        thing.stream.stop()
        if thing.kind == "config":
            thing.it.stop()
        return {}
    raise Fault(f"there is no operation {op}")


async def released(client: folkmoot.Client, op: str, a: Args) -> Any:
    """Execute an operation on releases, or list the store's contents. Return ``None`` for all others."""
    config = client.config(a.get("namespace") or "unused")
    calls: dict[str, Callable[[], Awaitable[Any]]] = {
        "config.history": config.history,
        "config.diff": config.diff,
        "config.rollback": lambda: config.rollback(a.get("to")),
        "config.promote": config.promote,
        "config.abort": config.abort,
        "config.readers": config.readers,
        "config.wait": lambda: config.wait_for_readers(
            a["revision"], a.get("timeout"), rollback_on_reject=True, min_readers=a["min_readers"]
        ),
        "client.configs": client.configs,
    }
    if op == "config.set_schema":
        await config.set_schema(a["value"])
        return await config.schema()
    if op == "client.locks":
        return [
            {"name": one.name, "owner": text(one.holder.owner), "waiters": len(one.waiters), "kind": one.kind}
            for one in await client.locks()
        ]
    return json.loads(json.dumps(await calls[op](), default=asdict)) if op in calls else None


async def perform(actor: Actor, op: str, a: Args, save: str | None) -> Any:
    if op in ("hello", "bye"):
        return await (hello if op == "hello" else bye)(actor, a)
    if actor.client is None:
        raise Fault("hello must be the first call")
    opened = await opening(actor, op, a)
    if opened is not None:
        thing, result = opened
        actor.things[save or op] = thing
        return result
    if (listed := await released(actor.client, op, a)) is not None:
        return listed
    table: Callable[..., Awaitable[Any]] = found
    if op.startswith(("kv.", "lease.")):
        table = keyed
    elif op.startswith(("client.with_lock", "client.lead", "session.", "mutex.", "election.", "guard.")):
        table = held
    elif op.startswith(("client.", "view.", "barrier.", "queue.")):
        table = shared
    return await table(actor, actor.client, op, a)


async def answer(actor: Actor, asked: Args) -> None:
    said: Args = {"id": asked["id"]}
    try:
        said["result"] = await perform(actor, asked["op"], asked.get("args") or {}, asked.get("save"))
    except asyncio.CancelledError:
        said["cancelled"] = True
    except FolkmootError as problem:
        said["error"] = error(problem)
    except ValueError as problem:
        # The client raises this for invalid arguments, before it sends a request.
        said["error"] = error(folkmoot.InvalidArgument(str(problem)))
    except Exception as problem:
        said["fault"] = f"{type(problem).__name__}: {problem}"
    print(json.dumps(said), flush=True)


async def main() -> None:
    actor, running = Actor(), {}
    lines = asyncio.StreamReader(limit=1 << 26)
    loop = asyncio.get_running_loop()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    while line := await lines.readline():
        asked = json.loads(line)
        if "cancel" in asked:
            if asked["cancel"] in running:
                running[asked["cancel"]].cancel()
            continue
        task = asyncio.create_task(answer(actor, asked))
        running[asked["id"]] = task
        task.add_done_callback(lambda _, number=asked["id"]: running.pop(number))
        # A task that is cancelled before it starts would send no response.
        await asyncio.sleep(0)
    # The driver has closed the input. Open resources end with the process, as in a crash.
    for task in list(running.values()):
        task.cancel()


asyncio.run(main())
