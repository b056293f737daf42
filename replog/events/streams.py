"""What the index keeps about a stream: its version, and how far it is deleted."""

from __future__ import annotations

from collections.abc import Iterable
from hashlib import blake2b
from typing import Final, NamedTuple
from zlib import crc32

_FILTER_MASK: Final = (1 << 21) - 1

StreamRow = tuple[str, int, int]
"""A name, its version, and its newest position. That is 0 if it precedes `Extension.since`."""


class Deletion(NamedTuple):
    """The deleted part of a stream. It is stored under `key_of`, so the name can be erased too."""

    before: int = 0
    """The stream's records before this position are deleted."""
    version: int = 0
    """The last deleted version."""
    newest: int = 0
    """The version that the stream had at the deletion."""
    erasure: int = 0
    """The number of the first erasure that covers `before`."""
    earlier_before: int = 0
    """What the erasure before that one covers. A node may still be carrying it out."""

    def erased_before(self, erasure: int) -> int:
        """The position before which the latest erasure, which has this number, applies."""
        return self.before if self.erasure <= erasure else self.earlier_before

    def has_emptied(self, last_position: int) -> bool:
        """Whether nothing is left of the stream, whose newest record is at `last_position`."""
        return self.version == self.newest and last_position < self.before


NO_DELETION: Final = Deletion()


def key_of(stream: str) -> bytes:
    """Identify a stream without its name. The leading CRC is for the `DeletionFilter`."""
    name = stream.encode()
    return crc32(name).to_bytes(4) + blake2b(name, digest_size=16).digest()


class DeletionFilter:
    """A Bloom filter with one hash. It spares reads the lookup for most streams."""

    def __init__(self) -> None:
        self._slots = bytearray()

    def __bool__(self) -> bool:
        return bool(self._slots)

    def add(self, key: bytes) -> None:
        self._slots = self._slots or bytearray(_FILTER_MASK + 1)
        self._slots[int.from_bytes(key[:4]) & _FILTER_MASK] = 1

    def candidates(self, streams: Iterable[str]) -> dict[bytes, str]:
        """Return those of `streams` that may have a deletion, by their keys."""
        slots = self._slots
        return {key_of(each): each for each in streams if slots[crc32(each.encode()) & _FILTER_MASK]} if slots else {}
