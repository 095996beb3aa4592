"""Packages FOLKMOOT_BINARY, publishes it to local registries, and installs it from there.

The packages of the server and of the command for this machine, the chart, the crates and the POMs are real. The others
are samples. rehearse.py publishes the real SDKs.
"""

import json
import os
import shutil
import subprocess
import sys

import pytest
import samples
from commands import ROOT, run
from harness import FOLKMOOT, Site
from publishing import contents
from publishing.contents import GEM_VERSION, PYTHON_VERSION, TAG, VERSION, sha256
from registries import USER, Registries

RELEASE = ROOT / "scripts/release"
SERVER_KINDS = ["archive", "deb", "image", "sbom"]
IMAGE = "registry.example.com/folkmoot"


def assemble(folder):
    run(RELEASE, "--out", folder, "--image", IMAGE, "index", "chart", "sums")


def publish(registries, folder, tag=TAG, **variables):
    return run(ROOT / "scripts/publish", "upload", tag, folder, **registries.variables | variables)


def refusal(*arguments, **variables):
    with pytest.raises(OSError) as failure:
        publish(*arguments, **variables)
    return str(failure.value)


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    folder = tmp_path_factory.mktemp("files")
    print(run(RELEASE, "--binary", FOLKMOOT, "--out", folder, *SERVER_KINDS))
    run(ROOT / "scripts/packages", "--binary", FOLKMOOT, "--out", folder, "server", "cli")
    shutil.rmtree(folder / "servers")

    # The crates are those that cargo would publish, so a new one that contents.py lacks fails the tests.
    target = tmp_path_factory.mktemp("target")
    workspace = json.loads(run("cargo", "metadata", "--no-deps", "--format-version=1"))["packages"]
    public = [f"--package={crate['name']}" for crate in workspace if crate["publish"] is None]
    run("cargo", "package", "--locked", "--no-verify", "--allow-dirty", "--target-dir", target, *public)
    for crate in target.glob("package/*.crate"):
        shutil.copy(crate, folder)

    samples.fill(folder)
    assemble(folder)
    return folder


@pytest.fixture
def copy(files, tmp_path):
    return shutil.copytree(files, tmp_path / "files")


@pytest.fixture(scope="module")
def empty():
    with Site() as site:
        yield Registries(site)


@pytest.fixture(scope="module")
def published(files):
    """Registries after a run that failed halfway, and after its repetition."""
    with Site() as site:
        registries = Registries(site)
        # A file in the place of the second crate makes the registry reject it.
        obstacle = registries.served / "crates" / contents.CRATES[1]
        obstacle.mkdir(parents=True)
        assert "FileExistsError" in refusal(registries, files)
        assert "wrong token: ***" in refusal(registries, files, CRATES_TOKEN="expired-token")
        assert not (registries.served / "downloads").exists()

        obstacle.rmdir()
        assert publish(registries, files).startswith("publish: uploading registry=Crates files=2\n")
        yield registries


def test_another_folder_time_and_umask_give_the_same_packages(files, tmp_path):
    sources = tmp_path / "sources"
    sources.mkdir()
    listing = "git ls-files -z --cached --others --exclude-standard"
    copying = f"{listing} | tar -c --null --ignore-failed-read -T - | tar -x --touch --no-same-permissions -C {sources}"
    run("bash", "-ec", f"umask 077; {copying}")

    flags = ["--binary", shutil.copy(FOLKMOOT, tmp_path), "--out", tmp_path / "out", "--image", IMAGE]
    command = [sources / "scripts/release", *flags, *SERVER_KINDS, "chart"]
    subprocess.run(command, check=True, umask=0o077, env=os.environ | {"TZ": "Asia/Tokyo"})
    second = {file.name: sha256(file) for file in (tmp_path / "out").iterdir()}
    assert len(second) == len(SERVER_KINDS) + 1
    assert second == {name: sha256(files / name) for name in second}


