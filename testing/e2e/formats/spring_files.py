"""Generates files in Spring's two formats, with several documents, profiles and spellings of each name."""

import json

PROFILES = ["dev", "prod", "eu", "blue-1", "default"]
SCALARS = """0123 089 00 -017 0x1F 0o17 0b11 1_000 0_7 +5 -0 1.10 1. .5 1e3 1.5E-7 12345678.9 1_0.5 12:30 -1:2:3 1:60
    01:30 1:30.5 yes No ON oFF y True tRUE ~ null Null nULL 2024-01-01 2024-01-01T10:00:00Z 1.2.3 10s a#b a:b a,b
    ${HOST:x} 9007199254740993 NaN ="""
YAML_TEXTS = ["", "''", "'0123'", "'it''s'", '"a\\tb\\u00e9"', "!!str on", "x # note", "|\n a\n b", ">-\n a\n\n b", "é"]
PROPERTY_TEXTS = ["", "x  ", "\\ x", "a\\\n   b", "\\u00e9\\n", "c:\\\\d\\e", "x # y", "'q'", "a\\\n#b"]
# Each name lists its spellings.
NAMES = [
    ["port"],
    ["db.url"],
    ["db.pool.max-size", "db.pool.maxSize", "db.pool.max_size"],
    ["db.pool.idle"],
    ["level.org"],
    ["level.org.sql"],
    ["paths.[/a/**]"],
    ["codes.[404]"],
    ["codes.[500]"],
]


def expression(rng, depth=2):
    if depth == 0 or rng.random() < 0.5:
        return rng.choice(["", "", "!"]) + rng.choice(PROFILES)
    operands = [expression(rng, depth - 1) for _ in range(rng.randint(2, 3))]
    text = rng.choice([" & ", " | ", "&", "|"]).join(operands)
    return text if depth == 2 else rng.choice(["({})", "!({})"]).format(text)


def document(rng, suffix, is_first):
    """Returns names with their written values. Each value that begins with `mark` is unique."""

    def mark():
        return f"mark{rng.getrandbits(48)}"

    def several(texts):
        quote = json.dumps if suffix == "yaml" else str
        return [quote(text) for text in texts] if rng.random() < 0.3 else quote(", ".join(texts))

    texts = SCALARS.split() + (YAML_TEXTS if suffix == "yaml" else PROPERTY_TEXTS)
    names = [rng.choice(spellings) for spellings in rng.sample(NAMES, rng.randint(1, len(NAMES)))]
    values = {name: rng.choice([mark(), rng.choice(texts)]) for name in names}
    if rng.random() < 0.5:
        hosts = [mark() for _ in range(rng.randrange(4))]
        values[rng.choice(["db.all-hosts", "db.allHosts"])] = rng.choice([hosts, hosts, ",".join(hosts)])
    if rng.random() < 0.3:
        values["routes"] = [{rng.choice(["id", "uri"]): mark()} for _ in range(rng.randint(1, 3))]

    if rng.random() < (0.1 if is_first else 0.8):
        name = "spring.config.activate." + rng.choice(["on-profile", "onProfile"])
        values[name] = several([expression(rng) for _ in range(rng.randint(1, 2))])
        return values
    for setting in "active", "default", "include", "group.prod", "group.eu", "group.default":
        if rng.random() < 0.15:
            values[f"spring.profiles.{setting}"] = several(rng.sample(PROFILES, rng.randint(1, 2)))
    return values


def yaml_lines(rng, values, indent=""):
    """Writes each name with dots or nested."""
    lines = []
    nested = {}
    for name, value in values.items():
        first, _, rest = name.partition(".")
        if rest and first not in values and rng.random() < 0.7:
            nested.setdefault(first, {})[rest] = value
            continue

        key = name[1:-1] if name in ("[404]", "[500]") else json.dumps(name.replace(".[", "["))
        if isinstance(value, list):
            elements = [one if isinstance(one, str) else json.dumps(one) for one in value]
            value = "".join(f"\n- {one}" for one in elements) or "[]"
        lines.append(f"{indent}{key}: " + value.replace("\n", f"\n{indent}"))

    for name, inner in nested.items():
        lines += [f"{indent}{name}:", *yaml_lines(rng, inner, indent + "  ")]
    return lines


def property_lines(rng, values):
    lines = []
    for name, value in values.items():
        if isinstance(value, str) or not value:
            lines.append(name.replace(".[", "[") + rng.choice(["=", " = ", ":", ": "]) + (value or ""))
        elif isinstance(value[0], dict):
            lines += [f"{name}[{index}].{key} {text}" for index, one in enumerate(value) for key, text in one.items()]
        elif rng.random() < 0.3:
            lines.append(f"{name}[]=" + ", ".join(value))
        else:
            lines += [f"  {name}[{index}]={text}" for index, text in enumerate(value)]
    rng.shuffle(lines)
    return lines


def generate(rng, suffix):
    """Returns the text of a file that must not be refused."""
    lines = []
    for index in range(rng.randint(1, 5)):
        values = document(rng, suffix, index == 0)
        if suffix == "yaml":
            lines += [rng.choice(["---", "--- # note", "---\n---"]), *yaml_lines(rng, values)]
            lines += rng.choices(
                ["base: &b {x: 1, on: 2}\ncopy: {<<: *b, z: 3, x: 4}", "empty: {}", "copy:"],
                k=rng.randrange(2),
            )
        else:
            lines += [
                rng.choice(["#---", "!---", "#---  \n", "# note\n\n#---\n", "! note\n#---"]),
                *property_lines(rng, values),
            ]
            # None of these separates documents.
            comment = rng.choice(["", " #---", "#----", "#--- x", "# note\n#---", "#---\n# note", "#---\n\n! note"])
            lines += [comment, f"last{index}=x"]
    text = "\n".join(lines) + rng.choice(["", "\n"])
    return text.replace("\n", rng.choice(["\n", "\n", "\r\n"]))
