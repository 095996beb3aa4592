"""One large answer of the agent, beside Consul. The suite `bench.discovery` has the rates of small ones."""

import contextlib
import http.client
import json
import socket
import struct
from collections.abc import Callable

import inputs
from cases import Bench, Times, case, median_time
from consul import Consul
from harness import HANG_SECONDS, HOST, until
from inputs import SERVICE

DNS_HEADER = struct.Struct("!6H")
"""The id, the flags, and the counts of questions, answers and two more sections."""
TYPE_A_CLASS_IN = b"\0\1\0\1"

Ask = Callable[[int, int], bytes]
"""Returns the answer of the server with these ports for HTTP and for DNS."""


def get(path: str) -> Ask:
    def ask(port: int, _: int) -> bytes:
        with contextlib.closing(http.client.HTTPConnection(HOST, port, timeout=HANG_SECONDS)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            if response.status != http.client.OK:
                raise ConnectionError(f"request failed path={path} status={response.status}")
            return response.read()

    return ask


def look_up(_: int, port: int) -> bytes:
    """Asks over TCP, where both servers send all addresses."""
    name = b"".join(bytes([len(label)]) + label.encode() for label in (SERVICE, "service", "folkmoot", ""))
    query = DNS_HEADER.pack(1, 0, 1, 0, 0, 0) + name + TYPE_A_CLASS_IN
    with socket.create_connection((HOST, port), HANG_SECONDS) as connection, connection.makefile("rb") as answer:
        connection.sendall(len(query).to_bytes(2, "big") + query)
        return answer.read(int.from_bytes(answer.read(2), "big"))


def compare(bench: Bench, instances: list[inputs.Instance], ask: Ask, count: Callable[[bytes], int]) -> Times:
    def measure(http_port: int, dns_port: int) -> float:
        until(lambda: count(ask(http_port, dns_port)) == bench.size)
        return median_time(lambda: ask(http_port, dns_port), lambda answer: count(answer) == bench.size)

    inputs.register_all(bench, instances)
    http_port = bench.site.port()
    dns_port = bench.site.port()
    listeners = [f"--http-listen={HOST}:{http_port}", f"--dns-listen={HOST}:{dns_port}", "--xds-listen=off"]
    bench.serve(http_port, bench.site.folkmoot, "--endpoints", bench.member.endpoint, "agent", *listeners)
    ours = measure(http_port, dns_port)

    consul = Consul(bench)
    for one in instances:
        consul.register(one.id, one.service, one.host, inputs.PORT)
    return Times(ours, measure(consul.http, consul.dns))


@case("`catalog/services`", interface="agent", peer="Consul", size=100, unit="services")
def catalog(bench: Bench) -> Times:
    ask = get("/v1/catalog/services")
    return compare(bench, inputs.many_services(bench), ask, lambda answer: len(json.loads(answer).keys() - {"consul"}))


@case("`health/service`", interface="agent", peer="Consul", size=100, unit="instances")
def health(bench: Bench) -> Times:
    ask = get(f"/v1/health/service/{SERVICE}?passing")
    return compare(bench, inputs.one_service(bench), ask, lambda answer: len(json.loads(answer)))


@case("All addresses by DNS", interface="agent", peer="Consul", size=100, unit="instances")
def dns(bench: Bench) -> Times:
    return compare(bench, inputs.one_service(bench), look_up, lambda answer: DNS_HEADER.unpack_from(answer)[3])
