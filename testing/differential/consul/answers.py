"""Cases that never wait for a probe: registrations, reads, indexes, keys and DNS."""

import asyncio
import contextlib
import time
from urllib.parse import quote

from dns import asyncquery, flags, message, rcode, rdatatype
from sides import HOST, REGISTER, Agent, index_of, result_of, subject_of
from table import ById

STATUSES = ["passing", "warning", "critical"]
TAGS = [None, [], ["a"], ["b", "a"], ["A", "v1.2"], ["a", "a"], ["urlprefix-/x strip=/x", "é"], [""]]
SHORT_WAIT_SECONDS = 0.02
TTL = {"TTL": "1h"}
HTTP = {"HTTP": f"http://{HOST}:1/", "Interval": "1000h"}
TCP = {"TCP": f"{HOST}:1", "Interval": "1000h"}


def ttl_check(run):
    optional = run.some(Status=STATUSES, Name=["alive", ""], Notes=["a note", "é\n"])
    return {"TTL": run.pick("1h", "90m", "1h0m0.5s", "1.5h"), **optional}


def definition(run, id):
    fields = run.some(
        Address=["", "10.0.0.1", "10.0.0.2", "2001:db8::1"],
        Port=[0, 80, 65535],
        Tags=TAGS,
        Meta=[None, {}, {"a": "1", "B_-": "é"}, {"version": "1", "zone": "z"}, {"version": "", "weight": "7"}],
        Weights=[None, {"Passing": 3, "Warning": 2}, {"Passing": 10}, {"Passing": 65535, "Warning": 0}],
    )
    if run.pick(True, False, False):
        address = {"Address": "10.1.0.1", "Port": 81}
        tagged = [{}, {"wan": address}, {"lan_ipv4": address}, {"grpc": {"Address": "grpc://10.0.0.1:9", "Port": 9}}]
        fields |= run.some(TaggedAddresses=tagged, Connect=[None], Kind=[""], EnableTagOverride=[False])
    several = [ttl_check(run), ttl_check(run) | run.some(CheckID=[f"{id}-own"])]
    fields |= run.some(Check=[ttl_check(run)], Checks=[None, [], several[1:], several])
    fields |= {"Name": run.name, "ID": id}

    spell = run.pick(str, str, str.lower)
    return {spell(name): value for name, value in fields.items()}


async def change(run, ids):
    """Makes one change to the registrations of a case."""
    id = run.pick(*ids)
    action = run.pick("register", "register", "deregister", "maintenance", "add", "remove", "heartbeat", "update")
    position = run.random.random()
    checks = (await run.side.send("GET", "agent/checks")).body
    own = sorted(check for check in checks if checks[check]["ServiceID"] == id and not check.startswith("_"))
    check = quote(own[int(position * len(own))]) if own else None
    note = run.pick("", "fine")
    status = run.pick(*STATUSES)
    new_definition = definition(run, id)
    new_check = ttl_check(run) | {"Name": f"{id}-extra", "ServiceID": id} | run.some(ID=[f"{id}-own"])
    replace = run.pick("", "", "?replace-existing-checks=true")
    maintenance = run.pick("enable=true", "enable=true&reason=upgrade", "enable=false")

    if action == "register" or id not in run.instances:
        await run.register(new_definition, replace)
    elif action == "deregister":
        await run.call("PUT", f"agent/service/deregister/{quote(id)}")
        del run.instances[id]
    elif action == "maintenance":
        await run.call("PUT", f"agent/service/maintenance/{quote(id)}?{maintenance}")
    elif action == "add" or not check:
        await run.call("PUT", "agent/check/register", new_check)
    elif action == "remove":
        await run.call("PUT", f"agent/check/deregister/{check}")
    elif action == "update":
        await run.call("PUT", f"agent/check/update/{check}", {"Status": status, "Output": note})
    else:
        verb = {"passing": "pass", "warning": "warn", "critical": "fail"}[status]
        await run.call("PUT", f"agent/check/{verb}/{check}?note={note}")