def test_make_release_refuses_an_image_above_its_limit(tmp_path):
    assert "--image-bytes-max 20000000 " in run("make", "--dry-run", "release")

    (tmp_path / "small.c").write_text(f'int puts(const char *); int main() {{ puts("folkmoot {VERSION}"); }}')
    run("cc", "small.c", "-o", "small", cwd=tmp_path)
    with pytest.raises(OSError, match="image is too large"):
        run(RELEASE, "--binary=small", "--out=out", "--image-bytes-max=100000", "image", cwd=tmp_path)
    assert not any((tmp_path / "out").iterdir())


@pytest.mark.parametrize(
    "change, options, error",
    [
        ("true", {"tag": "v99.0.0"}, "tag does not match"),
        ("true", {"GEMS_TOKEN": ""}, "names=GEMS_TOKEN"),
        ("true", {"SIGNING_KEY": "garbage"}, "cannot sign"),
        ("true", {"GEMS_URL": "http://127.0.0.1:1"}, "request failed"),
        (f"rm {contents.GEMS[-1]}", {}, f"missing: {contents.GEMS[-1]}"),
        (f"echo >> {contents.NPM[-1]}", {}, f"changed: {contents.NPM[-1]}"),
        ("touch folkmoot-0.0.1.tgz", {}, "unknown: folkmoot-0.0.1.tgz"),
    ],
)
def test_a_wrong_release_is_refused_before_the_first_upload(empty, copy, change, options, error):
    run("sh", "-c", change, cwd=copy)
    output = refusal(empty, copy, **options)
    assert error in output and "uploading" not in output
    assert not (empty.site.folder / "oci").exists()


def test_a_finished_release_uploads_nothing_again(published, files):
    assert "uploading" not in publish(published, files)


@pytest.mark.parametrize("kind", ["MAVEN", "PYPI", "NPM", "CRATES", "GEMS", "DEBS", "INDEX", "CHART"])
def test_a_second_build_of_a_published_version_is_refused(published, copy, kind):
    names = getattr(contents, kind)
    name = names if isinstance(names, str) else names[-1]
    (copy / name).write_text("another build")
    run(RELEASE, "--out", copy, "sums")

    output = refusal(published, copy)
    assert "another build is already published" in output and f"file={name}" in output
    assert ("registry=GitHub" in output) == (kind == "DEBS")


def test_the_go_module_has_a_tag_that_never_moves(published, files):
    [reference] = published.served.glob(f"repos/*/*/git/ref/tags/sdk-go/{TAG}")
    assert json.loads(reference.read_text())["object"]["sha"] == published.variables["GITHUB_SHA"]
    assert "another commit is already published" in refusal(published, files, GITHUB_SHA="0" * 40)


def check_command(program):
    assert run(program, "--version") == run(FOLKMOOT, "--version")


def test_pip_installs_the_command(published, tmp_path):
    run(sys.executable, "-m", "venv", "--without-pip", tmp_path)
    pip = [sys.executable, "-m", "pip", "--isolated", "--python", tmp_path]
    index = f"--index-url={published.variables['PYPI_URL']}"
    run(*pip, "install", index, f"folkmoot-cli=={PYTHON_VERSION}", PIP_CONFIG_FILE=os.devnull)
    check_command(tmp_path / "bin/folkmoot")


def test_npm_installs_the_command(published, tmp_path):
    flags = [f"--registry={published.variables['NPM_URL']}", f"--prefix={tmp_path}", f"--cache={tmp_path}/cache"]
    run("npm", "install", "--global", *flags, f"folkmoot-cli@{VERSION}")
    check_command(tmp_path / "bin/folkmoot")


def test_cargo_resolves_and_downloads_the_client(published, tmp_path):
    index = {"CARGO_REGISTRIES_LOCAL_INDEX": f"sparse+{published.variables['CRATES_URL']}/"}
    run("cargo", "init", "--name=user", "--vcs=none", tmp_path)
    run("cargo", "add", "--registry=local", f"folkmoot-client@{VERSION}", "--features=full", cwd=tmp_path, **index)
    tree = run("cargo", "tree", cwd=tmp_path, **index)
    assert all(f" {name} v" in tree for name in ("folkmoot-proto", "folkmoot-trust", "jsonschema", "rustix"))


