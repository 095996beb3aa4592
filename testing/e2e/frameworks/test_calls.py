"""The scenarios that Go's transport and the adapters for httpx, requests, fetch and axios all pass."""

import contextlib
import itertools
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from calls import CLIENTS, Caller, World

from harness import Site, until

EJECTION_FAILURES = 5
EJECTION_SECONDS = 30
ATTEMPTS = 3
CANCELLABLE = ["go", "httpx-async", "fetch", "axios"]
KEY = {"Idempotency-Key": "1"}


@pytest.fixture(scope="module")
def world():
    with Site() as site:
        yield World(site)


@pytest.fixture(scope="module")
def processes(world):
    return {client: world.spawn(client) for client in CLIENTS}


@pytest.fixture
def with_each_client(world, processes):
    """Runs a scenario for all clients at once, each with a service of its own."""

    def run(scenario, clients=CLIENTS):
        with ThreadPoolExecutor(len(clients)) as pool:
            runs = {client: pool.submit(scenario, Caller(world, client, processes[client])) for client in clients}
        for client, done in runs.items():
            if done.exception():
                raise AssertionError(f"scenario failed client={client}") from done.exception()

    return run


def assert_names_service(caller, answer):
    assert answer["is_own_error"] and caller.service in answer["error"], answer


def assert_not_ejected(caller, suspect):
    suspect.behaviour = "ok"
    before = len(suspect.received)
    assert caller.failures(4) == []
    assert len(suspect.received) > before


def test_a_request_keeps_its_host_headers_and_body_and_reuses_its_connection(with_each_client):
    def scenario(caller):
        backend = caller.instance()
        traceparent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"

        assert caller.failures(10, "POST", "/a%20b?c=d", headers={"traceparent": traceparent}, body="text") == []

        seen = {(one.path, one.headers["Host"], one.headers["traceparent"], one.body) for one in backend.received}
        assert seen == {("/a%20b?c=d", caller.service, traceparent, b"text")}
        # A client may start its next request just before it has put the connection back.
        assert len({one.peer for one in backend.received}) <= 3

    with_each_client(scenario)


def test_bodies_stream_in_both_directions(with_each_client):
    def scenario(caller):
        backend = caller.instance("events")

        answer = caller.call("POST", chunks=["one", "two"], first_chunk=True)

        assert answer.get("body") == "first", answer
        [request] = backend.received
        assert request.body == b"onetwo"
        assert request.headers["Transfer-Encoding"] == "chunked"

    with_each_client(scenario)


def test_lb_11_a_request_that_was_not_sent_goes_to_another_instance(with_each_client):
    def scenario(caller):
        caller.instance().kill()
        caller.instance().kill()
        alive = caller.instance()

        assert caller.failures(10, "POST", body="text") == []
        assert [one.body for one in alive.received] == [b"text"] * 10

    with_each_client(scenario)


def test_lb_11_only_a_repeatable_request_is_sent_again_after_it_reached_an_instance(with_each_client):
    cases = [(method, {}, ATTEMPTS) for method in ("GET", "HEAD", "OPTIONS")]
    for method in "POST", "PUT", "PATCH", "DELETE":
        cases.append((method, {"body": "text"}, 1))
        cases.append((method, {"body": "text", "headers": {"Idempotency-Key": ""}}, 1))
        cases.append((method, {"body": "text", "headers": KEY}, ATTEMPTS))
    cases.append(("POST", {"chunks": ["text"], "headers": KEY}, 1))

    def scenario(caller):
        backends = [caller.instance("cut") for _ in range(ATTEMPTS + 1)]
        for number, (method, options, expected) in enumerate(cases):
            assert_names_service(caller, caller.call(method, f"/{number}", **options))

            bodies = [[one.body for one in backend.received if one.path == f"/{number}"] for backend in backends]
            body = b"text" if options else b""
            assert [copies for copies in bodies if copies] == [[body]] * expected, (method, options)

    with_each_client(scenario)


