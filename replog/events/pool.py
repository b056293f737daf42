"""The replicated state of a consumer that several workers share.

`apply` reads no records, since a corrupt file would then stop the node. Instead, a worker that
finds nothing to do fetches the numbers of the next records with a query, and passes them to its
next `Take`. They wait in one lane per stream, and only the first of a lane is ever handed out.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from heapq import heapify, heappop, heappush
from typing import Final

from msgspec import Struct

from replog.events.former_holders import FormerHolders
from replog.events.setbacks import Endings, Setbacks

WAITING_MAX: Final = 65_536
"""A pool looks no further ahead once this many records wait behind unfinished ones."""
STOPS_MAX: Final = 20
"""A record's further stops are not counted. The number is part of the format."""
_STALE_DEADLINES_MIN: Final = 64


class Lane(Struct, array_like=True):
    """The unfinished records of one stream. The other fields concern the first of them."""

    numbers: list[int]
    """The record numbers, ascending, except that a redelivered one follows an attempted one."""
    attempts: int = 0
    holder: int | None = None
    """The worker that has taken it. That lasts beyond the deadline, until another one takes it."""
    ticket: int = 0
    """Identifies that worker's request, so that a repeat of it costs no attempt."""
    deadline: int | None = None
    """The cluster time at which another worker may take it; None if one may now."""

    @property
    def is_in_work(self) -> bool:
        """Whether a worker has the first record, and its deadline has not passed."""
        return self.holder is not None and self.deadline is not None

    @property
    def is_in_backoff(self) -> bool:
        """Whether an attempt has ended, and the next one waits for the deadline."""
        return self.holder is None and self.deadline is not None


class PoolState(Struct, array_like=True):
    next_number: int
    """Each earlier record is finished, or is in a lane."""
    lanes: dict[bytes, Lane] = {}
    """The lanes by their stream's key; none is empty. Metrics copy the dict, in any thread."""


