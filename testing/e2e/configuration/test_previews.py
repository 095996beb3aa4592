"""An action on a configuration changes what its preview has shown, and nothing else."""

import re
import subprocess

from harness import until
from test_configuration import read, refusal, start
from test_secrets import Key, Shop


def run(stage, *words):
    return subprocess.run([*stage.client, "config", *words], capture_output=True, text=True, check=False)


def preview(stage, *words):
    """Returns the diff of a dry run, and the flag that ties the action to it."""
    result = run(stage, *words, "--dry-run")
    assert result.returncode == 0, result.stderr
    return result.stdout, "--rev=" + re.search(r"--rev (\d+)", result.stderr)[1]


def test_cf_8_a_promotion_erases_no_plain_put(stage):
    stage.cli("config", "set", "shop", "limits.yaml", "rps: 1\n")
    stage.cli("config", "set", "shop", "limits.rps", "2", "--percent=30")
    assert "rollout gives some readers other values" in run(stage, "get", "shop", "limits.rps").stderr
    stage.cli("put", "config/shop/items/limits.yaml", "rps: 1\nhotfix: kept\n")

    for flags in ["--dry-run"], []:
        assert 'item="limits.yaml"' in refusal(stage, "config", "promote", "shop", *flags)
    stage.cli("config", "abort", "shop")
    assert read(stage, "config", "get", "shop", "--tree") == {"limits": {"rps": 1, "hotfix": "kept"}}


def test_cf_8_a_rollout_keeps_its_readers_and_lets_other_values_go_to_everyone(stage):
    stage.cli("config", "set", "shop", "flags.yaml", "a: false\nb: false\n")
    stage.cli("config", "set", "shop", "flags.a", "true", "--percent=30")
    assert "these readers too" in refusal(stage, "config", "set", "shop", "flags.b", "true", "--percent=80")
    assert "would change its values" in refusal(stage, "config", "set", "shop", "flags.a", "maybe")

    stage.cli("config", "set", "shop", "flags.b", "true")
    assert read(stage, "config", "get", "shop", "--tree") == {"flags": {"a": False, "b": True}}
    assert "name a release" in refusal(stage, "config", "rollback", "shop")
    stage.cli("config", "promote", "shop")
    assert read(stage, "config", "get", "shop", "--tree") == {"flags": {"a": True, "b": True}}


def test_cf_8_a_reader_in_a_rollout_stops_a_later_release_for_everyone(stage):
    stage.cli("config", "set", "shop", "mode", "good")
    reader = ["config", "exec", "shop", "--prefix=S_", "--id=canary", "--min-uptime=1s"]
    start(stage, "exec", *reader, "--", "sh", "-c", "test $S_MODE = good && sleep 600")
    until(lambda: "stable" in stage.cli("config", "history", "shop"))
    stage.cli("config", "set", "shop", "rps", "2", "--label=id=canary", "--wait")

    stage.cli("config", "set", "shop", "mode", "bad")
    until(lambda: read(stage, "config", "history", "shop")[0]["state"] == "failed")
    assert stage.cli("config", "exec", "shop", "--prefix=S_", "--once", "--", "printenv", "S_MODE") == "good\n"


def test_a_diff_with_a_mistyped_namespace_shows_no_file(stage):
    result = run(stage, "diff", "shpo", "db.yaml", stage.write("db.yaml", "password: hunter2\n"))
    assert (result.returncode, result.stdout) == (2, "") and "does not exist" in result.stderr


def test_cf_24_a_key_rotates_during_a_rollout(stage):
    shop = Shop(stage)
    shop.run("set shop token first")
    shop.run("set shop token second --percent=30")
    key = Key(stage, "second")
    shop.run("recipients set shop", key.public, shop.key.flag)

    assert shop.run("get shop token --show-secrets", key.flag).startswith("first")
    shop.run("promote shop")
    assert shop.run("get shop token --show-secrets", key.flag).startswith("second")


def test_an_action_fails_after_any_change_since_its_preview(stage):
    schema = stage.write("schema.json", {"type": "object"})
    changes = [
        ["config", "set", "shop", "other", "1"],
        ["put", "config/shop/items/other", "2"],
        ["del", "config/shop/items/other"],
        ["config", "schema", "set", "shop", schema],
        ["config", "rollout", "shop", "--percent=40"],
    ]
    stage.cli("config", "set", "shop", "rps", "1")
    stage.cli("config", "set", "shop", "rps", "2", "--percent=30")
    for change in changes:
        actions = [["promote", "shop"], ["abort", "shop"], ["rollback", "shop", "--release=1"]]
        tied = [[*action, preview(stage, *action)[1]] for action in actions]
        stage.cli(*change)
        for action in tied:
            assert "changed since it was read" in refusal(stage, "config", *action), (change, action)

    diff, flag = preview(stage, "promote", "shop")
    assert "-1\n+2\n" in diff
    stage.cli("config", "promote", "shop", flag)


def test_cf_16_a_masked_diff_marks_a_secret_that_changes(stage):
    stage.cli("config", "schema", "set", "shop", stage.write("s.json", {"properties": {"pin": {"writeOnly": True}}}))
    for pin in "hunter1", "hunter2":
        stage.cli("config", "set", "shop", "_.yaml", f"pin: {pin}\nrps: 1\n")
    diff, _ = preview(stage, "rollback", "shop")
    assert "(changed)" in diff and "hunter" not in diff


def test_an_abort_takes_back_the_schema_of_its_rollout(stage):
    schema = stage.write("schema.json", {"properties": {"rps": {"maximum": 5}}})
    stage.cli("config", "set", "shop", "rps", "1")
    stage.cli("config", "set", "shop", "rps", "2", "--percent=30", "--schema", schema)
    assert "--- (schema)" in preview(stage, "abort", "shop")[0]
    stage.cli("config", "abort", "shop")
    stage.cli("config", "set", "shop", "rps", "9")


def test_diff_finds_the_drift_of_a_folder_and_its_schema(stage):
    schema = stage.write("schema.json", {"type": "object"})
    stage.write("shop/rps", "1")
    folder = stage.folder / "shop"
    stage.cli("config", "apply", folder)
    assert run(stage, "diff", "shop", folder).returncode == 0
    assert run(stage, "diff", "shpo", folder).returncode == 2

    drift = run(stage, "diff", "shop", folder, "--schema", schema, "-w=json")
    assert drift.returncode == 1 and "(schema)" in drift.stdout
    stage.cli("put", "config/shop/items/hotfix", "1")
    drift = run(stage, "diff", "shop", folder)
    assert drift.returncode == 1 and "--- hotfix" in drift.stdout
