"""Encrypted secrets from the command line, with real readers and the real `age`."""

import base64
import gzip
import hashlib
import itertools
import json
import random
import subprocess
from pathlib import Path

import pytest
from stage import FOLKMOOT, until
from test_configuration import read, refusal, start, until_current

MARK = "Zq7-marked-Xw3"
SECRET = {"writeOnly": True, "type": "string", "maxLength": 40}
SCHEMA = {
    "properties": {
        "token": SECRET,
        "spares": {"items": SECRET},
        "db": {"anyOf": [{"type": "null"}, {"properties": {"password": SECRET, "port": {"type": "integer"}}}]},
    }
}

both_stores = pytest.mark.parametrize(
    "stage", ["folkmoot", pytest.param("etcd", marks=pytest.mark.nightly)], indirect=True
)
rounds = pytest.mark.parametrize("rounds", [1, pytest.param(12, marks=pytest.mark.nightly)])


class Key:
    def __init__(self, stage, name):
        self.file = stage.folder / f"{name}.key"
        self.public = stage.cli("config", "keygen", self.file).strip()
        self.flag = f"--age-key-file={self.file}"


class Shop:
    """The namespace `shop` with its schema. It keeps all output of its commands."""

    def __init__(self, stage, is_encrypted=True):
        self.stage = stage
        self.output = ""
        self.key = Key(stage, "first")
        self.run("schema set shop", stage.write("schema.json", SCHEMA))
        if is_encrypted:
            self.run("recipients set shop", self.key.public)

    def run(self, line, *words, text="", succeeds=True):
        command = [*self.stage.client, "--command-timeout=60s", "config", *line.split(), *words]
        result = subprocess.run(command, input=text, capture_output=True, text=True, check=False)
        assert (result.returncode == 0) == succeeds, result.stdout + result.stderr
        self.output += result.stdout + result.stderr
        return result.stdout + result.stderr

    def published(self):
        """Returns the head, the staged values and the items, without the state keys, which readers write."""
        ranges = [("head", "head.state"), ("items/", "readers")]
        return [self.stage.cli("get", f"config/shop/{start}", f"config/shop/{end}") for start, end in ranges]

    def refuses(self, line, *words):
        """Returns the error of a command, which must write nothing."""
        before = self.published()
        error = self.run(line, *words, succeeds=False)
        assert self.published() == before
        return error

    def stored(self, path):
        return self.stage.cli("get", f"config/shop/items/{path}", "--print-value-only").strip()

    def all_keys(self):
        return b"\n".join(
            base64.b64decode(kv.get("value", "")) for kv in read(self.stage, "get", "", "--prefix")["kvs"]
        )

    def tree(self, key=None):
        return read(self.stage, "config", "get", "shop", "--tree", "--show-secrets", (key or self.key).flag)

    def start_reader(self, key):
        """Starts `config exec`, whose command appends its token to the file `tokens`."""
        folder = self.stage.folder
        flags = ["--prefix=APP_", "--min-uptime=10ms", f"--cache-dir={folder}/cache", key.flag]
        script = f'echo "$APP_TOKEN" >> {folder}/tokens; exec sleep 600'
        return start(self.stage, "exec", "config", "exec", "shop", *flags, "--", "sh", "-c", script)

    def tokens(self):
        path = self.stage.folder / "tokens"
        return path.read_text().split() if path.exists() else []


def has_mark(data):
    """Searches for the mark, also in gzip and in Base64, and for the digest of a secret."""
    if data.startswith(b"\x1f\x8b"):
        data = gzip.decompress(data)
    forms = [MARK.encode(), hashlib.sha256(f"{MARK}-1".encode()).hexdigest()[:32].encode()]
    forms += [base64.b64encode(MARK[shift : shift + 12].encode()) for shift in range(3)]
    return any(form in data for form in forms)


def any_file_has_mark(folder, pattern):
    files = [path for path in folder.glob(pattern) if path.is_file()]
    assert files, pattern
    return any(has_mark(path.read_bytes()) for path in files)


