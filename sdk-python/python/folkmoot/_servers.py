"""The server that runs this process: where it listens, and what its supervisor is about to do.

Neither WSGI nor ASGI exposes the server. But a server imports and calls the application, so its objects are
on the call stack. Everything that depends on a server's internals is in this module.
"""

from __future__ import annotations

import asyncio
import os
import signal
import stat
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from multiprocessing import resource_tracker
from types import FrameType
from typing import Any

from . import _os

SUCCESSOR_WAIT = 60.0
"""Seconds for which a worker keeps serving while its successors start, unless the server has a timeout."""
TEST_MODULES = ("pytest", "starlette.testclient", "asgi_lifespan", "litestar.testing")


def frames(module: str, frame: FrameType | None = None) -> Iterator[FrameType]:
    """Yield the frames of a module or package on a stack, by default this thread's, innermost first."""
    frame = frame or sys._getframe()
    while frame is not None:
        if f"{frame.f_globals.get('__name__')}.".startswith(f"{module}."):
            yield frame
        frame = frame.f_back


def is_called_by(module: str, function: str | None = None) -> bool:
    """Return whether a module or package is on this thread's stack."""
    return any(function in (None, frame.f_code.co_name) for frame in frames(module))


def is_test() -> bool:
    """Return whether a test seems to run this process."""
    is_unittest = any(any(frames("unittest", stack)) for stack in sys._current_frames().values())
    return is_unittest or any(module in sys.modules for module in TEST_MODULES)


def is_importing(thread: int) -> bool:
    """Return whether a thread is in the middle of an import."""
    stack = sys._current_frames().get(thread)
    return stack is not None and any(frames("importlib", stack))


def _local(module: str, name: str, attribute: str, stack: FrameType | None = None) -> Any:
    """Return the innermost variable with this name and attribute in a module's frames, or ``None``."""
    values = (frame.f_locals.get(name) for frame in frames(module, stack))
    return next((value for value in values if hasattr(value, attribute)), None)


class Server:
    """A server that is only known to run in this process."""

    supervisor: int | None = None
    """The process that replaces this worker."""
    keeps_port = False
    """Whether the supervisor keeps the port open, so that connections wait while it has no worker."""
    port_inode: int | None = None
    """A socket that the supervisor closes when it stops."""
    successor_wait = SUCCESSOR_WAIT
    stop_timeout: tuple[str, float] | None = None
    """The setting that limits a stop, and its seconds."""
    has_sigterm = False
    is_replaced = False
    """Whether this worker stops although the server goes on."""

    def addresses(self) -> list[Any] | None:
        """Return the addresses of the listeners, or ``None`` while the server doesn't listen."""
        return None

    def can_wait(self) -> bool:
        """Return whether the start may keep waiting for the store, because a stop would be noticed."""
        return False

    def is_stopping(self) -> bool | None:
        """Return whether the whole server stops, and not just this worker; ``None`` if that is unknown."""
        return None

    def is_recycled(self) -> bool:
        """Return whether a worker that ends without a signal gets a successor."""
        return False

    def intercept_stop(self, callback: Callable[[], object]) -> None:
        """Call ``callback`` instead of stopping, if the server has another way than SIGTERM."""

    def stop(self) -> bool:
        """Pass on the stop that was intercepted, or return ``False`` if it takes a SIGTERM."""
        return False


class Gunicorn(Server):
    """A worker of gunicorn. At SIGHUP, the master stops the old workers before a new one has loaded."""

    def __init__(self, worker: Any) -> None:
        self.worker = worker
        self.supervisor = worker.ppid
        self.successor_wait = worker.cfg.graceful_timeout / 2
        self.stop_timeout = ("gunicorn's graceful_timeout", worker.cfg.graceful_timeout)

        # With reuse_port, each worker has its own sockets.
        if not worker.cfg.reuse_port:
            self.keeps_port = not worker.cfg.reload
            self.port_inode = os.fstat(worker.sockets[0].fileno()).st_ino

    def addresses(self) -> list[Any] | None:
        return [listener.getsockname() for listener in self.worker.sockets]

    def can_wait(self) -> bool:
        self.worker.notify()
        return bool(self.worker.alive) and os.getppid() == self.supervisor

    def is_stopping(self) -> bool | None:
        if os.getppid() != self.supervisor:
            return True
        # The master closes its listeners before it stops the workers for good.
        holds = None if self.port_inode is None else _os.holds_socket(self.worker.ppid, self.port_inode)
        return None if holds is None else not holds

    def is_recycled(self) -> bool:
        return True


