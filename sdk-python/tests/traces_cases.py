"""Traces, through OpenTelemetry's SDK and a real member. ``test_traces.py`` runs these tests."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import grpc
import pytest
from opentelemetry import trace
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.proto.trace.v1.trace_pb2 import Span, Status
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor

from folkmoot import Client, DeadlineExceeded, Tick, sync
from folkmoot.otel import instrument

from .conftest import eventually_sync
from .otlp import Receiver, receiving
from .testd import Store

PUT = "etcdserverpb.KV/Put"
TXN = "etcdserverpb.KV/Txn"
WAIT = "folkmoot.lock.wait"
TICK = "folkmoot.tick"


@dataclass
class Traced:
    endpoint: str
    tracer: trace.Tracer
    receiver: Receiver

    def child(self, parent: Span | None, name: str) -> Span:
        """Wait for the first span with this name and parent."""
        parent_id = b"" if parent is None else parent.span_id

        def found() -> list[Span]:
            spans = self.receiver.spans()
            return [span for span in spans if span.name == name and span.parent_span_id == parent_id]

        eventually_sync(f"the span {name}", lambda: bool(found()))
        assert parent is None or found()[0].trace_id == parent.trace_id
        return found()[0]


@pytest.fixture(scope="module")
def member() -> Iterator[Traced]:
    with receiving() as receiver, ThreadPoolExecutor(1) as threads:

        def export(body: bytes, _: object) -> bytes:
            receiver.bodies["/v1/traces"].append(body)
            return b""

        # A member exports only by gRPC.
        handler: grpc.RpcMethodHandler[bytes, bytes] = grpc.unary_unary_rpc_method_handler(export)
        service = "opentelemetry.proto.collector.trace.v1.TraceService"
        collector = grpc.server(threads, [grpc.method_handlers_generic_handler(service, {"Export": handler})])
        address = f"127.0.0.1:{collector.add_insecure_port('127.0.0.1:0')}"
        store = Store(
            "folkmoot", ("--enable-distributed-tracing", f"--distributed-tracing-address={address}")
        )
        collector.start()

        provider = TracerProvider()
        provider.add_span_processor(SimpleSpanProcessor(OTLPSpanExporter(f"{receiver.url}/v1/traces")))
        instrument(tracer_provider=provider)
        yield Traced(store.endpoint, provider.get_tracer("test"), receiver)
        provider.shutdown()
        store.close()
        collector.stop(None)


@pytest.fixture
def traced(member: Traced) -> Traced:
    member.receiver.bodies.clear()
    return member


async def test_concurrent_puts_each_join_their_own_trace(traced: Traced) -> None:
    names = [f"request {number}" for number in range(10)]
    async with Client(traced.endpoint) as client:

        async def serve(name: str) -> None:
            with traced.tracer.start_as_current_span(name):
                await client.put(name, "")

        await asyncio.gather(*map(serve, names))
    for name in names:
        traced.child(traced.child(None, name), PUT)


async def test_a_wait_for_a_lock_is_a_span_that_records_a_timeout(traced: Traced) -> None:
    async with Client(traced.endpoint) as client, client.session() as session:
        with traced.tracer.start_as_current_span("holder"):
            guard = await session.mutex("stock").lock()
        with traced.tracer.start_as_current_span("waiter"), pytest.raises(DeadlineExceeded):
            await client.lock("stock", timeout=0.1)
        with traced.tracer.start_as_current_span("release"):
            await guard.unlock()

    acquired = traced.child(traced.child(None, "holder"), WAIT)
    assert acquired.status.code == Status.STATUS_CODE_UNSET
    traced.child(acquired, TXN)
    traced.child(traced.child(None, "release"), TXN)

    abandoned = traced.child(traced.child(None, "waiter"), WAIT)
    assert abandoned.status.code == Status.STATUS_CODE_ERROR
    attributes = {pair.key: pair.value.string_value for pair in abandoned.attributes}
    assert (attributes["folkmoot.name"], attributes["error.type"]) == ("stock", "DEADLINE_EXCEEDED")
    traced.child(abandoned, "etcdserverpb.Lease/LeaseGrant")


async def test_a_tick_begins_a_trace_and_records_its_failure(traced: Traced) -> None:
    async with Client(traced.endpoint) as client:

        async def work(_: Tick) -> None:
            await client.put("report", "")
            raise ValueError("out of paper")

        with traced.tracer.start_as_current_span("start"):
            job = asyncio.create_task(client.every("report", "1s", work))
        tick = await asyncio.to_thread(traced.child, None, TICK)
        job.cancel()
        await asyncio.wait([job])

    assert (tick.status.code, tick.status.message) == (Status.STATUS_CODE_ERROR, "out of paper")
    traced.child(tick, PUT)
    # The member has exported the put, and so the earlier requests with which the job has claimed its tick.
    start = traced.child(None, "start")
    ended = tick.start_time_unix_nano
    earlier = [span for span in traced.receiver.spans() if span.start_time_unix_nano < ended]
    assert [span.name for span in earlier if span.trace_id == start.trace_id] == ["start"]


def test_the_blocking_client_has_the_same_spans(traced: Traced) -> None:
    with sync.Client(traced.endpoint) as client:

        def work(_: sync.Tick) -> None:
            with client.lock("blocking/lock"):
                client.put("blocking", "")
            raise KeyboardInterrupt

        with pytest.raises(KeyboardInterrupt):
            client.every("blocking/job", "1s", work)

    tick = traced.child(None, TICK)
    traced.child(traced.child(tick, WAIT), TXN)
    traced.child(tick, PUT)