@both_stores
@pytest.mark.parametrize(
    "is_encrypted", [True, pytest.param(False, marks=pytest.mark.nightly)], ids=["encrypted", "control"]
)
def test_cf_24_a_marked_secret_is_in_no_disk_backup_log_cache_or_error(stage, is_encrypted):
    has_backups = stage.store.program == FOLKMOOT
    stage.store.stop()
    backups = [f"--backup-to=file://{stage.folder}/backups"] if has_backups else []
    stage.store.start("--log-level=debug", *backups)
    shop = Shop(stage, is_encrypted)
    shop.run(f"set shop token {MARK}-1")
    reader = shop.start_reader(shop.key)
    until_current(stage, "shop")

    stage.write("shop/token", f"{MARK}-2")
    for name, text in {
        "db.yaml": f"password: |-\n  {MARK}\nport: 1",
        "db.json": f'{{"password": "{MARK}", "port": 1}}',
        "db.toml": f'password = "{MARK}"\nport = 1',
        "db.env": f"password={MARK}\nport=1",
        "_.properties": f"db.password={MARK}\ndb.port=1",
    }.items():
        file = stage.write(f"shop/{name}", text)
        shop.run("apply --dry-run", stage.folder / "shop")
        shop.run("apply", stage.folder / "shop")
        assert shop.tree()["db"] == {"password": MARK, "port": 1}
        Path(file).unlink()

    shop.run(f"set shop token {MARK}-3 --percent=100")
    shop.run("promote shop")
    shop.run("rollback shop")
    assert "40 characters" in shop.refuses("set shop token", MARK * 3)
    shop.refuses("set shop spares.json", f'["{MARK}"')
    shop.run(f"set shop token {MARK}-4 --wait")
    until(lambda: shop.tokens()[-1] == f"{MARK}-4")
    template = stage.write("template", '{{ config("shop").db.password }}')
    stage.cli("render", f"{template}:{stage.folder}/rendered", "--once", shop.key.flag)
    assert (stage.folder / "rendered").read_text() == MARK
    for command in "get", "get --tree", "diff", "history", "readers":
        shop.run(f"{command} shop")

    stage.cli("snapshot", "save", stage.folder / "snapshot")
    if has_backups:
        stage.cli("backup", "now")
    reader.terminate()
    reader.wait()
    stage.store.stop()
    for pattern in ["store/**/*", "snapshot", "cache/**/*"] + ["backups/**/*"] * has_backups:
        assert any_file_has_mark(stage.folder, pattern) != is_encrypted, pattern
    assert not has_mark(shop.output.encode())
    assert not (is_encrypted and any_file_has_mark(stage.folder, "*.log"))

    flags = ["--once", "--prefix=APP_", f"--cache-dir={stage.folder}/cache", "--command-timeout=100ms", shop.key.flag]
    assert f"{MARK}-4" in shop.run("exec shop", *flags, "--", "printenv", "APP_TOKEN")


def test_cf_24_a_secret_that_is_not_supplied_again_keeps_its_ciphertext(stage):
    shop = Shop(stage)
    folder = stage.folder / "shop"
    shop.run("set shop token one")
    file = stage.write("shop/db.yaml", "password: two # a comment\nport: 1\n")
    shop.run("apply", folder)
    stored = shop.stored("db.yaml")
    assert "nothing changed" in shop.run("apply", folder, shop.key.flag)
    for text in stored, "password: '***' # a comment\nport: 1":
        stage.write("shop/db.yaml", text + "\n")
        assert "nothing changed" in shop.run("apply", folder)
        shop.run("diff shop db.yaml", file)

    shop.run("set shop db.yaml", "password: '***'\nport: 2")
    assert "changed" not in shop.run("diff shop")
    assert shop.tree() == {"token": "one", "db": {"password": "two", "port": 2}}
    assert 'path="db/port"' in shop.refuses("set shop db.yaml", "password: '***'\nport: x")
    shop.run("set shop token three")
    assert shop.run("diff shop").endswith("-***\n+*** (changed)\n")

    stage.write("shop/db.yaml", "port: 1")
    assert "omits an encrypted secret" in shop.refuses("apply", folder)
    assert "no ciphertext" in shop.refuses("set shop spares.json", '["***"]')
    shop.run("set shop spares.json", '["a", "b"]')
    assert "ambiguous" in shop.refuses("set shop spares.json", '["***"]')


