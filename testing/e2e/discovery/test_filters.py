"""The parameters `filter` and `node-meta`: examples, and generated expressions that a real Consul answers too."""

import json
import os
import random
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlencode

import pytest
from stage import CONDA, request, until

SEED = int(os.environ.get("START", "1"))
EXPRESSIONS = int(os.environ.get("EXPRESSIONS", "10000"))
ENDPOINTS = """catalog/service/web catalog/nodes catalog/node/n1 catalog/node/n2 catalog/node-services/n2
    health/service/web health/checks/web health/state/any health/state/warning health/node/n1 health/node/n2
    agent/services agent/checks""".split()
EMPTY_ENDPOINTS = ["catalog/service/none", "catalog/node/none", "health/service/none", "health/node/none"]
SERVICES = [
    {"ID": "a", "Port": 8, "Address": "10.0.0.1", "Tags": ["blue", "v1.2"], "Meta": {"env": "prod", "a-b": ""}},
    {"ID": "b", "Port": 16, "Address": "b.test", "Tags": ["not"], "Meta": {"env": "Köln"}, "EnableTagOverride": True},
    {"ID": "c", "Port": 80, "Address": "::1", "Weights": {"Passing": 8, "Warning": 2}},
]
STATUSES = ["passing", "warning", "critical"]
NODE_META = ["rack:r1", "rack:r2", "rack:R1", "rack", "url:a:b", "spare", "spare:", "", "consul-network-segment"]
ODD_VALUES = ["", "0x10", "010", "1_6", "+8", "-0", "8.0", "T", "fALSE", "1", "not", "in", "env", "lan_ipv4", "9" * 19]
CONNECT_SELECTORS = (
    "Native DestinationServiceName LocalServicePort Upstreams Upstreams.Datacenter Expose.Paths.Path Config"
)
TEXTS = ["", "A b", "a\nb", "\v", "\N{KELVIN SIGN}", *r"a ab é É٣ a{ a{,2} <a> [ ] a-c & ~ ^ 1.5 \ K".split()]
PATTERN_PARTS = r"""a b é k 1 . a* b+? a{2} a{,2} { } ^ $ | (a|b) (?i) (?s) (?m) (?i:É) [ [ [^ ] ] ] - -- && ~~ a-c \d
    \D \w \W \s \S \b \B \A \z \< \> \. \- \] \\ \pL \p{Lu} \PL \x61 \x{e9} [:alpha:] [[:^digit:]] \Q.\E \n""".split()


def put(port, path, body):
    response = request(port, f"/v1/{path}", body)
    assert response.status == 200, response.body


def register_outside(port, node, meta, service, status="passing"):
    check = {"CheckID": f"check-{service['ID']}", "Name": "outside", "ServiceID": service["ID"], "Status": status}
    fields = {"Node": node, "Address": "10.0.1.1", "NodeMeta": meta, "Datacenter": "default"}
    put(port, "catalog/register", fields | {"Service": {"Service": "web"} | service, "Check": check})


def populate(port):
    for service, status in zip(SERVICES, STATUSES):
        put(port, "agent/service/register", service | {"Name": "web", "Check": {"TTL": "1h", "Status": status}})
        register_outside(port, "n2", {"rack": "r1", "url": "a:b"}, service, status)
    register_outside(port, "n3", {"rack": "r2", "spare": ""}, SERVICES[1])
    until(lambda: len(select(port, "health/checks/web")) == 2 * len(SERVICES) + 1)


def get(port, endpoint, **parameters):
    query = urlencode({name.replace("_", "-"): value for name, value in parameters.items()}, doseq=True)
    return request(port, f"/v1/{endpoint}?{query}")


def rows_of(body):
    if isinstance(body, dict):
        return rows_of(body["Services"]) if "Services" in body else list(body.values())
    return body or []


def identify(row):
    if "Checks" in row:
        return f"{row['Node']['Node']}/{row['Service']['ID']}"
    if "Service" in row:
        return row["ID"]
    return f"{row['Node']}/{row.get('CheckID') or row.get('ServiceID', '')}"


def select(port, endpoint, **parameters):
    """Returns the names of the selected rows, or None for a refusal."""
    response = get(port, endpoint, **parameters)
    if response.status != 200:
        return None
    names = response.body if endpoint == "catalog/services" else map(identify, rows_of(response.body))
    return set(names) - {"consul"}


