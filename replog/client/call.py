"""`Call`: one request and its waiting callers.

More callers can join a call until a connection takes it. Each attempt ends in `answered` or
`failed`. Callers are resolved exactly once: with results, the last error, or a timeout. The
concrete request types are in `replog.client.requests`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from replog.client.retry import final_error
from replog.errors import DeadlineExceeded, OutcomeUnknown, ReplogError, Unavailable
from replog.rpc import client_pb2 as pb
from replog.rpc.failures import error_of
from replog.tracing import spans

if TYPE_CHECKING:
    from opentelemetry.trace import Span

OnFailure = Callable[["Call", ReplogError], None]
Due = list[Any]
"""Heap entry: deadline (loop time), a tiebreaker, and the call, or None once it has ended."""


class Call:
    """Base class of all requests. `on_failure` decides what follows a failed attempt."""

    what = "request"
    is_read = False
    """A read changes nothing, so its outcome is never in doubt."""
    is_stale_read = False
    """Any node may answer the request (`replog.client.nearest`)."""
    ends_message = False
    may_block_node = False
    """The request runs a query, which may be the one that keeps its node busy."""
    is_traced = True
    """Whether requests of this type get a span while tracing is on."""

    # Class-level defaults make construction cheaper; most calls never change them.
    open = True
    """More items may be added, if the client has registered the call for others to join."""
    in_flight = False
    """Sent, and neither answered nor known to be lost."""
    maybe_appended = False
    """An attempt was sent and its outcome is unknown."""
    over = False
    """The callers have their results or errors."""
    is_overdue = False
    """A caller has timed out, although the call continues."""
    last_error: ReplogError | None = None
    sent_to = ""
    """The address of the latest attempt."""
    delay = ""
    """What the node of the latest attempt is busy with, according to its peers."""
    hinted = False
    """The last response gave a remedy: another leader, or a new session."""
    needs_forwarding = False
    """The last response named a leader that this client cannot reach."""
    hints_followed = 0
    """Consecutive redirects without backoff."""
    leader_announced: asyncio.Event | None = None
    """Ends the backoff after the last failure early."""
    retrying: asyncio.Task[None] | None = None
    attempt: asyncio.Future[None] | None = None
    """What `retrying` waits for."""
    size_bytes = 0
    due: Due | None = None
    """The call's entry in `Deadlines`."""
    _trace: tuple[spans.Tracing, Span] | None = None

    def __init__(self, *, timeout: float, on_failure: OnFailure) -> None:
        loop = self._loop = asyncio.get_running_loop()
        self.timeout = timeout
        self.deadline = loop.time() + timeout
        self._on_failure = on_failure
        if spans.active is not None and self.is_traced:
            self.open = False  # other callers belong to other traces
            if (span := spans.active.client_span(self.what)) is not None:
                self._trace = spans.active, span

    # -- for the connection -----------------------------------------------------------------------

    def fits(self, welcome: pb.Welcome) -> bool:  # noqa: ARG002 - for subclasses that have items
        """Fail the items that exceed the node's limits. Returns whether any are left to send."""
        return True

    def take(self, request: pb.Request) -> None:
        """Fill `request`. From now on the node may act on it."""
        self.open = False
        self.in_flight = True
        self.fill(request)
        if self._trace is not None:
            request.traceparent = self._trace[0].traceparent(self._trace[1])

    def answered(self, reply: pb.Reply) -> bool:
        """Handle a reply. Returns True if it was the last one."""
        if self.over:
            self.in_flight = False
            return True
        if reply.WhichOneof("content") == "failure":
            self.in_flight = False
            self._on_failure(self, error_of(reply.failure))
            return True
        try:
            if not self.resolve(reply):
                return False
        except ReplogError as error:
            self.end(error)
        except ValueError as error:
            self.end(OutcomeUnknown(f"{self.what}: the reply does not match the request: {error}"))
        else:
            self._finish()
        self.in_flight = False
        return True

    def failed(self, error: ReplogError) -> None:
        """The attempt got no response. If it was in flight, its outcome is unknown."""
        self.open = False
        if self.in_flight:
            self.in_flight = False
            if self.is_read:
                error = Unavailable(f"{self.what}: no answer: {error}")
            else:
                error = OutcomeUnknown(f"{self.what}: {error}; the request was sent, and its outcome is unknown")
        if not self.over:
            self._on_failure(self, error)

    def go_alone(self) -> None:
        """Let nothing later share this call's message, which a node reads only as a whole."""
        self.open, self.ends_message = False, True

    # -- for the client ---------------------------------------------------------------------------

    def end(self, error: BaseException) -> None:
        """Fail all callers."""
        if self.over:
            return
        error = self._final(error)
        self.reject(error)
        if self._trace is not None:
            self._end_trace(type(error).__name__)
        self._finish()

    def renew_session(self) -> bool:
        """The session has expired. Returns whether the request can continue in a new one."""
        return False

    def _finish(self) -> None:
        self.over = True
        self.open = False
        if self._trace is not None:
            self._end_trace()
        if self.due is not None:
            self.due[2] = None
        if self.retrying is not None and self.retrying is not asyncio.current_task():
            self.retrying.cancel()

    def _end_trace(self, error: str = "") -> None:
        assert self._trace is not None
        (tracer, span), self._trace = self._trace, None
        tracer.end(span, error)

    def time_is_up(self) -> None:
        reason = f"no answer within {self.timeout:.3f} s"
        if self.delay:
            reason, self.last_error = f"{reason}; {self.delay}", None
        elif self.is_read and type(self.last_error) is DeadlineExceeded:  # that had only an attempt's time
            reason, self.last_error = f"{reason} (last attempt: {self.last_error})", None
        self.give_up(reason, DeadlineExceeded)

    def client_closed(self) -> None:
        reason = "this client was closed"
        if self.is_read:
            self.end(Unavailable(f"{self.what}: {reason}"))
        else:
            self.give_up(reason, Unavailable)

    def give_up(self, reason: str, error: type[DeadlineExceeded | Unavailable]) -> None:
        """Fail the call now."""
        self.end(self.error_of_giving_up(reason, error))

    def error_of_giving_up(self, reason: str, error: type[DeadlineExceeded | Unavailable]) -> BaseException:
        """A write in flight gets `OutcomeUnknown`; any other call its last error, or `error`."""
        if self.in_flight and not self.is_read:
            before = f" (previous attempt: {self.last_error})" if self.last_error is not None else ""
            return OutcomeUnknown(f"{self.what}: {reason}{before}; the request was sent, and its outcome is unknown")
        return self._final(self.last_error or error(f"{self.what}: {reason}"))

    def _final(self, error: BaseException) -> BaseException:
        if self.is_read and isinstance(error, OutcomeUnknown):
            error = Unavailable(str(error))
        maybe_appended = self.maybe_appended and not self.is_read
        return final_error(error, maybe_appended=maybe_appended, what=self.what, reads=self.is_read)

    # -- for subclasses ---------------------------------------------------------------------------

    def fill(self, request: pb.Request) -> None:
        raise NotImplementedError

    def resolve(self, reply: pb.Reply) -> bool:
        """Deliver results. Returns False if another reply will follow.

        Raises `ValueError` if the reply does not match the request.
        """
        raise NotImplementedError

    def reject(self, error: BaseException) -> None:
        raise NotImplementedError
