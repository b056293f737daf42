"""Sync policies, which decide when an append returns and when it is durable.

The log calls its policy after each write, without holding a lock. A policy syncs only through
`SyncTarget.sync_written`, which covers everything written so far, so it cannot sync the wrong
segment. Sequence numbers here are exclusive upper bounds ("next").

A failed fsync is permanent, and every waiter and later call gets `WalFailed`. It is never retried,
because the kernel has forgotten which pages were lost and would report success.
"""

from __future__ import annotations

from threading import Condition, Event, Lock, Thread
from typing import Final, Protocol

from replog.errors import ConfigError, ReplogError, WalAppendDiscarded


class Era:
    """The period between two truncations (`truncate_behind` or `reset`).

    Truncation reuses sequence numbers, so a number alone does not identify an entry. An append
    remembers the era of its write, and uses it after the sync to check that the entry survived.
    Eras link forward only, so unreferenced ones are garbage collected.
    """

    __slots__ = ("_cut", "_next")

    def __init__(self) -> None:
        self._cut = 0
        """The first sequence number discarded by the truncation that ended this era."""
        self._next: Era | None = None

    def end(self, cut: int) -> Era:
        """End this era with a truncation at `cut`, and return the next one."""
        self._cut = cut
        self._next = Era()
        return self._next

    def has_kept(self, next_sequence: int) -> bool:
        """Whether the entries written in this era before `next_sequence` are still in the log."""
        era, following = self, self._next
        while following is not None:
            if era._cut < next_sequence:
                return False
            era, following = following, following._next
        return True


class SyncTarget(Protocol):
    """The part of `Log` that a sync policy uses."""

    @property
    def next_sequence(self) -> int:
        """The sequence number after the last written entry."""
        ...

    @property
    def durable_sequence(self) -> int:
        """The sequence number after the last durable entry."""
        ...

    def sync_written(self) -> int:
        """Sync all written entries, and return the new durable sequence.

        After a failure, always raises `WalFailed`.
        """
        ...


class SyncPolicy(Protocol):
    """The interface of a sync policy. An instance serves one log at a time.

    It deals only in sequence numbers; the log detects truncated entries.
    """

    @property
    def name(self) -> str:
        """``none``, ``immediate``, ``periodic`` or ``grouped``."""
        ...

    @property
    def waits(self) -> bool:
        """Whether `appended` may block. If so, asyncio appends call it in a thread."""
        ...

    def start(self, target: SyncTarget) -> None: ...

    def appended(self, next_sequence: int) -> None:
        """Called after a write. Returns once the policy is satisfied up to `next_sequence`."""
        ...

    def stop(self) -> None:
        """Stop the policy's threads when the log closes. Does not sync."""
        ...


class NoSync:
    """Sync policy `none`: appends return after the write, without an fsync.

    Entries survive a process crash, but not a power failure.
    """

    name: Final = "none"
    waits: Final = False

    def start(self, target: SyncTarget) -> None:
        pass

    def appended(self, next_sequence: int) -> None:
        pass

    def stop(self) -> None:
        pass


class ImmediateSync:
    """Sync policy `immediate`: every append runs its own fsync, and is durable on return."""

    name: Final = "immediate"
    waits: Final = True

    def start(self, target: SyncTarget) -> None:
        self._target = target

    def appended(self, next_sequence: int) -> None:
        _check_kept(self._target.sync_written(), next_sequence)

    def stop(self) -> None:
        pass


