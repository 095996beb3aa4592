"""A Starlette service for any ASGI server, with a cleanup that takes a while."""

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator

import folkmoot
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse
from starlette.routing import Mount, Route
from steps import note

lifecycle = folkmoot.Lifecycle("api", config=dict)


@contextlib.asynccontextmanager
async def lifespan(_app: Starlette) -> AsyncIterator[None]:
    note("loaded")
    await asyncio.sleep(float(os.environ.get("WARM_UP_SECONDS", "0")))
    async with lifecycle.lifespan():
        yield
    await asyncio.sleep(0.5)
    note("cleaned")


async def greet(_request: Request) -> JSONResponse:
    return JSONResponse({"greeting": lifecycle.config["greeting"], "server": os.getpid()})


app = Starlette(routes=[Route("/", greet)], lifespan=lifespan)
# Starlette doesn't run the lifespan of a mounted application.
outer = Starlette(routes=[Mount("/", app)])


@lifecycle.every("jobs/api", "1s")
async def run(_tick: folkmoot.Tick) -> None:
    note("tick")
