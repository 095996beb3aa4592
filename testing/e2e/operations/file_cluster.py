"""A cluster from `folkmoot cluster init`, as docs/guides/production.md sets it up, and a service that uses it."""

from __future__ import annotations

import contextlib
import itertools
import json
import shlex
import shutil
import ssl
from collections.abc import Callable, Iterator, Mapping, Sequence

from harness import FOLKMOOT, HANG_SECONDS, Failure, Member, Site, start_all, until
from test_upgrades import repeating

FILE = "cluster.yaml"


def variables_in(output: str) -> dict[str, str]:
    """Returns the variables that `service add` has printed."""
    return dict(line.split("=", 1) for line in output.splitlines() if line.startswith("FOLKMOOT_"))


class Machine(Member):
    """A member that has its own copy of the file, and gets no other flag than its name and its data directory."""

    def __init__(self, site: Site, name: str) -> None:
        super().__init__(site, FOLKMOOT, name=name, peer=f"https://{site.address()}")
        self.file = site.folder / f"{name}.yaml"

    @property
    def spec(self) -> str:
        return f"{self.name}={self.endpoint}:{self.peer.rpartition(':')[2]}"

    def identity(self) -> list[object]:
        return ["--cluster-file", self.file, "--name", self.name, "--data-dir", self.data_dir]

    def launch(self, *flags: object, env: Mapping[str, str] | None = None) -> Member:
        program = self.program if isinstance(self.program, list) else [self.program]
        return self.launch_command([*program, "serve", *self.identity(), *flags], env)


class FileCluster:
    """The administrator's workstation, with the file and the context, and the members. Nothing runs before `start`."""

    def __init__(self, site: Site, count: int = 3, settings: Sequence[str] = (), backups: str | None = None) -> None:
        self.site = site
        self.file = site.folder / FILE
        self.members = [Machine(site, f"m{number}") for number in range(1, count + 1)]
        site.env["FOLKMOOT_CONTEXTS_FILE"] = str(site.folder / "contexts/contexts.json")
        site.env["FOLKMOOT_COMMAND_TIMEOUT"] = f"{HANG_SECONDS}s"

        backup_flag = f"--backup-to={backups}" if backups else "--no-backups"
        site.run("cluster", "init", *(member.spec for member in self.members), backup_flag)
        lines = "".join(f"  {setting}\n" for setting in ["bcrypt-cost: 4", *settings])
        self.file.write_text(self.file.read_text().replace("\nsettings:\n", f"\nsettings:\n{lines}"))

    def distribute(self) -> None:
        """Copies the file to each member, and trusts its CAs from then on."""
        tls = ssl.create_default_context(cadata=self.site.run("cluster", "export", "ca"))
        tls.verify_flags |= ssl.VERIFY_X509_STRICT
        for member in self.members:
            shutil.copy(self.file, draft := member.file.with_suffix(".new"))
            draft.rename(member.file)
            member.tls = tls

    def start(self) -> FileCluster:
        self.distribute()
        start_all(self.members)
        return self.is_healthy()

    def once_it_succeeds(self, *words: object) -> str:
        """Repeats a command until it succeeds, and returns its output."""

        def attempt() -> str:
            try:
                return self.site.run(*words)
            except Failure as failure:
                raise OSError(failure) from None

        return until(attempt)

    def is_healthy(self) -> FileCluster:
        """Waits until `inspect` finds nothing wrong."""
        self.once_it_succeeds("inspect")
        return self

    def roles(self) -> dict[str, str]:
        members = json.loads(self.site.run("member", "list", "-w=json"))["members"]
        marks = {"isObserver": "observer", "isLearner": "learner"}
        return {
            one.get("name"): next((role for mark, role in marks.items() if one.get(mark)), "voter") for one in members
        }

    def add(self, name: str, *flags: str) -> Member:
        """Adds a member, and starts it with the printed command."""
        member = Machine(self.site, name)
        command = json.loads(self.site.run("cluster", "add", member.spec, *flags, "-w=json"))["command"]
        self.members.append(member)
        self.distribute()
        return member.launch_command([FOLKMOOT, *shlex.split(command)[1:], f"--data-dir={member.data_dir}"]).ready()

    def remove(self, member: Machine) -> None:
        self.site.run("cluster", "remove", member.name)
        assert member.wait() == 0
        self.members.remove(member)
        self.distribute()

    def restart_in_turn(self, after_each: Callable[[], object] = lambda: None) -> None:
        self.distribute()
        for member in self.members:
            member.stop()
            member.start()
            after_each()


class Service:
    """Stays registered, and writes new keys. Each write has a new connection, so it verifies a certificate."""

    def __init__(self, site: Site, name: str = "shop") -> None:
        self.site, self.name = site, name
        self.variables = variables_in(site.run("service", "add", name)) | {"FOLKMOOT_CONTEXTS_FILE": "/dev/null"}
        self.numbers = itertools.count()
        self.written: list[str] = []

    def run(self, *words: object, fails: bool = False) -> str:
        return self.site.run(*words, env=self.variables, fails=fails)

    def write(self) -> None:
        key = f"apps/{self.name}/{next(self.numbers)}"
        self.run("put", key, "v")
        self.written.append(key)

    def advance(self, count: int = 3) -> None:
        goal = len(self.written) + count
        until(lambda: len(self.written) >= goal)

    def has_all_writes(self) -> bool:
        return set(self.written) <= set(self.run("get", "--prefix", "--keys-only", f"apps/{self.name}/").split())

    @contextlib.contextmanager
    def working(self) -> Iterator[Service]:
        """Fails if a write fails or is lost, or if the instance loses its lease."""
        log = self.site.folder / f"{self.name}.log"
        process = self.site.spawn(
            FOLKMOOT, "registry", "register", self.name, "10.0.0.7:80", log=log, env=self.variables
        )

        def leases() -> list[str]:
            found = json.loads(self.run("get", "--prefix", f"services/default/{self.name}/", "-w=json"))
            return [kv["lease"] for kv in found.get("kvs", [])]

        before = until(leases)
        with repeating(self.write):
            yield self
            self.advance()
        assert leases() == before and self.has_all_writes()
        process.kill()