def documents(passwords):
    """Returns YAML with a document for each profile. The empty name stands for all profiles."""
    texts = []
    for profile, password in passwords.items():
        condition = f"spring.config.activate.on-profile: {profile}\n" if profile else ""
        texts.append(f'{condition}db: {{password: "{password}"}}')
    return "\n---\n".join(texts)


@rounds
def test_cf_24_a_profile_neither_receives_the_secret_of_another_nor_loses_its_own(stage, rounds):
    shop = Shop(stage)
    ciphertexts = {profile: shop.run("encrypt shop", text="x").strip() for profile in ["", "dev", "prod"]}
    orders = [order for count in (1, 2, 3) for order in itertools.permutations(ciphertexts, count)]
    cases = [(["prod", "dev"], ["dev"]), (["prod"], ["dev"]), (["", "prod"], [""])]
    cases += random.Random(1).sample(list(itertools.product(orders, orders)), 3 * rounds)

    for old, new in cases:
        shop.run("set shop _.yaml", documents({profile: ciphertexts[profile] for profile in old}))
        file = stage.write("shop/_.yaml", documents(dict.fromkeys(new, "***")))
        shop.run("apply", stage.folder / "shop", succeeds=set(new) == set(old))
        is_known = set(new) <= set(old)
        shop.run("set shop _.yaml --file", file, succeeds=is_known)
        expected = {profile: ciphertexts[profile] for profile in (new if is_known else old)}
        assert shop.stored("_.yaml") == documents(expected)


def test_cf_25_a_rollback_to_a_purged_release_keeps_the_secret_of_the_same_profile(stage):
    shop = Shop(stage)
    shop.run("set shop _.yaml", documents({"dev": "old"}))
    shop.run("set shop _.yaml", documents({"prod": "theirs", "dev": "ours"}))
    shop.run("purge shop")
    shop.run("rollback shop --release=3")
    assert shop.run("get shop _.yaml --show-secrets", shop.key.flag).strip() == documents({"dev": "ours"})


@rounds
def test_cf_24_each_spelling_of_a_marked_name_is_encrypted_and_no_other_name(stage, rounds):
    secret = {"writeOnly": True}
    login = {"properties": {"apiKey": secret}}
    marks = {"pw": secret, "db": login, "hosts": {"items": login}, "spares": {"items": secret}}
    marks["users"] = {"additionalProperties": login}
    schema = stage.write("marks.json", {"properties": marks})
    key = Key(stage, "first")
    choose = random.Random(1).choice

    def spell(name, separators):
        name = name.replace("+", choose(["", "-", "_"])).replace(" 2", choose([" 2", "[2]"]))
        return choose([str.lower, str.upper, str.title])(name.replace(" ", choose(separators)))

    values = dict.fromkeys(["pw", "db api+key", "hosts 2 api+key", "spares", "users ann api+key"], MARK)
    values |= dict.fromkeys(["pw+ttl", "db api", "hosts 2 name", "users ann key"], "public")
    for number, suffix in enumerate(["env", "properties", "yaml", None] * rounds):
        # Releases remember the names of secrets, so each case has its own namespace.
        namespace = f"case{number}"
        if suffix:
            sign = ": " if suffix == "yaml" else "="
            lines = [spell(name, "._") + sign + value for name, value in values.items()]
            stage.write(f"{namespace}/_.{suffix}", "\n".join(lines))
        else:
            for name, value in values.items():
                stage.write(f"{namespace}/{spell(name, '/')}", value)

        stage.cli("config", "apply", stage.folder / namespace, "--schema", schema, "--recipients", key.public)
        stored = stage.cli("get", f"config/{namespace}/items/", "--prefix")
        assert MARK not in stored and stored.count("public") == list(values.values()).count("public"), stored


