"""Converts an etcd database (3.4 to 3.6) into a snapshot of the key-value store.

`replog.kv.etcd.database.buckets` describes the schema. Members and alarms are not imported, because
a restore creates a new cluster.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator
from typing import BinaryIO, Final, TypeVar

from google.protobuf.message import DecodeError, Message

from replog.errors import BackupCorrupt, BackupError
from replog.filesystem import File
from replog.kv.auth import Auth, User
from replog.kv.commands import KEY_BYTES_MAX, TTL_SECONDS_MAX, Item
from replog.kv.commands.auth import Permission
from replog.kv.etcd.database.bolt import BoltReader
from replog.kv.leases import StoredLease
from replog.kv.snapshot import Head, write_state
from replog.kv.versions.keyspace import CompactionPolicy
from replog.kv.versions.version import MARK_MASK, written_by
from replog.rpc.etcd import api_pb2 as pb
from replog.rpc.etcd import database_pb2 as stored
from replog.wal.format.checksum import crc32

_M = TypeVar("_M", bound=Message)
_STORAGE_VERSION_MAX: Final = (3, 6)
_REVISION_BYTES: Final = 17
_NUMBER_MAX: Final = 2**62


class EtcdDatabase:
    """An open database, all of which has been read once.

    Raises `BackupCorrupt`, `BackupError`, `FormatUnknown` or `OSError`.
    """

    def __init__(self, file: File, digest: bytes) -> None:
        """`digest`: a hash of the whole file, which must not be published."""
        self._path = file.path
        self._reader = reader = BoltReader(file)
        if not (reader.has(b"key") and reader.has(b"meta")):
            raise BackupCorrupt(f"{self._path}: a bbolt database, but not that of etcd")
        meta = dict(reader.items(b"meta"))
        self._check_version(meta.get(b"storageVersion", b""))
        self.index = max(1, self._number(meta.get(b"consistent_index", b"")))
        self.term = max(1, self._number(meta.get(b"term", b"")))
        self.auth = self._auth(digest)
        # etcd finishes a scheduled compaction when it starts.
        self.compacted = max(
            self._number(meta.get(key, b"")) for key in (b"scheduledCompactRev", b"finishedCompactRev")
        )
        self.revision = max(1, self.compacted)
        self.leases = {lease.lease: lease for lease in self._leases()}
        self.key_count = self._count = self._sum = 0
        self._orphans: dict[bytes, int] = {}
        """The revisions of live keys whose lease no longer exists. etcd keeps such keys forever."""
        self._survey()

    def write(self, sink: BinaryIO) -> None:
        """Write the body of the store's snapshot."""
        leases = list(self.leases.values())
        head = Head(
            self.revision,
            self.compacted,
            self._sum,
            self.index,
            0,
            self._count,
            CompactionPolicy(),
            [],
            self.auth,
            leases,
        )
        items = (
            Item(item.key, item.revision, item.value, item.created, item.version)
            if item.lease and self._orphans.get(item.key) == item.revision
            else item
            for item in self._items()
        )
        write_state(sink, head, items)

    def _survey(self) -> None:
        for item in self._items():
            self._count += 1
            self._sum += crc32(written_by(item) or item.key, item.revision & MARK_MASK)
            self._orphans.pop(item.key, None)
            if item.lease and item.lease not in self.leases:
                self._orphans[item.key] = item.revision

    def _items(self) -> Iterator[Item]:
        """All versions, in the order of their revisions. Updates `revision` and `key_count`."""
        live: set[bytes] = set()
        for position, data in self._reader.items(b"key"):
            revision, found = self._number(position), self._parse(pb.KeyValue, data)
            self.revision = max(self.revision, revision)
            key = found.key
            if not key:
                continue  # `etcdutl snapshot restore --bump-revision` writes such a placeholder
            if len(key) > KEY_BYTES_MAX:
                raise BackupError(
                    f"{self._path}: key {key[:64]!r}... has {len(key)} bytes, but at most {KEY_BYTES_MAX} are "
                    "supported; delete it in etcd, compact, and save another snapshot"
                )
            if position[_REVISION_BYTES:] != b"t":
                if found.version < 1 or not 0 < found.create_revision <= revision:
                    raise self._corrupt(f"key {key[:64]!r} has an invalid version at revision {revision}")
                live.add(key)
                yield Item(key, revision, found.value, found.create_revision, found.version, found.lease)
            elif key in live or revision >= self.compacted:
                # A compaction may have removed what it deletes, but a watch can still start there.
                live.discard(key)
                yield Item(key, revision, b"", 0, 0)
        self.key_count = len(live)

    def _leases(self) -> Iterator[StoredLease]:
        for _, data in self._reader.items(b"lease"):
            found = self._parse(stored.Lease, data)
            ttl = min(max(1, found.TTL), TTL_SECONDS_MAX)
            yield StoredLease(found.ID, ttl, ttl * 1000)

    def _auth(self, digest: bytes) -> Auth:
        # All nodes need the same key for tokens. The salts of the passwords make it unguessable.
        secret = hashlib.sha256(b"replog tokens" + digest).digest()
        settings = dict(self._reader.items(b"auth"))
        revision = max(1, self._number(settings.get(b"authRevision", b"")))
        auth = Auth(settings.get(b"authEnabled") == b"\1", revision, secret)
        for _, data in self._reader.items(b"authUsers"):
            user = self._parse(stored.User, data)
            name = user.name.decode(errors="replace")
            auth.users[name] = User(name, b"" if user.options.no_password else user.password, sorted(user.roles))
        for _, data in self._reader.items(b"authRoles"):
            role = self._parse(stored.Role, data)
            auth.roles[role.name.decode(errors="replace")] = _permissions(role)
        return auth

    def _check_version(self, version: bytes) -> None:
        """etcd records its storage version from 3.6 on."""
        if tuple(map(int, re.findall(rb"[0-9]{1,9}", version)[:2])) > _STORAGE_VERSION_MAX:
            raise BackupError(
                f"{self._path}: etcd storage version {version[:20].decode(errors='replace')} is newer than "
                f"{'.'.join(map(str, _STORAGE_VERSION_MAX))}, the newest that this release reads; "
                "upgrade replog, or copy the running cluster with `replog etcd import --from ETCD_URL`"
            )

    def _number(self, data: bytes) -> int:
        """A big-endian integer, or the main part of a revision."""
        number = int.from_bytes(data[:8])
        if number > _NUMBER_MAX:
            raise self._corrupt(f"the number {number} is out of range")
        return number

    def _parse(self, kind: type[_M], data: bytes) -> _M:
        try:
            return kind.FromString(data)
        except DecodeError:
            raise self._corrupt(f"a {kind.__name__} record does not parse") from None

    def _corrupt(self, defect: str) -> BackupCorrupt:
        return BackupCorrupt(f"{self._path}: the etcd snapshot is corrupt: {defect}")


def _permissions(role: stored.Role) -> list[Permission]:
    """One for each range. etcd may hold several, which add up."""
    kinds: dict[tuple[bytes, bytes], set[int]] = {}
    for each in role.keyPermission:
        kinds.setdefault((each.key, each.range_end), set()).add(each.permType)
    return [
        Permission(key, end, reads=found != {pb.Permission.WRITE}, writes=found != {pb.Permission.READ})
        for (key, end), found in sorted(kinds.items())
    ]
