#!/usr/bin/env python3
"""Compares Folkmoot under the names etcdctl and etcdutl with the real tools 3.7.

Commands, flags and their types come from the help of the real tools. Both programs run each command line on the same
state. They must agree in the exit code, standard output, the use of standard error, the store's error, and the effect.
"""

import argparse
import itertools
import json
import os
import random
import re
import select
import shlex
import shutil
import subprocess
import sys
from collections import Counter, namedtuple
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent / "../harness/python"))
from harness import HANG_SECONDS, ErrorResponse, Site, b64, exit_on_signals, until

MEMBER_FLAGS = ["--unsafe-no-fsync", "--bcrypt-cost=4", "--max-learners=9", "--strict-reconfig-check=false"]
# The id of a member depends on its URL and the second, and the id of a removed member is refused.
UNUSED_URLS = (f"http://127.1.{n // 256 % 256}.{n % 256}:1" for n in itertools.count())
Flag = namedtuple("Flag", "name short type")
Outcome = namedtuple("Outcome", "code out uses_stderr store_error effect stderr")

NOT_RUN = {
    "etcdctl check perf": "takes a minute",
    "etcdctl make-mirror": "prints its first line after 30 s",
    "etcdctl check datascale": "not supported",
    "etcdctl downgrade": "not supported",
    "etcdutl hashkv": "not supported",
    "etcdutl migrate": "not supported",
}

# Differences that remain, as docs/reference/compatibility.md lists them: the reason, a pattern for the command line and
# the real tool's standard error, and the exit codes that Folkmoot may have instead. Each must occur in every run.
KNOWN = [
    ("a result without the requested format is printed as text", "not supported as output format", {0, 1, 5}),
    ("--count-only works with every format", "--count-only is only for|and `--count-only` cannot", {0}),
    ("a flag overrides its variable", "conflicting environment variable", {0}),
    ("--command-timeout 0 selects the default", r"command-timeout[= ]'?(0|-1).*deadline exceeded", {0}),
    ("a mistyped subcommand fails, so that a script does not continue", r"member frob", {1}),
    ("the format protobuf is missing", "protobuf", {4}),
    ("a deletion of a range does not wait for Ctrl-C", "Warning: Keys between", {0}),
    ("--debug logs only retries and reconnections", "ETCDCTL_DEBUG=true\n", {0}),
    ("user get --detail prints one document", r"^(?=.*--detail).*(json|fields)", {0}),
]

