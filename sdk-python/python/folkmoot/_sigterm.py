"""Keeps SIGTERM from a server until its instance has drained."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from types import FrameType
from typing import Any


def can_handle_signals() -> bool:
    """Return whether this is the main thread. A server in another one is stopped in another way."""
    return threading.current_thread() is threading.main_thread()


class DelayedSigterm:
    """Calls a function at the first SIGTERM, which often arrives twice: from systemd and a supervisor."""

    def __init__(self, callback: Callable[[], object]) -> None:
        self._callback = callback
        self._is_first = True
        self._is_forwarding = False
        self._relay: tuple[socket.socket, socket.socket, int] | None = None
        # A handler that was not installed from Python is returned as None, and cannot be restored.
        self._previous: Any = signal.signal(signal.SIGTERM, self._handle) or signal.SIG_DFL
        if sys.platform != "win32":
            # The signal must not interrupt the system calls of a request.
            signal.siginterrupt(signal.SIGTERM, False)

    @property
    def server_has_handler(self) -> bool:
        """Whether the server handles SIGTERM. If not, ``forward`` makes the main thread exit."""
        return callable(self._previous)

    def hide_from_loop(self) -> None:
        """Keep SIGTERM from the handlers of ``loop.add_signal_handler``, which get it through a socket."""
        if sys.platform == "win32" or self._relay is not None:
            return
        reader, writer = socket.socketpair()
        reader.setblocking(False)
        writer.setblocking(False)
        target = signal.set_wakeup_fd(writer.fileno(), warn_on_full_buffer=False)
        self._relay = (reader, writer, target)

        def relay() -> None:
            with suppress(OSError):
                others = bytes(number for number in reader.recv(4096) if number != signal.SIGTERM)
                if others and target != -1:
                    os.write(target, others)

        asyncio.get_running_loop().add_reader(reader.fileno(), relay)

    def forward(self) -> None:
        """Stop the server. A real signal also wakes it from its wait for connections."""
        self._end_relay()
        self._is_forwarding = True
        if can_handle_signals() or sys.platform == "win32":
            signal.raise_signal(signal.SIGTERM)
        else:
            os.kill(os.getpid(), signal.SIGTERM)

    def restore(self) -> None:
        """Give the signal back. During a stop, it stays ignored if it would kill the cleanup."""
        self._end_relay()
        if self._is_first or self.server_has_handler:
            signal.signal(signal.SIGTERM, self._previous)

    def _end_relay(self) -> None:
        if self._relay is None:
            return
        (reader, writer, target), self._relay = self._relay, None
        current = signal.set_wakeup_fd(target)
        if current != writer.fileno():
            # The loop has installed its own again.
            signal.set_wakeup_fd(current)
        asyncio.get_running_loop().remove_reader(reader.fileno())
        reader.close()
        writer.close()

    def _handle(self, number: int, frame: FrameType | None) -> None:
        if self._is_forwarding and self.server_has_handler:
            self._previous(number, frame)
        elif self._is_forwarding:
            # The default action would skip all cleanup.
            self._is_forwarding = False
            sys.exit(0)
        elif self._is_first:
            # Handlers can nest, and the callback need not be reentrant.
            self._is_first = False
            self._callback()
