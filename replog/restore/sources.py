"""The kinds of source that can be restored, behind one interface."""

from __future__ import annotations

import hashlib
import os
import shutil
import zlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext
from datetime import UTC, datetime
from typing import BinaryIO, Final

from replog.backup import Catalog, archive, encryption
from replog.backup.keys import IdentityArgument, load_identities
from replog.backup.location import BackupLocation, parse_location
from replog.backup.manifest import format_time
from replog.cluster_version import VERSION_2, VERSION_3, VERSION_14
from replog.errors import BackupCorrupt, BackupNotFound, BackupStoreFailed, MalformedMessage, SnapshotCorrupt
from replog.filesystem import OS_FILE_SYSTEM, File
from replog.kv.etcd.database.bolt import is_bolt
from replog.kv.etcd.database.importing import EtcdDatabase
from replog.kv.snapshot import read_magic
from replog.kv.store import KeyValueStore
from replog.replica.application import file_list
from replog.replica.sessions.code import CodeRecord
from replog.replica.sessions.format import Table
from replog.replica.sessions.table import read_sessions
from replog.statemachine import StateFile
from replog.storage.outcomes import Mark
from replog.storage.snapshots import files
from replog.storage.snapshots import format as snapshot_format
from replog.text.escaping import quote
from replog.types import EntryFrames, Index, Membership, SnapshotMeta, Time

_READ_BYTES: Final = 1 << 20
_SECTOR_BYTES: Final = 512
_SHA256_BYTES: Final = 32
_SQLITE_HEADER_BYTES: Final = 100

Progress = Callable[[float, int], None]


class RestoreSource:
    """A snapshot, and perhaps the entries after it. Each read verifies what it returns."""

    kind: str
    path: str
    snapshot: SnapshotMeta
    cluster_id = ""
    state_machine = ""
    time: datetime | None = None
    """When the last entry was appended."""
    later_entries = 0
    """The number of entries that the backup has after the restored ones."""
    digest = ""
    sqlite_version = ""
    """The SQLite that wrote the snapshot, if that is a database. `verify_snapshot` sets it."""
    code = CodeRecord()
    """The snapshot's record of the code in force. `verify_snapshot` sets it."""
    state_files: Sequence[StateFile] | None = None
    """The state machine's files that the snapshot contains. `verify_snapshot` sets it."""
    has_state_digest = False
    """Whether the snapshot has a digest of its state. `verify_snapshot` sets it."""
    notes: tuple[str, ...] = ()

    def verify_snapshot(self) -> Time:
        """Read the whole snapshot, and return its cluster time."""
        raise NotImplementedError

    def write(self, sink: BinaryIO) -> None:
        """Write the snapshot's body."""
        raise NotImplementedError

    def open_body(self) -> AbstractContextManager[BinaryIO]:
        """Open the snapshot's body, if it has `state_files`."""
        raise NotImplementedError

    def entries(self) -> Iterator[EntryFrames]:
        return iter(())

    def outcomes(self) -> list[Mark]:
        """What the source records of the results of `entries`, which must have been read."""
        return []

    def reporting(self, _progress: Progress | None) -> AbstractContextManager[None]:
        """Report the progress of the reads in this block, if the source can be a slow store."""
        return nullcontext()

    def _verify_body(self, body: BinaryIO) -> Time:
        try:
            sessions = read_sessions(body, self.snapshot.index)
            time, self.code, self.has_state_digest = sessions.time, sessions.code, bool(sessions.snapshot_digest)
            start = read_magic(body)
            start += body.read(len(file_list.MAGIC) - len(start))
            if self.snapshot.cluster_version >= VERSION_14 and start == file_list.MAGIC:
                self.state_files = file_list.read_after_magic(body).files
            else:
                self.sqlite_version = _sqlite_version_in(start + body.read(_SQLITE_HEADER_BYTES))
        except MalformedMessage as error:
            if self.snapshot.cluster_version != VERSION_2:
                raise BackupCorrupt(f"{self.path}: {error}") from None
            time = 0  # data format 1 had no session table
        while body.read(_READ_BYTES):
            pass
        return time


