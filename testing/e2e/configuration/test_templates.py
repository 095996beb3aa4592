"""The files of `render`, and the variables of `config exec`."""

import base64
import json
import os
import random
import re
import shutil
import subprocess

import pytest
from harness import b64
from stage import PATIENCE, until
from test_configuration import both_stores, read, refusal, start, until_current

OTHER_USER = 12345
WITHOUT_PRIVILEGES = ["setpriv", "--bounding-set=-all", "--inh-caps=-all"] if os.getuid() == 0 else []


def run(stage, *words, wrapper=(), **variables):
    command = [*wrapper, *stage.client, "--command-timeout=60s", *words]
    environment = os.environ | variables
    return subprocess.run(
        command, cwd=stage.folder, env=environment, capture_output=True, text=True, timeout=PATIENCE, check=False
    )


def render(stage, template, *flags, file="out", **options):
    stage.write("t.j2", template)
    result = run(stage, "render", "--once", f"t.j2:{file}", *flags, **options)
    assert result.returncode == 0, result.stderr
    return (stage.folder / file).read_bytes().decode()


def error_of(stage, template, *flags, **options):
    stage.write("t.j2", template)
    result = run(stage, "render", "--once", "t.j2:out", *flags, **options)
    assert result.returncode in (1, 2), result.stderr
    assert "hunter2" not in result.stderr
    return result.stderr


def test_a_command_gets_only_bounded_names_and_no_credentials(stage):
    stage.cli("config", "set", "c", "_.yaml", "{bash_env: $(touch ran), port: 1, nothing: null}")
    secrets = {"FOLKMOOT_USER": "ann", "FOLKMOOT_PASSWORD": "hunter2", "ETCDCTL_USER": "ann:hunter2"}

    def execute(*flags):
        return run(stage, "config", "exec", "c", "--once", *flags, "--", "bash", "--norc", "-c", "env", **secrets)

    assert [execute().returncode, execute("--prefix=").returncode, execute("--only=").returncode] == [2, 2, 2]
    assert "X_BASH_ENV=$(touch ran)\n" in execute("--prefix=X_").stdout
    listed = execute("--only=PORT,NOTHING,TYPO")
    assert "PORT=1" in listed.stdout.splitlines()
    assert "hunter2" not in listed.stdout
    assert all(name in listed.stderr for name in ("BASH_ENV", "NOTHING", "TYPO"))
    assert not (stage.folder / "ran").exists()
    assert "hunter2" in execute("--allow-any-name", "--pass-credentials").stdout
    assert (stage.folder / "ran").exists()

    render(stage, "", "--check=! env | grep hunter2", "--reload=! env | grep hunter2", **secrets)
    template = "{{ env('FOLKMOOT_PASSWORD') }}"
    assert "--pass-credentials" in error_of(stage, template, **secrets)
    assert render(stage, template, "--pass-credentials", "--check=env | grep hunter2", **secrets) == "hunter2"


def test_generated_texts_survive_each_filter_in_their_order(stage):
    generator = random.Random(61)
    pieces = [*"01.e-:#'\"\\ \t\r\n[{&*!|~é😀\0\x7f\x85\u2028\ufeff", "no", "null", "False", "<<", "{{ 1 }}", "---"]
    texts = ["".join(generator.choices(pieces, k=generator.randrange(4))) for _ in range(1000)]
    tree = {text: [text, {"n": index, "empty": []}] for index, text in enumerate([*texts, "long" * 300])}
    stage.cli("put", "tree", json.dumps(tree))

    for there_and_back in "tojson | fromjson", "toyaml | fromyaml", "b64encode | b64decode | fromjson":
        result = render(stage, "{{ key('tree') | fromjson | " + there_and_back + " }}")
        assert list(json.loads(result).items()) == list(tree.items())
    each = "{% for _, value in key('tree') | fromjson | items %}{{ value[0] }},{% endfor %}"
    assert render(stage, each) == ",".join(tree) + ","
    assert json.loads(base64.b64decode(render(stage, "{{ key('tree') | b64encode }}"))) == tree


