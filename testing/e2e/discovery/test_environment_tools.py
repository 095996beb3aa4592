"""The commands, the agent and links work in one environment (docs/guides/command-line.md)."""

import base64
import itertools
import json
import os
import pty
import subprocess

import pytest
from stage import kill, until

PREFIX = ".folkmoot/environments/"
VARIABLE = "FOLKMOOT_ENVIRONMENT"
PROD = {VARIABLE: "prod"}
BOTH_STORES = pytest.mark.parametrize("stage", ["folkmoot", "etcd"], indirect=True)


def stored(stage):
    kvs = stage.store.keys()
    return [base64.b64decode(kv["key"]).decode() for kv in kvs]


def record(host):
    return json.dumps({"Addr": f"{host}:80"})


def attempt(stage, *words, **options):
    command = [*stage.client, "--command-timeout=60s", *words]
    return subprocess.run(command, env=stage.env, capture_output=True, text=True, check=False, **options)


@BOTH_STORES
def test_commands_write_and_list_only_their_own_environment(stage):
    stage.write("page.j2", "{% for one in service('api') %}{{ one.addr }} {% endfor %}{{ config('shop').db }}")
    for line in ["lock deploy", "elect boss a", "every report @yearly -- true", "registry register api a:1"]:
        stage.start("holders", *stage.client, *line.split(), **PROD)
    for line in ["put k v", "config set shop db main", "registry expect api --min 1"]:
        stage.store.run(*line.split(), env=PROD)
    assert attempt(stage, "txn", "--environment=prod", input="\nput t v\n\n\n").returncode == 0

    for line, name in [
        ("locks", "deploy"),
        ("locks", "boss"),
        ("job list", "report"),
        ("registry list", "api"),
        ("config list", "shop"),
    ]:
        until(lambda line=line, name=name: name in stage.store.run(*line.split(), env=PROD))
        assert name not in stage.store.run(*line.split())
        mistyped = stage.store.run(*line.split(), "--environment=prd")
        assert name not in mistyped and 'environment="prd"' in mistyped

    assert stage.store.run("render", "page.j2:page", "--dry-run", env=PROD).startswith("a:1 main")
    line = ["--endpoints", stage.store.url, "--environment", "prod", "registry", "list", ""]
    until(lambda: "api" in stage.run("__complete", "folkmoot", *line))
    stage.store.run("site", "drain", env=PROD)
    assert stage.store.run("get", "k", env=PROD) == "k\nv\n"
    assert "`folkmoot locks --environment prd`" in stage.store.run("leader", "boss", "--environment=prd", fails=True)
    assert [key for key in stored(stage) if not key.startswith(f"{PREFIX}prod/")] == []


def test_the_first_setting_wins_and_reaches_the_child(stage):
    stage.env["FOLKMOOT_CONTEXTS_FILE"] = str(stage.folder / "contexts.json")
    stage.store.run("context", "set", "plain")
    assert "environment" not in (stage.folder / "contexts.json").read_text()
    stage.store.run("context", "set", "saved", "--environment=c")
    stage.run("context", "use", "saved")

    # A nested command finds the same context, and must still agree with its wrapper.
    child = ["sh", "-c", f'echo "${VARIABLE}"; "$0" whoami -w json', stage.folkmoot]
    for flag, context, variable in itertools.product([None, "", "f"], [None, "plain", "saved"], [None, "", "v"]):
        order = {None: [flag, variable, "c"], "plain": [flag, variable, ""], "saved": [flag, "c"]}[context]
        expected = next(name for name in order if name is not None)
        options = {"environment": flag, "context": context}
        flags = [f"--{name}={value}" for name, value in options.items() if value is not None]

        output = stage.store.run("lock", *flags, "l", *child, env={} if variable is None else {VARIABLE: variable})
        inherited, identity = output.splitlines()[:2]
        assert [inherited, json.loads(identity)["environment"] or ""] == [expected] * 2, (flag, context, variable)


def test_a_health_check_runs_in_the_environment(stage):
    script = stage.write("check.sh", f'test "${VARIABLE}" = prod')
    register = ["registry", "register", "api", "a:1", f"--check-command=sh {script}", "--check-successes=1"]
    stage.start("register", *stage.client, *register, "--environment=prod")
    until(lambda: "health=UP" in stage.log("register"))