def test_each_list_is_narrowed_or_refuses_the_parameter(stage):
    stage.start_agent()
    port = stage.http
    populate(port)

    for endpoint, expression, expected in [
        ("health/service/web", "blue in Service.Tags and Node.Meta.rack != r1", {"n1/a"}),
        ("catalog/service/web", "ServicePort == 80", {"n1/c", "n2/c"}),
        ("catalog/nodes", "spare in Meta", {"n3/"}),
        ("catalog/node/n2", "Tags is empty", {"c"}),
        ("catalog/node-services/n2", "Tags is empty", {"c"}),
        ("health/checks/web", "Node == n3", {"n3/check-b"}),
        ("health/state/warning", "Node == n1", {"n1/service:b"}),
        ("health/node/n2", "Status matches `^c`", {"n2/check-c"}),
        ("agent/services", "Meta.env == prod", {"a"}),
        ("agent/checks", "ServiceID == b", {"n1/service:b"}),
    ]:
        assert select(port, endpoint, filter=expression) == expected, endpoint
    assert get(port, "catalog/services", filter="ServiceMeta.env == prod").body == {"web": ["blue", "v1.2"]}
    assert get(port, "catalog/services", node_meta="rack:r2").body == {"web": ["not"]}
    for endpoint in (
        "catalog/nodes",
        "catalog/service/web",
        "health/service/web",
        "health/checks/web",
        "health/state/any",
    ):
        assert {name[:2] for name in select(port, endpoint, node_meta=["rack:r1", "url:a:b"])} == {"n2"}, endpoint

    # The refusal comes before the wait.
    for endpoint in *ENDPOINTS, *EMPTY_ENDPOINTS, "catalog/services":
        index = get(port, endpoint).headers.get("X-Consul-Index", 0)
        response = get(port, endpoint, filter="Nope == 1", index=index)
        assert response.status == 400 and 'unknown selector "Nope"' in response.body, endpoint
    for path in "/v1/agent/members?filter=a==b", "/prometheus/targets?filter=a==b", "/prometheus/targets?node-meta=a":
        assert stage.api(path).status == 400, path


@pytest.mark.parametrize("endpoint", ["catalog/services", "health/checks/web"])
def test_blocking_queries_with_different_selections_follow_the_metadata_of_a_node(stage, endpoint):
    stage.start_agent()
    port = stage.http
    register_outside(port, "n2", {"rack": "r1"}, SERVICES[0])
    index = get(port, endpoint, node_meta="rack:r1").headers["X-Consul-Index"]

    with ThreadPoolExecutor() as pool:
        old, new = (pool.submit(select, port, endpoint, node_meta=meta, index=index) for meta in NODE_META[:2])
        until(lambda: stage.metric("blocking_queries") == 2)
        put(port, "catalog/register", {"Node": "n2", "Address": "10.0.1.1", "NodeMeta": {"rack": "r2"}})
        assert old.result() == set()
        assert len(new.result()) == 1


def fields_of(value, path=()):
    """Yields each selector into a row of Consul with its value, independently of the agent's list."""
    # The id of a node is arbitrary, and the output of a check stays at its agent.
    if path[-1:] == ("Output",) or (path[-1:] == ("ID",) and value not in [service["ID"] for service in SERVICES]):
        return
    if path:
        yield path, value
    if isinstance(value, dict):
        for name, inner in value.items():
            yield from fields_of(inner, (*path, name))
    elif isinstance(value, list):
        for inner in value:
            yield from fields_of(inner, path)


def generate_comparison(rng, fields):
    path, value = rng.choice(fields)
    operators = ["S == V", "S!=V", "V in S", "V not in S", "S contains V", "S not contains V"]
    if isinstance(value, (dict, list)) or rng.random() < 0.1:
        operators += ["S is empty", "S is not empty"]
    if isinstance(value, str) or rng.random() < 0.1:
        operators += ["S matches V", "S not matches V"]
    if path[-1].endswith(("Proxy", "Connect")):
        path += tuple(rng.choice(CONNECT_SELECTORS.split()).split("."))

    if isinstance(value, (dict, list)) or rng.random() < 0.2:
        value = rng.choice(ODD_VALUES)
    text = str(value)[: rng.choice([None, None, 2])]
    literal = rng.choice([text, json.dumps(text), f"`{text}`"])
    names = (f".{name}" if name.isidentifier() and rng.random() < 0.8 else f'["{name}"]' for name in path[1:])
    return rng.choice(operators).translate({ord("S"): path[0] + "".join(names), ord("V"): literal})


