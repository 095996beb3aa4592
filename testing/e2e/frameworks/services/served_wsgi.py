"""A Flask service for any WSGI server."""

import os

import folkmoot.sync
from flask import Flask  # type: ignore[import-not-found]
from steps import note

lifecycle = folkmoot.sync.Lifecycle("api", config=dict)
app = Flask(__name__)


@app.get("/")  # type: ignore[untyped-decorator]
def greet() -> dict[str, object]:
    return {"greeting": lifecycle.config["greeting"], "server": os.getpid()}


@lifecycle.every("jobs/api", "1s")
def run(_tick: folkmoot.sync.Tick) -> None:
    note("tick")


if __name__ == "__main__":
    app.run(port=int(os.environ["PORT"]))