class Uvicorn(Server):
    """uvicorn, alone or as a worker of its own supervisor."""

    def __init__(self, uvicorn: Any) -> None:
        self._uvicorn = uvicorn
        if is_called_by("uvicorn.supervisors.multiprocess"):
            self.supervisor = os.getppid()
            self.keeps_port = True

    def addresses(self) -> list[Any] | None:
        return _uvicorn_addresses(self._uvicorn)

    def can_wait(self) -> bool:
        return not self._uvicorn.should_exit

    def is_recycled(self) -> bool:
        return not self._uvicorn.should_exit


class UvicornInGunicorn(Gunicorn):
    """uvicorn as a worker of gunicorn."""

    def __init__(self, worker: Any, uvicorn: Any) -> None:
        super().__init__(worker)
        self._uvicorn = uvicorn

    def addresses(self) -> list[Any] | None:
        return _uvicorn_addresses(self._uvicorn)

    def can_wait(self) -> bool:
        return super().can_wait() and not self._uvicorn.should_exit


def _uvicorn_addresses(uvicorn: Any) -> list[Any] | None:
    if not uvicorn.started:
        return None
    return [listener.getsockname() for server in uvicorn.servers for listener in server.sockets]


class Hypercorn(Server):
    """A worker of Hypercorn, whose master sets one event to end its workers, for a reload as for a stop."""

    def __init__(self, variables: dict[str, Any]) -> None:
        sockets = variables["sockets"]
        self._listeners = [*sockets.secure_sockets, *sockets.insecure_sockets]
        self._event = variables["shutdown_event"]
        self._is_ending: Callable[[], bool] = self._event.is_set if self._event else lambda: False
        self._is_released = False
        self._master_will_signal = False
        if self._event and not variables["config"].use_reloader and sys.platform != "win32":
            self.supervisor = os.getppid()
            self.keeps_port = True

    def addresses(self) -> list[Any] | None:
        if not all(map(_os.is_listening, self._listeners)):
            return None
        return [listener.getsockname() for listener in self._listeners]

    def can_wait(self) -> bool:
        return self._event is not None and not self._is_ending()

    def is_stopping(self) -> bool | None:
        if os.getppid() != self.supervisor:
            return True
        return self._is_ending() and (self.has_sigterm or not self._master_will_signal)

    def is_recycled(self) -> bool:
        return True

    def intercept_stop(self, callback: Callable[[], object]) -> None:
        is_first = True

        def is_set() -> bool:
            nonlocal is_first
            if is_first and self._is_ending():
                is_first = False
                self._master_will_signal = self.supervisor is not None and _wake_parent()
                callback()
            return self._is_released

        if self._event is not None:
            self._event.is_set = is_set

    def stop(self) -> bool:
        self._is_released = True
        return self._event is not None


def _wake_parent() -> bool:
    """Make this process's ``sentinel`` readable in its parent, as its exit would, and return whether it is.

    A master of Hypercorn that stops waits for a sentinel, and then sends SIGTERM to all workers. One that
    reloads waits for the exits themselves. So this tells the two apart while the worker still serves.
    """
    if sys.platform == "win32":
        return False
    import fcntl

    # A spawned process inherits two pipes for writing: this one, and that of the resource tracker.
    sentinels = [
        pipe
        for pipe in _os.own_descriptors(stat.S_IFIFO)
        if os.get_inheritable(pipe)
        and fcntl.fcntl(pipe, fcntl.F_GETFL) & os.O_ACCMODE == os.O_WRONLY
        and pipe != resource_tracker.getfd()
    ]
    with suppress(OSError):
        return len(sentinels) == 1 and os.write(sentinels[0], b"\0") > 0
    return False


class Granian(Server):
    """A worker of Granian. On Linux, each has its own socket."""

    def __init__(self, sockets: tuple[Any, Any]) -> None:
        self._specification, self._shared = sockets
        self.supervisor = os.getppid() if is_called_by("granian.server.mp") else None

    def addresses(self) -> list[Any] | None:
        if (self._specification or self._shared).is_uds():
            return []
        if self._specification is None:
            return _os.own_listeners([self._shared.get_fd()]) or None
        _host, port, *_ = self._specification.__getstate__()
        return [address for address in _os.own_listeners() if address[1] == port] or None


