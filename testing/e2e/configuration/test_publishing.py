"""The publisher's side of releases, from the command line."""

import json
import subprocess

import pytest
from stage import PATIENCE, until
from test_configuration import both_stores, read, refusal, start


class Reader:
    """Writes the reports of a reader by hand, so that a test decides their order."""

    def __init__(self, stage, name):
        self.stage = stage
        self.name = name
        self.lease = stage.cli("lease", "grant", "600").split()[1]
        self.report(0)

    def report(self, revision):
        report = {"id": self.name, "labels": {}, "process": "", "release": 1, "revision": revision}
        self.stage.cli("put", f"config/shop/readers/{self.lease}.json", json.dumps(report), f"--lease={self.lease}")

    def confirm(self):
        self.report(self.stage.revision())

    def vanish(self):
        self.stage.cli("lease", "revoke", self.lease)


def test_cf_20_a_wait_follows_readers_that_join_vanish_and_return_across_an_outage(stage):
    first = Reader(stage, "first")
    wait = start(stage, "wait", "config", "set", "shop", "rps", "1", "--wait", "--timeout=5m")
    until(lambda: "current=0 lagging=1 gone=0" in stage.log("wait"))
    stage.store.kill()
    stage.store.start()

    joined = Reader(stage, "joined")
    first.vanish()
    until(lambda: "current=0 lagging=1 gone=1" in stage.log("wait"))
    Reader(stage, "first").confirm()
    joined.confirm()
    assert wait.wait(PATIENCE) == 0
    assert "all readers run it; count=2" in stage.log("wait")


def test_cf_20_the_confirmation_of_a_rollback_is_none_of_the_release_before_it(stage):
    stage.cli("config", "set", "shop", "rps", "1")
    reader = Reader(stage, "web")
    wait = start(stage, "wait", "config", "set", "shop", "rps", "2", "--wait")
    until(lambda: "published" in stage.log("wait"))
    stage.cli("config", "rollback", "shop")
    reader.confirm()
    assert wait.wait(PATIENCE) == 1
    assert "superseded" in stage.log("wait")


@both_stores
def test_cf_21_a_namespace_without_readers_fails_a_wait_and_can_be_deleted(stage):
    publish = ["config", "set", "shop", "rps", "5", "--wait"]
    delete = ["config", "delete-namespace", "shop"]
    assert "delete-namespace" in refusal(stage, *publish, "--timeout=10ms")
    assert read(stage, *publish, "--allow-no-readers")["release"] is None

    stage.cli("config", "set", "shop", "rps", "6", "--percent=5", "--schema", stage.write("schema.json", "{}"))
    stage.cli("put", "config/shop/data", "of another tool")
    stage.cli(*delete)
    assert stage.cli("get", "config/", "--prefix", "--keys-only").split() == ["config/shop/data"]
    assert "does not exist" in refusal(stage, *delete)

    stage.cli(*publish, "--allow-no-readers")
    Reader(stage, "web")
    assert 'readers=["web"]' in refusal(stage, *delete)
    stage.cli(*delete, "--force")
    assert read(stage, "config", "list") == []


def test_cf_16_a_secret_of_one_namespace_is_hidden_in_both_sides_of_a_diff(stage):
    schema = stage.write("schema.json", {"properties": {"pin": {"writeOnly": True}}})
    stage.cli("config", "set", "prod", "_.yaml", "{pin: hunter2, rps: 10}", "--schema", schema)
    stage.cli("config", "set", "staging", "_.yaml", "{pin: hunter3, rps: 20}")
    for new, old, rps in ("staging", "prod", 20), ("prod", "staging", 10):
        output = refusal(stage, "config", "diff", new, "--against", old)
        assert f'+  "rps": {rps}' in output
        assert "hunter" not in output
    assert stage.cli("config", "diff", "prod", "--against=prod") == ""
    assert "does not exist" in refusal(stage, "config", "diff", "prod", "--against=stagign")


