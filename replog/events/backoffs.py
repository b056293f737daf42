"""The client's side of the list of records that wait for their next attempt."""

from __future__ import annotations

from collections import deque
from datetime import datetime, timedelta
from typing import Final

from msgspec.msgpack import Decoder

from replog.events import protocol
from replog.events.fetcher import Fetcher
from replog.events.requests import Access, answer_of, check_name, unknown_consumer
from replog.events.values import UNIX_EPOCH, Record

_PAGE: Final = Decoder(protocol.Backoffs | None)


class Backoffs:
    """Lists one consumer's records in backoff, in the order of the log."""

    def __init__(self, access: Access, name: str) -> None:
        check_name("name", name)
        self._access, self._name = access, name
        self._listed: deque[tuple[protocol.Assignment, int]] = deque()
        self._after = 0

    async def next(self) -> tuple[Record, int, datetime] | None:
        """Return the next record, its attempts and the time of its next one; None at the end."""
        while self._listed or await self._list():
            assignment, due_ms = self._listed.popleft()
            self._after = assignment.number
            if (record := await self._fetcher.record_of(assignment)) is not None:
                return record, assignment.attempt, UNIX_EPOCH + timedelta(milliseconds=due_ms)
        return None

    async def _list(self) -> bool:
        query = protocol.pack(protocol.ListBackoffs(self._name, self._after))
        if (page := await answer_of(self._access.query(query), _PAGE)) is None:
            raise unknown_consumer(self._name)
        self._fetcher = Fetcher(self._access, page.stream)
        self._listed += page.records
        return bool(page.records)
