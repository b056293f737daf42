"""The store in etcd's database schema, so that `etcdctl snapshot restore` accepts it.

::

    key        | revision u64 | "_" | sub-revision u64 | and "t" for a tombstone   KeyValue
    lease      | ID u64 |                                                          Lease
    authUsers  name                                                                User
    authRoles  name                                                                Role
    auth       "authEnabled", "authRevision"
    meta       "consistent_index", "term", "scheduledCompactRev", "finishedCompactRev"

Integers are big-endian. The cluster, member and alarm buckets stay empty, because a restore creates
a new cluster.

Users keep the hashes of their passwords, and auth stays enabled. etcd verifies only bcrypt hashes,
so it refuses the login of a user whose hash is scrypt (`replog.kv.etcd.services.auth`).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from struct import Struct
from typing import IO

from replog.kv.auth import Auth
from replog.kv.etcd.convert import key_value, permission
from replog.kv.etcd.database.bolt import BoltWriter
from replog.kv.leases import StoredLease
from replog.kv.snapshot import StoreSnapshot
from replog.kv.versions.version import Version
from replog.rpc.etcd import api_pb2 as pb
from replog.rpc.etcd import database_pb2 as stored
from replog.types import Term

_number = Struct(">Q")
_revision = Struct(">QcQ")


def write_database(snapshot: StoreSnapshot, term: Term, file: IO[bytes]) -> None:
    """Write the database to the empty `file`. Raises `SnapshotCorrupt` for corrupt items."""
    head = snapshot.head
    meta = {b"consistent_index": _number.pack(head.applied_index), b"term": _number.pack(term)}
    if head.compacted:
        compacted = _revision.pack(head.compacted, b"_", 0)
        meta |= {b"scheduledCompactRev": compacted, b"finishedCompactRev": compacted}
    auth = {b"authEnabled": bytes([head.auth.is_on]), b"authRevision": _number.pack(head.auth.revision)}
    buckets: dict[bytes, Iterable[tuple[bytes, bytes]]] = {
        b"alarm": (),
        b"auth": sorted(auth.items()),
        b"authRoles": sorted(_roles(head.auth)),
        b"authUsers": sorted(_users(head.auth)),
        b"cluster": (),
        b"key": _versions(snapshot.parts()),
        b"lease": sorted(map(_lease, head.leases)),
        b"members": (),
        b"members_removed": (),
        b"meta": sorted(meta.items()),
    }
    writer = BoltWriter(file)
    for name, items in buckets.items():
        writer.add_bucket(name, items)
    writer.finish()


def _versions(parts: Iterable[list[Version]]) -> Iterator[tuple[bytes, bytes]]:
    revision = sub_revision = 0
    for versions in parts:
        for version in versions:
            sub_revision = sub_revision + 1 if version.revision == revision else 0
            revision = version.revision
            key = _revision.pack(revision, b"_", sub_revision)
            if version.version:
                yield key, key_value(version).SerializeToString()
            else:
                yield key + b"t", pb.KeyValue(key=version.key).SerializeToString()


def _lease(lease: StoredLease) -> tuple[bytes, bytes]:
    number = _number.pack(lease.lease % 2**64)
    return number, stored.Lease(ID=lease.lease, TTL=lease.ttl).SerializeToString()


def _users(auth: Auth) -> Iterator[tuple[bytes, bytes]]:
    for user in auth.users.values():
        name = user.name.encode()
        record = stored.User(name=name, password=user.password, roles=user.roles, options=pb.UserAddOptions())
        yield name, record.SerializeToString()


def _roles(auth: Auth) -> Iterator[tuple[bytes, bytes]]:
    for role, permissions in auth.roles.items():
        name = role.encode()
        yield name, stored.Role(name=name, keyPermission=map(permission, permissions)).SerializeToString()
