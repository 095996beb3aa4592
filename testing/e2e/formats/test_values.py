"""Generated names and values of each format leave the store as they were written, on each way out."""

import json
import os
import random
import re
from collections import Counter
from typing import NamedTuple

import pytest
from pydantic import create_model

SEED = int(os.environ.get("START") or 1)
FORMATS = ["yaml", "properties", "env", "json", "toml", "txt", "plain"]
# One release changes at most 120 items.
ITEMS_PER_BATCH = 100
WORDS = "true false True False TRUE FALSE yes no on off y n NaN inf Infinity None"
CHARACTERS = "abzAZ019 \t\n\"'\\#!=:,.-_$%&*@`|<>{}[]~/é€\u00a0\u2028😀"
SHAPES = "N 0N 00N -N +N -0 -0.0 N.0 N.N N.N0 0.000000N N. .N NeD NED N.Ne-D 1e+2D 0xN 0o17 0b101 N_N D:3D N.N.N"
SHAPES += " NNN N.NNNNN 2024-0D-1D 2024-01-0Dt10:00:00.D00z 1D:00:00.0"
JSON_LITERAL = r"-?(0|[1-9]\d*)(\.\d+)?([eE][-+]?\d+)?|true|false"
TOML_LITERAL = rf"{JSON_LITERAL}|\+\d+|0[xob]\d+|\d+_\d+|2024-.*|\d\d:00:00\.0"
TEMPLATE = r"{% for pair in config('NAMESPACE') | items %}{{ pair | join('\u0000') }}{{ '\u0000' }}{% endfor %}"


class Entry(NamedTuple):
    name: str
    text: str
    # Whether the text needs no quotes in YAML.
    is_bare: bool


def entry(rng, number):
    """Returns a name that is unique also as a variable, and a text that often looks like another type."""
    name = rng.choice(["k{}", "K{}", "a-b{}", "a_B{}", "{}", "0{}", "0x{}", "{}e1", "no{}"]).format(number)
    kind = rng.random()
    if kind < 0.1:
        return Entry(name, rng.choice(WORDS.split()), True)
    if kind < 0.3:
        return Entry(name, "".join(rng.choices(CHARACTERS, k=rng.randrange(12))), False)

    def digits(letter):
        return str(rng.randrange(1, 10 if letter[0] == "D" else 10 ** rng.randint(1, 6)))

    return Entry(name, re.sub("[ND]", digits, rng.choice(SHAPES.split())), True)


def is_literal(kind, entry):
    """Returns whether JSON or TOML can write the text without quotes."""
    pattern = {"json": JSON_LITERAL, "toml": TOML_LITERAL}.get(kind)
    return entry.is_bare and pattern and re.fullmatch(pattern, entry.text)


def line(kind, entry):
    name, text, is_bare = entry
    quoted = text if is_literal(kind, entry) else json.dumps(text, ensure_ascii=False)
    escaped = text.replace("\\", "\\\\").replace("\n", "\\n").replace('"', '\\"')
    match kind:
        case "yaml":
            return f"{name}: {text if is_bare else quoted}"
        case "properties":
            # An invisible character at an edge is refused without an escape.
            escaped = escaped.replace("\u00a0", r"\u00a0").replace("\u2028", r"\u2028")
            return f"{name}=" + re.sub(r"^[ \t]", r"\\\g<0>", escaped)
        case "env":
            return f"{name}={text}" if is_bare else f'{name}="{escaped}"'
        case "json":
            return f'"{name}": {quoted}'
    return f"{name} = {quoted}"


def batch(rng, kind, size):
    """Returns items, and their entries in the order in which they must arrive."""
    entries = [entry(rng, number) for number in range(1, size + 1)]
    rng.shuffle(entries)
    if kind in ("txt", "plain"):
        suffix = ".txt" if kind == "txt" else ""
        # A plain item drops its padding, and refuses an invisible character at an edge.
        entries = [one for one in entries if suffix or one.text == one.text.strip()][:ITEMS_PER_BATCH]
        entries.sort(key=lambda one: one.name + suffix)
        return {one.name + suffix: one.text for one in entries}, entries

    lines = [line(kind, one) for one in entries]
    text = "{" + ",\n".join(lines) + "}" if kind == "json" else "\n".join(lines)
    return {f"_.{kind}": text}, entries


def through_exec(member, namespace, entries):
    member.run("config", "exec", namespace, "--prefix", "X_", "--once", "--", "sh", "-c", "env -0 > variables")
    variables = dict(one.split("=", 1) for one in (member.site.folder / "variables").read_text().split("\0")[:-1])
    return {one.name: variables.get("X_" + one.name.upper().replace("-", "_")) for one in entries}


def through_render(member, namespace, _):
    (member.site.folder / "template").write_text(TEMPLATE.replace("NAMESPACE", namespace))
    member.run("render", "template:rendered", "--once")
    fields = (member.site.folder / "rendered").read_text().split("\0")[:-1]
    return dict(zip(fields[::2], fields[1::2], strict=True))


def through_tree(member, namespace, _):
    output = member.run("config", "get", namespace, "--tree", "--reading", "written")
    tree = json.loads(output, parse_int=str, parse_float=str)
    return {name: value if isinstance(value, str) else json.dumps(value) for name, value in tree.items()}


WAYS = {"exec": through_exec, "render": through_render, "tree": through_tree}


def changed_for_model(config, kind, entries):
    """Returns the entries that differ in a typed reader. A number of JSON or TOML is one, and all else is a text."""
    expected = {one.name: one.text for one in entries}
    for one in entries:
        if is_literal(kind, one) and not re.search("^2024-|:", one.text):
            expected[one.name] = json.loads(one.text) if re.fullmatch(JSON_LITERAL, one.text) else int(one.text, 0)

    fields = {name: (str if isinstance(value, str) else object, ...) for name, value in expected.items()}
    with config.typed(create_model("Model", **fields)) as reader:
        found = reader.current.model_dump()
    return [one for one in entries if found[one.name] != expected[one.name]]


@pytest.mark.parametrize(("total", "size"), [(1, 200), pytest.param(100_000, 2000, marks=pytest.mark.nightly)])
def test_cf_11_generated_values_arrive_as_written(member, client, total, size):
    rng = random.Random(SEED)
    count = 0
    faults = []
    while count < total:
        for kind in FORMATS:
            namespace = f"n{count}"
            items, entries = batch(rng, kind, size)
            client.config(namespace).publish(items)
            count += len(entries)

            stored = json.loads(member.run("config", "get", namespace, "-w", "json"))["items"]
            assert {item["path"]: item["value"] for item in stored} == items

            for way, read in WAYS.items():
                found = read(member, namespace, entries)
                faults += [(kind, way, one, found.get(one.name)) for one in entries if found.get(one.name) != one.text]
                if list(found) != [one.name for one in entries]:
                    faults.append((kind, f"order of {way}"))
            faults += [(kind, "model", one) for one in changed_for_model(client.config(namespace), kind, entries)]

    print(f"values={count} changed={dict(Counter(fault[:2] for fault in faults))} seed={SEED}")
    assert not faults[:10]
