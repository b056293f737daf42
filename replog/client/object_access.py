"""`ObjectAccess`: the methods for replicated objects that nodes and clients share.

`replog.objects` lies below the clients and the node, and knows them only as `Requests` and
`ObjectCalls`. Each method imports what it needs when it is first called, so a program with its own
`StateMachine` never loads that package.
"""

from __future__ import annotations

import asyncio
from abc import abstractmethod
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar

from replog.service.check import ExpectedService
from replog.service.idempotency import Keyed
from replog.service.leases.stalls import Stalls
from replog.service.requests import Requests
from replog.types import Consistency, Index, LogIndex, Page

if TYPE_CHECKING:
    from replog.objects.caller import Caller
    from replog.objects.calls import ObjectMethod as ObjectMethod
    from replog.objects.changes import Changes
    from replog.objects.loops.supervisor import Supervisor as Supervisor
    from replog.objects.recipes.barriers import Barrier, DoubleBarrier
    from replog.objects.recipes.lock import Lock, ReadWriteLock
    from replog.objects.recipes.queue import Job, Queue, Working
    from replog.objects.replicated import Replicated
    from replog.service.leases.keeper import Lease

_P = ParamSpec("_P")
_R = TypeVar("_R")


class ObjectAccess(Requests):
    """The replicated-object API of `replog.Node` and `replog.ReplogClient`."""

    @abstractmethod
    async def follow(self, since: Index, objects: Sequence[str] = ()) -> Page:
        """Return the next commands applied after index `since`. `changes` is built on this.

        The page may be empty; continue from `Page.upto`. Raises `UnknownCall` if a name in
        `objects` is unknown to the cluster.
        """

    _resends_after_timeout = False
    """See `ObjectCalls`."""

    def _replog_stalls(self) -> Stalls | None:
        """The source from which the holders of leases learn of the cluster's stalls."""
        return None

    @staticmethod
    def _replog_query_of(method: object) -> ObjectMethod:
        from replog.objects.caller import query_of

        return query_of(method)

    @staticmethod
    def _replog_objects_service() -> ExpectedService:
        from replog.objects.caller import SERVICE

        return SERVICE

    @cached_property
    def _caller(self) -> Caller:
        from replog.objects.caller import Caller

        return Caller(self)

    def call(self, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs) -> Coroutine[Any, Any, _R]:
        """Run a command on every node: `await node.call(flags.put, "dark", True)`.

        Returns the method's result once the command is durable on a majority. If the method raises,
        the state is unchanged and the exception is re-raised here. It keeps its class, arguments
        and attributes. If the caller has not imported its class, it becomes `CommandFailed`.

        Also raises `UpgradePending`, the errors of `propose`, and `TypeError`: for an argument, a
        result or a stored value that does not fit its annotation, or for an effect that depends on
        the machine's clock or randomness.
        """
        return self._caller.call(method, *args, **kwargs)

    def read(self, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs) -> Coroutine[Any, Any, _R]:
        """Run a linearizable query: `await node.read(flags.get, "dark")`.

        The result reflects every command acknowledged before the call. Exceptions of the method are
        re-raised as in `call`. Also raises the errors of `query`, and `WrongClass` if the method
        changes the state.
        """
        return self._caller.read(method, *args, **kwargs)

    def read_with_index(
        self, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs
    ) -> Coroutine[Any, Any, tuple[_R, LogIndex]]:
        """Like `read`, but also return the log index of the state that was read.

        Pass the index to `changes` to follow the state without a gap::

            flags_now, index = await node.read_with_index(flags.all)
            async for change in node.changes(flags, since=index): ...

        To continue in a later run of the program, save `index.position`.
        """
        return self._caller.read_with_index(method, *args, **kwargs)

    def changes(self, *objects: Replicated, since: Index | str | None = None, reconnect: bool = True) -> Changes:
        """Iterate over applied commands, in order and once each: `async for c in node.changes():`.

        Iteration starts after `since`: the `position` of the last `Change` seen, or the index that
        `read_with_index` has returned. 0 starts at the first command, and None reports only new
        ones. Commands that raised are omitted, because they changed nothing.

        `objects` selects whose calls are reported. By default a node reports the calls of all its
        objects, while a client or a node with a `StateMachine` reports every command as bytes.
        Another object's command or `advance` is reported too if it has changed one of `objects`, so
        check `Change.name`.

        A slow or disconnected consumer misses nothing as long as any member's log has the entries.
        Iteration raises:

        - `HistoryCompacted` if the entries have been compacted;
        - `IndexUnknown` if `since` is a position in another history, or the log ends before it;
        - `UnknownCall` if the cluster has no such object;
        - `NodeStopped` when the node stops;
        - `ClientClosed` when the client is closed.

        Iteration waits for the end of an outage. With `reconnect=False`, it raises `Unavailable`
        instead if a client cannot reach any node within its `timeout`.
        """
        begin = since if since is not None else self._newest_index()
        if since is None and isinstance(begin, int):
            begin = LogIndex(begin)
        from replog.objects.changes import Changes

        followed = objects or self._own_objects()
        return Changes(self.follow, begin, followed, self.query, reconnect=reconnect, read_barrier=self.read_barrier)

    def _own_objects(self) -> Sequence[Replicated] | None:
        """The objects to follow by default; None for all commands."""
        return None

    @abstractmethod
    def _newest_index(self) -> Index | asyncio.Future[Index]:
        """An index at or after every acknowledged command, and before every future one."""

    def options(
        self,
        *,
        timeout: float | None = None,
        consistency: Consistency = "linearizable",
        max_age: float | None = None,
        idempotency_key: str | None = None,
    ) -> Caller:
        """Return a `Caller` with custom options: `node.options(timeout=2).call(flags.put, ...)`.

        A command with an `idempotency_key` runs once, whichever process repeats it within ten
        minutes. Each repeat gets the first result or exception, and another call with the same key
        raises `IdempotencyKeyReused`. None stands for no key. The other options have the same
        meaning as for `propose` and `query`.
        """
        from replog.objects.caller import Caller

        key = None
        if idempotency_key is not None:
            from replog.objects.call_keys import CallKey

            key = CallKey(idempotency_key, self._replog_propose_keyed)
        return Caller(self, timeout=timeout, consistency=consistency, max_age=max_age, key=key)

    @abstractmethod
    async def _replog_propose_keyed(self, key: Keyed, command: bytes, timeout: float | None) -> bytes:
        """Like `propose`, but return the first result if the key has been used for this call."""

    @abstractmethod
    async def wait_for(
        self, seconds: float, method: Callable[_P, object], /, *args: _P.args, **kwargs: _P.kwargs
    ) -> bool:
        """Wait up to `seconds` for a query to return a true value, and return whether it did.

        The query is re-evaluated on the node's local state whenever that changes. For a client, the
        node that it contacts does this.
        """

    # -- loops ------------------------------------------------------------------------------------

    def lead(
        self, name: str, function: Callable[[Lease], Awaitable[object]], *, ttl: float = 10.0, identifier: str = ""
    ) -> asyncio.Task[None]:
        """Run `function(lease)` in one process at a time: `node.lead("scheduler", schedule)`.

        The function is an `async def`. It starts when this process is elected, and is cancelled
        before another one can be. This process then stands again, as it does after an exception,
        which is logged. The election is the `lock` of that name, with the same options.

        The loop runs in the returned task. It ends when the function returns, when the task is
        cancelled, or when this node or client closes.
        """
        from replog.objects.loops.functions import InTask
        from replog.objects.loops.leading import start_leading

        return start_leading(self._replog_loops(), name, InTask(function, ["lease"]), ttl=ttl, identifier=identifier)

    def work(
        self,
        queue: Queue[_R],
        function: Callable[[Job[_R]], Awaitable[object]],
        *,
        concurrency: int = 1,
        ttl: float = 30.0,
    ) -> asyncio.Task[None]:
        """Run `function(job)` for the jobs of a queue: `node.work(mails, deliver, concurrency=4)`.

        The function is an `async def`. Up to `concurrency` jobs run at once, each as in a block of
        `job`. An exception is logged, and its job is retried with exponential backoff.

        The loop runs in the returned task, until that is cancelled or this node or client closes.
        Running jobs then get one second to finish, after which they return to the queue.
        """
        from replog.objects.loops.functions import InTask
        from replog.objects.loops.working import start_working

        return start_working(self._replog_loops(), queue, InTask(function, ["job"]), concurrency=concurrency, ttl=ttl)

    def watch(
        self, function: Callable[[_R], object], method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs
    ) -> asyncio.Task[None]:
        """Call `function` with each result of a query: `node.watch(show, flags.all)`.

        The function may be plain or `async`. It gets the present result, and then the newest one
        whenever that differs, so it can miss those in between. After an exception, which is
        logged, it gets the newest result again.

        The loop runs in the returned task, until that is cancelled or this node or client closes.
        """
        from replog.objects.loops.functions import InTask
        from replog.objects.loops.watching import start_watching

        in_task = InTask(function, ["result"], may_be_plain=True)
        return start_watching(self._replog_loops(), in_task, method, args, kwargs)

    _replog_supervisor: Supervisor | None = None

    def _replog_loops(self) -> Supervisor:
        from replog.objects.loops.supervisor import Supervisor

        if asyncio._get_running_loop() is None:
            raise RuntimeError(
                "`lead`, `work` and `watch` need a running event loop. Call them in an `async def`, such as your"
                " application's lifespan, or use `replog.blocking`"
            )
        if self._replog_supervisor is None:
            self._replog_supervisor = Supervisor(self)
        return self._replog_supervisor

    async def _replog_end_loops(self) -> None:
        if self._replog_supervisor is not None:
            await self._replog_supervisor.close()

    @abstractmethod
    async def read_barrier(self, *, timeout: float | None = None) -> Index: ...

    @abstractmethod
    async def _replog_hold(self, request: bytes, seconds: float) -> bytes:
        """Run a linearizable query, which the objects' service may hold for up to `seconds`."""

    # -- what every cluster has -------------------------------------------------------------------

    def lock(self, name: str, *, ttl: float = 10.0, timeout: float | None = None, identifier: str = "") -> Lock:
        """Return a distributed lock: `async with node.lock("report", ttl=10) as lease:`.

        The lock is renewed automatically. If its holder dies, the next waiter gets it within `ttl`
        seconds. Acquiring it raises `TimeoutError` after `timeout` seconds (None waits forever, 0
        does not wait). `identifier` names this contender in `Lock.contenders` and `replog locks`.
        The default is `HOST:PID`.
        """
        from replog.objects.recipes.lock import Lock

        return Lock(self, name, ttl=ttl, limit=1, timeout=timeout, identifier=identifier)

    def semaphore(
        self, name: str, limit: int, *, ttl: float = 10.0, timeout: float | None = None, identifier: str = ""
    ) -> Lock:
        """Like `lock`, but for up to `limit` concurrent holders. All must pass the same limit."""
        from replog.objects.recipes.lock import Lock

        return Lock(self, name, ttl=ttl, limit=limit, timeout=timeout, identifier=identifier)

    def read_write_lock(
        self, name: str, *, ttl: float = 10.0, timeout: float | None = None, identifier: str = ""
    ) -> ReadWriteLock:
        """Return a lock for many readers or one writer: `async with lock.read:`, or `lock.write`.

        The options are those of `lock`.
        """
        from replog.objects.recipes.lock import ReadWriteLock

        return ReadWriteLock(self, name, ttl=ttl, timeout=timeout, identifier=identifier)

    def barrier(self, name: str) -> Barrier:
        """Return a barrier that blocks its waiters until it is removed."""
        from replog.objects.recipes.barriers import Barrier

        return Barrier(self, name)

    def double_barrier(self, name: str, count: int, *, ttl: float = 10.0) -> DoubleBarrier:
        """Return a barrier at which `count` participants start together and finish together."""
        from replog.objects.recipes.barriers import DoubleBarrier

        return DoubleBarrier(self, name, count, ttl=ttl)

    def job(self, queue: Queue[_R], *, ttl: float = 30.0, timeout: float | None = None) -> Working[_R]:
        """Take the next job of a queue: `async with node.job(queue) as job:`."""
        from replog.objects.recipes.queue import Working

        return Working(self, queue, ttl=ttl, timeout=timeout)
