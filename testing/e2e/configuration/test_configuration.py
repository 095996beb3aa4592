"""Configuration and history from the command line, with real child processes."""

import json
import re
import shlex
import signal
import subprocess
from pathlib import Path

import pytest
from stage import HERE, PATIENCE, nginx_command, request, until

both_stores = pytest.mark.parametrize("stage", ["folkmoot", "etcd"], indirect=True)


def read(stage, *words):
    return json.loads(stage.cli(*words, "-w", "json"))


def refusal(stage, *words):
    result = subprocess.run(
        [*stage.client, "--command-timeout=60s", *words], capture_output=True, text=True, check=False
    )
    assert result.returncode != 0, result.stdout
    return result.stdout + result.stderr


def start(stage, name, *words, **variables):
    return stage.start(name, *stage.client, "--command-timeout=60s", *words, **variables)


def until_current(stage, namespace):
    until(lambda: [reader["state"] for reader in read(stage, "config", "readers", namespace)] == ["current"])


@both_stores
def test_cf_16_a_folder_is_one_release_and_no_command_prints_its_secret(stage):
    schema = stage.write("schema.json", {"properties": {"db": {"properties": {"pin": {"format": "password"}}}}})
    file = stage.write("shop/db.yaml", "pin: hunter2")
    stage.write("shop/.hidden", "")
    stage.cli("config", "set", "shop", "old", "1")
    apply = ["config", "apply", stage.folder / "shop", "--schema", schema]
    outputs = [stage.cli(*apply, "--dry-run")]
    assert [read(stage, *apply)["release"] for _ in range(2)] == [2, None]
    assert read(stage, "config", "get", "shop", "--tree", "--show-secrets") == {"db": {"pin": "hunter2"}}
    stage.write("shop/db.yaml", "pin: hunter3")
    for form in "simple", "json":
        outputs += [
            stage.cli("config", *words.split(), "shop", "-w", form)
            for words in ("get", "get --tree", "diff", "history")
        ]
        outputs += [
            refusal(stage, "config", *words, "-w", form)
            for words in (["get", "shop", "db.yaml"], ["diff", "shop", "db.yaml", file])
        ]
    outputs += [stage.cli("config", "get", prefix) for prefix in ("config/", "config/shop/items/")]
    start(stage, "watch", "config", "watch", "shop")
    outputs.append(until(lambda: stage.log("watch")))
    assert all("db" in output and "hunter" not in output for output in outputs), outputs


@both_stores
def test_exec_restarts_only_for_a_usable_change_and_a_dead_reader_is_named(stage):
    stage.cli("config", "set", "shop", "limits/rps", "010")
    script = "echo rps=$LIMITS_RPS; test $LIMITS_RPS != bad && sleep 600"
    flags = ["--only=LIMITS_RPS", "--id=one", "--min-uptime=2s"]
    process = start(stage, "exec", "config", "exec", "shop", *flags, "--", "sh", "-c", script)
    until(lambda: "rps=010" in stage.log("exec"))
    until_current(stage, "shop")
    assert 'rejected=["one"]' in refusal(stage, "config", "set", "shop", "limits_rps", "5", "--rollback-on-reject")
    assert "command failed" in refusal(stage, "config", "set", "shop", "limits/rps", "bad", "--rollback-on-reject")
    until(lambda: stage.log("exec").count("rps=010") == 2)
    stage.cli("config", "set", "shop", "limits/rps", "20", "--wait")
    until(lambda: re.findall("rps=(.*)", stage.log("exec")) == ["010", "bad", "010", "20"])
    process.send_signal(signal.SIGSTOP)
    assert 'gone=["one"]' in refusal(stage, "config", "rollback", "shop", "--wait", "--timeout=2m")


def test_an_automatic_rollback_returns_to_the_stable_release(stage):
    stage.cli("config", "set", "shop", "mode", "good")
    flags = ["--only=MODE", "--only=OTHER", "--min-uptime=2s"]
    start(stage, "exec", "config", "exec", "shop", *flags, "--", "sh", "-c", "test $MODE = good && sleep 600")
    stage.cli("config", "set", "shop", "mode", "good", "--wait")
    refusal(stage, "config", "set", "shop", "mode", "bad", "--wait")
    assert "earlier ones may be in use" in subprocess.getoutput(
        shlex.join([*map(str, stage.client), "config", "get", "shop"])
    )

    outcome = refusal(stage, "config", "set", "shop", "other", "1", "--rollback-on-reject")
    assert 'returning to release 1 items=["mode", "other"]' in outcome
    assert read(stage, "config", "get", "shop", "--tree") == {"mode": "good"}


