"""What only the adapters for httpx and requests have: forks, lifecycles and their options."""

import asyncio
import copy
import io
import os
import shutil
import socket
import subprocess
import sys
from array import array
from contextlib import ExitStack, closing, suppress

import folkmoot
import folkmoot.httpx
import folkmoot.requests
import folkmoot.sync
import httpx
import pytest
import requests
from calls import World

from harness import HOST, Site, until


@pytest.fixture(scope="module")
def world():
    with Site() as site:
        yield World(site)


def with_httpx(service, **options):
    return httpx.Client(transport=folkmoot.httpx.Transport(service, **options), trust_env=False)


def with_requests(service, **options):
    session = requests.Session()
    session.mount(f"http://{service}/", folkmoot.requests.Adapter(service, **options))
    return session


each_client = pytest.mark.parametrize("make", [with_httpx, with_requests])


@each_client
@pytest.mark.filterwarnings("ignore:.*use of fork.*:DeprecationWarning")
def test_a_forked_child_has_its_own_balancer_and_connections(world, make, monkeypatch):
    monkeypatch.setenv("FOLKMOOT_ENDPOINTS", world.member.endpoint)
    service = f"forked-{next(world.numbers)}"
    backend = world.backend()
    world.register(service, backend)

    with make(service) as http:
        http.get(f"http://{service}/")
        child = os.fork()
        if child == 0:
            try:
                http.get(f"http://{service}/")
                http.close()
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        http.get(f"http://{service}/")

    before, in_child, after = (one.peer for one in backend.received)
    assert before == after != in_child


@each_client
def test_a_lifecycle_supplies_its_environment_and_namespace_also_after_a_close(world, make, monkeypatch):
    monkeypatch.setenv("FOLKMOOT_ENDPOINTS", world.member.endpoint)
    service = f"scoped-{next(world.numbers)}"
    world.register(service, world.backend("unavailable"))
    registry = world.client.in_environment("prod").registry("shop")
    registry.register(service, host=HOST, port=world.backend().port, id="prod")
    lifecycle = folkmoot.sync.Lifecycle("caller", environment="prod", namespace="shop")

    with make(service, lifecycle=lifecycle) as http:
        for _ in range(2):
            assert http.get(f"http://{service}/").status_code == 200
            lifecycle.close()


def test_each_transport_takes_the_registry_of_either_client(world):
    world.register("either", world.backend())

    async def call():
        async with folkmoot.Client(world.member.endpoint) as client:
            with with_httpx("either", registry=client.registry()) as http:
                assert http.get("http://either/").text == "ok"
        transport = folkmoot.httpx.AsyncTransport("either", registry=world.client.registry())
        async with httpx.AsyncClient(transport=transport, trust_env=False) as http:
            assert (await http.get("http://either/")).text == "ok"

    asyncio.run(call())


@each_client
def test_a_header_is_the_key_of_a_ring_hash(world, make):
    service = f"hashed-{next(world.numbers)}"
    backends = [world.backend() for _ in range(3)]
    for backend in backends:
        world.register(service, backend)

    with make(service, registry=world.client.registry(), policy="ring_hash", hash_header="X-User") as http:
        for user in [*range(20), *range(20)]:
            http.get(f"http://{service}/", headers={"x-user": str(user)})

    users = [{one.headers["X-User"] for one in backend.received} for backend in backends]
    assert sum(map(len, users)) == 20
    assert max(map(len, users)) < 20


@each_client
def test_a_request_waits_for_a_hanging_store_only_until_its_own_timeout(world, make):
    with (
        socket.create_server((HOST, 0)) as silent,
        closing(folkmoot.sync.Client(f"{HOST}:{silent.getsockname()[1]}")) as client,
        make("waiting", registry=client.registry()) as http,
        pytest.raises((httpx.ConnectTimeout, requests.ConnectTimeout), match='"waiting": store has not listed'),
    ):
        http.get("http://waiting/", timeout=0.05)


def test_requests_that_give_up_early_still_reach_the_cache(world, tmp_path):
    member = world.site.member().start()
    with (
        folkmoot.sync.Client(member.endpoint) as client,
        client.registry().register("cached", host=HOST, port=world.backend().port, id="one", drain=0),
        with_httpx("cached", registry=client.registry(), cache_dir=tmp_path) as http,
    ):
        http.get("http://cached/")
        saved = shutil.copytree(tmp_path, world.site.folder / "cache")
    member.kill()

    with closing(folkmoot.sync.Client(member.endpoint, request_timeout=1)) as client:
        transport = folkmoot.httpx.AsyncTransport("cached", registry=client.registry(), cache_dir=saved)

        async def call():
            # Connections must not outlive their event loop.
            http = httpx.AsyncClient(transport=transport, trust_env=False, headers={"Connection": "close"})
            with suppress(asyncio.TimeoutError):
                return await asyncio.wait_for(http.get("http://cached/"), 0.3)

        assert until(lambda: asyncio.run(call())).text == "ok"


