"""`ServedRequest`: the implementation of `replog.service.Request`."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import partial
from typing import Final, NoReturn
from urllib.parse import parse_qsl

from replog.errors import (
    DiskFull,
    NodeStopped,
    OutcomeUnknown,
    ReplogError,
    TryElsewhere,
    TryLater,
)
from replog.net.http1 import ANSWER_SECONDS_MAX, HttpRequest
from replog.node.handlers.client_access import ClientAccess
from replog.node.handlers.proposals import audit_summary
from replog.node.handlers.session import Shared
from replog.node.http_api.idempotency import numbers_for, propose_once
from replog.node.service_context import NodeCalls
from replog.service.deadlines import Timeout, within
from replog.service.http import Request, Route, converted, seconds_in, wrong_argument
from replog.types import Consistency
from replog.validation.arguments import check_bytes

SECONDS_MAX: Final = ANSWER_SECONDS_MAX - 5
"""The default and the longest timeout. The listener gives up shortly afterwards."""
_INVITING_A_RETRY: Final = (TryLater, TryElsewhere, DiskFull, NodeStopped)


class _Headers(Mapping[str, str]):
    def __init__(self, in_lower_case: Mapping[str, str]) -> None:
        self._fields = in_lower_case

    def __getitem__(self, name: str) -> str:
        return self._fields[name.lower()]

    def __contains__(self, name: object) -> bool:  # the inherited method raises and catches an error
        return isinstance(name, str) and name.lower() in self._fields

    def __iter__(self) -> Iterator[str]:
        return iter(self._fields)

    def __len__(self) -> int:
        return len(self._fields)


def _parameters_in(query: str) -> tuple[dict[str, str], set[str]]:
    """Return the last value of each parameter, and the names that have had another one before.

    Raises `HttpError` instead of replacing a character.
    """
    parameters, overridden = dict[str, str](), set[str]()
    for name, value in parse_qsl(query, keep_blank_values=True, errors="surrogateescape"):
        try:
            value.encode()
        except UnicodeEncodeError:
            raise wrong_argument(name, "its percent-encoded bytes are not UTF-8") from None
        if parameters.get(name, value) != value:
            overridden.add(name)
        parameters[name] = value
    return parameters, overridden


class ServedRequest(Request):
    """Adds idempotency keys and truthful statuses to the calls of `ClientAccess`."""

    has_proposed = False
    query_error: Exception | None = None
    """The last exception of the state machine's `query`, which is no fault of the route."""
    _parameters: dict[str, str] | None = None
    _overridden: Collection[str] = ()
    _limit: Timeout | None = None
    _next_position = 0
    _has_committed = False

    def __init__(self, node: NodeCalls, shared: Shared, http: HttpRequest, segments: Sequence[str]) -> None:
        self.http = http
        self.method = "GET" if http.method == "HEAD" else http.method
        self.path, self.segments, self.headers, self.body = http.path, segments, _Headers(http.headers), http.body
        self.user = http.caller.identity.name if http.caller.identity is not None else ""
        self._unanswered: dict[bytes, list[int]] = {}
        self._node, self._shared = node, shared
        self._access = ClientAccess(node, shared, http.caller, http.peer, http.slot)

    @property
    def parameters(self) -> dict[str, str]:
        if self._parameters is None:
            self._parameters, self._overridden = _parameters_in(self.http.query) if self.http.query else ({}, ())
        return self._parameters

    def check_parameters(self, route: Route) -> None:
        """Raise `HttpError` for a parameter that `route` would ignore, or a value that it would."""
        allowed = ("timeout", *route.parameters)
        for name in sorted(self.parameters.keys() - allowed):
            raise wrong_argument(name, f"the URL may only have {', '.join(allowed)}; arguments belong in the body")
        for name in sorted({*self._overridden} - {"timeout", *route.overridable}):
            raise wrong_argument(name, "the URL has it twice, with different values")

    @property
    def timeout(self) -> float:
        if not self.http.query:
            return SECONDS_MAX
        return min(seconds_in(self.parameters, "timeout") or SECONDS_MAX, SECONDS_MAX)

    def time_limit(self) -> Timeout:
        """The limit for the route. Raises `HttpError`."""
        self._limit = Timeout(self.timeout, self._node)
        return self._limit

    async def propose(self, command: bytes, *, timeout: float | None = None, content: bytes | None = None) -> bytes:
        if type(command) is not bytes:
            check_bytes("command", command)
        if self.method == "GET":
            raise RuntimeError("a GET must not propose, since any web page can make a browser send one; use POST")
        if (audit := self._access.authorize(command)) is None:
            return await self._commit(command, timeout, content)
        try:
            with self._access.as_client():
                result = await self._commit(command, timeout, content)
        except BaseException as error:
            audit(audit_summary(error))
            raise
        audit(audit_summary([result]))
        return result

    async def _commit(self, command: bytes, timeout: float | None, content: bytes | None) -> bytes:
        self.has_proposed = True
        try:
            if "idempotency-key" in self.http.headers:
                result = await within(timeout, self._once(command, content))
            else:
                result = await self._node.propose(command, timeout=timeout)
        except _INVITING_A_RETRY as error:
            self._fail(error)
        self._has_committed = True
        return result

    async def _once(self, command: bytes, content: bytes | None) -> bytes:
        """Each command has a session for its position, which the route's own retry uses again."""
        given = command if content is None else content
        unanswered = self._unanswered.setdefault(given, [])
        if not unanswered:
            unanswered.append(self._next_position)
            self._next_position += 1
        position = unanswered.pop()
        if content is None:
            # With the command in it, a repeat that takes another branch cannot get a wrong result.
            parameters = sorted(each for each in self.parameters.items() if each[0] != "timeout")
            content = ascii((self.method, self.path, parameters, len(command))).encode() + command + self.body
        try:
            numbers = await converted(len(content), partial(numbers_for, self.http, content, position))
            assert numbers is not None
            return await propose_once(self._shared.group, command, numbers)
        except BaseException:
            unanswered.append(position)
            raise

    async def query(
        self,
        request: bytes,
        consistency: Consistency = "linearizable",
        max_age: float | None = None,
        timeout: float | None = None,
    ) -> bytes:
        try:
            self._admit(request)
            read = self._access.query(request, consistency, max_age, timeout)
            is_limited = timeout is None or (self._limit is not None and self._limit.covers(timeout))
            return await (read if is_limited else within(timeout, read, reads=True))
        except Exception as error:
            self._note_query_error(error)
            raise

    async def long_poll(self, request: bytes) -> bytes:
        try:
            self._admit(request)
            return await self._access.long_poll(request)
        except Exception as error:
            self._note_query_error(error)
            raise

    def _admit(self, request: bytes) -> None:
        self._access.authorize_query(request)
        self._access.admit_queries()

    def _note_query_error(self, error: Exception) -> None:
        self.query_error = None if isinstance(error, ReplogError) else error
        if isinstance(error, _INVITING_A_RETRY):
            self._fail(error)

    def _fail(self, error: Exception) -> NoReturn:
        """Once a command is committed, no status may tell the client that a retry is safe."""
        if self._has_committed:
            raise OutcomeUnknown(f"the request has committed a command, and then failed: {error}") from error
        raise error
