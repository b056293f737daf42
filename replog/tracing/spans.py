"""Creates the spans of requests.

A write through the leader gives this trace::

    replog.propose          client   all attempts
      replog.propose        server   one attempt, from its arrival to its response
        commit                       queuing, fsync and replication
        apply                        the state machine's batch that contained it

While tracing is off, nothing of OpenTelemetry is imported, and a batch of requests costs one check
of `active`.
"""

from __future__ import annotations

import time
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, Final

from replog.config import check_range
from replog.errors import ConfigError
from replog.system.random import random

if TYPE_CHECKING:
    from opentelemetry.trace import Span, TracerProvider

TRACEPARENT: Final = "traceparent"
"""The header of W3C Trace Context."""
NEEDS_EXTRA: Final = "no tracing without OpenTelemetry: pip install 'replog[otel]'"


class Tracing:
    """Wraps a tracer. Keys, values and error messages are never recorded."""

    def __init__(self, provider: TracerProvider | None, sample_percent: float) -> None:
        from opentelemetry import context, trace
        from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

        self._api = trace
        self._empty = context.Context()
        self._propagator = TraceContextTextMapPropagator()
        self._tracer = trace.get_tracer("replog", tracer_provider=provider)
        self._share = sample_percent / 100

    def samples(self, traceparent: str) -> bool:
        """Whether to trace a request: as its caller has decided, or else at random."""
        return traceparent[-1] in "13579bdf" if traceparent else random() < self._share

    def client_span(self, operation: str) -> Span | None:
        """Start a child of the current span, or a new trace if it is sampled."""
        if not self._api.get_current_span().get_span_context().is_valid and not self.samples(""):
            return None
        return self._tracer.start_span(f"replog.{operation.replace(' ', '_')}", kind=self._api.SpanKind.CLIENT)

    def server_span(self, name: str, traceparent: str, node_id: str, count: int = 1) -> Span:
        """Start the span of a sampled request with `count` commands or queries."""
        parent = self._propagator.extract({TRACEPARENT: traceparent}, self._empty)
        attributes: dict[str, str | int] = {"replog.node_id": node_id, "db.operation.batch.size": count}
        return self._tracer.start_span(name, parent, self._api.SpanKind.SERVER, attributes)

    def traceparent(self, span: Span) -> str:
        carrier: dict[str, str] = {}
        self._propagator.inject(carrier, self._api.set_span_in_context(span))
        return carrier.get(TRACEPARENT, "")

    def current(self, span: Span) -> AbstractContextManager[object]:
        """Make `span` the parent of new spans."""
        return self._api.use_span(span, record_exception=False, set_status_on_exception=False)

    def applied(self, seconds: float, apply_seconds: float, parent: Span | None = None) -> None:
        """Add `commit` and `apply` for a command that was proposed `seconds` ago and is applied.

        `parent` defaults to the current span.
        """
        parent = parent if parent is not None else self._api.get_current_span()
        if not parent.is_recording():
            return
        inside, now = self._api.set_span_in_context(parent), time.time_ns()
        began, committed = now - int(seconds * 1e9), now - int(min(seconds, apply_seconds) * 1e9)
        self._tracer.start_span("commit", inside, start_time=began).end(committed)
        self._tracer.start_span("apply", inside, start_time=committed).end(now)

    def end(self, span: Span, error: str = "") -> None:
        """`error` is the type or code of the failure, if there was one."""
        if error:
            span.set_attribute("error.type", error)
            span.set_status(self._api.StatusCode.ERROR)
        span.end()


active: Tracing | None = None


def enable(tracer_provider: TracerProvider | None = None, *, sample_percent: float = 100) -> None:
    """Trace the requests of all clients and nodes in this process.

    - `tracer_provider`: by default OpenTelemetry's global one.
    - `sample_percent`: the share of requests to trace among those that are not part of a trace yet.

    Raises `ConfigError` if OpenTelemetry is not installed.
    """
    global active
    check_range("sample_percent", sample_percent, 0, 100)
    try:
        active = Tracing(tracer_provider, sample_percent)
    except ImportError:
        raise ConfigError("tracing", "enabled", NEEDS_EXTRA) from None


def disable() -> None:
    """Stop tracing new requests."""
    global active
    active = None
