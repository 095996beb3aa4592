"""A service whose configuration is updated from the store, in Python: ``service.py ENDPOINTS CACHE``.

The configuration is typed and validated. If it is invalid, the service keeps the last valid one. If the store
is unreachable, the service starts with the last valid one from the directory CACHE.
"""

import asyncio
import json
import sys
from dataclasses import asdict, dataclass

import folkmoot


@dataclass(frozen=True)
class Settings:
    """The configuration. Each field is an item of the namespace."""

    greeting: str
    timeout_ms: int = 500


def validate(_: Settings | None, new: Settings) -> None:
    """Reject values that have the right type, but are out of range."""
    if not 1 <= new.timeout_ms <= 60_000:
        raise ValueError(f"timeout_ms must be from 1 to 60000, not {new.timeout_ms}")


async def main(endpoints: str, cache: str) -> None:
    """Print each change of the configuration."""
    # No `async with`: it would wait for the store, and the service must be able to start without it.
    client = folkmoot.Client(endpoints)
    shop = client.config("example-shop")
    async with shop.typed(
        Settings, validate=validate, cache_dir=cache, initial_timeout=2, id="python"
    ) as config:
        async for event in config.events():
            if isinstance(event, folkmoot.ConfigChange):
                print(f"using {json.dumps(asdict(event.new))} from {event.source}", flush=True)
            elif isinstance(event, folkmoot.ConfigHeard):
                stale = "store unreachable, configuration may be stale"
                print("store reachable again" if event.heard else stale, flush=True)
            else:
                print(f"rejected: {event.error}", flush=True)
                print(f"keeping {json.dumps(asdict(config.current))}", flush=True)


asyncio.run(main(*sys.argv[1:3]))
