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
_FEW_COMMITS: Final = 3
"""So few recent commits do not entitle a connection, since a short program is gone afterwards."""
_RECENT_SECONDS: Final = 20.0
"""On the leader. A follower looks further back, so it expects all whom the leader has entitled."""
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
        self._commit_times: OrderedDict[bytes, deque[float]] = OrderedDict()
        """The last commits of each connection, the most recent connection last."""
        self._gap_at = -math.inf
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
        if commits and self._has_few_commits(connection, term):
            self._announced_at.pop(connection, None)
        elif commits or is_hello(payload):
            if term == self._term and connection not in self._announced_at:
                self.has_no_lock(connection)  # it was no candidate under the previous leader
            _forget(self._announced_at, CANDIDATE_SECONDS)
            self._announced_at[connection] = time.monotonic()
            self._announced_at.move_to_end(connection)
        elif connection in self._announced_at and is_write(payload):
            self._withdraw(connection)

    def note_gap(self) -> None:
        """The node continues from a checkpoint or a snapshot, so it has not counted all commits."""
        self._gap_at = time.monotonic()

    def _has_few_commits(self, connection: bytes, term: Term) -> bool:
        """Count a commit, and return whether the connection needs a `Hello` for the next lock."""
        now = time.monotonic()
        times = self._commit_times.pop(connection, None) or deque([-math.inf], _FEW_COMMITS + 1)
        times.append(now)
        self._commit_times[connection] = times
        if len(self._commit_times) > _COUNTED_MAX:
            self._commit_times.popitem(last=False)
        if self._leads and term == self._term:
            return now - times[0] >= _RECENT_SECONDS
        return now - max(times[0], self._gap_at) >= CANDIDATE_SECONDS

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
