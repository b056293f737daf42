"""Keeps the version of the database that a transaction has begun to read.

A snapshot costs nothing until a write arrives, because it is still the newest version. That write
then waits for a checkpoint, and the snapshot is *pinned*: it gets a connection of its own, whose
read transaction keeps that checkpoint visible.

Most transactions end sooner than a checkpoint would, so the write first waits for them, for as long
as a checkpoint takes. That at most doubles its delay. New snapshots wait for the write anyway.

A snapshot may be lost at any time. Each reply names its version, so the client notices that.
"""

from __future__ import annotations

import sqlite3
import time
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Lock
from typing import Final

from replog.service.client_link import ClientLink, current_link
from replog.sqlite.engine import Engine
from replog.sqlite.protocol import SQLReply, SQLStep
from replog.sqlite.service.commands import version_of
from replog.sqlite.service.readers import IsolatedRead, ReaderPool, RunAgain
from replog.sqlite.service.reads import WAL_BYTES_MAX
from replog.system import sqlite_connection

SECONDS_MAX: Final = 600.0
_RECONNECT_SECONDS: Final = 30.0
"""A snapshot outlasts its client's connection by this long, since a proxy may have closed that."""
_COUNT_MAX: Final = 128
"""Each pinned one takes two file descriptors, and a cache of up to 2 MiB."""
_WAL_BYTES_MAX: Final = WAL_BYTES_MAX // 2
_SMALL_WAL_BYTES: Final = 4 << 20
_IDLE_MAX: Final = 16
_REUSE_SECONDS: Final = 10.0
"""An older connection is closed, which frees its caches."""
_DRAIN_SECONDS: Final = 1.0
"""How long a write waits for pinned snapshots to end, once they have made the WAL too large."""
_CHECKPOINT_SECONDS_MAX: Final = 2.0
"""A write waits no longer for its checkpoint, which may be impossible on a full disk."""
_GRACE_SECONDS_MAX: Final = 0.1
_AVAILABLE_BYTES_MIN: Final = 32 << 20


class _Connection:
    """A read-only connection. Snapshots reuse it, since a new one must parse the whole schema."""

    def __init__(self, path: Path) -> None:
        self.opened_at = time.monotonic()
        self.sqlite = sqlite_connection.connect(
            f"{path.as_uri()}?mode=ro", uri=True, timeout=0.05, isolation_level=None, check_same_thread=False
        )
        self.db = Engine(self.sqlite, str(path))

    def is_intact(self) -> bool:
        """Whether the read transaction has survived an error, and no interrupt is left over."""
        with suppress(sqlite3.Error, MemoryError):
            self.sqlite.execute("SELECT 1").fetchall()
            return not self.db.has_failed and self.sqlite.in_transaction
        return False

    def close(self) -> None:
        self.db.close()


