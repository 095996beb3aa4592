"""What any format has stored opens whole, and this build writes exactly the newest one (see stability.md)."""

import base64
import json
import re
import shlex
import tarfile
import time
import urllib.request
from datetime import datetime
from pathlib import Path

import pytest
import stored_sample
from harness import FOLKMOOT, Site, until
from stored_sample import ISSUERS, OPEN_PROBLEM, ROOT_PASSWORD, SECRET, TOKEN_DAYS, agent_command, read_once

SAMPLES = sorted(Path(__file__).with_name("stored").iterdir(), key=lambda path: int(re.search(r"\d+", path.name)[0]))
UNBOUND = SAMPLES[0]
NEW_FORMAT = "what this build writes has changed: see 'Change a format' in testing/README.md"


def unpack(sample, site):
    with tarfile.open(sample) as archive:
        archive.extractall(site.folder)
    site.env["ETCDCTL_USER"] = f"root:{ROOT_PASSWORD}"
    return json.loads((site.folder / "expected.json").read_text())


def opened(site):
    return site.member(data_dir=site.folder / "data", name="m").start()


def assert_has(member, expected):
    dump = member.run("get", "", "--prefix", f"--rev={expected['revision']}", "-w=json")
    assert json.loads(dump)["kvs"] == expected["kvs"]
    assert "deleted" in member.run("history", "plain/gone")
    tokens = [f"token:{expected['token']}"] if time.time() < expected["time"] + (TOKEN_DAYS - 1) * 86_400 else []
    for login in "kim:kim-sample", *tokens:
        assert "db.yaml" in member.run("get", "config/shop/items/", "--prefix", f"--user={login}")
        assert "permission denied" in member.run("get", "plain/colour", f"--user={login}", fails=True)
    member.run("get", "plain/colour", "--user=gone:gone-sample", fails=True)


def remedies(member):
    line = f"{shlex.quote(FOLKMOOT)} --endpoints {member.endpoint} problems -w json || true"
    problems = json.JSONDecoder().raw_decode(member.site.run("-c", line, program="sh"))[0]
    wanted = [problem for problem in problems if problem["kind"] in ("secrets-unbound", "role-incomplete")]
    return [problem["remedy"]["command"] for problem in wanted]


def migrate(member):
    """Types the commands that `problems` prints."""
    member.site.env["FOLKMOOT_AGE_KEY_FILE"] = "shop.key"
    for command in remedies(member):
        typed = command.replace("folkmoot ", f"{shlex.quote(FOLKMOOT)} --endpoints {member.endpoint} ")
        member.site.run("-ec", typed, program="sh")


@pytest.mark.parametrize("sample", SAMPLES, ids=lambda path: path.name)
def test_a_data_directory_opens_after_a_kill_and_its_recipes_go_on(site, sample):
    expected = unpack(sample, site)
    member = opened(site)
    assert_has(member, expected)
    assert "only in the log" in member.run("get", "plain/last")

    assert len(remedies(member)) == (2 if sample == UNBOUND else 0)
    if sample == UNBOUND:
        assert "config recipients set" in member.run(*read_once("shop", "S_DB_PASSWORD"), fails=True)
        assert "config recipients set" in member.run("config", "set", "shop", "rps", 1, fails=True)
        table = member.run("problems", fails=True)
        assert "config recipients set" in table and "role permit" in table
        migrate(member)
        assert remedies(member) == []
    assert member.run(*read_once("shop", "S_DB_PASSWORD")).startswith(SECRET)
    member.run("config", "rollback", "shop", "--release=3", "--age-key-file=shop.key")
    assert member.run(*read_once("shop", "S_DB_PASSWORD")).startswith("earlier-sample")

    member.run("config", "promote", "canary")
    assert member.run(*read_once("canary", "S_RPS")).startswith("2")
    assert "192.0.2.1" in member.run("registry", "list", "api")
    assert "locks/import" in member.run("locks", "locks/import")
    assert "succeeded" in member.run("job", "runs", "jobs/report")

    last_ms = json.loads(member.run("job", "runs", "jobs/report", "-w=json"))[0]["tick_ms"]
    member.run("job", "resume", "jobs/report")
    job = ["every", "jobs/report", "1s", "--missed=all", "--", "sh", "-c", "echo $FOLKMOOT_TICK >> ticks; sleep 600"]
    site.spawn(FOLKMOOT, "--endpoints", member.endpoint, *job, log=site.folder / "job.log")
    first_tick = until(lambda: (site.folder / "ticks").read_text().strip())
    assert datetime.fromisoformat(first_tick).timestamp() == last_ms / 1000 + 1