def catalog_path(run):
    """Returns a read of the catalog, to which parameters can be appended."""
    name = run.pick(run.name, run.name, run.name, run.name.upper())
    tags = run.pick("", "", "", "tag=a", "tag=A&tag=b", "tag=none")
    return run.pick(
        f"health/service/{name}?{tags}",
        f"health/service/{name}?{tags}&{run.pick('passing', 'passing=1', 'passing=false')}",
        f"catalog/service/{name}?{tags}",
        f"health/checks/{name}?",
        f"health/state/{run.pick('any', *STATUSES)}?",
        "catalog/services?",
    )


async def registrations(run):
    """Changes two instances, and reads them after each change."""
    ids = [run.name, run.name + run.pick("-b", ":80", "/b", " é", "@h")]
    for _ in range(run.random.randint(2, 7)):
        await change(run, ids)
        mode = run.pick("", "", "&stale", "&consistent", "&dc=default", "&near=_agent", "&pretty")
        await run.call("GET", catalog_path(run) + mode)
        await run.call("GET", run.pick("agent/services", "agent/checks", f"agent/service/{quote(run.pick(*ids))}"))


ODD_FIELDS = {
    "an unusual definition": [
        {"Address": "localhost"},
        {"Name": "a_b.C"},
        {"Name": "a b"},
        {"Tags": [None], "Meta": {"a": None}},
        {"EnableTagOverride": True},
        {"enable_tag_override": True},
        {"Check": {}},
        {"Check": None, "Port": None, "Proxy": None},
        {"Check": {"ttl": 3_600_000_000_000}},
        {"Check": TTL | {"HTTP": "", "Timeout": "1s"}},
        {"Check": TTL | {"deregister_critical_service_after": "1h"}},
        {"Check": HTTP},
        {"Check": TCP | {"Timeout": "2s"}},
        {"Check": {"GRPC": f"{HOST}:1/a", "Interval": "1000h"}},
    ],
    "an invalid definition": [
        {"Name": ""},
        {"Port": "80"},
        {"Tags": "a"},
        {"Meta": {"a": 1}},
        {"Meta": {"consul-a": "1"}},
        {"Weights": {}},
        {"Weights": {"Passing": 65536}},
        {"Weights": {"Passing": 1, "Warning": -1}},
        {"Address": "0.0.0.0"},
        {"Address": "::"},
        {"Unknown": 1},
        {"Check": {"TTL": "soon"}},
        {"Check": TTL | {"Status": "fine"}},
        {"Check": TTL | HTTP},
        {"Check": {"HTTP": HTTP["HTTP"]}},
    ],
    "a port outside of 0 to 65535": [{"Port": -1}, {"Port": 65536}],
    "a malformed address or target": [{"Address": "a b"}, {"Check": TCP | {"TCP": HOST}}],
    "a name with a slash": [{"Name": "a/b"}],
    "an IPv6 address in brackets": [{"Address": "[2001:db8::1]"}],
    "Meta beyond Consul's limits": [{"Meta": {"a.b": "1"}}, {"Meta": {"a": "x" * 513}}],
    "over 31 checks or 256 tags": [{"Checks": [TTL] * 32}, {"Tags": ["a"] * 257}],
    "an empty check or duration": [{"Checks": [{}]}, {"Check": TTL | {"Interval": ""}}],
    "a repeated check id": [{"Checks": [TTL | {"CheckID": "twice"}] * 2}],
    "two targets in a check": [{"Check": HTTP | TCP}],
    "a check with POST or a body": [{"Check": HTTP | {"Method": "POST"}}, {"Check": HTTP | {"Body": "a"}}],
    "a check with Args": [{"Check": {"Args": ["true"], "Interval": "1h"}}],
    "an alias check": [{"Check": {"AliasService": "other"}}],
    "Connect or Kind": [{"Connect": {"Native": True}}, {"Kind": "mesh-gateway", "Port": 1}],
    "Ports, SocketPath or Locality": [
        {"Port": 0, "Ports": [{"Name": "http", "Port": 80, "Default": True}]},
        {"Port": 0, "SocketPath": "/run/a.sock"},
        {"Locality": {"Region": "eu"}},
    ],
    "DisableRedirects, FailuresBeforeWarning or TLSServerName": [
        {"Check": HTTP | {"DisableRedirects": True}},
        {"Check": HTTP | {"FailuresBeforeWarning": 1}},
        {"Check": HTTP | {"TLSServerName": "a"}},
    ],
}
ODD_REQUESTS = {
    "an unusual request": [
        "GET agent/self",
        "GET status/leader",
        "GET status/peers",
        "GET agent/members",
        "GET catalog/node/none",
        "GET health/node/none",
        "GET catalog/datacenters",
        "GET agent/service/none",
        "GET agent/services?dc=none",
        "GET health/service/none",
        "GET health/service/NAME?index=0&wait=1h",
        "GET health/service/NAME?tag=",
        "GET health/service/NAME?cached",
        "GET health/service//NAME",
        "GET health/state/unknown",
        "GET kv//none?raw",
        "OPTIONS catalog/services",
    ],
    "an invalid request": [
        "GET health/service/",
        "GET catalog/service/",
        "GET health/state/",
        "GET kv/",
        "GET catalog/node/",
        "GET health/node/",
        "GET catalog/register",
        "PUT agent/maintenance",
        "GET health/service/NAME?index=x",
        "GET health/service/NAME?wait=5",
        "GET health/service/NAME?passing=maybe",
        "GET health/service/NAME?stale&consistent",
        "GET health/service/NAME?dc=none",
        "GET agent/check/pass/service:NAME",
        "POST catalog/services",
        f"PUT {REGISTER} {{",
        "PUT agent/service/maintenance/NAME",
        "PUT agent/service/maintenance/NAME?enable=maybe",
        'PUT agent/check/update/service:NAME {"Status":"fine"}',
        'PUT agent/check/register {"ServiceID":"NAME","TTL":"1h"}',
    ],
    "an unknown id": [
        "PUT agent/service/deregister/none",
        "PUT agent/service/maintenance/none?enable=true",
        "PUT agent/check/deregister/none",
        "PUT agent/check/pass/none",
        'PUT agent/check/register {"Name":"c","ServiceID":"none","TTL":"1h"}',
    ],
    "a long note": ["PUT agent/check/pass/service:NAME?note=" + "x" * length for length in (4096, 4097)],
    "the method HEAD": ["HEAD catalog/services"],
    "filter or node-meta": ["GET health/service/NAME?filter=Service.Port==1", "GET catalog/services?node-meta=a:b"],
    "without --kv-writes": ["DELETE kv/none", "GET session/list"],
    "another endpoint": ["GET event/list", "GET operator/autopilot/configuration"],
}
ODDITIES = [(situation, one) for situation, all in (ODD_FIELDS | ODD_REQUESTS).items() for one in all]


