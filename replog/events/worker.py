"""The client's side of a consumer that several workers share."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from contextlib import suppress
from functools import partial, update_wrapper
from operator import attrgetter
from types import MethodType, TracebackType
from typing import Any, Final, Self, TypeVar

from msgspec.msgpack import Decoder

from replog.errors import (
    AlreadyCommitted,
    ConfigError,
    LeaseLost,
    PositionUnknown,
    ProposalTooLarge,
    ReplogError,
)
from replog.events import letters, protocol
from replog.events.claims import Claim, Claims, Interruption
from replog.events.consumer import Consumer, EndOfWork, lost_because
from replog.events.fetcher import Fetcher
from replog.events.protocol import Assignment, Offer, Scan, pack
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
from replog.events.values import ConsumerInfo, Record
from replog.service.leases.keeper import RENEWALS
from replog.service.leases.renewals import is_renewing
from replog.validation.arguments import check_number, check_seconds

_T = TypeVar("_T")
ATTEMPTS_DEFAULT: Final = 5
_ATTEMPTS_WITH_RETRIES: Final = 20
"""With the backoff, these take about eight hours, as in a `Queue`."""
_BACKOFF_SECONDS_MAX: Final = 3600
_CANCELLATION_SECONDS: Final = 1.0
"""The first step of the backoff passes in the worker, since a shutdown cancels its blocks first."""
_PROMPT_SECONDS: Final = 0.02
_TIMER_SECONDS: Final = 0.001
"""A timer may end this much before its time."""
_AHEAD_SECONDS_MAX: Final = 0.1
"""A record that was taken ahead is confirmed after this time, since it may have been deleted."""
_REVIEW_SECONDS_MAX: Final = 5.0
_REVIEWS_PER_TTL_MAX: Final = 20
_WARNING_SECONDS: Final = 60.0
_ASSIGNMENT: Final = Decoder(Assignment | int | None)
_CONSUMERS: Final = Decoder(list[ConsumerInfo])
_OFFER: Final = Decoder(Offer | bool)


class _Counted(partial[Any]):
    """A method that counts a call in `Claim.answers` at once, since its coroutine may never run.

    It is a `partial` so that `inspect.iscoroutinefunction` holds for it, which decorators rely on.
    """

    def __get__(self, worker: Worker | None, owner: type | None = None) -> Any:
        return self if worker is None else MethodType(self, worker)

    def __call__(self, worker: Worker, /, *args: Any, **kwargs: Any) -> Any:
        record = args[0] if args else kwargs.get("record")
        if isinstance(record, Record) and (claim := worker._claims.find(record)) is not None:
            claim.answers += 1
        return self.func(worker, *args, **kwargs)


def _counted(answer: Callable[..., _T]) -> Callable[..., _T]:
    return update_wrapper(_Counted(answer), answer)


class Worker(Consumer):
    """Holds single records, and extends each one in the cluster until its claim expires."""

    def __init__(
        self,
        access: Access,
        name: str,
        read: Scan,
        ttl: float,
        idle_timeout: float | None,
        max_attempts: int | None,
        dead_letter_stream: str | None,
        max_in_flight: int | None,
    ) -> None:
        super().__init__(access, name, read.stream, read.start, ttl, idle_timeout, read.prefix)
        for what, number in (("max_attempts", max_attempts), ("max_in_flight", max_in_flight)):
            if number is not None:
                check_number(what, number, 1, protocol.NUMBER_MAX)
        if dead_letter_stream is not None:
            check_name("dead_letter_stream", dead_letter_stream)
            if dead_letter_stream == read.stream:
                raise ConfigError("dead_letter_stream", dead_letter_stream, "another stream than the consumer's")
        self._max_attempts, self._dead_letter_stream = max_attempts, dead_letter_stream
        self._max_in_flight = max_in_flight
        self._source = protocol.Source(name, read.stream, read.prefix)
        self._claims = Claims(ttl, max_in_flight)
        self._ticket = 1
        """The ticket changes only when the caller gets a record, so a cancelled wait loses none."""
        self._taking = asyncio.Lock()
        self._expects_record = False
        """Whether a `Take` is likely to succeed. Otherwise the worker waits, and writes nothing."""
        self._alone: Claim | None = None
        """A record that has its last attempt while the worker has no other one."""
        self._awaits_solitude = False
        self._blocks: dict[object, object] = {}
        """The task or thread of each running `working_on` block."""
        self._holds_back = False
        """Whether records may have been waiting behind this worker's when it was last checked."""
        self._committed_at = self._ahead_until = -math.inf
        self._fetcher = Fetcher(access, read.stream)
        self._is_prompt = False
        """Whether the caller has last asked for a record directly after a commit."""
        self._ahead: asyncio.Task[Assignment | None] | None = None
        """The `Take` that went out with the last commit, so that both share one round and sync."""
        self._retries: set[asyncio.Task[None]] = set()
        self._logged_loss = 0
        self._logs_loss_at = self._logs_expiry_at = self._logs_failed_commit_at = -math.inf

    async def __aenter__(self) -> Self:
        await self._claim(is_shared=True)
        self._claims, self._alone = Claims(self._ttl, self._max_in_flight), None
        self._is_new = True
        """The first `Assign` reports a loss in the workers' absence, even if no record is left."""
        self._has_claims, self._has_fewer_claims = asyncio.Event(), asyncio.Event()
        self._renewals = asyncio.create_task(self._keep_renewing(), name=f"replog-consumer-{self.name}")
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        holder, self._holder = self._holder, None
        if holder is None:
            return
        interrupted = dict(self._claims.interrupted)
        tasks, self._ahead = [self._renewals, *self._retries, *filter(None, [self._ahead])], None
        for task in tasks:
            task.cancel()
        self._has_fewer_claims.set()
        await asyncio.wait(tasks)
        has_failed = isinstance(error, Exception)
        is_stop = error is not None and not has_failed
        if not is_stop:  # a timeout has cancelled these blocks, and not a shutdown
            retries = (self._retry_of(claim, holder, None, each.time) for claim, each in interrupted.items())
            await asyncio.gather(*map(self._give_back, retries))
        await self._give_back(
            (protocol.Stop if is_stop else protocol.Leave)(self.name, holder, self._ticket, has_failed)
        )

    # -- receiving --------------------------------------------------------------------------------

    async def _receive(self) -> Record | None:
        async with self._taking:
            self._held()
            self._is_prompt = _now() < self._committed_at + _PROMPT_SECONDS
            await self._until_room()
            while (assignment := await self._take()) is not None:
                if (record := await self._fetcher.record_of(assignment)) is None:
                    continue  # the next `Take` decides what that means
                excused = assignment.retries + assignment.stops
                # A record that crashes its worker would take the others along to the dead letters.
                runs_alone = assignment.is_suspect and self._is_spent(assignment.attempt, excused)
                if self._is_spent(assignment.attempt - 1, excused):
                    await self._give_up(record, assignment.attempt - 1)
                elif runs_alone and self._claims.held.keys() - {(record.position, record.history)}:
                    self._claims.drop(record)
                    await self._until_alone()
                else:
                    claim = self._hand_out(record, assignment, is_last=self._is_spent(assignment.attempt, excused + 1))
                    self._alone = claim if runs_alone else None
                    return record
            return None

    def _is_spent(self, attempts: int, excused: int) -> bool:
        """Whether a record is given up. `excused` attempts have ended in a retry or a shutdown."""
        if self._max_attempts is not None:
            return attempts >= self._max_attempts
        return attempts >= _ATTEMPTS_WITH_RETRIES or attempts - excused >= ATTEMPTS_DEFAULT

    def _hand_out(self, record: Record, assignment: Assignment, *, is_last: bool) -> Claim:
        now = _now()
        claim = Claim(record.position, self._ticket, assignment.attempt, assignment.retries, is_last, now, now, now)
        self._ticket, self._expects_record = self._ticket + 1, assignment.has_more
        self._has_claims.set()
        return self._claims.add(record, claim)

    async def _until_room(self) -> None:
        claims = self._claims
        while self._alone is not None and self._alone in claims.held.values():
            await self._until_fewer_claims(None)
        while claims.is_full:
            await self._until_fewer_claims(claims.widen_if_stalled(_now()))

    async def _until_alone(self) -> None:
        """The ticket's record is renewed meanwhile, and the next `Take` gets it again."""
        self._awaits_solitude = True
        try:
            while self._claims.held:
                await self._until_fewer_claims(None)
        finally:
            self._awaits_solitude = False

    async def _until_fewer_claims(self, seconds: float | None) -> None:
        self._has_fewer_claims.clear()
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._has_fewer_claims.wait()
        self._held()

    async def _take(self) -> Assignment | None:
        """Wait until a record is this worker's. Returns None after `idle_timeout`."""
        began = _now()
        if (ahead := self._ahead) is not None:
            await asyncio.wait([ahead])
            self._ahead = None
            if _now() < self._ahead_until and (assignment := ahead.result()) is not None:
                return assignment  # otherwise the repeat of its ticket sets a new deadline
        asks_now = self._expects_record or self._is_new
        offer: Offer | bool = asks_now or await self._until_offer(began)
        while offer:
            if (assignment := await self._try_to_take(offer if isinstance(offer, Offer) else None)) is not None:
                return assignment
            only_passes = isinstance(offer, Offer) and offer.only_passes  # only other streams have grown
            if only_passes and self._seconds_until_idle(began) == 0 and await self._is_idle(began):
                break
            offer = await self._until_offer(began)
        self._claims.loop_ends(_now() - began)
        return None

    def _seconds_until_idle(self, began: float) -> float | None:
        """How long a `_take` that `began` then waits before it asks again. It ends at 0.

        The worker is busy while a block runs, or while other records may wait behind its own. A
        loop that commits only after its end must still end, shortly before its claims expire.
        """
        if self._idle_timeout is None:
            return None
        claims, now = self._claims, _now()
        seconds = max(began, claims.finished_at) + self._idle_timeout - now
        if any(each is not self._reader for each in self._blocks.values()):  # its own would never end
            seconds = max(self._idle_timeout, _PROMPT_SECONDS)
        elif self._holds_back and not self._blocks:
            claim_seconds = claims.seconds_left(now) - 2 * self._ttl / _REVIEWS_PER_TTL_MAX
            seconds = max(seconds, min(claim_seconds, max(self._idle_timeout, _PROMPT_SECONDS)))
        return seconds if seconds >= _TIMER_SECONDS else 0.0

    async def _is_idle(self, began: float) -> bool:
        self._holds_back = bool(self._claims.held) and await self._has_other_records()
        return self._seconds_until_idle(began) == 0

    async def _has_other_records(self) -> bool:
        """Whether the consumer has more unfinished records than this worker holds."""
        request = pack(protocol.ListConsumers())
        consumers = await through_outages(lambda: answer_of(self._access.query(request), _CONSUMERS))
        return any(each.name == self.name and each.lag > len(self._claims.held) for each in consumers)

    async def _until_offer(self, began: float) -> Offer | bool:
        while True:
            idle = asyncio.timeout(self._seconds_until_idle(began))
            try:
                async with idle:
                    while not (offer := await self._offer(waits=True)):  # noqa: ASYNC110
                        await asyncio.sleep(PAUSE_SECONDS_MIN)  # a node that forwards its reads does not wait
                    return offer
            except TimeoutError:
                if not idle.expired():
                    raise
            # A job may end while the node answers, so only an answer from an idle time is final.
            is_idle = await self._is_idle(began)
            if (offer := await self._offer(waits=False)) or is_idle:  # the cluster may have been unreachable
                return offer

    async def _try_to_take(self, offer: Offer | None) -> Assignment | None:
        take = pack(protocol.Assign(self._source, self._held(), self._ticket, round(self._ttl * 1000), offer))
        self._expects_record = True  # until the caller has the record, only this ticket finds it
        found: Assignment | int | None = await through_outages(
            lambda: outcome_of(self._access.propose(take), _ASSIGNMENT)
        )
        self._log_loss(found.expired if isinstance(found, Assignment) else found or 0)
        self._expects_record, self._is_new = isinstance(found, Assignment), False
        return found if isinstance(found, Assignment) else None

    def _log_loss(self, expired: int) -> None:
        if not expired:
            self._logged_loss = 0
        elif expired != self._logged_loss and _now() >= self._logs_loss_at:
            self._logged_loss, self._logs_loss_at = expired, _now() + _WARNING_SECONDS
            logger.warning(
                "consumer %r has lost %d unfinished records to retention, and continues; `%s` accepts the loss",
                self.name,
                expired,
                self._accepting_command,
            )

    async def _take_ahead(self) -> Assignment | None:
        began = _now()
        with suppress(ReplogError):  # the next `Take` meets the same error
            assignment = await self._try_to_take(None)
            self._ahead_until = min(began + self._ttl / 10, _now() + _AHEAD_SECONDS_MAX)
            return assignment
        return None

    async def _offer(self, *, waits: bool) -> Offer | bool:
        self._held()
        ask, request = self._access.long_poll if waits else self._access.query, pack(protocol.GetOffer(self._source))
        offer: Offer | bool = await through_outages(lambda: answer_of(ask(request), _OFFER))
        return offer

    # -- renewing ---------------------------------------------------------------------------------

    async def _keep_renewing(self) -> None:
        """A record that is committed within a third of `ttl` costs no command."""
        is_renewing.set(True)
        claims, interval, reviewed_at = self._claims, self._ttl / RENEWALS, _now()
        while True:
            if not claims.held:
                self._has_claims.clear()
                await self._has_claims.wait()
            expired, expires_at = claims.expire(began := _now())
            oldest = min(claims.held.values(), key=attrgetter("extended_at"), default=None)
            extend_at = (began if oldest is None else oldest.extended_at) + interval
            if expired:
                self._log_expiry(expired[0], "was not committed", "a long job needs a `working_on` block")
                self._has_fewer_claims.set()
            elif oldest is not None and began > max(oldest.extended_at, reviewed_at) + self._ttl:
                self._log_expiry(oldest, "was not renewed", "a job must not block the event loop for so long")
            if expired or extend_at <= began:
                with suppress(ReplogError):  # the cluster then frees the records at their deadlines
                    await self._extend([each.ticket for each in expired])
                claims.postpone(_now() - began)  # cluster time has stood still too, in an outage
                extend_at = began + interval
            seconds = max(min(expires_at, extend_at) - (reviewed_at := _now()), self._ttl / _REVIEWS_PER_TTL_MAX)
            await asyncio.sleep(min(seconds, _REVIEW_SECONDS_MAX))

    def _log_expiry(self, claim: Claim, cause: str, advice: str) -> None:
        if _now() >= self._logs_expiry_at:
            self._logs_expiry_at = _now() + _WARNING_SECONDS
            logger.warning(
                "consumer %r: the record at position %d %s within the ttl of %g s, and may be delivered again; %s",
                self.name,
                claim.position,
                cause,
                self._ttl,
                advice,
            )

    async def _extend(self, expired: list[int]) -> None:
        held, sent_at = list(self._claims.held.values()), _now()
        kept = [each.ticket for each in held] + [self._ticket] * self._awaits_solitude
        extend = protocol.Extend(self.name, self._held(), round(self._ttl * 1000), kept, expired)
        lost = await through_outages(partial(self._send, extend, extend.holder))
        for claim in held:
            claim.extended_at = max(claim.extended_at, sent_at)
        if lost:
            self._claims.lose(set(lost))
            self._has_fewer_claims.set()

    # -- answering --------------------------------------------------------------------------------

    def _claim_of(self, record: Record) -> Claim:
        commit = self._commit_of(record)
        if (claim := self._claims.find(record)) is None:
            raise LeaseLost(protocol.describe_hold(commit))
        return claim

    commit = _counted(Consumer.commit)
    retry = _counted(Consumer.retry)

    def _attempt(self, record: Record) -> int:
        return self._claim_of(record).attempt

    async def _retry(self, record: Record, delay: float | None) -> None:
        if delay is not None:
            check_seconds("delay", delay)
        holder = self._commit_of(record).holder
        if (claim := self._claims.find(record)) is None or claim.is_finished:
            return
        await self._send_retry(record, self._retry_of(claim, holder, delay, _now()))

    def _retry_of(self, claim: Claim, holder: int, delay: float | None, failed_at: float) -> protocol.Retry:
        if delay is None:
            delay = max(0, min(2 ** min(claim.retries, 32), _BACKOFF_SECONDS_MAX) - (_now() - failed_at))
        # No attempt follows the last one, so its stream need not wait.
        return protocol.Retry(self.name, holder, claim.ticket, 0 if claim.is_last else round(delay * 1000))

    async def _send_retry(self, record: Record, retry: protocol.Retry) -> None:
        self._finish(record)
        await through_outages(partial(self._send, retry, retry.holder))

    def _interrupt(self, record: Record, claim: Claim) -> None:
        self._claims.resume(claim)
        retry = asyncio.create_task(self._retry_unless_stopping(record, claim), name=f"replog-worker-{self.name}")
        self._retries.add(retry)
        retry.add_done_callback(self._retries.discard)
        self._claims.interrupted[claim] = Interruption(_now(), retry)
        self._has_fewer_claims.set()

    async def _retry_unless_stopping(self, record: Record, claim: Claim) -> None:
        """The end of the worker cancels this, as does an answer or a new block for the record."""
        failed_at = self._claims.interrupted[claim].time
        await asyncio.sleep(_CANCELLATION_SECONDS)
        while claim.users:  # noqa: ASYNC110 - a commit or another block is still at work
            await asyncio.sleep(_CANCELLATION_SECONDS)
        del self._claims.interrupted[claim]
        with suppress(ReplogError):  # the record then expires
            await self._send_retry(record, self._retry_of(claim, self._held(), None, failed_at))

    async def _replog_begin_work(self, record: Record, user: object) -> EndOfWork:
        claim, holder = self._claim_of(record), self._held()
        if not claim.is_finished and self._claims.hold_again(record, _now()):  # its claim has expired
            self._has_claims.set()
            await self._extend([])
        if not self._claims.is_held(record):
            raise LeaseLost(protocol.describe_hold(self._commit_of(record)))
        self._claims.resume(claim)
        claim.users, answers = claim.users + 1, claim.answers
        self._blocks[block := object()] = user

        async def end(error: BaseException | None) -> None:
            try:
                if claim.is_finished:
                    return
                # After a failed `commit`, a commit by the block would lose the program's output.
                if error is None and claim.answers == answers:
                    await self.commit(record)
                elif isinstance(error, Exception | None) and self._holder == holder:
                    if error is None:
                        await asyncio.sleep(0)  # a commit in a task of its own goes first
                        self._log_failed_commit(claim)
                    await self._retry(record, None)
            except asyncio.CancelledError as cancellation:
                error = cancellation
                raise
            finally:
                claim.users -= 1
                del self._blocks[block]
                is_cancelled = error is not None and not isinstance(error, Exception)
                if is_cancelled and self._holder == holder and self._claims.is_held(record):
                    self._interrupt(record, claim)

        return end

    def _log_failed_commit(self, claim: Claim) -> None:
        if not claim.is_finished and claim.users == 1 and _now() >= self._logs_failed_commit_at:
            self._logs_failed_commit_at = _now() + _WARNING_SECONDS
            logger.warning(
                "consumer %r retries the record at position %d, because its `working_on` block has ended after a failed"
                " commit; to finish a record without its output, as after a VersionConflict, call `commit` again",
                self.name,
                claim.position,
            )

    async def _give_up(self, record: Record, attempts: int) -> None:
        """Commit `record` together with its dead letter, which is therefore stored exactly once."""
        target = self._dead_letter_stream or protocol.dead_letters_of(self.name, record.stream)
        commit = self._commit_of(record)
        self._claims.drop(record)
        try:
            try:
                await self._store(checked_append([letters.copy_of(record, self.name, target, attempts)], None, commit))
            except ProposalTooLarge:  # the record alone fills a command
                await self._store(checked_append([letters.note_of(record, self.name, target, attempts)], None, commit))
        except (AlreadyCommitted, PositionUnknown, LeaseLost):
            return  # a late commit was first, or the record is no longer this worker's
        logger.warning(
            "consumer %r gave up the record at position %d after %d attempts; see the stream %r",
            self.name,
            record.position,
            attempts,
            target,
        )

    async def _commit(self, record: Record, command: protocol.Append | protocol.AppendFull) -> None:
        assert command.commit is not None
        # If the process dies now, the next record loses an attempt, which must not be its only one.
        is_due = self._is_prompt and self._expects_record and self._max_attempts != 1
        if is_due and self._ahead is None and not self._taking.locked():
            self._ahead = asyncio.create_task(self._take_ahead(), name=f"replog-worker-{self.name}")
        if (claim := self._claims.find(record)) is not None:
            ticket, claim.users = claim.ticket, claim.users + 1
        try:
            await self._store(command)
        except (AlreadyCommitted, PositionUnknown, LeaseLost) as error:
            if claim is not None and claim.ticket == ticket:  # otherwise it has come again since
                self._finish(record)
            hold = protocol.describe_hold(command.commit)
            if isinstance(error, AlreadyCommitted):
                cause = "the record is already committed, or was deleted, has expired or was passed by a reset"
            elif isinstance(error, PositionUnknown):
                cause = "the log was restored to a point before the record"
            elif error.what == hold:
                cause = "the record was given back or reset, or has gone to another worker"
            else:
                raise lost_because(error.what, "the consumer was deleted") from None
            raise lost_because(hold, f"{cause}; nothing was stored") from error
        finally:
            if claim is not None:
                claim.users -= 1
        self._committed_at = _now()
        self._finish(record)

    def _finish(self, record: Record) -> None:
        self._claims.finish(record, _now())
        self._has_fewer_claims.set()

    async def _send(self, command: protocol.Command, holder: int) -> Any:  # noqa: ARG002 - it is never lost as a whole
        return await outcome_of(self._access.propose(pack(command)))


def _now() -> float:
    return asyncio.get_running_loop().time()
