"""Spans and ``traceparent`` through OpenTelemetry. Only ``folkmoot.otel`` imports this module."""

from __future__ import annotations

from collections.abc import Callable, Generator
from contextlib import contextmanager

from opentelemetry import trace
from opentelemetry.context import Context

from . import _native, _tracing
from ._errors import FolkmootError


def install(tracer: trace.Tracer) -> None:
    """Create spans with this tracer, and let all further calls carry the current span."""
    _tracing.spans = _Spans(tracer)
    _native._trace_with(_traceparent)


def _traceparent() -> str | None:
    # Not the application's propagator: a member reads only this format, and needs no baggage.
    span = trace.get_current_span().get_span_context()
    if not span.is_valid:
        return None
    return f"00-{span.trace_id:032x}-{span.span_id:016x}-{span.trace_flags:02x}"


def _record_failure(span: trace.Span, error: BaseException) -> None:
    span.record_exception(error)
    span.set_attribute("error.type", error.code if isinstance(error, FolkmootError) else type(error).__name__)
    span.set_status(trace.StatusCode.ERROR, str(error))


@contextmanager
def _current(span: trace.Span) -> Generator[None]:
    with trace.use_span(span, end_on_exit=True, record_exception=False, set_status_on_exception=False):
        try:
            yield
        except BaseException as error:
            # OpenTelemetry ignores a cancellation, which is how a lost claim or a time limit ends the work.
            _record_failure(span, error)
            raise


class _Spans(_tracing.Spans):
    def __init__(self, tracer: trace.Tracer) -> None:
        self._tracer = tracer

    @contextmanager
    def lock_wait(self, name: str, mode: str) -> Generator[None]:
        attributes = {"folkmoot.name": name, "folkmoot.lock.mode": mode}
        with _current(self._tracer.start_span("folkmoot.lock.wait", attributes=attributes)):
            yield

    @contextmanager
    def tick(self, name: str, time_ms: int, attempt: int, check: Callable[[], None]) -> Generator[None]:
        attributes: dict[str, str | int] = {
            "folkmoot.name": name,
            "folkmoot.tick.time_ms": time_ms,
            "folkmoot.tick.attempt": attempt,
        }
        # Each tick begins a trace, because a job outlives the span in which it was started.
        span = self._tracer.start_span("folkmoot.tick", Context(), attributes=attributes)
        with _current(span):
            yield
            try:
                check()
            except FolkmootError as lost:
                _record_failure(span, lost)
