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
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Lock
from typing import Final

from replog.sqlite.protocol import SQLReply, SQLStep
from replog.sqlite.service.commands import version_of
from replog.sqlite.service.readers import IsolatedRead, ReaderPool
from replog.sqlite.service.reads import WAL_BYTES_MAX

SECONDS_MAX: Final = 600.0
_COUNT_MAX: Final = 128
"""Each pinned one takes two file descriptors, and a cache of up to 2 MiB."""
_WAL_BYTES_MAX: Final = WAL_BYTES_MAX // 2
_DRAIN_SECONDS: Final = 1.0
"""How long a write waits for pinned snapshots to end, once they have made the WAL too large."""
_CHECKPOINT_SECONDS_MAX: Final = 2.0
"""A write waits no longer for its checkpoint, which may be impossible on a full disk."""
_GRACE_SECONDS_MAX: Final = 0.1
_AVAILABLE_BYTES_MIN: Final = 32 << 20


class Snapshot:
    def __init__(self, name: bytes) -> None:
        self.name = name
        self.began_at = self.used_at = time.monotonic()
        self._connection: sqlite3.Connection | None = None
        self._reading = Lock()
        self._is_dropped = False

    @property
    def is_pinned(self) -> bool:
        return self._connection is not None

    def pin(self, path: Path) -> None:
        """Keep the last checkpoint. This does not parse the schema, so it is fast."""
        self._connection = sqlite3.connect(
            f"{path.as_uri()}?mode=ro", uri=True, timeout=0.05, isolation_level=None, check_same_thread=False
        )
        self._connection.execute("BEGIN")
        self._connection.execute("PRAGMA schema_version").fetchall()

    @contextmanager
    def connection(self) -> Iterator[sqlite3.Connection | None]:
        """For one read, in any thread. None if the snapshot is not pinned."""
        try:
            with self._reading:
                yield self._connection
        finally:
            if self._is_dropped:
                self.drop()

    def drop(self) -> None:
        """Close the connection now, or leave that to the read that is using it."""
        self._is_dropped = True
        if self._reading.acquire(blocking=False):
            connection, self._connection = self._connection, None
            self._reading.release()
            if connection is not None:
                connection.close()


class Snapshots:
    """At most one for each of the driver's connections. All methods run on the event loop."""

    def __init__(self, path: Path) -> None:
        self._path = path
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
            snapshot = self._by_owner[owner] = Snapshot(name)
        snapshot.used_at = time.monotonic()
        return snapshot

    def release(self, owner: bytes, name: bytes | None = None) -> bool:
        """Return whether the owner had such a snapshot."""
        if is_found := owner in self._by_owner and name in (None, self._by_owner[owner].name):
            self._by_owner.pop(owner).drop()
        return is_found

    def expire(self, seconds: float) -> None:
        now = time.monotonic()
        for owner in [owner for owner, each in self._by_owner.items() if now - each.began_at >= seconds]:
            self.release(owner)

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
                        snapshot.pin(self._path)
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
        with self._snapshot.connection() as connection:
            if connection is None:
                return reply or super()._read()
            self._is_in_thread = True
            try:
                with self._database_on(connection) as db:
                    if reply and reply.version == version_of(db):
                        return reply
                    if reply and reply.more:  # the child has opened a later checkpoint
                        self._pool.spools.delete(reply.more[0])
                    db._memory_bytes = self._pool.memory.measured().share_bytes()
                    return self._work(db)
            except BaseException:
                self._snapshot.drop()  # SQLite may have ended the read transaction
                raise

    def poll(self, pinned_bytes: int) -> None:
        super().poll(pinned_bytes)
        meter = self._pool.memory.meter
        if self._is_in_thread and meter and meter.available_bytes() < _AVAILABLE_BYTES_MIN:
            self.cancel("the node is short of memory")
