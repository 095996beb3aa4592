"""Health checks and balancers, which do not wait. The asyncio and blocking clients share them."""

from __future__ import annotations

import asyncio
import inspect
import logging
from collections.abc import Callable
from concurrent.futures import CancelledError, Future
from contextlib import suppress
from types import TracebackType
from typing import Any

from . import _convert as conv
from . import _encode as enc
from . import _native as native
from ._encode import Text
from ._requests import health
from ._typed import in_loop
from ._types import Instance

log = logging.getLogger("folkmoot")


def _answer(probe: native.Probe, result: object) -> None:
    """Report the result of a check: a health, or a health and its reason."""
    status, reason = result if isinstance(result, tuple) and len(result) == 2 else (result, "")
    reason = enc.text(reason, "reason of the health check", empty=True)
    probe.answer(health(status, "health check result"), reason)


def _raised(error: BaseException) -> str:
    """Return the reason for a check that has raised. It omits the message, which can be secret."""
    return f"check raised {type(error).__name__}"


def prober(check: object, loop: asyncio.AbstractEventLoop | None) -> Callable[[native.Probe], None] | None:
    """Return the function that runs a health check. A thread of the native part calls it."""
    if check is None:
        return None
    if not callable(check):
        raise TypeError(f"health must be a callable, not {type(check).__name__}")
    if loop is None and inspect.iscoroutinefunction(check):
        raise TypeError("health must not be a coroutine function in folkmoot.sync, use folkmoot.Client")
    asked: Callable[[], Any] = check

    def probe(probe: native.Probe) -> None:
        # A check that raises counts as down, and the exception is logged.
        try:
            answer = asked()
            if not inspect.isawaitable(answer):
                _answer(probe, answer)
                return
            verdict = in_loop(answer, loop)
        except Exception as error:
            log.exception("health check failed, counting it as down")
            probe.answer("DOWN", _raised(error))
            return

        def done(verdict: Future[Any]) -> None:
            try:
                _answer(probe, verdict.result())
            except (CancelledError, asyncio.CancelledError):
                # The event loop of the check has ended.
                probe.answer("DOWN", "check was cancelled")
            except BaseException as error:
                log.exception("health check failed, counting it as down")
                probe.answer("DOWN", _raised(error))

        verdict.add_done_callback(done)

    return probe


def pinger(loop: asyncio.AbstractEventLoop | None) -> Callable[[native.Probe], None] | None:
    """Return the function with which a thread of the native part detects that the event loop is blocked."""
    if loop is None:
        return None

    def ping(probe: native.Probe) -> None:
        # A leadership can outlive the loop in which it was won.
        with suppress(RuntimeError):
            loop.call_soon_threadsafe(probe.answer, "UP", "")

    return ping


class Pick:
    """An instance that was picked for one call.

    In a ``with`` block, an exception counts as a failure of the instance. Otherwise call ``ok()``, ``fail()``
    or ``done()``. Without any report, the call counts as a success. Only the first report counts.
    """

    def __init__(self, pick: native.Pick) -> None:
        self._native = pick
        self._instance: Instance | None = None

    def __repr__(self) -> str:
        return f"Pick({self.addr!r})"

    @property
    def instance(self) -> Instance:
        """The picked instance."""
        # Building it takes longer than the pick, and most callers need only the address.
        if self._instance is None:
            self._instance = conv.instance(self._native.instance())
        return self._instance

    @property
    def addr(self) -> str:
        """The address of the instance, as ``host:port``."""
        return self._native.addr()

    def done(self, success: bool, latency: float | None = None) -> None:
        """Report the result of the call. ``latency`` (seconds) defaults to the time since the pick."""
        self._native.finish(enc.flag(success, "success"), enc.optional_seconds(latency, "latency"))

    def ok(self) -> None:
        """Report that the call succeeded."""
        self.done(True)

    def fail(self) -> None:
        """Report that the call failed because of the instance."""
        self.done(False)

    def __enter__(self) -> Pick:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        # A cancellation or Ctrl-C is not a failure of the instance.
        self._native.finish(not isinstance(error, Exception), None)


class Balancer:
    """Selects instances of a service, without waiting.

    While the store is unreachable, it uses the last known instances. It avoids an instance for a while after
    calls to it have failed.
    """

    def __init__(self, balancer: native.Balancer) -> None:
        self._native = balancer

    def pick(self, key: Text | None = None) -> Pick:
        """Select an instance, or raise ``NoInstances``. ``key`` is used only by the policy ``ring_hash``."""
        return Pick(self._native.pick(None if key is None else enc.data(key, "key")))

    @property
    def instances(self) -> tuple[Instance, ...]:
        """The last known instances."""
        return conv.instances(self._native.instances())
