"""Listens on a host, and prints the host that the SDKs would advertise for it, or their error.

usage: advertising.py ENDPOINT HOST dual|single [TUNNEL_TARGET]
"""

import socket
import sys
import threading

import folkmoot
from folkmoot.sync import Client


def copy(source: socket.socket, target: socket.socket) -> None:
    while data := source.recv(1 << 16):
        target.sendall(data)


def tunnel(listener: socket.socket, target: str) -> None:
    """Forwards connections, as `ssh -L` does."""
    host, port = target.split(":")
    while True:
        near, _ = listener.accept()
        far = socket.create_connection((host, int(port)))
        for pair in (near, far), (far, near):
            threading.Thread(target=copy, args=pair, daemon=True).start()


endpoint, host, stack, *targets = sys.argv[1:]
for target in targets:
    entrance = socket.create_server(("127.0.0.1", 0))
    endpoint = f"127.0.0.1:{entrance.getsockname()[1]}"
    threading.Thread(target=tunnel, args=(entrance, target), daemon=True).start()

family = socket.AF_INET6 if ":" in host else socket.AF_INET
server = socket.create_server((host, 0), family=family, dualstack_ipv6=stack == "dual")
client = Client(endpoint, request_timeout=1 if endpoint.endswith(":1") else 60)
try:
    print(client._native.advertised_host([host], server.getsockname()[1]).wait())
except folkmoot.FailedPrecondition as error:
    print(error)
