"""The settings and URLs of a Django project, whose lifecycle is imported with its views."""

import os

import folkmoot.sync
from django.http import HttpRequest, JsonResponse  # type: ignore[import-untyped]
from django.urls import path  # type: ignore[import-untyped]
from steps import note

ALLOWED_HOSTS = ["127.0.0.1"]
ROOT_URLCONF = __name__

lifecycle = folkmoot.sync.Lifecycle("api", config=dict)


def greet(_request: HttpRequest) -> JsonResponse:
    return JsonResponse({"greeting": lifecycle.config["greeting"], "server": os.getpid()})


@lifecycle.every("jobs/api", "1s")
def run(_tick: folkmoot.sync.Tick) -> None:
    note("tick")


urlpatterns = [path("", greet)]
