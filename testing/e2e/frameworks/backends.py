"""HTTP servers in the test's process that record their requests, and fail on demand."""

import contextlib
import socket
import ssl
import threading
from dataclasses import dataclass
from email.message import Message
from http.server import BaseHTTPRequestHandler
from typing import Any, cast

from harness import HOST

# Enough to fill a backlog of 0.
BACKLOG_FILLERS = 3


@dataclass
class Received:
    method: str
    path: str
    headers: Message
    body: bytes
    peer: tuple[str, int]


class Handler(BaseHTTPRequestHandler):
    """Its public methods are the behaviours of a backend."""

    server: Any
    """The `Backend`."""
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def ok(self) -> None:
        self._reply(200)

    def not_found(self) -> None:
        self._reply(404)

    def unavailable(self) -> None:
        self._reply(503)

    def redirect(self) -> None:
        """Redirects `/?URL` to that URL."""
        _, _, location = self.path.partition("?")
        self._reply(307 if location else 200, f"Location: {location}\r\n")

    def cut(self) -> None:
        self.close_connection = True

    def cut_body(self) -> None:
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nfirst")
        self.cut()

    def cut_chunks(self) -> None:
        self.wfile.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nfirst\r\n")
        self.cut()

    def hang(self) -> None:
        # Returns when the caller closes the connection.
        self.rfile.read(1)
        self.cut()

    def stall_body(self) -> None:
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nfirst")
        self.hang()

    def events(self) -> None:
        head = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n"
        self.wfile.write(head + b"5\r\nfirst\r\n")
        self.hang()

    def log_message(self, format: str, *args: Any) -> None:
        pass

    def _reply(self, status: int, headers: str = "") -> None:
        body = "" if self.command == "HEAD" else "ok"
        self.wfile.write(f"HTTP/1.1 {status} X\r\n{headers}Content-Length: 2\r\n\r\n{body}".encode())

    def _read_body(self) -> bytes:
        if self.headers["Transfer-Encoding"] != "chunked":
            return self.rfile.read(int(self.headers["Content-Length"] or 0))
        body = b""
        while size := int(self.rfile.readline(), 16):
            body += self.rfile.read(size)
            self.rfile.readline()
        self.rfile.readline()
        return body

    def _serve(self) -> None:
        request = Received(self.command, self.path, self.headers, self._read_body(), self.client_address)
        self.server.received.append(request)
        getattr(self, self.server.behaviour)()

    do_GET = do_HEAD = do_OPTIONS = do_POST = do_PUT = do_PATCH = do_DELETE = do_CONNECT = _serve


class Backend:
    """An instance. `behaviour` names a method of `Handler`, and may change at any time."""

    def __init__(self, port: int, behaviour: str = "ok", tls: ssl.SSLContext | None = None) -> None:
        self.port = port
        self.behaviour = behaviour
        self.received: list[Received] = []
        self._tls = tls
        self._listener = socket.create_server((HOST, port))
        self._sockets = [self._listener]
        self._has_vanished = False
        threading.Thread(target=self._accept, daemon=True).start()

    def kill(self) -> None:
        """Ends all connections and refuses new ones, as the kernel does for a killed process."""
        for one in self._sockets:
            with contextlib.suppress(OSError):
                one.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def vanish(self) -> None:
        """Answers neither on open connections nor to new ones: Linux drops a SYN while the backlog is full."""
        self._has_vanished = True
        self._listener.listen(0)
        for _ in range(BACKLOG_FILLERS):
            filler = socket.socket()
            filler.settimeout(0.1)
            filler.connect_ex((HOST, self.port))
            self._sockets.append(filler)
        self.behaviour = "hang"

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while not self._has_vanished:
                connection, peer = self._listener.accept()
                self._sockets.append(connection)
                threading.Thread(target=self._serve, args=(connection, peer), daemon=True).start()

    def _serve(self, connection: socket.socket, peer: tuple[str, int]) -> None:
        # A ValueError is an upload that has broken off.
        with contextlib.suppress(OSError, ValueError):
            if self._tls:
                connection = self._tls.wrap_socket(connection, server_side=True)
            with connection:
                Handler(connection, peer, cast(Any, self))
