"""Remembers the newest record ids, so that a repeated append stores nothing.

An entry has hashes of the id and of the data, so it outlives its record without keeping either.
Entries are stored in their order, and are looked up in memory: an index on random keys would be
rewritten at every flush. A dict would take several times the memory of this table.
"""

from __future__ import annotations

import struct
from hashlib import blake2b
from typing import Final

WINDOW = 1_000_000
"""The number of ids that are remembered. It is part of the format."""
_KEY_BYTES: Final = 12
ENTRY: Final = struct.Struct(f"<{_KEY_BYTES}sIQQ")
"""The key, the CRC of the data, the position, and the number of ids up to this one."""


def id_key(stream: str, record_id: str) -> bytes:
    return blake2b(f"{len(stream)}:{stream}{record_id}".encode(), digest_size=_KEY_BYTES).digest()


class IdTable:
    """A hash table whose buckets are packed entries, oldest first."""

    def __init__(self) -> None:
        self._buckets: list[bytes] = []

    def find(self, key: bytes, count: int) -> tuple[int, int] | None:
        """Return the data's CRC and the position for `key`, in a log that has had `count` ids."""
        bucket = self._buckets[key[0] << 8 | key[1]] if self._buckets else b""
        if (offset := bucket.rfind(key)) < 0:
            return None
        _, checksum, position, number = ENTRY.unpack_from(bucket, offset)
        return (checksum, position) if number > count - WINDOW else None

    def add(self, entries: bytes) -> None:
        """Add consecutive entries, and drop the expired ones from their buckets."""
        buckets = self._buckets = self._buckets or [b""] * (1 << 16)
        size, expired = ENTRY.size, last_number(entries) - WINDOW
        for offset in range(0, len(entries), size):
            bucket = buckets[slot := entries[offset] << 8 | entries[offset + 1]]
            while expired > 0 and bucket and ENTRY.unpack_from(bucket)[3] <= expired:
                bucket = bucket[size:]
            buckets[slot] = bucket + entries[offset : offset + size]


def last_number(entries: bytes) -> int:
    return int.from_bytes(entries[-8:], "little")