def test_cf_24_text_that_would_escape_the_encryption_or_the_decryption_is_refused(stage):
    shop = Shop(stage, is_encrypted=False)
    shop.run("schema set shop", stage.write("any.json", {"properties": {"token": {"writeOnly": True}}}))
    shop.run("set shop _.yaml", f"other: &a {MARK}\ntoken: *a")
    shop.run("set shop _.yaml", "<<: {token: new}", "--recipients", shop.key.public)
    shop.run("diff shop")

    for text in "<<: {token: @}\ntoken: b", "a: &a {token: @}\n<<: [{token: b}, *a]", "token: &@", "token: {@}":
        assert "stay in the clear" in shop.refuses("set shop _.yaml", text.replace("@", MARK))
    assert MARK not in shop.output

    ciphertext = shop.run("encrypt shop", text="a long password").strip()
    for text in f"token: ' {ciphertext}'", f"url: pg://u:{ciphertext}@h":
        assert "part of a value" in shop.refuses("set shop _.yaml", text)
    assert "damaged" in shop.refuses("set shop _.yaml", f"token: {ciphertext[:-48]}")
    assert "damaged" in shop.refuses("set shop _.yaml", f"token: {ciphertext[:-4]}", shop.key.flag)


@both_stores
def test_cf_24_other_recipients_need_a_key_and_a_reader_recovers_when_its_key_arrives(stage):
    shop = Shop(stage, is_encrypted=False)
    shop.run(f"set shop token {MARK}")
    shop.start_reader(shop.key)
    until_current(stage, "shop")
    assert any_file_has_mark(stage.folder, "cache/**/*")
    shop.run("recipients set shop --wait", shop.key.public)
    assert not any_file_has_mark(stage.folder, "cache/**/*")
    assert "FOLKMOOT_AGE_KEY_FILE" in shop.refuses("exec shop --once --prefix=APP_ -- true")

    second = Key(stage, "second")
    retired = stage.write("retired.key", shop.key.file.read_text())
    assert "needs a key" in shop.refuses("recipients set shop", second.public)
    assert "not take back" in shop.refuses("recipients set shop --rollback-on-reject", second.public, shop.key.flag)
    error = shop.run("recipients set shop --wait", second.public, shop.key.flag, succeeds=False)
    assert "encrypted to other keys" in error
    assert "not take back" in shop.refuses("rollback shop")
    shop.key.file.write_text(second.file.read_text())
    until_current(stage, "shop")
    assert shop.tokens() == [MARK]

    # Release 2 was purged, so the current secret stays, and release 3 has it for the retired key.
    assert "needs a key" in shop.refuses("rollback shop --release=3", second.flag)
    shop.run("set shop token other")
    for flags, token in (["--release=2"], "other"), (["--release=3", f"--age-key-file={retired}"], MARK):
        shop.run("rollback shop", *flags)
        assert MARK not in shop.stored("token") and shop.tree(second) == {"token": token}
        shop.refuses(f"get shop --show-secrets --age-key-file={retired}")

    # A lost key is not needed if the release replaces all secrets.
    third = Key(stage, "third")
    shop.run("set shop token new --recipients", third.public)
    shop.run("recipients delete shop --decrypt", third.flag)
    assert shop.stored("token") == "new"


def test_cf_24_nothing_is_encrypted_to_unexpected_recipients(stage, monkeypatch):
    shop = Shop(stage)
    intruder = Key(stage, "intruder")
    pin = f"--expect-recipients={shop.key.public}"
    ciphertext = shop.run("encrypt shop", pin, text="x").strip()
    assert "no recipients" in shop.refuses("set shpo token", ciphertext)
    assert "expected" in shop.refuses("set shpo token x", pin)
    assert "no schema" in shop.refuses("schema delete shop")

    for command, *value in ["put", intruder.public], ["del"], ["put", "nonsense"]:
        stage.cli(command, "config/shop/age-recipients", *value)
        assert "recipients set" in shop.refuses("set shop token x")
    shop.run("recipients set shop", shop.key.public, intruder.public)
    assert "expected" in shop.refuses("set shop token x", pin)
    stage.cli("put", "config/shop/items/token", ciphertext)
    assert "other recipients" in shop.refuses("set shop rps 1", shop.key.flag)
    monkeypatch.setenv("FOLKMOOT_EXPECT_RECIPIENTS", "")
    assert "is empty" in shop.refuses("set shop token x")
    monkeypatch.setenv("FOLKMOOT_EXPECT_RECIPIENTS", shop.key.public)
    assert "expected" in shop.refuses("set shop token x")
    monkeypatch.setenv("FOLKMOOT_EXPECT_RECIPIENTS", f"{intruder.public},{shop.key.public}")
    shop.run("set shop token x")

    private = shop.key.file.read_text().split()[-1]
    shop.refuses("recipients set shop", private)
    shop.refuses("get shop --show-secrets --age-key-file", private)
    shop.refuses("keygen", shop.key.file)
    assert private not in shop.output and shop.key.file.stat().st_mode & 0o077 == 0
    shop.run("delete-namespace shop")
    assert not stage.cli("get", "config/", "--prefix")