# Arguments of the commands. The first entry is combined with each flag. Text after ` <<< ` is standard input.
ARGUMENTS = {
    "get": ["a", "a c", "''", "'' --prefix", "-- -a", "a b --prefix", "a --prefix --from-key", "a --hex -w fields"],
    "put": ["a new", "a ''", "a -- -1", "a -1", "a <<< text\n", "a --ignore-value", "help help", "a -"],
    "del": ["a", "a b", "a b --range", "'' --from-key"],
    "txn": [' <<< value("a") = "1"\n\nput --prev-kv=true a "x y"\nget a --prefix\n\ndel a\n\n', " <<< frob\n\n\n\n"],
    "watch": ["a --rev {rev} -- false", "a --rev 1", "a --", "a b --prefix"],
    "compaction": ["{rev}", "1", "999999", "x"],
    "lock": ["l echo held", "l false", "l -- sh -c 'exit 2'", "l echo -- -n x", "l no-such-program", "l"],
    "elect": ["e v", "e"],
    "lease grant": ["9999", "x", "99999999999"],
    "lease revoke": ["1f", "2f", "x"],
    "lease timetolive": ["1f", "2f", "1f --hex -w fields"],
    "lease keep-alive": ["1f --once", "2f --once", "2f"],
    "member add": ["m --learner --peer-urls {unused}", "default --learner --peer-urls {peer}"],
    "member list": ["", "--hex -w fields", "--hex -w json"],
    "member remove": ["{learner}", "1", "x"],
    "member update": ["{learner} --peer-urls {unused}"],
    "member promote": ["1"],
    "move-leader": ["{leader}", "1"],
    "role add": ["new", "r"],
    "role delete": ["r"],
    "role get": ["r", "root", "none"],
    "role grant-permission": ["r read k", "r READWRITE k l", "r frob k", "r write '' --prefix"],
    "role revoke-permission": ["r a --prefix", "r none"],
    "user add": ["new <<< pw\npw\n", "new:pw", "u:pw", ":pw", "new <<< a\nb\n"],
    "user delete": ["u"],
    "user get": ["u", "root --detail", "none", "u --detail -w json"],
    "user passwd": ["u <<< pw\npw\n"],
    "user grant-role": ["u root"],
    "user revoke-role": ["u r"],
    "snapshot save": ["out.db", "no/such/folder"],
    "snapshot status": ["s.db", "none.db"],
    "snapshot restore": ["s.db", "none.db", "s.db --bump-revision 9 --mark-compacted"],
    "etcdutl defrag": ["--data-dir stopped"],
    "completion": ["bash"],
}
# Values of a flag, by its name or else by its type. The first one is valid.
VALUES = {
    "": ["true", "false", "1", "maybe"],
    "int": ["0", "1", "-1", "x"],
    "uint": ["0", "1", "-1"],
    "duration": ["1m30s", "0s", "0", "-1s", "30", ""],
    "string": ["", "x"],
    "write-out": ["json", "simple", "fields", "table", "protobuf", "x", ""],
    "endpoints": ["{plain}", "http://{plain}/", "{plain}, {plain}", "unix://{socket}", "unix:{socket}", ""],
    "consistency": ["s", "l", "x", ""],
    "order": ["DESCEND", "ascend", "x", ""],
    "sort-by": ["VALUE", "modify", "x", ""],
    "lease": ["1f", "2f", "x", ""],
    "rev": ["{rev}", "1", "x"],
    "ttl": ["90", "0", "-1", "x"],
    "user": ["u:pw", "", ":", "u:"],
    "password": ["", "-x"],
    "peer-urls": ["{unused}", ""],
    "data-dir": ["out", "", "stopped"],
    "wal-dir": ["out-wal", ""],
    "name": ["default"],
    "initial-cluster": ["default=http://localhost:2380", "x"],
    "initial-advertise-peer-urls": ["http://localhost:2380", "x"],
    "max-request-bytes": ["0", "1000000", "-1"],
    "max-recv-bytes": ["0", "1000000", "-1"],
    # Other values wait for DNS or for a timeout; SPECIAL has those for TLS.
    "discovery-srv": [""],
    "insecure-transport": ["true"],
    "insecure-skip-tls-verify": ["false"],
    # A second voter would cost the quorum.
    "learner": ["true"],
    # Without it, the command runs until it is killed.
    "once": ["true"],
}
DEAD = "--command-timeout 100ms --endpoints {dead}"
# Command lines that the help does not describe.
SPECIAL = [
    *(f"etcdctl {rest}" for rest in ["", "member", "member frob", "frob", "--version", "help get", "get -h", "d a"]),
    *(f"etcdctl {rest}" for rest in ["mem li", "user del u", "user grant u root", "compact {rev}", "get a --limit"]),
    *(f"etcdctl {rest}" for rest in ["lea list", "delete a", "rm a", "members", "get a --revision 1"]),
    *(f"etcdctl {rest}" for rest in ["lock list true", "lease grant 1m", "lock --ttl 10s l true"]),
    *(f"etcdctl {DEAD} {rest}" for rest in ["get a", "defrag", "move-leader 1", "snapshot save out.db"]),
    *(f"etcdctl {DEAD} endpoint {rest}" for rest in ["health", "status", "status -w json", "hashkv -w table"]),
    "etcdctl --endpoints {plain},{dead},{dead} --command-timeout 5s endpoint health",
    "etcdctl --endpoints {plain} endpoint hashkv --endpoints unix://{socket}",
    "etcdctl --endpoints {plain},{plain} snapshot save out.db",
    "etcdctl --endpoints unix://../plain.sock get a",
    "etcdctl --endpoints unixs://../localhost:1 --cacert {ca} get a",
    "etcdctl --endpoints unix://../localhost:1 --cacert {ca} endpoint health",
    "etcdctl --endpoints unixs://../localhost:1 --command-timeout 200ms get a",
    "etcdctl --endpoints {tls} --insecure-skip-tls-verify get a",
    "etcdctl --endpoints http://{plain} --cacert {ca} endpoint health",
    "ETCDCTL_CACERT={ca} ETCDCTL_CERT= ETCDCTL_KEY= etcdctl --endpoints {tls} get a",
    "ETCDCTL_API=3 ETCDCTL_HEX=true etcdctl get a --hex",
    "ETCDCTL_CLUSTER=true etcdctl endpoint hashkv",
    "ETCDCTL_WATCH_KEY=a etcdctl watch --rev {rev} -- sh -c 'echo $ETCD_WATCH_KEY $ETCD_WATCH_VALUE; exit 9'",
    "ETCDCTL_WATCH_KEY=A ETCDCTL_WATCH_RANGE_END=aa etcdctl watch --rev {rev} -- false",
    "ETCDCTL_WATCH_KEY=a etcdctl watch a",
    "ETCDCTL_WATCH_RANGE_END=b etcdctl watch a",
    "ETCDCTL_WRITE_OUT=json ETCDCTL_CERT=x ETCDCTL_USER=u etcdutl snapshot status s.db",
    "etcdctl get a --stream --sort-by value",
    "etcdctl get a --rev -1",
    "etcdutl --data-dir out snapshot restore s.db",
    "etcdutl -w json get a",
]
WITH_USERS = [
    f"etcdctl {login} {command} <<< pw\n"
    for login in ["", "--user u", "--user root:pw --password ''", "--auth-jwt-token {token}"]
    for command in ["get a", "get z", "endpoint health", "endpoint status", "member list", "auth status", "alarm list"]
] + ["etcdctl --user root:pw role get root", "etcdctl --user u:wrong get a", "etcdctl --user none:wrong auth status"]
WITH_ALARM = [f"etcdctl {rest}" for rest in ["endpoint health", "alarm list", "alarm list -w fields --hex", "put a 2"]]
# Lines of standard error that report no failure. They do not count as a use of it.
LOG_LINES = re.compile(
    r'(?m)^(\{"level"|\d{4}-|stty: |Snapshot restored|Data of |Left behind|Finished defrag|Warning: the revision).*\n'
)
READS = re.compile(r"etcdutl|\b(get|list|status|health|hashkv|version|watch|timetolive|completion|options)\b")


