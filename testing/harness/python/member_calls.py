"""Calls to a member's JSON gateway and console that the tests of several folders make."""

import json
import urllib.request
from typing import Any

from harness import HANG_SECONDS, ErrorResponse, Member


def refusal(member: Member, path: str, token: str | None = None, **fields: object) -> str:
    """Returns the message of a call's error, or an empty text if it succeeds."""
    try:
        member.call(path, token, **fields)
    except ErrorResponse as error:
        return str(json.loads(error.body)["message"])
    return ""


def console(member: Member, name: str, arguments: object, cookie: str = "") -> tuple[Any, str]:
    """Calls the console as if through a load balancer. Returns the result, and the cookie that the call has set."""
    headers = {"Host": "localhost", "Origin": "http://localhost", "Cookie": cookie}
    request = urllib.request.Request(f"{member.url}/console/api/{name}", json.dumps(arguments).encode(), headers)
    without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with without_proxy.open(request, timeout=HANG_SECONDS) as response:
        return json.load(response), response.headers.get("Set-Cookie", "").partition(";")[0]