def gunicorn_worker(stack: FrameType | None = None) -> Any:
    """Return the gunicorn worker that this process is, or ``None``."""
    worker = _local("gunicorn.workers", "self", "booted", stack)
    return worker or _local("gunicorn.arbiter", "worker", "booted", stack)


def is_asgi_worker(worker: Any) -> bool:
    """Return whether a worker of gunicorn runs an event loop, which handles its signals."""
    names = [f"{kind.__module__}.{kind.__name__}".lower() for kind in type(worker).__mro__]
    return any("uvicorn" in name or "asgi" in name for name in names)


def _find_uvicorn(stack: FrameType | None = None) -> Any:
    # Under gunicorn or in a task, uvicorn isn't on the stack, but it handles the signals.
    owners = [
        getattr(signal.getsignal(number), "__self__", None) for number in (signal.SIGTERM, signal.SIGINT)
    ]
    uvicorn = next((owner for owner in owners if hasattr(owner, "server_state")), None)
    return uvicorn or _local("uvicorn.server", "self", "server_state", stack)


def find_asgi_server() -> Server | None:
    """Return the server that runs this lifespan, if it is a known one."""
    uvicorn = _find_uvicorn()
    if worker := gunicorn_worker():
        return UvicornInGunicorn(worker, uvicorn) if uvicorn else Gunicorn(worker)
    if uvicorn:
        return Uvicorn(uvicorn)
    for frame in frames("hypercorn"):
        if "shutdown_event" in frame.f_locals and frame.f_locals.get("sockets"):
            return Hypercorn(frame.f_locals)
    if sockets := _local("granian.server", "sock", "index"):
        return Granian(sockets)
    return None


def threaded_server_addresses() -> list[Any] | None:
    """Return where Waitress or the development server of Flask or Django listens, once one does."""
    for stack in sys._current_frames().values():
        for frame in frames("waitress.server", stack):
            if frame.f_code.co_name == "run":
                server = frame.f_locals["self"]
                dispatchers = server.map.values() if hasattr(server, "effective_listen") else [server]
                return [one.socket.getsockname() for one in list(dispatchers) if one.accepting]
        for frame in frames("socketserver", stack):
            if frame.f_code.co_name == "serve_forever":
                server = frame.f_locals["self"]
                modules = {kind.__module__ for kind in type(server).__mro__}
                if modules & {"werkzeug.serving", "django.core.servers.basehttp"}:
                    return [server.socket.getsockname()]
    return None


def is_serving() -> bool:
    """Return whether a known server accepts requests in any thread, so that a lifespan's startup is over."""
    return any(map(_is_serving, sys._current_frames().values())) or threaded_server_addresses() is not None


def _is_serving(stack: FrameType) -> bool:
    # A port that workers share says nothing, because it's open before this worker has started.
    if runner := _local("hypercorn", "runner", "get_loop", stack):
        with suppress(RuntimeError):
            tasks = asyncio.all_tasks(runner.get_loop())
            return any("server_tasks" in frame.f_locals for task in tasks for frame in task.get_stack())
        return False
    if any(frames("granian.server", stack)):
        # Its worker makes this function once the lifespan has started.
        return _local("granian.server", "serve", "__call__", stack) is not None
    if uvicorn := _find_uvicorn(stack):
        return bool(uvicorn.started)
    return bool(getattr(gunicorn_worker(stack), "servers", None)) or any(frames("daphne.server", stack))


def is_launched_by_threaded_server() -> bool:
    """Return whether this process is ``waitress-serve``, ``flask run`` or ``manage.py runserver``."""
    is_runserver = "django" in sys.modules and sys.argv[1:2] == ["runserver"]
    return is_runserver or is_called_by("waitress") or is_called_by("flask.cli", "run_command")


def server_without_hooks() -> str | None:
    """Return the name of the server that runs this process, if it is one that can't start a lifecycle."""
    if "uwsgi" in sys.builtin_module_names or hasattr(sys.modules.get("uwsgi"), "numproc"):
        return "uWSGI"
    # Daphne's application replaces Django's runserver command.
    is_runserver = "daphne.server" in sys.modules and sys.argv[1:2] == ["runserver"]
    return "Daphne" if is_called_by("daphne") or (is_runserver and "--noasgi" not in sys.argv) else None


def asgi_server_name() -> str | None:
    """Return the name of the ASGI server that is importing the application."""
    return next(filter(is_called_by, ("uvicorn", "hypercorn", "granian")), None)