def test_a_dry_run_shows_the_diff_that_the_rollback_then_has(stage):
    stage.cli("config", "set", "shop", "rps", "1")
    for flags in [], ["--percent=5"]:
        revision = read(stage, "config", "set", "shop", "rps", "2", *flags)["revision"]
        preview = read(stage, "config", "rollback", "shop", "--dry-run")
        assert stage.revision() == revision
        stage.cli("config", "rollback", "shop")
        assert preview == read(stage, "config", "diff", "shop") == [{"path": "rps", "before": "2", "after": "1"}]


def attempt(stage, *words):
    command = [*stage.client, "--command-timeout=60s", "config", *words]
    return subprocess.run(command, capture_output=True, text=True, check=False, cwd=stage.folder)


def test_an_input_without_effect_is_refused_or_named(stage):
    stage.cli("config", "set", "shop", "rps", "1")
    stage.write("shop/rps", "1")
    stage.write("shop/.env", "A=1")
    stage.write("schema.json", "{}")
    for words, code, text in [
        ("set shop rps 2 --timeout=1s", 2, "--wait"),
        ("set shop rps 2 --allow-no-readers", 2, "--wait"),
        ("set shop rps 2 --min-readers=2", 2, "--wait"),
        ("set shop rps 2 --show-secrets", 2, "--dry-run"),
        ("set shop rps 2 --label=zone=eu --label=zone=us", 2, 'label="zone"'),
        ("set shop rps 2 --rev=999", 1, "revision=999"),
        ("set shop rps 2 --dry-run --wait", 0, "waits for no reader"),
        ("set shop rps 1 -m again", 0, "message is not stored"),
        ("set shop rps 1 --rollback-on-reject --allow-no-readers", 0, "does not take back"),
        ("apply shop", 0, ".env"),
        ("get shop --tree --extends=bsae", 0, "bsae"),
        ("diff shpo", 0, "no releases"),
    ]:
        result = attempt(stage, *words.split())
        assert (result.returncode, text in result.stderr) == (code, True), result
    assert len(read(stage, "config", "history", "shop")) == 1


@pytest.mark.parametrize("quota", ["keys=20", "bytes=20000"])
def test_cf_7_kept_releases_that_fill_a_quota_block_no_rollback(stage, quota):
    stage.store.kill()
    stage.store.flags.append(f"--prefix-quotas=config/shop/:{quota}")
    stage.store.start()
    values = {}

    def fill():
        while True:
            value = f"v{len(values):03}" * 500
            result = attempt(stage, "set", "shop", "text", value, "-w", "json")
            if result.returncode != 0:
                assert "kept releases" in result.stderr
                return
            values[json.loads(result.stdout)["release"]] = value

    def roll_back(to):
        result = attempt(stage, "rollback", "shop", f"--release={to}", "-w", "json")
        assert (result.returncode, "quota is full" in result.stderr) == (0, True), result
        assert stage.cli("config", "get", "shop", "text") == values[to]
        values[json.loads(result.stdout)["release"]] = values[to]

    fill()
    roll_back(max(values) - 1)
    fill()
    kept = read(stage, "config", "history", "shop")
    assert len(kept) > 4
    roll_back(kept[-1]["number"])
    fill()
    stage.cli("config", "set", "shop", "text", "last" * 500, "--keep=2")


def test_a_final_line_break_is_drift_only_if_readers_receive_it(stage):
    folder = stage.folder / "deploy"
    folder.mkdir()
    for name in "n", "motd.txt":
        stage.cli("config", "set", "shop", name, "1")
        (folder / name).write_text("1\n")

    output = refusal(stage, "config", "diff", "shop", folder)
    assert "--- motd.txt" in output and "--- n" not in output
    assert refusal(stage, "config", "diff", "shop", "motd.txt", folder / "motd.txt")
    assert stage.cli("config", "diff", "shop", "n", folder / "n") == ""

    (folder / "motd.txt").write_text("1")
    assert stage.cli("config", "diff", "shop", folder) == ""