def test_an_invalid_name_fails_only_the_commands_that_use_it(stage):
    invalid = {VARIABLE: "Prod"}
    for line in ["get k", "agent", "role permit r --lock l"]:
        error = stage.store.run(*line.split(), env=invalid, fails=True)
        assert VARIABLE in error and "lowercase letters" in error
    assert "lowercase letters" in stage.store.run("get", "k", "--environment=a/b", fails=True)

    for line in ["member list", "lease list", "user list", "snapshot save file"]:
        stage.store.run(*line.split(), env=invalid)


def test_etcdctl_has_no_environments(stage):
    etcdctl = stage.link("etcdctl")
    stage.store.run("put", "k", "v", env=PROD)
    stage.store.run("put", "k", "v", env=PROD, program=etcdctl)

    assert stored(stage) == [f"{PREFIX}prod/k", "k"]
    assert "no environments" in stage.store.run("del", "k", "--environment=prod", program=etcdctl, fails=True)
    assert stage.store.run("del", "", "--prefix", program=etcdctl) == "2\n"


def test_a_command_asks_before_it_deletes_keys_of_environments(stage):
    everything = ["delete", "", "--prefix", "--all-keys"]
    stage.store.put("k", "v")
    assert stage.store.run(*everything) == "1\n"
    for name in ["", "a", "b", "c"]:
        stage.store.run("put", "k", "v", f"--environment={name}")

    def answer(text):
        keyboard, terminal = pty.openpty()
        stage.callback(os.close, keyboard)
        stage.callback(os.close, terminal)
        os.write(keyboard, text)
        return attempt(stage, "delete", f"{PREFIX}a/", "--prefix", stdin=terminal).returncode

    for refused in [
        attempt(stage, *everything, input="y\n"),
        attempt(stage, "txn", input="\ndel . --prefix\n\n\n"),
        attempt(stage, "make-mirror", stage.store.url, "--prefix=k", "--no-dest-prefix", "--delete", input=""),
    ]:
        assert refused.returncode == 2 and "--delete-environments; keys=3" in refused.stderr
    assert answer(b"\n") == 1
    assert len(stored(stage)) == 4

    assert answer(b"y\n") == 0
    stage.store.run(*everything, "--environment=b")
    assert stored(stage) == [f"{PREFIX}c/k", "k"]
    assert stage.store.run(*everything, "--delete-environments") == "2\n"


def test_a_mirror_copies_between_environments(stage):
    stage.store.run("put", "k", "v", env=PROD)
    assert "overlap" in stage.store.run("make-mirror", stage.store.url, env=PROD, fails=True)
    assert "overlap" in stage.store.run("make-mirror", stage.store.url, "--dest-environment=prod", fails=True)

    stage.start("mirror", *stage.client, "make-mirror", stage.store.url, "--dest-environment=copy", **PROD)
    until(lambda: stored(stage) == [f"{PREFIX}copy/k", f"{PREFIX}prod/k"])


@BOTH_STORES
def test_a_grant_covers_only_keys_of_the_environment(stage):
    def ranges():
        granted = json.loads(stage.cli("role", "get", "r", "-w=json"))["perm"]
        return [[base64.b64decode(one.get(end, "")).decode() for end in ("key", "range_end")] for one in granted]

    stage.cli("role", "add", "r")
    own, after = f"{PREFIX}prod/", f"{PREFIX}prod0"
    for keys, expected in [
        (["k"], [f"{own}k", ""]),
        (["k", "z"], [f"{own}k", f"{own}z"]),
        (["k", "--from-key"], [f"{own}k", after]),
        (["", "--prefix"], [own, after]),
    ]:
        stage.store.run("role", "grant-permission", "r", "read", *keys, "--all-keys", env=PROD)
        assert ranges() == [expected]
        stage.store.run("role", "revoke-permission", "r", *keys, env=PROD)

    stage.store.run("role", "permit", "r", "--config-report=shop", "--job=report", env=PROD)
    assert {key[: len(own)] for key, _ in ranges()} == {own}


