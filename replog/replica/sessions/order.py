"""The leader's check that a session's commands enter the log in the order of their numbers.

A client pipelines its batches, and each names the last number of the batch that it still awaits
before it (`Numbers.after`). The leader refuses a batch unless that number is in its log. Raft
commits prefixes of the log, so the earlier batch is then applied first under any later leader.

The client has given up the numbers between that one and the batch, as after a timeout. A delayed
request could still bring them, so the leader first logs `SessionOperation.ABANDON` for them.
"""

from __future__ import annotations

from replog.replica.sessions.table import Sessions
from replog.types import Index, Term


class LoggedNumbers:
    """The highest number of each session that is known to be in the leader's log.

    A new leader does not know the numbers in the unapplied entries of earlier terms. That is safe,
    and costs no wait: a client begins again with its oldest batch, which follows no other.
    """

    def __init__(self, sessions: Sessions) -> None:
        self._sessions = sessions
        self._term: Term = 0
        self._appended: dict[int, tuple[int, Index]] = {}
        """By session: the highest number that this term has appended, and its index."""

    def highest(self, session: int, term: Term) -> int:
        if term != self._term:  # another leader may have replaced those entries
            self._term, self._appended = term, {}
        appended, _ = self._appended.get(session, (0, 0))
        return max(appended, self._sessions.highest(session))

    def appended(self, session: int, number: int, index: Index) -> None:
        """Note an append in the term that `highest` was last called with."""
        self._appended[session] = number, index

    def forget_applied(self, applied_index: Index) -> None:
        """Drop what the session table knows by now."""
        if self._appended:
            self._appended = {session: each for session, each in self._appended.items() if each[1] > applied_index}