def read_help(tools, path):
    """Yields (words of a command, its flags) for all commands below `path`."""
    if " ".join(path) in NOT_RUN or path[-1] == "help":
        return
    text = subprocess.check_output([tools / path[0], *path[1:], "--help"], text=True)
    lists = "".join(re.findall(r"(?im)^[\w -]*commands:?\n((?:  .*\n)+)", text))
    names = re.findall(r"(?m)^  ([a-z-]+) ", lists)
    for name in names:
        yield from read_help(tools, [*path, name])
    if not names:
        yield path, read_flags(text)


def read_flags(text):
    found = re.findall(r"(?m)^ +(?:-(\w), )?--([\w-]+)(?: (\w+))?  ", text)
    return [Flag(name, short, kind) for short, name, kind in found if name != "help"]


def values(flag):
    return VALUES.get(flag.name) or VALUES[flag.type]


def compose(rng, path, arguments, settings):
    """Returns a command line in which each flag has a random spelling and a random position."""
    arguments, separator, given = arguments.partition(" <<< ")
    # A flag must not come between another flag and its value, or after `--`.
    free, fixed = re.match(r"(.*?)((?:(?:^| )-.*)?)$", arguments).groups()
    words = [*path, *free.split()]
    for flag, value in settings:
        name = rng.choice([f"--{flag.name}", *([f"-{flag.short}"] if flag.short and value else [])])
        at = rng.randint(1, len(words))
        forms = [f"{name}={shlex.quote(value)}"]
        if flag.type:
            forms.append(f"{name} {shlex.quote(value)}")
        elif value == "true" and at > words.index(path[-1]):
            forms.append(name)
        fixed = re.sub(rf"--{flag.name}\b" + (r" \S+" if flag.type else ""), "", fixed)
        words.insert(at, rng.choice(forms))
    return " ".join([*words, fixed]) + separator + given


