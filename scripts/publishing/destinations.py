"""The registries of a release. Each reports the hash of the file that it serves, and uploads the missing files."""

import abc
import base64
import hashlib
import io
import json
import re
import shutil
import uuid
import zipfile
from os import environ

from . import contents, crates
from .clients import request, run, say, wait_for
from .contents import GEM_VERSION, IS_CANDIDATE, SUMS, TAG, VERSION, Failure, package_name, sha256

# No address has a default, so that a rehearsal cannot reach a public registry. GitHub sets those with its name.
SETTINGS = """
    OCI_URL MAVEN_URL MAVEN_UPLOAD_URL PYPI_URL PYPI_UPLOAD_URL NPM_URL CRATES_URL CRATES_UPLOAD_URL GEMS_URL
    GITHUB_API_URL GITHUB_SERVER_URL GITHUB_REPOSITORY GITHUB_ACTOR GITHUB_SHA
""".split()


def hash_of_download(url):
    content = request(url)
    return hashlib.sha256(content).hexdigest() if content else None


class Destination(abc.ABC):
    patterns: list[str]

    def __init__(self, folder, work):
        """`folder` has the release. `work` is private, and has the signatures as NAME.asc."""
        self.folder = folder
        self.work = work
        self.name = type(self).__name__
        self.files = contents.select(folder, self.patterns)

    @abc.abstractmethod
    def published_hash(self, file):
        """Returns the SHA-256 of the file of this name in the registry, or None."""

    @abc.abstractmethod
    def upload(self, files):
        """Uploads these files, in this order."""

    def missing(self):
        """Returns the files that the registry does not serve. Raises `Failure` if it serves one of another build."""
        hashes = {file: self.published_hash(file) for file in self.files}
        for file, published in hashes.items():
            if published not in (None, sha256(file)):
                advice = "publish the files of the first run, or release a new version"
                raise Failure(f"another build is already published: {advice} registry={self.name} file={file.name}")
        return [file for file in self.files if hashes[file] is None]

    def confirm(self):
        wait_for(f"{self.name} serves all files", lambda: not self.missing())
        say(f"published registry={self.name} files={len(self.files)}")


class OciRepository(Destination):
    path: str

    def __init__(self, folder, work):
        super().__init__(folder, work)
        scheme, _, self.namespace = environ["OCI_URL"].partition("://")
        self.uses_tls = scheme != "http"
        self.repository = f"{self.namespace}/{self.path}"
        self.tagged = f"docker://{self.repository}:{VERSION}"

        host = self.namespace.partition("/")[0]
        login = base64.b64encode(f"{environ['GITHUB_ACTOR']}:{environ['GITHUB_TOKEN']}".encode()).decode()
        config = work / "config.json"
        config.write_text(json.dumps({"auths": {host: {"auth": login}}}))
        self.login = {"REGISTRY_AUTH_FILE": config, "HELM_REGISTRY_CONFIG": config, "DOCKER_CONFIG": work}

    def manifest(self):
        try:
            return run("skopeo", "inspect", "--raw", f"--tls-verify={self.uses_tls}", self.tagged, **self.login)
        except Failure as error:
            # A registry may deny access to a repository before its first push. A real denial also fails the push.
            if re.search("manifest unknown|name unknown|denied", str(error)):
                return None
            raise

    def confirm(self):
        """Also signs the manifest, in each run: an earlier one may have ended between push and signature."""
        super().confirm()
        digest = hashlib.sha256(self.manifest().encode()).hexdigest()
        run("cosign", "sign", "--yes", f"{self.repository}@sha256:{digest}", **self.login)


class Image(OciRepository):
    patterns = [contents.INDEX]
    path = "folkmoot"

    def published_hash(self, file):
        manifest = self.manifest()
        return manifest and hashlib.sha256(manifest.encode()).hexdigest()

    def upload(self, files):
        layout = self.work / "image"
        layout.mkdir()
        for image in contents.select(self.folder, contents.IMAGES):
            run("tar", "-xf", image, cwd=layout)

        [index] = files
        shutil.copy(index, layout / "blobs/sha256" / sha256(index))
        media_type = json.loads(index.read_text())["mediaType"]
        descriptor = {"mediaType": media_type, "digest": f"sha256:{sha256(index)}", "size": index.stat().st_size}
        (layout / "index.json").write_text(json.dumps({"schemaVersion": 2, "manifests": [descriptor]}))

        flags = ["--all", "--preserve-digests", "--retry-times=3", f"--dest-tls-verify={self.uses_tls}"]
        run("skopeo", "copy", *flags, f"oci:{layout}", self.tagged, **self.login)


