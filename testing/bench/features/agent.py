"""One large answer of the agent, beside Consul, and one update by xDS.

The suite `bench.discovery` has the rates of small answers.
"""

import contextlib
import http.client
import itertools
import json
import queue
import socket
import struct
from collections.abc import Callable, Iterator

import inputs
from cases import Bench, Times, case, median_time
from consul import Consul
from folkmoot.sync import Client
from harness import HANG_SECONDS, HOST, until
from inputs import SERVICE

DNS_HEADER = struct.Struct("!6H")
"""The id, the flags, and the counts of questions, answers and two more sections."""
TYPE_A_CLASS_IN = b"\0\1\0\1"

ADS = "/envoy.service.discovery.v3.AggregatedDiscoveryService/StreamAggregatedResources"
EDS = b"type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment"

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


def fields(message: bytes, number: int) -> Iterator[bytes]:
    """Yields the strings or messages with this field number. The message must have no numbers of fixed width."""
    rest = iter(message)

    def varint(first: int) -> int:
        return first if first < 0x80 else first & 0x7F | varint(next(rest)) << 7

    for first in rest:
        tag = varint(first)
        length = varint(next(rest))
        if tag & 7 == 2:
            value = bytes(itertools.islice(rest, length))
            if tag >> 3 == number:
                yield value


def eds_request(previous: bytes = b"") -> bytes:
    """Returns a DiscoveryRequest for the service's endpoints, which acknowledges the previous response."""
    version, nonce = (b"".join(fields(previous, number)) for number in (1, 5))
    values = {1: version, 3: SERVICE.encode(), 4: EDS, 5: nonce}
    return b"".join(bytes([number << 3 | 2, len(value)]) + value for number, value in values.items())


def eds_endpoints(response: bytes) -> list[bytes]:
    """Follows `resources`, `value`, `endpoints` and `lb_endpoints`, which all have the number 2."""
    messages = [response]
    for _ in range(4):
        messages = [inner for outer in messages for inner in fields(outer, 2)]
    return messages


@case("A new instance reaches an xDS client", interface="agent", size=100, unit="instances")
def xds(bench: Bench) -> Times:
    import grpc

    def add() -> bytes:
        added.append(f"10.1.0.{len(added) + 1}")
        client.put(f"services/default/{SERVICE}/new{len(added)}", json.dumps({"Addr": f"{added[-1]}:{inputs.PORT}"}))
        return next(responses)

    def accept(response: bytes) -> bool:
        requests.put(eds_request(response))
        is_complete = len(eds_endpoints(response)) == bench.size + len(added)
        return is_complete and all(host.encode() in response for host in added)

    inputs.register_all(bench, inputs.one_service(bench))
    port = bench.site.port()
    listeners = ["--http-listen=off", "--dns-listen=off", f"--xds-listen={HOST}:{port}"]
    bench.serve(port, bench.site.folkmoot, "--endpoints", bench.member.endpoint, "agent", *listeners)

    added: list[str] = []
    requests: queue.SimpleQueue[bytes] = queue.SimpleQueue()
    requests.put(eds_request())
    bench.site.callback(requests.put, b"")
    with Client(bench.member.endpoint) as client, grpc.insecure_channel(f"{HOST}:{port}") as channel:
        call: grpc.StreamStreamMultiCallable[bytes, bytes] = channel.stream_stream(ADS)
        responses = call(iter(requests.get, b""), HANG_SECONDS)
        assert accept(next(responses))
        return Times(median_time(add, accept))
