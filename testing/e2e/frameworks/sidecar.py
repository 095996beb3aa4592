"""A transparent TCP proxy on loopback: the store sees each client's own address and port.

usage: sidecar.py PORT STORE_PORT

SIGUSR1 closes the store's side of all connections. The clients' sides stay open, and get no further response.
"""

import asyncio
import signal
import socket
import struct
import sys
from contextlib import suppress

HOST = "127.0.0.1"
IP_LOCAL_PORT_RANGE = 51
"""Since Linux 6.3. Unlike `bind`, it lets a socket share the port of another connection."""


def connect_from(source_port: int, store_port: int) -> socket.socket:
    connection = socket.socket()
    connection.setsockopt(socket.IPPROTO_IP, IP_LOCAL_PORT_RANGE, struct.pack("I", source_port << 16 | source_port))
    connection.connect((HOST, store_port))
    return connection


async def serve(port: int, store_port: int) -> None:
    is_half_open = asyncio.Event()
    store_sides: list[asyncio.StreamWriter] = []

    def close_store_sides() -> None:
        is_half_open.set()
        for writer in store_sides:
            writer.write_eof()

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            while data := await reader.read(1 << 16):
                if not is_half_open.is_set():
                    writer.write(data)
        if is_half_open.is_set():
            await asyncio.Event().wait()
        writer.close()

    async def forward(client_reader: asyncio.StreamReader, client_writer: asyncio.StreamWriter) -> None:
        _, source_port = client_writer.get_extra_info("peername")
        try:
            store_reader, store_writer = await asyncio.open_connection(sock=connect_from(source_port, store_port))
        except ConnectionRefusedError:
            client_writer.close()
            return
        store_sides.append(store_writer)
        await asyncio.gather(copy(client_reader, store_writer), copy(store_reader, client_writer))

    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, close_store_sides)
    server = await asyncio.start_server(forward, HOST, port)
    await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(serve(int(sys.argv[1]), int(sys.argv[2])))
