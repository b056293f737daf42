"""Keeps the write lock with its transaction when the leader changes.

The driver runs an interrupted transaction again on the new leader. If another connection has
inserted a row first, the transaction gets another `lastrowid`, and so conflicts. Programs written
for SQLite do not retry that. Two rules prevent it:

1. A follower sends a transaction on to the leader, since each node has a lock of its own.
2. A new leader holds other writes back until the interrupted transaction has resumed.

The lock is not in the log, so a new leader does not know its holder. It knows *candidates*: a
connection gets the lock only soon after its own `Hello` or commit, which all nodes have applied.
The wait ends once each candidate has shown that it had no lock, which the driver does for its idle
connections too (`dbapi.idle`).

As with the lock, no result depends on these rules. All methods run on the event loop.
"""

from __future__ import annotations

import math
import time
from collections import OrderedDict, deque
from collections.abc import Callable
from typing import Final

from replog.sqlite.protocol import CANDIDATE_SECONDS, connection_of, is_commit, is_hello, is_stage, is_write
from replog.types import Term

RESUME_SECONDS: Final = 5.0
"""How long a new leader waits, also after each part of a candidate's upload.

A transaction may be idle this long on any leader.
"""
_ANNOUNCED_SECONDS: Final = 5.0
"""How long a `Hello` or a commit entitles its connection to the lock."""
_FIRST_COMMITS: Final = 3
"""This many commits of a connection do not entitle it, since a short program is gone afterwards."""
_COUNTED_MAX: Final = 16_384
_WITHDRAWALS_MAX: Final = 50


class Handover:
    def __init__(self, role: Callable[[], tuple[Term, bool]]) -> None:
        self.role = role
        """Returns the node's term, and whether the node leads."""
        self._term: Term = 0
        self._leads = False
        self._announced_at: OrderedDict[bytes, float] = OrderedDict()
        """The candidates, the oldest first."""
        self._commit_counts: OrderedDict[bytes, int] = OrderedDict()
        """By connection, the most recent last."""
        self._withdrawn_at = deque([-math.inf] * _WITHDRAWALS_MAX, _WITHDRAWALS_MAX)
        self._redirected_at: OrderedDict[bytes, float] = OrderedDict()
        self._without_lock: set[bytes] = set()
        """The candidates that have shown the new leader that they had no lock."""
        self._waits_until = -math.inf

    def observe_role(self) -> None:
        if (role := self.role()) != (self._term, self._leads):
            self._term, self._leads = role
            self._redirected_at.clear()
            self._without_lock.clear()
            _forget(self._announced_at, CANDIDATE_SECONDS)
            self._waits_until = time.monotonic() + RESUME_SECONDS if self._leads else -math.inf

    @property
    def is_waiting(self) -> bool:
        """Whether this new leader still expects an interrupted transaction."""
        self.observe_role()
        return time.monotonic() < self._waits_until and not self._without_lock.issuperset(self._announced_at)

    def on_applied(self, payload: bytes, term: Term) -> None:
        connection = connection_of(payload)
        if is_write(payload):
            _forget(self._announced_at, 2 * _ANNOUNCED_SECONDS)  # any later holder has announced itself since
            if term == self._term:
                self._waits_until = -math.inf
        commits = is_commit(payload)
        if commits and self._count_commit(connection) <= _FIRST_COMMITS:
            self._announced_at.pop(connection, None)
        elif commits or is_hello(payload):
            if term == self._term and connection not in self._announced_at:
                self.has_no_lock(connection)  # it was no candidate under the previous leader
            _forget(self._announced_at, CANDIDATE_SECONDS)
            self._announced_at[connection] = time.monotonic()
            self._announced_at.move_to_end(connection)
        elif connection in self._announced_at and is_write(payload):
            self._withdraw(connection)

    def _count_commit(self, connection: bytes) -> int:
        count = self._commit_counts[connection] = self._commit_counts.pop(connection, 0) + 1
        if len(self._commit_counts) > _COUNTED_MAX:
            self._commit_counts.popitem(last=False)
        return count

    def _withdraw(self, connection: bytes) -> None:
        """After a single statement, a connection is no candidate.

        The rate is limited, or each dry run that a driver requests would need a `Hello`.
        """
        if time.monotonic() - self._withdrawn_at[0] >= _ANNOUNCED_SECONDS:
            self._withdrawn_at.append(time.monotonic())
            del self._announced_at[connection]

    def is_announced(self, connection: bytes) -> bool:
        return time.monotonic() - self._announced_at.get(connection, -math.inf) < _ANNOUNCED_SECONDS

    def redirects(self, connection: bytes) -> bool:
        """Whether this is a follower that asks for a `Hello`, which leads a client to the leader.

        A client that returns cannot move, as on an embedded follower, and gets this node's lock.
        """
        self.observe_role()
        if self._leads:
            return False
        _forget(self._redirected_at, _ANNOUNCED_SECONDS)
        if is_new := connection not in self._redirected_at:
            self._redirected_at[connection] = time.monotonic()
        return is_new

    def has_no_lock(self, connection: bytes) -> None:
        """The connection has begun new work, or has rolled back."""
        self.observe_role()
        if time.monotonic() < self._waits_until:
            self._without_lock.add(connection)

    def admits(self, connection: bytes, *, resumes: bool) -> bool:
        """Whether a transaction may queue for the lock."""
        if resumes:
            self.observe_role()
            self._waits_until = -math.inf
        self.has_no_lock(connection)
        return not self.is_waiting

    def may_propose(self, connection: bytes) -> bool:
        """A candidate may always try, since its command may be the interrupted commit."""
        return not self.is_waiting or (connection in self._announced_at and connection not in self._without_lock)

    def passes(self, payload: bytes) -> bool:
        """Whether a command may be logged while the leader waits.

        A commit does not end the wait until it is applied: it may repeat one that has succeeded.
        """
        if is_stage(payload):
            if is_candidate := self.may_propose(connection_of(payload)):
                self._waits_until = time.monotonic() + RESUME_SECONDS  # a large commit takes many parts
            return is_candidate
        if not is_write(payload):
            return True
        self.has_no_lock(connection_of(payload))
        return is_commit(payload) or not self.is_waiting


def _forget(times: OrderedDict[bytes, float], seconds: float) -> None:
    while times and time.monotonic() - next(iter(times.values())) >= seconds:
        times.popitem(last=False)