def test_a_value_is_printed_as_written_or_named_in_an_error(stage):
    stage.cli("config", "set", "c", "_.yaml", "{list: [0123, 1.50, true, False], pw: hunter2, nothing: null}")
    stage.cli("put", "binary", b"\xff")
    assert render(stage, "{{ config('c').list | join(' ') }}") == "0123 1.50 true False"
    assert render(stage, "{{ 1 if config('c').list[3] }}{{ env('FLAG') | bool }}", FLAG="0") == "false"

    for expression, name in {
        "config('c').db.host": ".db",
        "[config('c').port] | toyaml": ".port",
        "config('c').port + 1": ".port",
        "config('c').port * 2": ".port",
        "config('c').nothing": "nothing",
        "config('typo').port": "typo",
        "key('motd') | b64encode": "motd",
        "env('UNSET')": "UNSET",
        "env('UNSET') is ne('a')": "UNSET",
        "[{'zone': 1}] | selectattr('zoen', 'eq', 1) | list": "undefined",
        "1 is in(config('c').nothing)": "null",
        "[1] | select('eq', env('UNSET')) | list": "UNSET",
        "[1] | reject('in', [config('c').port]) | list": ".port",
        "key(config('c').pw)": "undefined",
        "config('c').pw | fromjson": "invalid json",
        "key('binary')": "UTF-8",
        "keys('bin') | tojson": "UTF-8",
        "'/w==' | b64decode": "UTF-8",
    }.items():
        assert name in error_of(stage, "{{ " + expression + " }}")


def test_a_value_keeps_its_spelling_and_a_filter_converts_a_text(stage):
    document = "{r: 0.50, z: 0.00, v: 1.1, f: false, n: no, l: [0.50, '0.50', False, 0x10, 01]}"
    stage.cli("config", "set", "c", "_.yaml", document)
    stage.cli("config", "set", "c", "plain", "0.50")
    start = "{% set c = config('c') %}"
    as_json = '[0.50,"0.50",false,16,"01"]'
    cases = {
        "c.r is float and c.r == '0.50' and c.r == 0.5 and c.r < 0.9 and c.v == 1.1": "true",
        "c.r | float > 0.9 or c.plain | float > 0.9 or env('N') | int > 10 or c.z | bool or c.n | bool": "false",
        "[c.r | float * 2, c.l[3] | int, c.l[4] | int, '0o400' | int]": "[1.0,16,1,256]",
        "['0400' | int(base=8), '0400' | int(0, 10), 'x' | int(default=3)]": "[256,400,3]",
        "c.f | string ~ c.r ~ '%s' | format(c.f)": "false0.50false",
        "c.l | tojson": as_json.replace(",", ", "),
        "c.l | toyaml | fromyaml": as_json,
    }
    stage.write("parts/cases", "\n".join("{{ " + case + " }}" for case in cases))
    found = render(stage, start + "{% include 'cases' %}", "--include-dir=parts", N="5")
    assert found.splitlines() == list(cases.values())

    for case, advice in {"'0400' | int": "0o400", "c.l | max": "float", "c.plain * 2": "apply int"}.items():
        assert advice in error_of(stage, start + "{{ " + case + " }}")
    assert (stage.folder / "out").read_text() == found
    assert run(stage, "config", "exec", "c", "--once", "--only=L", "--", "printenv", "L").stdout == as_json + "\n"


def test_a_feature_of_jinja_works_or_is_refused(stage):
    assert render(stage, "{% for n in [1, 2] %}{{ loop.previtem | default(0) }}{% endfor %}") == "01"
    assert "filter escape" in error_of(stage, "{% autoescape true %}{{ env('A') }}{% endautoescape %}", A="<")


def test_a_value_selects_no_file_outside_the_includes(stage):
    secret = stage.write("hunter2", "secret")
    stage.write("parts/good", "{{ key('name') }}")
    stage.write("parts/bad", "\n{{ typo }}")
    (stage.folder / "parts/link").symlink_to(secret)
    include = ["{% include key('name') %}", "--include-dir=parts"]

    for name in secret, "../hunter2", "hunter2", "link", "":
        stage.cli("put", "name", name)
        assert "template failed" in error_of(stage, *include)
    stage.cli("put", "name", "bad")
    assert "`typo` is undefined; template=bad line=2" in error_of(stage, *include)
    stage.cli("put", "name", "good")
    assert render(stage, *include) == "good"
    for flag in "--include-dir=.", "t.j2:t.j2":
        assert "template code" in error_of(stage, "", flag)


