"""Changes tokens, passwords, certificates and roles under the recipes of Go, Python and the command line (C-17).

CHANGES is the number of changes, which several deployments share. START is the seed.
"""

import itertools
import os
import random
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest
from folkmoot import Keys
from folkmoot.sync import Client
from test_sharing import COMMANDS, PARTITIONS, now_ms, overlaps, steps_of, stray_writes

from harness import HANG_SECONDS, HOST, Site, until

CHANGES = int(os.environ.get("CHANGES", "200"))
DEPLOYMENTS_PER_KIND = 2
LATE_SECONDS = 30
# The times for which a process has no valid credential. With 0, it gets the new one before the old one ends.
DELAYS_SECONDS = [0, 2, LATE_SECONDS, 0, 0.2, 7, 0, 0.5]
# A member reads its list of revoked certificates within this time.
REVOCATION_SECONDS = 3
# A refused holder has stopped after the revocation and its TTL of 5 s. The rest is for a busy machine.
STOP_SECONDS = 20
# A member blocks logins for a minute after too many wrong passwords.
RECOVERY_SECONDS = 150
# The consumer works on these messages while its credential ends.
BACKLOG = 10
NEW_KEY = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"


def replace(path, text):
    draft = path.with_suffix(".new")
    draft.write_text(text)
    draft.replace(path)


class Credential:
    """The access of one user. `end` takes it away in the store, and `renew` provides the next one."""

    def __init__(self, deployment, user):
        self.deployment = deployment
        self.user = user
        self.auth = deployment.root.auth
        self.file = deployment.site.folder / f"{user}.secret"
        self.ended = 0
        self.issued = 0
        self.auth.user_add(user, "0")
        self.auth.user_grant_role(user, "app-0")

    def variables(self):
        return {"FOLKMOOT_USER": self.user, "FOLKMOOT_PASSWORD_FILE": str(self.file)}

    def end(self):
        self.revoke(self.ended)
        self.ended += 1

    def renew(self):
        self.issue(self.issued)
        self.issued += 1


class Password(Credential):
    def issue(self, number):
        replace(self.file, str(number))

    def revoke(self, number):
        self.auth.user_change_password(self.user, str(number + 1))


class Role(Credential):
    def variables(self):
        return {"FOLKMOOT_USER": f"{self.user}:0"}

    def issue(self, number):
        self.auth.user_grant_role(self.user, f"app-{number % 2}")

    def revoke(self, number):
        self.auth.user_revoke_role(self.user, f"app-{number % 2}")


class Token(Credential):
    def variables(self):
        return super().variables() | {"FOLKMOOT_USER": "token"}

    def issue(self, number):
        replace(self.file, self.deployment.run(f"token create {self.user}-{number} --role app-0"))

    def revoke(self, number):
        self.deployment.run(f"token revoke {self.user}-{number}")


class Certificate(Credential):
    def variables(self):
        return {"FOLKMOOT_CACERT": "ca.pem", "FOLKMOOT_CERT": str(self.file), "FOLKMOOT_KEY": str(self.file)}

    def issue(self, number):
        replace(self.file, self.deployment.authority.sign(self.user, f"{self.user}-{number}"))

    def revoke(self, number):
        self.deployment.authority.revoke(f"{self.user}-{number}")
        time.sleep(REVOCATION_SECONDS)


