"""The client's side of a named consumer."""

from __future__ import annotations

import asyncio
import secrets
import shlex
from collections import deque
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Mapping
from contextlib import asynccontextmanager, suppress
from types import TracebackType
from typing import Any, Final, Self

from msgspec.structs import replace

from replog.errors import (
    AlreadyCommitted,
    ConfigError,
    LeaseLost,
    OutcomeUnknown,
    PositionUnknown,
    RecordsRemoved,
    ReplogError,
    SessionExpired,
)
from replog.events import protocol
from replog.events.protocol import pack
from replog.events.reader import Reader, Subscriber, first_read
from replog.events.requests import (
    PAUSE_SECONDS_MIN,
    Access,
    answer_of,
    check_name,
    checked_append,
    logger,
    outcome_of,
    through_outages,
)
from replog.events.values import NewRecord, Record
from replog.service.leases.keeper import RENEWALS
from replog.service.leases.renewals import is_renewing
from replog.validation.arguments import check_seconds, check_timeout, check_type

_TTL_SECONDS_MIN: Final = 0.1
_FRESH_SECONDS: Final = 1.0
_RELEASE_SECONDS: Final = 2.0
_CAUSES_OF_LOSS: Final = "it was not renewed in time, or was reset, deleted or restored; another client may hold it"
EndOfWork = Callable[[BaseException | None], Coroutine[Any, Any, None]]
"""Ends a `working_on` block, and takes the exception that it has raised."""