class _ConnectionPool:
    """Thread-safe."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._idle: deque[_Connection] = deque()

    def begin(self) -> _Connection:
        """Return a connection whose read transaction keeps the last checkpoint visible."""
        try:
            connection = self._idle.pop()
        except IndexError:
            connection = _Connection(self._path)
        try:
            connection.sqlite.execute("BEGIN")
            connection.sqlite.execute("PRAGMA schema_version").fetchall()  # this does not parse the schema
        except sqlite3.Error:
            connection.close()
            raise
        return connection

    def end(self, connection: _Connection) -> None:
        with suppress(sqlite3.Error):
            if len(self._idle) < _IDLE_MAX and time.monotonic() - connection.opened_at < _REUSE_SECONDS:
                connection.sqlite.execute("ROLLBACK")
                self._idle.append(connection)
                return
        connection.close()

    def expire(self, seconds: float) -> None:
        """Close the idle connections of this age. Only the event loop calls this and `begin`."""
        for connection in self._idle.copy():
            if time.monotonic() - connection.opened_at >= seconds:
                self._idle.remove(connection)
                connection.close()


class Snapshot:
    def __init__(self, name: bytes, pool: _ConnectionPool) -> None:
        self.name, self._pool = name, pool
        self.began_at = self.used_at = self.connected_at = time.monotonic()
        self.link: ClientLink | None = current_link.get()
        """The network connection of its owner's last query."""
        self._connection: _Connection | None = None
        self._reading = Lock()
        self._is_dropped = False
        self._users: set[object] = set()

    @property
    def is_pinned(self) -> bool:
        return self._connection is not None

    @property
    def is_contended(self) -> bool:
        """Whether a read waits for another one to release the connection."""
        return len(self._users) > 1

    def pin(self) -> None:
        """Keep the last checkpoint."""
        self._connection = self._pool.begin()

    @contextmanager
    def database(self) -> Iterator[Engine | None]:
        """For one read, in any thread. None if the snapshot is not pinned."""
        self._users.add(user := object())
        try:
            with self._reading:
                connection = self._connection
                try:
                    yield connection.db if connection else None
                except BaseException:
                    if connection is not None and not connection.is_intact():
                        self._connection = None
                        connection.close()
                    raise
        finally:
            self._users.remove(user)
            if self._is_dropped:
                self.drop()

    def drop(self) -> None:
        """End the read transaction now, or leave that to the read that is using it."""
        self._is_dropped = True
        if self._reading.acquire(blocking=False):
            connection, self._connection = self._connection, None
            self._reading.release()
            if connection is not None:
                self._pool.end(connection)


class Snapshots:
    """At most one for each of the driver's connections. All methods run on the event loop."""

    def __init__(self, path: Path) -> None:
        self._pool = _ConnectionPool(path)
        self._by_owner: dict[bytes, Snapshot] = {}
        self._write_waits_since: float | None = None
        self._checkpoint_wanted_at: float | None = None
        self._grace_seconds = 0.0
        """The duration of the last checkpoint that a write has waited for."""
        self.need_checkpoint = False
        """A write is waiting for one."""

    def use(self, owner: bytes, name: bytes) -> Snapshot:
        """Return the snapshot with this name. An unknown one begins at the newest version."""
        snapshot = self._by_owner.get(owner)
        if snapshot is None or snapshot.name != name:
            self.release(owner)
            if len(self._by_owner) >= _COUNT_MAX:
                self.release(min(self._by_owner, key=lambda each: self._by_owner[each].used_at))
            snapshot = self._by_owner[owner] = Snapshot(name, self._pool)
        snapshot.used_at = time.monotonic()
        return snapshot

    def touch(self, owner: bytes) -> None:
        """Call this for each query, since its client may have reconnected."""
        if snapshot := self._by_owner.get(owner):
            snapshot.link = current_link.get()

    def has(self, owner: bytes, name: bytes) -> bool:
        return owner in self._by_owner and self._by_owner[owner].name == name

    def was_used_since(self, moment: float) -> bool:
        return any(each.used_at > moment for each in self._by_owner.values())

    def release(self, owner: bytes, name: bytes | None = None) -> bool:
        """Return whether the owner had such a snapshot."""
        if is_found := owner in self._by_owner and name in (None, self._by_owner[owner].name):
            self._by_owner.pop(owner).drop()
        return is_found

    def expire(self, seconds: float) -> None:
        """End the snapshots of this age, and those whose client has gone without ending them."""
        now = time.monotonic()
        for owner, snapshot in [*self._by_owner.items()]:
            if snapshot.link is None or not snapshot.link.is_closed:
                snapshot.connected_at = now
            if now - snapshot.began_at >= seconds or now - snapshot.connected_at >= _RECONNECT_SECONDS:
                self.release(owner)
        self._pool.expire(_REUSE_SECONDS)

    def close(self) -> None:
        """Close all connections. No read may be running."""
        self.expire(0)
        self._pool.expire(0)

    @property
    def kept_wal_bytes(self) -> int:
        """The size below which the checkpoint for a write should not try to truncate the WAL.

        Each attempt costs several syncs, and fails while a snapshot is pinned.
        """
        is_pinned = any(each.is_pinned for each in self._by_owner.values())
        return _WAL_BYTES_MAX if is_pinned else min(_SMALL_WAL_BYTES, _WAL_BYTES_MAX)

    def before_write(self, *, is_flushed: bool, wal_bytes: int) -> bool:
        """Pin all snapshots, and return True. After False, the write must wait and call again."""
        self.need_checkpoint = False
        if self._by_owner:
            now = time.monotonic()
            since = self._write_waits_since = self._write_waits_since or now
            if wal_bytes > _WAL_BYTES_MAX and not self._drain(now, since):
                return False
            unpinned = {owner: each for owner, each in self._by_owner.items() if not each.is_pinned}
            if unpinned and not is_flushed and now - since < _CHECKPOINT_SECONDS_MAX:
                if now - min(each.began_at for each in unpinned.values()) >= self._grace_seconds:
                    self.need_checkpoint, self._checkpoint_wanted_at = True, self._checkpoint_wanted_at or now
                return False
            if is_flushed and self._checkpoint_wanted_at:
                self._grace_seconds = min(now - self._checkpoint_wanted_at, _GRACE_SECONDS_MAX)
            for owner, snapshot in unpinned.items():
                with suppress(sqlite3.Error):
                    if is_flushed:
                        snapshot.pin()
                        continue
                self.release(owner)
        self._write_waits_since = self._checkpoint_wanted_at = None
        return True

    def _drain(self, now: float, since: float) -> bool:
        """Return whether no snapshot is pinned any longer.

        SQLite truncates its WAL only at a moment without readers, and under load there is none:
        short transactions overlap. They get time to end, and no new one is pinned meanwhile.
        """
        pinned = {owner: each for owner, each in self._by_owner.items() if each.is_pinned}
        if any(now - min(since, each.used_at) < _DRAIN_SECONDS for each in pinned.values()):
            return False
        for owner in pinned:
            self.release(owner)
        return True