def test_gem_installs_the_gem_of_this_platform(published, tmp_path):
    run("gem", "generate_index", "--directory", published.served)
    source = ["--clear-sources", "--source", published.variables["GEMS_URL"], "--ignore-dependencies", "--no-document"]
    run("gem", "install", *source, "--install-dir", tmp_path, f"folkmoot:{GEM_VERSION}", HOME=tmp_path)
    assert any(tmp_path.glob(f"gems/folkmoot-*-{os.uname().machine}-linux*/lib/folkmoot.rb"))


def test_maven_resolves_the_fixture_and_the_sdk(published, files, tmp_path):
    (tmp_path / "pom.xml").write_text(f"""<project><modelVersion>4.0.0</modelVersion>
        <groupId>user</groupId><artifactId>user</artifactId><version>1</version>
        <repositories><repository><id>rehearsal</id><url>{published.variables["MAVEN_URL"]}</url></repository></repositories>
        <dependencies><dependency>
            <groupId>io.folkmoot</groupId><artifactId>folkmoot-testing</artifactId><version>{VERSION}</version>
        </dependency></dependencies></project>""")
    flags = ["--batch-mode", "--quiet", f"-Dmaven.repo.local={tmp_path}/repository"]
    run("mvn", *flags, "compiler:compile", cwd=tmp_path, MAVEN_OPTS="-XX:TieredStopAtLevel=1")
    [jar] = tmp_path.glob("repository/io/folkmoot/folkmoot/*/*.jar")
    assert sha256(jar) == sha256(files / jar.name)


def test_the_image_has_both_architectures_and_the_chart_names_it(published, tmp_path):
    namespace = published.variables["OCI_URL"].removeprefix("http://")
    image = f"docker://{namespace}/folkmoot:{VERSION}"
    login = f"{USER}:{published.token}"
    for architecture in contents.ARCHITECTURES:
        flags = [f"--override-arch={architecture}", f"--creds={login}", "--tls-verify=false"]
        assert json.loads(run("skopeo", "inspect", *flags, image))["Architecture"] == architecture

    run("skopeo", "copy", f"--src-creds={login}", "--src-tls-verify=false", image, f"dir:{tmp_path}")
    for layer in json.loads((tmp_path / "manifest.json").read_text())["layers"]:
        run("tar", "-xf", layer["digest"].removeprefix("sha256:"), cwd=tmp_path)
    check_command(tmp_path / "usr/local/bin/folkmoot")

    flags = ["--plain-http", f"--username={USER}", f"--password={published.token}", f"--version={VERSION}"]
    objects = run(f"{published.tools}/helm", "template", "store", f"oci://{namespace}/charts/folkmoot", *flags)
    assert f'image: "{IMAGE}:{VERSION}"' in objects


@pytest.mark.parametrize("path", ["folkmoot", "charts/folkmoot"])
def test_cosign_accepts_only_the_key_that_signed(published, empty, path):
    reference = f"{published.variables['OCI_URL'].removeprefix('http://')}/{path}:{VERSION}"
    login = [f"--registry-username={USER}", f"--registry-password={published.token}"]
    verify = [f"{published.tools}/cosign", "verify", "--insecure-ignore-tlog", *login, reference, "--key"]
    run(*verify, published.site.folder / "cosign.pub")
    with pytest.raises(OSError):
        run(*verify, empty.site.folder / "cosign.pub")


def test_the_downloads_match_their_signed_checksums(published):
    downloads = published.served / "downloads"
    run("gpg", "--homedir", published.gnupg, "--verify", "SHA256SUMS.asc", "SHA256SUMS", cwd=downloads)
    assert run("sha256sum", "--check", "SHA256SUMS", cwd=downloads).count(": OK") == len(contents.ALL)
