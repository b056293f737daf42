"""Client sessions, which number commands for exactly-once application.

A command keeps its number across attempts. If it is resent after an unknown outcome, the cluster
recognizes the number and returns the original result.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from replog.rpc import client_pb2 as pb
from replog.service.idempotency import Keyed
from replog.types import Numbers, Time

_IDLE_SECONDS_MAX: Final = 300.0
"""The client abandons an idle session well before the cluster expires it, at twice this age."""
_OPENS_SECONDS_MAX: Final = 30.0
"""A session is opened by its first commands. If they get no response for this long, later commands
use a new session: the cluster refuses to open an old one, which may have expired already.
"""


class ClientSession:
    """The client's state of one session."""

    def __init__(self, name: int, drawn: Time, now: float) -> None:
        self.name = name
        self.drawn = drawn
        """The cluster time at which the session was created, as known to the client."""
        self.next_number = 1
        self.is_open = False
        """A command in it has been answered."""
        self.used = self.born = now
        self._unsettled: dict[int, None] = {}
        """The first number of each batch that is still awaited, ascending."""
        self.abandoned = 0
        """The highest given-up number that may still arrive, until a later one is answered."""
        self.has_expired = False

    @property
    def is_at_rest(self) -> bool:
        """Whether no command of this session can take effect any more, so a new one may begin."""
        return not (self._unsettled or self.abandoned)

    @property
    def settled(self) -> int:
        """No result up to this number is awaited any more."""
        return next(iter(self._unsettled), self.next_number) - 1

    def take(self, count: int, now: float) -> int:
        """Allocate `count` numbers, and return the first."""
        first = self.next_number
        self.next_number += count
        self.used = now
        self._unsettled[first] = None
        return first

    def settle(self, first: int) -> None:
        """Mark the batch that starts at `first` as no longer awaited."""
        self._unsettled.pop(first, None)

    def divide(self, first: int, parts: Iterable[int]) -> None:
        """Await the batches that start at `parts`, instead of the one that starts at `first`."""
        self._unsettled = dict.fromkeys(sorted({*self._unsettled} - {first} | {*parts}))


class SessionSource:
    """The client's current session, which is replaced when it is too old."""

    def __init__(self, clock: Callable[[], float], new_id: Callable[[], int] = lambda: secrets.randbits(63)) -> None:
        self._clock = clock
        self._new_id = new_id
        self._present: ClientSession | None = None
        self.cluster_time: Time = 0
        """The latest cluster time reported by a node."""

    def take(self, count: int) -> tuple[ClientSession, int]:
        """Allocate `count` numbers. Returns their session and the first number."""
        now = self._clock()
        session = self._present
        if session is None or (
            (
                now > session.used + _IDLE_SECONDS_MAX
                or (not session.is_open and now > session.born + _OPENS_SECONDS_MAX)
            )
            and session.is_at_rest
        ):
            session = self._present = ClientSession(2**63 | self._new_id(), self.cluster_time, now)
        return session, session.take(count, now)

    @property
    def has_abandoned(self) -> bool:
        """Whether a command that was given up could still take effect."""
        return self._present is not None and bool(self._present.abandoned)

    def leave(self, session: ClientSession) -> None:
        """Abandon a session that the cluster has expired."""
        session.has_expired = True
        if session is self._present:
            self._present = None


class NumberedBatch:
    """The session numbers of one batch, allocated when it is first sent."""

    is_ordered = False
    """See `Numbers.is_ordered`."""
    _last = 0
    """The last number of the latest attempt."""

    def __init__(self, sessions: SessionSource, given: Numbers | None = None) -> None:
        """`given`: numbers that were allocated elsewhere, such as by a former leader."""
        self._sessions = sessions
        self._session: ClientSession | None = None
        self._given = given
        self._first = 0
        self._answered = 0

    def fill(self, propose: pb.Propose) -> None:
        """Add the numbers to a request that already has its commands."""
        if self._given is not None:
            propose.session, propose.first_number = self._given.session, self._given.first + self._answered
            propose.opens, propose.drawn = self._given.opens, self._given.drawn
            propose.is_ordered, propose.after = self._given.is_ordered, 0 if self._answered else self._given.after
            return
        if self._session is None:
            self._session, self._first = self._sessions.take(len(propose.commands))
        session = self._session
        propose.session, propose.first_number = session.name, self._first + self._answered
        propose.settled, propose.is_ordered = session.settled, self.is_ordered
        self._last = self._first + self._answered + len(propose.commands) - 1
        if not session.is_open:
            propose.opens, propose.drawn = True, session.drawn

    def number_to_follow(self, previous: NumberedBatch) -> int:
        """Return `Numbers.after` for a batch that is sent after `previous`.

        A batch of another session cannot take effect, because that session has expired.
        """
        return previous._last if previous._session is self._session and not self._answered else 0

    @property
    def has_expired(self) -> bool:
        """Whether an earlier batch has found that the session of these numbers has expired."""
        return self._session is not None and self._session.has_expired

    def abandon(self) -> None:
        """Give up commands that may still be on their way."""
        if self._session is not None:
            self._session.abandoned = max(self._session.abandoned, self._last)

    def welcomed(self, cluster_time: Time) -> None:
        """Record the cluster time reported by the node that is about to receive the batch."""
        self._sessions.cluster_time = max(self._sessions.cluster_time, cluster_time)

    def answered(self, count: int) -> None:
        """The first `count` commands have results, so a retry sends only the rest."""
        self._answered += count
        if (session := self._session) is not None:
            session.is_open = True
            if session.abandoned < self._first:
                session.abandoned = 0

    def divide(self, runs: Sequence[range]) -> list[NumberedBatch]:
        """Hand the numbers of `runs` of the unanswered commands to new batches, and keep none."""
        parts = [NumberedBatch(self._sessions) for _ in runs]
        if (session := self._session) is not None:
            for part, run in zip(parts, runs, strict=True):
                part._session, part._first = session, self._first + self._answered + run.start
            session.divide(self._first, (part._first for part in parts))
            self._session = None
        return parts

    def renew(self) -> bool:
        """Drop the numbers of an expired session. Returns False if they are not this client's."""
        if self._session is None:
            return False
        self._sessions.leave(self._session)
        self._session, self._answered = None, 0
        return True

    def settle(self) -> None:
        if self._session is not None:
            self._session.settle(self._first)


class KeyedBatch(NumberedBatch):
    """A single command with an idempotency key, from which the node derives its numbers."""

    def __init__(self, sessions: SessionSource, keyed: Keyed) -> None:
        super().__init__(sessions)
        self._keyed = keyed
        self._drawn: Time | None = None

    def fill(self, propose: pb.Propose) -> None:
        if self._drawn is None:
            self._drawn = self._sessions.cluster_time
        propose.key, propose.fingerprint = self._keyed
        propose.drawn = self._drawn

    def renew(self) -> bool:
        self._drawn = None
        return True
