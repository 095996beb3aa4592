"""Prints the public names of the Swift SDK with their parameters as JSON, for folkmoot-parity.

It reads the source, because `make test` has no Swift compiler. Types must begin and end in the first column.
"""

import json
import re
from pathlib import Path

TYPE = re.compile(
    r"^(?:public (?:final |indirect )?(?:struct|class|enum)|extension) (\w+)(?:: (\w+))?[^{]*{(?:}|.*?^})", re.M | re.S
)
MEMBER = re.compile(
    r"public (?:static |private\(set\) )?(?:func `?(\w+)([^{]*)|(?:var|let) `?(\w+))|^ +case `?(\w+)", re.M
)


def read(folder: str) -> str:
    paths = sorted((Path(__file__).parent / "Sources" / folder).rglob("*.swift"))
    return re.sub(r"//.*|/\*(?s:.*?)\*/", "", "".join(path.read_text() for path in paths))


ours = read("Folkmoot")
aliases = {theirs: name for name, theirs in re.findall(r"public typealias (\w+) = FolkmootBindings\.(\w+)", ours)}
public = {name: name for name in [*aliases.values(), *re.findall(r"^public [a-z ]+ ([A-Z]\w*)", ours, re.M)]}
names = {name: [] for name in public}
# The second pass over our types finds the members of a base class in a later file.
for text, types in (read("FolkmootBindings"), aliases), (ours, public), (ours, public):
    for found in filter(lambda found: found[1] in types, TYPE.finditer(text)):
        name, base = types[found[1]], f"{found[2]}."
        names |= {key.replace(base, f"{name}.", 1): given for key, given in names.items() if key.startswith(base)}
        for function, signature, field, case in MEMBER.findall(found[0]):
            # Options are fields of the type of a parameter.
            names.setdefault(f"{name}.{function or field or case}", []).extend(re.findall(r"\w+", signature))
print(json.dumps(names))
