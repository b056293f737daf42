"""`ObjectAccess`: how a program uses replicated objects, through its node or through a client."""

from __future__ import annotations

import ast
import asyncio
import builtins
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Mapping, Sequence
from functools import cached_property
from types import ModuleType
from typing import Any, Final, Literal, ParamSpec, TypeVar, get_args

from replog.compat import attributes
from replog.config import check_choice
from replog.errors import (
    CommandFailed,
    QueryFailed,
    ReplogError,
    UnknownCall,
    UpgradePending,
    WrongClass,
)
from replog.objects.binding import method_of
from replog.objects.calls import Method
from replog.objects.changes import Changes
from replog.objects.machine import NOT_ANNOUNCED, UPGRADE_PENDING
from replog.objects.recipes.barriers import Barrier, DoubleBarrier
from replog.objects.recipes.election import Election
from replog.objects.recipes.lock import Lock
from replog.objects.recipes.queue import Queue, Working
from replog.objects.replicated import Replicated
from replog.types import Index, Page
from replog.validation.arguments import WrongArgument, check_seconds, check_timeout

_P = ParamSpec("_P")
_R = TypeVar("_R")
Consistency = Literal["linearizable", "lease", "stale"]
_ANNOUNCE_PAUSE_SECONDS: Final = 0.02
_NOT_RAISED: Final = (StopIteration, StopAsyncIteration, ReplogError)
"""Python allows the first two in no coroutine. Those of replog say what happened to a request."""


class Caller:
    """Calls methods of replicated objects with other options than usual."""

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
        payload, is_new = known.encode(*args, **kwargs), True
        while True:
            try:
                answer = await self._access.propose(payload, timeout=self._timeout)
                break
            except CommandFailed as failure:
                older = self._access._in_older_words(payload) if failure.kind == UPGRADE_PENDING and is_new else None
                if older is not None:
                    payload, is_new = older, False
                    continue
                if failure.kind != NOT_ANNOUNCED:
                    raise exception_of(failure, known) from failure
            await asyncio.sleep(_ANNOUNCE_PAUSE_SECONDS)
        result: _R = known.decode_result(answer)
        return result

    async def read(self, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs) -> _R:
        """See `ObjectAccess.read`."""
        known = query_of(method)
        if not self._access._objects_ready:
            await self._access._before_objects(self._timeout, reads=True)
        request = known.encode(*args, **kwargs)
        try:
            answer = await self._access.query(request, self._consistency, self._max_age, self._timeout)
        except QueryFailed as failure:
            raise exception_of(failure, known) from failure
        result: _R = known.decode_result(answer)
        return result

    async def read_with_index(
        self, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs
    ) -> tuple[_R, Index]:
        """See `ObjectAccess.read_with_index`."""
        known = query_of(method)
        if not self._access._objects_ready:
            await self._access._before_objects(self._timeout, reads=True)
        request = known.encode(*args, **kwargs)
        try:
            answer, index = await self._access.query_with_index(request, timeout=self._timeout)
        except QueryFailed as failure:
            raise exception_of(failure, known) from failure
        return known.decode_result(answer), index


