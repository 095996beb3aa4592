"""Cases for the agent's own node, and for external nodes, which are registered in the catalog."""

from answers import STATUSES, TAGS, catalog_path, resolve, ttl_check, watch


def node_path(run, node):
    """Returns a read in which a node appears, and to which parameters can be appended."""
    return run.pick(
        "catalog/nodes?", f"catalog/node/{node}?", f"health/node/{node}?", catalog_path(run), catalog_path(run)
    )


async def resolve_both(run, node):
    """Resolves a node, and the service of the case."""
    name = f"{run.pick(node, node.upper())}.node{run.pick('', '.default')}.consul"
    await resolve(run, name, run.pick("A", "A", "AAAA"), situations=["the name of a node"])
    await resolve(run, f"{run.name}.service.consul", run.pick("A", "SRV"), situations=["a registered service"])


async def own_node(run):
    """Changes the checks and the maintenance of the agent's node."""
    ids = [f"{run.name}-disk", f"{run.name}-load"]
    run.undo += [("PUT", f"agent/check/deregister/{id}") for id in ids]
    run.undo.append(("PUT", "agent/maintenance?enable=false"))
    if run.pick(True, True, False):
        await run.register({"Name": run.name, "Port": 80} | run.some(Check=[ttl_check(run)]))

    registered = set()
    for _ in range(run.random.randint(3, 6)):
        id = run.pick(*ids)
        verb = run.pick("maintenance", "maintenance", "register", "deregister", "pass", "pass", "warn", "fail")
        if verb == "maintenance":
            action = run.call("PUT", "agent/maintenance?enable=" + run.pick("true", "true&reason=upgrade", "false"))
        elif verb == "register" or id not in registered:
            registered.add(id)
            action = run.call("PUT", "agent/check/register", ttl_check(run) | {"Name": id} | run.some(ID=[id]))
        else:
            action = run.call("PUT", f"agent/check/{verb}/{id}")
            if verb == "deregister":
                registered.remove(id)

        path = node_path(run, "n1")
        await watch(run, path, action, ["a change of a node"])
        await run.call("GET", path, situations=["a change of a node"])
        await run.call("GET", "agent/checks")
        await resolve_both(run, "n1")


def registration(run, node, number):
    """Returns a body for catalog/register. `number` keeps the addresses and the ports of two nodes apart."""
    fields = {"Node": node, "Address": run.pick(f"10.2.0.{number}", f"10.2.0.{number}", f"2001:db8::2:{number}")}
    fields |= run.some(
        Datacenter=["default"],
        NodeMeta=[{}, {"external-node": "true"}],
        TaggedAddresses=[{"wan": "10.3.0.1"}],
        SkipNodeUpdate=[False, True],
    )
    of_node = {"Name": "reachable"} | run.some(Status=STATUSES, Notes=["a note"])
    if run.pick(True, False, False):
        return fields | run.some(Check=[of_node])

    service = {"Service": run.name, "Port": 80 + number}
    service |= run.some(
        ID=[run.name],
        Tags=TAGS,
        Address=[f"10.4.0.{number}"],
        Meta=[{"a": "1"}],
        Weights=[{"Passing": 3, "Warning": 2}],
    )
    of_service = {"CheckID": "serves", "Name": "Serves", "ServiceID": run.name} | run.some(Status=STATUSES)
    return fields | {"Service": service} | run.some(Check=[of_node], Checks=[[], [of_service]])


async def external_nodes(run):
    """Registers and removes two nodes, their services and their checks."""
    nodes = [f"{run.name}-a", f"{run.name}-b"]
    run.undo += [("PUT", "catalog/deregister", {"Node": node}) for node in nodes]
    tags = {}
    for _ in range(run.random.randint(3, 7)):
        node = run.pick(*nodes)
        if run.pick(True, True, False):
            fields = registration(run, node, 1 + nodes.index(node))
            if (service := fields.get("Service")) and tags.setdefault(node, service.get("Tags")) != service.get("Tags"):
                run.situations.add("after a change of tags")
            if fields.get("NodeMeta") == {}:
                run.situations.add("an empty NodeMeta")
            action = run.call("PUT", "catalog/register", fields)
        else:
            part = run.pick({}, {"ServiceID": run.name}, {"CheckID": "reachable"}, {"CheckID": "serves"})
            action = run.call("PUT", "catalog/deregister", {"Node": node} | part)

        path = node_path(run, node)
        await watch(run, path, action, ["a change of a node"])
        await run.call("GET", path, situations=["a change of a node"])
        await run.call("GET", f"health/service/{run.name}")
        await resolve_both(run, node)


ODD_FIELDS = {
    "a host name": [{"Address": "db.invalid"}, {"Service": {"Address": "db.invalid"}}],
    "an unusual registration": [
        {"ID": "00000000-1111-2222-3333-444444444444"},
        {"Check": {"Name": "c", "Status": "passing", "Output": "fine"}},
        {"Check": None, "Checks": None, "NodeMeta": None},
    ],
    "a check with a Definition": [{"Check": {"Name": "c", "Definition": {"TCP": "10.2.0.1:80", "Interval": "10s"}}}],
    "an invalid registration": [
        {"Node": ""},
        {"Address": ""},
        {"ID": "x"},
        {"Datacenter": "none"},
        {"Service": {"Service": "", "ID": "a"}},
        {"Service": {"Port": "80"}},
        {"Check": {"Name": "c", "ServiceID": "none"}},
        {"Check": {"Name": "c", "Node": "other"}},
    ],
}
ODDITIES = [(situation, one) for situation, all in ODD_FIELDS.items() for one in all]


async def odd_nodes(run):
    """Sends one unusual or invalid registration, and reads its effect."""
    situation, oddity = run.pick(*ODDITIES)
    run.situations.add(situation)
    run.undo.append(("PUT", "catalog/deregister", {"Node": run.name}))

    service = {"Service": run.name, "Port": 80} | oddity.get("Service", {})
    await run.call("PUT", "catalog/register", {"Node": run.name, "Address": "10.2.0.1"} | oddity | {"Service": service})
    await run.call("GET", f"catalog/node/{run.name}")
    await run.call("GET", f"health/service/{run.name}")
    await resolve_both(run, run.name)
