"""One HTTP server in place of crates.io, RubyGems, Maven Central and GitHub's releases and tags.

It implements the documented requests, and like the originals it needs a token and never replaces a version. It shows
that clients can install the uploads. It cannot show that the originals accept them.
"""

import email
import functools
import hashlib
import http.server
import io
import json
import struct
import tempfile
import traceback
import zipfile
from http import HTTPStatus
from pathlib import Path
from urllib.parse import parse_qs, urlsplit
from xml.etree import ElementTree

from commands import run

CRATES_IO = "https://github.com/rust-lang/crates.io-index"
RELEASES = "/repos/folkmoot/folkmoot/releases"
GIT = "/repos/folkmoot/folkmoot/git"
# https://central.sonatype.org/publish/requirements/
POM_FIELDS = ["name", "description", "url", "licenses", "developers", "scm/{*}connection", "scm/{*}url"]


class StandIns(http.server.ThreadingHTTPServer):
    """Stores uploads in `folder`, and serves that folder."""

    def __init__(self, folder, token, gnupg):
        super().__init__(("127.0.0.1", 0), functools.partial(Handler, directory=folder))
        self.folder = folder
        self.token = token
        self.gnupg = gnupg
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.deployments = []
        self.routes = {
            "PUT /api/v1/crates/new": self.add_crate,
            "POST /api/v1/gems": self.add_gem,
            "POST /api/v1/publisher/upload": self.add_bundle,
            "POST /api/v1/publisher/status": lambda _, id: self.deployments[int(id)],
            # gh verifies the tag with this query.
            "POST /graphql": lambda _: {"data": {"repository": {"ref": {"id": "tag"}}}},
            f"POST {GIT}/refs": self.add_tag,
            f"POST {RELEASES}": self.add_draft,
            "POST /draft": self.add_asset,
            "PATCH /draft": self.publish_draft,
        }
        self.store("config.json", json.dumps({"dl": self.url + "/crates/{crate}-{version}.crate"}).encode())

    def store(self, path, content, mode="xb"):
        file = self.folder / path.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        with open(file, mode) as stream:
            stream.write(content)

    def add_crate(self, request):
        stream = io.BytesIO(request.body)

        def part():
            return stream.read(*struct.unpack("<I", stream.read(4)))

        metadata = json.loads(part())
        crate = part()
        assert metadata["description"] and metadata["license"]

        for dependency in metadata["deps"]:
            dependency["req"] = dependency["version_req"]
            if dependency["name"].startswith("folkmoot"):
                assert (self.folder / "fo/lk" / dependency["name"]).exists(), f"unknown crate {dependency['name']}"
            else:
                dependency["registry"] = CRATES_IO
        entry = {key: metadata[key] for key in ("name", "vers", "deps", "features")}
        entry["cksum"] = hashlib.sha256(crate).hexdigest()
        self.store(f"crates/{entry['name']}-{entry['vers']}.crate", crate)
        self.store(f"fo/lk/{entry['name']}", json.dumps(entry).encode())
        return {}

    def add_gem(self, request):
        with tempfile.NamedTemporaryFile(buffering=0) as file:
            file.write(request.body)
            name = run("ruby", "-rrubygems/package", "-e", "print Gem::Package.new(ARGV[0]).spec.full_name", file.name)
        self.store(f"gems/{name}.gem", request.body)
        line = f"{name.removeprefix('folkmoot-')} |checksum:{hashlib.sha256(request.body).hexdigest()}\n"
        self.store("info/folkmoot", line.encode(), "ab")
        return name

    def validate_bundle(self, folder):
        for pom in folder.rglob("*.pom"):
            project = ElementTree.parse(pom)
            for field in POM_FIELDS:
                assert project.find("{*}" + field) is not None, f"{pom.name} lacks {field}"
            for suffix in ".pom", ".jar", "-sources.jar", "-javadoc.jar":
                file = pom.with_name(pom.stem + suffix)
                run("gpg", "--homedir", self.gnupg, "--verify", f"{file}.asc", file)
                for algorithm in "md5", "sha1":
                    expected = hashlib.new(algorithm, file.read_bytes()).hexdigest()
                    assert Path(f"{file}.{algorithm}").read_text() == expected

    def add_bundle(self, request, publishingType):
        head = f"Content-Type: {request.headers['Content-Type']}\r\n\r\n".encode()
        [field] = email.message_from_bytes(head + request.body).get_payload()
        assert publishingType == "AUTOMATIC" and field.get_param("name", header="Content-Disposition") == "bundle"

        bundle = zipfile.ZipFile(io.BytesIO(field.get_payload(decode=True)))
        try:
            with tempfile.TemporaryDirectory() as folder:
                bundle.extractall(folder)
                self.validate_bundle(Path(folder))
            for name in bundle.namelist():
                self.store(f"maven/{name}", bundle.read(name))
            self.deployments.append({"deploymentState": "PUBLISHED"})
        except (AssertionError, OSError) as error:
            self.deployments.append({"deploymentState": "FAILED", "errors": str(error)})
        return len(self.deployments) - 1

    def add_tag(self, request):
        wanted = json.loads(request.body)
        assert wanted["ref"].startswith("refs/tags/")
        reference = {"ref": wanted["ref"], "object": {"type": "commit", "sha": wanted["sha"]}}
        self.store(f"{GIT}/ref/{wanted['ref'].removeprefix('refs/')}", json.dumps(reference).encode())
        return reference

    def add_draft(self, request):
        url = "http://api.github.localhost/draft"
        self.draft = json.loads(request.body) | {"url": url, "upload_url": url, "assets": []}
        return self.draft

    def add_asset(self, request, name):
        self.store(f"downloads/{name}", request.body, "wb")
        asset = {"name": name, "digest": f"sha256:{hashlib.sha256(request.body).hexdigest()}"}
        self.draft["assets"].append(asset)
        return asset

    def publish_draft(self, request):
        release = self.draft | json.loads(request.body)
        self.store(f"{RELEASES}/tags/{release['tag_name']}", json.dumps(release).encode())
        return release


class Handler(http.server.SimpleHTTPRequestHandler):
    def translate_path(self, path):
        # gh uses this server as its proxy, and so sends whole URLs.
        return super().translate_path(urlsplit(path).path)

    def do_POST(self):
        self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        authorization = self.headers.get("Authorization", "")
        if authorization.rpartition(" ")[2] != self.server.token:
            # A careless registry repeats the token.
            return self.reply(HTTPStatus.FORBIDDEN, f"wrong token: {authorization}")

        url = urlsplit(self.path)
        query = {name: values[0] for name, values in parse_qs(url.query).items()}
        try:
            self.reply(HTTPStatus.OK, self.server.routes[f"{self.command} {url.path}"](self, **query))
        except (AssertionError, KeyError, OSError):
            self.reply(HTTPStatus.BAD_REQUEST, {"message": traceback.format_exc()})

    do_PUT = do_PATCH = do_POST

    def reply(self, status, content):
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(content).encode())

    def log_message(self, *_):
        pass
