"""What the adapters for HTTP clients share. They report what they see, and the native part decides."""

from __future__ import annotations

import asyncio
import inspect
import os
import re
from collections.abc import AsyncIterable, AsyncIterator, Callable, Generator, Iterable, Iterator, Mapping
from concurrent import futures
from contextlib import contextmanager
from functools import partial
from threading import Thread
from time import monotonic
from typing import Any, Generic, Literal, TypeVar

from . import _encode as enc
from . import _native as native
from . import sync
from ._balancer import Balancer
from ._errors import FolkmootError
from ._lifecycle import Lifecycle
from ._registry import Registry
from ._requests import policy

AnyRegistry = Registry | sync.Registry
AnyLifecycle = Lifecycle[Any] | sync.Lifecycle[Any]
Failure = Literal["unsent", "broken", "timeout", "caller"]
_T = TypeVar("_T")

CONNECT_TIMEOUT = native.http_connect_timeout()
"""Seconds for which an attempt waits for its connection, at most."""

_WAIT_FACTOR = 1.1
"""Stretches a request's wait for the instances. httpx's default timeout equals the wait for the store,
and would otherwise end just before the cache is read."""

_HOST_NAME = re.compile(r"[\w.~!$&'()*+,;=-]+", re.ASCII)
"""The characters that RFC 3986 allows in a host name without an escape."""


class NoInstanceError(Exception):
    """A request has found no instance. An adapter raises its client's error with the same message."""

    def __init__(self, service: str, cause: object, *, is_timeout: bool = False) -> None:
        super().__init__(f'call failed service="{service}": {cause}')
        self.is_timeout = is_timeout


class PerProcess(Generic[_T]):
    """A value for each process, because a forked child must not use the connections of its parent."""

    def __init__(self, make: Callable[[], _T]) -> None:
        self._make = make
        self._values = {os.getpid(): make()}

    def get(self) -> _T:
        """Return this process's value, after making it if there is none."""
        pid = os.getpid()
        return self._values.get(pid) or self._values.setdefault(pid, self._make())

    def pop(self) -> _T | None:
        """Remove and return this process's value."""
        return self._values.pop(os.getpid(), None)


def _blocking(registry: AnyRegistry) -> sync.Registry:
    """Return the registry for threads. The two classes have the same attributes."""
    twin = object.__new__(sync.Registry)
    vars(twin).update(vars(registry))
    return twin


class _Opening:
    """The first read of the instances. It outlasts a request that gives up, or none might reach the cache."""

    def __init__(self, owner: object, read: Callable[[], Balancer]) -> None:
        self.owner = owner
        self.balancer: Balancer | None = None
        self.has_failed = False
        self.future: futures.Future[Balancer] = futures.Future()
        # A running future can't be cancelled by one of its waiters.
        self.future.set_running_or_notify_cancel()
        try:
            Thread(target=self._run, args=(read,), name="folkmoot-instances", daemon=True).start()
        except RuntimeError:
            # From Python 3.12, an exit handler can't start a thread.
            self._run(read)

    def _run(self, read: Callable[[], Balancer]) -> None:
        try:
            self.balancer = read()
        except BaseException as error:  # noqa: BLE001
            self.has_failed = True
            self.future.set_exception(error)
        else:
            self.future.set_result(self.balancer)


