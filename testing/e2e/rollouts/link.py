"""A TCP proxy between one instance and the store."""

import contextlib
import select
import socket
import threading
import time

from harness import HOST

_POLL_SECONDS = 0.25
_CHUNK_BYTES = 1 << 16


class Link:
    def __init__(self, store: str) -> None:
        self._store = (HOST, int(store.split(":")[1]))
        self._listener = socket.create_server((HOST, 0))
        self._is_closed = False
        self.endpoint = f"{HOST}:{self._listener.getsockname()[1]}"
        self.heal()
        threading.Thread(target=self._accept, daemon=True).start()

    def cut(self, manner: str, seconds: float) -> None:
        """With `silence`, holds all bytes back for this time. With `reset`, closes all connections instead."""
        self._manner = manner
        self._heals_at = time.monotonic() + seconds

    def heal(self) -> None:
        self.cut("silence", 0)

    def is_cut(self) -> bool:
        return time.monotonic() < self._heals_at

    def close(self) -> None:
        self._is_closed = True
        self._listener.shutdown(socket.SHUT_RDWR)

    def _accept(self) -> None:
        with contextlib.suppress(OSError), self._listener:
            while True:
                client, _ = self._listener.accept()
                threading.Thread(target=self._relay, args=[client], daemon=True).start()

    def _relay(self, client: socket.socket) -> None:
        with contextlib.suppress(OSError), client, socket.create_connection(self._store) as store:
            routes = {client.fileno(): (client, store), store.fileno(): (store, client)}
            poller = select.poll()
            for end in client, store:
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
                poller.register(end, select.POLLIN)

            while not self._is_closed:
                ready = poller.poll(_POLL_SECONDS * 1000)
                if self.is_cut():
                    if self._manner == "reset":
                        return
                    time.sleep(_POLL_SECONDS)
                    continue
                for descriptor, _ in ready:
                    source, target = routes[descriptor]
                    chunk = source.recv(_CHUNK_BYTES)
                    if not chunk:
                        return
                    target.sendall(chunk)
