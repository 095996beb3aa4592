"""Leases that end with their process. A TTL of 600 s outlasts the tests, so only a binding or a watchdog ends it."""

import os
import random
import socket
import struct
from pathlib import Path

import pytest
from harness import FOLKMOOT, b64, start_all, until

DATA, HEADERS, SETTINGS, GOAWAY = 0, 1, 4, 7


def start(members, line, *command, env=None):
    site, endpoints = members[0].site, ",".join(member.endpoint for member in members)
    flags = ["--endpoints", endpoints, "--command-timeout=60s"]
    return site.spawn(FOLKMOOT, *flags, *line.split(), *command, log=site.folder / "log", env=env)


def keys(member, name):
    return member.call("kv/range", key=b64(name + "/"), range_end=b64(name + "0")).get("kvs", [])


def leases(member):
    return {int(lease["ID"]) for lease in member.call("lease/leases").get("leases", [])}


def frame(kind, stream=0, payload=b"", flags=0):
    return len(payload).to_bytes(3, "big") + struct.pack(">BBI", kind, flags, stream) + payload


def bind(member, lease, port=None):
    """Grants a lease with an id below 128, and returns an HTTP/2 connection that has renewed it."""
    member.call("lease/grant", ID=lease, TTL=600)
    connection = socket.create_connection(member.endpoint.split(":"), timeout=60)
    host, own_port = connection.getsockname()
    fields = f""":method POST :scheme http :authority a :path /etcdserverpb.Lease/LeaseKeepAlive
        content-type application/grpc folkmoot-bind {host}:{port or own_port}""".encode().split()
    block = b"".join(b"\0%c%b%c%b" % (len(a), a, len(b), b) for a, b in zip(fields[::2], fields[1::2]))
    request = frame(HEADERS, 1, block, flags=4) + frame(DATA, 1, b"\0\0\0\0\2\x08%c" % lease)
    connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS) + request)
    with connection.makefile("rb") as responses:
        while True:
            header = responses.read(9)
            responses.read(int.from_bytes(header[:3], "big"))
            if header[3] == DATA:
                return connection


def outlast_graces(member):
    """Returns after a grace that begins now has ended."""
    bind(member, 127).close()
    until(lambda: 127 not in leases(member))


def test_s_13_a_killed_instance_leaves_before_its_ttl(site):
    member = site.member().start()
    bound = start([member], "registry register --ttl=600 bound h:1")
    unbound = start([member], "registry register --ttl=600 plain h:1", env={"FOLKMOOT_BIND_LEASES": "none"})
    until(lambda: len(member.keys()) == 2)
    unbound.kill()
    bound.kill()
    until(lambda: len(member.keys()) < 2)
    assert member.run("registry", "list", "-w=simple") == "default, plain, 1, 1, 0, 0, 0, , \n"


def test_s_13_a_lease_is_bound_with_tls(site):
    member = site.member()
    urls = f"http://{member.endpoint},https://{member.endpoint}"
    member.start("--auto-tls", "--listen-client-urls", urls)
    tls = "--insecure-transport=false --insecure-skip-tls-verify"
    instance = start([member], f"{tls} registry register --ttl=600 api h:1")
    until(member.keys)
    instance.kill()
    until(lambda: not member.keys())


def test_s_14_only_a_close_without_a_goodbye_from_the_stated_address_ends_a_lease(site):
    member = site.member().start()
    bind(member, 1, port=1).close()
    with bind(member, 2) as polite:
        polite.sendall(frame(GOAWAY, payload=bytes(8)))
    with bind(member, 3) as reset:
        reset.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    with bind(member, 4) as closed_by_member:
        closed_by_member.sendall(frame(DATA))
        while closed_by_member.recv(1024):
            pass
    outlast_graces(member)
    assert leases(member) == {1, 2, 3, 4}


def sockets(process):
    return {link for link in map(os.readlink, Path(f"/proc/{process.pid}/fd").iterdir()) if "socket" in link}


@pytest.mark.nightly
def test_s_14_a_client_says_goodbye_to_a_paused_member(site):
    member = site.member().start("--log-level=debug")
    holder = start([member], "lock --bind-lease --ttl=60 l")
    held, before = until(member.keys), until(lambda: sockets(holder))
    member.pause()
    connections = {f"socket:[{line.split()[9]}]" for line in Path("/proc/net/tcp").read_text().splitlines()}
    # Of its three connections, the client keeps the idle one.
    until(lambda: len(sockets(holder) & before & connections) <= 1)
    member.resume()
    # A member dates the closes of its first second back to the start of the pause. This lease outlasts that second.
    member.call("lease/grant", ID=1, TTL=2)
    until(lambda: 1 not in leases(member))
    outlast_graces(member)
    assert member.keys() == held
    assert member.log.read_text().count("without a goodbye") == 1


@pytest.mark.parametrize("rounds", [3, pytest.param(100, marks=pytest.mark.nightly)])
def test_s_14_no_live_instance_is_dropped_while_members_fail(site, rounds):
    members = start_all(site.cluster())
    choices = random.Random(1)
    # Few enough that the rule for many disconnects cannot save them. Three cannot move to another member.
    for port, endpoints in enumerate([members] * 4 + [[member] for member in members], start=1):
        start(endpoints, f"registry register --ttl=600 api h:{port}")
    until(lambda: len(members[0].keys()) == 7)
    records = until(members[0].keys)
    for number in range(rounds):
        victim, witness = choices.sample(members, 2)
        if number % 2 == 0:
            victim.kill()
        else:
            victim.stop()
        until(lambda: witness.call("lease/timetolive", ID=1))
        outlast_graces(witness)
        victim.start()
        assert until(witness.keys) == records, f"round={number}"


def test_s_15_a_lock_is_bound_only_by_choice(site):
    member = site.member().start()
    holders = [
        start([member], "lock --ttl=600 plain"),
        start([member], "lock --ttl=600 --bind-lease flag"),
        start([member], "elect --ttl=600 variable v", env={"FOLKMOOT_BIND_LEASES": "all"}),
    ]
    # The election also has a record.
    until(lambda: len(member.keys()) == 4)
    for holder in holders:
        holder.kill()
    until(lambda: len(member.keys()) < 2)
    assert keys(member, "plain")
    assert "expected none" in member.run("lock", "l", env={"FOLKMOOT_BIND_LEASES": "yes"}, fails=True)


@pytest.mark.parametrize("line", ["lock --ttl=600 l", "elect --ttl=600 l v"])
def test_m_12_a_killed_holder_releases_after_its_command_has_ended(site, line):
    member, line = site.member().start("--bcrypt-cost=4"), f"--user=root:secret {line} --"
    for command in "user add root:secret", "user grant-role root root", "auth enable":
        member.run(*command.split())
    holder = start([member], line, "flock", "file", "sh", "-c", "touch begun; sleep 600")
    until((site.folder / "begun").exists)
    successor = start([member], line, "flock", "--nonblock", "file", "true")
    holder.kill()
    assert successor.wait(60) == 0