def generate(tools, rng, count):
    commands = [*read_help(tools, ["etcdctl"]), *read_help(tools, ["etcdutl"])]
    shared = read_flags(subprocess.check_output([tools / "etcdctl", "options"], text=True, stderr=subprocess.STDOUT))
    assert len(commands) > 40 and len(shared) > 15, "the format of the help has changed"
    (write_out,) = [flag for flag in shared if flag.name == "write-out"]

    def arguments(path):
        return ARGUMENTS.get(" ".join(path)) or ARGUMENTS.get(" ".join(path[1:]), [""])

    for path, flags in commands:
        usual = arguments(path)[0]
        for text in dict.fromkeys([*arguments(path), "", re.sub("( <<< |$)", r" y z\1", usual, count=1)]):
            yield compose(rng, path, text, [])
        settings = [(flag, value) for flag in flags for value in values(flag)]
        for setting in dict.fromkeys(settings + [(write_out, value) for value in ("json", "fields", "table")]):
            yield compose(rng, path, usual, [setting])
    for flag in shared:
        for value in values(flag):
            yield compose(rng, ["etcdctl", "get"], "a", [(flag, value)])
        # An empty ETCDCTL_ENDPOINTS selects port 2379, which the test does not own.
        for value in sorted({*values(flag), ""} - ({""} if flag.name == "endpoints" else set())):
            yield f"ETCDCTL_{flag.name.upper().replace('-', '_')}={shlex.quote(value)} etcdctl get a"
    harmless = [flag for flag in shared if flag.name not in ("cert", "key", "cacert", "debug")]
    for path, flags in rng.choices(commands, [1 + len(flags) for _, flags in commands], k=count):
        chosen = rng.sample(flags, min(len(flags), 2)) + rng.sample(harmless, 2 if path[0] == "etcdctl" else 0)
        yield compose(rng, path, arguments(path)[0], [(flag, values(flag)[0]) for flag in chosen])
    yield from SPECIAL


class Store:
    """One member, whose state is set and read through the JSON gateway."""

    def __init__(self, site, program, data_dir, flags=(), urls=()):
        """Starts the member, which also listens on `urls`."""
        self.member = site.member(program, name="default", flags=MEMBER_FLAGS, data_dir=site.folder / data_dir)
        self.member.start(*flags, "--listen-client-urls", ",".join([self.member.url, *urls]))
        self.member.put("a", "")
        self.names = {"plain": self.member.endpoint, "peer": self.member.peer}
        self.is_changed = True

    def call(self, path, token="", **request):
        """Returns the response, which may describe an error."""
        try:
            return self.member.call(path, token, **request)
        except ErrorResponse as error:
            return json.loads(error.body)

    def log_in(self):
        return self.call("auth/authenticate", name="root", password="pw").get("token", "")

    def reset(self, line):
        """Restores the parts of the state that a command line can read or change."""
        if re.search(r"\b(user|role|auth) ", line.replace("--user", "")):
            for name in ["new", "u", "r"]:
                self.call("auth/user/delete", name=name)
                self.call("auth/role/delete", role=name)
            for user, role in [("root", "root"), ("u", "r")]:
                self.call("auth/user/add", name=user, password="pw")
                self.call("auth/role/add", name=role)
                self.call("auth/user/grant", user=user, role=role)
            self.call("auth/role/grant", name="r", perm={"key": b64("a"), "range_end": b64("b")})
        if "member" in line:
            for member in self.call("cluster/member/list")["members"]:
                if member.get("isLearner"):
                    self.call("cluster/member/remove", ID=member["ID"])
        if "{learner}" in line:
            added = self.call("cluster/member/add", peerURLs=[next(UNUSED_URLS)], isLearner=True)
            self.names["learner"] = f"{int(added['member']['ID']):x}"
        if "status" in line or "lease" in line:
            # Earlier lines leave leases behind. An expiry between the two runs would change the Raft index or the list.
            for lease in self.call("lease/leases").get("leases", []):
                if int(lease["ID"]) != 0x1F:
                    self.call("lease/revoke", ID=lease["ID"])
        if self.is_changed:
            self.call("kv/deleterange", key="AA==", range_end="AA==")
            self.call("lease/grant", ID=0x1F, TTL=9999)
            pairs = [("a", "1", 0x1F), ("ab", '"é\n', 0), ("b", "", 0)]
            puts = [{"request_put": {"key": b64(k), "value": b64(v), "lease": lease}} for k, v, lease in pairs]
            header = self.call("kv/txn", success=puts)["header"]
            self.names.update(rev=header["revision"], leader=f"{int(header['member_id']):x}")
            self.is_changed = False

    def effect(self):
        """Returns the state after a write, and disables authentication again."""
        self.is_changed = True
        if token := self.log_in():
            self.call("auth/disable", token)
        keys = self.call("kv/range", key="AA==", range_end="AA==").get("kvs", [])
        keys = [(kv["key"], kv.get("value"), kv.get("lease")) for kv in keys]
        return bool(token), keys, self.call("auth/role/get", role="r").get("perm")


