"""Appends from asyncio, batched per event loop iteration.

1. An append queues its data and a future.
2. At the end of the iteration, the queue is written as one batch.
3. If the policy blocks, a helper thread waits for it. This is a round; later writes join the next.
4. When the round ends, one callback on the loop resolves all its futures.

Any number of concurrent appends thus share one write, one fsync and two thread switches, and the
loop never waits for an fsync.
"""

from __future__ import annotations

from asyncio import AbstractEventLoop, Future, InvalidStateError, get_running_loop
from collections.abc import Sequence
from queue import SimpleQueue
from threading import Thread
from typing import NamedTuple, Protocol

from replog.errors import ReplogError, WalAppendDiscarded, WalEntryTooLarge
from replog.filesystem import Bytes
from replog.wal.format import Codec
from replog.wal.sync import Era, SyncPolicy

_Waiting = list["Future[int] | None"]
"""One item per entry: its future, or None for all but the first entry of a batch."""


class Appendable(Protocol):
    """The part of `Log` that this module uses."""

    @property
    def policy(self) -> SyncPolicy: ...

    @property
    def codec(self) -> Codec: ...

    @property
    def next_sequence(self) -> int: ...

    @property
    def durable_sequence(self) -> int: ...

    def write_many(self, datas: Sequence[Bytes]) -> tuple[int, Era]:
        """Write without waiting for a sync. Returns the first sequence number and the era."""
        ...

    def check_usable(self) -> None:
        """Raise what an append would raise."""
        ...


class _Written(NamedTuple):
    """The entries written in one loop iteration."""

    first: int
    futures: _Waiting
    era: Era

    @property
    def next_sequence(self) -> int:
        return self.first + len(self.futures)


class AsyncAppends:
    """Dispatches appends to one `_Appender` per event loop. There is usually only one."""

    __slots__ = ("_appenders", "_current", "_log")

    def __init__(self, log: Appendable) -> None:
        self._log = log
        self._current = _Appender(log, get_running_loop())
        self._appenders = [self._current]

    def append(self, data: Bytes) -> Future[int]:
        """A future for the entry's sequence number."""
        appender = self._current
        loop = get_running_loop()
        if appender.loop is not loop:
            appender = self._switch(loop)
        future: Future[int] = Future(loop=loop)
        datas = appender.datas
        if not datas:
            loop.call_soon(appender.flush)
        datas.append(data)
        appender.futures.append(future)
        return future

    def append_many(self, datas: Sequence[Bytes]) -> Future[int]:
        """A future for the first entry's sequence number."""
        appender = self._current
        loop = get_running_loop()
        if appender.loop is not loop:
            appender = self._switch(loop)
        future: Future[int] = Future(loop=loop)
        if not datas:
            self._log.check_usable()
            future.set_result(self._log.next_sequence)
            return future
        if not appender.datas:
            loop.call_soon(appender.flush)
        appender.datas.extend(datas)
        appender.futures.append(future)
        appender.futures.extend([None] * (len(datas) - 1))
        return future

    def _switch(self, loop: AbstractEventLoop) -> _Appender:
        """Switch to another loop, because the previous one has ended or runs in another thread."""
        for appender in self._appenders:
            if appender.loop.is_closed():
                appender.stop()
        self._appenders = [appender for appender in self._appenders if not appender.loop.is_closed()]
        found = next((appender for appender in self._appenders if appender.loop is loop), None)
        if found is None:
            self._log.check_usable()
            found = _Appender(self._log, loop)
            self._appenders.append(found)
        self._current = found
        return found

    def stop(self) -> None:
        """Stop the threads when the log closes."""
        for appender in self._appenders:
            appender.stop()