async def oddities(run):
    """Sends one unusual or invalid request, and reads its effect."""
    situation, oddity = run.pick(*ODDITIES)
    run.situations.add(situation)
    fields = {"Name": run.name, "ID": run.name} | run.some(Tags=TAGS, Port=[80], Address=["10.0.0.1"])
    if situation in ODD_FIELDS:
        fields |= oddity
        await run.register(fields)
    else:
        await run.register(fields | {"Check": ttl_check(run)})
        method, path, *body = oddity.replace("NAME", run.name).split()
        await run.call(method, path, "".join(body).encode())

    await run.call("GET", f"health/service/{quote(fields['Name'])}")
    await run.call("GET", run.pick("agent/services", "agent/checks"))


def without(fields, value):
    if isinstance(value, dict):
        return {key: without(fields, inner) for key, inner in value.items() if key not in fields}
    return value


def content(path, response):
    """Returns a result without the outputs of checks, which the agent does not publish."""
    return {"status": response.status, "body": without({"Output"}, result_of(path, response))}


async def watch(run, path, action, situations=()):
    """Notes whether an action moves the index of a read, and whether a blocking query follows that index."""
    tags_before = dict(run.instances)
    before = await run.side.send("GET", path)
    query = asyncio.create_task(run.side.send("GET", f"{path}&index={index_of(before)}&wait=10m"))
    try:
        await action
        has_returned = query.done()
        after = await run.side.send("GET", path)
        old = content(path, before)
        new = content(path, after)
        is_same = old == new
        # A read of the store can show a deletion before the agent's watch has delivered its index.
        reads_store = isinstance(run.side, Agent) and path.startswith(("kv", "session"))
        if reads_store and not is_same and index_of(after) == index_of(before):
            after = await query
        has_moved = index_of(after) != index_of(before)
        # Consul can move an index without waking its queries, as after the removal of a node.
        if has_moved and not is_same and isinstance(run.side, Agent):
            await query
    finally:
        query.cancel()

    situations = [*situations]
    if is_same:
        situations.append("the result stays empty" if after.status == 404 else "the result stays the same")
    elif run.instances == tags_before and without({"ServiceTags"}, old) == without({"ServiceTags"}, new):
        # Consul copies the tags of an instance to a check only when it writes that check, as for a new output.
        situations.append("a check only catches up with earlier tags")
    if not is_same and after.status == 404:
        situations.append("the result becomes empty")
    value = {
        "index moves": has_moved,
        "index falls": index_of(after) < index_of(before),
        "misses a change": not is_same and not has_moved,
        "returns early": has_returned and not has_moved,
    }
    run.note(subject_of(path), value, f"watch {path}", situations)