def test_an_agent_never_serves_or_registers_what_it_saved_for_another_environment(stage):
    def start(name, **options):
        stage.start_agent(f"--environment={name}", "--kv-prefix=consul/", "--kv-writes", **options)

    hosts = {"": "10.0.0.1", "prod": "10.0.0.2", "staging": "10.0.0.3"}
    for name, host in hosts.items():
        start(name)
        assert not stage.api("/v1/agent/services").body
        assert stage.api("/v1/session/list").body == []
        assert stage.api("/v1/kv/owner").status == 404

        stage.register(Name="api", ID=f"api-{name}", Address=host, Port=80)
        session = stage.api("/v1/session/create", {"TTL": "600s"}).body["ID"]
        assert stage.api(f"/v1/kv/owner?acquire={session}", name).body is True
        until(lambda host=host: stage.addresses("api") == [host])
        stage.stop_agent()
    assert "saved registrations belong to another environment" in stage.log("agent")

    stage.store.kill()
    for name, host in hosts.items():
        start(name, probe="/livez")
        assert list(stage.api("/v1/agent/services").body) == [f"api-{name}"]
        assert stage.addresses("api") == [host]
        stage.stop_agent()
    start("new", probe="/livez")
    assert stage.api("/v1/health/service/api").status == 503


def test_the_agent_of_dev_serves_the_environment(stage):
    dev = stage.member([stage.folkmoot, "dev"], flags=[*stage.listen_flags, "--environment", "prod"]).start()
    dev.run("put", "services/default/api/a", record("10.0.0.1"))
    dev.run("put", "services/default/api/b", record("10.0.0.2"), env=PROD)
    until(lambda: stage.api("/readyz").status == 200 and stage.addresses("api") == ["10.0.0.2"])


def test_a_link_has_an_environment_for_each_side_and_its_name_is_bound_to_both(stage):
    for name, host in {"": "10.0.0.1", "prod": "10.0.0.2", "test": "10.0.0.3"}.items():
        stage.store.run("put", "services/default/api/a", record(host), f"--environment={name}")
    link = ["link", f"--from={stage.store.url}", "--as=west"]

    first = stage.start("prod", *stage.client, *link, **PROD)
    stage.start("test", *stage.client, *link, "--environment=test", "--from-environment=")
    for name, host in {"prod": "10.0.0.2", "test": "10.0.0.1"}.items():
        copies = ["registry", "list", "api", "--namespace=west", f"--environment={name}"]
        until(lambda copies=copies, host=host: host in stage.cli(*copies))
    assert not stage.cli("get", "services/west/", "--prefix")

    kill(first)
    for other in ["test", ""]:
        error = stage.store.run(*link, f"--from-environment={other}", env=PROD, fails=True)
        assert "`folkmoot link delete --environment prod west`" in error


def test_a_release_that_has_failed_in_its_environment_is_not_copied(stage):
    def staging(*words, **options):
        return stage.store.run("--environment=staging", "config", *words, **options)

    copy = ["config", "copy", "shop", "--from-environment=staging"]
    staging("set", "shop", "mode", "good")
    reader = ["config", "exec", "shop", "--prefix=APP_", "--min-uptime=1s", "--"]
    program = ["sh", "-c", "[ $APP_MODE = good ] && sleep 600"]
    app = stage.start("app", *stage.client, *reader, *program, **{VARIABLE: "staging"})
    until(lambda: "stable" in staging("history", "shop"))

    staging("set", "shop", "mode", "bad", "--wait", fails=True)
    until(lambda: "failed" in staging("history", "shop"))
    assert "has failed" in stage.store.run(*copy, env=PROD, fails=True)

    app.terminate()
    app.wait()
    staging("set", "shop", "unrelated", "1")
    assert 'environment="staging" release=2' in stage.store.run(*copy, env=PROD, fails=True)
    assert "has no keys" in stage.store.run("problems", env=PROD, fails=True)

    staging("rollback", "shop", "--release=1")
    stage.store.run(*copy, env=PROD)
    assert stage.store.run("config", "get", "shop", "mode", env=PROD).split() == ["good"]
