"""`Caller`: sends the commands and queries of replicated objects, for a node or a client."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NoReturn, ParamSpec, TypeVar, get_args

from msgspec.msgpack import decode

from replog.config import check_choice
from replog.errors import CommandFailed, QueryFailed
from replog.objects.binding import method_of
from replog.objects.calls import ObjectMethod
from replog.objects.evolution.versions import VERSIONS_QUERY, Versions
from replog.objects.exceptions import exception_of
from replog.objects.execution.foreign_commands import NOT_ANNOUNCED, UPGRADE_PENDING
from replog.objects.results import decode_with_gaps
from replog.service.check import ExpectedService
from replog.service.leases.renewals import is_renewing, renewing
from replog.service.requests import Requests
from replog.statemachine.kinds import MachineKind
from replog.types import Consistency, LogIndex
from replog.validation.arguments import WrongArgument, check_seconds, check_timeout

if TYPE_CHECKING:
    from replog.objects.call_keys import CallKey

_P = ParamSpec("_P")
_R = TypeVar("_R")
_ANNOUNCE_PAUSE_SECONDS: Final = 0.02

CONSISTENCIES: Final = get_args(Consistency)
SERVICE: Final = ExpectedService(
    kind=MachineKind.OBJECTS, probe=VERSIONS_QUERY, is_answer=lambda response: decode(response, type=Versions).admitted
)


class Caller:
    """Calls methods of replicated objects with custom options. See `ObjectAccess.options`."""

    def __init__(
        self,
        access: Requests,
        *,
        timeout: float | None = None,
        consistency: Consistency = "linearizable",
        max_age: float | None = None,
        key: CallKey | None = None,
    ) -> None:
        check_timeout(timeout)
        check_choice("consistency", consistency, CONSISTENCIES)
        if max_age is not None:
            check_seconds("max_age", max_age)
        self._access = access
        self._replog_timeout = timeout
        self._consistency: Consistency = consistency
        self._max_age = max_age
        self._key = key

    async def call(self, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs) -> _R:
        """See `ObjectAccess.call`."""
        known = _method(method, "command", "read")
        if known.renews and not is_renewing.get():
            with renewing():
                return await self.call(method, *args, **kwargs)
        access, payload, timeout = self._access, known.encode_exact(*args, **kwargs), self._replog_timeout
        if not access._replog_objects_ready:
            timeout = await access._replog_prepare_call(timeout)
        propose = access.propose if self._key is None else self._key.proposer(known, args, kwargs)
        is_new = True
        while True:
            try:
                data = await propose(payload, timeout=timeout)
            except CommandFailed as failure:
                if failure.kind == NOT_ANNOUNCED:
                    await asyncio.sleep(_ANNOUNCE_PAUSE_SECONDS)
                elif failure.kind == UPGRADE_PENDING and is_new:
                    if (older := await access._replog_older_call(payload, self._replog_timeout)) is None:
                        _raise(failure, known)
                    payload, is_new = older, False
                else:
                    _raise(failure, known)
            else:
                result: _R = await self._decode(known, data)
                return result

    async def _decode(self, method: ObjectMethod, data: bytes) -> Any:
        if not method.result_may_have_gaps:
            return method.decode_result(data)
        query = partial(
            self._access.query, consistency=self._consistency, max_age=self._max_age, timeout=self._replog_timeout
        )
        return await decode_with_gaps(method, data, self._access._replog_known_results, query)

    async def read(self, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs) -> _R:
        """See `ObjectAccess.read`."""
        known = query_of(method)
        send = partial(self._access.query, consistency=self._consistency, max_age=self._max_age)
        data = await self._query(send, known, args, kwargs)
        result: _R = await self._decode(known, data)
        return result

    async def read_with_index(
        self, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs
    ) -> tuple[_R, LogIndex]:
        """See `ObjectAccess.read_with_index`."""
        known = query_of(method)
        data, index = await self._query(self._access.query_with_index, known, args, kwargs)
        index = LogIndex(index, self._access._replog_history_id())
        return await self._decode(known, data), index

    async def _query(
        self,
        send: Callable[..., Awaitable[_R]],
        method: ObjectMethod,
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
    ) -> _R:
        request, timeout = method.encode_exact(*args, **kwargs), self._replog_timeout
        if not self._access._replog_objects_ready:
            timeout = await self._access._replog_prepare_call(timeout, reads=True)
        try:
            return await send(request, timeout=timeout)
        except QueryFailed as failure:
            _raise(failure, method)


def _raise(failure: CommandFailed | QueryFailed, method: ObjectMethod) -> NoReturn:
    """Raise the exception of `method`. After a local query, that is the original one."""
    original = failure.__cause__ if isinstance(failure, QueryFailed) else None
    is_original = isinstance(original, Exception) and type(original).__name__ == failure.kind
    if original is not None and is_original and not isinstance(original, StopIteration | StopAsyncIteration):
        raise original from original.__cause__
    error = exception_of(failure, method.scope, is_exact=True)
    if error is failure:
        raise failure
    raise error from failure


def query_of(method: object) -> ObjectMethod:
    """Describe a bound method. Raises `WrongArgument` unless it is a query."""
    return _method(method, "query", "call")


def _method(method: object, kind: str, other: str) -> ObjectMethod:
    known = method_of(method, is_for_caller=True)
    if known.kind != kind:
        raise WrongArgument("method", method, f"a {kind}; {known.name} is a {known.kind}: use `{other}`")
    return known