def _sqlite_version_in(start: bytes) -> str:
    """The header of a database file ends with the version of the library that last wrote it."""
    if not start.startswith(b"SQLite format 3\0"):
        return ""
    number = int.from_bytes(start[_SQLITE_HEADER_BYTES - 4 : _SQLITE_HEADER_BYTES], "big")
    return f"{number // 1_000_000}.{number // 1000 % 1000}.{number % 1000}"


def is_snapshot_file(location: str) -> bool:
    """Whether it is a file from `replog snapshot export` or `etcdctl snapshot save`."""
    start = _first_bytes(parse_location("SOURCE", location))
    return start is not None and (start.startswith(snapshot_format.MAGIC) or is_bolt(start))


def open_source(
    location: str | os.PathLike[str],
    *,
    index: Index | None,
    time: datetime | None,
    backup: str,
    skip_hash_check: bool,
    identities: IdentityArgument = (),
    allow_unencrypted: bool = False,
) -> RestoreSource:
    """The source at `location`, recognized by its contents. Raises as `plan_restore`."""
    parsed = parse_location("SOURCE", location)
    start = _first_bytes(parsed)
    if start is None or start.startswith((archive.MAGIC, encryption.MAGIC)):
        catalog = Catalog(location, identities=identities, allow_unencrypted=allow_unencrypted)
        return _Backup(catalog, index, time, backup)
    source: RestoreSource
    if start.startswith(snapshot_format.MAGIC):
        source = _ExportedSnapshot(parsed.path)
    elif is_bolt(start):
        source = _EtcdSnapshot(parsed.path, skip_hash_check=skip_hash_check)
    else:
        defect = "the file is empty" if not start else "unknown file type, or its first bytes are corrupt"
        raise BackupCorrupt(
            f"{parsed.path}: {defect}; expected a file from `replog backup create DEST`, "
            "`replog snapshot export DATA_DIR FILE` or "
            "`etcdctl snapshot save`" + ("; decompress it first" if start.startswith(b"\x1f\x8b") else "")
        )
    encryption.check_unencrypted_allowed(parsed.path, load_identities(identities, allow_unencrypted=allow_unencrypted))
    if time is not None or index not in (None, source.snapshot.index):
        raise BackupNotFound(
            f"{source.path}: this {source.kind} has only the state at index {source.snapshot.index}; "
            "a point-in-time restore needs a backup with a log"
        )
    return source


def _first_bytes(location: BackupLocation) -> bytes | None:
    """None unless it is a local file."""
    if location.bucket or not os.path.isfile(location.path):
        return None
    with _opened(location.path) as file:
        return file.pread(64, 0)


@contextmanager
def _opened(path: str) -> Iterator[File]:
    try:
        file = OS_FILE_SYSTEM.open(os.path.realpath(path))
    except OSError as error:
        raise BackupStoreFailed(f"{path}: {error.strerror}") from error
    with closing(file):
        yield file


class _Backup(RestoreSource):
    kind = "backup"

    def __init__(self, catalog: Catalog, index: Index | None, time: datetime | None, name: str) -> None:
        self._point = point = catalog.select(index=index, time=time, backup=name)
        backup = next(each for each in catalog.backups if each.name == point.backup)
        end = backup.ranges[-1]
        if time is not None and time > end.last_time:
            # An idle cluster uploads nothing, which looks the same as uploads that have stopped.
            if not backup.is_continuous or time > datetime.now(UTC):
                raise BackupNotFound(
                    f"{backup.path}: the backup ends before {format_time(time)}; available: {end}. "
                    "To restore all of it, give no time"
                )
            doubt = (
                f"this is the state at {format_time(time)} only if the cluster was idle until then; writes that "
                "were not uploaded, or whose files were deleted, are missing"
            )
            self.notes += (f"! the backup has no entry after {format_time(end.last_time)}: {doubt}",)
        self.path, self.snapshot, self.time = backup.path, point.snapshot, point.time
        self.cluster_id, self.state_machine = point.source.cluster_id, point.source.state_machine
        self.later_entries = end.last_index - point.index
        if backup.is_continuous and index is None:
            # The new cluster reuses indexes, and may back up to this location, hence the name.
            options = f"--backup {quote(backup.name)} --to-index {point.index}"
            self.notes += (f"restore the other nodes with {options}, as the backup may still grow",)

    def verify_snapshot(self) -> Time:
        with self._point.open_snapshot() as body:
            return self._verify_body(body)

    def write(self, sink: BinaryIO) -> None:
        with self._point.open_snapshot() as body:
            shutil.copyfileobj(body, sink, _READ_BYTES)

    def open_body(self) -> AbstractContextManager[BinaryIO]:
        return self._point.open_snapshot()

    def entries(self) -> Iterator[EntryFrames]:
        return self._point.entries()

    def outcomes(self) -> list[Mark]:
        return self._point._replog_outcomes

    def reporting(self, progress: Progress | None) -> AbstractContextManager[None]:
        return self._point._replog_reporting(progress) if progress is not None else nullcontext()


