"""Service registration for gunicorn, which closes its port before it calls any hook of a shutdown."""

from __future__ import annotations

from typing import Any

from ._errors import FolkmootError
from .sync import Registration

__all__ = ["drain_on_stop"]


def drain_on_stop(server: Any, registration: Registration) -> None:
    """Drain and deregister the instance on SIGTERM, while the workers still serve.

    Call it in the hook ``when_ready``, with the hook's argument. The stop is delayed by the ``drain`` time of
    the registration. SIGINT and SIGQUIT still stop gunicorn at once, and the instance then expires.
    """
    stop = server.handle_term

    def drain_and_stop() -> None:
        try:
            registration.__exit__(None, None, None)
        except FolkmootError as problem:
            server.log.warning("instance could not be deregistered, it expires after its TTL: %s", problem)
        stop()

    server.handle_term = drain_and_stop