@pytest.mark.parametrize("behaviour", ["unavailable", "cut_body", "cut_chunks"])
def test_lb_12_a_bad_response_is_not_retried_and_five_eject_the_instance(with_each_client, behaviour):
    def scenario(caller):
        bad = caller.instance(behaviour)
        caller.instance()
        caller.instance()

        assert len(caller.failures(24)) == EJECTION_FAILURES
        assert len(bad.received) == EJECTION_FAILURES

    with_each_client(scenario)


@pytest.mark.parametrize(
    ("behaviour", "options"),
    [
        ("not_found", {}),
        ("events", {"first_chunk": True}),
        ("ok", {"method": "POST", "chunks": ["one"], "break_upload": True}),
    ],
)
def test_lb_12_what_the_caller_does_ejects_no_instance(with_each_client, behaviour, options):
    def scenario(caller):
        # The round robin begins with the lower id. The other instance must work, or nothing would be ejected.
        suspect, _ = sorted([caller.instance(), caller.instance()], key=lambda backend: str(backend.port))
        suspect.behaviour = behaviour

        for _ in range(EJECTION_FAILURES + 1):
            caller.call(**options)
            assert caller.failures(1) == []

        assert_not_ejected(caller, suspect)

    with_each_client(scenario)


def test_a_timeout_or_a_cancellation_ends_the_call(with_each_client):
    def scenario(caller):
        backends = [caller.instance(), caller.instance()]
        assert caller.failures(1) == []
        for backend in backends:
            backend.behaviour = "hang"

        assert "error" in caller.call(path="/timeout", timeout=0.3)
        if caller.client in CANCELLABLE:
            assert "error" in caller.call(path="/cancel", cancel=0.1)

        paths = [one.path for backend in backends for one in backend.received]
        assert len(paths) == len(set(paths))

    with_each_client(scenario)


def test_lb_12_a_cancellation_ejects_no_instance(with_each_client):
    def scenario(caller):
        suspect = caller.instance()
        caller.instance()
        assert caller.failures(2) == []

        suspect.behaviour = "hang"
        caller.failures(2 * EJECTION_FAILURES + 2, cancel=0.05)

        assert_not_ejected(caller, suspect)

    with_each_client(scenario, CANCELLABLE)


@pytest.mark.nightly
@pytest.mark.parametrize(("behaviour", "is_ejected"), [("hang", True), ("stall_body", True), ("events", False)])
def test_lb_12_timeouts_eject_an_instance_unless_it_sends_events(with_each_client, behaviour, is_ejected):
    def scenario(caller):
        caller.instance(behaviour)
        caller.instance()

        failures = caller.failures(14, timeout=2)

        assert len(failures) == (EJECTION_FAILURES if is_ejected else 7)

    with_each_client(scenario)


def test_lb_13_a_certificate_must_name_the_service(with_each_client):
    def scenario(caller):
        caller.service = f"tls-{caller.client}"
        impostor = caller.instance(tls=caller.world.address_tls)
        genuine = caller.instance(tls=caller.world.service_tls)

        # On a busy machine, the first handshake of a process can outlast the connection timeout.
        until(lambda: caller.failures(1, scheme="https") == [])
        genuine.received.clear()

        assert caller.failures(4, "POST", scheme="https", body="text") == []
        assert impostor.received == []
        assert len(genuine.received) == 4

    with_each_client(scenario)


def test_lb_13_a_redirect_reaches_only_the_named_service(with_each_client):
    def scenario(caller):
        backend = caller.instance("redirect")
        other = caller.world.backend()
        caller.world.register(f"{caller.service}-admin", other)

        answer = caller.call("POST", "/?/next", body="text")
        assert answer.get("status") == 200, answer
        # axios doesn't report the final URL.
        assert caller.client == "axios" or answer["url"] == f"http://{caller.service}/next"
        assert [one.body for one in backend.received] == [b"text", b"text"]

        assert caller.failures(1, path=f"/?http://{caller.service}-admin/")
        assert caller.failures(1, url=f"http://{caller.service}-admin/")
        assert other.received == []

    with_each_client(scenario)