class _ExportedSnapshot(RestoreSource):
    kind = "exported snapshot"

    def __init__(self, path: str) -> None:
        self.path = path
        with _opened(path) as file:
            try:
                self._header = files.verify(file)
            except SnapshotCorrupt as error:
                raise BackupCorrupt(f"the snapshot is truncated or corrupt: {error}") from None
        self.snapshot = self._header.meta
        if self.snapshot.needs_files:
            raise BackupCorrupt(
                f"{path}: this snapshot only lists the files of its node's state machine; restore a file from "
                "`replog backup create DEST` or `replog snapshot export DATA_DIR FILE`"
            )

    @contextmanager
    def open_body(self) -> Iterator[BinaryIO]:
        with _opened(self.path) as file, files.reader(file, self._header) as body:
            yield body

    def verify_snapshot(self) -> Time:
        with _opened(self.path) as file, files.reader(file, self._header) as body:
            return self._verify_body(body)

    def write(self, sink: BinaryIO) -> None:
        checksum = 0
        with _opened(self.path) as file, files.reader(file, self._header) as body:
            while data := body.read(_READ_BYTES):
                checksum = zlib.crc32(data, checksum)
                sink.write(data)
        if checksum != self._header.body_checksum:
            raise BackupCorrupt(f"{self.path}: the file has changed since it was verified")


class _EtcdSnapshot(RestoreSource):
    kind = "etcd snapshot"
    state_machine = KeyValueStore.__name__

    def __init__(self, path: str, *, skip_hash_check: bool) -> None:
        self.path = path
        with _opened(path) as file:
            self._hash, stored = _hashes(file)
            if stored and stored != self._hash:
                raise BackupCorrupt(f"{path}: the etcd snapshot is corrupt: it does not match its SHA-256")
            database = EtcdDatabase(file, self._hash)
        if not stored and not skip_hash_check:
            raise BackupCorrupt(
                f"{path}: the etcd snapshot has no SHA-256 at its end, so it is truncated, or was copied from a "
                "data directory; in the second case pass --skip-hash-check"
            )
        self.digest = self._hash.hex()
        self.snapshot = SnapshotMeta(
            index=database.index, term=database.term, membership=Membership(), cluster_version=VERSION_3
        )
        self.notes = _describe(database)

    def verify_snapshot(self) -> Time:
        return 0

    def write(self, sink: BinaryIO) -> None:
        with _opened(self.path) as file:
            Table(0, 0, 0, 0, {}, {}).write(sink)
            EtcdDatabase(file, self._hash).write(sink)
            if _hashes(file)[0] != self._hash:
                raise BackupCorrupt(f"{self.path}: the file has changed since it was verified")


def _hashes(file: File) -> tuple[bytes, bytes]:
    """The SHA-256 of the database, and the one that follows it, if any."""
    size = file.size()
    end = size - _SHA256_BYTES if size % _SECTOR_BYTES == _SHA256_BYTES else size
    found = hashlib.sha256()
    for offset in range(0, end, _READ_BYTES):
        found.update(file.pread(min(_READ_BYTES, end - offset), offset))
    return found.digest(), file.pread(size - end, end)


def _describe(database: EtcdDatabase) -> tuple[str, ...]:
    auth = database.auth
    counts = f"keys: {database.key_count}, leases: {len(database.leases)}, users: {len(auth.users)}"
    notes = [f"contents: revision {database.revision}; {counts}, roles: {len(auth.roles)}"]
    if auth.users and not auth.is_on:
        notes.append("authentication is disabled in this file; set passwords, then run `etcdctl auth enable`")
    return tuple(notes)
