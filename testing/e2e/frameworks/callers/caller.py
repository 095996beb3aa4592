"""Calls services with httpx, httpx-async or requests. `calls.py` describes the lines that it reads and writes."""

import asyncio
import functools
import json
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any

import folkmoot.httpx
import folkmoot.requests
import httpx
import requests

Call = dict[str, Any]
Answer = tuple[int, bytes, object]


def upload(call: Call) -> Iterator[bytes]:
    yield from (chunk.encode() for chunk in call["chunks"])
    if call["break_upload"]:
        raise OSError("upload broke")


async def async_upload(call: Call) -> AsyncIterator[bytes]:
    for chunk in upload(call):
        yield chunk


def body(call: Call, stream: Callable[[Call], object]) -> Any:
    return stream(call) if call["chunks"] else call["body"] or None


@functools.cache
def httpx_client(service: str) -> httpx.Client:
    return httpx.Client(mounts={f"all://{service}": folkmoot.httpx.Transport(service)}, follow_redirects=True)


@functools.cache
def async_client(service: str) -> httpx.AsyncClient:
    mounts = {f"all://{service}": folkmoot.httpx.AsyncTransport(service)}
    return httpx.AsyncClient(mounts=mounts, follow_redirects=True)


@functools.cache
def session(service: str) -> requests.Session:
    made = requests.Session()
    adapter = folkmoot.requests.Adapter(service)
    made.mount(f"http://{service}", adapter)
    made.mount(f"https://{service}", adapter)
    return made


def with_httpx(call: Call) -> Answer:
    options = {"headers": call["headers"], "content": body(call, upload), "timeout": call["timeout"]}
    with httpx_client(call["service"]).stream(call["method"], call["url"], **options) as response:
        content = next(response.iter_bytes()) if call["first_chunk"] else response.read()
        return response.status_code, content, response.url


async def with_async_httpx(call: Call) -> Answer:
    options = {"headers": call["headers"], "content": body(call, async_upload), "timeout": call["timeout"]}
    async with async_client(call["service"]).stream(call["method"], call["url"], **options) as response:
        content = await anext(response.aiter_bytes()) if call["first_chunk"] else await response.aread()
        return response.status_code, content, response.url


def with_requests(call: Call) -> Answer:
    options = {"headers": call["headers"], "data": body(call, upload), "timeout": call["timeout"]}
    with session(call["service"]).request(call["method"], call["url"], stream=True, **options) as response:
        content = next(response.iter_content(None)) if call["first_chunk"] else response.content
        return response.status_code, content, response.url


def in_loop(call: Call) -> Answer:
    return loop.run_until_complete(asyncio.wait_for(with_async_httpx(call), call["cancel"] or None))


loop = asyncio.new_event_loop()
send, own_error = {
    "httpx": (with_httpx, httpx.TransportError),
    "httpx-async": (in_loop, httpx.TransportError),
    "requests": (with_requests, requests.RequestException),
}[sys.argv[1]]

for line in sys.stdin:
    try:
        status, content, url = send(json.loads(line))
        result = {"status": status, "body": content.decode(), "url": str(url)}
    except Exception as error:
        result = {"error": repr(error), "is_own_error": isinstance(error, own_error)}
    print(json.dumps(result), flush=True)