class _Appender:
    """The appends of one event loop. Everything but `_wait` runs in the loop's thread."""

    __slots__ = ("_log", "_round_count", "_rounds", "_thread", "_unsynced", "datas", "futures", "loop")

    def __init__(self, log: Appendable, loop: AbstractEventLoop) -> None:
        self.loop = loop
        self._log = log
        self.datas: list[Bytes] = []
        """The entries queued in this loop iteration."""
        self.futures: _Waiting = []
        """Parallel to `datas`."""
        self._unsynced: list[_Written] = []
        """Written and waiting for the policy, in the order of the writes."""
        self._round_count = 0
        """How many of `_unsynced` the current round covers."""
        self._rounds: SimpleQueue[int | None] = SimpleQueue()
        """The thread's work queue: each round's next sequence, then None to stop."""
        self._thread: Thread | None = None

    def flush(self) -> None:
        """Write the queued entries."""
        datas, futures = self.datas, self.futures
        self.datas, self.futures = [], []
        self._write(datas, futures)

    def _write(self, datas: list[Bytes], futures: _Waiting) -> None:
        log = self._log
        before = log.next_sequence
        try:
            first, era = log.write_many(datas)
            if not log.policy.waits:
                log.policy.appended(first + len(datas))
                _resolve(first, futures)
                return
        except Exception as error:  # noqa: BLE001 - raised in the callers
            # The error's type proves nothing, since `on_rollover` may raise any after the write.
            is_too_large = isinstance(error, WalEntryTooLarge) and log.next_sequence == before
            if len(appends := _appends(futures)) > 1 and (is_too_large or not _can_encode(log.codec, datas)):
                for each in appends:  # so that only the invalid ones fail
                    self._write(datas[each], futures[each])
            else:
                _reject(futures, error)
            return
        idle = not self._unsynced
        self._unsynced.append(_Written(first, futures, era))
        if idle:
            self._begin_round()

    def _begin_round(self) -> None:
        """Start a round for everything written so far."""
        if self._thread is None:
            self._thread = Thread(target=self._wait, name="replog-wal-async", daemon=True)
            self._thread.start()
        self._round_count = len(self._unsynced)
        self._rounds.put(self._unsynced[-1].next_sequence)

    def _wait(self) -> None:
        """The thread's main loop."""
        while (next_sequence := self._rounds.get()) is not None:
            failure: ReplogError | None = None
            try:
                self._log.policy.appended(next_sequence)
            except ReplogError as error:
                failure = error
            try:
                self.loop.call_soon_threadsafe(self._end_round, failure)
            except RuntimeError:
                return  # the loop is closed

    def _end_round(self, failure: ReplogError | None) -> None:
        """Resolve the futures whose outcome is known, and start a round for the rest.

        Everything written before the round began is now durable, unless it was truncated since
        (`WalAppendDiscarded` covers only the last entry). For later writes, `durable_sequence`
        decides.
        """
        waiting, self._unsynced = self._unsynced, []
        if failure is not None and not isinstance(failure, WalAppendDiscarded):
            for written in waiting:
                _reject(written.futures, failure)
            return
        durable = self._log.durable_sequence
        done = self._round_count
        while done < len(waiting) and waiting[done].next_sequence <= durable:
            done += 1
        self._unsynced = waiting[done:]
        if self._unsynced:
            self._begin_round()  # first, so that the fsync overlaps with the woken tasks
        for written in waiting[:done]:
            if written.era.has_kept(written.next_sequence):
                _resolve(written.first, written.futures)
            else:
                _resolve_kept(written, self._log.next_sequence)

    def stop(self) -> None:
        """Stop the thread after its pending rounds."""
        if self._thread is not None:
            self._rounds.put(None)
            self._thread.join()
            self._thread = None


def _appends(futures: _Waiting) -> list[slice]:
    """The entries of each call."""
    starts = [at for at, future in enumerate(futures) if future is not None]
    return list(map(slice, starts, [*starts[1:], len(futures)]))


def _can_encode(codec: Codec, datas: Sequence[Bytes]) -> bool:
    try:
        codec.encode_batch(datas)
    except Exception:  # noqa: BLE001 - the type depends on the checksum library
        return False
    return True


def _resolve(first: int, futures: _Waiting) -> None:
    for sequence, future in enumerate(futures, first):
        if future is not None:
            try:
                future.set_result(sequence)
            except InvalidStateError:
                continue  # the caller was cancelled


def _reject(futures: _Waiting, error: Exception) -> None:
    for future in futures:
        if future is not None and not future.done():
            future.set_exception(error)


def _resolve_kept(written: _Written, log_ends_before: int) -> None:
    """After a truncation, resolve the futures whose entries all survived and fail the others."""
    for each in _appends(written.futures):
        if written.era.has_kept(stop := written.first + each.stop):
            _resolve(written.first + each.start, written.futures[each])
        else:
            _reject(written.futures[each], WalAppendDiscarded(stop - 1, log_ends_before))
