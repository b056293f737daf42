"""The replicated state of a consumer that several workers share.

`apply` reads no records, since a corrupt file would then stop the node. Instead, a worker that
finds nothing to do fetches the numbers of the next records with a query, and passes them to its
next `Take`. They wait in one lane per stream, and only the first of a lane is ever handed out.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import Final

from msgspec import Struct

WAITING_MAX: Final = 65_536
"""A pool looks no further ahead once this many records wait behind unfinished ones."""


class Lane(Struct, array_like=True):
    """The unfinished records of one stream. The other fields concern the first of them."""

    numbers: list[int]
    attempts: int = 0
    holder: int | None = None
    """The worker that may commit it. That lasts beyond the deadline, until another one takes it."""
    ticket: int = 0
    """Identifies that worker's request, so that a repeat of it costs no attempt."""
    deadline: int | None = None
    """The cluster time at which another worker may take it; None if one may now."""


class Pool(Struct, array_like=True):
    next_number: int
    """Each earlier record is finished, or is in a lane."""
    lanes: dict[bytes, Lane] = {}
    """The lanes by their stream's key; none is empty. Metrics copy the dict, in any thread."""

    @property
    def first_unfinished(self) -> int:
        return min((lane.numbers[0] for lane in self.lanes.copy().values()), default=self.next_number)

    @property
    def waiting(self) -> int:
        return sum(len(lane.numbers) for lane in self.lanes.copy().values())

    @property
    def has_free_lane(self) -> bool:
        return any(lane.deadline is None for lane in self.lanes.values())

    @property
    def wants_records(self) -> bool:
        """Records are added only when all lanes are taken, which keeps the lanes few."""
        return not self.has_free_lane and self.waiting < WAITING_MAX

    def deadlines(self) -> list[int]:
        return [deadline for lane in self.lanes.copy().values() if (deadline := lane.deadline) is not None]

    def add(self, key: bytes, number: int) -> None:
        if key in self.lanes:
            self.lanes[key].numbers.append(number)
        else:
            self.lanes[key] = Lane([number])

    def take(self, holder: int, ticket: int, deadline: int) -> Lane | None:
        """Give the oldest free record to a worker, and return its lane."""
        lanes = self.lanes.values()
        lane = next((each for each in lanes if each.holder == holder and each.ticket == ticket), None)
        if lane is None:
            if not (free := [each for each in lanes if each.deadline is None]):
                return None
            lane = min(free, key=lambda each: each.numbers[0])
            lane.holder, lane.ticket, lane.attempts = holder, ticket, lane.attempts + 1
        lane.deadline = deadline
        return lane

    def lane_at(self, number: int) -> bytes | None:
        """Return the key of the lane whose first record has this number."""
        return next((key for key, lane in self.lanes.items() if lane.numbers[0] == number), None)

    def drop_before(self, key: bytes, number: int) -> None:
        """Remove the records of one stream that are finished, deleted or expired."""
        numbers = self.lanes[key].numbers if key in self.lanes else []
        if count := bisect_left(numbers, number):
            if count == len(numbers):
                del self.lanes[key]
            else:
                self.lanes[key] = Lane(numbers[count:])

    def drop_expired(self, oldest: int, holder: int, ticket: int) -> int:
        """Remove the records before `oldest` for a worker's request, and return their count.

        A handler that is at work has its record already, and may still commit it. A worker that
        repeats its ticket has found its record gone.
        """
        waiting = self.waiting
        for key, lane in list(self.lanes.items()):
            if lane.deadline is None or lane.holder is None or (lane.holder, lane.ticket) == (holder, ticket):
                self.drop_before(key, oldest)
        return waiting - self.waiting

    def leave(self, holder: int, unused_ticket: int, *, has_failed: bool) -> None:
        """Take back a worker's records. After a failure, the deadline delays the next attempt."""
        for lane in self.lanes.values():
            if lane.holder == holder:
                lane.holder = None
                lane.attempts -= lane.ticket == unused_ticket
                if lane.ticket == unused_ticket or not has_failed:
                    lane.deadline = None

    def expire(self, time: int) -> None:
        for lane in self.lanes.values():
            if lane.deadline is not None and lane.deadline <= time:
                lane.deadline = None
