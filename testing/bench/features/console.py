"""The calls that the console's pages repeat. The suite `bench.console` times the pages in a browser."""

import contextlib
import http.client
import json

import inputs
from cases import Bench, Times, case, median_time
from harness import HANG_SECONDS, until


def rows_time(bench: Bench, name: str, rows: int, **arguments: str) -> Times:
    member = bench.member

    def call() -> bytes:
        with contextlib.closing(http.client.HTTPConnection(member.endpoint, timeout=HANG_SECONDS)) as connection:
            connection.request("POST", f"/console/api/{name}", json.dumps(arguments), {"Origin": member.url})
            return connection.getresponse().read()

    def is_whole(answer: bytes) -> bool:
        return len(json.loads(answer)["rows"]) == rows

    until(lambda: is_whole(call()))
    return Times(median_time(call, is_whole))


@case("List the services", interface="console", size=200, unit="services")
def services(bench: Bench) -> Times:
    inputs.register_all(bench, inputs.many_services(bench))
    return rows_time(bench, "services/list", bench.size)


@case("Show one service of many", interface="console", size=200, unit="services")
def one_of_many(bench: Bench) -> Times:
    inputs.register_all(bench, inputs.many_services(bench))
    return rows_time(bench, "services/instances", 3, namespace="default", service="s0")


@case("Show a large service", interface="console", size=100, unit="instances")
def large_service(bench: Bench) -> Times:
    inputs.register_all(bench, inputs.one_service(bench))
    return rows_time(bench, "services/instances", bench.size, namespace="default", service=inputs.SERVICE)
