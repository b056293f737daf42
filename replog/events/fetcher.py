"""Reads the records that the state of a shared consumer names by their numbers."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from replog.errors import PositionUnknown, RecordsRemoved
from replog.events import letters
from replog.events.protocol import Anchor, Assignment, Scan
from replog.events.reader import Reader
from replog.events.requests import Access, through_outages
from replog.events.values import Record

_NEARBY_RECORDS: Final = 64
_NEARBY_BYTES: Final = 32 << 10


class Fetcher:
    """A number keeps its record within one history, so a cache or any node may answer."""

    def __init__(self, access: Access, stream: str | None) -> None:
        self._access, self._stream = access, stream
        self._nearby: dict[int, Record] = {}
        """A cache of the records that follow the last one read, by number."""
        self._nearby_history = self._nearby_uses = 0

    async def record_of(self, assignment: Assignment) -> Record | None:
        """Return the assigned record, or None if it has been deleted or has expired since."""
        stream, number = self._stream, assignment.number
        if number not in self._nearby or assignment.anchor.history != self._nearby_history:
            largest = max((len(each.data) for each in self._nearby.values()), default=0)
            # Among many workers, most of the following records go to others.
            limit = max(1, min(_NEARBY_RECORDS, _NEARBY_BYTES // (largest + 1), 2 * self._nearby_uses))
            page = await self._page(stream, number, limit, assignment.anchor)
            self._nearby = {each.version if stream else each.position: each for each in page}
            self._nearby_history, self._nearby_uses = assignment.anchor.history, 0
        self._nearby_uses += 1
        if (record := self._nearby.get(number)) is not None:
            return replace(record, headers=dict(record.headers))  # a handler may change them
        if assignment.letter is not None:
            position, anchor = assignment.letter
            for letter in await self._page(None, position, 1, assignment.anchor):
                if letter.position == position:
                    return letters.original_of(letter, anchor, number if stream else 0)
        return None

    async def _page(self, stream: str | None, number: int, limit: int, anchor: Anchor) -> list[Record]:
        reader = Reader(self._access, Scan(stream, number, None, False, limit, anchor, ""), "stale")
        with suppress(RecordsRemoved, PositionUnknown):
            return await through_outages(reader.search_page)
        return []
