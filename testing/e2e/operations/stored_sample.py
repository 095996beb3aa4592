"""Has a build store one of everything, and packs that as the sample of its format. `test_stored.py` opens all samples.

usage: stored_sample.py FOLKMOOT stored/format-N.tar.xz

The passwords and keys in a sample are made up.
"""

import json
import shutil
import sys
import tarfile
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent / "../../harness/python"))
from harness import Member, Site, exit_on_signals, until

ROOT_PASSWORD = "root-sample"
SECRET = "secret-sample"
SCHEMA = {"properties": {"db": {"properties": {"password": {"writeOnly": True}}}}}
TOKEN_DAYS = 3650
TTL_SECONDS = 86_400
OPEN_PROBLEM = ".folkmoot/recipes/services/default/lost/.open.service-lost"
RULES = [{"claims": {"groups": "shop"}, "roles": ["shop"]}]
ISSUERS = {"issuers": [{"name": "ci", "issuer": "ci", "audience": "store", "keys-file": "keys.json", "rules": RULES}]}
READER_FLAGS = ["--prefix=S_", "--cache-dir=cache", "--age-key-file=shop.key"]
PACKED = ["data", "backups", "snapshot.db", "replayed.db", "cache", "agent", "shop.key", "expected.json"]


def read_once(namespace: str, variable: str) -> list[str]:
    """Returns the command that prints one value, as a reader with a key and a cache receives it."""
    return ["config", "exec", namespace, *READER_FLAGS, "--once", "--", "printenv", variable]


def agent_command(address: str) -> list[str]:
    """Returns the command of an agent with a cache."""
    listeners = [f"--http-listen={address}", "--dns-listen=off", "--xds-listen=off"]
    return ["agent", *listeners, "--node=host1", "--data-dir=agent"]


def store_keys(member: Member) -> None:
    """Writes plain keys with a history and a lease."""
    member.run("put", "plain/colour", "green")
    member.run("compact", json.loads(member.run("put", "plain/colour", "blue", "-w=json"))["header"]["revision"])
    member.run("put", "plain/colour", "red")
    member.run("put", "plain/gone", "soon")
    member.run("del", "plain/gone")
    lease = member.run("lease", "grant", TTL_SECONDS).split()[1]
    member.run("put", "plain/leased", "value", f"--lease={lease}")
    member.run("lease", "revoke", member.run("lease", "grant", TTL_SECONDS).split()[1])


def store_users(member: Member) -> str:
    """Adds a user and a token that read the configuration `shop`. Returns the token."""
    member.run("role", "add", "shop")
    member.run("role", "permit", "shop", "--config-report=shop")
    member.run("user", "add", "kim:kim-sample")
    member.run("user", "grant-role", "kim", "shop")
    member.run("user", "add", "gone:gone-sample")
    member.run("user", "delete", "gone")
    return member.run("token", "create", "pipeline", "--role=shop", f"--expires-in={TOKEN_DAYS}d").split()[0]


def store_configuration(member: Member) -> None:
    """Publishes releases with a secret, and a rollout. Fills a reader's cache."""
    site = member.site
    (site.folder / "schema.json").write_text(json.dumps(SCHEMA))
    member.run("config", "schema", "set", "shop", "schema.json")
    member.run("config", "recipients", "set", "shop", site.run("config", "keygen", "shop.key").split()[0])
    for password in "earlier-sample", SECRET:
        member.run("config", "set", "shop", "db.yaml", f"password: {password}\n")

    member.run("config", "set", "canary", "rps", 1)
    member.run("config", "set", "canary", "rps", 2, "--label=id=web-1", "--schema=schema.json")
    for namespace in "shop", "canary":
        reader = ["config", "exec", namespace, *READER_FLAGS, "--min-uptime=0", "--", "sleep", "inf"]
        site.spawn(site.folkmoot, "--endpoints", member.endpoint, *reader, log=site.folder / "readers.log")
    until(lambda: len(list(site.folder.glob("cache/*/*.json"))) == 2)


def store_recipes(member: Member) -> None:
    """Leaves an instance, a lock, a paused job, a new one, a message and a problem behind, and an agent's cache."""
    site = member.site
    client = [site.folkmoot, "--endpoints", member.endpoint]
    log = site.folder / "recipes.log"
    ttl = f"--ttl={TTL_SECONDS}"
    site.spawn(*client, "registry", "register", "api", "192.0.2.1:80", "--id=a", "--attr=k=v", ttl, log=log)
    site.spawn(*client, "lock", ttl, "locks/import", log=log)
    job = site.spawn(*client, "every", "jobs/report", "--time-zone=Asia/Tokyo", "* * * * * *", "true", log=log)
    site.spawn(*client, "every", ttl, "jobs/new", "440000h", "true", log=log)
    member.run("queue", "enqueue", "queues/mail", "welcome")
    member.run("registry", "expect", "lost", "--min=1")
    site.spawn(*client, *agent_command(site.address()), log=log)

    until(lambda: member.run("get", "locks/import/", "--prefix"))
    until(lambda: "succeeded" in member.run("job", "list", "-w=json"))
    until(lambda: member.run("get", "jobs/report/runs/", "--prefix"))
    until(lambda: member.run("get", "jobs/new/created"))
    until(lambda: member.run("get", OPEN_PROBLEM))
    member.run("job", "pause", "jobs/report")
    job.terminate()
    job.wait()
    until(lambda: any("192.0.2.1" in view.read_text() for view in site.folder.glob("agent/views*/*")))


def write(site: Site) -> None:
    """Fills the site's folder with the files of `PACKED`."""
    member = site.member(data_dir=site.folder / "data", name="m")
    (site.folder / "root").write_text(ROOT_PASSWORD)
    (site.folder / "users.json").write_text(json.dumps({"root": {"password-file": "root"}}))
    (site.folder / "issuers.json").write_text(json.dumps(ISSUERS))
    member.start(f"--backup-to=file://{site.folder}/backups", "--auth-file=users.json", "--issuers-file=issuers.json")
    site.env["ETCDCTL_USER"] = f"root:{ROOT_PASSWORD}"
    member.run("backup", "now")

    store_keys(member)
    token = store_users(member)
    store_configuration(member)
    store_recipes(member)
    member.run("snapshot", "save", "snapshot.db")

    dump = json.loads(member.run("get", "", "--prefix", "-w=json"))
    revision = dump["header"]["revision"]
    backed_up = ["backup", "list", f"file://{site.folder}/backups", "-w=json"]
    # A change of users ends a change file at once.
    member.run("role", "add", "last")
    until(lambda: json.loads(site.run(*backed_up))["histories"][0]["restorable"][-1]["last"]["revision"] >= revision)
    member.run("put", "plain/last", "only in the log")
    member.kill()

    # The copy keeps the sample as the kill has left it.
    shutil.copytree(member.data_dir, site.folder / "copy")
    site.run("snapshot", "save", "replayed.db", "--data-dir=copy")
    expected = {"revision": revision, "kvs": dump["kvs"], "token": token, "time": int(time.time())}
    (site.folder / "expected.json").write_text(json.dumps(expected, indent=1))


def anonymous(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
    """Leaves out the owner, and the logs of RocksDB, which describe the machine."""
    entry.uid = entry.gid = 0
    entry.uname = entry.gname = ""
    return None if Path(entry.name).name.startswith("LOG") else entry


if __name__ == "__main__":
    exit_on_signals()
    program, target = sys.argv[1:]
    with Site(folkmoot=program) as own_site:
        write(own_site)
        with tarfile.open(target, "x:xz") as archive:
            for name in PACKED:
                archive.add(own_site.folder / name, name, filter=anonymous)
