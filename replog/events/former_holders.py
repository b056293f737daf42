"""The workers that may still commit a record, although it has gone to another worker since.

From cluster version 16 on, the first commit of a record wins. A job that takes longer than `ttl` is
therefore stored when it finishes, even if the record has become a dead letter meanwhile. Only a
worker whose claim has *expired* is listed: a retry, a reset or a restore still fences the worker.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec import Struct

HOLDERS_MAX: Final = 64
"""A record keeps its latest former holders. The number is part of the format."""
LETTERS_MAX = 10_000
"""The newest dead letters keep their former holders. The number is part of the format."""


class FormerHolders(Struct, array_like=True):
    """The former holders of one shared consumer's records, by the number of the record."""

    of_lanes: dict[int, list[int]] = {}
    """Each of these records is the first of its lane."""
    of_letters: dict[int, tuple[int, list[int]]] = {}
    """Each value begins with the position of the record's dead letter, and these ascend."""

    def __bool__(self) -> bool:
        return bool(self.of_lanes or self.of_letters)

    def add(self, number: int, holder: int) -> None:
        if holder not in (holders := self.of_lanes.setdefault(number, [])):
            holders.append(holder)
            del holders[:-HOLDERS_MAX]

    def note_letter(self, number: int, position: int) -> None:
        """Keep the holders of a record that is about to leave its lane as a dead letter."""
        self.of_letters.pop(number, None)
        if number in self.of_lanes:
            self.of_letters[number] = position, self.of_lanes[number]
            if len(self.of_letters) > LETTERS_MAX:
                del self.of_letters[next(iter(self.of_letters))]

    def letter_for(self, number: int, holder: int) -> int | None:
        """Return the position of the record's dead letter, if `holder` has had the record."""
        position, holders = self.of_letters.get(number, (None, ()))
        return position if holder in holders else None

    def drop_settled(self, is_open: Callable[[int], bool]) -> None:
        """Forget the oldest letters, up to the first one whose position `is_open`."""
        settled = []
        for number, (position, _) in self.of_letters.items():
            if is_open(position):
                break
            settled.append(number)
        for number in settled:
            del self.of_letters[number]

    def clear(self) -> None:
        self.of_lanes.clear()
        self.of_letters.clear()
