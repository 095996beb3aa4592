"""Backups to a mock of S3 that is overloaded, cuts downloads and holds foreign keys."""

import http.server
import random
import re
import threading

from urllib.parse import parse_qs, unquote, urlsplit

import pytest
from harness import HOST, until
from test_backups import FAILURES, OFTEN, metric, restored, saved

URL = "s3://bucket/cluster"
# More than one request of `object_store` tries by itself.
FAILURES_IN_A_ROW = 6


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def log_message(self, *_):
        pass

    def reply(self, status, body=b"", headers=(), sent_bytes=None):
        self.send_response(status)
        standard = {"Content-Length": len(body), "ETag": '"1"', "Last-Modified": self.date_time_string(0)}
        for name, value in [*standard.items(), *headers, ("Connection", "close")]:
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else body[:sent_bytes])

    def serve(self):
        bucket = self.server
        url = urlsplit(self.path)
        key = unquote(url.path).removeprefix("/bucket").removeprefix("/")
        query = parse_qs(url.query, keep_blank_values=True)
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        request = f"{self.command} {key}?{url.query}"
        bucket.requests.append(request)

        if bucket.throttled and re.search(bucket.throttled[0], request):
            bucket.throttled.pop(0)
            self.reply(503, b"<Error><Code>SlowDown</Code><Message>Reduce your request rate.</Message></Error>")
        elif "list-type" in query:
            self.list(query["prefix"][0])
        elif "uploads" in query:
            self.reply(200, b"<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>")
        elif "partNumber" in query:
            bucket.parts[int(query["partNumber"][0])] = body
            self.reply(200)
        elif self.command == "POST":
            bucket.objects[key] = b"".join(bucket.parts[int(one)] for one in re.findall(rb"<PartNumber>(\d+)", body))
            self.reply(200, b'<CompleteMultipartUploadResult><ETag>"1"</ETag></CompleteMultipartUploadResult>')
        elif self.command == "PUT":
            bucket.objects[key] = body
            self.reply(200)
        elif key not in bucket.objects:
            self.reply(404, b"<Error><Code>NoSuchKey</Code></Error>")
        elif self.command == "DELETE":
            del bucket.objects[key]
            self.reply(204)
        else:
            self.download(bucket.objects[key])

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = serve

    def list(self, prefix):
        entry = "<Contents><Key>{}</Key><Size>{}</Size><LastModified>2027-01-01T00:00:00Z</LastModified></Contents>"
        objects = sorted(self.server.objects.copy().items())
        entries = [entry.format(key, len(content)) for key, content in objects if key.startswith(prefix)]
        self.reply(200, f"<ListBucketResult>{''.join(entries)}</ListBucketResult>".encode())

    def download(self, content):
        wanted = re.match(r"bytes=(\d+)-", self.headers.get("Range", ""))
        if not wanted:
            return self.reply(200, content, sent_bytes=self.server.cut_after_bytes)
        content_range = ("Content-Range", f"bytes {wanted[1]}-{len(content) - 1}/{len(content)}")
        return self.reply(206, content[int(wanted[1]) :], [content_range], self.server.cut_after_bytes)


@pytest.fixture
def bucket(site):
    with http.server.ThreadingHTTPServer((HOST, site.port()), Handler) as server:
        server.objects = {}
        server.parts = {}
        server.requests = []
        server.throttled = []
        server.cut_after_bytes = None
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        site.env["AWS_ENDPOINT_URL"] = f"http://{HOST}:{server.server_port}"
        site.env |= {"AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b"}
        yield server
        server.shutdown()


def test_a_burst_of_slow_down_fails_no_backup_and_no_restore(site, bucket):
    member = site.member().start("--backup-to", URL, OFTEN, "--backup-keep=1")
    for number in range(9):
        member.put(f"key{number}", random.Random(number).randbytes(1 << 20))

    bucket.throttled = ["partNumber=2"] * FAILURES_IN_A_ROW + ["GET .*/full-"] * FAILURES_IN_A_ROW
    member.run("backup", "now")
    assert not bucket.throttled and metric(member, FAILURES) == 0
    keys = member.keys()
    member.kill()

    bucket.throttled = ["list-type"] * FAILURES_IN_A_ROW
    assert restored(site, URL).keys() == keys
    assert not bucket.throttled


def test_a_restored_member_serves_only_once_its_revision_is_recorded(site, bucket):
    member = site.member().start("--backup-to", URL)
    member.run("backup", "now")
    member.kill()
    copy = site.member()
    site.run("backup", "restore", URL, *copy.identity())

    bucket.throttled = ["PUT .*/revision-"] * 1000
    copy.launch("--backup-to", URL)
    until(lambda: len(bucket.throttled) < 1000)
    copy.kill()

    # The pauses between these add up to more than an ordinary start waits.
    bucket.throttled = ["PUT .*/revision-"] * 2 * FAILURES_IN_A_ROW
    copy.start("--backup-to", URL)
    assert "cluster/revision-001000000000" in bucket.objects


def test_a_download_resumes_however_often_it_is_cut(site, bucket):
    member = site.member().start("--backup-to", URL)
    member.put("key", random.Random(1).randbytes(70_000))
    member.run("backup", "now")
    keys = member.keys()
    member.kill()

    bucket.cut_after_bytes = 70_000 // FAILURES_IN_A_ROW
    assert restored(site, URL).keys() == keys


def test_a_leader_checks_its_full_backup_without_downloading_it(site, bucket):
    member = site.member().start("--backup-to", URL, OFTEN)
    member.run("backup", "now")
    bucket.requests.clear()

    until(lambda: sum(request.startswith("HEAD ") for request in bucket.requests) >= 3)
    assert not [request for request in bucket.requests if re.match("GET .*/full-", request)]


def test_foreign_keys_and_empty_variables_stop_nothing(site, bucket):
    for name in "a//b", "/a", "a/../b", "./a", "a&#x1;b", "a&#9;b", "folder/":
        bucket.objects[f"cluster/{name}"] = b"foreign"
    names = "SESSION_TOKEN REGION ENDPOINT_URL_S3 CHECKSUM_ALGORITHM SERVER_SIDE_ENCRYPTION TIMEOUT CA_BUNDLE"
    site.env |= {f"AWS_{name}": "" for name in names.split()}

    member = site.member().start("--backup-to", URL, OFTEN)
    saved(site, URL, member.put("key", "value"))
    assert restored(site, URL).keys() == member.keys()
    site.run("backup", "verify", URL)