class Service:
    """A named service. Its balancer is opened by the first request of each process."""

    def __init__(
        self,
        name: str,
        registry: AnyRegistry | None,
        lifecycle: AnyLifecycle | None,
        attempts: int | None,
        hash_header: str | None,
        options: Mapping[str, Any],
    ) -> None:
        # Rejects a misspelt option now, and not at the first request.
        inspect.signature(Registry.balancer).bind(None, name, **options)
        is_hashed = "policy" in options and policy(options["policy"]) == "ring_hash"
        if is_hashed != (hash_header is not None):
            raise TypeError("the policy ring_hash and hash_header need each other, pass both")
        if attempts is not None and enc.u32(attempts, "attempts") < 1:
            raise ValueError("attempts must be at least 1, which turns retries off")
        if registry is not None and lifecycle is not None:
            raise TypeError("registry and lifecycle exclude each other, pass one of them")
        _check_type("registry", registry, Registry, sync.Registry)
        _check_type("lifecycle", lifecycle, Lifecycle, sync.Lifecycle)

        self.name = enc.text(name, "service")
        if not _HOST_NAME.fullmatch(name):
            raise ValueError(f"service must be a name such as inventory, not {name!r}")
        self.host = name.lower()
        self._registry = registry
        self._lifecycle = lifecycle
        self._attempts = attempts
        self._hash_header = enc.optional_text(hash_header, "hash_header")
        self._options = options
        self._own_client: sync.Client | None = None
        self._opened: _Opening | None = None

    def exchange(self, method: str, headers: Mapping[str, Any], timeout: float | None) -> Exchange:
        """Pick the first instance for a request. Wait for the store for about ``timeout`` seconds at most."""
        opening = self._opening()
        if opening.balancer is None:
            futures.wait([opening.future], timeout and timeout * _WAIT_FACTOR)
        return self._pick(opening.balancer or self._outcome(opening, timeout), method, headers)

    async def async_exchange(
        self, method: str, headers: Mapping[str, Any], timeout: float | None
    ) -> Exchange:
        """Like ``exchange``, for asyncio."""
        opening = self._opening()
        if opening.balancer is None:
            ended = asyncio.wrap_future(opening.future)
            try:
                await asyncio.wait([ended], timeout=timeout and timeout * _WAIT_FACTOR)
            finally:
                ended.cancel()
        return self._pick(opening.balancer or self._outcome(opening, timeout), method, headers)

    def close(self) -> None:
        """Stop following the service. A later request starts again."""
        self._opened = None
        client = self._own_client
        self._own_client = None
        if client is not None:
            client.close()

    def _outcome(self, opening: _Opening, timeout: float | None) -> Balancer:
        if not opening.future.done():
            cause = f"store has not listed the instances yet timeout={timeout}s"
            raise NoInstanceError(self.name, cause, is_timeout=True)
        try:
            return opening.future.result()
        except FolkmootError as error:
            raise NoInstanceError(self.name, f"store has not listed the instances: {error}") from error

    def _pick(self, balancer: Balancer, method: str, headers: Mapping[str, Any]) -> Exchange:
        key = b"" if self._hash_header is None else headers.get(self._hash_header, b"")
        key = key.encode() if isinstance(key, str) else key
        has_idempotency_key = bool(headers.get("Idempotency-Key"))
        try:
            call = balancer._native.http_call(method, has_idempotency_key, key, self._attempts)
        except FolkmootError as error:
            raise NoInstanceError(self.name, error) from error
        return Exchange(self.name, call)

    def _opening(self) -> _Opening:
        # A balancer doesn't survive a fork, and a lifecycle that starts again has a new client.
        try:
            owner = os.getpid(), None if self._lifecycle is None else self._lifecycle.client
            opening = self._opened
            if opening is None or opening.has_failed or opening.owner != owner:
                # Threads that get here together each read once. A lock could be held across a fork.
                read = partial(_blocking(self._source()).balancer, self.name, **self._options)
                opening = _Opening(owner, read)
                self._opened = opening
        except FolkmootError as error:
            raise NoInstanceError(self.name, error) from error
        return opening

    def _source(self) -> AnyRegistry:
        if self._lifecycle is not None:
            return self._lifecycle.client.registry(self._lifecycle._namespace)
        if self._registry is not None:
            return self._registry
        if self._own_client is None:
            client = sync.Client()
            # Another thread may have been faster.
            self._own_client = self._own_client or client
        return self._own_client.registry()


def _check_type(name: str, value: object, *kinds: type) -> None:
    if value is not None and not isinstance(value, kinds):
        raise TypeError(f"{name} must be a {kinds[0].__name__}, not {type(value).__name__}")


class Exchange:
    """One request. It measures how long each side has kept the other waiting."""

    def __init__(self, service: str, call: native.HttpCall) -> None:
        self.call = call
        self.is_upload_broken = False
        self._service = service
        self._has_uploaded = False
        self._caller_time = 0.0
        self._last_read = 0.0
        """When the caller last got a part of the response."""
        self._read_begun = 0.0
        self._longest_pause = 0.0

    def target(self) -> tuple[str, int]:
        """Return the host and port for the current attempt."""
        target = self.call.target()
        assert target is not None, "the call has ended"
        return target

    def upload(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        """Pass on a body that can be read only once."""
        with self._producing():
            source = iter(chunks)
        while True:
            with self._producing():
                try:
                    chunk = next(source)
                except StopIteration:
                    return
            yield chunk

    async def async_upload(self, chunks: AsyncIterable[bytes]) -> AsyncIterator[bytes]:
        """Like ``upload``, for asyncio."""
        source = aiter(chunks)
        while True:
            with self._producing():
                try:
                    chunk = await anext(source)
                except StopAsyncIteration:
                    return
            yield chunk

    def failed(self, failure: Failure) -> bool:
        """End an attempt without a response, and return whether to try the next target."""
        failure = "caller" if self.is_upload_broken else failure
        return self.call.failed(failure, self._caller_time, not self._has_uploaded)

    def responded(self, status: int) -> bool:
        """Note the start of the response, and return whether its body must be observed."""
        self._last_read = monotonic()
        return self.call.responded(status)

    def begin_read(self) -> None:
        """Note that the caller waits for the response's body."""
        self._read_begun = monotonic()
        self._caller_time += self._read_begun - self._last_read

    def end_read(self) -> None:
        """Note that a part of the body has arrived."""
        self._last_read = monotonic()
        self._longest_pause = max(self._longest_pause, self._last_read - self._read_begun)

    def read_failed(self, failure: Failure, headers: Mapping[str, str]) -> None:
        """End a call whose response, which has these headers, is incomplete."""
        pause = monotonic() - self._read_begun
        has_length = "Content-Length" in headers
        content_type = headers.get("Content-Type", "")
        self.call.body_failed(
            failure, self._caller_time, has_length, content_type, pause, self._longest_pause
        )

    def describe(self, error: BaseException) -> str:
        """Return the message for the client's error."""
        return self.call.describe(self._service, str(error) or type(error).__name__)

    @contextmanager
    def _producing(self) -> Generator[None]:
        self._has_uploaded = True
        begun = monotonic()
        try:
            yield
        except BaseException:
            self.is_upload_broken = True
            raise
        finally:
            self._caller_time += monotonic() - begun
