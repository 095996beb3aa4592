"""Services and checks in Consul's format have Consul's meaning, in requests and in files."""

import queue
import signal
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from stage import PATIENCE, until


def serve(stage, respond):
    """Returns the URL of a server. `respond` maps a request to a status and a location."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            status, location = respond(self)
            self.send_response_only(status)
            self.send_header("Location", location)
            self.end_headers()

        do_POST = do_GET

    server = stage.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
    threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
    stage.callback(server.shutdown)
    return f"http://127.0.0.1:{server.server_port}"


def statuses(stage):
    return {id: check["Status"] for id, check in stage.api("/v1/agent/checks").body.items()}


def test_redirects_lead_only_to_allowed_targets_and_take_no_secret_to_another_host(stage):
    arrivals = {}

    def respond(request):
        path, _, location = request.path[1:].partition("?")
        if location:
            return int(path), location
        arrivals[path] = (request.command, request.body, request.headers["Authorization"])
        return 200, ""

    url = serve(stage, respond)

    def check(id, path, **options):
        target = url.replace("//", "//u:p%40@") + path
        return {"id": id, "http": target, "interval": "1s", "timeout": "1m", "status": "warning", **options}

    from_file = [
        check("get", "/303?get", method="POST", body="b"),
        check("post", "/307?post", method="POST", body="b"),
        check("link-local", "/302?http://[fe80::1]/"),
    ]
    stage.write("d/a.json", {"service": {"name": "file", "checks": from_file}})
    stage.start_agent("--services-dir=d")
    from_request = [
        check("nine", "/301?" * 9 + "nine"),
        check("ten", "/301?" * 10 + "ten"),
        check("other", f"/308?{url.replace('127.0.0.1', 'localhost')}/other"),
        check("agent", f"/302?/302?http://127.0.0.1:{stage.http}/livez"),
    ]
    stage.register(Name="request", Checks=from_request)

    until(lambda: "warning" not in statuses(stage).values())
    secret = "Basic dTpwQA=="
    assert arrivals == {
        "get": ("GET", b"", secret),
        "post": ("POST", b"b", secret),
        "nine": ("GET", b"", secret),
        "other": ("GET", b"", None),
    }
    assert {id for id, status in statuses(stage).items() if status == "passing"} == set(arrivals)
    until(lambda: stage.log("agent").count("target not allowed") == 2)


def test_each_result_sets_the_status_and_a_short_failure_removes_nothing(stage):
    results = iter([200, 500, 500, 200])
    seen = queue.Queue()

    def respond(_):
        seen.put(statuses(stage).get("service:db"))
        return next(results, 200), ""

    stage.start_agent()
    check = {"HTTP": serve(stage, respond), "Interval": "1s", "DeregisterCriticalServiceAfter": "1ms"}
    stage.register(Name="db", Check=check)
    assert [seen.get(timeout=PATIENCE) for _ in range(5)] == ["critical", "passing", "critical", "critical", "passing"]


@pytest.mark.nightly
def test_a_failure_of_a_minute_removes_the_instance(stage):
    stage.start_agent()
    start = time.monotonic()
    for name, check in ("ttl", {"TTL": "1s"}), ("tcp", {"TCP": f":{stage.front}", "Interval": "1s"}):
        stage.register(Name=name, Check=check | {"Status": "passing", "DeregisterCriticalServiceAfter": "1s"})

    until(lambda: len(statuses(stage)) < 2)
    assert time.monotonic() - start >= 60
    until(lambda: stage.cli("registry", "list") == "")


def test_a_second_registration_keeps_statuses_and_other_checks(stage):
    stage.start_agent()
    stage.register(Name="a", Checks=[{"CheckID": id, "TTL": "1h", "Status": "passing"} for id in "xy"])
    stage.api("/v1/agent/service/maintenance/a?enable=true", "")

    changed = {"Name": "a", "Port": 1, "Check": {"CheckID": "x", "TTL": "2h"}}
    stage.register(**changed)
    assert statuses(stage) == {"x": "passing", "y": "passing", "_service_maintenance:a": "critical"}
    stage.api("/v1/agent/service/register?replace-existing-checks", changed)
    assert statuses(stage) == {"x": "passing"}


def test_each_file_of_a_directory_is_used_reported_once_or_refused(stage):
    stage.write("d/a.json", {"check": {"id": "extra", "service_id": "web", "ttl": "1h"}})
    stage.write("d/consul.hcl", 'encrypt = "SECRET"')
    stage.write("d/empty.json", "")
    stage.write("d/web.hcl", 'service { name = "web", connect { sidecar_service {} } check { ttl = "1h" } }')
    stage.write("d/web.yaml", "")
    stage.start_agent("--services-dir=d")
    assert set(statuses(stage)) == {"service:web", "extra"}

    for text, error in [
        ('check { name = "serfHealth" ttl = "1h" }', "reserved"),
        ('check { name = "c" service_id = "db" ttl = "1h" }', "no file defines"),
        ('service { name = "db" prot = 1 }', "prot"),
        ('name = "db"', "top level"),
        ('servce { name = "db" }', "servce"),
        ("\ntoken = SECRET", "line=2"),
        ("a = " + "[" * 100_000, "nest at most"),
        (" " * 3_000_000, "too large"),
    ]:
        stage.write("d/new.hcl", text)
        stage.agent.send_signal(signal.SIGHUP)
        until(lambda error=error: error in stage.log("agent"))
    stage.write("d/new.hcl", 'services { name = "a" } services { name = "b" }')
    stage.agent.send_signal(signal.SIGHUP)
    until(lambda: stage.service_names() == ["a", "b", "web"])

    log = stage.log("agent")
    assert [log.count(word) for word in ('"encrypt"', '"connect"', "web.yaml", "SECRET")] == [1, 1, 1, 0]
