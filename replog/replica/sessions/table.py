"""The session table, which applies each command exactly once, however often it is retried.

A client numbers its commands within a session. For each session, the table records which numbers
were applied, and caches the results that the client has not acknowledged. A duplicate is not
applied again, and gets the cached result::

    numbers of a session      1 2 3 4 5 6 7 8 9 . .
                              |-----|   | |---|
                   acknowledged     ^   ^     ^ highest
                                    missing: 5 was lost in transit, and may still arrive

From cluster version 16 on, a client's numbers arrive in order, so its session has no such gap
(`replog.replica.sessions.order`).

The table is derived from the log alone, so it is identical on all nodes, and it is part of every
snapshot.

An idle session expires by cluster time, and its commands then fail with `SessionExpired`. It can
never be reopened, even by a delayed request: a client states when it generated ("drew") the id, and
that must be later than the last use of every expired session.

Clients choose random ids from `CLIENT_SESSION_MIN` up. Proposals on the leader itself use its term
as the session id, which is unique because a term has one leader.

From cluster version 14 on, a session may stand for an idempotency key. It has a single command,
whose number is a fingerprint of the call, from `KEYED_NUMBER_MIN` up. Any other number is refused.
From version 17 on, such a session moves to `Sessions.keys` once its command has run, where it is
never evicted.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from operator import itemgetter
from typing import BinaryIO, Final, NamedTuple
from zlib import crc32

from replog.errors import Busy, OutcomeUnknown, ReplogError, SessionExpired, Unavailable
from replog.replica.sessions.code import CodeRecord
from replog.replica.sessions.format import SessionChange, SessionOperation, Table, read_table
from replog.replica.sessions.keys import UsedKey, UsedKeys
from replog.replica.sessions.ranges import Ranges
from replog.replica.sessions.session import Result, Session, size_of
from replog.replica.sessions.tally import Tally
from replog.types import CommandError, Declined, Index, Origin, Refusal, Term, Time

CLIENT_SESSION_MIN: Final = 2**63
SESSION_MS_MAX: Final = 600_000
KEYED_NUMBER_MIN: Final = 2**60
KEY_REUSED: Final = "IdempotencyKeyReused"
"""The error kind for another command in the session of an idempotency key."""
_NOT_RUN: Final = ("UpgradePending", "NotAnnounced")
"""The error kinds of a command that the cluster cannot run yet."""

_ENDED_PER_STEP_MAX: Final = 1_000
"""The limit per clock advance, since very many sessions may be due after an idle hour."""


class Limits(NamedTuple):
    """The table's limits, which must be the same on every node."""

    idle_ms: int = SESSION_MS_MAX
    """The idle time after which a session expires."""
    sessions: int = 100_000
    """Above this many sessions, the least recently used one is evicted."""
    idle_ms_min: int = 60_000
    """The minimum idle time for eviction. Otherwise new sessions must wait."""
    keys: int = 1_000_000
    """Above this many idempotency keys, new ones must wait until the oldest have expired."""
    results: int = 65_536
    """Cached results per session. The oldest are dropped, and their retries get
    `OutcomeUnknown`.
    """
    result_bytes: int = 16 * 1024 * 1024
    all_results: int = 262_144
    """Cached results in total. Above it, the least recently used sessions lose theirs."""
    all_result_bytes: int = 64 * 1024 * 1024
    """The results of idempotency keys may take as much again."""
    gaps: int = 1_024
    """Ranges of missing numbers per session. Above it, the lowest count as applied."""
    unrecorded_results: int = 32_768
    """After this many new results, the leader logs the clients' acknowledgements."""
    unrecorded_batches: int = 2_048
    """The same for batches. Each has its own list of results, and collecting, dropping or
    serializing 30,000 lists pauses every node for 25 ms or more.
    """


_first: Final = itemgetter(0)
_NOTED: Final = 0
"""The id of the placeholder session; see `Sessions.freeze`."""