def test_cf_24_a_ciphertext_of_another_namespace_is_refused_unless_it_is_copied_on_purpose(stage):
    shop = Shop(stage)
    key = shop.key
    same_settings = ["--schema", stage.folder / "schema.json", "--recipients", key.public]
    shop.run("set pay db.yaml", f"password: {MARK}\nport: 1", *same_settings)
    theirs = shop.run("encrypt pay", text=MARK).strip()
    assert "another namespace" in shop.refuses("set shop token", theirs)

    # With a forged fingerprint, only a key reveals the origin.
    ours = shop.run("encrypt shop", text="x")
    forged = ":".join(ours.split(":")[:2] + theirs.split(":")[2:])
    shop.run("set shop token", forged)
    for line in [
        f"set shop db.password {forged}",
        f"recipients set shop {Key(stage, 'thief').public}",
        "recipients delete shop --decrypt",
        "get shop --show-secrets",
        "get shop --tree --show-secrets --extends=pay",
        "get pay --tree --show-secrets --extends=shop",
        "copy-secret shop pay token",
    ]:
        assert "was encrypted for another namespace" in shop.refuses(line, key.flag), line
    shop.run("delete shop token")
    assert "another namespace" in shop.refuses("rollback shop", key.flag)
    assert MARK not in shop.output
    assert MARK in shop.run("get shop --tree --show-secrets --extends=pay", key.flag)

    shop.run("set shop _.yaml", "db: {password: old, port: 2}")
    assert "no key" in shop.refuses("copy-secret pay shop db.password")
    assert "not an encrypted secret" in shop.refuses("copy-secret pay shop db.port", key.flag)
    assert "no recipients" in shop.refuses("copy-secret pay plain db.password", key.flag)
    shop.run("copy-secret pay shop db.password", key.flag)
    shop.run("copy-secret pay shop db.password unmarked", key.flag)
    assert shop.tree() == {"db": {"password": MARK, "port": 2}, "unmarked": MARK}
    assert not has_mark(shop.all_keys())


def test_cf_24_a_copy_to_another_environment_keeps_its_secrets_and_takes_others_only_on_request(stage):
    shop = Shop(stage)
    key = shop.key
    prod, from_outside = "--environment=prod", "--from-environment="
    shop.run("set shop _.yaml", f"db:\n  port: 1\n  password: {MARK}\ntoken: {MARK}-1\n")

    def values():
        return json.loads(shop.run("get shop --tree --show-secrets", prod, key.flag))

    assert 'environment="prod"' in shop.refuses("diff shop --against-environment=prod")
    assert "are the same" in shop.refuses("copy shop")
    assert "lowercase" in shop.refuses("copy shop --from-environment=Prod")
    assert "no recipients" in shop.refuses("copy shop --with-secrets", prod, from_outside, key.flag)
    assert '["db.password", "token"]' in shop.run("copy shop --recipients", key.public, prod, from_outside)
    assert values() == {"db": {"port": 1}}
    assert "copy of shop, release 3" in shop.run("history shop", prod)
    foreign = shop.run("encrypt shop", text="x").strip()
    assert "this environment" in shop.refuses("set shop token", foreign, prod, key.flag)

    shop.run("copy-secret shop shop token", prod, from_outside, key.flag)
    shop.run("set shop db.password own", prod)
    revision = shop.run("copy shop --dry-run", prod, from_outside).split()[-1]
    shop.run("set shop db.port 2")
    assert "source has changed" in shop.refuses("copy shop --rev", revision, prod, from_outside)
    assert "keeps its own secrets" in shop.run("copy shop --with-secrets", prod, from_outside, key.flag)
    assert "nothing changed" in shop.run("copy shop", prod, from_outside)
    assert MARK not in shop.output
    assert values() == {"db": {"port": 2, "password": "own"}, "token": f"{MARK}-1"}

    # Only a key shows that the tokens are equal.
    assert shop.refuses("diff shop --against-environment=prod").count("(changed)") == 2
    assert shop.refuses("diff shop --against-environment=prod", key.flag).count("(changed)") == 1
    shop.run("copy shop outlet --from-environment=prod --with-secrets --recipients", key.public, key.flag)
    assert not shop.run("diff shop --against=outlet --against-environment=", prod, key.flag)
    assert not has_mark(shop.all_keys())


