"""A file that Spring reads means the same here, or is refused with advice that works."""

import json
import os
import random
import re
import subprocess
from pathlib import Path

import pytest
from spring_files import PROFILES, generate

from harness import b64

SEED = int(os.environ.get("START") or 1)
ON = "spring.config.activate.on-profile"
FILES = 1000

# The suffix, a refused file, a part of the advice, and the replacement that follows it.
REFUSALS = [
    ("yaml", "a: 1\n---\nspring.profiles: dev\na: 2", "rename it", ("spring.profiles", ON)),
    ("yaml", f"{ON}: !dev\na: 1", "quote the value", ("!dev", "'!dev'")),
    ("yaml", f"{ON}: a & b | c\na: 1", "parentheses", ("a & b", "(a & b)")),
    ("yaml", f"{ON}: ${{P:dev}}\na: 1", "name of the profile", ("${P:dev}", "dev")),
    (
        "yaml",
        f"{ON}: dev\nspring.profiles.include: eu",
        "group",
        ("spring.profiles.include", "---\nspring.profiles.group.dev"),
    ),
    ("yaml", "spring.config.activate.on-cloud-platform: kubernetes", "only on-profile", ("cloud-platform", "profile")),
    ("yaml", "a: 1\nspring.config.import: b.yaml", "own file", ("spring.config.import: b.yaml", "")),
    ("yaml", "a: .inf", "in quotes", (".inf", "'.inf'")),
    ("properties", "a=1\n#--- \n b=2", "blanks after the separator", ("--- ", "---")),
    ("properties", "a=1\na=2", "remove the earlier line", ("a=1\n", "")),
    ("properties", f"a=1\n#---\n# dev\n{ON}=dev\na=2", "no comment next to it", ("# dev\n", "")),
]


def tree(member, namespace, *flags):
    # A note may follow the tree.
    return json.JSONDecoder().raw_decode(member.run("config", "get", namespace, "--tree", *flags))[0]


def verdicts_of_spring(cases):
    """Takes triples of a file, its active profiles and Folkmoot's properties. See SpringLoader.java."""
    lines = []
    for file, profiles, properties in cases:
        fields = [str(file), ",".join(profiles), *(text for pair in properties.items() for text in pair)]
        lines.append(",".join(map(b64, fields)) + "\n")

    class_path = Path(os.environ["SPRING_CLASS_PATH"]).read_text()
    command = ["java", "-XX:TieredStopAtLevel=1", "-cp", class_path, Path(__file__).with_name("SpringLoader.java")]
    return subprocess.check_output(command, input="".join(lines), text=True, timeout=900).splitlines()


def marks(values):
    return set(re.findall(r"mark\d+", json.dumps(values)))


@pytest.mark.nightly
def test_cf_3_generated_files_mean_the_same_as_in_spring_boot(site, member):
    rng = random.Random(SEED)
    cases = []
    for number in range(FILES):
        suffix = rng.choice(["yaml", "properties"])
        text = generate(rng, suffix)
        file = site.folder / f"n{number}.{suffix}"
        file.write_bytes(text.encode())
        member.run("config", "set", file.stem, f"_.{suffix}", "--file", file)

        for profiles in [], rng.sample(PROFILES, rng.randint(1, 3)):
            flags = [f"--profile={name}" for name in profiles]
            properties = tree(member, file.stem, "--reading=spring", *flags)
            cases.append((file, profiles, properties))
        # The tree of the other readers has the same values.
        assert marks(tree(member, file.stem, *flags)) == marks(properties), (text, profiles)

    wrong = (file, profiles, {**properties, "port": "wrong"})
    *verdicts, control = verdicts_of_spring([*cases, wrong])
    assert control.startswith("differs")

    faults = [(*case[:2], verdict) for case, verdict in zip(cases, verdicts, strict=True) if verdict != "same"]
    print(f"files={FILES} comparisons={len(cases)} differences={len(faults)} seed={SEED}", *faults[:20], sep="\n")
    assert not faults


def test_cf_3_a_refused_file_is_accepted_after_following_the_advice(member):
    for suffix, text, advice, replacement in REFUSALS:
        assert advice in member.run("config", "set", suffix, f"_.{suffix}", text, fails=True)
        member.run("config", "set", suffix, f"_.{suffix}", text.replace(*replacement))


def test_cf_3_a_profile_overrides_any_spelling_and_replaces_lists(member):
    text = f"db: {{max-size: 1, hosts: [a, b], tls: on}}\n---\n{ON}: eu & !dev\ndb.maxSize: 010\ndb: {{hosts: [c]}}"
    member.run("config", "set", "shop", "_.yaml", text)
    member.run("config", "set", "base", "_.properties", "spring.profiles.active=prod\nspring.profiles.group.prod=eu")

    assert tree(member, "shop", "--profile=eu,dev") == {"db": {"max-size": 1, "hosts": ["a", "b"], "tls": "on"}}
    assert tree(member, "shop", "--profile=eu") == {"db": {"max-size": "010", "hosts": ["c"], "tls": "on"}}
    assert tree(member, "shop", "--extends=base")["db"]["hosts"] == ["c"]

    properties = {"db.max-size": "8", "db.maxSize": "8", "db.hosts[0]": "c", "db.tls": "true"}
    assert tree(member, "shop", "--profile=eu", "--reading=spring") == properties
    variables = member.run("config", "exec", "shop", "--profile=eu", "--prefix=X_", "--once", "--", "env")
    assert "X_DB_MAX_SIZE=010" in variables.splitlines()


def test_cf_15_cf_16_the_schema_and_its_secrets_hold_for_every_profile(site, member):
    fields = {"port": {"type": "integer"}, "api-key": {"format": "password"}}
    schema = {"properties": {"db": {"properties": fields}}, "additionalProperties": False}
    (site.folder / "schema.json").write_text(json.dumps(schema))
    text = f"db: {{port: 1, api-key: hunter1}}\n---\n{ON}: prod & eu\ndb.apiKey: hunter2\ndb.port: "
    publish = ["config", "set", "shop", "--schema=schema.json", "_.yaml"]

    error = member.run(*publish, text + "x", fails=True)
    assert 'path="db/port"' in error and 'profiles=["eu", "prod"]' in error

    member.run(*publish, text + "2")
    for words in "get", "diff", "get --tree --profile=prod,eu":
        output = member.run("config", *words.split(), "shop")
        assert "port" in output and "hunter" not in output, words
    assert "--show-secrets" in member.run("config", "get", "shop", "--tree", "--reading=spring", fails=True)