class Chart(OciRepository):
    patterns = [contents.CHART]
    path = "charts/folkmoot"

    def published_hash(self, file):
        manifest = self.manifest()
        return manifest and json.loads(manifest)["layers"][0]["digest"].removeprefix("sha256:")

    def upload(self, files):
        run("helm", "push", f"--plain-http={not self.uses_tls}", *files, f"oci://{self.namespace}/charts", **self.login)


class Maven(Destination):
    """Uses the API of Central's portal: https://central.sonatype.org/publish/publish-portal-api/"""

    patterns = contents.MAVEN

    def path(self, file):
        return f"io/folkmoot/{package_name(file)}/{VERSION}/{file.name}"

    def published_hash(self, file):
        return hash_of_download(f"{environ['MAVEN_URL']}/{self.path(file)}")

    def bundle(self):
        buffer = io.BytesIO()
        with zipfile.ZipFile(buffer, "w") as bundle:
            for file in self.files:
                path = self.path(file)
                bundle.write(file, path)
                bundle.write(self.work / f"{file.name}.asc", f"{path}.asc")
                for algorithm in "md5", "sha1", "sha256":
                    bundle.writestr(f"{path}.{algorithm}", hashlib.new(algorithm, file.read_bytes()).hexdigest())
        return buffer.getvalue()

    def post(self, path, **options):
        url = f"{environ['MAVEN_UPLOAD_URL']}/api/v1/publisher/{path}"
        return request(url, "POST", authorization=f"Bearer {environ['MAVEN_TOKEN']}", **options).decode()

    def is_accepted(self, deployment):
        status = json.loads(self.post(f"status?id={deployment}"))
        if status["deploymentState"] == "FAILED":
            raise Failure(f"Maven Central rejected the bundle deployment={deployment} errors={status.get('errors')}")
        return status["deploymentState"] in ("PUBLISHING", "PUBLISHED")

    def upload(self, files):
        # Central accepts a bundle as a whole, so if it serves one file, the others follow.
        if files != self.files:
            return

        boundary = uuid.uuid4().hex
        head = f'--{boundary}\r\nContent-Disposition: form-data; name="bundle"; filename="folkmoot-{VERSION}.zip"\r\n'
        head += "Content-Type: application/octet-stream\r\n\r\n"
        form = head.encode() + self.bundle() + f"\r\n--{boundary}--\r\n".encode()
        form_type = f"multipart/form-data; boundary={boundary}"
        deployment = self.post("upload?publishingType=AUTOMATIC", body=form, content_type=form_type).strip()
        wait_for("Maven Central has validated the bundle", lambda: self.is_accepted(deployment))


class PyPI(Destination):
    patterns = contents.PYPI

    def published_hash(self, file):
        project = package_name(file).replace("_", "-")
        page = request(f"{environ['PYPI_URL']}/{project}/").decode()
        link = re.search(rf"/{re.escape(file.name)}#sha256=(\w+)", page)
        return link and link[1]

    def upload(self, files):
        address = f"--publish-url={environ['PYPI_UPLOAD_URL']}"
        for file in files:
            run("uv", "publish", "--no-config", address, file, UV_PUBLISH_TOKEN=environ["PYPI_TOKEN"])


class Npm(Destination):
    patterns = contents.NPM

    def published_hash(self, file):
        return hash_of_download(f"{environ['NPM_URL']}/{package_name(file)}/-/{file.name}")

    def upload(self, files):
        url = environ["NPM_URL"]
        config = self.work / "npmrc"
        config.write_text(f"{url.partition(':')[2]}/:_authToken={environ['NPM_TOKEN']}\n")

        channel = "next" if IS_CANDIDATE else "latest"
        flags = [f"--registry={url}/", f"--userconfig={config}", f"--tag={channel}", "--access=public"]
        for file in files:
            run("npm", "publish", *flags, file, cwd=self.work)


