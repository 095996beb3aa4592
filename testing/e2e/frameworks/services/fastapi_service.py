import asyncio

import folkmoot
import work
from fastapi import FastAPI

lifecycle = folkmoot.Lifecycle("api", config=work.Settings)
app = FastAPI(lifespan=lifecycle.lifespan)


@app.get("/")
async def greet(seconds: float):
    await asyncio.sleep(seconds)
    return work.response(lifecycle.config.greeting)


@lifecycle.lead("leaders/api")
async def lead(leadership):
    with work.leading():
        await asyncio.Event().wait()


@lifecycle.every("jobs/api", work.SCHEDULE)
async def run(tick):
    with work.running(tick):
        await asyncio.sleep(work.TICK_SECONDS)
