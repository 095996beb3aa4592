"""A disk with a volatile write cache: serves one image file through FUSE, as the backing file of a loop device.

The loop device turns each cache flush of the file system into an fsync of this file. A write is durable only after the
next flush. This process lives from power-on to power-off, and `disk.py` controls it through standard input.
"""

from __future__ import annotations

import ctypes
import enum
import errno
import os
import random
import select
import stat
import struct
import sys

HOLD = b"h"
"""Command: complete the held request, if any, and hold the next write or flush. Also the report that one is held."""
CUT = b"c"
"""Command: no further write or flush reaches the image. Requests still succeed, so that ext4 unmounts quietly."""

SECTOR_BYTES = 512
FILE_MODE = stat.S_IFREG | 0o600


class Survivors(enum.Enum):
    """The part of the unflushed writes that a cut leaves in the image."""

    NONE = "none"
    ALL = "all"
    WRITES = "random-writes"
    SECTORS = "random-sectors"


class Opcode(enum.IntEnum):
    """The requests of `linux/fuse.h` that need more than the reply ENOSYS."""

    FORGET = 2
    GETATTR = 3
    OPEN = 14
    READ = 15
    WRITE = 16
    RELEASE = 18
    FSYNC = 20
    INIT = 26
    INTERRUPT = 36
    BATCH_FORGET = 42


# Structures of `linux/fuse.h`. Fields that this disk does not use are padding.
_IN_HEADER = struct.Struct("=4xIQ24x")  # opcode, unique
_OUT_HEADER = struct.Struct("=IiQ")  # len, error, unique
_INIT_OUT = struct.Struct("=II4xI4xI40x")  # major, minor, flags, max_write
_ATTR_OUT = struct.Struct("=Q8xQQ44xII20x")  # attr_valid, ino, size, mode, nlink
_OPEN_OUT = struct.Struct("=8xI4x")  # open_flags
_TRANSFER_IN = struct.Struct("=8xQI20x")  # offset, size
_WRITE_OUT = struct.Struct("=I4x")  # size
_PROTOCOL_VERSION = (7, 26)
_FUSE_BIG_WRITES = 1 << 5
_FOPEN_DIRECT_IO = 1 << 0

_WRITE_BYTES_MAX = 128 << 10
_REQUEST_BYTES_MAX = _WRITE_BYTES_MAX + 4096
_ATTRIBUTES_VALID_SECONDS = 86_400
_WITHOUT_REPLY = (Opcode.FORGET, Opcode.BATCH_FORGET, Opcode.INTERRUPT)
_HELD = (Opcode.WRITE, Opcode.FSYNC)


class Image:
    """An image file that shows all writes while the power is on, and can undo those that were not flushed."""

    def __init__(self, descriptor: int) -> None:
        self.descriptor = descriptor
        self._replaced: list[tuple[int, bytes]] = []
        self._cached: list[tuple[int, bytes]] = []
        self._is_cut = False

    def write(self, offset: int, data: bytes) -> None:
        """Writes into the cache."""
        self._replaced.append((offset, os.pread(self.descriptor, len(data), offset)))
        if not self._is_cut:
            self._cached.append((offset, data))
        os.pwrite(self.descriptor, data, offset)

    def flush(self) -> None:
        """Makes all earlier writes durable, unless the power is cut."""
        if not self._is_cut:
            self._replaced.clear()
            self._cached.clear()

    def cut(self) -> None:
        """Ends the time in which writes can become durable."""
        self._is_cut = True

    def lose_cache(self, survivors: Survivors, chance: random.Random) -> None:
        """Leaves the state of the last flush in the file, and the `survivors` of the writes from there to the cut."""
        for offset, data in reversed(self._replaced):
            os.pwrite(self.descriptor, data, offset)
        if survivors is Survivors.NONE:
            return

        for offset, data in self._cached:
            piece_bytes = SECTOR_BYTES if survivors is Survivors.SECTORS else len(data)
            for start in range(0, len(data), piece_bytes):
                if survivors is Survivors.ALL or chance.getrandbits(1):
                    os.pwrite(self.descriptor, data[start : start + piece_bytes], offset + start)


def execute(image: Image, opcode: int, body: bytes) -> bytes | None:
    """Executes a request, and returns the body of its reply. Returns None if the request is not supported."""
    match opcode:
        case Opcode.INIT:
            return _INIT_OUT.pack(*_PROTOCOL_VERSION, _FUSE_BIG_WRITES, _WRITE_BYTES_MAX)
        case Opcode.GETATTR:
            return _ATTR_OUT.pack(_ATTRIBUTES_VALID_SECONDS, 1, os.fstat(image.descriptor).st_size, FILE_MODE, 1)
        case Opcode.OPEN:
            # Otherwise the page cache of this file would be a second write cache, outside the model.
            return _OPEN_OUT.pack(_FOPEN_DIRECT_IO)
        case Opcode.READ:
            offset, size = _TRANSFER_IN.unpack_from(body)
            return os.pread(image.descriptor, size, offset)
        case Opcode.WRITE:
            offset, size = _TRANSFER_IN.unpack_from(body)
            image.write(offset, body[_TRANSFER_IN.size :])
            return _WRITE_OUT.pack(size)
        case Opcode.FSYNC:
            image.flush()
            return b""
        case Opcode.RELEASE:
            return b""
    return None


def serve(fuse: int, image: Image) -> None:
    """Executes requests and commands until standard input ends or the loop device closes the file."""
    commands = sys.stdin.fileno()
    holds = False
    while True:
        readable, _, _ = select.select([commands, fuse], [], [])
        if commands in readable:
            command = os.read(commands, 1)
            if not command:
                return
            holds = obey(image, command)
            continue

        request = os.read(fuse, _REQUEST_BYTES_MAX)
        opcode, unique = _IN_HEADER.unpack_from(request)
        if opcode in _WITHOUT_REPLY:
            continue
        if holds and opcode in _HELD:
            os.write(sys.stdout.fileno(), HOLD)
            holds = obey(image, os.read(commands, 1))

        reply = execute(image, opcode, request[_IN_HEADER.size :])
        status = -errno.ENOSYS if reply is None else 0
        body = reply or b""
        os.write(fuse, _OUT_HEADER.pack(_OUT_HEADER.size + len(body), status, unique) + body)


def obey(image: Image, command: bytes) -> bool:
    """Returns whether the next write or flush must be held. The end of the input counts as a cut."""
    if command != HOLD:
        image.cut()
    return command == HOLD


def main(fuse: str, image_file: str, outer_namespace: str, survivors: str, seed: str) -> None:
    """Takes three inherited file descriptors, and the loss at the end."""
    # The last process of a mount namespace unmounts its file systems. This one would then wait for its own reply.
    if ctypes.CDLL(None, use_errno=True).setns(int(outer_namespace), 0) != 0:
        raise OSError(ctypes.get_errno(), "cannot leave the mount namespace")

    image = Image(int(image_file))
    try:
        serve(int(fuse), image)
    except OSError as error:
        is_unmounted = error.errno in (errno.ENODEV, errno.ENOENT, errno.ECONNABORTED)
        if not is_unmounted:
            raise
    image.lose_cache(Survivors(survivors), random.Random(int(seed)))


if __name__ == "__main__":
    main(*sys.argv[1:])