class Sessions:
    """The sessions as of the applied index. Only the applier may change them."""

    def __init__(self, limits: Limits = Limits()) -> None:  # noqa: B008 - immutable
        self.time: Time = 0
        """The cluster's clock at the applied index."""
        self.result_count = 0
        """The total number of cached results."""
        self.without_effect = Ranges()
        """The indexes of duplicate, refused and failed commands, which the change feed omits."""
        self.tally = Tally()
        self.code = CodeRecord()
        self.snapshot_digest = b""
        """The packed digest in the snapshot that was restored last; empty if it had none."""
        self.limits = limits
        self.keys = UsedKeys()
        self._keeps_keys = False
        self._result_bytes = 0
        self._leader: Term = 0
        """The latest term that has begun. Its session does not expire."""
        self._ended_leader: Term = 0
        """The latest term whose session has expired."""
        self._drawn_min: Time = 0
        """All expired client sessions were created before this time."""
        self._sessions: dict[int, Session] = {}
        """In least recently used order."""
        self._expires: Time = 0
        """A lower bound on the next expiry."""
        self._freezes = 0
        """The number of `freeze` calls. Sessions from before the latest are copied on write."""

    def __len__(self) -> int:
        return len(self._sessions)

    def __contains__(self, session: int) -> bool:
        return session in self._sessions or session in self.keys.records

    def begin_keeping_keys(self) -> None:
        """Follow the rule of cluster version 17, also for the keys that are already in use."""
        self._keeps_keys = True
        for session in [name for name, held in self._sessions.items() if held.highest >= KEYED_NUMBER_MIN]:
            held = self._remove(session)
            result = next((each for _, run in held.results for each in run), None)
            self.keys.add(session, UsedKey(held.used, held.drawn, held.highest, result), self.limits.all_result_bytes)

    def highest(self, session: int) -> int:
        """The highest number of `session` that was applied or abandoned; 0 if it is not open."""
        held = self._sessions.get(session)
        return held.highest if held is not None else 0

    # -- commands ---------------------------------------------------------------------------------

    def new_upto(self, origins: Sequence[Origin], first: Index, last: Index) -> Index:
        """The last index up to which the commands from `first` are certainly not duplicates.

        Returns `first - 1` if the command at `first` needs an individual check.
        """
        if len(origins) == 1:
            _, _, session, shift = origins[0]
            known = self._sessions.get(session)
            is_new = not session or (known is not None and known.highest < first - shift < KEYED_NUMBER_MIN)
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
            if held is None or not highest.get(session, held.highest) < start - shift < KEYED_NUMBER_MIN:
                return start - 1
            highest[session] = end - shift
        return last

    def applied(self, origins: Sequence[Origin], first: Index, results: Sequence[Result], result_bytes: int) -> None:
        """Record the results of the commands from `first` on, which `new_upto` has cleared."""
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
        """A mutable version of the session, marked as most recently used."""
        held = self._sessions.pop(session)
        if held.freezes != self._freezes:
            held = held.copy(self._freezes)
        self._sessions[session] = held
        held.used = self.time
        return held

    def _add(self, held: Session, number: int, results: Sequence[Result], result_bytes: int) -> None:
        """Record results whose numbers are above the session's highest."""
        if number > held.highest + 1:
            held.missing.append((held.highest + 1, number - 1))
            if len(held.missing) > self.limits.gaps:
                del held.missing[0]
        held.highest = number + len(results) - 1
        held.results.append((number, results))
        self._count(held, len(results), result_bytes)

    def _count(self, held: Session, count: int, size_bytes: int) -> None:
        """Adjust the result totals by a positive or negative amount, and enforce the limits."""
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
        """The cached result or refusal for a command that must not be applied.

        Returns None if the command is new. Apply it, and pass the result to `late`.
        """
        held = self._sessions.get(session)
        if held is None:
            if (key := self.keys.get(session)) is not None:
                if key.number != number:
                    return _reused_key()
                return key.result if key.result is not None else _lost_result()
            # A term's session is opened by its first command, which may arrive through a later
            # leader if that term committed nothing.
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
        return _lost_result()

    def key_conflict(self, session: int, number: int) -> Result | None:
        """The refusal for the keyed command `number` if its key was used for another one."""
        held = self._sessions.get(session)
        if held is None or held.highest in (0, number):
            return None
        return _reused_key()

    def late(self, session: int, number: int, result: Result) -> None:
        """Record the result of a single command that `first_result` has cleared."""
        if session not in self._sessions:
            self._sessions[session] = Session(self.time, self._freezes)
        if self._keeps_keys and number >= KEYED_NUMBER_MIN:
            key = UsedKey(self.time, self._remove(session).drawn, number, result)
            self.keys.add(session, key, self.limits.all_result_bytes)
            return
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
        """Start a leader's term. The previous term's session can now expire."""
        if self._leader in self._sessions:
            self._use(self._leader)
        self._leader = term

    def advance(self, time: Time) -> None:
        """Advance the cluster time, and expire idle sessions."""
        self.time = time
        if time >= self._expires:
            self._expire()
        if self.keys.records:
            self._expire_keys(time - self.limits.idle_ms, _ENDED_PER_STEP_MAX)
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
            if len(expired) == _ENDED_PER_STEP_MAX:
                self._expires = self.time
                break
            expired.append(session)
        for session in expired:
            self._end(session)

    def _expire_keys(self, used_max: Time, count_max: int) -> None:
        for _ in range(count_max):
            if (used := self.keys.first_used) is None or used > used_max:
                return
            self._drawn_min = max(self._drawn_min, used + 1, self.keys.pop_oldest().drawn + 1)

    def _forget_oldest_results(self) -> None:
        """Drop results down to half of the limits, so that this rarely runs."""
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

    def change(self, changes: Iterable[SessionChange]) -> None:
        """Apply the session operations of a SYSTEM entry."""
        for operation, session, value in changes:
            if operation is SessionOperation.OPEN:
                if session not in self:
                    self._open(session, value)
            elif session not in self._sessions:
                continue
            elif operation is SessionOperation.ABANDON:
                self._use(session).abandon(value)
            else:
                self._acknowledge(session, value)

    def end_all(self) -> None:
        """Expire every session: their clients may hold results that a restore has undone."""
        for session in list(self._sessions):
            self._end(session)
        self._expire_keys(self.time, len(self.keys))

    def _open(self, session: int, drawn: Time) -> None:
        """Open the session, unless it may have expired before."""
        if session < CLIENT_SESSION_MIN or drawn < self._drawn_min:
            return
        if len(self._sessions) >= self.limits.sessions:
            oldest = self._oldest_idle(self.time)
            if oldest is not None:
                self._end(oldest)
            # If none can be evicted, the limit is exceeded for now, and the leader refuses further
            # sessions. A refusal here would be temporary, yet make the client switch sessions.
        self._sessions[session] = Session(self.time, self._freezes, drawn)

    def _expired(self, now: Time) -> SessionExpired:
        """The error, with a time that is valid for creating the next session."""
        return SessionExpired(time=max(now, self._drawn_min))

    def _oldest_idle(self, now: Time) -> int | None:
        """The session that can be evicted, if any."""
        oldest = next((session for session in self._sessions if session != self._leader), None)
        if oldest is None or self._sessions[oldest].used + self.limits.idle_ms_min > now:
            return None
        return oldest

    def refusal(self, session: int, drawn: Time, now: Time, *, is_restored: bool = False) -> ReplogError | None:
        """Why a leader should not log the commands that would open this session at `now`.

        `is_restored`: the cluster was restored from a backup, which has set its time back.
        """
        if session in self:
            return None
        if drawn < self._drawn_min or (is_restored and drawn > now + self.limits.idle_ms_min):
            return self._expired(now)
        if drawn > now + self.limits.idle_ms_min:
            # A partitioned leader may have reported a future time. It must be bounded, because once
            # this session expires, none with an earlier time can open. The refusal is temporary, so
            # the client must keep its numbers.
            return Unavailable(f"the session was drawn at {drawn} of the cluster's time, and it is {now}; try again")
        if len(self._sessions) >= self.limits.sessions and self._oldest_idle(now) is None:
            return Busy("client sessions", len(self._sessions), self.limits.sessions)
        return None

    def key_refusal(self, now: Time) -> Busy | None:
        """Why a leader should not log the command of a new idempotency key at `now`.

        An idle cluster holds expired keys until its next entry, so those leave room.
        """
        if len(self.keys) < self.limits.keys or (self.keys.first_used or 0) + self.limits.idle_ms <= now:
            return None
        return Busy("idempotency keys of the last ten minutes", len(self.keys), self.limits.keys)

    def _remove(self, session: int) -> Session:
        held = self._sessions.pop(session)
        self.result_count -= held.result_count
        self._result_bytes -= held.result_bytes
        return held

    def _end(self, session: int) -> None:
        held = self._remove(session)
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

    def results_checksum(self) -> int:
        """Return a checksum of the cached results, without the messages of errors."""
        total = 0
        for session in sorted(self._sessions):
            for _, results in self._sessions[session].results:
                total = crc32(b"".join([each if isinstance(each, bytes) else b"!" for each in results]), total)
        return crc32(b"".join([each if isinstance(each, bytes) else b"!" for each in self.keys.results()]), total)

    def forget_effects(self, upto: Index) -> None:
        """No entry up to this index may be given to a subscriber of the log."""
        self.without_effect = Ranges(upto)

    def restart_tally(self, index: Index, packed: bytes = b"") -> None:
        """Count outcomes after `index` anew, or continue a tally that was `packed` there."""
        self.tally = Tally.after(index, packed)

    def forget_results(self) -> None:
        """Drop all cached results, but keep the record of what was applied."""
        for session, frozen in self._sessions.items():
            held = self._sessions[session] = frozen.copy(self._freezes)  # a snapshot may be writing it
            held.results = []
            self._count(held, -held.result_count, -held.result_bytes)
        self.keys.drop_results()

    # -- snapshots --------------------------------------------------------------------------------

    def freeze(self, index: Index = 0, *, with_tally: bool = False) -> Table:
        """A cheap copy-on-write view of the table, for a snapshot at `index`.

        A placeholder session with the unused id 0 carries `without_effect` as its missing numbers,
        and from cluster version 6 on the tally as its first result. From version 9 on, the
        `CodeRecord` may follow. The table thus has the same layout in the snapshots of all these
        versions.
        """
        self._freezes += 1
        noted = Session(0, acknowledged=self.without_effect.complete_from, highest=index)
        noted.missing = self.without_effect.pairs()
        code = [self.code.pack()] if self.code.since else []
        noted.results = [(0, [self.tally.pack(), *code])] if with_tally else []
        sessions = {**self._sessions, _NOTED: noted}
        return Table(self.time, self._leader, self._ended_leader, self._drawn_min, sessions, self.keys.records.copy())

    def restore(self, source: BinaryIO, index: Index = 0) -> None:
        """Load the table of the snapshot at `index`. Raises `MalformedMessage`."""
        found = read_table(source)
        self.time, self._leader, self._ended_leader, self._drawn_min, self._sessions, keys = found
        self.keys, self._keeps_keys = UsedKeys(keys), False  # the snapshot's cluster version decides
        noted = self._sessions.pop(_NOTED, None)
        self.snapshot_digest = b""
        if noted is not None and noted.highest == index:
            self.without_effect = Ranges(noted.acknowledged, noted.missing)
            notes = (each for _, run in noted.results for each in run)
            self.tally, self.code = Tally.after(index, next(notes, None)), CodeRecord.unpack(next(notes, None))
            if isinstance(digest := next(notes, None), bytes):
                self.snapshot_digest = digest
        else:  # written by an older node, without the placeholder
            self.without_effect, self.tally, self.code = Ranges(index), Tally.after(index), CodeRecord()
        self._expires = self._freezes = 0
        self.result_count = sum([held.result_count for held in self._sessions.values()])
        self._result_bytes = sum([held.result_bytes for held in self._sessions.values()])


def _lost_result() -> Refusal:
    return Refusal(OutcomeUnknown("the command was applied before, and its result is not kept any more"))


def _reused_key() -> Declined:
    return Declined(KEY_REUSED, "this Idempotency-Key was used for another call, so this one was not run")


def uses_up_key(result: Result) -> bool:
    """A refusal that ends with a deployment is not kept, so that the same key works afterwards."""
    return not (isinstance(result, CommandError) and result.kind in _NOT_RUN)


def add_snapshot_digest(table: Table, packed: bytes) -> None:
    """Make `packed` the third result of the placeholder in a table from `Sessions.freeze`."""
    noted = table.sessions[_NOTED]
    tally, code, *_ = *noted.results[0][1], CodeRecord().pack()
    noted.results = [(0, [tally, code, packed])]


def read_sessions(source: BinaryIO, index: Index) -> Sessions:
    """The table at the start of the snapshot at `index`. Raises `MalformedMessage`."""
    sessions = Sessions()
    sessions.restore(source, index)
    return sessions


def _position(origins: Sequence[Origin], index: Index) -> int:
    """Where the origin of `index` is."""
    return bisect_right(origins, index, key=_first) - 1 if len(origins) > 1 else 0