class Consumer:
    """A subscription whose position is kept in the cluster. `EventLog.consumer` creates it.

    ::

        async with log.consumer("mailer", "orders") as consumer:
            async for record in consumer:
                await send_mail(record.data)
                await consumer.commit(record)

    Entering the block waits until no other client holds the consumer. The records then begin after
    the last commit. The hold is renewed in the background. If it is lost, iterating and committing
    raise `LeaseLost`; enter the block again to continue. All calls wait through outages.

    With `shared=True`, many clients can be in the block at once. Each holds only the records that
    it has received, and must commit every one of them. `working_on`, `retry` and `attempt` are for
    such a consumer.
    """

    def __init__(
        self,
        access: Access,
        name: str,
        stream: str | None,
        start: int | None,
        ttl: float,
        idle_timeout: float | None,
        prefix: str = "",
    ) -> None:
        check_name("name", name)
        check_seconds("ttl", ttl)
        check_timeout(idle_timeout)
        if ttl < _TTL_SECONDS_MIN:
            raise ConfigError("ttl", ttl, f"at least {_TTL_SECONDS_MIN} seconds")
        self.name = name
        self._access, self._ttl, self._idle_timeout = access, ttl, idle_timeout
        self._read = first_read(stream, start, None, None, prefix=prefix)
        self._holder: int | None = None
        """The random number that identifies this hold; None outside of the block."""
        self._held_until = 0.0
        """The loop's time until which no other client can have the consumer."""
        self._is_lost = False
        self._fetched: deque[Record] = deque()
        self._fresh_until = 0.0
        self._storing_output = asyncio.Lock()
        """A commit covers earlier records, so it waits until their output is stored or refused."""

    async def __aenter__(self) -> Self:
        start = await self._claim(is_shared=False)
        self._fetched.clear()
        self._subscribe(start)
        self._renewals = asyncio.create_task(self._keep_renewing(), name=f"replog-consumer-{self.name}")
        return self

    async def _claim(self, *, is_shared: bool) -> int:
        """Wait until no other client holds the consumer, and return its next number."""
        if self._holder is not None:
            raise RuntimeError(f"the consumer {self.name!r} is in use; call `consumer` again for a second client")
        self._holder, self._is_lost = secrets.randbelow(protocol.NUMBER_MAX), False
        stream, is_free = self._read.stream, pack(protocol.IsFree(self.name))
        claim = protocol.Claim(self.name, self._holder, round(self._ttl * 1000), stream, self._read.start)
        if is_shared or self._read.prefix:
            claim = protocol.Join(
                self.name, self._holder, claim.ttl_ms, stream, claim.start, self._read.prefix, is_shared
            )
        try:
            while (start := await through_outages(lambda: self._hold(claim))) is None:
                while not await through_outages(lambda: answer_of(self._access.long_poll(is_free))):  # noqa: ASYNC110
                    await asyncio.sleep(PAUSE_SECONDS_MIN)  # a node that forwards its reads does not wait
        except BaseException:
            self._holder = None  # a claim that was granted all the same expires
            raise
        return int(start)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        holder, self._holder = self._holder, None
        if holder is not None:
            self._renewals.cancel()
            await asyncio.wait([self._renewals])
            if (passed := self._passed(holder)) is not None:
                await self._give_back(passed)
            await self._give_back(protocol.Release(self.name, holder))

    async def _give_back(self, command: protocol.Command) -> None:
        with suppress(ReplogError):  # the hold then expires
            await self._access.propose(pack(command), timeout=_RELEASE_SECONDS)

    _reader: object = None
    """The task or thread that has last asked for a record."""

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Record:
        if (record := await self._replog_next(asyncio.current_task())) is None:
            raise StopAsyncIteration
        return record

    async def _replog_next(self, user: object) -> Record | None:
        """Return the next record for the task or thread `user`, or None after `idle_timeout`."""
        self._reader = user
        try:
            return await self._receive()
        except RecordsRemoved as error:
            error.args = (
                f"consumer {self.name!r} cannot continue: {error}; `{self._accepting_command}` accepts the loss",
            )
            raise

    @property
    def _accepting_command(self) -> str:
        """The command with which an operator accepts the loss of expired records."""
        return f"replog events reset-consumer {shlex.quote(self.name)} --keep-commits"

    async def _receive(self) -> Record | None:
        self._held()
        clock = asyncio.get_running_loop().time
        try:
            if self._fetched and clock() >= self._fresh_until:
                await self._drop_deleted()
                self._fresh_until = clock() + _FRESH_SECONDS
            if not self._fetched:
                self._fetched += await self._next_page()
                self._fresh_until = clock() + _FRESH_SECONDS
        except PositionUnknown as error:
            raise self._lost_in_a_restore() from error
        # After a pause of this process, another client may be working on these records.
        while self._fetched and clock() >= self._held_until:
            await self._renew()
        if not self._fetched:
            return None
        self._delivered_position = self._fetched[0].position
        return self._fetched.popleft()

    async def _drop_deleted(self) -> None:
        """A page can last a slow handler for hours, whose output would bring erased data back."""
        first, last, stream = self._fetched[0], self._fetched[-1], self._read.stream
        start, anchor = first.version if stream else first.position, protocol.Anchor(first.position, first.history)
        reader = Reader(self._access, replace(self._read, start=start, limit=len(self._fetched), anchor=anchor))
        with suppress(RecordsRemoved):  # what has only expired is still worth processing
            kept: set[int] = set()
            while page := await through_outages(reader.next_page):
                kept.update(each.position for each in page)
                if page[-1].position >= last.position:
                    break
            self._fetched = deque(each for each in self._fetched if each.position in kept)

    def _subscribe(self, start: int | None) -> None:
        read = first_read(self._read.stream, start, None, None, prefix=self._read.prefix)
        self._subscriber = Subscriber(self._access, read, self._idle_timeout, self._held)
        self._has_fetched = False
        self._delivered_position = self._committed_position = 0

    async def _next_page(self) -> list[Record]:
        try:
            page = await self._subscriber.next_page()
        except RecordsRemoved:
            if self._has_fetched or not await self._renew():
                raise
            logger.warning("consumer %r skips what has expired between its claim and its first read", self.name)
            self._subscribe(None)
            page = await self._subscriber.next_page()
        self._has_fetched = True
        return page

    def _passed(self, holder: int) -> protocol.Append | None:
        """Return a commit of the records that were deleted or are of other streams, if that is due.

        Otherwise they would count as lag, and their removal by retention as a loss.
        """
        anchor = self._subscriber.anchor
        if (
            anchor is None
            or self._read.stream
            or self._fetched
            or not self._delivered_position <= self._committed_position < anchor.position
        ):
            return None
        return protocol.Append([], {}, protocol.Commit(self.name, holder, anchor.position, anchor))

    async def commit(
        self,
        record: Record,
        *,
        append: Iterable[tuple[str, bytes] | NewRecord] = (),
        expected_versions: Mapping[str, int] | None = None,
    ) -> None:
        """Store that `record` and all records before it have been processed.

        The `(stream, data)` pairs in `append` are stored atomically with the commit, so each input
        produces its output exactly once. `expected_versions` is as in `EventLog.append_batch`.
        A commit is sent only after the earlier ones with an `append` have ended.

        Raises `LeaseLost` if this client no longer holds the consumer, `VersionConflict`, or
        `AlreadyCommitted` for an `append` with a record that was committed before.

        For a shared consumer, the commit covers only `record`, and the first commit wins, however
        late it is. `LeaseLost` then means that the record is committed, given back or deleted, and
        the loop can go on. After any other error, the record stays open.
        """
        await self._commit(record, checked_append(append, expected_versions, self._commit_of(record)))

    def attempt(self, record: Record) -> int:
        """Return how often a shared consumer has delivered `record`, including this time.

        Above 1, an earlier handler may have done a part of the work.
        """
        return self._attempt(record)

    async def retry(self, record: Record, *, delay: float | None = None) -> None:
        """Give `record` back to a shared consumer, which delivers it again after `delay` seconds.

        The default is exponential backoff, from one second to one hour. The record's stream waits
        meanwhile. It does nothing if the record is committed, or another worker has it.
        """
        await self._retry(record, delay)

    @asynccontextmanager
    async def working_on(self, record: Record) -> AsyncIterator[None]:
        """Keep the claim on a shared consumer's `record` for a block, however long that takes.

        The end of the block commits the record, unless you have called `commit` or `retry`. If that
        call has failed, or the block raises or is cancelled, the record is retried with backoff.
        Entering raises `LeaseLost` if the record is no longer this worker's.
        """
        end = await self._replog_begin_work(record, asyncio.current_task())
        try:
            yield
        except BaseException as error:
            await end(error)
            raise
        await end(None)

    def _attempt(self, record: Record) -> int:  # noqa: ARG002 - for `Worker`
        raise _needs_sharing("attempt")

    async def _retry(self, record: Record, delay: float | None) -> None:  # noqa: ARG002 - for `Worker`
        raise _needs_sharing("retry")

    async def _replog_begin_work(self, record: Record, user: object) -> EndOfWork:  # noqa: ARG002 - for `Worker`
        raise _needs_sharing("working_on")

    async def _commit(self, record: Record, command: protocol.Append | protocol.AppendFull) -> None:  # noqa: ARG002 - for `Worker`
        async with self._storing_output:
            if command.records:
                await self._advance(command)
                return
        await self._advance(command)

    def _commit_of(self, record: Record) -> protocol.Commit:
        check_type("record", record, Record)
        stream, prefix = self._read.stream, self._read.prefix
        if stream not in (None, record.stream) or not record.stream.startswith(prefix):
            allowed = f"a name with the prefix {prefix!r}" if prefix else repr(stream)
            raise ConfigError("record.stream", record.stream, f"{allowed}, which the consumer reads")
        number, anchor = record.version if stream else record.position, protocol.Anchor(record.position, record.history)
        return protocol.Commit(self.name, self._held(), number, anchor)

    async def _advance(self, command: protocol.Append | protocol.AppendFull) -> None:
        try:
            await self._store(command)
        except PositionUnknown as error:
            raise self._lost_in_a_restore() from error
        if command.commit is not None and command.commit.holder == self._holder:
            self._committed_position = max(self._committed_position, command.commit.anchor.position)

    async def _store(self, command: protocol.Append | protocol.AppendFull) -> None:
        """Repeat a commit until its outcome is known."""
        assert command.commit is not None
        holder, may_be_stored = command.commit.holder, False

        async def attempt() -> None:
            nonlocal may_be_stored
            try:
                await self._send(command, holder)
            except (OutcomeUnknown, SessionExpired):
                may_be_stored = True
                raise
            except AlreadyCommitted:
                if not may_be_stored:  # otherwise an earlier attempt has committed it
                    raise

        await through_outages(attempt)

    # -- holding --

    def _held(self) -> int:
        """The number of this hold. Raises unless it is still believed to last."""
        if self._holder is None:
            raise RuntimeError(f"the consumer {self.name!r} can be used only inside its `with` block")
        if self._is_lost:
            raise lost_because(f"the consumer {self.name!r}", _CAUSES_OF_LOSS)
        return self._holder

    async def _send(self, command: protocol.Command, holder: int) -> Any:
        try:
            return await outcome_of(self._access.propose(pack(command)))
        except LeaseLost as error:
            self._is_lost |= holder == self._holder
            raise lost_because(error.what, _CAUSES_OF_LOSS) from None

    def _lost_in_a_restore(self) -> LeaseLost:
        """The cluster's own position has gone back with the log, so a new hold continues there."""
        self._is_lost = True
        return LeaseLost(f"the consumer {self.name!r}")

    async def _hold(self, command: protocol.Claim | protocol.Renew) -> Any:
        """Cluster time never runs faster than ours, so the hold lasts `ttl` from the sending."""
        sent_at = asyncio.get_running_loop().time()
        result = await self._send(command, command.holder)
        self._held_until = max(self._held_until, sent_at + self._ttl)
        return result

    async def _renew(self) -> bool:
        """Returns whether the consumer was reset to the oldest record, and has no commit since."""
        return bool(await through_outages(lambda: self._hold(protocol.Renew(self.name, self._held()))))

    async def _keep_renewing(self) -> None:
        is_renewing.set(True)
        while not self._is_lost:
            await asyncio.sleep(self._ttl / RENEWALS)
            with suppress(ReplogError):  # the holder's next call meets the same error
                await self._renew()
                if (passed := self._passed(self._held())) is not None:
                    await self._advance(passed)


def lost_because(what: str, cause: str) -> LeaseLost:
    """Return a `LeaseLost` whose message has `cause` in place of a failed renewal."""
    error = LeaseLost(what)
    error.args = (f"{what} is lost: {cause}",)
    return error


def _needs_sharing(method: str) -> ConfigError:
    return ConfigError("shared", False, f"True, since `{method}` is used")
