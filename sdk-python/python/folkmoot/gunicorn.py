"""Service registration for gunicorn.

It opens its port before a worker serves, and closes it before it calls any hook of a shutdown.
"""

from __future__ import annotations

from typing import Any

from ._errors import FolkmootError
from ._serving import Announcer
from ._types import Health
from .sync import Registration, Registry

__all__ = ["register"]


def register(server: Any, registry: Registry, service: str, **options: Any) -> Registration:
    """Register an instance that is announced when a worker serves, and drained on SIGTERM.

    Call it in the hook ``when_ready``, with the hook's argument. The options are those of
    ``Registry.register``, except ``status``. The stop is delayed by their ``drain`` time. SIGINT and SIGQUIT
    still stop gunicorn at once, and the instance then expires.
    """
    # With `reuse_port`, only the workers have sockets.
    addresses = [listener.getsockname() for listener in server.LISTENERS] or server.cfg.address
    announcer = Announcer(addresses, options.pop("health", None))
    registration = registry.register(service, status=Health.STARTING, health=announcer.check(), **options)
    announcer.start(registration.set_health)

    stop = server.handle_term

    def drain_and_stop() -> None:
        announcer.cancel()
        try:
            registration.__exit__(None, None, None)
        except FolkmootError as problem:
            server.log.warning("instance could not be deregistered, it expires after its TTL: %s", problem)
        stop()

    server.handle_term = drain_and_stop
    return registration