def test_cf_22_a_failed_health_check_reaches_one_instance_and_a_new_one_falls_back(stage):
    def start_instance(name):
        ready = stage.folder / f"{name}.ready"
        script = f"trap 'rm -f {ready}; exit' TERM; echo mode=$MODE; test $MODE = good && touch {ready}; sleep 600"
        period = ["--min-uptime=0", "--start-timeout=4s", f"--check-command=ls {ready}"]
        start(stage, name, "config", "exec", "shop", "--only=MODE", f"--id={name}", *period, "--", "sh", "-c", script)

    def until_readers(state, count):
        expected = [(state, 1)] * count
        until(lambda: [(one["state"], one["release"]) for one in read(stage, "config", "readers", "shop")] == expected)

    stage.cli("config", "set", "shop", "mode", "good")
    for name in "ab":
        start_instance(name)
    until_readers("current", 2)

    stage.cli("config", "set", "shop", "mode", "bad")
    until(lambda: "mode=bad" in stage.log("a") + stage.log("b"))
    start_instance("c")
    until_readers("rejected", 3)
    assert sorted("mode=bad" in stage.log(name) for name in "ab") == [False, True]
    assert "stable release" in stage.log("c")
    stage.cli("config", "rollback", "shop", "--wait")


def start_in_batches(stage, name, *flags):
    """Starts an instance that is healthy while the file `NAME.MODE` exists, and crashes once `NAME.crash` does."""
    path = stage.folder / name
    script = (
        f"trap 'rm -f {path}.ready; exit' TERM; echo mode=$MODE; until rm {path}.crash 2>/dev/null; "
        f"do test -e {path}.$MODE && touch {path}.ready; sleep 0.1; done; rm -f {path}.ready; exit 1"
    )
    period = ["--min-uptime=0", "--start-timeout=10m", f"--check-command=ls {path}.ready"]
    return start(stage, name, "config", "exec", "shop", "--only=MODE", *period, *flags, "--", "sh", "-c", script)


def until_releases(stage, *expected):
    def releases():
        return sorted((one["state"], one["release"]) for one in read(stage, "config", "readers", "shop"))

    until(lambda: releases() == sorted(expected))


def test_cf_22_an_instance_that_restarts_during_the_check_of_another_waits_for_its_batch(stage):
    cache = f"--cache-dir={stage.folder}/cache"
    stage.cli("config", "set", "shop", "mode", "old")
    for name in "before", "after":
        stage.write(f"{name}.old", "")
    before = start_in_batches(stage, "before", cache)
    until_releases(stage, ("current", 1))
    before.terminate()
    until_releases(stage)

    stage.cli("config", "set", "shop", "mode", "new")
    start_in_batches(stage, "first")
    until_releases(stage, ("lagging", 0))
    start_in_batches(stage, "after", cache)
    until_releases(stage, ("lagging", 0), ("lagging", 1))
    assert "mode=new" not in stage.log("after")

    for name in "first", "after":
        stage.write(f"{name}.new", "")
    until_releases(stage, ("current", 2), ("current", 2))


def test_cf_22_a_crash_after_the_check_fails_a_pending_release_until_a_retry(stage):
    stage.cli("config", "set", "shop", "mode", "old")
    for name in "waiting", "crashing", "successor":
        stage.write(f"{name}.old", "")
        stage.write(f"{name}.new", "")
    start_in_batches(stage, "waiting", "--id=same")
    until_releases(stage, ("current", 1))
    # Its unfinished health check period fills the batch.
    holder = start_in_batches(stage, "holder", "--id=same")
    until_releases(stage, ("current", 1), ("lagging", 0))

    stage.cli("config", "set", "shop", "mode", "new")
    until(lambda: "waits for this reader's batch" in stage.log("waiting"))
    start_in_batches(stage, "crashing", "--id=same", "--batch-percent=100")
    until_releases(stage, ("lagging", 1), ("lagging", 0), ("current", 2))
    stage.write("crashing.crash", "")
    until(lambda: "release stopped" in stage.log("waiting"))

    holder.terminate()
    until_releases(stage, ("rejected", 1))
    start_in_batches(stage, "successor", "--id=same")
    until_releases(stage, ("rejected", 1), ("rejected", 1))
    assert "stopped" in refusal(stage, "config", "set", "shop", "mode", "new", "--wait")
    assert "mode=new" not in stage.log("waiting")

    assert "failed (same: command failed" in stage.cli("config", "history", "shop")
    stage.cli("config", "retry", "shop", "--wait")
    assert read(stage, "config", "history", "shop")[0]["state"] == "stable"

    stage.cli("config", "rollback", "shop")
    assert "--release 2" in refusal(stage, "config", "rollback", "shop")
    stage.cli("config", "rollback", "shop", "--release=2")
    until_releases(stage, ("current", 4), ("current", 4))