def masked(line, text, is_read):
    """Replaces the parts of standard output that differ between two runs of the same program."""
    if re.search(r"\b(completion|options)\b", line) or "Usage:" in text:
        return "help" if text else ""
    masks = [r"[\d.]+[µnm]?s\b", r"(?<=version: 3\.7\.)\d+", r'(?<=ttl)" ?: ?\d{4}', r"127\.1\.\d+\.\d+"]
    if "etcdutl" in line:
        # The data directories differ, and Folkmoot's JSON has further fields.
        text = re.sub(r',"sha256".*}', "}", text)
        masks += [r"[\d.]+ k?B", r"\b[0-9a-f]+\b"]
    elif "status" in line:
        masks += [r"[\d.]+ [kM]?B|\d+%", r'dbSize(InUse)?" ?: ?\d+']
        if "--user" in line:
            # Each login advances the Raft index.
            masks += [r"\d+, \d+(?=, , )"]
    if not is_read:
        masks += [r'(?<=revision)"? ?:? ?\d+', r" *\b[0-9a-f]{10,}\b", r"(\\x..){10,}", r'"[\w=]{20,}"']
    if "alarm" in line or "status" in line:
        # Go's protobuf library varies the blanks on purpose.
        text = text.replace("  alarm:", " alarm:")
    text, count = re.subn("|".join(masks), "#", text, flags=re.I)
    if "member" in line and not is_read:
        # Members are ordered by their random ids.
        return sorted(re.split(r'[][{},"\n]', text))
    return re.sub(r"([ ─])\1+", r"\1", text) if count and "│" in text else text


def run(folder, store, line, is_read):
    """Runs a command line with the programs in `folder`."""
    text, _, given = line.format(**store.names, unused=next(UNUSED_URLS)).partition(" <<< ")
    words, environment = shlex.split(text), {"PATH": os.environ["PATH"]}
    for name, value in [("endpoints", store.names["plain"]), ("command-timeout", "1m"), ("dial-timeout", "1m")]:
        if name not in text.lower().replace("_", "-"):
            environment["ETCDCTL_" + name.upper().replace("-", "_")] = value
    while "=" in words[0]:
        environment.update([words.pop(0).split("=", 1)])
    before = set(folder.iterdir())
    pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
    with subprocess.Popen([folder / words[0], *words[1:]], cwd=folder, env=environment, **pipes) as process:
        try:
            first = b""
            if "elect" in words or words[-2:] == ["lock", "l"]:
                # These run until a signal. Their first output shows that they are ready for it.
                assert select.select([process.stdout], [], [], HANG_SECONDS)[0], line
                if first := os.read(process.stdout.fileno(), 1):
                    process.terminate()
            out, errors = process.communicate(given.encode(), HANG_SECONDS)
        finally:
            process.kill()
    created = sorted(set(folder.iterdir()) - before)
    for path in created:
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    errors = errors.decode(errors="replace")
    messages = LOG_LINES.sub("", errors)
    cause = re.search(r"etcdserver: [\w :]*\w|context deadline exceeded", messages)
    effect = [path.name for path in created if process.returncode == 0], None if is_read else store.effect()
    out = masked(line, (first + out).decode(errors="replace"), is_read)
    return Outcome(process.returncode, out, bool(messages), cause and cause[0], effect, errors)