class Authority:
    """Signs certificates as `ca.pem`, and lists the revoked ones in `crl.pem`."""

    def __init__(self, site):
        self.site = site
        (site.folder / "index").touch()
        (site.folder / "number").write_text("01")
        settings = "database=index crlnumber=number unique_subject=no certificate=ca.pem private_key=ca.key"
        (site.folder / "ca.conf").write_text("\n".join(["[ca]", "default_ca=ca", "default_md=sha256", *settings.split()]))
        self.openssl(f"req -x509 {NEW_KEY} -subj /CN=ca -keyout ca.key -out ca.pem")
        self.publish()

    def openssl(self, line):
        self.site.run(*line.split(), program="openssl")

    def sign(self, user, name):
        """Writes `NAME.pem` and `NAME.key`, and returns their content."""
        extensions = f"-addext basicConstraints=CA:FALSE -addext subjectAltName=IP:{HOST}"
        files = f"-CA ca.pem -CAkey ca.key -keyout {name}.key -out {name}.pem"
        self.openssl(f"req -x509 {NEW_KEY} -subj /CN={user} {extensions} {files}")
        return "".join((self.site.folder / f"{name}.{ending}").read_text() for ending in ("pem", "key"))

    def revoke(self, name):
        self.openssl(f"ca -config ca.conf -revoke {name}.pem")
        self.publish()

    def publish(self):
        self.openssl("ca -config ca.conf -gencrl -crldays 1 -out crl.new")
        (self.site.folder / "crl.new").replace(self.site.folder / "crl.pem")


class Program:
    """A process that exits as soon as one of its recipes ends."""

    def __init__(self, site, name, command, credential):
        self.name = name
        self.log = site.folder / f"{name}.log"
        self.start = lambda: site.spawn(*command, log=self.log, env=credential.variables())
        self.process = self.start()

    @property
    def lines(self):
        # The last line may be incomplete.
        return self.log.read_text().split("\n")[:-1]


class Deployment:
    """A member, and processes that use one kind of credential. Go and Python compete, as different users."""

    def __init__(self, site, kind):
        self.site = site
        self.counts = Counter()
        self.probes = itertools.count()
        self.member = site.member(flags=["--bcrypt-cost=4"])
        url = self.add_tls_port() if kind is Certificate else self.member.url
        self.member.start()

        self.run("user add root:root")
        for role in ("app-0", "app-1"):
            self.run(f"role add {role}")
            self.run(f"role permit {role} --lock test --lock probes")
        self.run("auth enable")
        root = Client(self.member.endpoint, user="root", password="root", request_timeout=HANG_SECONDS)
        self.root = site.enter_context(root)
        self.root.put("probes/latest", "")

        self.credentials = [kind(self, user) for user in ("go", "python", "commands")]
        for credential in self.credentials:
            credential.renew()
        go, python, commands = self.credentials
        folkmoot = [site.folkmoot, "--endpoints", url]
        self.go = Program(site, "go", [*COMMANDS["go"], "-locks", url, "go"], go)
        self.python = Program(site, "python", [*COMMANDS["python"], url, "python", "--all"], python)
        self.watch = Program(site, "watch", [*folkmoot, "watch", "probes/latest", "--rev=1"], commands)
        elect = [*folkmoot, "elect", "--ttl=5", "probes/election", "me", "--", "tail", "-f", self.watch.log]
        self.elect = Program(site, "elect", elect, commands)

    def add_tls_port(self):
        self.authority = Authority(self.site)
        self.authority.sign("member", "member")
        url = f"https://{self.site.address()}"
        self.member.flags += [f"--listen-client-urls={self.member.url},{url}", "--client-cert-auth"]
        self.member.flags += ["--cert-file=member.pem", "--key-file=member.key"]
        self.member.flags += ["--trusted-ca-file=ca.pem", "--client-crl-file=crl.pem"]
        return url

    def run(self, line):
        return self.member.run("--user=root:root", *line.split())

    def restart_ended(self):
        for program in (self.go, self.python, self.watch, self.elect):
            if program.process.poll() is not None:
                print(f"{program.log} has ended: {program.lines[-3:]}")
                self.counts["ended"] += 1
                program.process = program.start()

    def wait_for_work(self):
        """Waits until each recipe has done new work, and both Go and Python have held the lock."""
        since_ms = now_ms()
        probe = f"probe-{next(self.probes)}"
        self.root.enqueue("probes/queue", probe)

        def is_working():
            time.sleep(0.5)
            self.restart_ended()
            self.root.put("probes/latest", probe)
            steps = steps_of([self.go, self.python], since_ms)
            return (
                len({step.subject for step in steps}) == len(["election", "job", "lock"]) + PARTITIONS
                and {step.name for step in steps if step.subject == "0/lock"} == {"go", "python"}
                and {step.name for step in steps if "/partitions/" in step.subject} == {"go", "python"}
                and len(self.root.get_prefix("test/0/election/").kvs) == len([self.go, self.python])
                and {f"consumed {probe}", f"viewed {probe}"} <= set(self.python.lines)
                # The leader's command repeats the output of the watch.
                and probe in self.elect.lines
            )

        until(is_working, RECOVERY_SECONDS)

    def change(self, credentials, delay):
        if delay == 0:
            for credential in credentials:
                credential.renew()
        for _ in range(BACKLOG):
            self.root.enqueue("probes/queue", "backlog")
        for credential in credentials:
            credential.end()

        if delay > 0:
            stopped_ms = now_ms() + 1000 * STOP_SECONDS
            time.sleep(delay)
            working = {step.name for step in steps_of([self.go, self.python], stopped_ms)}
            for credential in credentials:
                assert credential.user not in working, f"a process works without a credential, see {self.site.folder}"
                credential.renew()
        self.counts.update(changes=1, late=int(delay == LATE_SECONDS))

    def history(self):
        last = self.root.put("test/end", "").header.revision
        with self.root.watch(Keys.prefix("test/"), from_revision=1) as watch:
            batches = itertools.takewhile(lambda batch: batch.revision < last, watch)
            return [event for batch in batches for event in batch.events]


