"""Sends requests and runs programs, with time limits, and keeps each secret from the programs that do not need it."""

import os
import subprocess
import time
import urllib.error
import urllib.request
from http import HTTPStatus
from http.client import HTTPException

from .contents import Failure

SECRETS = ["SIGNING_KEY", "GITHUB_TOKEN", "MAVEN_TOKEN", "PYPI_TOKEN", "NPM_TOKEN", "CRATES_TOKEN", "GEMS_TOKEN"]
REQUEST_SECONDS = 300
COMMAND_SECONDS = 1800
# Maven Central takes up to an hour to serve a new version.
WAIT_SECONDS = 2 * 3600
PAUSE_SECONDS_MAX = 60
ERROR_BYTES_MAX = 2000


class Unavailable(Failure):
    """A failure that may pass."""


def run(*words, cwd=None, stdin="", **variables):
    """Returns the standard output of a program."""
    command = list(map(str, words))
    env = {name: value for name, value in os.environ.items() if name not in SECRETS} | variables
    done = subprocess.run(
        command, cwd=cwd, env=env, input=stdin, capture_output=True, text=True, timeout=COMMAND_SECONDS
    )
    if done.returncode:
        raise Failure(f"command failed: {' '.join(command)}\n{done.stdout}{done.stderr}")
    return done.stdout


def request(url, method="GET", body=None, authorization=None, content_type="application/octet-stream"):
    """Returns the body of the response, which is empty if a GET finds nothing."""
    headers = {"User-Agent": "folkmoot-publish", "Accept": "*/*"}
    if body:
        headers["Content-Type"] = content_type
    message = urllib.request.Request(url, body, headers, method=method)
    if authorization:
        message.add_unredirected_header("Authorization", authorization)

    try:
        with urllib.request.urlopen(message, timeout=REQUEST_SECONDS) as response:
            return response.read()
    except urllib.error.HTTPError as error:
        if method == "GET" and error.code == HTTPStatus.NOT_FOUND:
            return b""
        may_pass = error.code >= HTTPStatus.INTERNAL_SERVER_ERROR or error.code == HTTPStatus.TOO_MANY_REQUESTS
        text = f"request rejected status={error.code} url={url} response={error.read(ERROR_BYTES_MAX)}"
        raise (Unavailable if may_pass else Failure)(text) from None
    except (OSError, HTTPException) as error:
        raise Unavailable(f"request failed: {error} url={url}") from None


def wait_for(event, has_happened):
    start = time.monotonic()
    pause = 1
    while time.monotonic() - start < WAIT_SECONDS:
        try:
            if has_happened():
                return
        except Unavailable as error:
            say(error)
        say(f"waiting until {event} seconds={time.monotonic() - start:.0f}")
        time.sleep(pause)
        pause = min(2 * pause, PAUSE_SECONDS_MAX)
    raise Failure(f"gave up waiting until {event}: run this job again seconds={WAIT_SECONDS}")


def say(message):
    """Prints a message without the secrets, which the error of a registry could repeat."""
    text = str(message)
    for secret in filter(None, map(os.environ.get, SECRETS)):
        text = text.replace(secret, "***")
    print(f"publish: {text}", flush=True)
