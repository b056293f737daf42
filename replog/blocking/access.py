"""`BlockingAccess`: the replicated-object API for threaded applications."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import ParamSpec, TypeVar

from replog.blocking.loop_thread import LoopThread
from replog.blocking.recipes import Barrier, Changes, DoubleBarrier, Election, Lock, Working
from replog.objects import changes
from replog.objects.access import Consistency, ObjectAccess
from replog.objects.recipes.queue import Queue
from replog.objects.replicated import Replicated
from replog.types import Index

_P = ParamSpec("_P")
_R = TypeVar("_R")


class Caller:
    """Calls methods of replicated objects with custom options. See `BlockingAccess.options`."""

    def __init__(
        self,
        access: BlockingAccess,
        *,
        timeout: float | None = None,
        consistency: Consistency = "linearizable",
        max_age: float | None = None,
    ) -> None:
        self._access = access
        self._timeout = timeout
        self._caller = access._access.options(timeout=timeout, consistency=consistency, max_age=max_age)

    def call(self, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs) -> _R:
        """See `BlockingAccess.call`."""
        return self._access._loop_thread.run(lambda: self._caller.call(method, *args, **kwargs), self._timeout)

    def read(self, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs) -> _R:
        """See `BlockingAccess.read`."""
        return self._access._loop_thread.run(
            lambda: self._caller.read(method, *args, **kwargs), self._timeout, reads=True
        )

    def read_with_index(self, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs) -> tuple[_R, Index]:
        """See `BlockingAccess.read_with_index`."""
        return self._access._loop_thread.run(
            lambda: self._caller.read_with_index(method, *args, **kwargs), self._timeout, reads=True
        )


class BlockingAccess(ABC):
    """The replicated-object API of `replog.blocking.Node` and `replog.blocking.ReplogClient`."""

    _access: ObjectAccess
    """The asynchronous node or client that does the work."""

    @property
    @abstractmethod
    def _loop_thread(self) -> LoopThread:
        """Raises if the thread is not running."""

    def call(self, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs) -> _R:
        """Run a command on every node: `node.call(flags.put, "dark", True)`.

        Returns the method's result once the command is durable on a majority. If the method raises,
        the state is unchanged and the exception is re-raised here. It keeps its type if that is a
        builtin or is visible in the module of the object's class, and becomes `CommandFailed`
        otherwise.

        Also raises `TypeError` for wrong arguments, `UpgradePending`, and the errors of `propose`.
        """
        return self._loop_thread.run(lambda: self._access.call(method, *args, **kwargs))

    def read(self, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs) -> _R:
        """Run a linearizable query: `node.read(flags.get, "dark")`.

        The result reflects every command acknowledged before the call. Exceptions of the method are
        re-raised as in `call`. Also raises the errors of `query`.
        """
        return self._loop_thread.run(lambda: self._access.read(method, *args, **kwargs))

    def read_with_index(self, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs) -> tuple[_R, Index]:
        """Like `read`, but also return the log index of the state that was read.

        Pass the index to `changes` to follow the state without a gap::

            flags_now, index = node.read_with_index(flags.all)
            for change in node.changes(flags, since=index): ...
        """
        return self._loop_thread.run(lambda: self._access.read_with_index(method, *args, **kwargs))

    def query_with_index(self, request: bytes, *, timeout: float | None = None) -> tuple[bytes, Index]:
        """Run a linearizable `query`; return its answer and the log index of the state it read."""
        return self._loop_thread.run(
            lambda: self._access.query_with_index(request, timeout=timeout), timeout, reads=True
        )

    def changes(self, *objects: Replicated, since: Index | None = None) -> Changes:
        """Iterate over applied commands, in order and once each: `for change in node.changes():`.

        Iteration starts after index `since` (None reports only new commands) and blocks until the
        next change. `objects` selects whose calls are reported. Raises `HistoryCompacted` if the
        entries have been compacted, and `NodeStopped` when the node stops. See
        `ObjectAccess.changes`.
        """

        async def begin() -> changes.Changes:
            return self._access.changes(*objects, since=since)

        return Changes(self, self._loop_thread.run(begin))

    def options(
        self,
        *,
        timeout: float | None = None,
        consistency: Consistency = "linearizable",
        max_age: float | None = None,
    ) -> Caller:
        """Return a `Caller` with custom options: `node.options(timeout=2).call(flags.put, ...)`.

        The options have the same meaning as for `propose` and `query`.
        """
        return Caller(self, timeout=timeout, consistency=consistency, max_age=max_age)

    def wait_for(self, seconds: float, method: Callable[_P, object], /, *args: _P.args, **kwargs: _P.kwargs) -> bool:
        """Wait up to `seconds` for a query to return a true value, and return whether it did."""
        return self._loop_thread.run(lambda: self._access.wait_for(seconds, method, *args, **kwargs))

    # -- recipes ----------------------------------------------------------------------------------

    def lock(self, name: str, *, ttl: float = 10.0, timeout: float | None = None, identifier: str = "") -> Lock:
        """Return a distributed lock: `with node.lock("report", ttl=10) as lease:`.

        The lock is renewed automatically. If its holder dies, the next waiter gets it within `ttl`
        seconds. Acquiring it raises `TimeoutError` after `timeout` seconds (None waits forever, 0
        does not wait). `identifier` names this contender in `Lock.contenders`.
        """
        return Lock(self, self._access.lock(name, ttl=ttl, timeout=timeout, identifier=identifier))

    def semaphore(
        self, name: str, limit: int, *, ttl: float = 10.0, timeout: float | None = None, identifier: str = ""
    ) -> Lock:
        """Like `lock`, but for up to `limit` concurrent holders. All must pass the same limit."""
        return Lock(self, self._access.semaphore(name, limit, ttl=ttl, timeout=timeout, identifier=identifier))

    def election(self, name: str, *, ttl: float = 10.0, identifier: str = "") -> Election:
        """Return a leader election: `for leading in node.election("cron"):`."""
        return Election(lambda: self.lock(name, ttl=ttl, identifier=identifier))

    def barrier(self, name: str) -> Barrier:
        """Return a barrier that blocks its waiters until it is removed."""
        return Barrier(self, self._access.barrier(name))

    def double_barrier(self, name: str, count: int, *, ttl: float = 10.0) -> DoubleBarrier:
        """Return a barrier at which `count` participants start together and finish together."""
        return DoubleBarrier(self, self._access.double_barrier(name, count, ttl=ttl))

    def job(self, queue: Queue[_R], *, ttl: float = 30.0, timeout: float | None = None) -> Working[_R]:
        """Take the next job of a queue: `with node.job(queue) as job: send(job.item)`."""
        return Working(self, self._access.job(queue, ttl=ttl, timeout=timeout))