def run_changes(folder, kind, count):
    folder.mkdir()
    dice = random.Random(f"{os.environ.get('START', '1')} {folder.name}")
    delays = list(itertools.islice(itertools.cycle(DELAYS_SECONDS), count))
    dice.shuffle(delays)

    with Site(folder) as site:
        deployment = Deployment(site, kind)
        deployment.wait_for_work()
        for delay in delays:
            users = dice.randint(1, len(deployment.credentials))
            deployment.change(dice.sample(deployment.credentials, users), delay)
            deployment.wait_for_work()

        steps = steps_of([deployment.go, deployment.python])
        stray = stray_writes(deployment.history())
        deployment.counts.update(steps=len(steps), overlaps=len(overlaps(steps)), stray_writes=len(stray))
        print(f"{folder.name}: {dict(deployment.counts)}")
        return deployment.counts


@pytest.mark.nightly
def test_c_17_no_change_of_a_credential_ends_a_recipe(tmp_path):
    kinds = [Token, Password, Certificate, Role] * DEPLOYMENTS_PER_KIND
    folders = [tmp_path / f"{kind.__name__.lower()}-{number}" for number, kind in enumerate(kinds)]
    counts = [len(range(number, CHANGES, len(kinds))) for number in range(len(kinds))]
    with ThreadPoolExecutor(len(kinds)) as pool:
        total = sum(pool.map(run_changes, folders, kinds, counts), Counter())

    failures = ["ended", "overlaps", "stray_writes"]
    print(*(f"{name}={total[name]}" for name in ["changes", "late", "steps", *failures]))
    assert not any(total[name] for name in failures)


@pytest.mark.nightly
def test_c_7_no_call_fails_while_its_token_is_replaced(tmp_path, monkeypatch):
    writers = 8
    rotations = 30
    with Site(tmp_path) as site, ThreadPoolExecutor(writers) as pool:
        deployment = Deployment(site, Token)
        token = Token(deployment, "writer")
        token.renew()
        for name, value in token.variables().items():
            monkeypatch.setenv(name, value)

        with Client(deployment.member.endpoint, request_timeout=HANG_SECONDS) as client:

            def write():
                while token.ended < rotations:
                    client.put("probes/written", "")

            writing = [pool.submit(write) for _ in range(writers)]
            for _ in range(rotations):
                token.renew()
                token.end()
            assert [writer.exception() for writer in writing] == [None] * writers