def compare(sides, store, line, prepared):
    """Returns "same", the reason of a known difference, or "FAILED"."""
    is_read = prepared or bool(READS.search(line.partition(" <<< ")[0]))
    outcomes = []
    for folder in sides:
        if not prepared and not (is_read and outcomes):
            store.reset(line)
        outcomes.append(run(folder, store, line, is_read))
    real, ours = outcomes
    if real[:-1] == ours[:-1]:
        return "same"
    for reason, pattern, codes in KNOWN:
        if re.search(pattern, f"{line} \n{real.stderr}", re.DOTALL) and ours.code in codes:
            return reason
    print(f"FAILED {line!r}")
    for name, expected, found in zip(Outcome._fields[:-1], real, ours):
        if expected != found:
            print(f"  {name}: expected {expected!r}, found {found!r}")
    print(f"  stderr: {real.stderr[-200:]!r}, and of Folkmoot {ours.stderr[:200]!r}", flush=True)
    return "FAILED"


def save_snapshot(folder, endpoint):
    """Saves s.db, and returns its storage version. etcd stores one only some time after it starts to serve."""
    save = [folder / "etcdctl", "--endpoints", endpoint, "snapshot", "save", "s.db"]
    subprocess.run(save, cwd=folder, check=True, capture_output=True)
    status = [folder / "etcdutl", "snapshot", "status", "-w=json", "s.db"]
    return json.loads(subprocess.check_output(status, cwd=folder, stderr=subprocess.DEVNULL))["version"]


def prepare(folder, server, programs, snapshot=None):
    """Creates a folder with the two programs, a stopped member, and its snapshot unless one is given."""
    folder.mkdir()
    for name, program in zip(["etcdctl", "etcdutl"], programs):
        (folder / name).symlink_to(program)
    with Site(folder) as site:
        store = Store(site, server, "stopped")
        if snapshot:
            shutil.copy(snapshot, folder)
        else:
            until(lambda: save_snapshot(folder, store.names["plain"]))
        store.member.stop()
    return folder


def main(site):
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folkmoot", type=os.path.abspath)
    parser.add_argument("etcd", type=os.path.abspath, help="etcd 3.7, which writes the files for etcdutl")
    parser.add_argument("tools", help="folder of etcdctl and etcdutl 3.7")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--random", type=int, default=100, help="number of lines with random combinations of flags")
    parser.add_argument("--only", default="", help="run only the lines that match this pattern")
    options = parser.parse_args()
    tools = Path(options.tools).resolve()
    work = site.folder
    sides = [
        prepare(work / "real", options.etcd, [tools / "etcdctl", tools / "etcdutl"]),
        prepare(work / "ours", options.folkmoot, [options.folkmoot] * 2, work / "real/s.db"),
    ]
    certificate = """openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out ca.pem
        -subj /CN=test -addext subjectAltName=DNS:localhost,IP:127.0.0.1"""
    subprocess.run(certificate.split(), cwd=work, check=True, capture_output=True)
    tls = site.address()
    urls = [f"https://{tls}", f"unix://{work}/plain.sock", "unixs://localhost:1"]
    store = Store(site, options.folkmoot, "data", ["--cert-file=ca.pem", "--key-file=key.pem"], urls)
    store.names.update(tls=tls, socket=work / "plain.sock", ca=work / "ca.pem", dead=site.address())
    store.reset("user ")
    store.call("kv/compaction", revision=2)
    results = Counter()

    def check(lines, prepared):
        results.update(compare(sides, store, line, prepared) for line in lines if re.search(options.only, line))

    check(generate(tools, random.Random(options.seed), options.random), False)
    store.reset("user member")
    alarm = {"memberID": int(store.names["leader"], 16), "alarm": "NOSPACE"}
    assert store.call("maintenance/alarm", action="ACTIVATE", **alarm)["alarms"]
    check(WITH_ALARM, True)
    store.call("maintenance/alarm", action="DEACTIVATE", **alarm)
    store.call("auth/enable")
    store.names["token"] = store.log_in()
    check(WITH_USERS, True)
    print("\n".join(f"{count:5} {result}" for result, count in results.most_common()))
    obsolete = [reason for reason, *_ in KNOWN if not results[reason] and not options.only]
    for reason in obsolete:
        print(f"FAILED the known difference did not occur: {reason}")
    return bool(results["FAILED"] or obsolete)


if __name__ == "__main__":
    exit_on_signals()
    with Site() as main_site:
        sys.exit(main(main_site))
