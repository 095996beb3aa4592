"""Runs the example: two sites copy each other's instances, and the east fails over and is drained."""

from __future__ import annotations

import json
import time
from contextlib import closing
from urllib.error import URLError
from urllib.request import ProxyHandler, build_opener

from stage import PATIENCE, Program, Stage, Store, rust

EAST_ADDRESS = "10.1.0.7"
WEST_ADDRESS = "10.2.0.7"


def answer(agent: str, path: str) -> list[str]:
    """Return the addresses in a response of Consul's API, or none while the agent is starting."""
    try:
        with build_opener(ProxyHandler({})).open(f"http://{agent}{path}", timeout=PATIENCE) as response:
            return [entry["Service"]["Address"] for entry in json.load(response)]
    except URLError:
        return []


def play(stage: Stage) -> None:
    """Use the stage's store as the east, and start another one as the west."""
    with closing(Store("folkmoot")) as west:
        play_between(stage, stage.endpoints, west.endpoint)


def play_between(stage: Stage, east: str, west: str) -> None:
    """Link the stores at these endpoints, and check each answer of an agent in the east."""

    def start(name: str, site: str, words: str) -> Program:
        return stage.start(name, [*rust("folkmoot"), "--endpoints", site, *words.split()])

    def register(name: str, site: str, address: str) -> Program:
        words = f"registry register api {address}:8080 --id {name} --drain 1s"
        instance = start(name, site, words)
        instance.expect(name)
        return instance

    def run(site: str, words: str, expected: str) -> None:
        stage.say(f"folkmoot {words}")
        start("operator", site, words).expect(expected)

    def expect(address: str, namespace: str = "default") -> None:
        deadline = time.monotonic() + PATIENCE
        while answer(agent, f"/v1/health/service/api?passing&dc={namespace}") != [address]:
            assert time.monotonic() < deadline, f"the agent does not answer with {address}"
            time.sleep(0.1)
        stage.say(f"the agent in the east answers with {address} for api in {namespace}")

    stage.say("each site has one instance of api, and a link from the other site")
    local = register("api-east", east, EAST_ADDRESS)
    register("api-west", west, WEST_ADDRESS)
    link = start("link-east", east, f"link --from {west} --as west")
    start("link-west", west, f"link --from {east} --as east")
    copies_in_west = start("west", west, "registry watch api --namespace east")
    copies_in_west.expect("api-east@east")

    flags = "--failover west --failback-delay 3s"
    listeners = "--http-listen 127.0.0.1:0 --dns-listen off --xds-listen off"
    started = start("agent", east, f"agent {flags} {listeners} --data-dir {stage.folder / 'agent'}")
    agent = started.expect(r'"http":"([^"]+)"')[1]
    expect(WEST_ADDRESS, "west")
    expect(EAST_ADDRESS)

    stage.say("the east loses its instance, and calls go to the west")
    local.terminate()
    expect(WEST_ADDRESS)
    stage.say("the instance returns, and calls follow after three seconds")
    register("api-east", east, EAST_ADDRESS)
    expect(EAST_ADDRESS)

    copies_in_west.skip()
    run(east, "site drain", "is drained")
    expect(WEST_ADDRESS)
    copies_in_west.expect("DEGRADED")
    run(east, "site drain --undo", "is not drained")
    expect(EAST_ADDRESS)

    copies_in_west.terminate()
    link.terminate()
    run(east, "link delete west", "deleted")