def test_plain_keys_show_no_marked_secret_of_an_environment(stage):
    shop = Shop(stage, is_encrypted=False)
    shop.run("set shop token", MARK)
    shop.run("copy shop --from-environment= --environment=prod --dry-run")
    shop.run("copy shop --from-environment= --environment=prod")
    path = ".folkmoot/environments/prod/config/shop/items/".split("/")
    for end in range(1, len(path)):
        assert "token" in shop.run("get", "/".join(path[:end]) + "/")
    assert MARK not in shop.output


def test_a_publisher_sees_why_a_command_failed_in_spite_of_secrets(stage):
    shop = Shop(stage)
    shop.run("set shop token one")
    shop.start_reader(shop.key)
    until_current(stage, "shop")
    assert "variable=APP_A_B" in shop.run("set shop _.yaml --wait", "{a_b: 1, a: {b: 2}}", succeeds=False)


def test_cf_24_a_name_that_a_template_computes_from_a_secret_is_not_stored(stage):
    shop = Shop(stage)
    shop.run("set shop token shop")
    template = stage.write("template", '{{ config(config("shop").token).token }}')
    start(stage, "render", "render", f"{template}:{stage.folder}/rendered", shop.key.flag)
    until_current(stage, "shop")
    assert "cannot be read" in shop.run(f"set shop token a/{MARK} --wait", succeeds=False)
    assert not has_mark(shop.all_keys())


def test_a_secret_outside_its_marked_place_is_refused_once_there_are_recipients(stage):
    shop = Shop(stage, is_encrypted=False)
    text = f"db: {{password: {MARK}}}"
    assert "in the clear" not in shop.run("set shop _.yaml", text)
    assert "application/db/password" in shop.run("set shop application.yaml", text)
    assert "application/db/password" in shop.refuses("recipients set shop", shop.key.public)

    shop.run("delete shop application.yaml")
    shop.run("recipients set shop", shop.key.public)
    for item, content in ("application.yaml", text), ("_.env", f"dbPassword={MARK}"), ("api_token", MARK):
        assert "in the clear" in shop.refuses(f"set shop {item}", content)
    assert MARK not in shop.output

    listed = stage.write("listed.json", {"properties": SCHEMA["properties"] | {"page_token": {}}})
    shop.run("set shop page_token next --schema", listed)


def test_each_spelling_of_a_secret_is_hidden_without_recipients(stage):
    shop = Shop(stage, is_encrypted=False)
    for step in "12":
        shop.run("set shop _.env", f"DB_PASSWORD={MARK}{step}")
    for command in "get", "get --tree", "diff", "rollback --dry-run":
        assert "***" in shop.run(f"{command} shop")
    assert "pass its value" in shop.refuses("set shop _.env DB_PASSWORD=***")
    assert MARK not in shop.output


@pytest.mark.parametrize("is_encrypted", [True, False])
def test_render_shows_no_secret_and_writes_none_into_a_public_file(stage, is_encrypted):
    shop = Shop(stage, is_encrypted)
    shop.run("set shop _.yaml", f"token: {MARK}\nrps: 5")
    public = Path(stage.write("public", "old"))
    public.chmod(0o644)

    def render(template, *flags):
        pair = stage.write("template", "{% set c = config('shop') %}" + template) + f":{public}"
        command = [*stage.client, "render", "--once", shop.key.flag, pair, *flags]
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        return result.stdout if result.returncode == 0 else result.stderr

    assert render("{{ c.rps }} {{ c.token }}", "--dry-run") == "5 ***"
    assert render("{{ c.token }}", "--dry-run", "--show-secrets") == MARK
    assert "--show-secrets" in render("{{ c.token.4 }}", "--dry-run")
    for template in "{{ c.token }}", "{{ c | tojson | b64encode }}", "{{ c.token.4 }}":
        assert "everyone can read" in render(template)
    assert public.read_text() == "old"

    render("{{ c.rps }}")
    assert public.read_text() == "5"
    render("{{ c.token }}", "--mode=640")
    assert public.read_text() == MARK


