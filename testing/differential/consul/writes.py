"""Cases for an agent with --kv-writes: writes of keys, transactions, sessions and locks."""

import asyncio
import json
import time
from urllib.parse import quote

from answers import TTL, wait_out, watch
from sides import index_of
from stage import harness

VALUES = [b"", b"1", b"1", b"\xff\x00"]
FLAGS = [0, 7, 2**64 - 1]
UNKNOWN_SESSION = "00000000-1111-2222-3333-444444444444"
KEY_VERBS = ["set", "set", "cas", "get", "get-tree", "check-index", "check-not-exists"]
DELETE_VERBS = ["delete", "delete-cas", "delete-tree"]
LOCK_VERBS = ["lock", "lock", "lock", "unlock", "check-session"]
VALUE_BYTES_MAX = 512 << 10
POLL_SECONDS = 0.05
TTL_MIN_SECONDS = 10


class Tree:
    """The keys of a case. Indexes differ between the sides, so each side uses those that it has returned."""

    def __init__(self, run, *names):
        self.run = run
        self.keys = [f"{run.name}/{name}" for name in names]
        self.path = f"kv/{run.name}/?recurse"
        self.rows = {}
        self.first_indexes = {}
        self.situations = set()
        """Situations of the table that apply to the next `read`."""
        run.undo.append(("DELETE", self.path))

    def index(self, key):
        """Returns an index for a comparison: the current one, an earlier one, or 0."""
        current = self.rows.get(key, {}).get("ModifyIndex", 1)
        return self.run.pick(current, current, self.first_indexes.get(key, 1), 0)

    async def read(self):
        """Notes all keys, and which of their indexes have moved."""
        response = await self.run.call("GET", self.path)
        rows = {row["Key"]: row for row in response.body} if response.status == 200 else {}
        moves = {
            f"{field} moves": [key for key in rows if key in self.rows and rows[key][field] != self.rows[key][field]]
            for field in ("CreateIndex", "ModifyIndex")
        }
        moves["index covers the keys"] = all(row["ModifyIndex"] <= index_of(response) for row in rows.values())
        self.run.note("kv", moves, f"indexes {self.path}", self.situations)
        self.situations.clear()

        self.rows = rows
        self.first_indexes = {key: row["ModifyIndex"] for key, row in rows.items()} | self.first_indexes

    async def put(self, *conditions):
        run = self.run
        key = run.pick(*self.keys)
        condition = run.pick(*(conditions or ["", f"cas={self.index(key)}"]))
        flags = run.pick("", f"&flags={run.pick(*FLAGS)}")
        await run.call("PUT", f"kv/{quote(key)}?{condition}{flags}", run.pick(*VALUES))

    async def delete(self):
        key = self.run.pick(*self.keys)
        mode = self.run.pick("", "recurse", f"cas={self.index(key)}")
        self.run.situations.add("after a deletion")
        await self.run.call("DELETE", f"kv/{quote(key)}?{mode}")

    async def transact(self, verbs=KEY_VERBS + DELETE_VERBS, sessions=()):
        run = self.run
        operations = []
        deleted = ()
        for _ in range(run.pick(1, 1, 2, 3, 5)):
            key = run.pick(*self.keys)
            operation = {"Verb": run.pick(*verbs), "Key": key, "Index": self.index(key)}
            operation |= run.some(Value=[harness.b64(value) for value in VALUES], Flags=FLAGS)
            if operation["Verb"] in LOCK_VERBS:
                operation["Session"] = run.pick(*sessions)
            if operation["Verb"] in DELETE_VERBS:
                run.situations.add("after a deletion")
                deleted += (key,)
            elif key.startswith(deleted):
                self.situations.add("a transaction deletes a key and writes it again")
            operations.append({"KV": operation})
        await run.call("PUT", "txn", operations)


async def transactions(run):
    """Changes keys in each way, while it watches one read."""
    tree = Tree(run, "a", "a/", "a/b", "é x")
    for _ in range(run.random.randint(4, 10)):
        mode = run.pick("", "raw", "recurse", "keys", "keys&separator=/", "consistent")
        path = f"kv/{quote(run.pick(*tree.keys))}?{mode}"
        action = run.pick(tree.put, tree.put, tree.delete, tree.transact, tree.transact)
        await watch(run, path, action())
        await run.call("GET", path)
        await tree.read()
    await wait_out(run, path)

    # Chance rarely deletes the parent of a watched tree.
    run.situations.add("after a deletion")
    await watch(run, f"kv/{run.name}/a/?recurse", run.call("DELETE", f"kv/{run.name}/a?recurse"))


