"""Measures a session's requests, for metrics and traces."""

from __future__ import annotations

from collections.abc import Sequence
from time import perf_counter
from typing import TYPE_CHECKING

from replog.node.group import Group
from replog.node.handlers.request_metrics import OperationCounts, RequestCounts
from replog.rpc import client_pb2 as pb
from replog.tracing import spans

if TYPE_CHECKING:
    from opentelemetry.trace import Span


class OpenRequests:
    """The requests of one session that have no final reply yet."""

    def __init__(self, group: Group, counts: RequestCounts) -> None:
        self._group = group
        self._counts = counts
        self._open: dict[int, tuple[OperationCounts, float | None, int]] = {}
        """By request id: its operation, when it arrived (None for a long poll), and its size."""
        self._spans: dict[int, tuple[spans.Tracing, Span, bool]] = {}
        """By request id: its tracer, its span, and whether this node commits it as the leader."""

    def begin(self, request: pb.Request, operation: str) -> Span | None:
        """`operation` is the request's type. Returns its span, if it is traced."""
        count = 1
        if operation == "propose":
            count = len(request.propose.commands)
        elif operation == "follow" or request.query.wait_ms:
            self._open[request.id] = self._counts["follow" if operation == "follow" else "wait"], None, 1
            return None
        elif operation == "query":
            count = len(request.query.requests)
        self._open[request.id] = self._counts[operation], perf_counter(), count
        tracer = spans.active
        if tracer is None or not tracer.samples(request.traceparent):
            return None
        span = tracer.server_span(f"replog.{operation}", request.traceparent, self._group.config.node_id, count)
        self._spans[request.id] = tracer, span, operation == "propose" and not request.propose.hand_on
        return span

    def end(self, request_id: int, code: str = "") -> None:
        """The request has its final reply. `code` names its failure."""
        found = self._open.pop(request_id, None)
        if found is None:
            return  # a hello
        counts, began, count = found
        counts.record(began, count, code)
        if self._spans and request_id in self._spans:
            tracer, span, is_committed_here = self._spans.pop(request_id)
            if is_committed_here and not code and began is not None:
                tracer.applied(perf_counter() - began, self._group.apply_seconds(), span)
            tracer.end(span, code)

    def items_failed(self, request_id: int, errors: Sequence[pb.ItemError]) -> None:
        """Some of the request's commands or queries have failed."""
        if (found := self._open.get(request_id)) is not None:
            found[0].errors.update([pb.Failure.Code.Name(error.failure.code) for error in errors])

    def close(self) -> None:
        """The session has ended, so the remaining requests get no reply."""
        for request_id in [*self._open]:
            self.end(request_id, "CANCELLED")