@pytest.mark.parametrize("sample", SAMPLES[5:], ids=lambda path: path.name)
def test_an_open_problem_keeps_its_start(site, sample):
    unpack(sample, site)
    member = opened(site)
    note = json.loads(member.run("get", OPEN_PROBLEM, "--print-value-only"))
    member.run("compact", json.loads(member.run("put", "plain/later", "", "-w=json"))["header"]["revision"])
    [problem] = json.loads(member.run("problems", "default/lost", "-w=json", fails=True))
    assert problem["since_ms"] == note["since_ms"]


@pytest.mark.parametrize("sample", SAMPLES[5:], ids=lambda path: path.name)
def test_the_same_issuers_give_the_same_record_of_their_rules_with_or_without_an_earlier_one(site, sample):
    with tarfile.open(SAMPLES[6]) as archive:
        record = archive.extractfile("data/member/issuer-rules").read()
    expected = unpack(sample, site)
    (site.folder / "issuers.json").write_text(json.dumps(ISSUERS))
    member = site.member(data_dir=site.folder / "data", name="m").start("--issuers-file=issuers.json")
    assert_has(member, expected)
    assert (member.data_dir / "member/issuer-rules").read_bytes() == record


@pytest.mark.parametrize("sample", SAMPLES, ids=lambda path: path.name)
def test_snapshots_and_backups_are_restored(site, sample):
    expected = unpack(sample, site)
    site.run("backup", "verify", "backups")
    for source in "snapshot.db", "backups":
        member = site.member()
        site.run("snapshot", "restore", source, "--keep-revision", *member.identity())
        assert_has(member.start(), expected)


@pytest.mark.parametrize("sample", SAMPLES, ids=lambda path: path.name)
def test_caches_answer_while_the_store_is_down(site, sample):
    unpack(sample, site)
    down = ["--endpoints", site.address(), "--command-timeout=1s"]
    assert site.run(*down, *read_once("canary", "S_RPS")).startswith("1")
    if sample != UNBOUND:
        assert site.run(*down, *read_once("shop", "S_DB_PASSWORD")).startswith(SECRET)

    address = site.address()
    site.spawn(FOLKMOOT, *down, *agent_command(address), log=site.folder / "agent.log")
    until(lambda: b"192.0.2.1" in urllib.request.urlopen(f"http://{address}/v1/health/service/api?stale").read())


def test_the_newest_log_still_leads_to_the_same_rows_and_the_same_archive(site):
    unpack(SAMPLES[-1], site)
    site.run("snapshot", "save", "now.db", "--data-dir=data")
    assert (site.folder / "now.db").read_bytes() == (site.folder / "replayed.db").read_bytes(), NEW_FORMAT


def pattern(name):
    """Replaces the numbers, times and ids in a name."""
    return re.sub(r"[0-9a-fTZ.]*\d[0-9a-fTZ]*", "N", name)


def fields(value, path=""):
    """Yields the path and the type of each value in a document, and the number of its format."""
    if isinstance(value, dict):
        for name, inner in value.items():
            yield from fields(inner, f"{path}.{name}")
    elif isinstance(value, list):
        for inner in value:
            yield from fields(inner, f"{path}[]")
    else:
        yield f"{path}: {value if path.endswith(('.format', '.v')) else type(value).__name__}"


def documents(content):
    for text in [content] if content.startswith(b"{\n") else content.splitlines():
        if text.startswith(b"{"):
            yield json.loads(text)


def shape(folder):
    """Returns the names of all files and keys, and the fields of those that have JSON."""
    stored = json.loads((folder / "expected.json").read_text())["kvs"]
    contents = [(base64.b64decode(kv["key"]).decode(), base64.b64decode(kv.get("value", ""))) for kv in stored]
    for path in [*folder.glob("cache/*/*"), *folder.glob("agent/*/*.json*")]:
        contents.append((str(path.relative_to(folder)), path.read_bytes()))

    found = {pattern(name) for name, _ in contents}
    for name, content in contents:
        found |= {pattern(f"{name} {field}") for document in documents(content) for field in fields(document)}
    found |= {pattern(f"backups/{path.name}") for path in folder.glob("backups/*/*")}
    found |= {path.name for path in [*folder.glob("data/member/*"), *folder.glob("agent/*")]}
    # These depend on the moment of the kill.
    return found - {"peers", "scrub", "tmp"} | {re.search("format .*", (folder / "data/member/meta").read_text())[0]}


def test_this_build_writes_the_files_keys_and_fields_of_the_newest_sample(site):
    unpack(SAMPLES[-1], site)
    with Site() as current:
        stored_sample.write(current)
        assert shape(current.folder) == shape(site.folder), NEW_FORMAT