class SnapshotRead(IsolatedRead):
    """Once its snapshot is pinned, it runs in a thread: no child can share that connection."""

    def __init__(self, path: Path, steps: list[SQLStep], pool: ReaderPool, snapshot: Snapshot) -> None:
        super().__init__(path, steps, pool)
        self._snapshot = snapshot
        self._is_in_thread = False

    def _read(self) -> SQLReply | None:
        reply = None
        if not self._snapshot.is_pinned and (reply := super()._read()) is None:
            return None
        if self.is_streaming:  # `_may_stream` has checked its version
            return reply
        with self._snapshot.database() as db:
            if db is None:
                return reply or super()._read()
            self._is_in_thread = True
            with self._reading(db):
                if reply and reply.version == version_of(db):
                    return reply
                if reply and reply.more:  # the child has opened a later checkpoint
                    self._pool.spools.delete(reply.more[0])
                with self._pool.threads.place(lambda: self.is_cancelled):
                    db.memory_bytes = self._pool.memory.measured().share_bytes()
                    return self._work(db)

    def _may_stream(self, version: str) -> bool:
        if not self._is_in_thread:
            with self._snapshot.database() as db:
                if db is not None and version_of(db) != version:
                    raise RunAgain  # the child has opened a later checkpoint
        return super()._may_stream(version)

    def _is_in_the_way(self, pinned_bytes: int) -> bool:
        is_awaited = self._snapshot.is_contended or self._pool.threads.waiting > 0
        return (self._is_in_thread and is_awaited) or super()._is_in_the_way(pinned_bytes)

    def poll(self, pinned_bytes: int) -> None:
        super().poll(pinned_bytes)
        meter = self._pool.memory.meter
        if self._is_in_thread and meter and meter.available_bytes() < _AVAILABLE_BYTES_MIN:
            self.cancel("the node is short of memory")
