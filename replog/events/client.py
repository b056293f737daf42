"""`EventLog`: the asyncio API of the event log."""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from types import EllipsisType
from typing import Any, Final

from msgspec.msgpack import Decoder

from replog.errors import ConfigError, PositionUnknown
from replog.events import protocol
from replog.events.backoffs import Backoffs
from replog.events.consumer import Consumer
from replog.events.gate import Gate
from replog.events.protocol import NAME_LENGTH_MAX, pack, result_of
from replog.events.reader import Reader, Subscriber, first_read
from replog.events.requests import (
    Access,
    answer_of,
    check_name,
    check_optional,
    checked_append,
    checked_record,
    outcome_of,
    unknown_consumer,
)
from replog.events.values import ConsumerInfo, LogInfo, NewRecord, Record
from replog.events.worker import ATTEMPTS_DEFAULT, Worker
from replog.system.wall_clock import unix_ms
from replog.types import Consistency
from replog.validation.arguments import WrongArgument, check_bytes, check_number, check_type

_STREAMS: Final = Decoder(list[tuple[str, int]])
_INFO: Final = Decoder(LogInfo)
_CONSUMERS: Final = Decoder(list[ConsumerInfo])


class EventLog:
    """The event log of a cluster whose nodes host an `EventLogService`.

    The log is one ordered sequence of records. Each record belongs to a named stream, which exists
    from its first record on. Methods also raise the errors of the client's `propose` and `query`.
    """

    def __init__(self, access: Access) -> None:
        """`access` is a `ReplogClient`, a `Node` or a `ThreadedNode`, which the caller closes."""
        if not inspect.iscoroutinefunction(getattr(access, "long_poll", None)):
            raise WrongArgument("access", access, "an asyncio client or node; threads use replog.blocking.EventLog")
        self._access = access
        self._replog_gate = Gate(access)

    # -- appending --------------------------------------------------------------------------------

    async def append(
        self,
        stream: str,
        data: bytes,
        *,
        id: str | None = None,  # noqa: A002 - as `Record.id`
        headers: Mapping[str, str] | None = None,
        expected_version: int | None = None,
        timeout: float | None = None,
    ) -> int:
        """Append one record, and return its position once it is durable on a majority.

        The record is stored exactly once, however often the client retries. `expected_version`
        stores it only if the stream is at that version, which is 0 for a new stream. The record
        then has the next version. `record_at` gives the version and the cursor of any position.

        An `id` extends that to other clients and processes. If the stream has received it within
        the log's last million ids, nothing is stored, and the first position is returned.

        The appends of one client or node are stored in the order in which they start, also if many
        are in flight. Each succeeds or fails by itself. One that is cancelled or raises
        `OutcomeUnknown` may have been stored, but never after a later one.

        Raises `VersionConflict`, `IdConflict` or `ProposalTooLarge`, and then stores nothing.
        """
        is_plain = type(stream) is str and 0 < len(stream) <= NAME_LENGTH_MAX and stream.isascii()
        if not is_plain or type(data) is not bytes:
            check_name("stream", stream)
            check_bytes("data", data)
        expected = {}
        if expected_version is not None:
            check_optional("expected_version", expected_version)
            expected[stream] = expected_version
        if id is not None or headers:
            command = pack(protocol.AppendFull([checked_record(stream, data, id, headers)], expected, None, unix_ms()))
            positions: list[int] = await outcome_of(self._replog_gate.access.propose(command, timeout=timeout))
            return positions[0]
        command = pack(protocol.Append([(stream, data)], expected, None, unix_ms()))
        position: int = result_of(await self._replog_gate.access.propose(command, timeout=timeout))
        return position

    async def append_batch(
        self,
        records: Iterable[tuple[str, bytes] | NewRecord],
        *,
        expected_versions: Mapping[str, int] | None = None,
        timeout: float | None = None,
    ) -> Sequence[int]:
        """Append `(stream, data)` pairs or `NewRecord`s atomically, and return their positions.

        The result is a `range`, or a list if a record has an id or headers. A record whose id is
        known keeps its first position, and the others are stored.

        `expected_versions` maps streams to the versions that they must have before the batch. It
        may name streams to which the batch appends nothing. Order and errors are as in `append`.
        """
        command = checked_append(records, expected_versions)
        result = await outcome_of(self._replog_gate.access.propose(pack(command), timeout=timeout))
        return result if isinstance(result, list) else range(result, result + len(command.records))

    async def delete_stream(
        self, stream: str, *, before_version: int | None = None, expected_version: int | None = None
    ) -> bool:
        """Delete the records of `stream`, or those before a version. Returns whether it had any.

        Readers and consumers pass the gap, and the next append continues the stream's versions. The
        bytes stay on the nodes' disks until retention or `replog events erase` removes them.
        The order and `expected_version` are as in `append`.
        """
        check_name("stream", stream)
        check_optional("before_version", before_version)
        check_optional("expected_version", expected_version)
        command = pack(protocol.DeleteStream(stream, before_version, expected_version))
        return bool(await outcome_of(self._replog_gate.access.propose(command)))

    # -- reading ----------------------------------------------------------------------------------

    def read(
        self,
        stream: str | None = None,
        *,
        prefix: str = "",
        start: int | None = None,
        after: str | None = None,
        since: datetime | None = None,
        backwards: bool = False,
        limit: int | None = None,
        consistency: Consistency = "linearizable",
    ) -> AsyncIterator[Record]:
        """Iterate over the records that `stream` has now, or without one over the whole log.

        `prefix` limits a read of the whole log to the streams whose names begin with it.
        By default it begins with the oldest retained record, or `backwards` with the newest. One of
        these arguments can select others:

        - `start`: begin with this version of the stream, or this position of the whole log.
        - `after`: begin with the record that follows the one with this `Record.cursor`.
        - `since`: leave out the records before this time. A naive time is local.

        Records are fetched in small pages, at most `limit` in all. `consistency` is as in `query`.
        Raises `RecordsRemoved` if retention has removed the next record, and `PositionUnknown` for
        a cursor of another history or a `start` beyond the next record.
        """
        read = first_read(stream, start, after, since, backwards=backwards, limit=limit, prefix=prefix)
        return Reader(self._replog_gate.access, read, consistency).records()

    def subscribe(
        self,
        stream: str | None = None,
        *,
        prefix: str = "",
        start: int | None = None,
        after: str | None = None,
        since: datetime | None = None,
        idle_timeout: float | None = None,
    ) -> AsyncIterator[Record]:
        """Like `read`, but continue with new records as they are committed, each exactly once.

        The iteration waits through outages of any length. It ends only with `idle_timeout`, once it
        has caught up and has then received no record for that many seconds.
        """
        return Subscriber(
            self._replog_gate.access, first_read(stream, start, after, since, prefix=prefix), idle_timeout
        ).records()

    async def record_at(self, position: int) -> Record:
        """Return the record at `position`, such as to get the version or the cursor of an append.

        Raises `RecordsRemoved`, or `PositionUnknown` if it is deleted or the log ends before it.
        """
        check_number("position", position, 1, protocol.NUMBER_MAX)
        reader = Reader(self._replog_gate.access, first_read(None, position, None, None, limit=1))
        if not (page := await reader.search_page()) or page[0].position != position:
            reason = f"the newest is {position - 1}" if reader.anchor is None else "it was deleted"
            raise PositionUnknown(f"there is no record at position {position}, since {reason}")
        return page[0]

    async def version(self, stream: str) -> int:
        """Return the number of records that were ever appended to `stream`."""
        check_name("stream", stream)
        version: int = await self._ask(protocol.GetVersion(stream))
        return version

    async def streams(self, prefix: str = "") -> AsyncIterator[tuple[str, int]]:
        """Iterate over the name and version of each stream that begins with `prefix`, by name."""
        after = ""
        while page := await self._streams(prefix, after):
            for pair in page:
                yield pair
            after = page[-1][0]

    async def _streams(self, prefix: str, after: str) -> list[tuple[str, int]]:
        check_type("prefix", prefix, str)
        return list(await self._ask(protocol.ListStreams(prefix, after), _STREAMS))

    async def info(self) -> LogInfo:
        """Return the first and last position, the size and the retention of the log."""
        info: LogInfo = await self._ask(protocol.GetDetails(), _INFO)
        return info

    async def _ask(self, query: protocol.Query, decoder: Decoder[Any] | None = None) -> Any:
        return await answer_of(self._replog_gate.access.query(pack(query)), decoder)

    # -- named consumers --------------------------------------------------------------------------

    def consumer(
        self,
        name: str,
        stream: str | EllipsisType | None = ...,
        *,
        prefix: str = "",
        start: int | None = None,
        ttl: float = 10.0,
        idle_timeout: float | None = None,
        shared: bool = False,
        max_attempts: int | None = None,
        dead_letter_stream: str | None = None,
        max_in_flight: int | None = None,
    ) -> Consumer:
        """Return the consumer `name` of `stream`, of a `prefix`, or for None of the whole log.

        Its first use creates it, at the version or position `start`, by default the oldest. After
        that, only `reset_consumer` moves it. If its holder dies, another client can take it after
        `ttl` seconds. `idle_timeout` is as in `subscribe`, but the time of a worker's jobs
        does not count as idle.

        With `shared`, several clients work at once, each stream's records in order. A record that
        is not committed within `ttl` is delivered again; time in the worker's own queue does not
        count. After `max_attempts` deliveries it is copied to `dead_letter_stream`, by default
        `dead/NAME/STREAM`, and its stream continues. The default is 20 deliveries, or five that end
        without a commit, a retry or the cancellation of the worker.

        The iteration waits while the worker has `max_in_flight` uncommitted records. By default
        that limit begins at 64, and grows if the program needs more.
        """
        if stream is ...:
            if not prefix:  # `consumer("orders")` would otherwise consume everything, with its own output
                raise TypeError("consumer() needs a stream or a prefix after its name; None is the whole log")
            stream = None
        if shared:
            read = first_read(stream, start, None, None, prefix=prefix)
            options = max_attempts, dead_letter_stream, max_in_flight
            return Worker(self._replog_gate.access, name, read, ttl, idle_timeout, *options)
        if max_attempts not in (None, ATTEMPTS_DEFAULT) or dead_letter_stream is not None or max_in_flight is not None:
            raise ConfigError(
                "shared", shared, "True, since max_attempts, max_in_flight or dead_letter_stream is given"
            )
        return Consumer(self._replog_gate.access, name, stream, start, ttl, idle_timeout, prefix)

    async def consumers(self) -> list[ConsumerInfo]:
        """Return the progress of all named consumers, by name."""
        return list(await self._ask(protocol.ListConsumers(), _CONSUMERS))

    async def reset_consumer(self, name: str, *, start: int | None = None, keep_commits: bool = False) -> bool:
        """Make a consumer continue at `start`, by default the oldest retained record.

        Without `start`, a holder begins at the record that is then the oldest, until one commits.
        Returns whether it exists. A holder gets `LeaseLost`, and the consumer can be entered again
        once that hold would have expired. Raises the errors of `read` for `start`.

        A rewind delivers committed records again. With `keep_commits`, the consumer only passes
        what retention has removed, and its count of expired records is cleared. That repeats
        nothing, however often it is called.
        """
        check_name("name", name)
        check_optional("start", start)
        check_type("keep_commits", keep_commits, bool)
        if keep_commits:
            if start is not None:
                raise ConfigError("the new position", "start and keep_commits", "only one of them")
            return bool(await outcome_of(self._replog_gate.access.propose(pack(protocol.AcceptLoss(name)))))
        return bool(result_of(await self._replog_gate.access.propose(pack(protocol.ResetConsumer(name, start)))))

    async def redeliver_dead_letters(self, name: str) -> int:
        """Give a shared consumer's dead letters back to its workers, and return their number.

        The records come as they were, with new attempts. No other consumer or reader sees them
        again. Each letter is redelivered once, so the call is safe to repeat.
        Raises `ConfigError` if the consumer does not exist.
        """
        return await self._settle_letters(name, redelivers=True)

    async def discard_dead_letters(self, name: str) -> int:
        """As `redeliver_dead_letters`, but give the records up for good. Their copies remain."""
        return await self._settle_letters(name, redelivers=False)

    async def _settle_letters(self, name: str, *, redelivers: bool) -> int:
        check_name("name", name)
        # Without this bound, records that fail again could keep the call going for ever.
        settle, total = pack(protocol.SettleLetters(name, (await self.info()).last_position + 1, redelivers)), 0
        while count := await outcome_of(self._replog_gate.access.propose(settle)):
            total += count
        if count is None:
            raise unknown_consumer(name)
        return total

    async def in_backoff(self, name: str) -> AsyncIterator[tuple[Record, int, datetime]]:
        """Iterate over the records of a shared consumer that wait for their next attempt.

        Each item is the record, the number of its attempts so far, and the time of the next one.
        Raises `ConfigError` if the consumer does not exist.
        """
        backoffs = Backoffs(self._replog_gate.access, name)
        while (item := await backoffs.next()) is not None:
            yield item

    async def retry_now(self, name: str) -> int:
        """End the wait of a shared consumer's records in backoff, and return their number.

        The records keep their count of attempts. Raises `ConfigError` for an unknown consumer.
        """
        check_name("name", name)
        count: int | None = await outcome_of(self._replog_gate.access.propose(pack(protocol.EndBackoffs(name))))
        if count is None:
            raise unknown_consumer(name)
        return count

    async def delete_consumer(self, name: str) -> bool:
        """Forget a consumer and its position, and return whether it existed. A holder loses it."""
        check_name("name", name)
        return bool(result_of(await self._replog_gate.access.propose(pack(protocol.DeleteConsumer(name)))))

    # -- retention --------------------------------------------------------------------------------

    async def set_retention(
        self,
        *,
        max_age: float | timedelta | EllipsisType | None = ...,
        max_bytes: int | EllipsisType | None = ...,
        max_expired_streams: int | EllipsisType | None = ...,
    ) -> None:
        """Set the given limits of the log, on all nodes. `None` means no limit.

        The oldest records are removed for good once they are older than `max_age` seconds, or the
        log is larger than `max_bytes`, even if a consumer has not read them.

        A stream without records keeps its version. With `max_expired_streams`, it is forgotten
        once that many newer streams have begun to expire, unless it has a consumer.
        """
        seconds = max_age.total_seconds() if isinstance(max_age, timedelta) else max_age
        max_age_ms: int | None = protocol.UNCHANGED if seconds is ... else None
        if seconds is not None and seconds is not ...:
            # Other systems take 0 for "unlimited", so it must not remove everything here.
            if type(seconds) not in (int, float) or not 0.001 <= seconds <= 1e12:
                raise WrongArgument("max_age", seconds, "a positive number of seconds, or None for no limit")
            max_age_ms = round(seconds * 1000)
        if max_bytes is not ...:
            check_optional("max_bytes", max_bytes, 1)
        if max_expired_streams is not ...:
            check_optional("max_expired_streams", max_expired_streams, 1)
            await outcome_of(self._replog_gate.access.propose(pack(protocol.LimitExpiredStreams(max_expired_streams))))
        command = protocol.SetRetention(max_age_ms, protocol.UNCHANGED if max_bytes is ... else max_bytes)
        result_of(await self._replog_gate.access.propose(pack(command)))
