"""The time from one new instance to the file that lists all services, beside consul-template on Consul."""

import json
import os
import statistics
import time
from collections.abc import Callable
from pathlib import Path

from cases import Bench, Times, case
from consul import Consul
from harness import HANG_SECONDS, HOST, Failure, until

OURS = "{% for name in services() %}{% for one in service(name) %}{{ one.addr }}\n{% endfor %}{% endfor %}"
THEIRS = "{{ range services }}{{ range service .Name }}{{ .Address }}:{{ .Port }}\n{{ end }}{{ end }}"
CHANGES = 5
PAUSE_SECONDS = 1.5
"""Both programs limit the rate of their updates."""
POLL_SECONDS = 0.0005

Register = Callable[[str, int], object]
"""Adds an instance with this port to a service."""


def wait_for_rename(file: Path, before: int) -> None:
    """Waits until the file has another inode. `until` polls too slowly for this."""
    deadline = time.monotonic() + HANG_SECONDS
    while file.stat().st_ino == before:
        if time.monotonic() > deadline:
            raise Failure(f"file was not replaced file={file}")
        time.sleep(POLL_SECONDS)


def latency(bench: Bench, register: Register, changed: list[int], file: Path, *command: object) -> float:
    """Returns the median time from the end of a registration until the command has replaced the file."""
    for index in range(bench.size):
        register(f"s{index}", 1)
    process = bench.site.spawn(*command, log=file.with_suffix(".log"))
    until(lambda: file.read_text().count(f"{HOST}:1\n") == bench.size)

    seconds = []
    for port, index in enumerate(changed, 2):
        time.sleep(PAUSE_SECONDS)
        before = file.stat().st_ino
        register(f"s{index}", port)
        began = time.perf_counter()
        wait_for_rename(file, before)
        seconds.append(time.perf_counter() - began)
        assert f"{HOST}:{port}\n" in file.read_text()
    process.kill()
    return statistics.median(seconds)


def with_folkmoot(bench: Bench, changed: list[int]) -> float:
    def register(service: str, port: int) -> None:
        bench.member.put(f"services/default/{service}/{port}", json.dumps({"Addr": f"{HOST}:{port}"}))

    (bench.site.folder / "ours.j2").write_text(OURS)
    command = [bench.site.folkmoot, "--endpoints", bench.member.endpoint, "render", "ours.j2:ours"]
    return latency(bench, register, changed, bench.site.folder / "ours", *command)


def with_consul(bench: Bench, changed: list[int]) -> float:
    consul = Consul(bench)

    def register(service: str, port: int) -> None:
        consul.register(f"node-{service}", service, HOST, port)

    (bench.site.folder / "theirs.tpl").write_text(THEIRS)
    command = [os.environ["CONSUL_TEMPLATE"], f"-consul-addr={HOST}:{consul.http}", "-template=theirs.tpl:theirs"]
    return latency(bench, register, changed, bench.site.folder / "theirs", *command)


@case("`render` after one change", interface="command line", peer="consul-template", size=200, unit="services")
def one_change(bench: Bench) -> Times:
    changed = [bench.random.randrange(bench.size) for _ in range(CHANGES)]
    return Times(with_folkmoot(bench, changed), with_consul(bench, changed))
