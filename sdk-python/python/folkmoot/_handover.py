"""Keeps an instance up while its workers are replaced, for asyncio.

A worker that is told to stop keeps serving while its successors start. If it's still the last one when it
ends, and its supervisor keeps the port open, a stand-in holds the registration until a successor has it.
"""

from __future__ import annotations

import json
import logging
import os
import sys
import time
from contextlib import suppress
from typing import Any

from ._client import Client
from ._errors import FolkmootError
from ._os import children, is_locked_elsewhere
from ._registry import Registration
from ._scope import blocking
from ._servers import Server
from ._stand_in import Orders, spawn
from ._task import pause

log = logging.getLogger("folkmoot")

POLL_INTERVAL = 0.1
SUPERVISOR_WAIT = 2.0
"""Seconds in which a supervisor must show that it stops. systemd signals it and its workers at once."""
STAND_IN_WAIT = 20.0
"""Seconds for which a worker waits for its turn to leave, and for its stand-in."""
SERVING = ("up", "degraded")


async def workers(client: Client, key: str) -> dict[int, str]:
    """Return the health of each worker in an instance's record (R-19), by process id."""
    record = await client.get(key)
    with suppress(ValueError, LookupError, TypeError, AttributeError):
        entries = [
            entry.split() for entry in json.loads(record.value if record else "")["Metadata"]["workers"]
        ]
        return {int(entry[2].partition("@")[0]): entry[3] for entry in entries}
    return {}


class Handover:
    """The registration of one worker of a supervisor."""

    def __init__(
        self, server: Server, supervisor: int, client: Client, namespace: str, instance: dict[str, Any]
    ) -> None:
        """:param instance: the arguments of ``Registry.register`` that describe the instance."""
        self._server = server
        self._supervisor = supervisor
        self._client = client
        self._namespace = namespace
        self._instance = instance
        self._key = f"services/{namespace}/{instance['service']}/{instance['id']}"
        self._older_siblings = children(supervisor)

    async def wait_for_successors(self) -> None:
        """Wait while new workers start, and note in the server whether it goes on without this one."""
        server = self._server
        began = time.monotonic()
        while not (is_stopping := server.is_stopping()):
            waited = time.monotonic() - began
            is_decided = is_stopping is None or waited > SUPERVISOR_WAIT
            is_starting = await self._has_starting_sibling()
            if is_decided and (not is_starting or waited > server.successor_wait):
                # Without a successor and without a port that stays open, callers must move away.
                server.is_replaced = server.keeps_port if is_starting else is_stopping is False
                return
            await pause(POLL_INTERVAL)

    async def leave(self, registration: Registration) -> None:
        """Deregister this worker. If it's the last of a server that goes on, start a stand-in first."""
        server = self._server
        goes_on = (server.is_replaced or server.is_recycled()) and not server.is_stopping()
        if not (goes_on and server.keeps_port) or sys.platform == "win32":
            return await registration.deregister()

        # Workers leave one at a time, or each could rely on the other. Any file that they all have will do.
        with open(__file__, "rb") as turn:  # noqa: ASYNC230
            deadline = time.monotonic() + STAND_IN_WAIT
            while is_locked_elsewhere(turn.fileno()) and time.monotonic() < deadline:
                await pause(POLL_INTERVAL)
            try:
                await self._cover()
            except (FolkmootError, OSError) as error:
                log.warning("instance may be unregistered until the next worker has started: %s", error)
            return await registration.deregister()

    async def _has_starting_sibling(self) -> bool:
        siblings = await blocking(lambda: children(self._supervisor)) - self._older_siblings
        if siblings:
            with suppress(FolkmootError):
                healths = await workers(self._client, self._key)
                return any(healths.get(pid, "starting") == "starting" for pid in siblings)
        return bool(siblings)

    async def _cover(self) -> None:
        others = await workers(self._client, self._key)
        health = others.pop(os.getpid(), None)
        if health not in SERVING or any(other in SERVING for other in others.values()):
            return

        # The stand-in doesn't import the application, so it gets no health check and only plain mappings.
        instance = {name: value for name, value in self._instance.items() if name != "health"}
        instance |= {name: dict(instance.get(name) or {}) for name in ("attrs", "ports")}
        orders = Orders(
            client=self._client._options,
            namespace=self._namespace,
            instance={**instance, "status": health.upper()},
            key=self._key,
            supervisor=self._supervisor,
            port_inode=self._server.port_inode,
            predecessor=os.getpid(),
            turn_file=__file__,
        )
        process = spawn(orders)
        deadline = time.monotonic() + STAND_IN_WAIT
        while process.poll() is None:
            healths = await workers(self._client, self._key)
            if healths.get(process.pid) in SERVING:
                return
            if time.monotonic() > deadline:
                process.kill()
                raise TimeoutError("stand-in has not registered in time")
            await pause(POLL_INTERVAL)
