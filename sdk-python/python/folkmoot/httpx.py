"""Lets httpx call a service by its name. It needs the extra ``folkmoot[httpx]``.

::

    http = httpx.Client(mounts={"http://inventory": folkmoot.httpx.Transport("inventory")})
    http.get("http://inventory/items")

A request without a response goes to another instance if it wasn't sent, if its method is GET, HEAD, OPTIONS
or TRACE, or if it has an ``Idempotency-Key`` header. A response is never retried.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Iterator
from functools import lru_cache
from typing import Any, Generic, TypeVar

import httpx

from ._http import (
    CONNECT_TIMEOUT,
    AnyLifecycle,
    AnyRegistry,
    Exchange,
    Failure,
    NoInstanceError,
    PerProcess,
    Service,
)

__all__ = ["AsyncTransport", "Transport"]

_Base = TypeVar("_Base", httpx.BaseTransport, httpx.AsyncBaseTransport)

# httpx keeps 20 idle connections, with which a round robin over more instances would reuse none.
_LIMITS = httpx.Limits(max_connections=100, max_keepalive_connections=100)
_ADDRESSES_MAX = 1024


@lru_cache(_ADDRESSES_MAX)
def _checked_host(host: str) -> str:
    return httpx.URL(scheme="http", host=host).raw_host.decode()


def _copied(url: httpx.URL, host: str, port: int) -> httpx.URL:
    return url.copy_with(host=host, port=port)


def _patched(url: httpx.URL, host: str, port: int) -> httpx.URL:
    """Like ``_copied``, without parsing the whole URL again. It uses a private attribute of httpx."""
    moved = httpx.URL(url)
    moved._uri_reference = url._uri_reference._replace(host=_checked_host(host), port=port)
    return moved


def _can_patch() -> bool:
    """Return whether ``_patched`` works with this version of httpx."""

    def parts(url: httpx.URL) -> object:
        return str(url), url.raw_scheme, url.raw_host, url.port, url.raw_path

    text = "https://service/a%20b?c=d"
    url = httpx.URL(text)
    try:
        return all(
            parts(_patched(url, host, 8080)) == parts(_copied(url, host, 8080)) and url == text
            for host in ("127.0.0.1", "::1")
        )
    except (AttributeError, TypeError, ValueError):
        return False


_moved = _patched if _can_patch() else _copied


def _connect_timeout(request: httpx.Request) -> float | None:
    timeout: float | None = request.extensions.get("timeout", {}).get("connect")
    return timeout


def _connect_error(error: NoInstanceError) -> httpx.TransportError:
    kind = httpx.ConnectTimeout if error.is_timeout else httpx.ConnectError
    return kind(str(error))


def _failure(error: BaseException) -> Failure:
    # The only part of a URL that can still be invalid is the host that the instance has registered.
    if isinstance(error, httpx.ConnectError | httpx.ConnectTimeout | httpx.InvalidURL):
        return "unsent"
    if isinstance(error, httpx.ReadTimeout | httpx.WriteTimeout):
        return "timeout"
    if isinstance(error, httpx.NetworkError | httpx.RemoteProtocolError):
        return "broken"
    return "caller"


def _name_service(exchange: Exchange, error: BaseException) -> None:
    if isinstance(error, httpx.TransportError | httpx.InvalidURL) and not exchange.is_upload_broken:
        error.args = (exchange.describe(error),)


class _Upload(httpx.SyncByteStream, httpx.AsyncByteStream):
    def __init__(self, exchange: Exchange, stream: Any) -> None:
        self._exchange = exchange
        self._stream = stream

    def __iter__(self) -> Iterator[bytes]:
        return self._exchange.upload(self._stream)

    def __aiter__(self) -> AsyncIterator[bytes]:
        return self._exchange.async_upload(self._stream)


class _Download(httpx.SyncByteStream, httpx.AsyncByteStream):
    """The body of a good response. httpx closes it after its last part."""

    def __init__(self, exchange: Exchange, response: httpx.Response) -> None:
        self._exchange = exchange
        self._stream: Any = response.stream
        self._headers = response.headers

    def __iter__(self) -> Iterator[bytes]:
        self._exchange.begin_read()
        try:
            for chunk in self._stream:
                self._exchange.end_read()
                yield chunk
                self._exchange.begin_read()
        except Exception as error:
            self._fail(error)
            raise

    async def __aiter__(self) -> AsyncIterator[bytes]:
        self._exchange.begin_read()
        try:
            async for chunk in self._stream:
                self._exchange.end_read()
                yield chunk
                self._exchange.begin_read()
        except Exception as error:
            self._fail(error)
            raise

    def close(self) -> None:
        self._exchange.call.finish()
        self._stream.close()

    async def aclose(self) -> None:
        self._exchange.call.finish()
        await self._stream.aclose()

    def _fail(self, error: Exception) -> None:
        self._exchange.read_failed(_failure(error), self._headers)
        _name_service(self._exchange, error)


class _Transport(ABC, Generic[_Base]):
    def __init__(
        self,
        service: str,
        *,
        registry: AnyRegistry | None = None,
        lifecycle: AnyLifecycle | None = None,
        attempts: int | None = None,
        hash_header: str | None = None,
        base: Callable[[], _Base] | None = None,
        **balancer: Any,
    ) -> None:
        """Name the service, without connecting yet. The transport also works in a forked child.

        :param registry: where to look the service up. By default, a client is made from the environment.
        :param lifecycle: a lifecycle whose client and registry namespace to use, instead of ``registry``.
        :param attempts: how many instances a request tries at most; 3 by default, and 1 turns retries off.
        :param hash_header: the request header whose value is the key for the policy ``ring_hash``.
        :param base: makes the transport to the instances, once in each process. Set TLS, HTTP/2 and limits
            here, because httpx doesn't pass a client's on: ``lambda: httpx.HTTPTransport(verify=context)``.
        :param balancer: further arguments of ``Registry.balancer``, such as ``policy`` and ``cache_dir``.
        """
        if base is not None and not callable(base):
            raise TypeError(f"base must be a function that returns a transport, not {type(base).__name__}")
        self._service = Service(service, registry, lifecycle, attempts, hash_header, balancer)
        self._base: PerProcess[_Base] = PerProcess(base or self._default_base)

    @staticmethod
    @abstractmethod
    def _default_base() -> _Base: ...

    def _check_host(self, request: httpx.Request) -> None:
        if request.url.host != self._service.host or request.url.port is not None:
            raise httpx.ConnectError(
                "host of the URL is not the service, write it without a port and mount the transport for it "
                f'alone service="{self._service.name}"'
            )

    def _attempt(self, exchange: Exchange, request: httpx.Request) -> httpx.Request:
        """Return a copy of the request for the current instance. Its Host header still names the service."""
        host, port = exchange.target()
        timeouts = dict(request.extensions.get("timeout", {}))
        own_timeout = timeouts.get("connect")
        timeouts["connect"] = CONNECT_TIMEOUT if own_timeout is None else min(own_timeout, CONNECT_TIMEOUT)
        is_in_memory = isinstance(request.stream, httpx.ByteStream)
        return httpx.Request(
            request.method,
            _moved(request.url, host, port),
            headers=request.headers,
            stream=request.stream if is_in_memory else _Upload(exchange, request.stream),
            extensions={"sni_hostname": self._service.host, **request.extensions, "timeout": timeouts},
        )


def _observed(exchange: Exchange, response: httpx.Response) -> httpx.Response:
    if exchange.responded(response.status_code):
        response.stream = _Download(exchange, response)
    return response


class Transport(_Transport[httpx.BaseTransport], httpx.BaseTransport):
    """Sends the requests of an ``httpx.Client`` to the instances of one service."""

    @staticmethod
    def _default_base() -> httpx.BaseTransport:
        return httpx.HTTPTransport(limits=_LIMITS)

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        """Send a request. Without a usable instance, raise ``httpx.ConnectError``."""
        self._check_host(request)
        timeout = _connect_timeout(request)
        try:
            exchange = self._service.exchange(request.method, request.headers, timeout)
        except NoInstanceError as error:
            raise _connect_error(error) from error.__cause__

        while True:
            try:
                response = self._base.get().handle_request(self._attempt(exchange, request))
            except BaseException as error:
                if not exchange.failed(_failure(error)):
                    _name_service(exchange, error)
                    raise
            else:
                return _observed(exchange, response)

    def close(self) -> None:
        """Close the connections, and stop following the service."""
        self._service.close()
        if (base := self._base.pop()) is not None:
            base.close()


class AsyncTransport(_Transport[httpx.AsyncBaseTransport], httpx.AsyncBaseTransport):
    """Sends the requests of an ``httpx.AsyncClient`` to the instances of one service. It needs asyncio."""

    @staticmethod
    def _default_base() -> httpx.AsyncBaseTransport:
        return httpx.AsyncHTTPTransport(limits=_LIMITS)

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        """Send a request. Without a usable instance, raise ``httpx.ConnectError``."""
        self._check_host(request)
        timeout = _connect_timeout(request)
        try:
            exchange = await self._service.async_exchange(request.method, request.headers, timeout)
        except NoInstanceError as error:
            raise _connect_error(error) from error.__cause__

        while True:
            try:
                response = await self._base.get().handle_async_request(self._attempt(exchange, request))
            except BaseException as error:
                if not exchange.failed(_failure(error)):
                    _name_service(exchange, error)
                    raise
            else:
                return _observed(exchange, response)

    async def aclose(self) -> None:
        """Close the connections, and stop following the service."""
        self._service.close()
        if (base := self._base.pop()) is not None:
            await base.aclose()
