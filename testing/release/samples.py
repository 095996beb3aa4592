"""Writes valid but empty packages in place of those that another machine or a long compilation would build."""

import gzip
import hashlib
import io
import json
import shutil
import tarfile
import zipfile

from commands import ROOT, run
from publishing import contents
from publishing.contents import PYTHON_VERSION, VERSION, package_name

POMS = {
    "folkmoot": "sdk-jvm/pom.xml",
    "folkmoot-spring-boot-starter": "sdk-jvm/spring-boot-starter/pom.xml",
    "folkmoot-testing": "testkit/jvm/pom.xml",
}


def tar(members):
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, text in members.items():
            content = text.encode() if isinstance(text, str) else text
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))
    return buffer.getvalue()


def write_tar(file, members):
    file.write_bytes(gzip.compress(tar(members)))


def write_zip(file, members):
    with zipfile.ZipFile(file, "w") as archive:
        for name, text in members.items():
            archive.writestr(name, text)


def image(file):
    members = {"oci-layout": '{"imageLayoutVersion": "1.0.0"}'}

    def add(kind, value):
        content = value if isinstance(value, bytes) else json.dumps(value).encode()
        digest = hashlib.sha256(content).hexdigest()
        members[f"blobs/sha256/{digest}"] = content
        return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": f"sha256:{digest}", "size": len(content)}

    architecture = file.name.removesuffix(".oci.tar").rpartition("-")[2]
    layer = add("layer.v1.tar", tar({"sample": architecture}))
    layers = {"type": "layers", "diff_ids": [layer["digest"]]}
    config = add("config.v1+json", {"os": "linux", "architecture": architecture, "rootfs": layers})
    manifest = add("manifest.v1+json", {"schemaVersion": 2, "config": config, "layers": [layer]})
    members["index.json"] = json.dumps({"schemaVersion": 2, "manifests": [manifest]})
    file.write_bytes(tar(members))


def python(file):
    stem = f"{package_name(file)}-{PYTHON_VERSION}"
    metadata = f"Metadata-Version: 2.4\nName: {package_name(file)}\nVersion: {PYTHON_VERSION}\n"
    if file.suffix == ".whl":
        members = {"METADATA": metadata, "WHEEL": "Wheel-Version: 1.0\n", "RECORD": ""}
        write_zip(file, {f"{stem}.dist-info/{name}": text for name, text in members.items()})
    else:
        write_tar(file, {f"{stem}/PKG-INFO": metadata})


def npm(file):
    write_tar(file, {"package/package.json": json.dumps({"name": package_name(file), "version": VERSION})})


def crate(file):
    manifest = f'[package]\nname = "{package_name(file)}"\nversion = "{VERSION}"\ndescription = "-"\nlicense = "MIT"'
    write_tar(file, {f"{file.stem}/Cargo.toml": manifest})


def gem(file):
    platform = file.stem.removeprefix(f"folkmoot-{VERSION}-")
    run("gem", "build", "--output", file, cwd=ROOT / "sdk-ruby", FOLKMOOT_GEM_PLATFORM=platform)


def maven(file):
    if file.suffix == ".pom":
        shutil.copy(ROOT / POMS[package_name(file)], file)
    else:
        write_zip(file, {"sample": file.name})


def download(file):
    file.write_text(f"a sample of {file.name}")


WRITERS = {
    image: contents.IMAGES,
    python: contents.PYPI,
    npm: contents.NPM,
    crate: contents.CRATES,
    gem: contents.GEMS,
    maven: contents.MAVEN,
    download: contents.DEBS + contents.DOWNLOADS,
}


def fill(folder, may_be_sample=lambda _pattern: True):
    """Adds a sample for each missing package."""
    folder.mkdir(parents=True, exist_ok=True)
    for write, patterns in WRITERS.items():
        for pattern in filter(may_be_sample, patterns):
            if not any(folder.glob(pattern)):
                write(folder / pattern.replace("*", "2_17"))
