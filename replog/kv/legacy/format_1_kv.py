"""The commands and snapshots of the key-value store of format 1. These rules are frozen.

::

    put        | 1 u8 | key length u16 | key | value ...
    delete     | 2 u8 | key length u16 | key |
    cas        | 3 u8 | key length u16 | key | expectation u8 | revision u64 | length u32 |
               | expected value | value ...
    snapshot   | "RKV1" | zero u32 | applied index u64 | count u64 | item | item ...
    item       | key length u16 | value length u32 | revision u64 | key | value |

The revision of a key was the log index of the command that wrote it.

A snapshot of that store has only the live keys and the index of the last command, and each node
took its own at a different index. So that all nodes reach the same state, replaying a command must
leave nothing that a snapshot would lack:

* every key has version 1, and was created at its revision;
* the store's revision is the index of the last command, and all history before it is compacted;
* the digest is the sum of the marks of the live keys.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from operator import attrgetter
from struct import Struct
from typing import BinaryIO, Final

from replog.errors import SnapshotCorrupt
from replog.kv.commands import InvalidCommand, Item
from replog.kv.versions.keyspace import KeySpace
from replog.kv.versions.version import Version, mark_of
from replog.kv.versions.versions import MemoryVersions
from replog.types import CommandError, Index

SNAPSHOT_MAGIC: Final = b"RKV1"

_KEY_BYTES_MAX: Final = 4096
_PUT, _DELETE, _CAS = 1, 2, 3
_EXPECTS_ABSENT, _EXPECTS_REVISION, _EXPECTS_VALUE = 0, 1, 2
_COMMAND_HEAD: Final = Struct("<BH")
_CAS_HEAD: Final = Struct("<BQI")
_REVISION: Final = Struct("<Q")
_CAS_RESULT: Final = Struct("<BQ")
_SNAPSHOT_HEAD: Final = Struct("<IQQ")
_ITEM_HEAD: Final = Struct("<HIQ")


def apply_commands(versions: KeySpace, first_index: Index, payloads: Sequence[bytes]) -> list[bytes | CommandError]:
    """Apply consecutive commands, and return the results that they had in format 1."""
    versions.clean(len(payloads))
    results: list[bytes | CommandError] = []
    for index, payload in enumerate(payloads, first_index):
        try:
            results.append(_apply(versions, index, payload))
        except InvalidCommand as error:
            results.append(CommandError(type(error).__name__, str(error)))
    versions.compacted = versions.kept = first_index + len(payloads) - 1
    return results


def _apply(versions: KeySpace, index: Index, payload: bytes) -> bytes:
    if len(payload) < _COMMAND_HEAD.size:
        raise InvalidCommand(f"command of {len(payload)} bytes; at least {_COMMAND_HEAD.size} are needed")
    kind, key_bytes = _COMMAND_HEAD.unpack_from(payload)
    key_end = _COMMAND_HEAD.size + key_bytes
    if key_end > len(payload):
        raise InvalidCommand(f"key of {key_bytes} bytes in a command of {len(payload)} bytes")
    if not 1 <= key_bytes <= _KEY_BYTES_MAX:
        raise InvalidCommand(f"key of {key_bytes} bytes; allowed are 1 to {_KEY_BYTES_MAX}")
    key = payload[_COMMAND_HEAD.size : key_end]
    found = versions.live(key)
    if kind == _PUT:
        _put(versions, found, Item(key, index, payload[key_end:], index, 1))
        return _REVISION.pack(index)
    if kind == _DELETE:
        if key_end != len(payload):
            raise InvalidCommand(f"delete with {len(payload) - key_end} bytes behind its key")
        if found is None:
            return _REVISION.pack(0)
        # Dated back, into the compacted history: a watch from `index` must not see it on this node
        # alone, when another node has started from a snapshot.
        deletion = found.deletion(index - 1)
        versions.adopt(deletion.item)
        versions.sum -= mark_of(found) + mark_of(deletion)
        return _REVISION.pack(found.revision)
    if kind != _CAS:
        raise InvalidCommand(f"command of kind {kind}; known are {_PUT} put, {_DELETE} delete, {_CAS} cas")
    value = _value_if_expected(found, payload, key_end)
    if value is None:
        return _CAS_RESULT.pack(False, found.revision if found is not None else 0)
    _put(versions, found, Item(key, index, value, index, 1))
    return _CAS_RESULT.pack(True, index)


def _value_if_expected(found: Version | None, payload: bytes, key_end: int) -> bytes | None:
    """The value that a compare-and-set writes, or None if its comparison fails."""
    expected_start = key_end + _CAS_HEAD.size
    if expected_start > len(payload):
        raise InvalidCommand(f"cas of {len(payload)} bytes is cut short")
    expectation, revision, expected_bytes = _CAS_HEAD.unpack_from(payload, key_end)
    if expectation > _EXPECTS_VALUE:
        raise InvalidCommand(f"cas expects {expectation}; known are 0 absent, 1 revision, 2 value")
    expected_end = expected_start + expected_bytes
    if expected_end > len(payload):
        raise InvalidCommand(f"cas expects a value of {expected_bytes} bytes in a command of {len(payload)} bytes")
    if found is None:
        holds = expectation == _EXPECTS_ABSENT
    elif expectation == _EXPECTS_REVISION:
        holds = found.revision == revision
    else:
        holds = expectation == _EXPECTS_VALUE and found.value == payload[expected_start:expected_end]
    return payload[expected_end:] if holds else None


def _put(versions: KeySpace, replaced: Version | None, item: Item) -> None:
    versions.adopt(item)
    if replaced is not None:
        versions.sum -= mark_of(replaced)


def read_snapshot(source: BinaryIO) -> tuple[Index, MemoryVersions]:
    """The index of the last command and the keys, from the body after its magic.

    Raises `SnapshotCorrupt`.
    """
    zero, applied_index, count = _SNAPSHOT_HEAD.unpack(_read(source, _SNAPSHOT_HEAD.size))
    if zero:
        raise SnapshotCorrupt(f"key-value snapshot of format 1 has {zero} in its reserved field")
    items = [_read_item(source, applied_index) for _ in range(count)]
    if source.read(1):
        raise SnapshotCorrupt(f"key-value snapshot of format 1 has trailing bytes after its {count} items")
    versions = MemoryVersions()
    versions.restore(_by_revision(items), applied_index, applied_index, 0)
    if len(versions) != count:
        raise SnapshotCorrupt(f"key-value snapshot of format 1 has {count} items, but {len(versions)} distinct keys")
    versions.sum = sum(map(mark_of, versions.log))
    return applied_index, versions


def _read_item(source: BinaryIO, applied_index: Index) -> Item:
    key_bytes, value_bytes, revision = _ITEM_HEAD.unpack(_read(source, _ITEM_HEAD.size))
    if not 1 <= key_bytes <= _KEY_BYTES_MAX or not 1 <= revision <= applied_index:
        raise SnapshotCorrupt(
            f"key-value snapshot of format 1 at index {applied_index} has a key of {key_bytes} bytes "
            f"at revision {revision}"
        )
    return Item(_read(source, key_bytes), revision, _read(source, value_bytes), revision, 1)


def _by_revision(items: list[Item]) -> Iterator[Item]:
    """Empties `items` as it goes, so that the state is not held in memory twice."""
    items.sort(key=attrgetter("revision"), reverse=True)
    while items:
        yield items.pop()


def _read(source: BinaryIO, size: int) -> bytes:
    data = source.read(size)
    if len(data) != size:
        raise SnapshotCorrupt("key-value snapshot of format 1 is truncated")
    return data
