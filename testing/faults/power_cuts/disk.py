"""ext4 in an image file, on a disk whose power can be cut: ext4 → loop device → `disk_server.py` → image."""

from __future__ import annotations

import contextlib
import ctypes
import os
import random
import select
import shutil
import subprocess
import sys
from pathlib import Path

import disk_server
from disk_server import Survivors

from harness import HANG_SECONDS, Failure

# A member scales its steps to its disk. At this size, a log segment has 1 MiB, and the engine is flushed after 2 MiB.
_IMAGE_BYTES = 128 << 20
# Linux refuses a superblock or a commit block with a wrong checksum, even if a torn write has caused it.
_MKFS_OPTIONS = ["-q", "-b", "4096", "-m", "0", "-N", "2048", "-O", "^metadata_csum", "-E", "lazy_itable_init=0"]
# The journal's timer must not make up for a missing sync.
_MOUNT_OPTIONS = "loop,commit=600,errors=remount-ro"
_CLONE_NEWNS = 0x20000
_MNT_DETACH = 2

_libc = ctypes.CDLL(None, use_errno=True)


def enter_private_namespace() -> int:
    """Moves this process into a mount namespace of its own, whose mounts end with its last process.

    Returns a descriptor of the previous namespace. Exits with a message if this machine cannot provide the disks.
    """
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    if sys.platform != "linux" or os.geteuid() != 0:
        sys.exit("power cuts mount file systems: run them as root on Linux")
    for device in "/dev/loop-control", "/dev/fuse":
        if not os.path.exists(device):
            sys.exit(f"device is missing: load its kernel module, or use a privileged container; device={device}")
    if not shutil.which("mkfs.ext4"):
        sys.exit("mkfs.ext4 is missing: install e2fsprogs")

    outer_namespace = os.open("/proc/self/ns/mnt", os.O_RDONLY)
    if _libc.unshare(_CLONE_NEWNS) != 0:
        reason = os.strerror(ctypes.get_errno())
        sys.exit(f"cannot create a mount namespace: use a privileged container; error={reason}")
    _run("mount", "--make-rprivate", "/")
    return outer_namespace


class Disk:
    """A file system at `folder`. While a request is held, any access to that folder may block."""

    def __init__(self, folder: Path, outer_namespace: int, chance: random.Random) -> None:
        """Creates an empty file system in an image beside `folder`. The power is off."""
        self.folder = folder
        self.survivors = Survivors.NONE
        """The part of the write cache that the next cut leaves. It is drawn at each power-on."""
        self._image = folder.with_suffix(".img")
        self._outer_namespace = outer_namespace
        self._chance = chance
        self._server: subprocess.Popen[bytes] | None = None

        folder.mkdir()
        with self._image.open("wb") as image:
            image.truncate(_IMAGE_BYTES)
        _run("mkfs.ext4", *_MKFS_OPTIONS, self._image)

    def power_on(self) -> None:
        """Mounts the image, which replays the journal of ext4. No cache of the previous mount is left."""
        self.survivors = self._chance.choice(list(Survivors))
        path = bytes(self._image)
        with contextlib.ExitStack() as stack:
            image = stack.enter_context(open(path, "r+b", buffering=0))

            # The served file hides the image until the loop device has opened it.
            with open("/dev/fuse", "r+b", buffering=0) as fuse:
                options = f"fd={fuse.fileno()},rootmode={disk_server.FILE_MODE:o},user_id=0,group_id=0,allow_other"
                if _libc.mount(b"power-cuts", path, b"fuse", ctypes.c_ulong(0), options.encode()) != 0:
                    raise OSError(ctypes.get_errno(), "cannot mount a FUSE file")
                stack.callback(_libc.umount2, path, _MNT_DETACH)
                self._start_server([fuse.fileno(), image.fileno(), self._outer_namespace])

            _run("mount", "-t", "ext4", "-o", _MOUNT_OPTIONS, self._image, self.folder)

    def _start_server(self, descriptors: list[int]) -> None:
        arguments = [*descriptors, self.survivors.value, self._chance.getrandbits(32)]
        self._server = subprocess.Popen(
            [sys.executable, "-S", disk_server.__file__, *map(str, arguments)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            bufsize=0,
            pass_fds=descriptors,
        )

    def hold_next(self) -> None:
        """Completes the held request, if any. The next write or flush then waits, and all requests behind it."""
        self._send(disk_server.HOLD)

    def becomes_held(self, seconds: float) -> bool:
        """Returns whether a request is held within `seconds`. Each one is reported once."""
        reports = self._server.stdout
        readable, _, _ = select.select([reports], [], [], seconds)
        if readable and not reports.read(1):
            raise Failure(f"disk server exited image={self._image}")
        return bool(readable)

    def cut(self) -> None:
        """Cuts the power. Later requests succeed without an effect, so each user of the disk must be killed first."""
        self._send(disk_server.CUT)

    def _send(self, command: bytes) -> None:
        if self._server:
            # `power_off` reports a server that has failed.
            with contextlib.suppress(BrokenPipeError):
                self._server.stdin.write(command)

    def power_off(self) -> None:
        """Unmounts the file system after a cut. The image then has the content that the cut has left."""
        if not self._server:
            return
        try:
            if self.folder.is_mount():
                _run("umount", self.folder)
        finally:
            server = self._server
            self._server = None
            server.communicate(timeout=HANG_SECONDS)
        if server.returncode != 0:
            raise Failure(f"disk server failed status={server.returncode} image={self._image}")

    def keep_copy(self) -> None:
        """Copies the image while the power is off, because the next mount and the next start change it."""
        _run("cp", "--sparse=always", self._image, self.folder.with_suffix(".cut.img"))


def _run(*words: object) -> None:
    command = [str(word) for word in words]
    done = subprocess.run(command, capture_output=True, text=True, timeout=HANG_SECONDS, check=False)
    if done.returncode != 0:
        raise Failure(f"command failed command={command} error={done.stderr.strip()}")