def test_keys_outlast_an_empty_store_but_not_their_deletion(stage):
    for key in "allow/a", "rps", "mark":
        stage.cli("put", key, "5")
    template = stage.write("t.j2", "{{ keys('allow/') | length }} {{ key('rps') | default(0) }} {{ key('mark') }}")
    out = stage.folder / "out"
    start(stage, "render", "render", f"{template}:{out}")
    until(lambda: out.read_text() == "1 5 5")

    stage.store.kill()
    shutil.rmtree(stage.store.data_dir)
    stage.store.start()
    until(lambda: "keeping their last values" in stage.log("render"))
    stage.cli("put", "mark", "new")
    until(lambda: out.read_text() == "1 5 new")

    stage.cli("put", "rps", "6")
    until(lambda: out.read_text() == "1 6 new")
    stage.cli("del", "rps")
    until(lambda: out.read_text() == "1 0 new")


def put_instance(key, port, health="UP"):
    record = json.dumps({"Addr": f"127.0.0.1:{port}", "Metadata": {"health": health}})
    return {"request_put": {"key": b64(f"services/default/{key}"), "value": b64(record)}}


def delete_instance(key):
    return {"request_delete_range": {"key": b64(f"services/default/{key}")}}


def count_reads(stage):
    metrics = stage.store.request("/metrics").decode()
    return sum(map(float, re.findall(r'(?m)^grpc_server_started_total{.*"Range".* (\S+)$', metrics)))


@pytest.mark.parametrize("names", ["services()", "range(100)"])
def test_a_change_of_one_service_causes_no_read_of_the_others(stage, names):
    stage.store.call("kv/txn", success=[put_instance(f"{name}/a", 1) for name in range(100)])
    stage.store.put("services/default/7/invalid", "not a record")
    loops = "{% for name in NAMES %}{% for one in service(name) %}{{ name }}{{ one.id }} {% endfor %}{% endfor %}"
    template = stage.write("t.j2", loops.replace("NAMES", names))
    out = stage.folder / "out"
    start(stage, "render", "render", f"{template}:{out}", "--interval=1ms")
    expected = {f"{name}a" for name in range(100)}
    until(lambda: set(out.read_text().split()) == expected)

    reads_before = count_reads(stage)
    changes = {"7b": put_instance("7/b", 2), "8a": delete_instance("8/a"), "9a": put_instance("9/a", 1, "DOWN")}
    for word, change in changes.items():
        stage.store.call("kv/txn", success=[change])
        expected ^= {word}
        until(lambda expected=expected: set(out.read_text().split()) == expected)

    # Each update asks once whether its watch is current.
    assert count_reads(stage) - reads_before == len(changes)


@both_stores
def test_a_file_never_shows_half_a_transaction_of_services_and_keys(stage):
    loops = "{% for name in services() %}{% for one in service(name) %}{{ name }}/{{ one.id }},{% endfor %}{% endfor %}"
    template = stage.write("t.j2", "{{ key('summary') | default('') }}=" + loops + "\n")
    start(stage, "render", "render", f"{template}:out", "--interval=1ms", "--reload=cat out >> history")
    history = stage.folder / "history"
    until(history.read_text)

    chance = random.Random(1)
    present = set()
    for step in range(100):
        key = f"{chance.choice('abc')}/{chance.choice('xy')}" if step < 99 else "last/x"
        change = delete_instance(key) if key in present else put_instance(key, 1)
        present ^= {key}
        summary = "".join(f"{key}," for key in sorted(present))
        stage.store.call("kv/txn", success=[change, {"request_put": {"key": b64("summary"), "value": b64(summary)}}])

    until(lambda: f"{summary}={summary}\n" in history.read_text())
    for line in history.read_text().splitlines():
        summary, _, listed = line.partition("=")
        assert summary == listed


