"""No credential reaches a log or an error, whichever argument, variable or field of a request it is put in."""

import contextlib
import itertools
import random
import re
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import pytest
from harness import HOST, b64, until
from issuer import Issuer, log_in, start
from member_calls import refusal

CANARY = "canary"
WITHOUT_SCHEME = f"kim:{CANARY}@{HOST}:9"
CREDENTIALS = [
    f"http://kim:{CANARY}@{HOST}:9",
    WITHOUT_SCHEME,
    f"http://{HOST}:9/?token={CANARY}",
    f"token:folkmoot_ci_{CANARY:x<32}",
    f"eyJhbGciOiJSUzI1NiJ9.e30.{CANARY}",
]
UNESCAPED_URL = f"https://kim:{CANARY},/#@{CANARY}@{HOST}:9"
"""Parsers of URLs and of lists cut this password into pieces."""
ADDRESS = re.compile(r"URL|HOST|PORT|ENDPOINT|DESTINATION")
FOREIGN_VARIABLES = ["HTTP_PROXY", "HTTPS_PROXY", "AWS_ENDPOINT_URL", "OTEL_EXPORTER_OTLP_ENDPOINT"]

MEMBER_PORTS = {"--listen-client-urls": f"http://{HOST}:0", "--listen-peer-urls": f"http://{HOST}:0"}
AGENT_PORTS = {"--dns-listen": "off", "--http-listen": f"{HOST}:0", "--xds-listen": "off"}
FREE_PORTS = {
    "serve": MEMBER_PORTS,
    "dev": MEMBER_PORTS | AGENT_PORTS,
    "agent": AGENT_PORTS,
    "console": {"--listen": f"{HOST}:0"},
    "gateway": {"--listen-addr": f"{HOST}:0"},
    "grpc-proxy": {"--listen-addr": f"{HOST}:0"},
}
# These commands report the connection options in ways of their own.
CONNECTING = [("whoami",), ("endpoint", "health"), ("inspect",), ("agent",), ("console",)]
# `check` is a load test, and `statefulset` would call the developer's kubectl.
SKIPPED = {"help", "check", "statefulset"}
PLACES_MIN = 200
RUN_SECONDS = 1
SLOT = "{}"


@dataclass
class Place:
    """A command line with `SLOT` in one argument, or else with a variable to set."""

    words: list[str]
    placeholder: str
    variable: str = ""


def flags_of(page):
    return re.findall(r"^ {2,6}(?:-\w, )?(--[\w-]+)[ \[=]+<(.*?)>", page, re.MULTILINE)


def places(site, *path):
    """Yields each argument, flag and variable that the help of this command and its subcommands shows."""
    page = site.run(*path, "--help") if path else site.run("help", "--all")
    subcommands = set(re.findall(r"^  ([a-z][\w-]*)  +[A-Z]", page, re.MULTILINE))
    if not path:
        subcommands |= FREE_PORTS.keys()
    for name in sorted(subcommands - SKIPPED):
        yield from places(site, *path, name)
    if subcommands:
        yield Place([*path, SLOT], "COMMAND")
        return

    usage = re.search(r"Usage: .*", page)[0]
    required = dict.fromkeys(re.findall(r"(--[\w-]+) <", usage), "1") | FREE_PORTS.get(path[0], {})
    arguments = re.findall(r"^  ([<\[][A-Z]\S*)", page, re.MULTILINE)
    fillers = ["1" for argument in arguments if argument.startswith("<")]

    def line(*words, without=None):
        return [*path, *(f"{flag}={value}" for flag, value in required.items() if flag != without), *words]

    for at, argument in enumerate(arguments):
        yield Place(line(*["1"] * at, SLOT, *fillers[at + 1 :]), argument)

    connection_flags = flags_of(site.run("help", "--all")) if path in CONNECTING else []
    for flag, placeholder in flags_of(page) + connection_flags:
        yield Place(line(f"{flag}={SLOT}", *fillers, without=flag), placeholder)
        if path == ("serve",) or (flag, placeholder) in connection_flags:
            variable = "FOLKMOOT_" + flag.removeprefix("--").upper().replace("-", "_")
            yield Place(line(*fillers, without=flag), placeholder, variable)
    if path == ("serve",):
        words = line("--backup-to=s3://bucket", "--enable-distributed-tracing")
        yield from (Place(words, "URL", variable) for variable in FOREIGN_VARIABLES)


