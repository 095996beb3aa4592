"""A Celery worker whose broker is a folder. Its job sends a task, which notes the configuration in the pool."""

import folkmoot.sync
from celery import Celery  # type: ignore[import-not-found]
from steps import note

lifecycle = folkmoot.sync.Lifecycle("api", config=dict, register=False)
app = Celery(broker="filesystem://")
app.conf.broker_transport_options = {"data_folder_in": "broker", "data_folder_out": "broker"}


@app.task  # type: ignore[untyped-decorator]
def greet() -> None:
    note(f"task {lifecycle.config['greeting']}")


@lifecycle.every("jobs/api", "1s")
def run(_tick: folkmoot.sync.Tick) -> None:
    greet.delay()
    note("tick")
