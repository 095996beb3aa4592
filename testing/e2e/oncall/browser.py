"""Calls the console as its pages do."""

import json
import time
import urllib.request

from harness import HANG_SECONDS

LOAD_SECONDS_MAX = 300


def console(url, name, browser=None, **arguments):
    """Makes a call of the console, and repeats it during a first read, as a page does."""
    headers = {"Origin": url, "Content-Type": "application/json"}
    request = urllib.request.Request(f"{url}/console/api/{name}", json.dumps(arguments).encode(), headers)

    def call():
        with (browser or new_browser()).open(request, timeout=HANG_SECONDS) as response:
            return json.load(response)

    end = time.monotonic() + LOAD_SECONDS_MAX
    while (result := call()) and result.get("is_loading"):
        assert time.monotonic() < end
    return result


def new_browser(tls=None):
    return urllib.request.build_opener(
        urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor(), urllib.request.HTTPSHandler(context=tls)
    )