async def wait_out(run, path):
    """Notes whether a query blocks while nothing changes."""
    ahead = run.pick(0, 0, 1_000_000)
    index = index_of(await run.side.send("GET", path))
    start = time.monotonic()
    response = await run.side.send("GET", f"{path}&index={index + ahead}&wait={SHORT_WAIT_SECONDS}s")
    blocks = time.monotonic() - start >= SHORT_WAIT_SECONDS or index_of(response) != index
    run.note(subject_of(path), {"blocks": blocks}, f"wait {path}", ["an index from the future"] if ahead else [])


async def blocking(run):
    """Watches a read of the catalog through changes of its own service, and of another."""
    path = catalog_path(run)
    for _ in range(run.random.randint(2, 6)):
        await watch(run, path, change(run, [run.name, f"{run.name}-b"]), ["a change of the service"])
    await watch(run, path, run.register({"Name": f"{run.name}-other", "Check": TTL}))

    repeated = definition(run, run.name)
    await run.register(repeated)
    await watch(run, path, run.register(repeated))
    await wait_out(run, path)


async def keys(run):
    """Writes and deletes keys, and reads and watches them, their prefixes and missing ones."""
    names = [f"{run.name}/{name}" for name in ("a", "a/", "a/b", "a/b/c", "ab", "app,dev/é x")]
    stored = {}
    for _ in range(run.random.randint(3, 7)):
        read = run.pick(*names, f"{run.name}/", run.name, f"{run.name}/none/")
        mode = run.pick("", "raw", "recurse", "recurse=false", "keys", "keys&separator=/", "recurse&raw")
        path = f"kv/{quote(read)}?{mode}"
        if stored and run.pick(True, False, False):
            key = run.pick(*stored)
            del stored[key]
            run.situations.add("after a deletion")
            await watch(run, path, run.side.delete_key(key))
        else:
            key = run.pick(*names)
            value = run.pick(b"", b"1", b"a: 1\n", b"\xff\x00")
            situations = ["a put of the same value"] if stored.get(key) == value else []
            stored[key] = value
            await watch(run, path, run.side.put_key(key, value), situations)
        await run.call("GET", path)

    await wait_out(run, path)
    for key in stored:
        await run.side.delete_key(key)