def leak(member, place, credential):
    """Runs a command, and describes its leak if there is one. A result may repeat what the command has stored."""
    site = member.site
    words = [word.replace(SLOT, credential) for word in place.words]
    with tempfile.TemporaryDirectory(dir=site.folder) as home:
        variables = {"HOME": home, "FOLKMOOT_ENDPOINTS": member.endpoint, "AWS_ENDPOINT_URL": f"http://{HOST}:9"}
        if place.variable:
            variables[place.variable] = credential
        process = subprocess.Popen(
            [site.folkmoot, *words],
            cwd=home,
            env=variables,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.communicate(timeout=RUN_SECONDS)
        process.kill()
        results, errors = process.communicate()

    has_errors_in_results = words[0] in ("endpoint", "inspect", "defrag")
    output = errors + results if has_errors_in_results else errors
    lines = [line for line in output.decode(errors="replace").splitlines() if CANARY in line.lower()]
    return f"{place.variable} {' '.join(words)}: {lines[0]}" if lines else None


@pytest.mark.parametrize(
    ("commands", "sample"),
    [
        pytest.param(["serve", "gateway", "endpoint health", "member add"], 30, id="some"),
        pytest.param([""], None, id="all", marks=pytest.mark.nightly),
    ],
)
def test_no_argument_or_variable_is_repeated_with_a_credential(site, commands, sample):
    member = site.member(flags=["--bcrypt-cost=4"]).start()
    all_places = [place for command in commands for place in places(site, *command.split())]
    assert len(all_places) > PLACES_MIN

    cases = list(itertools.product(all_places, CREDENTIALS))
    if sample:
        cases = random.Random(1).sample(cases, sample)
    cases += [(place, UNESCAPED_URL) for place in all_places if ADDRESS.search(place.placeholder)]
    member_lists = [place for place in all_places if place.placeholder in ("URL,...", "HOST:PORT,...")]
    cases += [(place, f"kim:two {CANARY}@localhost") for place in member_lists]

    with ThreadPoolExecutor(4) as pool:
        leaks = list(filter(None, pool.map(lambda case: leak(member, *case), cases)))

    assert not leaks, f"{len(leaks)} of {len(cases)} cases leak:\n" + "\n".join(leaks)


def test_no_field_of_a_request_is_logged_with_a_credential(site):
    [member] = start(site, Issuer(site).settings(), flags=["--audit-log=audit.log", "--log-level=debug"])
    root = log_in(member, "secret", "root")

    for text, token in itertools.product([*CREDENTIALS, UNESCAPED_URL], [root, None]):
        for call in "user/get", "user/delete", "user/grant", "user/changepw", "role/get", "role/delete":
            refusal(member, f"auth/{call}", token, name=text, user=text, role=text)
        if text != WITHOUT_SCHEME:
            refusal(member, "kv/range", token, key=b64(text))
        refusal(member, "cluster/member/update", token, ID=1, peerURLs=[text])
        refusal(member, "kv/range", text, key=b64("a"))
    for call, user in itertools.product(["user/get", "user/delete", "user/changepw"], ["root", "unknown"]):
        assert refusal(member, f"auth/{call}", root, name=f"{user}:{CANARY}")
    for name in *CREDENTIALS, CANARY, f"root:{CANARY}", "token", "k8s":
        assert refusal(member, "auth/authenticate", name=name, password=CANARY)

    until(lambda: '"about-user":"k8s"' in (site.folder / "audit.log").read_text())
    lines = [line for log in site.folder.rglob("*.log") for line in log.read_text().splitlines()]
    leaks = [line for line in lines if CANARY in line]
    assert not leaks, f"{len(leaks)} lines leak:\n" + "\n".join(leaks)


def test_a_name_that_resembles_a_credential_hides_nothing_from_the_audit_log(site):
    issuer = Issuer(site)
    [member] = start(site, issuer.settings(), flags=["--audit-log=audit.log"])
    subject = "system:serviceaccount:shop:kim@x:1"
    key = "shop/web:a@10.0.0.1:80"

    member.put(key, "v", token=log_in(member, issuer.token(sub=subject)))

    fields = [f'"about-user":"k8s:{subject}"', f'"user":"k8s:{subject}"', key]
    until(lambda: all(field in (site.folder / "audit.log").read_text() for field in fields))