class Crates(Destination):
    patterns = contents.CRATES

    def published_hash(self, file):
        name = package_name(file)
        lines = request(f"{environ['CRATES_URL']}/{name[:2]}/{name[2:4]}/{name}").splitlines()
        return {entry["vers"]: entry["cksum"] for entry in map(json.loads, lines)}.get(VERSION)

    def upload(self, files):
        url = f"{environ['CRATES_UPLOAD_URL']}/api/v1/crates/new"
        for file in files:
            response = json.loads(request(url, "PUT", crates.upload_body(file), environ["CRATES_TOKEN"]))
            # This API may report an error with the status 200.
            if response.get("errors"):
                raise Failure(f"crate rejected file={file.name} errors={response['errors']}")


class Gems(Destination):
    patterns = contents.GEMS

    def published_hash(self, file):
        platform = file.stem.removeprefix(f"folkmoot-{VERSION}-")
        versions = request(f"{environ['GEMS_URL']}/info/folkmoot").decode()
        line = re.search(rf"^{re.escape(GEM_VERSION)}-{platform} .*checksum:(\w+)", versions, re.M)
        return line and line[1]

    def upload(self, files):
        for file in files:
            run("gem", "push", "--host", environ["GEMS_URL"], file, GEM_HOST_API_KEY=environ["GEMS_TOKEN"])


class GoModule:
    """The tag from which Go's proxies take the module in sdk-go. Offers the methods of a `Destination`."""

    name = "GoModule"
    tag = f"sdk-go/{TAG}"

    def __init__(self):
        self.url = f"{environ['GITHUB_API_URL']}/repos/{environ['GITHUB_REPOSITORY']}/git"
        self.authorization = f"Bearer {environ['GITHUB_TOKEN']}"
        self.commit = environ["GITHUB_SHA"]

    def missing(self):
        reference = request(f"{self.url}/ref/tags/{self.tag}", authorization=self.authorization)
        if not reference:
            return [self.tag]
        # Go's checksum database keeps the first content of a version forever, so the tag must never move.
        if json.loads(reference)["object"]["sha"] != self.commit:
            raise Failure(f"another commit is already published: release a new version tag={self.tag}")
        return []

    def upload(self, _missing):
        body = json.dumps({"ref": f"refs/tags/{self.tag}", "sha": self.commit}).encode()
        request(f"{self.url}/refs", "POST", body, self.authorization, "application/json")

    def confirm(self):
        wait_for(f"GitHub serves the tag {self.tag}", lambda: not self.missing())
        say(f"published registry={self.name} tag={self.tag}")


class GitHub(Destination):
    patterns = [*contents.ALL, SUMS]

    def missing(self):
        url = f"{environ['GITHUB_API_URL']}/repos/{environ['GITHUB_REPOSITORY']}/releases/tags/{TAG}"
        release = request(url, authorization=f"Bearer {environ['GITHUB_TOKEN']}")
        assets = json.loads(release)["assets"] if release else []
        self.hashes = {asset["name"]: asset["digest"].removeprefix("sha256:") for asset in assets}

        files = super().missing()
        if release and files:
            raise Failure(f"the release exists without all files: delete it on GitHub, and keep its tag tag={TAG}")
        return files

    def published_hash(self, file):
        return self.hashes.get(file.name)

    def upload(self, files):
        repository = f"{environ['GITHUB_SERVER_URL']}/{environ['GITHUB_REPOSITORY']}"
        relative_link = r"\]\((?!\w+:|#)"
        notes = re.sub(relative_link, f"]({repository}/blob/{TAG}/", contents.release_notes())

        # gh keeps the release a draft until it has all files.
        flags = [f"--repo={repository}", "--verify-tag", f"--title=Folkmoot {VERSION}", f"--prerelease={IS_CANDIDATE}"]
        assets = [*files, self.work / f"{SUMS}.asc"]
        run(
            "gh",
            "release",
            "create",
            TAG,
            *flags,
            "--notes-file=-",
            *assets,
            stdin=notes,
            GH_TOKEN=environ["GITHUB_TOKEN"],
        )


# An image can be deleted. Of the registries that keep a version forever, Maven Central has the strictest rules.
REGISTRIES = [Image, Chart, Maven, PyPI, Npm, Crates, Gems]
