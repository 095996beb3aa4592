"""Lets requests call a service by its name. It needs the extra ``folkmoot[requests]``.

::

    session = requests.Session()
    session.mount("http://inventory/", folkmoot.requests.Adapter("inventory"))
    session.get("http://inventory/items")

A request without a response goes to another instance if it wasn't sent, if its method is GET, HEAD, OPTIONS
or TRACE, or if it has an ``Idempotency-Key`` header. A response is never retried.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from typing import Any, NoReturn, TypeVar
from urllib.parse import urlsplit

import requests
import urllib3
from requests.adapters import DEFAULT_POOLSIZE, HTTPAdapter
from urllib3 import connection
from urllib3.exceptions import DecodeError, HTTPError, ProtocolError, ReadTimeoutError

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

__all__ = ["Adapter"]

_T = TypeVar("_T")

_POOLS_MAX = 256
"""The number of instances whose connections are kept."""
_FILE_BLOCK_BYTES = 65536


@dataclass
class _Attempt:
    service_host: str
    host: str
    port: int
    is_unsent: bool = False


_attempt: ContextVar[_Attempt] = ContextVar("attempt")
"""The running attempt. requests has no argument that would carry it to the connection."""


# The connections and pools have the names of their bases, because urllib3 shows them in its errors.
class HTTPConnection(connection.HTTPConnection):
    """Notes whether connecting has failed. The errors of a handshake look like those of a sent request."""

    def connect(self) -> None:
        own_timeout: Any = self.timeout
        self.timeout = CONNECT_TIMEOUT if own_timeout is None else min(own_timeout, CONNECT_TIMEOUT)
        try:
            super().connect()
        except Exception:
            _attempt.get().is_unsent = True
            raise
        finally:
            self.timeout = own_timeout
        if self.sock is not None:
            self.sock.settimeout(own_timeout)


class HTTPSConnection(HTTPConnection, connection.HTTPSConnection):
    """The same with TLS."""


class HTTPConnectionPool(urllib3.HTTPConnectionPool):
    """The connections to one instance."""

    ConnectionCls: Any = HTTPConnection


class HTTPSConnectionPool(urllib3.HTTPSConnectionPool):
    """The same with TLS."""

    ConnectionCls: Any = HTTPSConnection


class _Instances(HTTPAdapter):
    """Connects to the instance of the running attempt. The URL keeps naming the service."""

    def __init__(self, pool_maxsize: int) -> None:
        super().__init__(pool_connections=_POOLS_MAX, pool_maxsize=pool_maxsize)
        manager: Any = self.poolmanager
        manager.pool_classes_by_scheme = {"http": HTTPConnectionPool, "https": HTTPSConnectionPool}

    def build_connection_pool_key_attributes(self, request: Any, verify: Any, cert: Any = None) -> Any:
        attributes: Any = super().build_connection_pool_key_attributes(request, verify, cert)
        address, options = attributes
        attempt = _attempt.get()
        address.update(host=attempt.host, port=attempt.port)
        if address["scheme"] == "https":
            options["server_hostname"] = attempt.service_host
        return attributes


class _Download(urllib3.HTTPResponse):
    """The body of a good response."""

    exchange: Exchange
    _is_reading = False

    def read(self, *args: Any, **kwargs: Any) -> bytes:
        return self._observe(partial(super().read, *args, **kwargs))

    def read1(self, *args: Any, **kwargs: Any) -> bytes:
        return self._observe(partial(super().read1, *args, **kwargs))

    def read_chunked(self, *args: Any, **kwargs: Any) -> Generator[bytes]:
        chunks = super().read_chunked(*args, **kwargs)
        while (chunk := self._observe(partial(next, chunks, None))) is not None:
            yield chunk

    def close(self) -> None:
        # urllib3 closes a chunked body that was cut, and only then raises the error.
        if not self._is_reading:
            self.exchange.call.finish()
        super().close()

    def _observe(self, read: Callable[[], _T]) -> _T:
        self.exchange.begin_read()
        self._is_reading = True
        try:
            part = read()
        except DecodeError:
            # The body has arrived, and what it contains is the application's matter.
            raise
        except HTTPError as error:
            failure: Failure = "timeout" if isinstance(error, ReadTimeoutError) else "broken"
            self.exchange.read_failed(failure, self.headers)
            error.args = (self.exchange.describe(error),)
            raise
        finally:
            self._is_reading = False
        self.exchange.end_read()
        if self.isclosed():
            self.exchange.call.finish()
        return part


def _failure(attempt: _Attempt, error: BaseException) -> Failure:
    # The only part of a URL that can still be invalid is the host that the instance has registered.
    if attempt.is_unsent or isinstance(error, requests.exceptions.InvalidURL):
        return "unsent"
    if isinstance(error, requests.Timeout) or _is_write_timeout(error):
        return "timeout"
    return "broken" if isinstance(error, requests.ConnectionError) else "caller"


def _is_write_timeout(error: BaseException) -> bool:
    """Recognize a timeout while sending, which requests reports as a broken connection."""
    cause = error.__context__
    return isinstance(cause, ProtocolError) and any(isinstance(one, TimeoutError) for one in cause.args)


def _connect_timeout(timeout: Any) -> float | None:
    """Return the seconds for connecting from any form of ``timeout``. requests rejects an invalid one."""
    if isinstance(timeout, urllib3.Timeout):
        timeout = timeout.connect_timeout
    elif isinstance(timeout, tuple):
        timeout = next(iter(timeout), None)
    return timeout if isinstance(timeout, int | float) else None


def _chunks(body: Any) -> Iterator[bytes]:
    if hasattr(body, "read"):
        while block := body.read(_FILE_BLOCK_BYTES):
            yield block
    else:
        yield from body


def _is_stream(body: Any) -> bool:
    """Tell a file or an iterable from a body in memory, as urllib3 does."""
    if body is None or isinstance(body, str):
        return False
    if hasattr(body, "read"):
        return True
    try:
        memoryview(body)
    except TypeError:
        return True
    return False


class Adapter(HTTPAdapter):
    """Sends the requests of a ``requests.Session`` to the instances of one service.

    A session mounts adapters by prefix, so this one may also get requests for other hosts. It sends them as
    an ordinary adapter does.
    """

    def __init__(
        self,
        service: str,
        *,
        registry: AnyRegistry | None = None,
        lifecycle: AnyLifecycle | None = None,
        attempts: int | None = None,
        hash_header: str | None = None,
        pool_maxsize: int = DEFAULT_POOLSIZE,
        **balancer: Any,
    ) -> None:
        """Name the service, without connecting yet. The adapter also works in a forked child.

        :param registry: where to look the service up. By default, a client is made from the environment.
        :param lifecycle: a lifecycle whose client and registry namespace to use, instead of ``registry``.
        :param attempts: how many instances a request tries at most; 3 by default, and 1 turns retries off.
        :param hash_header: the request header whose value is the key for the policy ``ring_hash``.
        :param pool_maxsize: how many idle connections to keep for each instance.
        :param balancer: further arguments of ``Registry.balancer``, such as ``policy`` and ``cache_dir``.
        """
        self._service = Service(service, registry, lifecycle, attempts, hash_header, balancer)
        self._instances = PerProcess(partial(_Instances, pool_maxsize))
        super().__init__(pool_maxsize=pool_maxsize)

    def __getstate__(self) -> NoReturn:
        """Refuse a copy. That of ``HTTPAdapter`` would lack the service."""
        raise TypeError(f'cannot pickle or copy an adapter, mount a new one service="{self._service.name}"')

    def send(
        self,
        request: requests.PreparedRequest,
        stream: bool = False,
        timeout: Any = None,
        verify: Any = True,
        cert: Any = None,
        proxies: Any = None,
    ) -> requests.Response:
        """Send a request. Without a usable instance, raise ``requests.ConnectionError``."""
        url = urlsplit(request.url or "")
        if url.hostname != self._service.host or url.port is not None:
            return super().send(request, stream, timeout, verify, cert, proxies)

        try:
            exchange = self._service.exchange(
                request.method or "", request.headers, _connect_timeout(timeout)
            )
        except NoInstanceError as error:
            kind = requests.ConnectTimeout if error.is_timeout else requests.ConnectionError
            raise kind(str(error), request=request) from error.__cause__

        instances = self._instances.get()
        copy = self._for_instances(exchange, request)
        while True:
            attempt = _Attempt(self._service.host, *exchange.target())
            token = _attempt.set(attempt)
            try:
                response = instances.send(copy, stream, timeout, verify, cert)
                break
            except BaseException as error:
                if exchange.failed(_failure(attempt, error)):
                    continue
                if isinstance(error, requests.RequestException) and not exchange.is_upload_broken:
                    raise type(error)(exchange.describe(error), request=request) from error
                raise
            finally:
                _attempt.reset(token)

        response.request = request
        # Digest authentication sends its second request through this attribute.
        response.connection = self
        if exchange.responded(response.status_code):
            # A wrapper would hide the attributes that callers set, such as `decode_content`.
            body: Any = response.raw
            body.exchange = exchange
            body.__class__ = _Download
        return response

    def close(self) -> None:
        """Close the connections, and stop following the service."""
        self._service.close()
        if (instances := self._instances.pop()) is not None:
            instances.close()
        super().close()

    def _for_instances(
        self, exchange: Exchange, request: requests.PreparedRequest
    ) -> requests.PreparedRequest:
        # `request.copy()` would also copy the cookie jar, which is slow.
        copy: Any = object.__new__(type(request))
        copy.__dict__.update(vars(request))
        copy.headers = request.headers.copy()
        copy.headers.setdefault("Host", self._service.host)
        # After a redirect, the session adds the password of a proxy that this request doesn't use.
        copy.headers.pop("Proxy-Authorization", None)
        if _is_stream(request.body):
            copy.body = exchange.upload(_chunks(request.body))
        prepared: requests.PreparedRequest = copy
        return prepared