def test_httpx_without_its_private_attribute_only_loses_a_shortcut(monkeypatch):
    assert folkmoot.httpx._can_patch()
    monkeypatch.delattr(type(httpx.URL()._uri_reference), "_replace")
    assert not folkmoot.httpx._can_patch()


def test_a_file_that_was_not_read_yet_goes_to_another_instance(world):
    dead = world.backend()
    dead.kill()
    alive = world.backend()
    for backend in dead, alive:
        world.register("files", backend)
    content = b"text" * 50_000

    with with_requests("files", registry=world.client.registry()) as http:
        for _ in range(2):
            http.put("http://files/", data=io.BytesIO(content))

    assert [one.body for one in alive.received] == [content] * 2


def test_a_body_arrives_as_in_a_direct_call(world):
    backend = world.backend()
    world.register("bodies", backend)
    registry = world.client.registry()

    async def chunks():
        for chunk in b"a", None, b"b":
            yield chunk

    async def post():
        async with httpx.AsyncClient(transport=folkmoot.httpx.AsyncTransport("bodies", registry=registry)) as http:
            await http.post("http://bodies/", content=chunks())

    asyncio.run(post())
    with with_httpx("bodies", registry=registry) as http:
        http.post("http://bodies/", content=iter([b"a", None, b"b"]))
    with with_requests("bodies", registry=registry) as http:
        http.post("http://bodies/", data=iter([b"a", None, b"b"]))
        http.post("http://bodies/", data=array("B", b"ab"))

    assert [one.body for one in backend.received] == [b"ab"] * 4


def test_requests_does_not_retry_a_timeout_while_sending(world):
    registry = world.client.registry()
    beyond_buffers = bytes(64 * 1024 * 1024)

    with ExitStack() as stack:
        for _ in range(2):
            port = stack.enter_context(socket.create_server((HOST, 0))).getsockname()[1]
            stack.enter_context(registry.register("deaf", host=HOST, port=port, id=str(port), drain=0))
        http = stack.enter_context(with_requests("deaf", registry=registry))
        # Opens the balancer, so that the short timeout doesn't also limit the wait for the store.
        with pytest.raises(requests.ReadTimeout):
            http.get("http://deaf/", timeout=(None, 0.01))

        with pytest.raises(requests.ConnectionError, match=r'tried=[^,]+ error=".*timed out'):
            http.post("http://deaf/", data=beyond_buffers, headers={"Idempotency-Key": "1"}, timeout=0.1)


def test_an_error_of_requests_has_the_usual_class_names(world):
    dead = world.backend()
    dead.kill()
    world.register("dead", dead)

    with (
        with_requests("dead", registry=world.client.registry()) as http,
        pytest.raises(requests.ConnectionError, match=r'error="HTTPConnectionPool\(.*\bHTTPConnection\b'),
    ):
        http.get("http://dead/")


def test_a_copy_of_an_adapter_is_refused():
    with pytest.raises(TypeError, match="mount a new one"):
        copy.deepcopy(with_requests("inventory"))


def test_a_transport_refuses_other_hosts(world):
    backend = world.backend()
    with with_httpx("named", registry=world.client.registry()) as http:
        with pytest.raises(httpx.ConnectError, match="host of the URL is not the service"):
            http.get(f"http://{HOST}:{backend.port}/")
        assert backend.received == []


@each_client
@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"polcy": "p2c"}, "polcy"),
        ({"policy": "fastest"}, "policy"),
        ({"policy": "ring_hash"}, "hash_header"),
        ({"attempts": 0}, "at least 1"),
        ({"registry": "default"}, "must be a Registry"),
    ],
)
def test_a_bad_option_fails_before_the_first_request(make, options, message):
    with pytest.raises((TypeError, ValueError), match=message):
        make("inventory", **options)


@pytest.mark.parametrize("adapter", [folkmoot.httpx.Transport, folkmoot.requests.Adapter])
@pytest.mark.parametrize("service", ["http://inventory", "inventory:8080", "inventory/", "inventory "])
def test_a_service_must_be_a_host_name(adapter, service):
    with pytest.raises(ValueError, match="must be a name such as inventory"):
        adapter(service)


def test_the_package_imports_neither_library():
    program = "import sys, folkmoot, folkmoot.sync; assert not {'httpx', 'requests'} & set(sys.modules)"
    subprocess.run([sys.executable, "-c", program], check=True)
