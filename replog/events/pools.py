"""The rules for shared consumers: which record a worker gets, and what becomes of a failed one.

A record that retention removes before it is finished is *lost*. It is counted until an operator
accepts the loss, and the consumer continues, unless it has a single stream. A record that is not in
a lane yet enters `Setbacks.expired` at its removal, after which the index no longer has its stream.
One in a lane is its own evidence, and enters that count when a `Take` or a deletion drops it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from heapq import nsmallest
from typing import Final, NamedTuple

from msgspec.structs import replace

from replog.errors import AlreadyCommitted, LeaseLost
from replog.events import protocol
from replog.events.agenda import Agenda
from replog.events.former_holders import FormerHolders
from replog.events.head import ConsumerState
from replog.events.ledger import Ledger
from replog.events.pages import RECORD
from replog.events.pool import Lane, Pool, PoolState
from replog.events.protocol import CONSUMER_HEADER, DEAD_LETTERS_HEADER, Refusal
from replog.events.removals import Removals
from replog.events.rules import Rules
from replog.events.setbacks import Endings, Letter, Setbacks
from replog.events.streams import NO_DELETION, Deletion, key_of

OFFER_RECORDS: Final = 128
LETTERS_AT_ONCE = 4096
"""One command redelivers this many dead letters. The number is part of the format."""
BACKOFFS_PER_PAGE = 1024
_OFFER_PAGES_MAX: Final = 8
_NO_ENDINGS: Final = Endings()
Output = Sequence[protocol.PlainRecord | protocol.FullRecord]
"""The records that are appended together with a commit."""


class Loss(NamedTuple):
    """What retention has taken from a consumer since its last reset."""

    records: int
    stops_workers: bool
    is_upper_bound: bool = False


class Pools:
    """The shared consumers of one `Ledger`."""

    def __init__(self, ledger: Ledger, removals: Removals) -> None:
        self._removals = removals
        self._ledger, self._head, self._consumers = ledger, ledger.head, ledger.head.consumers
        self.by_name: dict[str, Pool] = {}
        self.deadlines: dict[str, int] = {}
        """The next deadline of each pool that has one."""
        self.changed: set[str] = set()
        """The pools that have changed since `replog.events.waiters` has last looked."""
        self._letters = Agenda()
        """The pools by the position of their oldest dead letter."""
        for name, state in ledger.head.extension.pools.items() if ledger.head.extension is not None else ():
            self._adopt(name, state)

    def _adopt(self, name: str, state: PoolState) -> None:
        extension = self._ledger.extension()
        extension.pools[name] = state
        setbacks = extension.setbacks.setdefault(name, Setbacks())
        self.by_name[name] = Pool(state, setbacks, extension.former_holders.setdefault(name, FormerHolders()))
        self._watch_letters(name)
        self._note_change(name)

    def _note_change(self, name: str) -> None:
        self.changed.add(name)
        if name in self.by_name and (deadline := self.by_name[name].next_deadline) is not None:
            self.deadlines[name] = deadline
        else:
            self.deadlines.pop(name, None)

    def _shared(self, source: protocol.Source) -> tuple[ConsumerState, Pool]:
        """Find a worker's consumer, unless it was deleted or now has other streams."""
        name = source.consumer
        if name not in self.by_name or source != protocol.Source(
            name, self._consumers[name].stream, self._head.prefix_of(name)
        ):
            raise Refusal(LeaseLost, f"the consumer {name!r}")
        return self._consumers[name], self.by_name[name]

    # -- whole consumers --------------------------------------------------------------------------

    def share(self, name: str) -> None:
        if name not in self.by_name:
            self._adopt(name, PoolState(self._consumers[name].committed + 1))
        if name not in (ever_shared := self._ledger.extension().ever_shared):
            ever_shared.append(name)

    def restart(self, name: str, start: int) -> None:
        """The records from `start` on come again by themselves, so their letters are settled."""
        setbacks = self.by_name[name].setbacks
        setbacks.drop_letters(lambda letter: letter.number >= start)
        setbacks.expired, setbacks.endings, setbacks.redelivered, setbacks.is_resuming = 0, {}, {}, False
        self.by_name[name].former_holders.clear()
        self._adopt(name, PoolState(start))

    def delete(self, name: str) -> None:
        if self.by_name.pop(name, None) is not None:
            extension = self._ledger.extension()
            del extension.pools[name], extension.setbacks[name], extension.former_holders[name]
            self._note_change(name)

    def losses_in(self, stream: str) -> dict[str, int]:
        """Count, by pool, the stream's lost records that are not in `Setbacks.expired` yet."""
        key, counts = key_of(stream), {}
        for name, pool in self.by_name.items():
            if self._consumers[name].stream == stream:
                counts[name] = self.loss(name).records - pool.setbacks.expired
            elif key in pool.lanes:
                counts[name] = len(self._lost_in(pool, pool.lanes[key], self._head.oldest.position))
        return counts

    def keep_losses(self, earlier: Mapping[str, int], remaining: Mapping[str, int]) -> None:
        """Count the lost records whose evidence a deletion has removed. See `losses_in`."""
        for name, count in earlier.items():
            self._add_losses(name, count - remaining.get(name, 0))

    def _add_losses(self, name: str, count: int) -> None:
        if count > 0:
            self._removals.touch(name)
            self.by_name[name].setbacks.expired += count

    def stream_deleted(self, stream: str, deletion: Deletion, rules: Rules) -> None:
        """The stream may have records of a pool, or its dead letters."""
        key, oldest = key_of(stream), self._head.oldest.position
        if rules.tracks_setbacks and self.by_name and self._ledger.start(stream) > deletion.version + 1:
            # The truncation ends among the expired records, and `before` is merely the first
            # retained one. No position is known to be deleted, since the versions have expired too.
            deletion = deletion._replace(before=0)

        def is_deleted(first_kept: int, letter: Letter) -> bool:
            return (letter.key == key and letter.position < deletion.before) or (
                letter.original_key == key and letter.number < first_kept
            )

        for name, pool in self.by_name.items():
            first_kept, setbacks = _first_kept(self._consumers[name], deletion), pool.setbacks
            pool.drop(key, first_kept.__gt__)
            if rules.tracks_setbacks and self._consumers[name].stream == stream:  # the log may forget the deletion
                pool.state.next_number = max(pool.state.next_number, first_kept)
            expired_letters = setbacks.count_before(oldest)  # the next `advance` would count them
            setbacks.drop_letters(is_gone := partial(is_deleted, first_kept), key)
            self._add_losses(name, expired_letters - setbacks.count_before(oldest))
            for letter in list(filter(is_gone, setbacks.redelivered.values())):
                del setbacks.redelivered[letter.number]
            pool.former_holders.drop_settled(setbacks.has_letter)
            self._note_change(name)
        if deletion.version == deletion.newest:
            self._ledger.extension().letter_streams.pop(stream, None)

    def expire(self, time: int, rules: Rules) -> None:
        if self.deadlines and min(self.deadlines.values()) <= time:
            for name in [name for name, deadline in self.deadlines.items() if deadline <= time]:
                self.by_name[name].expire(time, notes_failures=rules.tracks_setbacks)
                self._note_change(name)

    # -- retention --------------------------------------------------------------------------------

    def loss(self, name: str) -> Loss:
        """Count all lost records."""
        consumer, pool = self._consumers[name], self.by_name[name]
        if self._head.oldest.position == 1:
            return Loss(pool.setbacks.expired, stops_workers=False)
        oldest = self._ledger.start(consumer.stream)
        unseen = self._ledger.expired_from(consumer.stream, pool.state.next_number)
        queued = [number for lane in pool.lanes.values() for number in self._lost_in(pool, lane, oldest)]
        has_gap = unseen > 0 or any(number not in pool.setbacks.redelivered for number in queued)
        return Loss(pool.setbacks.expired + unseen + len(queued), has_gap and not _skips_gaps(consumer, pool))

    def _lost_in(self, pool: Pool, lane: Lane, oldest: int) -> list[int]:
        """Return a lane's expired records, except one that its handler may still commit."""
        waiting = lane.numbers[1:] if lane.is_in_work else lane.numbers
        return [each for each in waiting if each < oldest and self._is_expired(pool, each, oldest, uses_letters=True)]

    def accept_loss(self, name: str, oldest: int) -> None:
        """Pass the lost records, which precede `oldest`, and clear their count."""
        pool, stream = self.by_name[name], self._consumers[name].stream
        waiting, is_behind = pool.waiting, pool.state.next_number < oldest
        pool.state.next_number, pool.setbacks.expired = max(pool.state.next_number, oldest), 0
        for key, lane in list(pool.lanes.items()):
            pool.drop(key, set(self._lost_in(pool, lane, oldest)).__contains__)
        pool.setbacks.is_resuming |= stream is not None and (is_behind or pool.waiting < waiting)
        self._end_resuming_if_idle(pool, stream)
        self._note_change(name)

    def _end_resuming_if_idle(self, pool: Pool, stream: str | None) -> None:
        if pool.setbacks.is_resuming and not pool.waiting and pool.state.next_number > self._ledger.newest(stream):
            pool.setbacks.is_resuming = False

    # -- offers -----------------------------------------------------------------------------------

    def offer(self, source: protocol.Source, rules: Rules) -> protocol.Offer | bool:
        """Answer `GetOffer`."""
        consumer, pool = self._shared(source)
        if not pool.wants_records:
            return pool.has_free_lane
        skips_gaps = _skips_gaps(consumer, pool) if rules.tracks_setbacks else consumer.follows_oldest
        start = following = max(pool.state.next_number, self._ledger.start(source.stream) if skips_gaps else 0)
        scan = protocol.Scan(source.stream, start, None, False, OFFER_RECORDS, None, source.prefix)
        for _ in range(_OFFER_PAGES_MAX):  # passing other streams costs a command for each offer
            entries, following, last = self._ledger.pager(replace(scan, start=following)).entries()
            if entries or following > last:
                break
        if following == start:
            return False
        records = []
        for record in map(RECORD.decode, entries):
            # A dead letter that came back as input would fail again, and be copied for ever.
            origin = record.headers.get(CONSUMER_HEADER)
            is_dead_letter = record.headers.get(DEAD_LETTERS_HEADER) == record.stream
            if not (is_dead_letter and (origin == source.consumer or not (source.stream or source.prefix))):
                records.append((record.version if source.stream else record.position, key_of(record.stream)))
        return protocol.Offer(start, following, self._head.anchor_at(self._head.last_position), records)

    def _accept(self, offer: protocol.Offer, consumer: ConsumerState, pool: Pool, rules: Rules) -> None:
        """The offer is outdated if another worker was first, or the log was restored meanwhile."""
        state = pool.state
        if offer.start <= state.next_number < offer.end and self._head.has(offer.anchor) and pool.wants_records:
            deletions = self._ledger.store.view.deletions_by_key({key for _, key in offer.records})
            for number, key in offer.records:
                if number >= max(state.next_number, _first_kept(consumer, deletions.get(key, NO_DELETION))):
                    if not rules.tracks_setbacks:
                        pool.add(key, number)
                    elif number < offer.end:  # whatever a client sends, no number is queued twice
                        pool.add(key, number)
                        state.next_number = number + 1
            state.next_number = offer.end

    # -- attempts ---------------------------------------------------------------------------------

    def take(self, take: protocol.Take, time: int, rules: Rules) -> protocol.Delivery | int | None:
        (consumer, pool), head = self._shared(take.source), self._head
        self._removals.touch(take.source.consumer)
        try:
            if rules.tracks_setbacks:
                self._pass_expired(take, consumer, pool)
            else:
                self._check_retention_without_setbacks(consumer, pool)
            if take.offer is not None:
                self._accept(take.offer, consumer, pool, rules)
            lane = pool.take(
                take.holder, take.ticket, time + take.ttl_ms, notes_former_holder=rules.notes_former_holders
            )
        finally:
            self._note_change(take.source.consumer)
        if lane is None:
            self._end_resuming_if_idle(pool, consumer.stream)
            return pool.setbacks.expired if isinstance(take, protocol.Assign) else None
        if isinstance(take, protocol.Assign):
            return self._assignment(pool, lane)
        return protocol.Delivery(lane.numbers[0], lane.attempts, head.anchor_at(head.last_position))

    def _assignment(self, pool: Pool, lane: Lane) -> protocol.Assignment:
        head, number = self._head, lane.numbers[0]
        endings, letter = pool.setbacks.endings.get(number, _NO_ENDINGS), pool.setbacks.redelivered.get(number)
        return protocol.Assignment(
            number,
            lane.attempts,
            head.anchor_at(head.last_position),
            retries=endings.retries,
            stops=endings.stops,
            is_suspect=endings.shared_attempt == lane.attempts - 1 > 0,
            has_more=len(lane.numbers) > 1 or pool.has_free_lane,
            letter=None if letter is None else (letter.position, head.anchor_at(letter.original_position)),
            expired=pool.setbacks.expired,
        )

    def _check_retention_without_setbacks(self, consumer: ConsumerState, pool: Pool) -> None:
        if consumer.follows_oldest:
            oldest = self._ledger.start(consumer.stream)
            pool.state.next_number = max(pool.state.next_number, oldest)
            for key in list(pool.lanes):
                pool.drop(key, oldest.__gt__)
        elif self._head.oldest.position > 1:
            self._ledger.start(consumer.stream, pool.first_unfinished)  # it refuses if retention has removed that

    def _pass_expired(self, take: protocol.Take, consumer: ConsumerState, pool: Pool) -> None:
        """Drop expired records until the one that the worker would get is retained.

        Only that lane is examined. A handler that has its record already may still commit it.
        """
        if self._head.oldest.position == 1 and not _resumes(consumer, pool):
            return
        oldest, uses_letters = self._ledger.start(consumer.stream), isinstance(take, protocol.Assign)
        if consumer.stream is None:
            self._removals.pass_unseen(take.source.consumer, oldest)
        elif _resumes(consumer, pool):
            pool.setbacks.expired += self._ledger.expired_from(consumer.stream, pool.state.next_number)
            pool.state.next_number = max(pool.state.next_number, oldest)
        elif pool.state.next_number < oldest:
            self._ledger.start(consumer.stream, pool.state.next_number)  # it refuses if unseen records are gone
        while (key := pool.lane_of(take.holder, take.ticket) or pool.first_free) is not None:
            if not self._is_expired(pool, first := pool.lanes[key].numbers[0], oldest, uses_letters=uses_letters):
                break
            if not (_skips_gaps(consumer, pool) or first in pool.setbacks.redelivered):
                self._ledger.start(consumer.stream, first)  # it refuses, since there is no other stream to serve
            waiting = pool.waiting
            pool.drop(key, lambda number: self._is_expired(pool, number, oldest, uses_letters=uses_letters))
            pool.setbacks.expired += waiting - pool.waiting

    def _is_expired(self, pool: Pool, number: int, oldest: int, *, uses_letters: bool) -> bool:
        letter = pool.setbacks.redelivered.get(number) if uses_letters else None
        return number < oldest and (letter is None or letter.position < self._head.oldest.position)

    def extend(self, extend: protocol.Extend, time: int) -> list[int]:
        if (pool := self.by_name.get(extend.consumer)) is None:
            return extend.kept
        pool.setbacks.is_resuming = False
        pool.extend(extend.holder, extend.overdue, None)
        lost = pool.extend(extend.holder, extend.kept, time + extend.ttl_ms)
        self._note_change(extend.consumer)
        return lost

    def retry(self, retry: protocol.Retry, time: int) -> None:
        if (pool := self.by_name.get(retry.consumer)) is not None:
            pool.setbacks.is_resuming = False
            pool.retry(retry.holder, retry.ticket, time + retry.delay_ms if retry.delay_ms else None)
            self._note_change(retry.consumer)

    def leave(self, leave: protocol.Leave, rules: Rules) -> None:
        if (pool := self.by_name.get(leave.consumer)) is not None:
            if isinstance(leave, protocol.Stop):
                pool.note_stop(leave.holder, leave.unused_ticket)
            elif rules.tracks_setbacks and leave.has_failed:
                pool.note_failure(leave.holder, leave.unused_ticket)
            pool.leave(leave.holder, leave.unused_ticket, has_failed=leave.has_failed)
            self._note_change(leave.consumer)

    def check_commit(self, commit: protocol.Commit, output: Output) -> None:
        """Refuse a commit unless its worker has the record, or had it until its claim expired."""
        pool = self.by_name[commit.consumer]
        if (key := pool.lane_at(commit.number)) is None:
            self._head.check_anchor(commit.anchor)
            letter = pool.former_holders.letter_for(commit.number, commit.holder)
            if letter is None or not pool.setbacks.has_letter(letter) or _letter_in(output, commit):
                raise Refusal(AlreadyCommitted, commit.consumer, commit.anchor.position)
            return
        if pool.lanes[key].holder != commit.holder:
            # Only the present holder knows that the attempts are used up, so only it may give up.
            is_late = commit.holder in pool.former_holders.of_lanes.get(commit.number, ())
            if not is_late or _letter_in(output, commit):
                raise Refusal(LeaseLost, protocol.describe_hold(commit))
        self._head.check_anchor(commit.anchor)

    def commit(self, commit: protocol.Commit, output: Output) -> None:
        """Finish a record, and note its dead letter if that is the `output` to be appended."""
        pool = self.by_name[commit.consumer]
        if (key := pool.lane_at(commit.number)) is None:
            if (settled := pool.former_holders.of_letters.pop(commit.number, None)) is not None:
                pool.setbacks.drop_letter(settled[0])
                pool.former_holders.drop_settled(pool.setbacks.has_letter)
            return
        if (letter := _letter_in(output, commit)) is not None:
            (stream, headers), position = letter, self._head.last_position + 1
            pool.former_holders.note_letter(commit.number, position)
            pool.setbacks.add_letter(Letter(position, commit.number, commit.anchor.position, key_of(stream), key))
            self._watch_letters(commit.consumer)
            if stream != protocol.dead_letters_of(commit.consumer, headers.get(protocol.STREAM_HEADER, "")):
                self._ledger.extension().letter_streams[stream] = position
        pool.finish(key)
        pool.setbacks.is_resuming = False
        self._consumers[commit.consumer].progress = 0  # the pool has it, and no longer follows the oldest record
        self._note_change(commit.consumer)

    # -- backoff ----------------------------------------------------------------------------------

    def backoffs(self, query: protocol.ListBackoffs) -> protocol.Backoffs | None:
        if (consumer := self._consumers.get(query.consumer)) is None:
            return None
        if (pool := self.by_name.get(query.consumer)) is None:
            return protocol.Backoffs(consumer.stream, [])
        lanes = (each for each in pool.lanes.values() if each.is_in_backoff and each.numbers[0] > query.after)
        page = nsmallest(BACKOFFS_PER_PAGE, lanes, key=lambda lane: lane.numbers[0])
        found = [(self._assignment(pool, lane), self._head.unix_ms_at(lane.deadline or 0)) for lane in page]
        return protocol.Backoffs(consumer.stream, found)

    def end_backoffs(self, name: str) -> int | None:
        if (pool := self.by_name.get(name)) is None:
            return 0 if name in self._consumers else None
        count = pool.end_backoffs()
        self._note_change(name)
        return count

    # -- dead letters -----------------------------------------------------------------------------

    def settle(self, settle: protocol.SettleLetters) -> int | None:
        if (pool := self.by_name.get(settle.consumer)) is None:
            return 0 if settle.consumer in self._consumers else None
        setbacks = pool.setbacks
        count = setbacks.count_before(settle.before)
        if settle.redelivers:
            count = min(count, LETTERS_AT_ONCE)
            numbers: dict[bytes, list[int]] = {}
            for letter in setbacks.first_letters(count):
                setbacks.redelivered[letter.number] = letter
                numbers.setdefault(letter.original_key, []).append(letter.number)
            for key, of_stream in numbers.items():
                pool.add_again(key, of_stream)
            self._note_change(settle.consumer)
        setbacks.drop_first_letters(count)
        pool.former_holders.drop_settled(setbacks.has_letter)
        return count

    def drop_expired_letters(self) -> None:
        """Count an expired letter as a lost record. Only `advance` may, as for the horizon."""
        for name in self._letters.pop_before(oldest := self._head.oldest.position):
            if (pool := self.by_name.get(name)) is not None:
                count = pool.setbacks.count_before(oldest)
                pool.setbacks.drop_first_letters(count)
                if count:  # the agenda, which is not replicated, may name a pool too early
                    pool.former_holders.drop_settled(pool.setbacks.has_letter)
                self._add_losses(name, count)
                self._watch_letters(name)

    def _watch_letters(self, name: str) -> None:
        if (setbacks := self.by_name[name].setbacks).letters:
            self._letters.add(name, setbacks.first_letters(1)[0].position)


def _letter_in(output: Output, commit: protocol.Commit) -> tuple[str, dict[str, str]] | None:
    """Return the stream and the headers of `output`, if it is the dead letter of `commit`."""
    match output:
        case [(str(stream), _, _, dict(headers))] if (
            headers.get(CONSUMER_HEADER) == commit.consumer and headers.get(DEAD_LETTERS_HEADER) == stream
        ):
            return stream, headers
    return None


def _resumes(consumer: ConsumerState, pool: Pool) -> bool:
    """Whether a consumer of one stream was reset, and begins at whichever record is the oldest."""
    return consumer.stream is not None and (consumer.follows_oldest or pool.setbacks.is_resuming)


def _skips_gaps(consumer: ConsumerState, pool: Pool) -> bool:
    """Whether the workers continue after a lost record, instead of raising `RecordsRemoved`."""
    return consumer.stream is None or _resumes(consumer, pool)


def _first_kept(consumer: ConsumerState, deletion: Deletion) -> int:
    """Return the consumer's number from which on the records of that stream are not deleted."""
    return deletion.before if consumer.stream is None else deletion.version + 1
