"""Metrics, through OpenTelemetry's SDK and its exporter for OTLP. ``test_metrics.py`` runs these tests."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator

import pytest
from opentelemetry.exporter.otlp.proto.http.metric_exporter import OTLPMetricExporter
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import PeriodicExportingMetricReader

from folkmoot import Client, Leadership, NoInstances, Tick
from folkmoot.otel import instrument

from .conftest import eventually
from .otlp import Receiver, receiving
from .testd import Store


class Exported:
    """The values that arrive at the receiver."""

    def __init__(self, provider: MeterProvider, receiver: Receiver) -> None:
        self.provider = provider
        self.receiver = receiver

    def value(self, metric: str, **attributes: str) -> float | None:
        self.provider.force_flush()
        found = self.receiver.metrics().get(f"folkmoot.{metric}")
        for point in [*found.sum.data_points, *found.gauge.data_points] if found else []:
            if {pair.key: pair.value.string_value for pair in point.attributes} == attributes:
                return float(point.as_double)
        return None

    async def reaches(self, wanted: float, metric: str, **attributes: str) -> None:
        async def has_value() -> bool:
            return self.value(metric, **attributes) == wanted

        await eventually(f"{metric} {attributes} = {wanted}", has_value)


@pytest.fixture
def exported() -> Iterator[Exported]:
    with receiving() as receiver:
        reader = PeriodicExportingMetricReader(OTLPMetricExporter(f"{receiver.url}/v1/metrics"))
        provider = MeterProvider([reader])
        instrument(meter_provider=provider)
        yield Exported(provider, receiver)
        provider.shutdown()


@pytest.fixture
async def client(folkmoot_server: Store, name: str) -> AsyncIterator[Client]:
    """A client of one kind of store: counters last as long as the process, so each test runs only once."""
    async with Client(folkmoot_server.endpoint, namespace=f"{name}/", request_timeout=20) as client:
        yield client


async def test_waits_for_a_lock_are_counted_also_when_cancelled(client: Client, exported: Exported) -> None:
    async def wait() -> None:
        async with client.lock("metered"):
            pass

    async with client.lock("metered"):
        assert exported.value("session.open", state="active")
        waiter = asyncio.create_task(wait())
        await exported.reaches(1, "lock.waiting", name="metered")
        waiter.cancel()
        await exported.reaches(0, "lock.waiting", name="metered")

    assert exported.value("lock.waits", name="metered", outcome="acquired") == 1
    assert exported.value("lock.waits", name="metered", outcome="abandoned") == 1
    assert exported.value("lock.wait.time", name="metered")
    time = exported.receiver.metrics()["folkmoot.lock.wait.time"]
    assert time.unit == "s"
    assert time.sum.is_monotonic


async def test_a_leadership_counts_while_it_lasts(client: Client, exported: Exported) -> None:
    async def work(_: Leadership) -> float | None:
        return exported.value("election.leading", name="metered")

    assert await client.lead("metered", work) == 1
    await exported.reaches(0, "election.leading", name="metered")


async def test_runs_are_counted_by_outcome(client: Client, exported: Exported) -> None:
    failures = [False, True]

    async def work(_: Tick) -> None:
        if not failures:
            await asyncio.Event().wait()
        if failures.pop():
            raise ValueError

    job = asyncio.create_task(client.every("metered", "10ms", work))
    await exported.reaches(1, "job.runs", name="metered", outcome="succeeded")
    await exported.reaches(1, "job.running", name="metered")
    job.cancel()
    await asyncio.wait([job])
    await exported.reaches(1, "job.runs", name="metered", outcome="interrupted")
    assert exported.value("job.runs", name="metered", outcome="failed") == 1


async def test_only_a_release_in_use_is_reported(client: Client, exported: Exported) -> None:
    config = client.config("metered")
    await config.publish({"a": "1"})
    async with config.typed(dict):
        await exported.reaches(1, "config.release", name="metered")
        await config.publish({"a": "2"})
        await exported.reaches(2, "config.release", name="metered")
        assert exported.value("config.release.age", name="metered")
    await exported.reaches(0, "config.release", name="metered")


async def test_picks_are_counted_by_outcome(client: Client, exported: Exported) -> None:
    registry = client.registry("prod")
    with pytest.raises(NoInstances):
        (await registry.balancer("metered")).pick()
    async with registry.register("metered", port=80, host="10.0.0.1"):
        balancer = await registry.balancer("metered")
        balancer.pick()
        balancer.pick()

    assert exported.value("balancer.picks", name="metered", outcome="no_instance") == 1
    assert exported.value("balancer.picks", name="metered", outcome="picked") == 2