def test_cf_24_a_plain_put_and_a_new_mark_are_encrypted_by_their_release(stage):
    shop = Shop(stage)
    stage.cli("put", "config/shop/items/token", f"{MARK}-1")
    assert "without a rollout" in shop.refuses("set shop rps 1 --percent=10")
    shop.run("set shop pin 1234")
    assert not has_mark(shop.all_keys())

    schema = stage.write("new.json", {"properties": {"pin": {"writeOnly": True, "type": "integer"}}})
    shop.run("set shop rps 1 --percent=10")
    assert "without a rollout" in shop.refuses("schema set shop", schema)
    shop.run("abort shop")
    shop.run("schema set shop", schema)
    assert shop.stored("pin").startswith("folkmoot-age:")
    assert shop.tree() == {"pin": 1234, "token": f"{MARK}-1"}


@both_stores
def test_cf_25_a_purge_removes_replaced_secrets_and_their_digests_and_keeps_the_rest(stage):
    shop = Shop(stage, is_encrypted=False)
    shop.run(f"set shop token {MARK}-1")
    shop.run("set shop db.yaml", f"password: {MARK}\nport: 1")
    shop.run("set shop db.yaml", "password: new\nport: 2")
    assert json.loads(shop.run("purge shop -w json"))["unencrypted"] == ["db.yaml", "token"]
    assert "***" in shop.refuses("rollback shop --release=3")
    shop.run("recipients set shop", shop.key.public)
    assert not has_mark(shop.all_keys())
    replaced = shop.stored("token").encode()
    shop.run("set shop token newer")
    history = shop.run("history shop -w json")
    assert replaced in shop.all_keys()

    purge = json.loads(shop.run("purge shop -w json"))
    assert (purge["releases"], purge["unencrypted"]) == ([5], [])
    assert not has_mark(shop.all_keys()) and replaced not in shop.all_keys()
    assert shop.run("history shop -w json") == history
    again = shop.run("purge shop")
    assert "no release has" in again and "backups" in again and f"compact {purge['revision']}" in again
    stage.cli("compact", str(purge["revision"]))
    assert "compacted" in refusal(stage, "get", "config/", "--prefix", f"--rev={purge['revision'] - 1}")

    assert "keeps the current" in shop.run("rollback shop --release=3")
    assert shop.tree() == {"token": "newer", "db": {"password": "new", "port": 1}}


@pytest.mark.nightly
def test_a_purge_names_its_user_keeps_the_author_and_is_no_new_release(stage):
    stage.cli("user", "add", "root:pw")
    stage.cli("auth", "enable")
    stage.client.append("--user=root:pw")
    shop = Shop(stage, is_encrypted=False)
    for line in "set shop token one", "set shop token two", "purge shop":
        shop.run(line)
    assert shop.run("history shop").count("purged by root (stated: root)") == 1
    assert stage.cli("events").count("Release 2 ") == 1


def test_keys_and_ciphertexts_work_with_the_program_age(stage):
    shop = Shop(stage)
    their_file = stage.folder / "their.key"
    subprocess.run(["age-keygen", "-o", their_file], check=True)
    their_public = subprocess.check_output(["age-keygen", "-y", their_file], text=True).strip()
    shop.run("set shop token ours --recipients", f"{shop.key.public},{their_public}")
    ours = base64.b64decode(shop.stored("token").split(":")[2])
    for file in their_file, shop.key.file:
        assert subprocess.check_output(["age", "-d", "-i", file], input=ours) == b"config/shop/\nours"

    recipients = shop.run("recipients get shop")
    plaintext = b'config/shop/\na: "b" #'
    theirs = subprocess.check_output(["age", "-R", stage.write("recipients", recipients)], input=plaintext)
    fingerprint = hashlib.sha256(f"config/shop/\n{recipients}".encode()).hexdigest()[:16]
    shop.run("set shop db.yaml", f"password: folkmoot-age:{fingerprint}:{base64.b64encode(theirs).decode()}")
    assert shop.tree()["db"] == {"password": 'a: "b" #'}
    assert shop.run("get shop token --show-secrets --age-key-file", their_file) == "ours"


