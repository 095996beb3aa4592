"""Uses the recipes together with a process of another release. `test_upgrades.py` runs one with each SDK.

usage: sdk_peer.py ENDPOINTS NAME OTHER

It prints `ready` once it has met the other one in each recipe, and counts under a shared lock until `stop` exists.
"""

import sys
import time
from collections.abc import Callable
from dataclasses import dataclass

import folkmoot
from folkmoot.sync import Client

PAUSE_SECONDS = 0.05


@dataclass
class Settings:
    """A configuration with an encrypted secret."""

    password: str = ""


def wait_for(condition: Callable[[], object]) -> None:
    """Polls until the condition holds. The test limits the time."""
    while not condition():
        time.sleep(PAUSE_SECONDS)


def main() -> None:
    """Prints the number of its increments at the end."""
    endpoints, name, other = sys.argv[1:]
    with Client(endpoints) as client, client.registry("prod").register(name, host="192.0.2.1", port=80, drain=0):
        balancer = client.registry("prod").balancer(other)
        client.config(name).set("password", f"of {name}")
        config = client.config(other).typed(Settings)
        wait_for(lambda: balancer.instances and config.current.password == f"of {other}")
        print("ready", flush=True)

        count = 0
        while not client.get("stop"):
            try:
                with client.lock("locks/counter") as guard:
                    stored = client.get("counter")
                    guard.txn().put("counter", (stored.value if stored else b"") + name[0].encode()).commit()
                count += 1
            except folkmoot.FolkmootError as error:
                print("error:", error, file=sys.stderr, flush=True)
            time.sleep(PAUSE_SECONDS)
        print("counted", count, flush=True)


if __name__ == "__main__":
    main()
