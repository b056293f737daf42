"""What has gone wrong with the records of a consumer. Cluster version 15 has added it.

A consumer that is not shared uses only `Setbacks.expired`.
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from collections.abc import Callable
from typing import Final, NamedTuple

from msgspec import Struct

_LETTER: Final = struct.Struct("<3Q20s20s")


class Letter(NamedTuple):
    """A dead letter, and the record of which it is a copy. Streams are given by their keys."""

    position: int
    number: int
    """The original's number for its consumer."""
    original_position: int
    key: bytes
    original_key: bytes


class Endings(Struct, array_like=True):
    """How the attempts at one record have ended, where that was not a plain timeout."""

    retries: int = 0
    """The handler has asked for another attempt."""
    stops: int = 0
    """The worker has stopped in an orderly way."""
    shared_attempt: int = 0
    """The last attempt whose worker failed while it also had other records."""


class Setbacks(Struct, array_like=True):
    expired: int = 0
    """The unfinished records that retention has removed since the last reset."""
    endings: dict[int, Endings] = {}
    """By number, for the first records of lanes."""
    letters: bytearray = bytearray()
    """The dead letters that await a decision, by position.

    They are packed, since an outage can leave a million, and each checkpoint encodes them.
    """
    redelivered: dict[int, Letter] = {}
    """By number, until the record is finished. A letter stands in for an expired original."""
    is_resuming: bool = False
    """A single stream's loss was accepted, and the workers are not back yet.

    In a log that is at its limit, the oldest record is gone again before they arrive.
    """

    def __bool__(self) -> bool:
        return bool(self.expired or self.endings or self.letters or self.redelivered or self.is_resuming)

    @property
    def letter_count(self) -> int:
        return len(self.letters) // _LETTER.size

    def add_letter(self, letter: Letter) -> None:
        self.letters += _LETTER.pack(*letter)

    def count_before(self, position: int) -> int:
        return bisect_left(range(self.letter_count), position, key=lambda index: self._letter(index).position)

    def has_letter(self, position: int) -> bool:
        index = self.count_before(position)
        return index < self.letter_count and self._letter(index).position == position

    def drop_letter(self, position: int) -> None:
        index = self.count_before(position)
        del self.letters[index * _LETTER.size : (index + 1) * _LETTER.size]

    def first_letters(self, count: int) -> list[Letter]:
        return [self._letter(index) for index in range(count)]

    def drop_first_letters(self, count: int) -> None:
        del self.letters[: count * _LETTER.size]

    def drop_letters(self, is_gone: Callable[[Letter], bool], key: bytes = b"") -> None:
        """Remove the letters for which `is_gone`. Only those that mention `key` are examined."""
        kept, done, offset = bytearray(), 0, 0
        while 0 <= (found := self.letters.find(key, offset)) < len(self.letters):
            index = found // _LETTER.size
            offset = (index + 1) * _LETTER.size
            if is_gone(self._letter(index)):
                kept += self.letters[done : index * _LETTER.size]
                done = offset
        self.letters[:done] = kept

    def _letter(self, index: int) -> Letter:
        return Letter(*_LETTER.unpack_from(self.letters, index * _LETTER.size))
