"""The tour's Python service, which has a setting, a leader and a job."""

import asyncio

import folkmoot
import folkmoot.httpx
import httpx
from fastapi import FastAPI
from pydantic import BaseModel, Field


class Settings(BaseModel):
    """What you can change while the service runs."""

    discount: int = Field(default=0, ge=0, le=100, description="Percent off")


lifecycle = folkmoot.Lifecycle("prices", config=Settings)
app = FastAPI(lifespan=lifecycle.lifespan)
http = httpx.AsyncClient(mounts={"http://shop": folkmoot.httpx.AsyncTransport("shop", lifecycle=lifecycle)})


@app.get("/tea")
async def price() -> float:
    """Apply the current discount."""
    return 5 * (100 - lifecycle.config.discount) / 100


@lifecycle.lead("apps/prices/importer")
async def import_prices(leadership: folkmoot.Leadership) -> None:
    """Run all the time, in one instance."""
    while True:
        await leadership.txn().put("apps/prices/imported-by", lifecycle.client.instance_id).commit()
        await asyncio.sleep(1)


@lifecycle.every("apps/prices/report", "2s")
async def report(tick: folkmoot.Tick) -> None:
    """Run once every two seconds, however many instances there are."""
    response = await http.get("http://shop/visits")
    await tick.txn().put("apps/prices/visits", response.raise_for_status().text).commit()
