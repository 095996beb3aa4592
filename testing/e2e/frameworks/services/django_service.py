import time

import folkmoot.sync
import work
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import JsonResponse
from django.urls import path

lifecycle = folkmoot.sync.Lifecycle("api", config=work.Settings)


def greet(request):
    time.sleep(float(request.GET["seconds"]))
    return JsonResponse(work.response(lifecycle.config.greeting))


@lifecycle.lead("leaders/api")
def lead(leadership):
    with work.leading():
        leadership.lost()


@lifecycle.every("jobs/api", work.SCHEDULE)
def run(tick):
    with work.running(tick):
        time.sleep(work.TICK_SECONDS)


urlpatterns = [path("", greet)]
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["127.0.0.1"])
application = get_wsgi_application()
