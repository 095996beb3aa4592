"""Renders and validates the files of deploy/. test_deploy_soak.py runs them."""

import base64
import json
import re
import textwrap

import pytest
from harness import FOLKMOOT, ROOT
from deployment import CHART, Kubernetes, Machine, release, run, tool

FEATURES = (
    "--set=agent.enabled=true,agent.tokenSecret=tokens,monitoring.dashboard=true,restore={s3://b/p},"
    "backup.to=s3://b/p,backup.credentialsSecret=s3,backup.keySecret=key,backup.claim=backups,storage.className=fast"
)


def render(*flags):
    return run(tool("helm"), "template", "store", CHART, "--namespace=default", "--set=image.repository=image", *flags)


def test_make_install_gives_a_valid_and_hardened_unit(site):
    run("make", "-C", ROOT, "install", f"BINARY={FOLKMOOT}", f"PREFIX={site.folder}")
    unit = site.folder / "lib/systemd/system/folkmoot.service"
    # An unknown key is only a warning.
    assert "folkmoot" not in site.run("verify", unit, program="systemd-analyze")
    run("systemd-analyze", "security", "--offline=true", "--threshold=20", unit)


def test_the_archive_and_the_deb_come_with_checksums_and_an_sbom(tmp_path):
    release(tmp_path, "archive", "deb", "sbom", "sums")
    assert run("sha256sum", "--check", "SHA256SUMS", cwd=tmp_path).count(": OK") == 3
    run("tar", "-xf", *tmp_path.glob("*.tar.gz"), "--strip-components=1", cwd=tmp_path)
    assert run(tmp_path / "bin/folkmoot", "--version") == run(FOLKMOOT, "--version")
    assert "libc6 (>= " in run("dpkg-deb", "--field", *tmp_path.glob("*.deb"), "Depends")
    names = {part["name"] for part in json.loads(next(tmp_path.glob("*.cdx.json")).read_text())["components"]}
    assert names >= {"raft", "librocksdb-sys", "svelte"} and not names & {"pyo3", "proptest", "prettier"}


def test_the_workflows_are_valid():
    run(tool("actionlint"), *ROOT.glob(".github/workflows/*"))


def test_the_binary_has_every_setting_that_a_deployment_uses(site):
    helps = "".join(site.run(*command.split(), "--help") for command in ("serve", "agent", "snapshot restore"))
    text = render(FEATURES) + run(tool("docker-compose"), "--file", ROOT / "deploy/compose.yaml", "config")
    text += (ROOT / "deploy/systemd/folkmoot.env").read_text()
    used = {name.lower().replace("_", "-") for name in re.findall(r'(?:- "?--|FOLKMOOT_)([-\w]+)', text)}
    assert len(used) > 30 and not used - set(re.findall(r"--([-\w]+)", helps))


@pytest.mark.parametrize(
    "value, error",
    [
        ("members=2", "members"),
        ("backup.too=s3://b", "too"),
        ("backup.to=file:///var/backups/folkmoot", "set backup.claim"),
        ("agent.enabled=true", "tokenSecret is required"),
    ],
)
def test_the_chart_refuses_wrong_values(value, error):
    with pytest.raises(OSError, match=f"(?s)Error: .*{error}"):
        render("--set", value)


def test_large_numbers_reach_the_member_unchanged():
    assert '"--quota-backend-bytes=8589934592"' in render("--set-json=settings.quota-backend-bytes=8589934592")


def test_the_alerts_of_the_chart_select_its_own_members(tmp_path):
    text = render("--set=monitoring.prometheus=true", "--show-only=templates/monitoring.yaml")
    assert set(re.findall(r'(?:job="|replacement: )([-/\w]+)', text)) == {"default/store-folkmoot"}
    (tmp_path / "rules").write_text(textwrap.dedent(text.rpartition("\nspec:\n")[2]))
    count = (ROOT / "deploy/alerts.yaml").read_text().count("- alert:") + 1
    assert f" {count} rules" in run("promtool", "check", "rules", tmp_path / "rules")


def test_an_api_server_accepts_the_chart_and_an_upgrade_keeps_members_and_authorities(site):
    cluster = Kubernetes(Machine(site))
    for values in FEATURES, "--set=tls.clients=none,members=1", "--set=tls.clients=server,tls.generate=false":
        cluster.kubectl("create", "--dry-run=server", "--warnings-as-errors", "--filename=-", stdin=render(values))

    def certificates():
        secrets = cluster.get("secrets", "--field-selector=type=kubernetes.io/tls")["items"]
        return {secret["metadata"]["name"]: base64.b64decode(secret["data"]["tls.crt"]) for secret in secrets}

    cluster.helm("install")
    before = certificates()
    cluster.kubectl("delete", "secret", "folkmoot-root")
    cluster.helm("upgrade")
    after = certificates()
    assert [name for name in before if before[name] != after[name]] == ["folkmoot-root"]
    for name, certificate in after.items():
        (site.folder / name).write_bytes(certificate)
    site.run("verify", "-CAfile", "folkmoot-client-ca", "folkmoot-root", program="openssl")
    site.run("verify", "-CAfile", "folkmoot-peer-ca", "folkmoot-root", program="openssl", fails=True)
    with pytest.raises(OSError, match="cannot change"):
        cluster.helm("upgrade", "--set=members=5")