def generate_expression(rng, comparisons, depth=3):
    if depth == 0 or rng.random() < 0.3:
        return rng.choice(comparisons)
    form = rng.choice(["{} and {}", "{} or {}", "{}\tor\n {}", "not {}", "({})", "( {} )"])
    return form.format(*(generate_expression(rng, comparisons, depth - 1) for _ in range(2)))


def damage(rng, text):
    at = rng.randrange(len(text))
    return text[:at] + rng.choice(["", "", "not ", *' ()"`.-0']) + text[at + rng.randrange(2) :]


@pytest.fixture
def consul(stage):
    """Starts Consul and the agent, and returns the port of Consul."""
    ports = {name: stage.port() for name in ("http", "server", "serf_lan")} | {"dns": -1, "serf_wan": -1, "grpc": -1}
    file = stage.write("consul.json", {"ports": ports, "connect": {"enabled": False}})
    flags = ["-dev", "-log-level=err", "-node=n1", "-datacenter=default", "-config-file", file]
    stage.start("consul", CONDA / "consul", "agent", *flags, CHECKPOINT_DISABLE="1")
    stage.start_agent()
    until(lambda: select(ports["http"], "catalog/nodes", filter="lan in TaggedAddresses"))
    return ports["http"]


@pytest.mark.nightly
def test_generated_expressions_select_the_same_rows_as_in_consul(stage, consul):
    rng = random.Random(SEED)
    populate(consul)
    populate(stage.http)
    outcomes = Counter()
    differences = []

    def compare(endpoint, **parameters):
        expected = select(consul, endpoint, **parameters)
        actual = select(stage.http, endpoint, **parameters)
        if actual != expected:
            differences.append(f"{endpoint} {parameters} consul={expected} agent={actual}")
        return expected

    for endpoint in ENDPOINTS:
        whole = compare(endpoint)
        fields = [field for row in rows_of(get(consul, endpoint).body) for field in fields_of(row)]
        valid = []
        for _ in range(EXPRESSIONS // len(ENDPOINTS)):
            is_simple = not valid or rng.random() < 0.5
            text = generate_comparison(rng, fields) if is_simple else generate_expression(rng, valid)
            selected = compare(endpoint, filter=damage(rng, text) if rng.random() < 0.2 else text)
            if is_simple and selected is not None:
                valid.append(text)
            outcomes[
                "refused" if selected is None else "all" if selected == whole else "some" if selected else "none"
            ] += 1

    # Consul 1.7 has no `filter` for the list of services.
    for endpoint in *ENDPOINTS, *EMPTY_ENDPOINTS, "catalog/services":
        for _ in range(len(NODE_META) ** 2):
            compare(endpoint, node_meta=rng.sample(NODE_META, rng.randint(1, 2)))

    print(outcomes)
    assert not differences, "\n".join([f"count={len(differences)} seed={SEED}", *sorted(differences, key=len)[:20]])
    assert min(outcomes[name] for name in ("refused", "all", "some", "none")) > EXPRESSIONS / 20


@pytest.mark.nightly
def test_generated_regular_expressions_have_the_same_meaning_as_in_consul(stage, consul):
    rng = random.Random(SEED)
    for port in consul, stage.http:
        for number, text in enumerate(TEXTS):
            put(port, "agent/service/register", {"Name": "web", "ID": str(number), "Meta": {"text": text}})

    differences = []
    results = set()
    for _ in range(EXPRESSIONS // 4):
        text = f"Meta.text matches `{''.join(rng.choices(PATTERN_PARTS, k=rng.randint(1, 4)))}`"
        if rng.random() < 0.4:
            text = text.replace("`", "`[", 1)[:-1] + "]`"
        expected, actual = (select(port, "agent/services", filter=text) for port in (consul, stage.http))
        results.add(frozenset(expected or []))
        if actual != expected:
            differences.append(f"{text} consul={expected} agent={actual}")

    assert not differences, "\n".join([f"count={len(differences)} seed={SEED}", *sorted(differences, key=len)[:20]])
    assert len(results) > len(TEXTS)