async def listings(run):
    """Lists a tree of several pages in each form, also between the writes of a transaction."""
    tree = Tree(run, *(f"{folder}{number}" for folder in ("", "a/", "a/b-", "é/") for number in range(100)))
    session = await create_session(run, {"LockDelay": "0s"})

    def operation(verb, key):
        fields = run.some(Value=[harness.b64(value) for value in VALUES], Flags=FLAGS)
        return {"KV": {"Verb": verb, "Key": key} | fields | ({"Session": session} if verb == "lock" else {})}

    def prefix():
        return f"{run.name}/{run.pick('', '', 'a', 'a/', '1', 'none/')}"

    for _ in range(run.pick(1, 2, 6)):
        keys = run.random.sample(tree.keys, 64)
        await run.side.send("PUT", "txn", [operation(run.pick("set", "set", "lock"), key) for key in keys])
    for mode in "recurse", "keys", "keys&separator=/", "keys&separator=-":
        await run.call("GET", f"kv/{prefix()}?{mode}")

    operations = [operation(run.pick("set", "delete"), key) for key in run.random.sample(tree.keys, 20)]
    operations += [operation(verb, prefix()) for verb in ("get-tree", "get-tree", "delete-tree")]
    run.random.shuffle(operations)
    await run.call("PUT", "txn", operations)


async def create_session(run, fields):
    """Returns the id of the new session, or an unknown one if it is refused."""
    response = await run.call("PUT", "session/create", fields)
    return response.body["ID"] if response.status == 200 else UNKNOWN_SESSION


async def await_end(run, session):
    while (await run.side.send("GET", f"session/info/{session}")).body:
        await asyncio.sleep(POLL_SECONDS)


async def locks(run):
    """Three sessions compete for two keys, among plain writes."""
    tree = Tree(run, "a", "b")
    ids = []
    for _ in range(3):
        # A delay either is absent or outlasts the case.
        fields = {"LockDelay": run.pick("0s", "60s")} | run.some(Behavior=["release", "delete"], TTL=["1h"])
        ids.append(await create_session(run, fields))

    for _ in range(run.random.randint(5, 14)):
        session = run.pick(*ids)
        match run.pick("acquire", "acquire", "acquire", "release", "txn", "txn", "destroy", "plain"):
            case "txn":
                action = tree.transact([*LOCK_VERBS, "get", "set", "delete"], ids)
            case "destroy":
                run.situations.add("after a deletion")
                action = run.call("PUT", f"session/destroy/{session}")
            case "plain":
                action = run.pick(tree.put, tree.delete)()
            case verb:
                action = tree.put(f"{verb}={session}")
        await watch(run, f"kv/{tree.keys[0]}?", action)
        await tree.read()


async def add_checks(run):
    """Returns the ids of a new check of the node, and of one of a service."""
    passing = TTL | {"Status": "passing"}
    await run.register({"Name": run.name, "Check": passing})
    await run.call("PUT", "agent/check/register", passing | {"Name": run.name})
    run.undo.append(("PUT", f"agent/check/deregister/{run.name}"))
    return run.name, f"service:{run.name}"


async def sessions(run):
    """Creates sessions with all fields, and reads, renews and destroys them."""
    of_node, of_service = await add_checks(run)
    ids = [UNKNOWN_SESSION]
    for _ in range(run.random.randint(2, 4)):
        fields = run.some(
            Name=["", "leader", "é"],
            Node=["n1"],
            Behavior=["", "release", "delete"],
            TTL=["", "0s", "600s", "1.5h", "24h"],
            LockDelay=["0s", "1ms", "2m", 0, 5, 999, 1000, 15_000_000_000],
            Checks=[None, [], ["serfHealth"], [of_node], ["serfHealth", of_service]],
            NodeChecks=[None, [], ["serfHealth"], [of_node]],
            ServiceChecks=[None, [], [{"ID": of_service}]],
        )
        if {"Checks", "NodeChecks"} <= fields.keys() and bool(fields["Checks"]) != bool(fields["NodeChecks"]):
            run.situations.add("one of Checks and NodeChecks is empty")
        spell = run.pick(str, str, str.lower)
        ids.append(await create_session(run, {spell(name): value for name, value in fields.items()}))

        path = "session/" + run.pick("list", "node/n1", "node/none", f"info/{run.pick(*ids)}") + "?"
        await run.call("GET", path + run.pick("", "stale", "consistent"))
        await watch(run, path, run.call("PUT", f"session/{run.pick('renew', 'destroy')}/{run.pick(*ids)}"))
    await run.call("GET", "session/list")
    await wait_out(run, path)


async def session_checks(run):
    """Changes the check of a session that holds a lock."""
    tree = Tree(run, "a")
    of_node, of_service = await add_checks(run)
    check, fields = run.pick(
        (of_node, {"Checks": [of_node]}),
        (of_node, {"NodeChecks": [of_node]}),
        (of_service, {"Checks": ["serfHealth", of_service]}),
        (of_service, {"ServiceChecks": [{"ID": of_service}]}),
    )
    fields |= {"LockDelay": run.pick("0s", "60s"), "Behavior": run.pick("release", "delete")}
    holder = await create_session(run, fields)
    await tree.put(f"acquire={holder}")

    fatal = [f"check/fail/{check}", f"check/deregister/{check}"]
    harmless = [f"check/warn/{check}", f"service/maintenance/{run.name}?enable=true"]
    (fatal if check == of_service else harmless).append(f"service/deregister/{run.name}")
    change = run.pick(*fatal, *harmless)
    await run.call("PUT", f"agent/{change}")
    if change in fatal:
        await await_end(run, holder)

    await tree.read()
    await create_session(run, fields)
    await tree.put(f"acquire={await create_session(run, {})}")
    await run.call("GET", "session/list")