def test_links_stay_and_an_unwritable_folder_is_no_obstacle(stage):
    real = stage.folder / "etc/real"
    real.parent.mkdir()
    (stage.folder / "out").symlink_to("etc/real")
    assert render(stage, "first") == real.read_text()
    render(stage, "first", "--mode=640")
    inode = real.stat().st_ino
    render(stage, "second", "--in-place")
    assert (real.stat().st_ino, real.stat().st_mode & 0o777) == (inode, 0o640)

    real.parent.chmod(0o500)
    commands = ["--check=grep new $FOLKMOOT_FILE", "--reload=cp out loaded"]
    assert render(stage, "new", *commands, wrapper=WITHOUT_PRIVILEGES) == (stage.folder / "loaded").read_text() == "new"
    assert real.stat().st_ino == inode
    real.parent.chmod(0o700)

    os.link(real, stage.folder / "hard")
    assert render(stage, "both", file="hard") == real.read_text()


@pytest.mark.skipif(os.getuid() != 0 and not os.environ.get("CI"), reason="only root can give a file away")
def test_a_file_of_another_user_keeps_its_owner(stage):
    render(stage, "first", f"--owner={OTHER_USER}:root", "--mode=660")
    render(stage, "second")
    assert render(stage, "third", wrapper=WITHOUT_PRIVILEGES) == "third"
    assert "cannot set the mode" in error_of(stage, "fourth", "--mode=600", wrapper=WITHOUT_PRIVILEGES)
    out = stage.folder / "out"
    assert (out.stat().st_uid, out.read_text()) == (OTHER_USER, "third")


def test_a_mounted_file_is_written_and_a_read_only_one_leaves_no_half_update(stage):
    def mounted(options):
        return ["unshare", "-Urm", "sh", "-c", f'mount -o {options} source mounted && exec "$@"', "sh"]

    for name in "source", "mounted", "out":
        stage.write(name, "old and long")
    if subprocess.run([*mounted("bind,ro"), "true"], cwd=stage.folder, check="CI" in os.environ).returncode != 0:
        pytest.skip("this user cannot mount")

    render(stage, "new", "t.j2:mounted", wrapper=mounted("bind"))
    assert "Read-only" in error_of(stage, "newer", "t.j2:mounted", wrapper=mounted("bind,ro"))
    assert [(stage.folder / name).read_text() for name in ("source", "out")] == ["new", "new"]


@pytest.mark.parametrize("check_flag", ["--check=! grep bad $FOLKMOOT_FILE", "--reload=! grep bad $OUT"])
def test_a_rejected_release_stops_neither_other_changes_nor_a_new_instance(stage, check_flag):
    def instance(name):
        flags = [f"--id={name}", f"--cache-dir={name}.cache", "--interval=10ms", check_flag.replace("$OUT", name)]
        return start(stage, name, "render", f"t.j2:{name}", *flags)

    def until_follows(name, value):
        stage.cli("put", "k", value)
        file = stage.folder / name
        until(lambda: file.exists() and file.read_text() == f"good better {value}")

    stage.write("t.j2", "{{ config('a').x }} {{ config('b').x }} {{ key('k') | default(0) }}")
    for namespace in "ab":
        stage.cli("config", "set", namespace, "x", "good")
    first = instance("first")
    until_current(stage, "b")
    assert "failed" in refusal(stage, "config", "set", "a", "x", "bad", "--wait")
    stage.cli("config", "set", "b", "x", "better", "--wait")
    until_follows("first", "1")
    until(lambda: read(stage, "config", "readers", "a")[0]["state"] == "rejected")

    second = instance("second")
    until_follows("second", "2")

    for process in first, second:
        process.terminate()
        process.wait(PATIENCE)
    instance("first")
    until_follows("first", "3")


def test_a_failed_reload_restores_the_file_and_spares_the_other_readers(stage):
    stage.cli("config", "set", "c", "x", "good")
    stage.write("t.j2", "{{ config('c').x }}\n")
    for name in "xyz":
        reloads = [f"--reload=cat {name} >> loaded", f"--reload=grep good {name}"]
        start(stage, name, "render", f"t.j2:{name}", f"--id={name}", "--interval=10ms", *reloads)

    def states():
        return [reader["state"] for reader in read(stage, "config", "readers", "c")]

    until(lambda: states() == ["current"] * 3)
    assert "reload failed" in refusal(stage, "config", "set", "c", "x", "bad", "--wait")
    until(lambda: "lagging" not in states())
    assert (stage.folder / "loaded").read_text().split() == ["good"] * 3 + ["bad", "good"]
