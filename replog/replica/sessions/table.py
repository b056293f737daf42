"""Every command is applied once, however often it arrives.

A client numbers its commands within a session. Here stands, for each session, which numbers were
applied, and the results that the client has not confirmed yet. A command that arrives again is not
applied again: its caller gets the first result.

::

    numbers of a session      1 2 3 4 5 6 7 8 9 . .
                              |-----|   | |---|
                   acknowledged     ^   ^     ^ highest
                                    missing: 5 was lost on its way, and may still come

All of it follows from the log alone, so it is the same on every node. It is part of every snapshot.

A session ends when it was idle for too long by the cluster's clock. Its client is told so by name,
and nothing is applied. A session that has ended never opens again, however late a request arrives
that would open it: a client says when it has drawn the name, and that must be later than the last
use of every session that has ended.

Clients choose the names of their sessions at random, from `CLIENT_SESSION_MIN` on. What is proposed
on the leader's own node belongs to the session that has the leader's term as its name. Nobody else
can have that name, as a term has one leader.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from operator import itemgetter
from typing import BinaryIO, Final, NamedTuple

from replog.errors import Busy, OutcomeUnknown, ReplogError, SessionExpired, Unavailable
from replog.replica.sessions.format import Change, Operation, Table, read_table
from replog.replica.sessions.ranges import Ranges
from replog.replica.sessions.session import Result, Session, size_of
from replog.types import Index, Origin, Refusal, Term, Time

CLIENT_SESSION_MIN: Final = 2**63
SESSION_MS_MAX: Final = 600_000

_ENDED_AT_ONCE_MAX: Final = 1_000
"""The others end with the next step of the clock: after a quiet hour they may be very many."""


class Limits(NamedTuple):
    """How much is kept. It must be the same on every node."""

    idle_ms: int = SESSION_MS_MAX
    """A session ends when it was idle for so long."""
    sessions: int = 100_000
    """With one more, the one that was idle for longest ends."""
    idle_ms_min: int = 60_000
    """... but not one that was used since. Then new ones have to wait."""
    results: int = 65_536
    """Of one session. Those of the lowest numbers go first.

    Who asks for them again is told that they are gone.
    """
    result_bytes: int = 16 * 1024 * 1024
    all_results: int = 262_144
    """Of all sessions together. Over it, those that were idle for longest lose theirs."""
    all_result_bytes: int = 64 * 1024 * 1024
    gaps: int = 1_024
    """Ranges of missing numbers of one session. The lowest are then taken as applied."""
    untold_results: int = 32_768
    """With so many new results, a leader tells the log which of them may be forgotten."""
    untold_batches: int = 2_048
    """The same for so many batches of commands. Each keeps its results in a list of its own, and
    to collect, forget or write 30,000 lists stops every node for 25 ms or more.
    """


_first: Final = itemgetter(0)
_NOTED: Final = 0
"""See `Sessions.freeze`."""


class Sessions:
    """The sessions as of the applied index. Only the applier may change them."""

    def __init__(self, limits: Limits = Limits()) -> None:  # noqa: B008 - it cannot be changed
        self.time: Time = 0
        """The cluster's clock at the applied index."""
        self.result_count = 0
        """Results that are kept, of all sessions."""
        self.without_effect = Ranges()
        """Commands in the log that were refused, or that raised. Nothing follows from them, so
        `replog.replica.log.history` leaves them out.
        """
        self.limits = limits
        self._result_bytes = 0
        self._leader: Term = 0
        """The newest term that has begun. Its session does not end."""
        self._ended_leader: Term = 0
        """Of the sessions with the name of a term, the newest that has ended."""
        self._drawn_min: Time = 0
        """All sessions that have ended were drawn before."""
        self._sessions: dict[int, Session] = {}
        """The one that was idle for longest is the first."""
        self._expires: Time = 0
        """No session ends earlier."""
        self._freezes = 0
        """How often `freeze` was called. What it has seen is copied before it changes."""

    def __len__(self) -> int:
        return len(self._sessions)

    def __contains__(self, session: int) -> bool:
        return session in self._sessions

    # -- commands ---------------------------------------------------------------------------------

    def new_upto(self, origins: Sequence[Origin], first: Index, last: Index) -> Index:
        """The commands from `first` to the returned index have surely not been applied before.

        It is `first` - 1 if the command at `first` has to be looked at alone.
        """
        if len(origins) == 1:
            _, _, session, shift = origins[0]
            known = self._sessions.get(session)
            is_new = not session or (known is not None and first - shift > known.highest)
            return last if is_new else first - 1
        highest: dict[int, int] = {}
        for position in range(_position(origins, first), len(origins)):
            start, _, session, shift = origins[position]
            if start > last:
                break
            if not session:
                continue
            start = max(start, first)
            end = min(origins[position + 1].first_index - 1, last) if position + 1 < len(origins) else last
            held = self._sessions.get(session)
            if held is None or start - shift <= highest.get(session, held.highest):
                return start - 1
            highest[session] = end - shift
        return last

    def applied(self, origins: Sequence[Origin], first: Index, results: Sequence[Result], result_bytes: int) -> None:
        """The commands from `first` on gave `results`. `new_upto` has let them pass."""
        if len(origins) == 1:
            _, _, session, shift = origins[0]
            if session:
                self._add(self._use(session), first - shift, results, result_bytes)
            return
        last = first + len(results) - 1
        for position in range(_position(origins, first), len(origins)):
            start, _, session, shift = origins[position]
            if start > last:
                break
            if session:
                start = max(start, first)
                end = min(origins[position + 1].first_index - 1, last) if position + 1 < len(origins) else last
                part = results[start - first : end - first + 1]
                self._add(self._use(session), start - shift, part, size_of(part))

    def _use(self, session: int) -> Session:
        """The session, to be changed. It is the last one now."""
        held = self._sessions.pop(session)
        if held.freezes != self._freezes:
            held = held.copy(self._freezes)
        self._sessions[session] = held
        held.used = self.time
        return held

    def _add(self, held: Session, number: int, results: Sequence[Result], result_bytes: int) -> None:
        """Results of numbers that are higher than all before."""
        if number > held.highest + 1:
            held.missing.append((held.highest + 1, number - 1))
            if len(held.missing) > self.limits.gaps:
                del held.missing[0]
        held.highest = number + len(results) - 1
        held.results.append((number, results))
        self._count(held, len(results), result_bytes)

    def _count(self, held: Session, count: int, size_bytes: int) -> None:
        """So many results were added to those of a session, or taken away."""
        held.result_count += count
        held.result_bytes += size_bytes
        self.result_count += count
        self._result_bytes += size_bytes
        limits = self.limits
        if held.result_count > limits.results or held.result_bytes > limits.result_bytes:
            dropped, dropped_bytes = held.trim(limits.results, limits.result_bytes)
            if dropped:
                self._count(held, -dropped, -dropped_bytes)

    def first_result(self, session: int, number: int) -> Result | None:
        """What the command gets without being applied: its first result, or a refusal.

        None: it was never applied, and is to be applied now. Tell its result to `late`.
        """
        held = self._sessions.get(session)
        if held is None:
            # The session of a term begins with its first command. That may come when the leader of
            # the term has been replaced, and had nothing committed.
            if self._ended_leader < session <= self._leader:
                return None
            return Refusal(self._expired(self.time))
        if number > held.highest:
            return None
        gap = bisect_right(held.missing, number, key=_first) - 1
        if gap >= 0 and number <= held.missing[gap][1]:
            return None
        run = bisect_right(held.results, number, key=_first) - 1
        if run >= 0:
            first, results = held.results[run]
            if number < first + len(results):
                return results[number - first]
        return Refusal(OutcomeUnknown("the command was applied before, and its result is not kept any more"))

    def late(self, session: int, number: int, result: Result) -> None:
        """A single command that `first_result` has let pass gave `result`."""
        if session not in self._sessions:
            self._sessions[session] = Session(self.time, self._freezes)
        held, size_bytes = self._use(session), size_of((result,))
        if number > held.highest:
            self._add(held, number, (result,), size_bytes)
            return
        gap = bisect_right(held.missing, number, key=_first) - 1
        first, last = held.missing[gap]
        held.missing[gap : gap + 1] = [part for part in ((first, number - 1), (number + 1, last)) if part[0] <= part[1]]
        if len(held.missing) > self.limits.gaps:
            del held.missing[0]
        held.results.insert(bisect_right(held.results, number, key=_first), (number, (result,)))
        self._count(held, 1, size_bytes)

    # -- sessions and time ------------------------------------------------------------------------

    def begin_term(self, term: Term) -> None:
        """A leader has begun its term. The session of the one before may end from now on."""
        if self._leader in self._sessions:
            self._use(self._leader)
        self._leader = term

    def advance(self, time: Time) -> None:
        """The cluster's clock is at `time` now. Sessions that were idle for too long end."""
        self.time = time
        if time >= self._expires:
            self._expire()
        if self.result_count > self.limits.all_results or self._result_bytes > self.limits.all_result_bytes:
            self._forget_oldest_results()

    def _expire(self) -> None:
        idle_ms = self.limits.idle_ms
        expired: list[int] = []
        self._expires = self.time + idle_ms
        for session, held in self._sessions.items():
            if session == self._leader:
                continue
            if held.used + idle_ms > self.time:
                self._expires = held.used + idle_ms
                break
            if len(expired) == _ENDED_AT_ONCE_MAX:
                self._expires = self.time
                break
            expired.append(session)
        for session in expired:
            self._end(session)

    def _forget_oldest_results(self) -> None:
        """Half of what is allowed stays, so that this is rare."""
        for session, held in self._sessions.items():
            if (
                self.result_count <= self.limits.all_results // 2
                and self._result_bytes <= self.limits.all_result_bytes // 2
            ):
                break
            if held.result_count:
                changed = self._sessions[session] = held.copy(self._freezes)
                changed.results = []
                self._count(changed, -held.result_count, -held.result_bytes)

    def change(self, changes: Iterable[Change]) -> None:
        """Carry out what an entry of the kind SESSION says."""
        for operation, session, value in changes:
            if operation is Operation.OPEN:
                if session not in self._sessions:
                    self._open(session, value)
            elif session in self._sessions:
                self._acknowledge(session, value)

    def _open(self, session: int, drawn: Time) -> None:
        """Open it, unless it may have ended."""
        if session < CLIENT_SESSION_MIN or drawn < self._drawn_min:
            return
        if len(self._sessions) >= self.limits.sessions:
            oldest = self._oldest_idle(self.time)
            if oldest is not None:
                self._end(oldest)
            # Without one there are too many for a while: the leader refuses further ones. To refuse
            # this one would not be for ever, and its client would go on with another one.
        held = self._sessions[session] = Session(self.time, self._freezes)
        held.drawn = drawn

    def _expired(self, now: Time) -> SessionExpired:
        """It names a time from which on a session may be drawn."""
        return SessionExpired(time=max(now, self._drawn_min))

    def _oldest_idle(self, now: Time) -> int | None:
        """The client's session that may end to make room."""
        oldest = next((session for session in self._sessions if session != self._leader), None)
        if oldest is None or self._sessions[oldest].used + self.limits.idle_ms_min > now:
            return None
        return oldest

    def refusal(self, session: int, drawn: Time, now: Time) -> ReplogError | None:
        """Why a leader should not log the commands that would open this session at `now`."""
        if session in self._sessions:
            return None
        if drawn < self._drawn_min:
            return self._expired(now)
        if drawn > now + self.limits.idle_ms_min:
            # A leader that was cut off may have named a time to come. It must not be far away: when
            # the session has ended, no other one that was drawn before may begin. This refusal is
            # not for ever, so the client must keep its numbers.
            return Unavailable(f"the session was drawn at {drawn} of the cluster's time, and it is {now}; try again")
        if len(self._sessions) >= self.limits.sessions and self._oldest_idle(now) is None:
            return Busy("client sessions", len(self._sessions), self.limits.sessions)
        return None

    def _end(self, session: int) -> None:
        held = self._sessions.pop(session)
        self.result_count -= held.result_count
        self._result_bytes -= held.result_bytes
        if session < CLIENT_SESSION_MIN:
            self._ended_leader = max(self._ended_leader, session)
        else:
            self._drawn_min = max(self._drawn_min, held.used + 1, held.drawn + 1)

    def _acknowledge(self, session: int, number: int) -> None:
        """Numbers up to this one are settled: none of them is ever sent again."""
        held = self._sessions[session]
        number = min(number, held.highest)
        if number <= held.acknowledged:
            return
        if held.freezes != self._freezes:
            held = self._sessions[session] = held.copy(self._freezes)
        dropped, dropped_bytes = held.acknowledge(number)
        if dropped:
            self._count(held, -dropped, -dropped_bytes)

    def forget_results(self) -> None:
        """Keep what was applied, and not with which result."""
        for held in self._sessions.values():
            held.results = []
            self._count(held, -held.result_count, -held.result_bytes)

    # -- snapshots --------------------------------------------------------------------------------

    def freeze(self, index: Index = 0) -> Table:
        """What a snapshot at `index` holds of them.

        Cheap: each session is copied when it next changes. The last one is none. It has the name
        0, which no session has, and `without_effect` as its missing numbers. So a node of the first
        version can read it, too. That one lets it end as any other.
        """
        self._freezes += 1
        noted = Session(0)
        noted.acknowledged, noted.highest = self.without_effect.complete_from, index
        noted.missing = self.without_effect.pairs()
        return Table(self.time, self._leader, self._ended_leader, self._drawn_min, {**self._sessions, _NOTED: noted})

    def restore(self, source: BinaryIO, index: Index = 0) -> None:
        """Go on from what `freeze` has given for a snapshot at `index`.

        Raises `MalformedMessage`.
        """
        found = read_table(source)
        self.time, self._leader, self._ended_leader, self._drawn_min, self._sessions = found
        noted = self._sessions.pop(_NOTED, None)
        if noted is not None and noted.highest == index:
            self.without_effect = Ranges(noted.acknowledged, noted.missing)
        else:
            self.without_effect = Ranges(index)  # a node of the first version wrote it, and noted nothing
        self._expires = self._freezes = 0
        self.result_count = sum([held.result_count for held in self._sessions.values()])
        self._result_bytes = sum([held.result_bytes for held in self._sessions.values()])


def _position(origins: Sequence[Origin], index: Index) -> int:
    """Where the origin of `index` is."""
    return bisect_right(origins, index, key=_first) - 1 if len(origins) > 1 else 0
