"""`BlockingAccess`: the replicated-object API for threaded applications.

The recipes are looked up when they are first used, so that a program with its own `StateMachine`
never loads `replog.objects`.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future
from typing import TYPE_CHECKING, ParamSpec, TypeVar

import replog.blocking
from replog.blocking.wrappers import Proxy, ThreadOwner, blocking, proxying
from replog.client.object_access import ObjectAccess
from replog.types import Index, LogIndex

if TYPE_CHECKING:
    from replog.blocking.lease import Lease
    from replog.blocking.recipes import Changes, Working
    from replog.objects import caller  # noqa: F401 - the base class of `Caller` names it
    from replog.objects.recipes.queue import Job, Queue
    from replog.objects.replicated import Replicated

_P = ParamSpec("_P")
_R = TypeVar("_R")


class Caller(Proxy["caller.Caller"]):
    """Calls methods of replicated objects with custom options. See `BlockingAccess.options`."""

    def call(self, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs) -> _R:
        """See `BlockingAccess.call`."""
        return self._loop_thread.run(lambda: self._inner.call(method, *args, **kwargs), self._inner._replog_timeout)

    def read(self, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs) -> _R:
        """See `BlockingAccess.read`."""
        inner = self._inner
        return self._loop_thread.run(lambda: inner.read(method, *args, **kwargs), inner._replog_timeout, reads=True)

    def read_with_index(self, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs) -> tuple[_R, LogIndex]:
        """See `BlockingAccess.read_with_index`."""
        inner = self._inner
        return self._loop_thread.run(
            lambda: inner.read_with_index(method, *args, **kwargs), inner._replog_timeout, reads=True
        )


class BlockingAccess(ThreadOwner):
    """The API that `replog.blocking.Node` and `replog.blocking.ReplogClient` share."""

    _inner: ObjectAccess

    call = blocking(ObjectAccess.call)
    read = blocking(ObjectAccess.read)
    read_with_index = blocking(ObjectAccess.read_with_index)
    query_with_index = blocking(ObjectAccess.query_with_index)
    follow = blocking(ObjectAccess.follow)
    wait_for = blocking(ObjectAccess.wait_for)
    options = proxying(ObjectAccess.options, lambda: Caller)
    lock = proxying(ObjectAccess.lock, lambda: replog.blocking.Lock)
    semaphore = proxying(ObjectAccess.semaphore, lambda: replog.blocking.Lock)
    read_write_lock = proxying(ObjectAccess.read_write_lock, lambda: replog.blocking.ReadWriteLock)
    barrier = proxying(ObjectAccess.barrier, lambda: replog.blocking.Barrier)
    double_barrier = proxying(ObjectAccess.double_barrier, lambda: replog.blocking.DoubleBarrier)
    _changes = blocking(ObjectAccess.changes)

    def submit(self, command: bytes) -> Future[bytes]:
        """Start proposing `command`, and return a `concurrent.futures.Future` for its result.

        This lets one thread keep many commands in flight. The future cannot be cancelled. Its
        callbacks run in the background thread, and must not block.
        """
        inner = self._inner
        return self._loop_thread.submit(lambda: inner.propose(command))

    def changes(self, *objects: Replicated, since: Index | str | None = None, reconnect: bool = True) -> Changes:
        """Iterate over applied commands, in order and once each: `for change in node.changes():`.

        Iteration blocks until the next change. See `replog.Node.changes` for arguments and errors.
        """
        return replog.blocking.Changes(self, self._changes(*objects, since=since, reconnect=reconnect))

    def lead(
        self, name: str, function: Callable[[Lease], object], *, ttl: float = 10.0, identifier: str = ""
    ) -> Future[None]:
        """Run `function(lease)` in one process at a time: `node.lead("scheduler", schedule)`.

        The function runs in a thread, and must return when `lease` becomes false. That happens
        before another process can be elected, and when the loop is to end. Cancel the returned
        future to end it, or wait for its `result`. The other rules are those of `replog.Node.lead`.
        """
        from replog.blocking.loops import InThreads
        from replog.objects.loops.leading import start_leading

        return InThreads(self, function, ["lease"]).run_loop(
            lambda threads: start_leading(self._inner._replog_loops(), name, threads, ttl=ttl, identifier=identifier)
        )

    def work(
        self, queue: Queue[_R], function: Callable[[Job[_R], Lease], object], *, concurrency: int = 1, ttl: float = 30.0
    ) -> Future[None]:
        """Run `function(job, lease)` for the jobs of a queue, in up to `concurrency` threads.

        A long job should return when `lease` becomes false, and is then delivered again. Cancel the
        returned future to end the loop, or wait for its `result`. The other rules are those of
        `replog.Node.work`.
        """
        from replog.blocking.loops import InThreads
        from replog.objects.loops.working import start_working

        return InThreads(self, function, ["job", "lease"]).run_loop(
            lambda threads: start_working(self._inner._replog_loops(), queue, threads, concurrency=concurrency, ttl=ttl)
        )

    def watch(
        self, function: Callable[[_R], object], method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs
    ) -> Future[None]:
        """Call `function` with each result of a query: `node.watch(show, flags.all)`.

        The function runs in a thread. Cancel the returned future to end the loop, or wait for its
        `result`. The other rules are those of `replog.Node.watch`.
        """
        from replog.blocking.loops import InThreads
        from replog.objects.loops.watching import start_watching

        return InThreads(self, function, ["result"]).run_loop(
            lambda threads: start_watching(self._inner._replog_loops(), threads, method, args, kwargs)
        )

    def job(self, queue: Queue[_R], *, ttl: float = 30.0, timeout: float | None = None) -> Working[_R]:
        """Take the next job of a queue: `with node.job(queue) as job: send(job.item)`."""
        from replog.blocking.recipes import Working

        return Working(self, self._inner.job(queue, ttl=ttl, timeout=timeout))
