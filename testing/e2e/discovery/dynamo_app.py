"""An NVIDIA Dynamo worker that echoes its requests, or a frontend that passes lines from a TCP port to the workers.

usage: dynamo_app.py worker | dynamo_app.py frontend PORT
"""

import asyncio
import contextlib
import sys

from dynamo.runtime import dynamo_worker

ENDPOINT = "shop.backend.generate"


@dynamo_worker()
async def worker(runtime):
    async def echo(request):
        yield request

    await runtime.endpoint(ENDPOINT).serve_endpoint(echo)


@dynamo_worker()
async def frontend(runtime, port):
    client = await runtime.endpoint(ENDPOINT).client()

    async def forward(reader, writer):
        with contextlib.closing(writer):
            line = await reader.readline()
            async for response in await client.generate(line.decode()):
                writer.write(response.data().encode())

    server = await asyncio.start_server(forward, "127.0.0.1", port)
    await server.serve_forever()


if __name__ == "__main__":
    role, *arguments = sys.argv[1:]
    asyncio.run({"worker": worker, "frontend": frontend}[role](*arguments))
