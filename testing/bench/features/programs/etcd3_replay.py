"""Prints the shortest time in which etcd3 replays the events of a prefix. See reads.py."""

import itertools
import sys
import time

import etcd3  # type: ignore[import-not-found]


def main(endpoint: str, prefix: str, count: str, tries: str) -> None:
    host, _, port = endpoint.rpartition(":")
    seconds = []
    with etcd3.client(host, int(port), grpc_options=[("grpc.max_receive_message_length", -1)]) as client:
        for _ in range(int(tries)):
            began = time.perf_counter()
            events, cancel = client.watch_prefix(prefix, start_revision=1)
            assert sum(1 for _ in itertools.islice(events, int(count))) == int(count)
            seconds.append(time.perf_counter() - began)
            cancel()
    print(min(seconds))


main(*sys.argv[1:])
