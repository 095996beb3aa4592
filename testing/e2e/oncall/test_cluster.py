"""The cluster's own problems, in the command, the console and the metric."""

from concurrent.futures import ThreadPoolExecutor

import grpc
from browser import console
from harness import start_all, until
from incidents import Store
from test_metric import problems as series


def starts(found):
    return {(problem["kind"], problem["subject"]["name"]): problem["since_ms"] for problem in found}


def test_one_member_shows_a_lost_quorum_and_a_dead_member_keeps_its_start_through_restarts(site):
    first, second, dead = start_all(site.cluster())
    assert "no problems" in first.run("problems")

    dead.kill()
    second.kill()
    down = ("member-down", dead.name)
    until(lambda: series(first) == {("no-quorum", ""): 1, ("member-down", ""): 2})
    assert Store(first).kinds() == {("no-quorum", ""), down, ("member-down", second.name), ("unchecked", "")}
    no_quorum = Store(first).problems()[0]
    assert no_quorum["cause"].startswith(f"{first.name} cannot reach a majority")
    assert "remedy" not in no_quorum
    before = starts(Store(first).problems())
    assert starts(console(first.url, "problems/list", prefix="")["problems"]) == before

    second.start()
    until(lambda: Store(second).kinds() == {down})
    first.stop()
    first.start()
    until(lambda: starts(Store(first).problems()) == {down: before[down]})
    assert dead.name in first.run("problems", fails=True)

    dead.start()
    until(lambda: not Store(first).problems())


def test_a_login_without_a_quorum_is_a_problem(site):
    first, second = start_all(site.cluster(2))
    first.run("user", "add", "root:secret")
    first.run("auth", "enable")
    assert "unchecked" not in first.run("problems", "--user=root:wrong", fails=True)

    second.kill()

    assert "unchecked" in site.run("--endpoints", first.endpoint, "--user=root:secret", "problems", fails=True)


class StatusDenyingProxy(grpc.GenericRpcHandler):
    """Stands in for the versions of etcd that show their status only to root."""

    def __init__(self, channel):
        self.channel = channel

    def service(self, call):
        def forward(request, context):
            if call.method == "/etcdserverpb.Maintenance/Status":
                context.abort(grpc.StatusCode.PERMISSION_DENIED, "etcdserver: permission denied")
            try:
                return self.channel.unary_unary(call.method)(request)
            except grpc.RpcError as error:
                context.abort(error.code(), error.details())

        return grpc.unary_unary_rpc_method_handler(forward)


def test_a_denied_status_is_a_problem(site):
    with grpc.insecure_channel(site.member().start().endpoint, [("grpc.enable_http_proxy", 0)]) as channel:
        proxy = grpc.server(ThreadPoolExecutor(), [StatusDenyingProxy(channel)])
        port = proxy.add_insecure_port("127.0.0.1:0")
        proxy.start()
        try:
            output = site.run(f"--endpoints=127.0.0.1:{port}", "problems", fails=True)
        finally:
            proxy.stop(grace=None).wait()

    assert "Cannot check the cluster: this user may not read its status" in output
