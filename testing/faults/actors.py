"""Drives the actors of the shared scenarios from Python. testing/conformance/README.md describes their operations."""

import itertools
import json
import shlex
import subprocess
import threading
from concurrent.futures import Future
from typing import Any

from harness import HANG_SECONDS, ROOT, Site

Response = dict[str, Any]


class Actor:
    """A process with one client of an SDK."""

    def __init__(self, site: Site, name: str, command: str) -> None:
        """Starts the process, which ends with the site."""
        self.name = name
        self._ids = itertools.count(1)
        self._pending: dict[int, Future[Response]] = {}
        self._writing = threading.Lock()

        with (site.folder / f"{name}.log").open("w") as log:
            self._process = subprocess.Popen(
                shlex.split(command),
                cwd=ROOT,
                env={**site.env, "FOLKMOOT_INSTANCE_ID": name, "FOLKMOOT_ACTOR_LOG": "1"},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
            )
        site.callback(self._process.wait)
        site.callback(self._process.kill)
        threading.Thread(target=self._read, daemon=True).start()

    def start(self, operation: str, save: str | None = None, **arguments: object) -> Future[Response]:
        """Starts an operation. Its response has either a `result` or an `error`."""
        response: Future[Response] = Future()
        number = next(self._ids)
        request = {"id": number, "op": operation, "args": arguments} | ({"save": save} if save else {})
        with self._writing:
            self._pending[number] = response
            print(json.dumps(request), file=self._process.stdin, flush=True)
        return response

    def succeeds(self, operation: str, **arguments: object) -> bool:
        """Runs an operation, and returns whether it had no error."""
        return "result" in self.start(operation, None, **arguments).result(HANG_SECONDS)

    def call(self, operation: str, save: str | None = None, **arguments: object) -> Response:
        """Runs an operation that must succeed, and returns its result."""
        response = self.start(operation, save, **arguments).result(HANG_SECONDS)
        if "result" not in response:
            raise RuntimeError(f"operation failed actor={self.name} op={operation} response={response}")
        result: Response = response["result"]
        return result

    def _read(self) -> None:
        for line in self._process.stdout or []:
            response = json.loads(line)
            self._pending.pop(response["id"]).set_result(response)
