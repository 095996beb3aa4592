"""Calls by a service's name, beside direct calls to the same three instances with the same client.

The two kinds of call alternate, and the median call stands for all, so that a busy machine slows both alike.
"""

import asyncio
import json
import re
import statistics
import time
from collections.abc import Callable, Iterator
from typing import Any

from cases import FOLDER, Bench, Times, case
from folkmoot.sync import Client, Registry
from harness import HOST, ROOT

SERVICE = "inventory"
INSTANCES = 3
SERVER = """
require('node:http').createServer((_, response) => response.end('[]')).listen(process.argv[1], process.argv[2])
"""


def start_instances(bench: Bench) -> tuple[Registry, list[str]]:
    """Returns the registry that has the instances, and their origins."""
    registry = bench.site.enter_context(Client(bench.member.endpoint)).registry()
    ports = [bench.site.port() for _ in range(INSTANCES)]
    for port in ports:
        bench.serve(port, "node", "-e", SERVER, port, HOST)
        # A registration would try to deregister after the member has ended.
        bench.member.put(f"services/default/{SERVICE}/{port}", json.dumps({"Addr": f"{HOST}:{port}"}))
    return registry, [f"http://{HOST}:{port}" for port in ports]


def url_pairs(bench: Bench, origins: list[str]) -> Iterator[tuple[str, str]]:
    for number in range(bench.size):
        yield f"http://{SERVICE}/items/{number}", f"{origins[number % INSTANCES]}/items/{number}"


def compare(bench: Bench, origins: list[str], ours: Callable[[str], Any], peer: Callable[[str], Any]) -> Times:
    our_seconds = []
    peer_seconds = []
    for by_name, direct in url_pairs(bench, origins):
        began = time.perf_counter()
        our_response = ours(by_name)
        between = time.perf_counter()
        peer_response = peer(direct)
        peer_seconds.append(time.perf_counter() - between)
        assert our_response.text == peer_response.text == "[]"
        our_seconds.append(between - began)
    return Times(statistics.median(our_seconds) * bench.size, statistics.median(peer_seconds) * bench.size)


@case("Call a service by name", interface="httpx", peer="a direct call", size=300, unit="calls")
def with_httpx(bench: Bench) -> Times:
    import folkmoot.httpx
    import httpx

    registry, origins = start_instances(bench)
    mounts = {f"http://{SERVICE}": folkmoot.httpx.Transport(SERVICE, registry=registry)}
    with httpx.Client(mounts=mounts, trust_env=False) as ours, httpx.Client(trust_env=False) as peer:
        return compare(bench, origins, ours.get, peer.get)


@case("Call a service by name", interface="httpx, asyncio", peer="a direct call", size=300, unit="calls")
def with_async_httpx(bench: Bench) -> Times:
    import folkmoot.httpx
    import httpx

    registry, origins = start_instances(bench)
    mounts = {f"http://{SERVICE}": folkmoot.httpx.AsyncTransport(SERVICE, registry=registry)}
    ours = httpx.AsyncClient(mounts=mounts, trust_env=False)
    peer = httpx.AsyncClient(trust_env=False)
    loop = asyncio.new_event_loop()
    run = loop.run_until_complete
    try:
        return compare(bench, origins, lambda url: run(ours.get(url)), lambda url: run(peer.get(url)))
    finally:
        run(ours.aclose())
        run(peer.aclose())
        loop.close()


@case("Call a service by name", interface="requests", peer="a direct call", size=300, unit="calls")
def with_requests(bench: Bench) -> Times:
    import folkmoot.requests
    import requests

    registry, origins = start_instances(bench)
    with requests.Session() as ours, requests.Session() as peer:
        ours.trust_env = False
        peer.trust_env = False
        ours.mount(f"http://{SERVICE}/", folkmoot.requests.Adapter(SERVICE, registry=registry))
        return compare(bench, origins, ours.get, peer.get)


@case("Call a service by name", interface="`fetch`", peer="a direct call", size=500, unit="calls")
def with_fetch(bench: Bench) -> Times:
    _, origins = start_instances(bench)
    output = bench.site.run(
        FOLDER / "programs/adapters.mjs", bench.member.endpoint, bench.size, *origins, program="node"
    )
    return Times(*map(float, output.split()[:2]))


@case("One gRPC call", interface="Go", peer="gRPC's `round_robin`", size=100, unit="backends")
def with_grpc(bench: Bench) -> Times:
    test = ["test", "-C", ROOT / "sdk-go", "-vet=off", "-run=^$", "-bench=GRPCCall", "./internal/servicetest"]
    server = {"FOLKMOOT_BINARY": bench.site.folkmoot}
    output = bench.site.run(*test, f"-backends={bench.size}", program="go", env=server)
    nanoseconds = dict(re.findall(r"GRPCCall/(\w+)\S*\s+\d+\s+([\d.]+) ns/op", output))
    return Times(float(nanoseconds["folkmoot"]) / 1e9, float(nanoseconds["round_robin"]) / 1e9)
