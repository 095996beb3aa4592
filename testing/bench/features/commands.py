"""Commands from their start to their exit. etcdctl calls the same member."""

import dataclasses
import json
from collections.abc import Callable

import inputs
from cases import Bench, Times, case, etcd_tool, median_time
from inputs import CONFIG

INTERFACE = "command line"
PEER = "etcdctl"


def alone(bench: Bench, is_right: Callable[[str], bool], *words: object, **options: object) -> float:
    return median_time(lambda: bench.member.run(*words, **options), is_right)


def beside_etcdctl(bench: Bench, is_right: Callable[[str], bool], *words: object) -> Times:
    return Times(alone(bench, is_right, *words), alone(bench, is_right, *words, program=etcd_tool("etcdctl")))


@case("`put`", interface=INTERFACE, peer=PEER, size=10, unit="kB")
def put(bench: Bench) -> Times:
    value = bench.random.randbytes(bench.size * 500).hex()
    return beside_etcdctl(bench, lambda output: output == "OK\n", "put", "key", value)


@case("`get --prefix`", interface=INTERFACE, peer=PEER, size=5_000, unit="keys")
def get_prefix(bench: Bench) -> Times:
    inputs.put_all(bench.member.endpoint, ((f"keys/{name}", value) for name, value in inputs.items_of(bench)))
    return beside_etcdctl(bench, lambda output: output.count("keys/") == bench.size, "get", "keys/", "--prefix")


@case("`registry list`", interface=INTERFACE, size=200, unit="services")
def registry_list(bench: Bench) -> Times:
    inputs.register_all(bench, inputs.many_services(bench))
    return Times(alone(bench, lambda output: len(json.loads(output)) == bench.size, "registry", "list", "-w", "json"))


@case("`config get`", interface=INTERFACE, size=100, unit="items")
def config_get(bench: Bench) -> Times:
    inputs.publish_all(bench)
    return Times(alone(bench, lambda output: len(json.loads(output)) == bench.size, "config", "get", CONFIG, "--tree"))


@case("`config apply`", interface=INTERFACE, size=10, unit="items")
def config_apply(bench: Bench) -> Times:
    # An unchanged folder makes no release, so two of them alternate.
    folders = [bench.site.folder / name for name in ("first", "second")]
    for folder in folders:
        folder.mkdir()
        for name, value in inputs.items_of(bench):
            (folder / name).write_bytes(value)

    def apply() -> str:
        folders.reverse()
        return bench.member.run("config", "apply", folders[0], "--namespace", CONFIG)

    def is_applied(_: str) -> bool:
        tree = json.loads(bench.member.run("config", "get", CONFIG, "--tree"))
        return bool(tree == {file.name: file.read_text() for file in folders[0].iterdir()})

    return Times(median_time(apply, is_applied))


def problems(bench: Bench, instances: list[inputs.Instance]) -> Times:
    """Times `problems` while every tenth of the services `s0`, `s1` and so on is down."""
    failed = [one for one in instances if one.service.endswith("0")]
    healthy = [one for one in instances if not one.service.endswith("0")]
    inputs.register_all(bench, healthy + [dataclasses.replace(one, health="DOWN") for one in failed])
    for environment in {one.environment or "" for one in failed}:
        bench.member.run("problems", "threshold", "service-down", "0s", f"--environment={environment}")
    count = len({(one.environment, one.service) for one in failed})

    def has_all(output: str) -> bool:
        return [problem["kind"] for problem in json.loads(output)] == ["service-down"] * count

    return Times(alone(bench, has_all, "problems", "-w", "json", fails=True))


@case("`problems`", interface=INTERFACE, size=200, unit="services")
def problems_of_services(bench: Bench) -> Times:
    return problems(bench, inputs.many_services(bench))


@case("`problems`", interface=INTERFACE, size=10, unit="environments")
def problems_of_environments(bench: Bench) -> Times:
    ten = inputs.instances_of(bench, [f"s{index}" for index in range(10)])
    return problems(bench, [dataclasses.replace(one, environment=f"e{n}") for n in range(bench.size) for one in ten])