def test_exec_once_refuses_the_options_of_a_health_check_period(stage):
    for flag in "--check-http=http://127.0.0.1:1/", "--min-uptime=1s":
        assert "--once" in refusal(stage, "config", "exec", "shop", "--only=A", "--once", flag, "--", "true")


def test_render_does_not_replace_the_file_behind_its_standard_output(stage):
    template = stage.write("t.j2", "text")
    stage.write("appended", "earlier\n")
    with (stage.folder / "appended").open("a") as output:
        command = [*stage.client, "render", "--once", f"{template}:/dev/stdout"]
        result = subprocess.run(command, stdout=output, stderr=subprocess.PIPE, text=True, check=False)
    assert "--dry-run" in result.stderr
    assert (stage.folder / "appended").read_text() == "earlier\n"


def test_exec_reads_plain_keys(stage):
    stage.cli("put", "/myapp/db", "")
    stage.cli("put", "/myapp/db/host", "h")
    script = "trap 'exit 7' TERM; echo host=$DB_HOST; while :; do sleep 0.1; done"
    flags = ["--only=DB_HOST", "--batch-percent=100", "--min-uptime=0"]
    process = start(stage, "exec", "config", "exec", "/myapp/", *flags, "--", "sh", "-c", script)
    until(lambda: "host=h" in stage.log("exec"))
    stage.cli("put", "/myapp/db/host", "other")
    until(lambda: "host=other" in stage.log("exec"))
    process.terminate()
    assert process.wait(PATIENCE) == 7


@both_stores
def test_render_replaces_no_file_if_any_template_or_check_fails(stage):
    stage.cli("config", "set", "c", "_.yaml", "{a: true, b: 1}")
    stage.cli("put", "k/x", "<y>")
    stage.write("a.j2", "{{ config('c').a }} {{ keys('k/').x }} {{ key('none') | default('-') }} {{ services() }}\n")
    stage.write("b.j2", "{{ config('c').b }}")
    stage.write("b", "")
    (stage.folder / "b").chmod(0o640)
    flags = ["--check=! grep -q bad $FOLKMOOT_FILE", "--reload=cat a b >> reloads", "--interval=10ms"]
    process = start(stage, "render", "render", "a.j2:a", "b.j2:b", *flags)
    until_current(stage, "c")
    for value, reason in ("{a: 2, b: bad}", "check of b failed"), ("{a: 2}", "template=b.j2 line=1"):
        assert reason in refusal(stage, "config", "set", "c", "_.yaml", value, "--wait")
        assert (stage.folder / "a").read_text() == "true <y> - []\n"
    stage.cli("config", "set", "c", "_.yaml", "{a: 3, b: 4}", "--wait")
    assert (stage.folder / "reloads").read_text() == "true <y> - []\n13 <y> - []\n4"
    assert [(stage.folder / name).stat().st_mode & 0o777 for name in "ab"] == [0o600, 0o640]
    process.terminate()
    assert process.wait(PATIENCE) == 0
    assert not list(stage.folder.glob(".folkmoot-*"))


def test_render_shows_whole_transactions_and_repeats_a_failed_reload(stage):
    stage.write("t.j2", "{% for name in 'a b c d e f' | split %}{{ key(name) | default(0) }}{% endfor %}\n")
    assert start(stage, "render", "render", "t.j2:out", "--once", "--reload=false").wait(PATIENCE) == 1
    start(stage, "reloads", "render", "t.j2:out", "--reload=cat out", "--interval=1ms")
    for digit in range(9):
        until(lambda digit=digit: str(digit) * 6 in stage.log("reloads"))
        puts = "".join(f"put {name} {digit + 1}\n" for name in "abcdef")
        subprocess.run([*stage.client, "txn"], input=f"\n{puts}\n\n", text=True, check=True)
    assert all(len(set(line)) == 1 for line in stage.log("reloads").split() if line.isdigit())