def test_an_error_is_the_clients_own_and_names_the_service_and_the_cause(with_each_client):
    def scenario(caller):
        answer = caller.call()
        assert_names_service(caller, answer)
        assert "no instance" in answer["error"]

        dead = caller.world.backend()
        dead.kill()
        caller.world.register(caller.service, dead)
        until(lambda: str(dead.port) in caller.call()["error"])
        assert_names_service(caller, caller.call())

    with_each_client(scenario)


class Steady:
    """Three instances of one service, which all clients call without a pause."""

    def __init__(self, world, processes):
        self.world = world
        self.service = f"steady-{next(world.numbers)}"
        self.callers = [Caller(world, client, processes[client], self.service) for client in CLIENTS]
        self.instances = [self.start() for _ in range(3)]
        self.failures = {client: [] for client in CLIENTS}

    def start(self):
        backend = self.world.backend()
        return backend, self.world.register(self.service, backend)

    @contextlib.contextmanager
    def calling(self, **options):
        stop = threading.Event()
        self.calls = dict.fromkeys(CLIENTS, 0)

        def call(caller):
            for number in itertools.count():
                if stop.wait(0.005):
                    return
                self.failures[caller.client] += caller.failures(1, path=f"/{caller.client}/{number}", **options)
                self.calls[caller.client] += 1

        with ThreadPoolExecutor(len(CLIENTS)) as pool:
            runs = [pool.submit(call, caller) for caller in self.callers]
            try:
                self.wait_for_calls(6)
                yield
            finally:
                stop.set()
        for run in runs:
            run.result()

    def wait_for_calls(self, count):
        before = dict(self.calls)
        until(lambda: all(self.calls[client] >= before[client] + count for client in CLIENTS), 120)

    def failure_counts(self):
        return {len(failures) for failures in self.failures.values()}


@pytest.fixture
def steady(world, processes):
    return Steady(world, processes)


def test_no_call_fails_when_an_instance_is_killed(steady):
    with steady.calling():
        steady.instances[0][0].kill()
        steady.wait_for_calls(20)

    assert steady.failure_counts() == {0}, steady.failures


@pytest.mark.parametrize("seconds", [0, pytest.param(30, marks=pytest.mark.nightly)])
def test_no_call_fails_while_the_store_is_down(steady, seconds):
    with steady.calling(method="POST"):
        steady.world.member.kill()
        try:
            time.sleep(seconds)
            steady.wait_for_calls(20)
        finally:
            steady.world.member.start()

    assert steady.failure_counts() == {0}, steady.failures


@pytest.mark.nightly
def test_no_call_fails_in_a_rolling_restart(steady):
    with steady.calling(method="POST"):
        for backend, registration in steady.instances:
            registration.drain(2)
            backend.kill()
            registration.deregister()
            successor, _ = steady.start()
            until(lambda new=successor: {one.path.split("/")[1] for one in new.received} == set(CLIENTS))

    assert steady.failure_counts() == {0}, steady.failures


@pytest.mark.nightly
def test_only_calls_on_open_connections_fail_when_a_machine_vanishes(steady):
    backend, _ = steady.instances[0]
    with steady.calling(method="POST", timeout=5):
        backend.vanish()
        steady.wait_for_calls(60)

    for client, failures in steady.failures.items():
        connections = {one.peer for one in backend.received if one.path.startswith(f"/{client}/")}
        assert len(failures) <= len(connections), (client, failures)


@pytest.mark.nightly
def test_five_calls_of_each_caller_fail_when_an_instance_starts_to_answer_503(steady):
    with steady.calling():
        steady.instances[0][0].behaviour = "unavailable"
        began = time.monotonic()
        steady.wait_for_calls(30)

    ejections_max = 1 + (time.monotonic() - began) // EJECTION_SECONDS
    for count in steady.failure_counts():
        assert EJECTION_FAILURES <= count <= EJECTION_FAILURES * ejections_max, steady.failures
