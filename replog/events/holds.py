"""The rules for named consumers: who holds one or its records, and how far it has come."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from replog.errors import AlreadyCommitted, ConfigError, LeaseLost
from replog.events import protocol
from replog.events.head import ConsumerState
from replog.events.ledger import Ledger
from replog.events.pages import RECORD
from replog.events.pool import Pool
from replog.events.protocol import CONSUMER_HEADER, Refusal
from replog.events.streams import NO_DELETION, Deletion, key_of
from replog.events.values import ConsumerInfo

OFFER_RECORDS: Final = 128
_OFFER_PAGES_MAX: Final = 8
_NOBODY: Final = protocol.NUMBER_MAX
"""A holder's number that no client draws."""


class Holds:
    """All consumers of one `Ledger`. A method that raises `Refusal` has changed nothing."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger, self._head = ledger, ledger.head
        self._consumers = ledger.head.consumers
        self.next_expiry = self._first_expiry()
        """No hold expires before this cluster time."""
        self._deleted = {each: ledger.store.view.deletion(each).version for each in self._head.consumed_streams()}
        """For the lag: the last deleted version of each stream that has a consumer."""

    @property
    def pools(self) -> dict[str, Pool]:
        return self._head.extension.pools if self._head.extension is not None else {}

    @property
    def _prefixes(self) -> dict[str, str]:
        return self._head.extension.prefixes if self._head.extension is not None else {}

    @property
    def expired(self) -> dict[str, int]:
        return self._head.extension.expired if self._head.extension is not None else {}

    # -- both kinds of consumer -------------------------------------------------------------------

    def claim(self, claim: protocol.Claim, time: int) -> int | None:
        name, consumer = claim.consumer, self._consumers.get(claim.consumer)
        prefix, is_shared = (claim.prefix, claim.is_shared) if isinstance(claim, protocol.Join) else ("", False)
        created = f"with which consumer {name!r} was created"
        if consumer is None:
            consumer = self._consumers[name] = ConsumerState(claim.stream, self._start(claim.stream, claim.start) - 1)
            if prefix:
                self._ledger.extension().prefixes[name] = prefix
            if claim.stream is not None:
                self._deleted[claim.stream] = self._ledger.store.view.deletion(claim.stream).version
        elif consumer.stream != claim.stream:
            raise Refusal(ConfigError, "stream", claim.stream, f"{consumer.stream!r}, {created}")
        elif self._prefixes.get(name, "") != prefix:
            raise Refusal(ConfigError, "prefix", prefix, f"{self._prefixes.get(name, '')!r}, {created}")
        elif name in self.pools and not is_shared:
            raise Refusal(ConfigError, "shared", is_shared, f"True, since workers share consumer {name!r}")
        elif consumer.holder not in (None, claim.holder):
            return None
        elif consumer.follows_oldest:
            consumer.progress = -self._start(consumer.stream, None)
        if is_shared:
            extension = self._ledger.extension()
            extension.pools.setdefault(name, Pool(consumer.committed + 1))
            if name not in extension.ever_shared:
                extension.ever_shared.append(name)
        else:
            consumer.holder, consumer.ttl_ms = claim.holder, claim.ttl_ms
            self._extend(consumer, time)
        return consumer.committed + 1

    def _start(self, stream: str | None, start: int | None) -> int:
        """Check the number `start`, or find that of the oldest retained record."""
        return self._ledger.pager(protocol.Read(stream, start, None, False, 0, None)).start()

    def check_commit(self, commit: protocol.Commit, *, has_output: bool) -> None:
        if (pool := self.pools.get(commit.consumer)) is None:
            is_repeat = commit.number <= self._held(commit.consumer, commit.holder).committed and has_output
        elif (key := pool.lane_at(commit.number)) is None or pool.lanes[key].holder == commit.holder:
            is_repeat = key is None
        else:
            raise Refusal(LeaseLost, protocol.describe_hold(commit))
        self._head.check_anchor(commit.anchor)
        if is_repeat:
            raise Refusal(AlreadyCommitted, commit.consumer, commit.anchor.position)

    def commit(self, commit: protocol.Commit) -> None:
        """Store a commit that has passed `check_commit`."""
        consumer = self._consumers[commit.consumer]
        if (pool := self.pools.get(commit.consumer)) is None:
            consumer.progress = max(consumer.committed, commit.number)
        elif (key := pool.lane_at(commit.number)) is not None:
            pool.drop_before(key, commit.number + 1)
            consumer.progress = 0  # the pool has the progress, and no longer follows the oldest record

    def reset(self, reset: protocol.ResetConsumer, *, may_follow_oldest: bool, passes_expired: bool) -> bool:
        """A holder loses the consumer, but may be at work until its hold would have expired."""
        if (consumer := self._consumers.get(reset.consumer)) is None:
            return False
        start = self._start(consumer.stream, reset.start)
        has_lost = self.expired.pop(reset.consumer, 0)
        pool = (
            self.pools.get(reset.consumer) if passes_expired and reset.start is None and not consumer.stream else None
        )
        if pool is not None and start <= pool.next_number and (has_lost or pool.first_unfinished < start):
            # This reset accepts a loss. A rewind would repeat what other streams have committed.
            for key in list(pool.lanes):
                pool.drop_before(key, start)
            return True
        # In a log that is at its limit, the oldest record is gone before the next holder arrives.
        consumer.progress = -start if reset.start is None and may_follow_oldest else start - 1
        if consumer.holder is not None:
            consumer.holder = _NOBODY
        if reset.consumer in self.pools:
            self.pools[reset.consumer] = Pool(start)
        return True

    def delete(self, name: str) -> bool:
        self.pools.pop(name, None)
        self.expired.pop(name, None)
        self._prefixes.pop(name, None)
        consumer = self._consumers.pop(name, None)
        self._deleted = {each: self._deleted[each] for each in self._head.consumed_streams()}
        return consumer is not None

    def stream_deleted(self, stream: str, deletion: Deletion) -> None:
        if stream in self._deleted:
            self._deleted[stream] = deletion.version
        for name, pool in self.pools.items():
            pool.drop_before(key_of(stream), _first_kept(self._consumers[name], deletion))

    def void(self) -> None:
        """Let no present holder commit. Others still wait until its hold would have expired."""
        for consumer in self._holders():
            consumer.holder = _NOBODY
        for pool in self.pools.values():
            for lane in pool.lanes.values():
                lane.holder = None

    def expire(self, time: int) -> None:
        if self.next_expiry is not None and time >= self.next_expiry:
            for consumer in self._holders():
                if consumer.expires_at <= time:
                    consumer.holder = None
            for pool in self.pools.values():
                pool.expire(time)
            self.next_expiry = self._first_expiry()

    def _first_expiry(self) -> int | None:
        deadlines = [deadline for pool in self.pools.values() for deadline in pool.deadlines()]
        return min([*deadlines, *(each.expires_at for each in self._holders())], default=None)

    def _wake_at(self, time: int) -> None:
        self.next_expiry = time if self.next_expiry is None else min(self.next_expiry, time)

    def describe(self) -> list[ConsumerInfo]:
        """Return each consumer's progress from memory, since metrics may run in any thread."""
        found = []
        for name, each in sorted(self._consumers.copy().items()):
            committed, seen, waiting, is_held = each.committed, each.committed, 0, each.holder is not None
            if (pool := self.pools.get(name)) is not None:
                committed, seen = pool.first_unfinished - 1, pool.next_number - 1
                waiting, is_held = pool.waiting, bool(pool.deadlines())
            if each.stream is None:
                unseen = self._head.last_position - seen
            else:
                unseen = self._ledger.versions.get(each.stream, seen) - max(seen, self._deleted.get(each.stream, 0))
            prefix, expired = self._prefixes.get(name, ""), self.expired.get(name, 0)
            found.append(
                ConsumerInfo(name, each.stream, committed, waiting + unseen, is_held, prefix, pool is not None, expired)
            )
        return found

    # -- a consumer with one holder ---------------------------------------------------------------

    def renew(self, renew: protocol.Renew, time: int) -> bool | None:
        self._extend(consumer := self._held(renew.consumer, renew.holder), time)
        return consumer.follows_oldest or None

    def release(self, release: protocol.Release) -> None:
        self._held(release.consumer, release.holder).holder = None

    def is_free(self, name: str) -> bool:
        return name not in self._consumers or self._consumers[name].holder is None

    def _held(self, name: str, holder: int) -> ConsumerState:
        consumer = self._consumers.get(name)
        if consumer is None or consumer.holder != holder:
            raise Refusal(LeaseLost, f"the consumer {name!r}")
        return consumer

    def _extend(self, consumer: ConsumerState, time: int) -> None:
        consumer.expires_at = time + consumer.ttl_ms
        self._wake_at(consumer.expires_at)

    def _holders(self) -> list[ConsumerState]:
        return [each for each in self._consumers.values() if each.holder is not None]

    # -- a shared consumer ------------------------------------------------------------------------

    def _shared(self, source: protocol.Source) -> tuple[ConsumerState, Pool]:
        """Find a worker's consumer, unless it was deleted or now has other streams."""
        name = source.consumer
        if name not in self.pools or source != protocol.Source(
            name, self._consumers[name].stream, self._prefixes.get(name, "")
        ):
            raise Refusal(LeaseLost, f"the consumer {name!r}")
        return self._consumers[name], self.pools[name]

    def next_scan(self, source: protocol.Source) -> protocol.Scan | None:
        """Return the read of the records that the pool wants next; None if it wants none now."""
        consumer, pool = self._shared(source)
        if not pool.wants_records:
            return None
        start = max(pool.next_number, self._start(source.stream, None) if consumer.follows_oldest else 0)
        return protocol.Scan(source.stream, start, None, False, OFFER_RECORDS, None, source.prefix)

    def offer(self, source: protocol.Source) -> protocol.Offer | bool:
        """Answer `GetOffer`."""
        if (scan := self.next_scan(source)) is None or scan.start is None:
            return self.pools[source.consumer].has_free_lane
        following = scan.start
        for _ in range(_OFFER_PAGES_MAX):  # passing other streams costs a command for each offer
            entries, following, last = self._ledger.pager(replace(scan, start=following)).entries()
            if entries or following > last:
                break
        if following == scan.start:
            return False
        records = []
        for record in map(RECORD.decode, entries):
            # A dead letter that came back as input would fail again, and be copied for ever.
            origin = record.headers.get(CONSUMER_HEADER)
            is_dead_letter = record.headers.get(protocol.DEAD_LETTERS_HEADER) == record.stream
            if not (is_dead_letter and (origin == source.consumer or not (source.stream or source.prefix))):
                records.append((record.version if source.stream else record.position, key_of(record.stream)))
        return protocol.Offer(scan.start, following, self._head.anchor_at(self._head.last_position), records)

    def take(self, take: protocol.Take, time: int, *, passes_expired: bool) -> protocol.Delivery | None:
        (consumer, pool), head, offer = self._shared(take.source), self._head, take.offer
        if consumer.follows_oldest:
            oldest = self._start(consumer.stream, None)
            pool.next_number = max(pool.next_number, oldest)
            for key in list(pool.lanes):
                pool.drop_before(key, oldest)
        elif head.oldest.position > 1 and passes_expired and consumer.stream is None:
            if pool.first_unfinished < head.oldest.position:
                self._start(None, pool.next_number)  # it refuses if records of unknown streams are gone
                if count := pool.drop_expired(head.oldest.position, take.holder, take.ticket):
                    self.expired[take.source.consumer] = self.expired.get(take.source.consumer, 0) + count
        elif head.oldest.position > 1:
            self._start(consumer.stream, pool.first_unfinished)  # it refuses if retention has removed that
        # The offer is outdated if another worker was first, or the log was restored meanwhile.
        if (
            offer is not None
            and offer.start <= pool.next_number < offer.end
            and head.has(offer.anchor)
            and pool.wants_records
        ):
            deletions = self._ledger.store.view.deletions_by_key({key for _, key in offer.records})
            for number, key in offer.records:
                if number >= max(pool.next_number, _first_kept(consumer, deletions.get(key, NO_DELETION))):
                    pool.add(key, number)
            pool.next_number = offer.end
        if (lane := pool.take(take.holder, take.ticket, time + take.ttl_ms)) is None:
            return None
        self._wake_at(time + take.ttl_ms)
        return protocol.Delivery(lane.numbers[0], lane.attempts, head.anchor_at(head.last_position))

    def leave(self, leave: protocol.Leave) -> None:
        if (pool := self.pools.get(leave.consumer)) is not None:
            pool.leave(leave.holder, leave.unused_ticket, has_failed=leave.has_failed)


def _first_kept(consumer: ConsumerState, deletion: Deletion) -> int:
    """Return the consumer's number from which on the records of that stream are not deleted."""
    return deletion.before if consumer.stream is None else deletion.version + 1
