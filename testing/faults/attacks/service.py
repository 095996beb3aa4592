"""A service that follows the instances and the configuration of a healthy service, and those of a hostile tenant.

usage: service.py HOST:PORT HEALTHY HOSTILE

It answers each HTTP request with its view of the healthy service. The generator of attacks embeds this file.
"""

import asyncio
import contextlib
import sys
from dataclasses import dataclass

import folkmoot


@dataclass(frozen=True)
class Settings:
    marker: str = ""


async def main(address: str, healthy: str, hostile: str) -> None:
    async with folkmoot.Client() as client, contextlib.AsyncExitStack() as stack:
        settings = await stack.enter_async_context(client.config(healthy).typed(Settings, initial_timeout=60))
        try:
            await stack.enter_async_context(client.config(hostile).typed(Settings, initial_timeout=60))
        except (folkmoot.InvalidConfig, folkmoot.Rejected) as error:
            print("the tenant's configuration is refused:", error, file=sys.stderr)

        # Like a gateway, the service keeps every instance that the SDK delivers.
        services: dict[str, dict[str, folkmoot.Instance]] = {healthy: {}}

        async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            with contextlib.closing(writer):
                await reader.readuntil(b"\r\n\r\n")
                writer.write(f"HTTP/1.0 200 OK\r\n\r\n{settings.current.marker} {list(services[healthy])}".encode())
                await writer.drain()

        host, port = address.split(":")
        await stack.enter_async_context(await asyncio.start_server(respond, host, int(port)))
        async with client.registry("default").subscribe_all() as events:
            async for event in events:
                for instance in event.removed:
                    del services[instance.service][instance.id]
                for instance in event.added + event.updated:
                    services.setdefault(instance.service, {})[instance.id] = instance


asyncio.run(main(*sys.argv[1:]))