async def expiry(run):
    """Lets the session of a lock expire, and waits out its delay."""
    tree = Tree(run, "a")
    delay_seconds = run.pick(0, 1.5, 3)
    fields = {"TTL": f"{TTL_MIN_SECONDS}s", "LockDelay": f"{delay_seconds}s"} | run.some(Behavior=["delete"])
    waiter = await create_session(run, {})
    start = time.monotonic()
    holder = await create_session(run, fields)
    await tree.put(f"acquire={holder}")
    if run.pick(True, False):
        await asyncio.sleep(TTL_MIN_SECONDS / 2)
        start = time.monotonic()
        await run.call("PUT", f"session/renew/{holder}")

    path = f"kv/{tree.keys[0]}"
    index = index_of(await run.side.send("GET", path))
    await run.call("GET", f"{path}?index={index}&wait=10m")
    while (await run.side.send("PUT", f"{path}?acquire={waiter}")).body is not True:
        await asyncio.sleep(POLL_SECONDS)

    run.note("kv", {"passes on early": time.monotonic() - start < 2 * TTL_MIN_SECONDS + delay_seconds}, "expiry")
    await run.call("PUT", f"session/renew/{holder}")
    await tree.read()


def txn(count=1, **fields):
    return "PUT txn " + json.dumps([{"KV": {"Verb": "set", "Key": "KEY"} | fields}] * count)


ODD_REQUESTS = {
    "an unusual request": [
        "PUT kv/KEY " + "x" * VALUE_BYTES_MAX,
        "PUT kv//KEY",
        "PUT kv/KEY?dc=default&unknown=1",
        "DELETE kv/KEY?recurse=false",
        "OPTIONS kv/KEY",
        "PUT txn []",
        txn(64),
        txn(Value=None),
        "PUT session/create",
        'PUT session/create {"Unknown":1,"ID":"SESSION"}',
        "GET session/node/N1",
        "GET session/info/" + "1" * 36,
        "PUT session/renew/" + "1" * 36,
    ],
    "an invalid request": [
        "PUT kv/",
        "DELETE kv/",
        "POST kv/KEY",
        "PUT kv/KEY " + "x" * (VALUE_BYTES_MAX + 1),
        "PUT kv/KEY?dc=none",
        "PUT kv/KEY?cas=0&acquire=SESSION",
        "PUT kv/KEY?acquire=SESSION&release=SESSION",
        "DELETE kv/KEY?recurse&cas=1",
        *(f"PUT kv/KEY?{verb}={id}" for verb in ("acquire", "release") for id in ("", "x", UNKNOWN_SESSION)),
        "GET txn",
        "PUT txn {",
        "PUT txn {}",
        txn(129),
        txn(Unknown=1),
        txn(Value="?"),
        txn(Flags=-1),
        *(txn(Verb=verb) for verb in ("lock", "unlock", "check-session")),
        "GET session/create",
        "PUT session/list",
        "GET session/node/",
        "GET session/list?dc=none",
        *(
            f"{start}/{id}"
            for start in ("GET session/info", "PUT session/renew", "PUT session/destroy")
            for id in ("", "x")
        ),
        "PUT session/create {",
        *(f'PUT session/create {{"TTL":{ttl}}}' for ttl in ('"9s"', '"25h"', '"soon"', '"-10s"', 10)),
        'PUT session/create {"LockDelay":"soon"}',
        'PUT session/create {"Behavior":"keep"}',
        'PUT session/create {"Node":"none"}',
        'PUT session/create {"Checks":["none"]}',
    ],
    "a malformed number": ["PUT kv/KEY?flags=x", "PUT kv/KEY?flags=-1", "PUT kv/KEY?cas=", "DELETE kv/KEY?cas=x"],
    "an unknown verb or an empty key": [txn(Verb="swap"), txn(Key="")],
    "65 to 128 operations": [txn(65), txn(128)],
    "an empty operation": ["PUT txn [{}]"],
    "an operation on the catalog": ['PUT txn [{"Node":{"Verb":"get","Node":{"Node":"n1"}}}]'],
    "a key below .folkmoot/": ["DELETE kv/.folkmoot/a"],
    "a key of over 4 KiB, or not in UTF-8": ["PUT kv/KEY" + "x" * 4096, "PUT kv/KEY%ff"],
}
ODDITIES = [(situation, one) for situation, all in ODD_REQUESTS.items() for one in all]


async def odd_writes(run):
    """Sends unusual or invalid requests, and reads their effects."""
    tree = Tree(run, "a")
    session = await create_session(run, {})
    await tree.put("", f"acquire={session}")
    for situation, oddity in run.random.sample(ODDITIES, 6):
        method, path, *body = oddity.replace("KEY", tree.keys[0]).replace("SESSION", session).split()
        await run.call(method, path, "".join(body).encode(), [situation])
        await tree.read()
    await run.call("GET", "session/list")
