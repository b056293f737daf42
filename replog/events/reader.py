"""A client's place in the log, from which it fetches one page after another.

A node keeps nothing for a reader. Each request names the next number and the last record seen, so
any node can continue, without a gap or a repeat, and refuses to continue another history.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Any, Final

from msgspec.msgpack import Decoder
from msgspec.structs import replace

from replog.errors import ConfigError, PositionUnknown, RepairPending
from replog.events.protocol import NUMBER_MAX, Anchor, Read, pack
from replog.events.requests import PAUSE_SECONDS_MIN, Access, answer_of, check_name, check_optional, through_outages
from replog.events.values import UNIX_EPOCH, Record, stream_tag
from replog.types import Consistency
from replog.validation.arguments import WrongArgument, check_seconds, check_type

_PAGE: Final = Decoder(tuple[list[Record], int, int])
_REPAIR_ATTEMPTS: Final = 100
_REPAIR_PAUSE_SECONDS: Final = 0.1
_CURSOR: Final = re.compile(r"([0-9]{1,18})-([0-9]{1,18})-([0-9a-f]{8})([0-9a-f]{8})")


def first_read(
    stream: str | None,
    start: int | None,
    after: str | None,
    since: datetime | None,
    *,
    backwards: bool = False,
    limit: int | None = None,
) -> Read:
    """The request for the arguments of `EventLog.read`, which it checks."""
    if stream is not None:
        check_name("stream", stream)
    check_optional("start", start)
    check_optional("limit", limit)
    check_type("backwards", backwards, bool)
    given = [name for name, value in (("start", start), ("after", after), ("since", since)) if value is not None]
    if len(given) > 1:
        raise ConfigError("the beginning", " and ".join(given), "only one of start, after and since")
    anchor = since_ms = None
    if after is not None:
        anchor, number = _parse_cursor(after, stream)
        start = max(0, number - 1) if backwards else number + 1
    if since is not None:
        check_type("since", since, datetime)
        aware = since if since.utcoffset() is not None else since.astimezone()
        since_ms = max(0, (aware - UNIX_EPOCH) // timedelta(milliseconds=1))
    return Read(stream, start, since_ms, backwards, NUMBER_MAX if limit is None else limit, anchor)


def _parse_cursor(cursor: object, stream: str | None) -> tuple[Anchor, int]:
    if not isinstance(cursor, str):
        raise WrongArgument("after", cursor, "the text of `Record.cursor`; pass a position or version as `start`")
    if (found := _CURSOR.fullmatch(cursor.strip())) is None:
        raise ConfigError("after", cursor, "the cursor of a record")
    if stream is not None and found[4] != stream_tag(stream):
        raise ConfigError("after", cursor, f"the cursor of a record of stream {stream!r}")
    return Anchor(int(found[1]), int(found[3], 16)), int(found[1 if stream is None else 2])


class Reader:
    """Reads the records that exist at its first request."""

    def __init__(self, access: Access, read: Read, consistency: Consistency = "linearizable") -> None:
        self._access, self._read, self._consistency = access, read, consistency
        self._has_begun = False

    def records(self) -> AsyncIterator[Record]:
        return _Records(self)

    async def next_page(self) -> list[Record]:
        """The next records; none at the end."""
        read = self._read
        if not read.limit:
            return []
        try:
            records, following, last = await answer_of(self._query(self._consistency), _PAGE)
        except PositionUnknown:
            if self._consistency != "stale":
                raise
            records, following, last = await answer_of(self._query("linearizable"), _PAGE)  # the node may be behind
        left = read.limit - len(records)
        if not self._has_begun:  # without this bound, a busy log would never end
            self._has_begun, left = True, min(left, (following - last if read.backwards else last - following) + 1)
        self._move(records, following, max(0, left) if records else 0)
        return list(records)

    async def _query(self, consistency: Consistency) -> bytes:
        """A client retries by itself, but an embedded node raises while it repairs a file."""
        for _ in range(_REPAIR_ATTEMPTS):
            with suppress(RepairPending):
                return await self._access.query(pack(self._read), consistency)
            await asyncio.sleep(_REPAIR_PAUSE_SECONDS)
        return await self._access.query(pack(self._read), consistency)

    def _move(self, records: list[Record], following: int, limit: int) -> None:
        anchor = Anchor(records[-1].position, records[-1].history) if records else self._read.anchor
        self._read = replace(self._read, start=following, since_ms=None, limit=limit, anchor=anchor)


class Subscriber(Reader):
    """Continues with new records, and waits through outages."""

    def __init__(
        self, access: Access, read: Read, idle_timeout: float | None, check: Callable[[], object] = lambda: None
    ) -> None:
        """`check` is called every few seconds of a wait, and may end it by raising."""
        super().__init__(access, read)
        if idle_timeout is not None:
            check_seconds("idle_timeout", idle_timeout)
        self._idle_timeout, self._check = idle_timeout, check
        self._has_caught_up = False

    async def next_page(self) -> list[Record]:
        """The next records; none after `idle_timeout`, which counts only at the end of the log."""
        while not self._has_caught_up:
            if records := await through_outages(lambda: self._fetch(waits=False)):
                return records
        idle = asyncio.timeout(self._idle_timeout)
        try:
            async with idle:
                while not (records := await through_outages(lambda: self._fetch(waits=True))):  # noqa: ASYNC110
                    await asyncio.sleep(PAUSE_SECONDS_MIN)  # a node that forwards its reads does not wait
        except TimeoutError:
            if not idle.expired():
                raise
            # Only the cluster can confirm that nothing has arrived: it may have been unreachable.
            records = await through_outages(lambda: self._fetch(waits=False))
            self._has_caught_up = False  # a caller that asks again gets what has arrived by then
        return records

    async def _fetch(self, *, waits: bool) -> list[Record]:
        self._check()
        ask = self._access.long_poll if waits else self._access.query
        records, following, last = await answer_of(ask(pack(self._read)), _PAGE)
        self._has_caught_up = following > last
        if records or self._read.since_ms is None:  # a time in the future has no number yet
            self._move(records, following, NUMBER_MAX)
        return list(records)


class _Records(AsyncGenerator[Record, None]):
    """Iterates over a reader's pages.

    A real generator would end at its first exception, such as the cancellation by `wait_for`, and
    the caller's loop would take that for the end of the records.
    """

    def __init__(self, reader: Reader) -> None:
        self._reader: Reader | None = reader
        self._page: Iterator[Record] = iter(())
        self._is_fetching = False

    async def __anext__(self) -> Record:
        for record in self._page:
            return record
        if self._is_fetching:
            raise RuntimeError("another task is already waiting for the next record of this iterator")
        self._is_fetching = True
        try:
            if self._reader is None or not (page := await self._reader.next_page()):
                self._reader = None
                raise StopAsyncIteration
        finally:
            self._is_fetching = False
        self._page = iter(page)
        return next(self._page)

    async def asend(self, _value: None, /) -> Record:
        return await anext(self)

    async def athrow(self, error: Any, value: Any = None, _trace: Any = None, /) -> Record:
        self._reader, self._page = None, iter(())
        raise value or error