def test_no_undefined_value_reaches_a_file(stage):
    def words(expression):
        return "render", "--once", stage.write("t.j2", "{{ " + expression + " }}") + f":{stage.folder}/out"

    stage.cli(*words("[1, 2] | join('-') | string | tojson(indent=2)"))
    for value in "key('none')", "config('empty')", "[key('none')]", "[{'a': key('none')}]":
        for suffix in "", "| tojson", "| join", "| string":
            assert "undefined" in refusal(stage, *words(value + suffix))
    assert "same file" in refusal(stage, *words("1"), words("1")[-1])
    assert (stage.folder / "out").read_text() == '"1-2"'


@pytest.mark.nightly
def test_nginx_follows_the_rendered_file_and_never_gets_a_bad_one(stage):
    template = re.search(r"```jinja\n(.*?)```", (HERE / "../../../docs/guides/templates.md").read_text(), re.DOTALL)[1]
    stage.write("nginx.j2", template.replace("8000", str(stage.front)))
    stage.cli("config", "set", "edge", "timeout", "5s")
    assert start(stage, "render", "render", "nginx.j2:nginx.conf", "--once").wait(PATIENCE) == 0
    command = nginx_command(stage.folder / "nginx.conf")
    nginx = stage.start("nginx", *command)
    until(lambda: request(stage.front, "/").status == 502)
    check = f"--check={shlex.join(map(str, command))} -t -c $FOLKMOOT_FILE"
    start(stage, "render", "render", "nginx.j2:nginx.conf", check, f"--reload=kill -HUP {nginx.pid}")
    for name in "first", "second":
        _, port = stage.start_backend("http", name)
        registration = start(stage, "register", "registry", "register", "api", f"127.0.0.1:{port}")
        until(lambda name=name: request(stage.front, "/").body == name)
        assert "rolled it back" in refusal(stage, "config", "set", "edge", "timeout", "soon", "--rollback-on-reject")
        assert "soon" not in (stage.folder / "nginx.conf").read_text()
        assert request(stage.front, "/").status == 200
        registration.terminate()


def test_cf_17_rights_limit_reports_history_and_activity(stage):
    setup = """config set shop rps 1; put other x; user add root:pw; user grant-role root root; user add ann:pw; role add ann
        user grant-role ann ann; role grant-permission ann read config/shop/items/ --prefix; auth enable"""
    for words in re.split("[;\n]", setup):
        stage.cli(*words.split())
    as_ann = ["--user=ann:pw", "config", "exec", "shop", "--only=RPS", "--min-uptime=100ms"]
    start(stage, "exec", *as_ann, "--", "sh", "-c", "echo rps=$RPS; sleep 600")
    until(lambda: "rps=1" in stage.log("exec"))
    stage.cli("--user=root:pw", "config", "set", "shop", "rps", "2", "--wait", "--allow-no-readers")
    until(lambda: "rps=2" in stage.log("exec"))
    assert [one["user"] for one in read(stage, "--user=ann:pw", "history", "config/shop/items/rps")] == ["root", ""]
    assert stage.log("exec").count("--config-report") == 1
    assert "random delay" in stage.log("exec")
    for words in ["history", "other"], ["get", "other", "--at=1s ago"], ["undo", "config/shop/items/rps"], ["top"]:
        assert "permission denied" in refusal(stage, "--user=ann:pw", *words)
    stage.cli("--user=root:pw", "role", "permit", "ann", "--config-report=shop")
    start(stage, "exec", *as_ann, "--", "sleep", "600")
    until(lambda: read(stage, "--user=ann:pw", "config", "readers", "shop"))


ROOT = "--user=root:pw"
EVE = "--user=eve:pw"


def add_eve(stage, *rights):
    for words in "user add root:pw", "user add eve:pw", "role add eve", "user grant-role eve eve":
        stage.cli(*words.split())
    stage.cli("role", "permit", "eve", *rights)
    stage.cli("auth", "enable")


