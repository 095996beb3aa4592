"""What the operating system knows about a server's processes and sockets."""

from __future__ import annotations

import os
import socket
import stat
import subprocess
import sys
from contextlib import suppress
from typing import Any

FIRST_OWN_DESCRIPTOR = 3
"""The descriptors below it are the standard streams."""


def children(parent: int) -> set[int]:
    """Return the running children of a process, or none if the system doesn't tell."""
    rows = _processes_in_proc() if sys.platform == "linux" else _processes_in_ps()
    return {int(pid) for pid, state, ppid in rows if int(ppid) == parent and not state.startswith("Z")}


def _processes_in_proc() -> list[list[str]]:
    rows: list[list[str]] = []
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError, ValueError), open(f"/proc/{pid}/stat", errors="replace") as file:
            # The name before these fields may contain spaces and parentheses.
            state, ppid, *_ = file.read().rpartition(")")[2].split()
            rows.append([pid, state, ppid])
    return rows


def _processes_in_ps() -> list[list[str]]:
    try:
        table = subprocess.check_output(["ps", "-A", "-o", "pid=", "-o", "state=", "-o", "ppid="], text=True)
    except (OSError, subprocess.CalledProcessError):
        return []
    return [line.split() for line in table.splitlines()]


def is_running(pid: int) -> bool:
    """Return whether a process exists. On Linux, one that only waits to be reaped doesn't count."""
    try:
        os.kill(pid, 0)
    except PermissionError:
        pass
    except OSError:
        return False
    with suppress(OSError), open(f"/proc/{pid}/stat", errors="replace") as file:
        return not file.read().rpartition(")")[2].startswith(" Z")
    return True


def holds_socket(pid: int, inode: int) -> bool | None:
    """Return whether a process has a socket open; ``None`` for another user's process, and outside Linux."""
    folder = f"/proc/{pid}/fd"
    try:
        for descriptor in os.listdir(folder):
            with suppress(FileNotFoundError):
                if os.readlink(f"{folder}/{descriptor}") == f"socket:[{inode}]":
                    return True
    except OSError:
        return None
    return False


def own_descriptors(kind: int) -> list[int]:
    """Return this process's descriptors of a kind, such as ``stat.S_IFSOCK``, except standard streams."""
    found: list[int] = []
    with suppress(OSError):
        for descriptor in map(int, os.listdir("/dev/fd")):
            with suppress(OSError):
                if descriptor >= FIRST_OWN_DESCRIPTOR and stat.S_IFMT(os.fstat(descriptor).st_mode) == kind:
                    found.append(descriptor)
    return found


def own_listeners(descriptors: list[int] | None = None) -> list[Any]:
    """Return the addresses on which this process listens for TCP connections, by default with any socket."""
    addresses: list[Any] = []
    for descriptor in descriptors or own_descriptors(stat.S_IFSOCK):
        with suppress(OSError):
            # Without this flag, a default timeout would change the socket's blocking mode.
            borrowed = socket.socket(
                -1, socket.SOCK_STREAM | getattr(socket, "SOCK_NONBLOCK", 0), 0, descriptor
            )
            try:
                if borrowed.family in (socket.AF_INET, socket.AF_INET6) and is_listening(borrowed):
                    addresses.append(borrowed.getsockname())
            finally:
                borrowed.detach()
    return addresses


def is_listening(listener: socket.socket) -> bool:
    """Return whether a socket accepts connections."""
    with suppress(OSError):
        return bool(listener.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN))
    # macOS lacks that option. A stream socket without a peer is as close as it gets.
    with suppress(OSError):
        listener.getpeername()
        return False
    return listener.getsockopt(socket.SOL_SOCKET, socket.SO_TYPE) == socket.SOCK_STREAM


def is_locked_elsewhere(descriptor: int) -> bool:
    """Lock a file until it is closed, or return ``True`` if another process has done so."""
    if sys.platform != "win32":
        import fcntl

        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            # Some file systems have no locks.
            return isinstance(error, BlockingIOError)
    return False