class PeriodicSync:
    """Sync policy `periodic`: appends return immediately, and a background thread syncs.

    It syncs after `entries` entries or `interval_seconds`, whichever comes first. A power failure
    loses at most the entries since the last sync. If a sync fails, the next append raises the
    error.
    """

    name: Final = "periodic"
    waits: Final = False

    def __init__(self, entries: int, interval_seconds: float) -> None:
        if entries < 1:
            raise ConfigError("entries", entries, "at least 1")
        if not interval_seconds > 0:
            raise ConfigError("interval_seconds", interval_seconds, "above 0")
        self.entries = entries
        self.interval_seconds = interval_seconds
        self._wake = Condition()
        self._dirty = False
        self._due = False
        self._stopped = False
        self._thread: Thread | None = None

    def start(self, target: SyncTarget) -> None:
        self._target = target
        self._dirty = self._due = self._stopped = False
        self._thread = Thread(target=self._run, name="replog-wal-periodic-sync", daemon=True)
        self._thread.start()

    def appended(self, next_sequence: int) -> None:
        due = next_sequence - self._target.durable_sequence >= self.entries
        if due > self._due or not self._dirty:
            with self._wake:
                self._dirty = True
                self._due = self._due or due
                self._wake.notify()

    def stop(self) -> None:
        thread = self._thread
        if thread is None:
            return
        with self._wake:
            self._stopped = True
            self._wake.notify()
        thread.join()
        self._thread = None

    def _run(self) -> None:
        while True:
            with self._wake:
                self._wake.wait_for(lambda: self._dirty or self._stopped)
                self._wake.wait_for(lambda: self._due or self._stopped, self.interval_seconds)
                if self._stopped:
                    return
                # Cleared before the sync, so that a concurrent append sets it again.
                self._dirty = self._due = False
            try:
                self._target.sync_written()
            except ReplogError:
                return  # the log has failed, and later calls raise


class _Group:
    """The threads that wait for one sync.

    The gate opens once, and each thread that passes wakes the next. This avoids a thundering herd
    on the GIL.
    """

    __slots__ = ("durable", "failure", "gate")

    def __init__(self) -> None:
        self.gate = Lock()
        self.gate.acquire()
        self.durable: int | None = None
        """The durable sequence after the group's sync; None until then, or if it was
        interrupted.
        """
        self.failure: ReplogError | None = None

    def wait(self) -> None:
        with self.gate:
            pass


class GroupedSync:
    """Sync policy `grouped` (group commit): durable on return, with one fsync for all waiters.

    If no sync is running, the caller syncs immediately, so a single writer adds no latency.
    Otherwise the first caller that the running sync may not cover leads the next group, and others
    join it until its sync starts.

    With `window_seconds` above 0, the leader waits that long before syncing, so that more can join.
    Writes continue during both the window and the sync.
    """

    name: Final = "grouped"
    waits: Final = True

    def __init__(self, window_seconds: float = 0.0) -> None:
        if not window_seconds >= 0:
            raise ConfigError("window_seconds", window_seconds, "0 or more")
        self.window_seconds = window_seconds
        self._forming = Lock()
        """Guards the next three fields."""
        self._next: _Group | None = None
        """The group that can still be joined. If None, the next caller leads a new one."""
        self._running: _Group | None = None
        self._running_sequence = 0
        """All entries before it were written when the sync of `_running` began."""
        self._syncing = Lock()
        """Held by the leader that syncs. The leader of `_next` waits for it."""
        self._stopping = Event()

    def start(self, target: SyncTarget) -> None:
        self._target = target
        self._stopping.clear()

    def appended(self, next_sequence: int) -> None:
        target = self._target
        joins_running = True
        while target.durable_sequence < next_sequence:
            with self._forming:
                is_running = joins_running and next_sequence <= self._running_sequence
                group = self._running if is_running else self._next
                leads = group is None
                if group is None:
                    group = self._next = _Group()
            if leads:
                self._lead(group, target)
            else:
                group.wait()
            if group.failure is not None:
                raise group.failure
            if is_running:
                # The log may have been truncated after that sync began, and this entry may have
                # reused a sequence number. The sync then does not cover it, and it needs the next
                # group.
                joins_running = False
            elif group.durable is not None:
                _check_kept(group.durable, next_sequence)
                break

    def _lead(self, group: _Group, target: SyncTarget) -> None:
        """Sync for the group, and wake its members whatever the outcome."""
        try:
            with self._syncing:
                if self.window_seconds:
                    self._stopping.wait(self.window_seconds)
                with self._forming:
                    self._running, self._next = group, None
                    self._running_sequence = target.next_sequence
                try:
                    group.durable = target.sync_written()
                except ReplogError as error:
                    group.failure = error
        finally:
            with self._forming:
                if self._running is group:
                    self._running, self._running_sequence = None, 0
                if self._next is group:
                    self._next = None
            group.gate.release()

    def stop(self) -> None:
        self._stopping.set()


def _check_kept(durable: int, next_sequence: int) -> None:
    """Raise `WalAppendDiscarded` if a full sync ended before `next_sequence`."""
    if durable < next_sequence:
        raise WalAppendDiscarded(next_sequence - 1, durable)