def test_a_right_to_read_grants_no_write(stage):
    add_eve(stage, "--config=shop", "--discover=prod", "--observe=boss")
    assert stage.cli(ROOT, "role", "get", "eve").endswith("KV Write:\n")


@pytest.mark.parametrize("end", ["user delete eve", "user revoke-role eve eve"])
def test_cf_18_a_report_names_its_user_and_ends_with_it(stage, end):
    stage.cli("config", "set", "shop", "rps", "1")
    add_eve(stage, "--config-report=shop")
    lease = stage.cli(EVE, "lease", "grant", "600").split()[1]

    def reject(revision):
        report = {"id": "web-1", "user": "root", "labels": {}, "process": "", "release": 1, "rejection": "no"}
        text = json.dumps({**report, "revision": revision})
        stage.cli(EVE, "put", f"config/shop/readers/{lease}.json", text, f"--lease={lease}")

    publish = [ROOT, "config", "set", "shop", "rps", "--rollback-on-reject", "--allow-no-readers"]
    reject(1 << 60)
    reject(read(stage, *publish, "2")["revision"])
    readers = read(stage, ROOT, "config", "readers", "shop")
    assert [(reader["user"], reader["state"]) for reader in readers] == [("eve", "rejected")]
    assert 'lagging=["web-1"] users=["eve"]' in refusal(stage, *publish, "3", "--timeout=100ms")

    stage.cli(ROOT, *end.split())
    assert read(stage, ROOT, "config", "readers", "shop") == []
    assert read(stage, *publish, "4")["release"] == 4


def test_cf_19_the_author_is_the_authenticated_user_also_after_a_compaction(stage):
    add_eve(stage, "--publish=shop")
    stage.cli(ROOT, "put", "config/shop/items/rps", "0")
    for value in "1", "2":
        forged = ["env", "FOLKMOOT_AUTHOR=root", *stage.client, "--command-timeout=60s", EVE]
        subprocess.run([*forged, "config", "set", "shop", "rps", value], check=True)
    before = read(stage, EVE, "config", "history", "shop")
    authors = [(release["author"].split("@")[0], release["stated_author"]) for release in before]
    assert authors == [("eve", "root"), ("eve", "root"), ("root", "")]

    stage.cli(ROOT, "compact", "--physical", str(before[0]["revision"]))
    after = read(stage, EVE, "config", "history", "shop")
    assert after[:2] == before[:2]
    assert (after[2]["author"], after[2]["stated_author"]) == ("recorded by eve", before[2]["author"])
    assert "eve (stated: root)" in stage.cli(ROOT, "config", "list")


def test_the_past_of_a_key_survives_a_crash_and_ends_at_a_compaction(stage):
    for words in "put k one", "put k two", "del k":
        stage.cli(*words.split())
    before = stage.cli("history", "k")
    stage.store.kill()
    stage.store.start()
    assert stage.cli("history", "k") == before
    first = " ".join(before.splitlines()[-1].split()[1:3])
    assert stage.cli("get", "k", "--at", first) == "k\none\n"
    stage.cli("undo", "k")
    assert stage.cli("get", "k") == "k\ntwo\n"
    stage.cli("compact", str(stage.revision()))
    assert "compacted" in refusal(stage, "get", "k", "--at", first)
    assert "compacted" in refusal(stage, "undo", "k")
    stage.start("load", "sh", "-c", 'while "$@" put jobs/a/1 x; do :; done', "sh", *stage.client)
    until(lambda: "jobs/a/ " in stage.cli("top", "--duration=200ms"))


def test_c_20_a_command_inherits_the_id_of_its_wrapper(stage):
    inner = [*stage.client, "lock", "inner", "--", "sleep", "600"]
    start(stage, "wrapper", "lock", "outer", "--", *inner)
    until(lambda: len(read(stage, "locks")) == 2)

    wrapper_id, wrapper_pid = stage.cli("leader", "outer").split(":")
    command_id, command_pid = stage.cli("leader", "inner").split(":")
    assert wrapper_id == command_id
    assert wrapper_pid != command_pid