def test_no_way_of_writing_the_mask_replaces_a_secret(stage):
    shop = Shop(stage)
    for path, name in ("db.properties", "password="), ("token", ""):
        shop.run(f"set shop {path}", f"{name}kept")
        for mask, quote in itertools.product(["***", "*** (changed)"], ["", "'", '"']):
            shop.run(f"set shop {path}", f"{name}{quote}{mask}{quote} ")
    assert shop.tree() == {"token": "kept", "db": {"password": "kept"}}


@pytest.mark.parametrize(
    ("path", "text"), [("_.env", f"DB_PASSWORD={MARK}"), ("db.yaml", f"<<: {{password: {MARK}}}\npassword: b")]
)
def test_a_purge_finds_all_that_an_encryption_would(stage, path, text):
    shop = Shop(stage, is_encrypted=False)
    shop.run(f"set shop {path}", text)
    shop.run(f"delete shop {path}")
    assert has_mark(shop.all_keys())
    shop.run("purge shop")
    assert not has_mark(shop.all_keys())
    assert "purge" in shop.refuses("rollback shop --release=2")
    shop.run("schema set shop", stage.write("unmarked.json", {"type": "object"}))
    assert "purge" in shop.refuses("rollback shop --release=2")


def test_cf_24_a_secret_that_changes_for_all_readers_is_no_value_of_the_rollout(stage):
    shop = Shop(stage)
    second = Key(stage, "second")
    shop.run("set shop db.yaml", "port: 1\npassword: one")
    shop.run("set shop db.port 2 --percent=20")

    changes = [["set shop db.password two"], ["recipients set shop", second.public, shop.key.flag]]
    for change in *changes, ["set shop db.password three"]:
        shop.run(*change)
        for action in "promote", "abort":
            preview = shop.run(f"{action} shop --dry-run")
            assert '"port": 2' in preview and "(changed)" not in preview, change

    shop.run("promote shop")
    assert "(changed)" not in shop.run("diff shop")
    assert shop.tree(second) == {"db": {"port": 2, "password": "three"}}


@pytest.mark.parametrize("password", ["one", "two"])
def test_cf_24_with_a_key_each_preview_compares_secrets_by_their_values(stage, password):
    shop = Shop(stage)
    shop.run("set shop db.yaml", "port: 1\npassword: one")
    # Without a key, the same password gets another ciphertext too.
    shop.run("set shop db.yaml", f"port: 2\npassword: {password}", "--percent=20")
    assert "would change its values" in shop.run("set shop db.password three", succeeds=False)

    def check(*lines):
        for line in lines:
            assert "(changed)" in shop.run(line), line
            assert ("(changed)" in shop.run(line, shop.key.flag)) == (password != "one"), line

    check("promote shop --dry-run", "abort shop --dry-run", "diff shop")
    shop.run("promote shop")
    check("rollback shop --dry-run", "diff shop")


def test_cf_27_a_value_beside_a_secret_changes_without_the_key(stage):
    shop = Shop(stage)
    shop.run("set shop _.yaml", f"db:\n  password: {MARK}-1\n  port: 1 # kept\n  host: a\n")
    before = shop.stored("_.yaml")

    shop.run("set shop db.port 2")
    shop.run("delete shop db.host")
    assert shop.stored("_.yaml") == before.replace("port: 1", "port: 2").removesuffix("\n  host: a")
    assert shop.run("get shop db.port") == "2"
    assert "--show-secrets" in shop.refuses("get shop db.password")
    assert "db/port" in shop.refuses("set shop db.port many")

    shop.run("set shop db.password --file -", text=f"{MARK}-2\n")
    assert not has_mark(shop.all_keys() + shop.output.encode())
    assert shop.run("get shop db.password --show-secrets", shop.key.flag) == f"{MARK}-2"