async def resolve(run, name, kind, transport="tcp", situations=()):
    """Sends a DNS query, and notes its response."""
    query = message.make_query(name, kind, use_edns=0 if transport == "edns" else False)
    send = asyncquery.tcp if transport == "tcp" else asyncquery.udp
    response = None
    while response is None:
        # Consul closes a connection whose query is late, which happens on a busy machine.
        with contextlib.suppress(EOFError, ConnectionResetError, BrokenPipeError):
            response = await send(query, HOST, port=run.side.dns, one_rr_per_rrset=True)

    value = {"status": rcode.to_text(response.rcode()), "flags": flags.to_text(response.flags), "edns": response.edns}
    if response.rcode() == rcode.NOERROR and not response.answer:
        value["status"] = "NODATA"
    value["SRV"] = ById()
    for records in sorted(response.answer, key=str):
        [record] = records
        if record.rdtype != rdatatype.SRV:
            value.setdefault(rdatatype.to_text(record.rdtype), []).append(record.to_text())
            continue
        extra = [one[0] for one in response.additional if one.name == record.target]
        value["SRV"][record.port] = {
            "port": record.port,
            "priority": record.priority,
            "weight": record.weight,
            "target": record.target.to_text(),
            "addresses": sorted({one.address for one in extra if one.rdtype in (rdatatype.A, rdatatype.AAAA)}),
        }
    value["TTL"] = max((records.ttl for records in response.answer + response.authority), default=0)
    value["authority"] = [rdatatype.to_text(records.rdtype) for records in response.authority]
    run.note("DNS", value, f"{name} {kind} {transport}", situations)


ODD_NAMES = [
    ("none.service.consul", "A", "an unknown name"),
    ("none.consul", "A", "an unknown name"),
    ("0a000001.addr.default.consul", "A", "an address"),
    ("none.service.none.consul", "A", "an unknown datacenter"),
    ("service.consul", "A", "a name that only has names below it"),
    ("n1.node.consul", "A", "the name of a node"),
    ("example.invalid", "A", "another domain"),
    ("1.0.0.127.in-addr.arpa", "PTR", "a reverse lookup"),
    ("consul", "SOA", "the domain itself"),
    ("consul", "NS", "the domain itself"),
]


async def dns(run):
    """Resolves a service in each form of its name."""
    transport = run.pick("udp", "edns", "tcp")
    # Without EDNS, Consul returns three records at random.
    count = run.random.randint(1, 3 if transport == "udp" else 5)
    for number in range(count):
        fields = {"Name": run.name, "ID": f"{run.name}-{number}", "Port": 80 + number}
        fields["Address"] = run.pick("", "10.0.0.9", f"10.0.1.{number}", f"2001:db8::1:{number}")
        weights = [{"Passing": 255, "Warning": 2}, {"Passing": 5}]
        await run.register(fields | run.some(Tags=TAGS, Weights=weights, Check=[ttl_check(run)]))
    if run.pick(True, False, False):
        await run.call("PUT", f"agent/service/maintenance/{run.name}-0?enable=true")

    for _ in range(3):
        tag = run.pick("a", "b", "v1.2")
        start = run.pick(run.name, run.name.upper(), f"{tag}.{run.name}", f"_{run.name}._tcp", f"_{run.name}._a")
        label = run.pick(".service", "") if start.startswith("_") else ".service"
        datacenter = run.pick("", ".default")
        kind = run.pick("A", "A", "AAAA", "SRV", "SRV", "MX")
        situation = (
            "a registered service" if label or kind == "SRV" else "another type than SRV without the label service"
        )
        await resolve(run, f"{start}{label}{datacenter}.consul", kind, transport, [situation])

    name, kind, situation = run.pick(*ODD_NAMES)
    await resolve(run, name, kind, transport, [situation])

    if run.pick(True, False, False, False):
        fields, situation = run.pick(
            ({}, "an instance without a port"),
            ({"Port": 80, "Address": "localhost"}, "a host name"),
            ({"Port": 80, "Weights": {"Passing": 1000}}, "a weight above 255"),
        )
        await run.register({"Name": f"{run.name}-odd", **fields})
        await resolve(run, f"{run.name}-odd.service.consul", "SRV", transport, [situation])
