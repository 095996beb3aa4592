"""Backups to a real S3 server with object lock, KMS and a private authority, through a real proxy."""

import hashlib
import re
import shutil
import socket
import subprocess
from urllib.parse import quote

import pytest
from harness import HOST, ROOT, b64, until
from test_backups import FAILURES, OFTEN, histories, metric, restored, saved, state
from test_backups_nightly import fill, start_s3

pytestmark = pytest.mark.nightly
URL = "s3://locked/cluster"
RETENTION = """<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>
<Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>"""


def s3(site, path, *flags):
    """Sends a signed request without Folkmoot, and returns the response."""
    signing = ["--aws-sigv4", "aws:amz:us-east-1:s3", "-u", "user:password"]
    signing += ["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]
    url = f"{site.env['AWS_ENDPOINT_URL']}/{path}"
    return site.run("-sSk", "--fail-with-body", *signing, *flags, url, program="curl")


def test_backups_pass_a_proxy_into_a_locked_and_encrypted_bucket(site):
    site.env["MINIO_KMS_SECRET_KEY"] = f"backups:{b64('k' * 32)}"
    s3_port = start_s3(site, "https")
    s3(site, "locked", "-XPUT", "-H", "x-amz-bucket-object-lock-enabled: true")
    digest = b64(hashlib.md5(RETENTION.encode()).digest())
    s3(site, "locked?object-lock=", "-XPUT", "-H", f"Content-MD5: {digest}", "-d", RETENTION)

    subprocess.check_call([ROOT / "scripts/setup", "tinyproxy"])
    port = site.port()
    (site.folder / "proxy.conf").write_text(f"Listen {HOST}\nPort {port}\nBasicAuth me hunter2\n")
    proxy = site.spawn("tinyproxy", "-d", "-c", "proxy.conf", log=site.folder / "proxy.log")
    until(lambda: socket.create_connection((HOST, port))).close()

    env = {
        # This address reaches loopback too, but does not bypass the proxy.
        "AWS_ENDPOINT_URL": f"https://0.0.0.0:{s3_port}",
        "HTTPS_PROXY": f"http://me:hunter2@{HOST}:{port}",
        "AWS_CHECKSUM_ALGORITHM": "sha256",
        "AWS_SERVER_SIDE_ENCRYPTION": "aws:kms",
        "AWS_SSE_KMS_KEY_ID": "backups",
    }
    site.env["AWS_CA_BUNDLE"] = site.env.pop("SSL_CERT_FILE")
    member = site.member().start("--backup-to", URL, OFTEN, "--backup-keep=1", env=env)
    member.run("backup", "now")
    fill(member, 10)
    member.run("backup", "now")
    saved(site, URL, member.put("end", ""))

    [history] = histories(site, URL)
    assert len(history["full"]) == 1 and metric(member, FAILURES) == 0
    assert "<DeleteMarker>" in s3(site, "locked?versions=")
    keys = re.findall("<Key>(.*?)</Key>", s3(site, "locked"))
    assert keys
    for key in keys:
        headers = s3(site, f"locked/{quote(key)}", "--head")
        assert "COMPLIANCE" in headers and "aws:kms:backups" in headers
    assert state(restored(site, URL)) == state(member)
    site.run("backup", "verify", URL, env=env)

    proxy.kill()
    assert "HTTPS_PROXY" in member.run("backup", "now", fails=True)
    assert "hunter2" not in member.latest_log()


def test_a_member_follows_the_changes_of_its_authorities(site):
    start_s3(site, "https")
    authority = site.env.pop("SSL_CERT_FILE")
    bundle = shutil.copy(authority, site.folder / "bundle.pem")
    url = "s3://bucket"
    member = site.member().start("--backup-to", url, OFTEN, env={"AWS_CA_BUNDLE": str(bundle)})
    member.run("backup", "now")

    words = "req -x509 -newkey ed25519 -nodes -keyout other.key -subj /CN=other -out"
    site.run(*words.split(), bundle, program="openssl")
    until(lambda: member.put("key", "value") and "add that to AWS_CA_BUNDLE" in member.latest_log())

    shutil.copy(authority, bundle)
    site.env["AWS_CA_BUNDLE"] = authority
    saved(site, url, member.put("end", ""))