@attributes.of_object_access
class ObjectAccess(ABC):
    """What `replog.Node` and `replog.ReplogClient` have in common."""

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
        """As a linearizable `query`. Also returns the index of the state that gave the answer."""

    @abstractmethod
    async def follow(self, since: Index, objects: Sequence[str] = ()) -> Page:
        """What `changes` is made of: the next commands that were applied behind `since`.

        There may be none yet; go on behind `Page.upto` then. Raises `UnknownCall` if the cluster
        has no object with one of the names in `objects`.
        """

    _objects_ready = True
    """Objects can be used at once. Otherwise `_before_objects` is called first."""

    async def _before_objects(  # noqa: B027 - a client has nothing to do
        self, timeout: float | None = None, *, reads: bool = False
    ) -> None:
        """Wait until the cluster knows this node's commands.

        `reads`: do not wait, as no query needs that. Raises where there can be no objects.
        """

    def _in_older_words(self, call: bytes) -> bytes | None:  # noqa: ARG002 - a client does not know the others' versions
        """`call` as members can read it that are still to be upgraded; None if there is no way."""
        return None

    @cached_property
    def _caller(self) -> Caller:
        return Caller(self)

    def call(self, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs) -> Coroutine[Any, Any, _R]:
        """Run a command on every node: ``await node.call(flags.put, "dark", True)``.

        Returns what the method returns, once a majority holds the command on its synced disks. What
        the method raises is raised here: as the same exception if the module of its class or Python
        knows it, otherwise as `CommandFailed`. Nothing has changed then.

        Raises `TypeError` for wrong arguments, `UpgradePending`, and what `propose` raises.
        """
        return self._caller.call(method, *args, **kwargs)

    def read(self, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs) -> Coroutine[Any, Any, _R]:
        """Ask a query: ``await node.read(flags.get, "dark")``.

        The answer knows every command that was acknowledged before. Raises what the method raises,
        as `call` does, and what `query` raises.
        """
        return self._caller.read(method, *args, **kwargs)

    def read_with_index(
        self, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs
    ) -> Coroutine[Any, Any, tuple[_R, Index]]:
        """As `read`, and the index of the state that gave the answer, to follow it from there::

        flags_now, index = await node.read_with_index(flags.all)
        async for change in node.changes(flags, since=index): ...
        """
        return self._caller.read_with_index(method, *args, **kwargs)

    def changes(self, *objects: Replicated, since: Index | None = None) -> Changes:
        """Every command that was applied, once, in order: ``async for change in node.changes():``.

        `since`: begin behind this index, as of the last `Change` that was seen. 0: with the first
        one. None: with what is new from now on. Commands that raised are left out, as nothing has
        changed. `objects`: only their calls. Without them, a node gives the calls of all its
        objects, and a client or a node with a `StateMachine` every command as bytes.

        Who is slow or was away misses nothing, as long as the log has it. The loop raises
        `HistoryCompacted` if not, `IndexUnknown` if the log does not go as far as `since`, as that
        of a cluster that was made anew, `UnknownCall` if the cluster has no such object, and
        `NodeStopped` when the node ends. Of a client also `Unavailable`, if no node could be
        reached for as long as its `timeout`.
        """
        begin = since if since is not None else self._newest_index()
        return Changes(self.follow, begin, objects or self._own_objects())

    def _own_objects(self) -> Sequence[Replicated] | None:
        """The objects to follow if none is named; None: everything."""
        return None

    @abstractmethod
    def _newest_index(self) -> Index | asyncio.Future[Index]:
        """What is acknowledged now is not behind it, and what is called from now on is."""

    def options(
        self,
        *,
        timeout: float | None = None,
        consistency: Consistency = "linearizable",
        max_age: float | None = None,
    ) -> Caller:
        """`call` and `read` with other options, as in ``node.options(timeout=2).call(flags.put,
        ...)``.

        They mean what they mean for `propose` and `query`.
        """
        return Caller(self, timeout=timeout, consistency=consistency, max_age=max_age)

    @abstractmethod
    async def wait_for(
        self, seconds: float, method: Callable[_P, object], /, *args: _P.args, **kwargs: _P.kwargs
    ) -> bool:
        """Wait until a query gives something true, for at most `seconds`. Returns whether it does.

        A node looks at its own state whenever that changes, and so does the one that a client asks.
        """

    # -- what every cluster has -------------------------------------------------------------------

    def lock(self, name: str, *, ttl: float = 10.0, timeout: float | None = None, identifier: str = "") -> Lock:
        """A lock of the whole cluster: ``async with node.lock("report", ttl=10) as lease:``.

        It renews itself. If its holder dies, the next one gets it within `ttl` seconds. `timeout`:
        how long to wait for it (None: as long as it takes; 0: not at all), then `TimeoutError`.
        `identifier`: what `Lock.contenders` shows of this one.
        """
        return Lock(self, name, ttl=ttl, limit=1, timeout=timeout, identifier=identifier)

    def semaphore(
        self, name: str, limit: int, *, ttl: float = 10.0, timeout: float | None = None, identifier: str = ""
    ) -> Lock:
        """As `lock`, for up to `limit` holders at a time. All must give the same limit."""
        return Lock(self, name, ttl=ttl, limit=limit, timeout=timeout, identifier=identifier)

    def election(self, name: str, *, ttl: float = 10.0, identifier: str = "") -> Election:
        """One leader among all who take part: ``async for leading in node.election("cron"):``."""
        return Election(lambda: self.lock(name, ttl=ttl, identifier=identifier))

    def barrier(self, name: str) -> Barrier:
        """A barrier that everybody waits at until it is removed."""
        return Barrier(self, name)

    def double_barrier(self, name: str, count: int, *, ttl: float = 10.0) -> DoubleBarrier:
        """A barrier at which `count` participants begin together, and end together."""
        return DoubleBarrier(self, name, count, ttl=ttl)

    def job(self, queue: Queue[_R], *, ttl: float = 30.0, timeout: float | None = None) -> Working[_R]:
        """The next job of a queue: ``async with node.job(queue) as job: await send(job.item)``."""
        return Working(self, queue, ttl=ttl, timeout=timeout)


def query_of(method: object) -> Method:
    """What is known of a bound method. Raises `WrongArgument` unless it is a query."""
    return _method(method, "query", "call")


def _method(method: object, kind: str, other: str) -> Method:
    known = method_of(method)
    if known.kind != kind:
        raise WrongArgument("method", method, f"a {kind}; {known.name} is a {known.kind}: use `{other}`")
    return known


def exception_of(failure: CommandFailed | QueryFailed, method: Method) -> Exception:
    """What `method` has raised on the nodes, as the caller shall see it."""
    if failure.kind == UPGRADE_PENDING:
        return UpgradePending(failure.detail)
    for own in (UnknownCall, WrongClass):
        if failure.kind == own.__name__:
            return own(failure.detail)
    kind = _known_exception(failure.kind, method.scope)
    if kind is None or issubclass(kind, _NOT_RAISED):
        return failure
    text = failure.detail
    try:
        argument = ast.literal_eval(text) if kind is KeyError else text  # its text is the `repr` of the key
        error = kind(argument)
        if str(error) != text:
            raise ValueError  # it makes its text from other arguments  # noqa: TRY301
    except Exception:  # noqa: BLE001 - a constructor of the application, which wants other arguments
        try:
            error = kind.__new__(kind)
            error.args = (text,)
            if text not in str(error):
                error.add_note(text)  # it makes its text from attributes, as `UnicodeDecodeError` does
        except Exception:  # noqa: BLE001 - it cannot be without what only the constructor gets
            return failure
    return error


def _known_exception(name: str, scope: Mapping[str, Any]) -> type[Exception] | None:
    """The exception class that code with the names of `scope` would call `name`."""
    modules = [each for each in scope.values() if isinstance(each, ModuleType)]
    for found in (scope.get(name), getattr(builtins, name, None), *(vars(each).get(name) for each in modules)):
        if isinstance(found, type) and issubclass(found, Exception):
            return found
    return None
