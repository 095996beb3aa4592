"""A backend of the gateway, in FastAPI: ``FOLKMOOT_INSTANCE_ID=python-1 python backend.py``."""

import folkmoot
import uvicorn
from fastapi import FastAPI

# After a crash, the new process has another port, and takes over the old one's record.
lifecycle = folkmoot.Lifecycle[None]("greeter", drain=2, on_conflict="takeover")
app = FastAPI(lifespan=lifecycle.lifespan)


@app.get("/{path:path}")
async def greet() -> str:
    """Respond to any path."""
    return f"hello from {lifecycle.client.instance_id}, in Python"


# A request fails if the backend closes its idle connection just then. So leave that to the gateway, which
# waits 4 s.
uvicorn.run(app, port=0, log_level="warning", timeout_keep_alive=75)
