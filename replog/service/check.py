"""Checks that a cluster hosts the service that a client speaks to, before its first request.

Nodes name the kinds of their state machines when a client connects, so the right service costs no
request. Any other machine may still implement the service or delegate to it. It is therefore sent
one harmless query, and is accepted if it answers as the service would.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final, Protocol

from msgspec import MsgspecError

from replog.errors import CallerError, PermissionDenied, ReplogError, WrongService
from replog.statemachine.kinds import MachineKind
from replog.types import Consistency
from replog.validation.arguments import check_timeout

_CLIENTS: Final = {
    MachineKind.KEY_VALUE: "KeyValueClient, KeyValueLock or the command replog kv",
    MachineKind.SQL_SERVICE: "replog.sqlite.dbapi or the command replog sql",
    MachineKind.EVENT_LOG: "EventLog or the command replog events",
    MachineKind.OBJECTS: "call, read and lock",
}
_STEP_SECONDS: Final = 0.05
"""The check is charged to a timeout in such steps, since only equal timeouts share a batch."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ExpectedService:
    """How a client recognizes its service."""

    kind: MachineKind
    probe: bytes
    """A query that the service answers in every state."""
    is_answer: Callable[[bytes], object]
    """Returns a false value, or raises an error of decoding, for another machine's response."""


class Endpoint(Protocol):
    """A node or a client. See `replog.service.requests.Requests`."""

    async def query(
        self, request: bytes, consistency: Consistency = ..., max_age: float | None = ..., timeout: float | None = ...
    ) -> bytes: ...

    def _replog_machine_kinds(self) -> Sequence[str] | None: ...

    async def _replog_connect(self, timeout: float | None) -> None: ...


def wrong_service(wanted: MachineKind, hosted: Sequence[str] | None) -> WrongService:
    """The error for a client of `wanted` at a node that has named the kinds `hosted`."""
    message = f"the cluster does not host {wanted.value}{' or their locks' if wanted is MachineKind.OBJECTS else ''}"
    found = MachineKind.__members__.get(hosted[0]) if hosted else None
    if found is None or found is wanted:
        return WrongService(f"{message}; check the addresses")
    remedy = _CLIENTS.get(found, "propose and query")
    return WrongService(f"{message}, but {found.value}; use {remedy}, or connect to another cluster")


def is_machine_error(error: BaseException) -> bool:
    """Whether a query has failed in the state machine. An embedded node raises the original."""
    return not isinstance(error, ReplogError) or (
        isinstance(error, CallerError) and not isinstance(error, PermissionDenied)
    )


class ServiceCheck:
    """The check of one service, for the callers of one node or client on one event loop.

    Callers leave in the order of their arrival, which the event log promises for its appends. Each
    makes its own attempt with its own timeout, and the first success releases them all. A refusal
    is not remembered, since the cluster may get other code.
    """

    def __init__(self, service: ExpectedService) -> None:
        self._service = service
        self._has_passed = False
        self._waiting: dict[asyncio.Future[None], None] = {}

    @property
    def is_over(self) -> bool:
        """Whether a request may skip `wait`, without overtaking one that is still in it."""
        return self._has_passed and not self._waiting

    async def wait(self, endpoint: Endpoint, timeout: float | None) -> float | None:
        """Return what is left of `timeout`. Raises `WrongService`, or the errors of a query."""
        check_timeout(timeout)
        if not self._waiting and (self._has_passed or self._needs_no_probe(endpoint)):
            self._has_passed = True
            return timeout
        loop = asyncio.get_running_loop()
        began, turn = loop.time(), loop.create_future()
        self._waiting[turn] = None
        try:
            if self._has_passed:
                await asyncio.sleep(0)  # the released callers are scheduled already
            else:
                attempt = loop.create_task(self._attempt(endpoint, timeout, began))
                attempt.add_done_callback(partial(self._on_attempt, turn))
                turn.add_done_callback(lambda _: attempt.cancel())
                await turn
        finally:
            del self._waiting[turn]
        return _time_left(timeout, began)

    def _needs_no_probe(self, endpoint: Endpoint) -> bool:
        kinds = endpoint._replog_machine_kinds()
        return kinds is not None and (not kinds or self._service.kind.name in kinds)

    async def _attempt(self, endpoint: Endpoint, timeout: float | None, began: float) -> None:
        await endpoint._replog_connect(timeout)
        if self._needs_no_probe(endpoint):
            return
        service = self._service
        refusal = wrong_service(service.kind, endpoint._replog_machine_kinds())
        try:
            response = await endpoint.query(service.probe, "stale", timeout=_time_left(timeout, began))
        except Exception as error:
            if is_machine_error(error):
                raise refusal from error
            raise
        with suppress(MsgspecError, ValueError, CallerError):
            if service.is_answer(response):
                return
        raise refusal

    def _on_attempt(self, turn: asyncio.Future[None], attempt: asyncio.Task[None]) -> None:
        if attempt.cancelled():
            turn.cancel()
        elif (error := attempt.exception()) is not None:
            if not turn.done():
                turn.set_exception(error)
        elif not self._has_passed:
            self._has_passed = True
            for each in self._waiting:
                if not each.done():
                    each.set_result(None)


def _time_left(timeout: float | None, began: float) -> float | None:
    if timeout is None:
        return None
    spent = (asyncio.get_running_loop().time() - began) // _STEP_SECONDS * _STEP_SECONDS
    return max(timeout - spent, min(timeout, _STEP_SECONDS))
