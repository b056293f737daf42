"""A client's place in the log, from which it fetches one page after another.

A node keeps nothing for a reader. Each request names the next number and the last record seen, so
any node can continue, without a gap or a repeat, and refuses to continue another history.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator
from contextlib import suppress
from datetime import datetime, timedelta
from functools import partial
from typing import Any, Final

from msgspec.msgpack import Decoder
from msgspec.structs import asdict, replace

from replog.errors import ConfigError, PositionUnknown, RepairPending
from replog.events.protocol import NUMBER_MAX, Anchor, Follow, Read, Scan, pack
from replog.events.requests import (
    PAUSE_SECONDS_MIN,
    Access,
    answer_of,
    check_name,
    check_optional,
    logger,
    through_outages,
)
from replog.events.values import UNIX_EPOCH, Record, stream_tag
from replog.types import Consistency
from replog.validation.arguments import WrongArgument, check_seconds, check_type

_Page = tuple[list[Record], int, int, Anchor | None]
_SCANNED: Final = Decoder(_Page)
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
    prefix: str | None = "",
) -> Scan:
    """The request for the arguments of `EventLog.read`, which it checks."""
    if stream is not None:
        check_name("stream", stream)
    if prefix not in ("", None):
        check_name("prefix", prefix)
        if stream is not None:
            raise ConfigError("the streams", "stream and prefix", "only one of them")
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
    return Scan(stream, start, since_ms, backwards, NUMBER_MAX if limit is None else limit, anchor, prefix or "")


def _parse_cursor(cursor: object, stream: str | None) -> tuple[Anchor, int]:
    if not isinstance(cursor, str):
        raise WrongArgument("after", cursor, "the text of `Record.cursor`; pass a position or version as `start`")
    if (found := _CURSOR.fullmatch(cursor.strip())) is None:
        raise ConfigError("after", cursor, "the cursor of a record")
    if stream is not None and found[4] != stream_tag(stream):
        raise ConfigError("after", cursor, f"the cursor of a record of stream {stream!r}")
    return Anchor(int(found[1]), int(found[3], 16)), int(found[1 if stream is None else 2])


def _number(record: Record, read: Read) -> int:
    return record.position if read.stream is None else record.version


class Reader:
    """Reads the records that exist at its first request."""

    def __init__(self, access: Access, read: Scan, consistency: Consistency = "linearizable") -> None:
        self._access, self._read, self._consistency = access, read, consistency
        self._last: int | None = None
        """The last number at the first request. Without this bound, a busy log would never end."""
        self._has_ended = not read.limit
        self.has_caught_up = False
        """Whether the last request has reached the end."""

    @property
    def anchor(self) -> Anchor | None:
        """The last record that the reader has returned or passed."""
        return self._read.anchor

    def records(self) -> AsyncIterator[Record]:
        return _Records(self)

    async def next_page(self) -> list[Record]:
        """The next records; none at the end."""
        while not self._has_ended:
            if records := await self.search_page():
                return records
        return []

    async def search_page(self) -> list[Record]:
        """Make one request, which may find only deleted records, or those of other streams."""
        read = self._read
        try:
            records, following, last, anchor = await self._ask(partial(self._query, self._consistency))
        except PositionUnknown:
            if self._consistency != "stale":
                raise
            # The node may be behind.
            records, following, last, anchor = await self._ask(partial(self._query, "linearizable"))
        assert self._last is not None
        while not read.backwards and records and _number(records[-1], read) > self._last:
            records.pop()
        # Going backwards, the end moves up with a deletion, and with retention. Only the next
        # request can tell them apart, since it raises `RecordsRemoved` for retention.
        left = following - self._last if read.backwards else self._last - following
        self.has_caught_up = left < 0 or (read.backwards and not records and following < last)
        self._has_ended = self.has_caught_up or len(records) == read.limit
        self._move(records, following, read.limit - len(records), anchor if left >= -1 else None)
        return records

    async def _ask(self, send: Callable[[bytes], Awaitable[bytes]]) -> _Page:
        read = self._read
        records, following, last, anchor = await self._scan(send)
        if self._last is None:
            self._last = last
            if not records and (name := read.stream or read.prefix).endswith("*"):
                logger.warning("%r is not a pattern; to read several streams, give the prefix %r", name, name[:-1])
        return records, following, last, anchor

    async def _scan(self, send: Callable[[bytes], Awaitable[bytes]]) -> _Page:
        page: _Page = await answer_of(send(pack(self._read)), _SCANNED)
        return page

    async def _query(self, consistency: Consistency, request: bytes) -> bytes:
        """A client retries by itself, but an embedded node raises while it repairs a file."""
        for _ in range(_REPAIR_ATTEMPTS):
            with suppress(RepairPending):
                return await self._access.query(request, consistency)
            await asyncio.sleep(_REPAIR_PAUSE_SECONDS)
        return await self._access.query(request, consistency)

    def _move(self, records: list[Record], following: int, limit: int, anchor: Anchor | None) -> None:
        anchor = anchor or (Anchor(records[-1].position, records[-1].history) if records else self._read.anchor)
        self._read = replace(self._read, start=following, since_ms=None, limit=limit, anchor=anchor)


class Subscriber(Reader):
    """Continues with new records, and waits through outages."""

    def __init__(
        self, access: Access, read: Scan, idle_timeout: float | None, check: Callable[[], object] | None = None
    ) -> None:
        """`check` is called every few seconds of a wait, and may end it by raising."""
        super().__init__(access, read)
        if idle_timeout is not None:
            check_seconds("idle_timeout", idle_timeout)
        self._idle_timeout, self._check = idle_timeout, check
        self._searched: Anchor | None = None
        """For one stream: the end of the log when the subscriber had last caught up."""

    async def next_page(self) -> list[Record]:
        """The next records; none after `idle_timeout`, which counts only at the end of the log."""
        if records := await self._catch_up():
            return records
        idle = asyncio.timeout(self._idle_timeout)
        try:
            async with idle:
                while not (records := await through_outages(lambda: self.fetch(waits=self.has_caught_up))):
                    if self.has_caught_up:
                        await asyncio.sleep(PAUSE_SECONDS_MIN)  # a node that forwards its reads does not wait
        except TimeoutError:
            if not idle.expired():
                raise
            # Only the cluster can confirm that nothing has arrived: it may have been unreachable.
            self.has_caught_up = False
            records = await self._catch_up()
            self.has_caught_up = False  # a caller that asks again gets what has arrived by then
        return records

    async def _catch_up(self) -> list[Record]:
        while not self.has_caught_up:
            if records := await through_outages(lambda: self.fetch(waits=False)):
                return records
        return []

    async def fetch(self, *, waits: bool) -> list[Record]:
        """Make one request. With `waits` it is a long poll."""
        if self._check is not None:
            self._check()
        records, following, last, anchor = await self._ask(self._access.long_poll if waits else self._access.query)
        self.has_caught_up = following > last
        if self._read.stream is not None:
            self._searched, anchor = anchor, None
        if records or self._read.since_ms is None or not self.has_caught_up:  # a future time has no number yet
            self._move(records, following, self._read.limit, anchor)
        return records

    async def _scan(self, send: Callable[[bytes], Awaitable[bytes]]) -> _Page:
        """Read a stream in a way that outlasts `max_expired_streams`."""
        if self._read.stream is None:
            return await super()._scan(send)
        page: _Page = await answer_of(send(pack(Follow(**asdict(self._read), searched=self._searched))), _SCANNED)
        return page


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
