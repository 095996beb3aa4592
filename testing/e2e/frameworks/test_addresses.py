"""The host that a server advertises (R-24), on a machine and a store that each have a network namespace."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from harness import Site, form_cluster, until

PROGRAM = Path(__file__).with_name("services") / "advertising.py"
OWN_IPV4 = "10.77.0.1"
STORE_IPV4 = "10.77.0.2"
OWN_IPV6 = "fd77::1"
STORE_IPV6 = "fd77::2"
STORE = f"{STORE_IPV4}:2379"
LOOPBACK_ONLY = "callers on other machines can't reach the server"


def new_machine(site, *unshare):
    """Returns the id of a process that holds a new network namespace, and the words that run a command in it."""
    holder = site.spawn(*unshare, "sleep", "infinity", log=site.folder / "holders.log")
    until(lambda: Path(f"/proc/{holder.pid}/comm").read_text() == "sleep\n")
    return holder.pid, ["nsenter", f"--target={holder.pid}", "--user", "--net", "--preserve-credentials"]


@pytest.fixture(scope="module")
def advertise():
    """Runs advertising.py on a machine whose default route leads to a store of two members, and no further."""
    if subprocess.run(["unshare", "-Urn", "true"], check="CI" in os.environ).returncode != 0:
        pytest.skip("this user cannot create a network namespace")

    with Site() as site:

        def run(machine, *words, **options):
            return site.run(*machine[1:], *words, program=machine[0], **options)

        _, own = new_machine(site, "unshare", "-Urn")
        other_pid, other = new_machine(site, *own, "unshare", "--net")
        run(own, *f"ip link add eth0 type veth peer name eth0 netns {other_pid}".split())
        for machine, ipv4, ipv6 in (own, OWN_IPV4, OWN_IPV6), (other, STORE_IPV4, STORE_IPV6):
            for step in "link set lo up", "link set eth0 up", f"address add {ipv4}/24 dev eth0":
                run(machine, "ip", *step.split())
            run(machine, *f"ip address add {ipv6}/64 dev eth0 nodad".split())
        run(own, "ip", "route", "add", "default", "via", STORE_IPV4)

        program = [*other, site.folkmoot]
        members = [
            site.member(program, endpoint=f"{STORE_IPV4}:{port}", peer=f"http://{STORE_IPV4}:{port + 1}")
            for port in (2379, 2479)
        ]
        for member in form_cluster(members):
            member.launch(f"--listen-client-urls={member.url},http://[{STORE_IPV6}]:{member.endpoint[-4:]}")
        run(own, site.folkmoot, "put", "ready", "yes", f"--endpoints={STORE}", "--command-timeout=50s")

        yield lambda *words, **variables: run(own, sys.executable, PROGRAM, *words, env=variables).splitlines()[0]


@pytest.mark.parametrize(
    ("endpoint", "listening", "expected"),
    [
        (STORE, "0.0.0.0 single", OWN_IPV4),
        (STORE, ":: dual", OWN_IPV4),
        (STORE, ":: single", f"make it listen on 0.0.0.0 or set FOLKMOOT_ADVERTISE_HOST address={OWN_IPV4}"),
        (STORE, "127.0.0.1 single", LOOPBACK_ONLY),
        (f"[{STORE_IPV6}]:2379", ":: single", OWN_IPV6),
        (f"[{STORE_IPV6}]:2379", "0.0.0.0 single", "the store is reached by IPv6"),
        ("tunnel", f"0.0.0.0 single {STORE}", OWN_IPV4),
        ("tunnel", f"127.0.0.1 single {STORE}", LOOPBACK_ONLY),
        # The store, and then its local proxy, is down.
        (f"{STORE_IPV4}:1", "127.0.0.1 single", LOOPBACK_ONLY),
        ("127.0.0.1:1", "0.0.0.0 single", OWN_IPV4),
    ],
)
def test_r_24_a_server_advertises_a_host_that_callers_reach_or_says_why_not(advertise, endpoint, listening, expected):
    result = advertise(endpoint, *listening.split())
    assert expected in result if " " in expected else result == expected


def test_r_24_a_loopback_listener_may_name_its_host(advertise):
    assert advertise(STORE, "127.0.0.1", "single", FOLKMOOT_ADVERTISE_HOST="sidecar") == "sidecar"
