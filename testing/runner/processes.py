"""Runs a command with a time limit, and stops whole trees of processes."""

import contextlib
import os
import signal
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor, wait
from typing import NamedTuple

# A stopped suite gets this many seconds to remove its mounts, namespaces and files.
CLEANUP_SECONDS = 10
# Held from a signal until the exit, so that nothing starts or reports a result meanwhile.
STOPPING = threading.RLock()


class Result(NamedTuple):
    seconds: float
    # Of all processes that the command has waited for.
    cpu_seconds: float
    # None if the command passed.
    failure: str | None


def process_tree(root):
    """Returns the id and the command line of a process and of all its descendants."""
    table = subprocess.check_output(["ps", "-A", "-ww", "-o", "pid=,ppid=,args="], text=True, errors="replace")
    rows = [line.split(maxsplit=2) for line in table.splitlines()]
    tree = [(int(pid), command) for pid, _, command in rows if int(pid) == root]
    for ancestor, _ in tree:
        tree += [(int(pid), command) for pid, parent, command in rows if int(parent) == ancestor]
    return tree


def send(pids, number):
    """Sends a signal to processes, and returns those that still exist."""
    reached = []
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)
            reached.append(pid)
    return reached


def stop(pids):
    """Terminates processes, and kills those that do not exit in time."""
    left = send(pids, signal.SIGTERM)
    deadline = time.monotonic() + CLEANUP_SECONDS
    while left and time.monotonic() < deadline:
        time.sleep(0.1)
        left = send(left, 0)
    send(left, signal.SIGKILL)


def stop_tree(root, log):
    """Stops a process and its descendants, and logs them to show where it hung."""
    tree = process_tree(root)
    for _, command in tree:
        print(f"stopped after the timeout: {command}", file=log, flush=True)
    stop([pid for pid, _ in tree])


def stop_all_and_exit(number, _frame):
    """Handles a signal."""
    STOPPING.acquire()
    stop([pid for pid, _ in process_tree(os.getpid()) if pid != os.getpid()])
    # An ordinary exit would wait for the threads of the lanes.
    os._exit(128 + number)


def execute(command, environment, log=None, timeout=None):
    """Runs a command for at most `timeout` seconds. Without a log file, it shares this process's output."""
    start = time.monotonic()
    with STOPPING:
        # It stays in this process group, so that Ctrl-C reaches it.
        process = subprocess.Popen(command, env=environment, stdout=log, stderr=log)

    # Only wait4 reports the CPU time of one child, and it has no timeout.
    with ThreadPoolExecutor(1) as waiter:
        exited = waiter.submit(os.wait4, process.pid, 0)
        _, timed_out = wait([exited], timeout)
        if timed_out:
            stop_tree(process.pid, log)
        _, status, usage = exited.result()
    process.returncode = os.waitstatus_to_exitcode(status)

    failure = None
    if timed_out:
        failure = "a timeout"
    elif process.returncode:
        failure = f"status {process.returncode}"
    with STOPPING:
        return Result(time.monotonic() - start, usage.ru_utime + usage.ru_stime, failure)
