"""etcd3gw, OpenStack's client for the JSON gateway: keys, transactions, leases, locks and watches.

usage: main.py URL,URL,URL
"""

import queue
import sys
import threading
import urllib.parse
import uuid

from etcd3gw.client import Etcd3Client
from etcd3gw.watch import Watcher

PREFIX = f"etcd3gw-{uuid.uuid4().hex}/"


def keys(client):
    key = PREFIX + "a"
    assert client.put(key, "1")
    assert client.get(key) == [b"1"]
    assert client.create(PREFIX + "b", "2") and not client.create(PREFIX + "b", "3")
    assert client.replace(key, "1", "4") and not client.replace(key, "1", "5")
    found = client.get_prefix(PREFIX, sort_order="descend", sort_target="key")
    assert [(value, kv["key"].decode()) for value, kv in found] == [(b"2", PREFIX + "b"), (b"4", key)], found
    assert client.delete(key) and not client.delete(key)


def leases(client):
    lease = client.lease(ttl=100)
    client.put(PREFIX + "leased", "x", lease=lease)
    assert lease.ttl() > 90 and lease.refresh() == 100
    assert [key.decode() for key in lease.keys()] == [PREFIX + "leased"]
    assert lease.revoke()
    assert client.get(PREFIX + "leased") == []


def locks(client):
    with client.lock(PREFIX + "lock", ttl=60) as first:
        assert first.is_acquired()
        assert not client.lock(PREFIX + "lock", ttl=60).acquire()
    assert client.lock(PREFIX + "lock", ttl=60).acquire()


def watches(client):
    events, cancel = client.watch_prefix(PREFIX + "watched/")
    # Write through a second client, because the watch occupies this client's connection.
    other = Etcd3Client(client.host, client.port)
    writer = threading.Thread(target=lambda: (other.put(PREFIX + "watched/a", "1"), other.delete(PREFIX + "watched/a")))
    writer.start()
    put, delete = next(events), next(events)
    writer.join()
    cancel()
    assert put["kv"]["value"] == b"1" and delete["type"] == "DELETE", (put, delete)


def large_event(client):
    """etcd3gw parses each HTTP chunk as one message."""
    key, value = PREFIX + "large", "v" * 1_000_000
    other, events = Etcd3Client(client.host, client.port), queue.Queue()
    watcher = Watcher(client, key, events.put)
    other.put(key, value)
    assert events.get(timeout=60)["kv"]["value"] == value.encode()
    watcher.stop()


def main():
    url = urllib.parse.urlsplit(sys.argv[1].split(",")[0])
    client = Etcd3Client(url.hostname, url.port, timeout=10)
    assert client.status()["version"] and len(client.members()) == 3
    for check in (keys, leases, locks, watches, large_event):
        check(client)
    client.delete_prefix(PREFIX)
    print("keys, transactions, leases, locks and watches")


main()
