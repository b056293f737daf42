"""`ObjectAccess`: the replicated-object API shared by nodes and clients."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from functools import cached_property, partial
from math import inf
from typing import Any, Final, Literal, NoReturn, ParamSpec, TypeVar, get_args

from replog.config import check_choice
from replog.deprecated import attributes
from replog.errors import CommandFailed, QueryFailed, UnknownCall, UpgradePending
from replog.objects.binding import method_of
from replog.objects.calls import EXACT, ObjectMethod
from replog.objects.changes import Changes
from replog.objects.exceptions import exception_of, understood_exact
from replog.objects.machine import NOT_ANNOUNCED, UPGRADE_PENDING
from replog.objects.moments import NEEDS_CLOCK
from replog.objects.recipes.barriers import Barrier, DoubleBarrier
from replog.objects.recipes.election import Election
from replog.objects.recipes.lock import Lock, ReadWriteLock
from replog.objects.recipes.queue import Queue, Working
from replog.objects.replicated import Replicated
from replog.types import Index, Page
from replog.validation.arguments import WrongArgument, check_seconds, check_timeout

_P = ParamSpec("_P")
_R = TypeVar("_R")
Consistency = Literal["linearizable", "lease", "stale"]
_ANNOUNCE_PAUSE_SECONDS: Final = 0.02
_NOT_APPLIED: Final = (UPGRADE_PENDING, UnknownCall.__name__)
_PLAIN_SECONDS: Final = 1.0
"""How long a caller makes plain calls after the cluster has rejected an exact one."""
_VERSION_ATTEMPTS: Final = 10
_VERSION_PAUSE_SECONDS: Final = 0.2
"""A call that needs a later cluster version waits a little: a new cluster is about to reach it."""


class Caller:
    """Calls methods of replicated objects with custom options. See `ObjectAccess.options`."""

    def __init__(
        self,
        access: ObjectAccess,
        *,
        timeout: float | None = None,
        consistency: Consistency = "linearizable",
        max_age: float | None = None,
    ) -> None:
        check_timeout(timeout)
        check_choice("consistency", consistency, get_args(Consistency))
        if max_age is not None:
            check_seconds("max_age", max_age)
        self._access = access
        self._timeout = timeout
        self._consistency: Consistency = consistency
        self._max_age = max_age

    async def call(self, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs) -> _R:
        """See `ObjectAccess.call`."""
        known = _method(method, "command", "read")
        if not self._access._objects_ready:
            await self._access._before_objects(self._timeout)
        access, payload = self._access, known.encode_exact(*args, **kwargs)
        is_exact, is_new, attempts = True, True, 0
        if not access._makes_exact_calls() and known.has_plain_form(payload):
            payload, is_exact = known.encode(*args, **kwargs), False
        while True:
            try:
                result: _R = known.decode_result(await access.propose(payload, timeout=self._timeout))
            except CommandFailed as failure:
                if failure.kind == NOT_ANNOUNCED:
                    await asyncio.sleep(_ANNOUNCE_PAUSE_SECONDS)
                elif failure.kind == UPGRADE_PENDING and failure.detail.startswith(NEEDS_CLOCK):
                    if (attempts := attempts + 1) >= _VERSION_ATTEMPTS:
                        raise UpgradePending(NEEDS_CLOCK) from failure
                    await self._await_version()
                elif is_exact and failure.kind in _NOT_APPLIED and not understood_exact(failure):  # below version 4
                    access._plain_until = asyncio.get_running_loop().time() + _PLAIN_SECONDS
                    if known.has_plain_form(payload):
                        payload, is_exact = known.encode(*args, **kwargs), False
                    elif (attempts := attempts + 1) < _VERSION_ATTEMPTS:
                        await self._await_version()
                    else:
                        raise _needs_version_4(known) from failure
                elif failure.kind == UPGRADE_PENDING and is_new:
                    if (older := await access._replog_older_call(payload, self._timeout)) is None:
                        _raise(failure, known, is_exact=is_exact)
                    payload, is_new = older, False
                else:
                    _raise(failure, known, is_exact=is_exact)
            else:
                return result

    async def _await_version(self) -> None:
        await asyncio.sleep(min(_VERSION_PAUSE_SECONDS, (self._timeout or inf) / _VERSION_ATTEMPTS))

    async def read(self, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs) -> _R:
        """See `ObjectAccess.read`."""
        known = query_of(method)
        send = partial(self._access.query, consistency=self._consistency, max_age=self._max_age, timeout=self._timeout)
        result: _R = known.decode_result(await self._query(send, known, args, kwargs))
        return result

    async def read_with_index(
        self, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs
    ) -> tuple[_R, Index]:
        """See `ObjectAccess.read_with_index`."""
        known = query_of(method)
        send = partial(self._access.query_with_index, timeout=self._timeout)
        data, index = await self._query(send, known, args, kwargs)
        return known.decode_result(data), index

    async def _query(
        self,
        send: Callable[[bytes], Awaitable[_R]],
        method: ObjectMethod,
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
    ) -> _R:
        """Send an exact query. If the node runs an earlier release, send a plain one."""
        if not self._access._objects_ready:
            await self._access._before_objects(self._timeout, reads=True)
        request = method.encode_exact(*args, **kwargs)
        try:
            return await send(request)
        except QueryFailed as failure:
            # Only an earlier release quotes the name with its suffix.
            if failure.kind != UnknownCall.__name__ or f"{method.tag}{EXACT}" not in failure.detail:
                _raise(failure, method, is_exact=True)
            if not method.has_plain_form(request):
                raise _needs_version_4(method) from failure
        try:
            return await send(method.encode(*args, **kwargs))
        except QueryFailed as failure:
            _raise(failure, method, is_exact=False)


def _raise(failure: CommandFailed | QueryFailed, method: ObjectMethod, *, is_exact: bool) -> NoReturn:
    """Raise the exception of `method`. After a local query, that is the original one."""
    original = failure.__cause__ if isinstance(failure, QueryFailed) else None
    is_original = isinstance(original, Exception) and type(original).__name__ == failure.kind
    if original is not None and is_original and not isinstance(original, StopIteration | StopAsyncIteration):
        raise original from original.__cause__
    error = exception_of(failure, method.scope, is_exact=is_exact)
    if error is failure:
        raise failure
    raise error from failure


def _needs_version_4(method: ObjectMethod) -> UpgradePending:
    return UpgradePending(
        f"an argument of {method.name}, such as a time with a time zone, would not arrive unchanged before cluster"
        " version 4; upgrade and start all members"
    )


@attributes.of_object_access
class ObjectAccess(ABC):
    """The replicated-object API of `replog.Node` and `replog.ReplogClient`."""

    @abstractmethod
    async def propose(self, command: bytes, *, timeout: float | None = None) -> bytes: ...

    @abstractmethod
    async def query(
        self,
        request: bytes,
        consistency: Consistency = "linearizable",
        max_age: float | None = None,
        timeout: float | None = None,
    ) -> bytes: ...

    @abstractmethod
    async def query_with_index(self, request: bytes, *, timeout: float | None = None) -> tuple[bytes, Index]:
        """Run a linearizable `query`; return its result and the log index of the state it read."""

    @abstractmethod
    async def follow(self, since: Index, objects: Sequence[str] = ()) -> Page:
        """Return the next commands applied after index `since`. `changes` is built on this.

        The page may be empty; continue from `Page.upto`. Raises `UnknownCall` if a name in
        `objects` is unknown to the cluster.
        """

    _resends_after_timeout = False
    """See `ObjectCalls`."""

    _objects_ready = True
    """If False, `_before_objects` must be awaited before objects are used."""

    async def _before_objects(  # noqa: B027 - a client has nothing to do
        self, timeout: float | None = None, *, reads: bool = False
    ) -> None:
        """Wait until this node's commands have been announced to the cluster.

        With `reads`, do not wait: queries need no announcement. Raises if the node cannot host
        objects.
        """

    _plain_until = 0.0

    def _makes_exact_calls(self) -> bool:
        """False if the cluster version is known to be below 4."""
        if self._plain_until and asyncio.get_running_loop().time() >= self._plain_until:
            self._plain_until = 0.0
        return not self._plain_until

    def _in_older_words(self, call: bytes) -> bytes | None:  # noqa: ARG002 - a client does not know the others' versions
        """Re-encode `call` for members that are not upgraded yet; None if that is impossible."""
        return None

    async def _replog_older_call(self, call: bytes, _timeout: float | None) -> bytes | None:
        """Run `_in_older_words` in the thread that applies commands."""
        return self._in_older_words(call)

    @cached_property
    def _caller(self) -> Caller:
        return Caller(self)

    def call(self, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs) -> Coroutine[Any, Any, _R]:
        """Run a command on every node: `await node.call(flags.put, "dark", True)`.

        Returns the method's result once the command is durable on a majority. If the method raises,
        the state is unchanged and the exception is re-raised here. It keeps its class, arguments
        and attributes. If the caller has not imported its class, it becomes `CommandFailed`.

        Also raises `TypeError` for an argument that does not fit its annotation, `UpgradePending`,
        and the errors of `propose`.
        """
        return self._caller.call(method, *args, **kwargs)

    def read(self, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs) -> Coroutine[Any, Any, _R]:
        """Run a linearizable query: `await node.read(flags.get, "dark")`.

        The result reflects every command acknowledged before the call. Exceptions of the method are
        re-raised as in `call`. Also raises the errors of `query`.
        """
        return self._caller.read(method, *args, **kwargs)

    def read_with_index(
        self, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs
    ) -> Coroutine[Any, Any, tuple[_R, Index]]:
        """Like `read`, but also return the log index of the state that was read.

        Pass the index to `changes` to follow the state without a gap::

            flags_now, index = await node.read_with_index(flags.all)
            async for change in node.changes(flags, since=index): ...
        """
        return self._caller.read_with_index(method, *args, **kwargs)

    def changes(self, *objects: Replicated, since: Index | None = None) -> Changes:
        """Iterate over applied commands, in order and once each: `async for c in node.changes():`.

        Iteration starts after index `since`, typically that of the last `Change` seen. 0 starts at
        the first command, and None reports only new ones. Commands that raised are omitted, because
        they changed nothing.

        `objects` selects whose calls are reported. By default a node reports the calls of all its
        objects, while a client or a node with a `StateMachine` reports every command as bytes.

        A slow or disconnected consumer misses nothing as long as the log retains the entries.
        Iteration raises:

        - `HistoryCompacted` if the entries have been compacted;
        - `IndexUnknown` if the log ends before `since`, as in a recreated cluster;
        - `UnknownCall` if the cluster has no such object;
        - `NodeStopped` when the node stops;
        - `Unavailable` if a client cannot reach any node within its `timeout`.
        """
        begin = since if since is not None else self._newest_index()
        return Changes(self.follow, begin, objects or self._own_objects(), self.query)

    def _own_objects(self) -> Sequence[Replicated] | None:
        """The objects to follow by default; None for all commands."""
        return None

    @abstractmethod
    def _newest_index(self) -> Index | asyncio.Future[Index]:
        """An index at or after every acknowledged command, and before every future one."""

    def options(
        self, *, timeout: float | None = None, consistency: Consistency = "linearizable", max_age: float | None = None
    ) -> Caller:
        """Return a `Caller` with custom options: `node.options(timeout=2).call(flags.put, ...)`.

        The options have the same meaning as for `propose` and `query`.
        """
        return Caller(self, timeout=timeout, consistency=consistency, max_age=max_age)

    @abstractmethod
    async def wait_for(
        self, seconds: float, method: Callable[_P, object], /, *args: _P.args, **kwargs: _P.kwargs
    ) -> bool:
        """Wait up to `seconds` for a query to return a true value, and return whether it did.

        The query is re-evaluated on the node's local state whenever that changes. For a client, the
        node that it contacts does this.
        """

    # -- what every cluster has -------------------------------------------------------------------

    def lock(self, name: str, *, ttl: float = 10.0, timeout: float | None = None, identifier: str = "") -> Lock:
        """Return a distributed lock: `async with node.lock("report", ttl=10) as lease:`.

        The lock is renewed automatically. If its holder dies, the next waiter gets it within `ttl`
        seconds. Acquiring it raises `TimeoutError` after `timeout` seconds (None waits forever, 0
        does not wait). `identifier` names this contender in `Lock.contenders`.
        """
        return Lock(self, name, ttl=ttl, limit=1, timeout=timeout, identifier=identifier)

    def semaphore(
        self, name: str, limit: int, *, ttl: float = 10.0, timeout: float | None = None, identifier: str = ""
    ) -> Lock:
        """Like `lock`, but for up to `limit` concurrent holders. All must pass the same limit."""
        return Lock(self, name, ttl=ttl, limit=limit, timeout=timeout, identifier=identifier)

    def read_write_lock(
        self, name: str, *, ttl: float = 10.0, timeout: float | None = None, identifier: str = ""
    ) -> ReadWriteLock:
        """Return a lock for many readers or one writer: `async with lock.read:`, or `lock.write`.

        The options are those of `lock`. Readers need cluster version 4.
        """
        return ReadWriteLock(self, name, ttl=ttl, timeout=timeout, identifier=identifier)

    def election(self, name: str, *, ttl: float = 10.0, identifier: str = "") -> Election:
        """Return a leader election: `async for leading in node.election("cron"):`."""
        return Election(lambda: self.lock(name, ttl=ttl, identifier=identifier))

    def barrier(self, name: str) -> Barrier:
        """Return a barrier that blocks its waiters until it is removed."""
        return Barrier(self, name)

    def double_barrier(self, name: str, count: int, *, ttl: float = 10.0) -> DoubleBarrier:
        """Return a barrier at which `count` participants start together and finish together."""
        return DoubleBarrier(self, name, count, ttl=ttl)

    def job(self, queue: Queue[_R], *, ttl: float = 30.0, timeout: float | None = None) -> Working[_R]:
        """Take the next job of a queue: `async with node.job(queue) as job:`."""
        return Working(self, queue, ttl=ttl, timeout=timeout)


def query_of(method: object) -> ObjectMethod:
    """Describe a bound method. Raises `WrongArgument` unless it is a query."""
    return _method(method, "query", "call")


def _method(method: object, kind: str, other: str) -> ObjectMethod:
    known = method_of(method)
    if known.kind != kind:
        raise WrongArgument("method", method, f"a {kind}; {known.name} is a {known.kind}: use `{other}`")
    return known
