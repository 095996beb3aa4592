"""A cluster of three, and the ways in which one member of it can go silent. Needs root, in namespaces of its own."""

import contextlib
import itertools
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

from harness import Member, Site, form_cluster, start_all, until

DISK_SIZE = "1G"
# No interface has this address, so frames for it are dropped without any error.
NOBODY = "02:00:00:00:00:00"

_link_numbers = itertools.count(1)


def run(*words: object) -> None:
    """Runs a program that must succeed."""
    subprocess.run([str(word) for word in words], check=True, stdout=subprocess.DEVNULL)


class Link:
    """A cable between this network namespace and that of a process."""

    def __init__(self, pid: int) -> None:
        """Creates the cable, which ends with the other namespace."""
        number = next(_link_numbers)
        subnet = f"10.{number // 256}.{number % 256}"
        self.near = f"{subnet}.1"
        self.far = f"{subnet}.2"
        self._device = f"link{number}"
        self._ends = [(["ip"], self.near, self.far), ([*enter(pid), "ip"], self.far, self.near)]

        run("ip", "link", "add", self._device, "type", "veth", "peer", "name", self._device, "netns", pid)
        for ip, own, _ in self._ends:
            run(*ip, "address", "add", f"{own}/24", "dev", self._device)
            run(*ip, "link", "set", self._device, "up")
            run(*ip, "link", "set", "lo", "up")

    @contextlib.contextmanager
    def dropping_packets(self) -> Iterator[None]:
        """Drops all packets in both directions."""
        for ip, _, other in self._ends:
            run(*ip, "neighbour", "replace", other, "lladdr", NOBODY, "dev", self._device, "nud", "permanent")
        yield
        for ip, _, other in self._ends:
            run(*ip, "neighbour", "delete", other, "dev", self._device)


def enter(pid: int) -> list[str]:
    """Returns the start of a command that runs in the network namespace of a process."""
    return ["nsenter", f"--net=/proc/{pid}/ns/net"]


class Cluster:
    """Three members with default settings. The victim has its own disk, and one link each for clients and for peers."""

    def __init__(self, site: Site, program: str) -> None:
        """Starts the members."""
        holder = site.spawn("unshare", "--net", "sleep", "infinity", log=site.folder / "namespace.log")
        until(lambda: Path(f"/proc/{holder.pid}/comm").read_text().strip() == "sleep")
        self.client_link = Link(holder.pid)
        self.peer_link = Link(holder.pid)

        self.disk = site.folder / "disk"
        self.disk.mkdir()
        run("mkfs.ext4", "-q", site.folder / "disk.img", DISK_SIZE)
        run("mount", "-o", "loop", site.folder / "disk.img", self.disk)
        site.callback(run, "umount", "--lazy", self.disk)

        self.victim = site.member(
            [*enter(holder.pid), program],
            data_dir=self.disk / "data",
            endpoint=f"{self.client_link.far}:{site.port()}",
            peer=f"http://{self.peer_link.far}:{site.port()}",
        )
        self.others = [site.member(program, peer=f"http://{self.peer_link.near}:{site.port()}") for _ in range(2)]
        self.members = form_cluster([self.victim, *self.others])
        start_all(self.members)

    def elect(self, member: Member) -> None:
        """Makes a member the Raft leader."""
        member_id = member.call("maintenance/status")["header"]["member_id"]

        def transfer() -> bool:
            for leader in filter(Member.is_leader, self.members):
                leader.call("maintenance/transfer-leadership", targetID=member_id)
            return member.is_leader()

        until(transfer)


Fault = Callable[[Cluster], contextlib.AbstractContextManager[None]]


@contextlib.contextmanager
def killed(cluster: Cluster) -> Iterator[None]:
    """The standard against which the other faults are measured."""
    cluster.victim.kill()
    yield
    cluster.victim.start()


@contextlib.contextmanager
def paused(cluster: Cluster) -> Iterator[None]:
    """The kernel still accepts connections and data."""
    cluster.victim.pause()
    yield
    cluster.victim.resume()


@contextlib.contextmanager
def packets_dropped(cluster: Cluster) -> Iterator[None]:
    """As if the machine had vanished."""
    with cluster.peer_link.dropping_packets(), cluster.client_link.dropping_packets():
        yield


@contextlib.contextmanager
def cut_off_from_peers(cluster: Cluster) -> Iterator[None]:
    """Clients still reach the member."""
    with cluster.peer_link.dropping_packets():
        yield


@contextlib.contextmanager
def disk_hung(cluster: Cluster) -> Iterator[None]:
    """Each write to the data directory blocks. A process in such a write can't even be killed."""
    run("fsfreeze", "--freeze", cluster.disk)
    try:
        yield
    finally:
        run("fsfreeze", "--unfreeze", cluster.disk)


FAULTS: dict[str, Fault] = {
    "killed": killed,
    "paused": paused,
    "packets dropped": packets_dropped,
    "cut off from peers": cut_off_from_peers,
    "disk hung": disk_hung,
}
