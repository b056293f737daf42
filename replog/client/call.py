"""One request and those who wait for it.

A call is open until a connection takes it. Until then more callers may join it. Each attempt ends
with `answered` or `failed`. The callers get an end once: results, the last error, or the deadline.
What is asked, and how the answer is shared out, is in `replog.client.requests`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from replog.client.retry import final_error
from replog.errors import DeadlineExceeded, OutcomeUnknown, ReplogError, Unavailable
from replog.rpc import client_pb2 as pb
from replog.rpc.failures import error_of
from replog.rpc.methods import FOLLOW_VERSION

OnFailure = Callable[["Call", ReplogError], None]
Due = list[Any]
"""A deadline (the loop's time), a number that no other one has, and the call; None: it is over."""


class Call:
    """What all kinds have in common. `on_failure` decides what follows after a failed attempt."""

    what = "request"

    # These stand here and not in `__init__`, which is quicker: most calls never change them.
    open = True
    """More may be added."""
    in_flight = False
    """Sent, and neither answered nor known to be lost."""
    maybe_appended = False
    """An attempt was sent whose outcome nobody knows."""
    over = False
    """The callers have their results or errors."""
    last_error: ReplogError | None = None
    sent_to = ""
    """Address of the node that had it last."""
    hinted = False
    """The last answer said what to do: go to another leader, or begin a new session."""
    hand_on = False
    """The last answer named a leader that cannot be reached from here."""
    hints_followed = 0
    """In a row, without a pause."""
    retrying: asyncio.Task[None] | None = None
    """Makes the attempts after the first."""
    attempt: asyncio.Future[None] | None = None
    """What `retrying` waits for."""
    size_bytes = 0
    due: Due | None = None
    """Where `Deadlines` has it."""

    def __init__(self, *, timeout: float, on_failure: OnFailure) -> None:
        loop = self._loop = asyncio.get_running_loop()
        self.timeout = timeout
        self.deadline = loop.time() + timeout
        self._on_failure = on_failure

    # -- for the connection -----------------------------------------------------------------------

    def fits(self, welcome: pb.Welcome) -> bool:  # noqa: ARG002 - for the kinds that have items
        """End the items that the node would not take. Returns whether something is left to send."""
        return True

    def is_known_to(self, welcome: pb.Welcome) -> bool:
        """Whether the node can follow the log. If not, this call is ended."""
        if welcome.version < FOLLOW_VERSION:
            self.end(Unavailable(f"{welcome.node} runs a version of replog that has no changes yet; upgrade it"))
        return welcome.version >= FOLLOW_VERSION

    def take(self, request: pb.Request) -> None:
        """Fill `request`. From now on the node may act on it."""
        self.open = False
        self.in_flight = True
        self.fill(request)

    def answered(self, reply: pb.Reply) -> bool:
        """Take a reply. True: no other one is expected."""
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
            self.end(OutcomeUnknown(f"{self.what}: the answer is not one to this request: {error}"))
        else:
            self._finish()
        self.in_flight = False
        return True

    def failed(self, error: ReplogError) -> None:
        """The attempt got no answer. What was in flight has an unknown outcome."""
        self.open = False
        if self.in_flight:
            self.in_flight = False
            if self.is_read:
                error = Unavailable(f"{self.what}: no answer: {error}")
            else:
                error = OutcomeUnknown(f"{self.what}: {error}; it was sent, and may be done or not")
        if not self.over:
            self._on_failure(self, error)

    # -- for the client ---------------------------------------------------------------------------

    def end(self, error: BaseException) -> None:
        """Give the callers their error."""
        if self.over:
            return
        if self.is_read and isinstance(error, OutcomeUnknown):
            error = Unavailable(str(error))
        maybe_appended = self.maybe_appended and not self.is_read
        self.reject(final_error(error, maybe_appended=maybe_appended, what=self.what, reads=self.is_read))
        self._finish()

    @property
    def is_read(self) -> bool:
        """A read changes nothing, so its outcome is never in doubt."""
        return False

    def begin_anew(self) -> bool:
        """The session has ended. Whether the request can go on in a new one."""
        return False

    def _finish(self) -> None:
        self.over = True
        self.open = False
        if self.due is not None:
            self.due[2] = None
        if self.retrying is not None and self.retrying is not asyncio.current_task():
            self.retrying.cancel()

    def time_is_up(self) -> None:
        self.give_up(f"no answer within {self.timeout:.3f} s", DeadlineExceeded)

    def client_closed(self) -> None:
        """Nobody tries it again."""
        reason = "this client was closed"
        if self.is_read:
            self.end(Unavailable(f"{self.what}: {reason}"))
        else:
            self.give_up(reason, Unavailable)

    def give_up(self, reason: str, error: type[DeadlineExceeded | Unavailable]) -> None:
        """End it now.

        What is in flight has an unknown outcome. The rest gets the last error, or `error`.
        """
        self.open = False
        if self.in_flight and not self.is_read:
            before = f" (the attempt before: {self.last_error})" if self.last_error is not None else ""
            self.end(OutcomeUnknown(f"{self.what}: {reason}{before}; it was sent, and may be done or not"))
        else:
            self.end(self.last_error or error(f"{self.what}: {reason}"))

    # -- for each kind ----------------------------------------------------------------------------

    def fill(self, request: pb.Request) -> None:
        raise NotImplementedError

    def resolve(self, reply: pb.Reply) -> bool:
        """Give the callers their results. False: some are left, and another reply follows.

        Raises `ValueError` for an answer of the wrong shape.
        """
        raise NotImplementedError

    def reject(self, error: BaseException) -> None:
        raise NotImplementedError