def test_m_14_a_lock_is_held_since_its_predecessor_left(stage):
    first = start(stage, "first", "lock", "--ttl=600", "import")
    key = until(lambda: stage.log("first")).strip()
    second = start(stage, "second", "lock", "--ttl=600", "import", FOLKMOOT_INSTANCE_ID="importer")
    until(lambda: read(stage, "locks")[0]["waiters"])
    first.terminate()
    until(lambda: stage.log("second"))
    assert stage.cli("leader", "import") == f"importer:{second.pid}\n"
    assert read(stage, "locks")[0]["since_ms"] == read(stage, "history", key)[0]["time_ms"]


def test_cf_22_an_early_exit_with_0_is_not_repeated_and_does_not_replace_the_cache(stage):
    script = "echo mode=$MODE; test $MODE = good && sleep 600; exit 0"
    command = ["config", "exec", "shop", "--only=MODE", f"--cache-dir={stage.folder}/cache"]
    stage.cli("config", "set", "shop", "mode", "good")
    first = start(stage, "first", *command, "--min-uptime=0", "--", "sh", "-c", script)
    until_current(stage, "shop")
    first.terminate()
    until_releases(stage)

    stage.cli("config", "set", "shop", "mode", "bad")
    assert stage.cli(*command, "--min-uptime=10m", "--", "sh", "-c", script).split() == ["mode=bad"]
    start(stage, "next", *command, "--", "sh", "-c", script)
    until(lambda: "mode=good" in stage.log("next"))
    assert "mode=bad" not in stage.log("next")


def test_cf_22_the_uptime_counts_from_the_first_successful_check(stage):
    # The command starts for longer than its uptime, and crashes after its first successful checks.
    ready = f"{stage.write('slow', '')}.ready"
    script = f"sleep 4; touch {ready}; sleep 2; exit 1"
    period = ["--min-uptime=3s", f"--check-command=ls {ready}"]
    stage.cli("config", "set", "shop", "mode", "slow")
    start(stage, "exec", "config", "exec", "shop", "--only=MODE", *period, "--", "sh", "-c", script)
    until(lambda: "during its health check period" in stage.log("exec"))


@pytest.mark.parametrize("last_failure", [3, 6], ids=["within the uptime", "past the uptime"])
def test_cf_22_a_check_that_goes_down_starts_the_health_check_period_over(stage, last_failure):
    # The first check passes, and the next ones fail. Each appends its time to a file.
    log = stage.write("checks", "")
    check = stage.write("check.sh", f"date +%s.%N >> {log}; n=$(wc -l < {log}); [ $n = 1 -o $n -gt {last_failure} ]")
    period = ["--min-uptime=3s", "--check-failures=2", f"--check-command=sh {check}"]
    stage.cli("config", "set", "shop", "mode", "shaky")
    start(stage, "exec", "config", "exec", "shop", "--only=MODE", *period, "--", "sleep", "600")

    until(lambda: read(stage, "config", "readers", "shop"))
    stage.cli("config", "set", "shop", "mode", "shaky", "--wait")

    times = [float(line) for line in Path(log).read_text().split()]
    assert times[-1] - times[last_failure] >= 3
    assert stage.log("exec").count("period starts over") == 1


def test_cf_22_a_check_that_keeps_going_down_fails_the_health_check_period(stage):
    flag = stage.write("flag", "")
    check = stage.write("check.sh", f"rm {flag} || ! touch {flag}")
    period = ["--min-uptime=3s", "--start-timeout=2s", "--check-timeout=1s", "--check-failures=1"]
    stage.cli("config", "set", "shop", "mode", "shaky")
    command = ["--only=MODE", *period, f"--check-command=sh {check}", "--", "sleep", "600"]
    start(stage, "exec", "config", "exec", "shop", *command)
    until_releases(stage, ("rejected", 0))


@pytest.mark.parametrize("ending", ["|| exit 1", "|| sleep 600", "&& sleep 2.5"])
def test_cf_22_only_a_check_after_the_uptime_passes_a_health_check_period(stage, ending):
    # Only the first check can succeed, and the later ones never reach the threshold.
    once = stage.write("once", "")
    check = stage.write("check.sh", f"rm {once} {ending}")
    period = ["--min-uptime=2s", "--start-timeout=2s", "--check-failures=100", f"--check-command=sh {check}"]
    stage.cli("config", "set", "shop", "mode", "late")
    start(stage, "exec", "config", "exec", "shop", "--only=MODE", *period, "--", "sleep", "600")
    until_releases(stage, ("rejected", 0))
