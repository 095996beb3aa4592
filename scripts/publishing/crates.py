"""Encodes the upload of a finished crate. `cargo publish` would pack the sources again, and not send the signed file.

https://doc.rust-lang.org/cargo/reference/registry-web-api.html#publish
"""

import json
import struct
import tarfile
import tomllib

DEPENDENCY_KINDS = {"dependencies": "normal", "build-dependencies": "build", "dev-dependencies": "dev"}
TEXT_FIELDS = ["name", "description", "documentation", "homepage", "license", "repository", "links", "rust-version"]
LIST_FIELDS = ["authors", "keywords", "categories"]


def dependencies(manifest):
    for target, tables in [(None, manifest), *manifest.get("target", {}).items()]:
        for table, kind in DEPENDENCY_KINDS.items():
            for name, entry in tables.get(table, {}).items():
                yield {
                    "name": entry.get("package", name),
                    "explicit_name_in_toml": name if "package" in entry else None,
                    "version_req": entry["version"],
                    "features": entry.get("features", []),
                    "optional": entry.get("optional", False),
                    "default_features": entry.get("default-features", True),
                    "target": target,
                    "kind": kind,
                }


def upload_body(file):
    with tarfile.open(file) as crate:
        manifest = tomllib.load(crate.extractfile(f"{file.stem}/Cargo.toml"))
        package = manifest["package"]
        readme_file = package.get("readme") or None
        readme = readme_file and crate.extractfile(f"{file.stem}/{readme_file}").read().decode()

    metadata = {field.replace("-", "_"): package.get(field) for field in TEXT_FIELDS}
    metadata |= {field: package.get(field, []) for field in LIST_FIELDS}
    metadata |= {"vers": package["version"], "readme": readme, "readme_file": readme_file, "badges": {}}
    metadata |= {"deps": list(dependencies(manifest)), "features": manifest.get("features", {})}

    parts = [json.dumps(metadata).encode(), file.read_bytes()]
    return b"".join(struct.pack("<I", len(part)) + part for part in parts)