class Pool:
    """Changes a `PoolState`, through indexes that make a command's cost independent of its size.

    The indexes are not stored, so no result may depend on their order or their stale items.
    """

    def __init__(self, state: PoolState, setbacks: Setbacks, former_holders: FormerHolders) -> None:
        self.state, self.lanes, self.setbacks, self.former_holders = state, state.lanes, setbacks, former_holders
        self.waiting = sum(len(lane.numbers) for lane in self.lanes.values())
        self._by_first: dict[int, bytes] = {}
        self._by_holder: dict[int, dict[int, bytes]] = {}
        """The key of each worker's lanes, by ticket."""
        self._free: list[tuple[int, bytes]] = []
        self._deadlines: list[tuple[int, bytes]] = []
        """Two heaps, by first number and by deadline. A stale item stays until it is on top."""
        for key, lane in self.lanes.items():
            self._by_first[lane.numbers[0]] = key
            self._set_deadline(key, lane.deadline)
            if lane.holder is not None:
                self._by_holder.setdefault(lane.holder, {})[lane.ticket] = key

    # -- looking ----------------------------------------------------------------------------------

    @property
    def first_unfinished(self) -> int:
        """This searches all lanes. Any thread may use it."""
        firsts = (min(lane.numbers, default=self.state.next_number) for lane in self.lanes.copy().values())
        return min(firsts, default=self.state.next_number)

    @property
    def is_held(self) -> bool:
        """Whether a worker has a record whose deadline has not passed. Any thread may use it."""
        return any(lane.is_in_work for lane in self.lanes.copy().values())

    @property
    def backoff_deadlines(self) -> list[int]:
        """The cluster time of the next attempt of each record in backoff. Any thread may use it."""
        lanes = self.lanes.copy().values()
        return [deadline for lane in lanes if (deadline := lane.deadline) is not None and lane.holder is None]

    @property
    def first_free(self) -> bytes | None:
        """The key of the free lane with the oldest record."""
        while self._free and not self._is_free(*self._free[0]):
            heappop(self._free)
        return self._free[0][1] if self._free else None

    @property
    def has_free_lane(self) -> bool:
        return self.first_free is not None

    def free_lanes(self, count: int) -> Iterator[Lane]:
        """Yield up to `count` free lanes, and at least one if there is any."""
        if self.has_free_lane:
            yield from (self.lanes[key] for number, key in self._free[:count] if self._is_free(number, key))

    def _is_free(self, number: int, key: bytes) -> bool:
        return (lane := self.lanes.get(key)) is not None and lane.deadline is None and lane.numbers[0] == number

    @property
    def wants_records(self) -> bool:
        """Records are added only when all lanes are taken, which keeps the lanes few."""
        return not self.has_free_lane and self.waiting < WAITING_MAX

    @property
    def next_deadline(self) -> int | None:
        while self._deadlines:
            deadline, key = self._deadlines[0]
            if key in self.lanes and self.lanes[key].deadline == deadline:
                return deadline
            heappop(self._deadlines)
        return None

    def lane_at(self, number: int) -> bytes | None:
        """Return the key of the lane whose first record has this number."""
        return self._by_first.get(number)

    def lane_of(self, holder: int, ticket: int) -> bytes | None:
        """Return the key of the lane that a worker got for a ticket, if it still holds it."""
        return self._by_holder.get(holder, {}).get(ticket)

    # -- adding and removing records --------------------------------------------------------------

    def add(self, key: bytes, number: int) -> None:
        self.waiting += 1
        if key in self.lanes:
            self.lanes[key].numbers.append(number)
        else:
            self._begin(key, [number])

    def add_again(self, key: bytes, numbers: list[int]) -> None:
        """Queue earlier records of a stream, which still has only one record in work at a time."""
        self.waiting += len(numbers)
        if (lane := self.lanes.get(key)) is None:
            self._begin(key, sorted(numbers))
        elif lane.attempts:
            lane.numbers[1:] = sorted(lane.numbers[1:] + numbers)
            if lane.is_in_backoff:
                self._set_deadline(key, None)  # the cause is fixed, so its backoff ends
        else:
            self._end_first(key)
            self._begin(key, sorted(lane.numbers + numbers))

    def finish(self, key: bytes) -> None:
        """Remove the first record of a lane."""
        numbers = self.lanes[key].numbers
        self._end_first(key)
        self.setbacks.redelivered.pop(numbers.pop(0), None)
        self.waiting -= 1
        self._begin(key, numbers)

    def drop(self, key: bytes, is_gone: Callable[[int], bool]) -> None:
        """Remove the records of one stream that are deleted or expired."""
        if (lane := self.lanes.get(key)) is None or not (gone := set(filter(is_gone, lane.numbers))):
            return
        kept = [number for number in lane.numbers if number not in gone]
        self.waiting -= len(lane.numbers) - len(kept)
        for number in gone:
            self.setbacks.redelivered.pop(number, None)
        if lane.numbers[0] in gone:
            self._end_first(key)
            self._begin(key, kept)
        else:
            lane.numbers = kept

    def _begin(self, key: bytes, numbers: list[int]) -> None:
        if numbers:
            self.lanes[key], self._by_first[numbers[0]] = Lane(numbers), key
            self._set_deadline(key, None)
        else:
            del self.lanes[key]

    def _end_first(self, key: bytes) -> None:
        lane = self.lanes[key]
        self._release(lane)
        self._by_first.pop(lane.numbers[0], None)
        self.setbacks.endings.pop(lane.numbers[0], None)
        self.former_holders.of_lanes.pop(lane.numbers[0], None)

    # -- attempts ---------------------------------------------------------------------------------

    def take(self, holder: int, ticket: int, deadline: int, *, notes_former_holder: bool) -> Lane | None:
        """Give the oldest free record to a worker, and return its lane."""
        if (key := self.lane_of(holder, ticket)) is None:
            if (key := self.first_free) is None:
                return None
            lane = self.lanes[key]
            if lane.holder is not None and notes_former_holder:
                self.former_holders.add(lane.numbers[0], lane.holder)
            self._release(lane)
            lane.holder, lane.ticket, lane.attempts = holder, ticket, lane.attempts + 1
            self._by_holder.setdefault(holder, {})[ticket] = key
        self._set_deadline(key, deadline)
        return self.lanes[key]

    def extend(self, holder: int, tickets: Iterable[int], deadline: int | None) -> list[int]:
        """Move the deadlines of a worker's records, and return the tickets that it has lost."""
        lost = []
        for ticket in tickets:
            if (key := self.lane_of(holder, ticket)) is None:
                lost.append(ticket)
            else:
                self._set_deadline(key, deadline)
        return lost

    def retry(self, holder: int, ticket: int, deadline: int | None) -> None:
        if (key := self.lane_of(holder, ticket)) is not None:
            self._release(lane := self.lanes[key])
            self._endings_of(lane).retries += 1
            self._set_deadline(key, deadline)

    def end_backoffs(self) -> int:
        keys = [key for key, lane in self.lanes.items() if lane.is_in_backoff]
        for key in keys:
            self._set_deadline(key, None)
        return len(keys)

    def leave(self, holder: int, unused_ticket: int, *, has_failed: bool) -> None:
        """Take back a worker's records. After a failure, the deadline delays the next attempt."""
        for ticket, key in list(self._by_holder.get(holder, {}).items()):
            self._release(lane := self.lanes[key])
            lane.attempts -= ticket == unused_ticket
            if ticket == unused_ticket or not has_failed:
                self._set_deadline(key, None)

    def note_stop(self, holder: int, unused_ticket: int) -> None:
        """Count the attempts that the cancellation of a worker interrupts."""
        for lane in self._in_work(holder, unused_ticket):
            if (endings := self._endings_of(lane)).stops < STOPS_MAX:
                endings.stops += 1
                if endings.shared_attempt == lane.attempts - 1 > 0:  # it is still owed an attempt
                    endings.shared_attempt = lane.attempts

    def note_failure(self, holder: int, unused_ticket: int | None = None) -> None:
        """If a failed worker had several records, any of them may be the cause."""
        if len(lanes := self._in_work(holder, unused_ticket)) > 1:
            for lane in lanes:
                self._endings_of(lane).shared_attempt = lane.attempts

    def expire(self, time: int, *, notes_failures: bool) -> None:
        while (deadline := self.next_deadline) is not None and deadline <= time:
            lane = self.lanes[key := self._deadlines[0][1]]
            if notes_failures and lane.holder is not None:
                endings = self.setbacks.endings.get(lane.numbers[0])
                if endings is None or endings.shared_attempt != lane.attempts:
                    self.note_failure(lane.holder)
            self._set_deadline(key, None)

    def void(self) -> None:
        self.former_holders.clear()
        for lane in self.lanes.values():
            self._release(lane)

    def _in_work(self, holder: int, unused_ticket: int | None) -> list[Lane]:
        lanes = (self.lanes[key] for _, key in sorted(self._by_holder.get(holder, {}).items()))
        return [lane for lane in lanes if lane.deadline is not None and lane.ticket != unused_ticket]

    def _endings_of(self, lane: Lane) -> Endings:
        return self.setbacks.endings.setdefault(lane.numbers[0], Endings())

    def _release(self, lane: Lane) -> None:
        if lane.holder is not None:
            del self._by_holder[lane.holder][lane.ticket]
            if not self._by_holder[lane.holder]:
                del self._by_holder[lane.holder]
            lane.holder = None

    def _set_deadline(self, key: bytes, deadline: int | None) -> None:
        lane = self.lanes[key]
        lane.deadline = deadline
        if deadline is None:
            heappush(self._free, (lane.numbers[0], key))
        elif len(self._deadlines) < 2 * len(self.lanes) + _STALE_DEADLINES_MIN:
            heappush(self._deadlines, (deadline, key))
        else:
            self._deadlines = [(each.deadline, at) for at, each in self.lanes.items() if each.deadline is not None]
            heapify(self._deadlines)
