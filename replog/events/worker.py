"""The client's side of a consumer that several workers share."""

from __future__ import annotations

import asyncio
import math
from contextlib import suppress
from types import TracebackType
from typing import Any, Final, Self

from msgspec.msgpack import Decoder
from msgspec.structs import replace

from replog.errors import (
    AlreadyCommitted,
    ConfigError,
    LeaseLost,
    PositionUnknown,
    ProposalTooLarge,
    RecordsRemoved,
    ReplogError,
)
from replog.events import protocol
from replog.events.consumer import Consumer
from replog.events.protocol import Delivery, Offer, Scan, pack
from replog.events.reader import Reader
from replog.events.requests import (
    PAUSE_SECONDS_MIN,
    Access,
    answer_of,
    check_name,
    logger,
    outcome_of,
    through_outages,
)
from replog.events.values import NewRecord, Record
from replog.validation.arguments import check_number

ATTEMPTS_DEFAULT: Final = 5
_PROMPT_SECONDS: Final = 0.02
_NEARBY_RECORDS: Final = 64
_NEARBY_BYTES: Final = 32 << 10
_DELIVERY: Final = Decoder(Delivery | None)
_OFFER: Final = Decoder(Offer | bool)


class Worker(Consumer):
    """Holds single records. It renews no hold, so that a hung handler loses its record."""

    def __init__(
        self,
        access: Access,
        name: str,
        read: Scan,
        ttl: float,
        idle_timeout: float | None,
        max_attempts: int,
        dead_letter_stream: str | None,
    ) -> None:
        super().__init__(access, name, read.stream, read.start, ttl, idle_timeout, read.prefix)
        check_number("max_attempts", max_attempts, 1, protocol.NUMBER_MAX)
        if dead_letter_stream is not None:
            check_name("dead_letter_stream", dead_letter_stream)
            if dead_letter_stream == read.stream:
                raise ConfigError("dead_letter_stream", dead_letter_stream, "another stream than the consumer's")
        self._max_attempts, self._dead_letter_stream = max_attempts, dead_letter_stream
        self._source = protocol.Source(name, read.stream, read.prefix)
        self._ticket = 1
        """The ticket changes only when the caller gets a record, so a cancelled wait loses none."""
        self._taking = asyncio.Lock()
        self._committed_at = self._ahead_until = -math.inf
        self._nearby: dict[int, Record] = {}
        """A cache of the records that follow the last one read, by number."""
        self._nearby_history = 0
        self._is_prompt = False
        """Whether the caller has last asked for a record directly after a commit."""
        self._ahead: asyncio.Task[Delivery | None] | None = None
        """The `Take` that went out with the last commit, so that both share one round and sync."""

    async def __aenter__(self) -> Self:
        await self._claim(is_shared=True)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        holder, self._holder = self._holder, None
        if (ahead := self._ahead) is not None:
            self._ahead = None
            ahead.cancel()
            await asyncio.wait([ahead])
        if holder is not None:
            await self._give_back(protocol.Leave(self.name, holder, self._ticket, isinstance(error, Exception)))

    async def _next(self) -> Record | None:
        async with self._taking:
            self._is_prompt = asyncio.get_running_loop().time() < self._committed_at + _PROMPT_SECONDS
            while (delivery := await self._take()) is not None:
                if (record := await self._record_of(delivery)) is None:
                    continue
                if delivery.attempt <= self._max_attempts:
                    self._ticket += 1
                    return record
                with suppress(LeaseLost):
                    await self._give_up(record, delivery.attempt - 1)
            return None

    async def _take(self) -> Delivery | None:
        """Wait until a record is this worker's. Returns None after `idle_timeout`."""
        idle_at = None if self._idle_timeout is None else asyncio.get_running_loop().time() + self._idle_timeout
        if (ahead := self._ahead) is not None:
            await asyncio.wait([ahead])
            self._ahead = None
            if asyncio.get_running_loop().time() < self._ahead_until and (delivery := ahead.result()) is not None:
                return delivery  # otherwise the repeat of its ticket sets a new deadline
        offer: Offer | bool = True
        while offer:
            if (delivery := await self._try_to_take(offer if isinstance(offer, Offer) else None)) is not None:
                return delivery
            idle = asyncio.timeout_at(idle_at)
            try:
                async with idle:
                    while not (offer := await self._offer(waits=True)):  # noqa: ASYNC110
                        await asyncio.sleep(PAUSE_SECONDS_MIN)  # a node that forwards its reads does not wait
            except TimeoutError:
                if not idle.expired():
                    raise
                offer = await self._offer(waits=False)  # the cluster may have been unreachable
                if isinstance(offer, Offer) and not offer.records and offer.end > offer.anchor.position:
                    return None  # only other streams have grown
        return None

    async def _try_to_take(self, offer: Offer | None) -> Delivery | None:
        take = pack(protocol.Take(self._source, self._held(), self._ticket, round(self._ttl * 1000), offer))
        delivery: Delivery | None = await through_outages(lambda: outcome_of(self._access.propose(take), _DELIVERY))
        return delivery

    async def _take_ahead(self) -> Delivery | None:
        with suppress(ReplogError):  # the next `Take` meets the same error
            return await self._try_to_take(None)
        return None

    async def _offer(self, *, waits: bool) -> Offer | bool:
        self._held()
        ask, request = self._access.long_poll if waits else self._access.query, pack(protocol.GetOffer(self._source))
        offer: Offer | bool = await through_outages(lambda: answer_of(ask(request), _OFFER))
        return offer

    async def _record_of(self, delivery: Delivery) -> Record | None:
        """Returns None if the record has gone since. The next `Take` decides what that means."""
        # A number keeps its record within one history, so the cache or any node may answer.
        if delivery.number not in self._nearby or delivery.anchor.history != self._nearby_history:
            stream, largest = self._source.stream, max((len(each.data) for each in self._nearby.values()), default=0)
            limit = max(1, min(_NEARBY_RECORDS, _NEARBY_BYTES // (largest + 1)))
            reader = Reader(
                self._access, Scan(stream, delivery.number, None, False, limit, delivery.anchor, ""), "stale"
            )
            self._nearby, self._nearby_history = {}, delivery.anchor.history
            with suppress(RecordsRemoved, PositionUnknown):
                page = await through_outages(reader.search_page)
                self._nearby = {each.version if stream else each.position: each for each in page}
        record = self._nearby.get(delivery.number)
        return None if record is None else replace(record, headers=dict(record.headers))  # a handler may change them

    async def _give_up(self, record: Record, attempts: int) -> None:
        """Commit `record` together with its dead letter, which is therefore stored exactly once."""
        target = self._dead_letter_stream or protocol.dead_letters_of(self.name, record.stream)
        headers = {
            protocol.CONSUMER_HEADER: self.name,
            protocol.DEAD_LETTERS_HEADER: target,
            "replog-stream": record.stream,
            "replog-position": str(record.position),
            "replog-attempts": str(attempts),
            **({"replog-id": record.id} if record.id is not None else {}),
        }
        letter = NewRecord(target, record.data, headers=record.headers | headers)
        try:
            await self.commit(record, append=[letter])
        except ProposalTooLarge:  # the record alone fills a command
            await self.commit(record, append=[replace(letter, data=b"", headers=headers | {"replog-omitted": "data"})])
        logger.warning(
            "consumer %r gave up the record at position %d after %d attempts; see the stream %r",
            self.name,
            record.position,
            attempts,
            target,
        )

    async def _commit(self, command: protocol.Append | protocol.AppendFull) -> None:
        assert command.commit is not None
        # If the process dies now, the next record loses an attempt, which must not be its only one.
        if self._is_prompt and self._ahead is None and self._max_attempts > 1 and not self._taking.locked():
            self._ahead = asyncio.create_task(self._take_ahead(), name=f"replog-worker-{self.name}")
            self._ahead_until = asyncio.get_running_loop().time() + self._ttl / 10
        try:
            await self._store(command)
            self._committed_at = asyncio.get_running_loop().time()
        except (AlreadyCommitted, PositionUnknown) as error:
            raise LeaseLost(protocol.describe_hold(command.commit)) from error

    async def _send(self, command: protocol.Command, holder: int) -> Any:  # noqa: ARG002 - it is never lost as a whole
        return await outcome_of(self._access.propose(pack(command)))
