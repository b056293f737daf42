"""Feeds committed entries to the state machine, and routes the results to their waiters.

Commands are applied in the batches in which they were framed. A batch is split at a change of term
or cluster time, at internal entries, where the `Audit` stops, and when the turn's time budget runs
out. A possible duplicate is checked individually (`replog.replica.sessions`).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, Protocol

from msgspec import Struct

from replog.cluster_version import VERSION_6
from replog.codec import END_SESSIONS, decode_cluster_version, decode_membership, decode_recovery
from replog.errors import UnknownCall
from replog.replica.application import Application
from replog.replica.effects import Reply, ReplyGroup, Result
from replog.replica.log.entries import EntriesUnreadable
from replog.replica.pending import PendingProposals
from replog.replica.sessions.format import VERSIONS, decode_changes
from replog.replica.sessions.session import size_of
from replog.replica.sessions.tally import PERIOD_BITS, Tally, outcomes
from replog.types import (
    INDEX_MAX,
    CommandError,
    EntryFrames,
    EntryKind,
    Index,
    Membership,
    Origin,
    SnapshotMeta,
    Term,
    Time,
)


class EntrySource(Protocol):
    """Where the entries come from."""

    def fetch(self, first: Index, last: Index, bytes_max: int) -> Iterator[EntryFrames]: ...


class Audit:
    """Watches the state between entries (`replog.replica.audit`). This base class does nothing."""

    stop: Index = INDEX_MAX
    """`at_stop` is called when this entry has been applied."""
    barrier: Index = INDEX_MAX
    """`may_apply` is called before the commands after this index."""

    def at_stop(self, index: Index, time: Time) -> None: ...

    def may_apply(self, first: Index, last: Index) -> bool:  # noqa: ARG002 - for subclasses
        """False: these commands wait."""
        return True

    def before_period(self, before: Time, after: Time) -> None:
        """The next entry advances the cluster time into another period."""

    def after_term(self, term: Term) -> None:
        """The first entry of `term` has been applied."""


class _Span(Struct, frozen=True):
    """Entries of one term and one time."""

    first: Index
    last: Index
    term: Term
    time: Time
    origins: tuple[Origin, ...]


_COMMAND: Final = int(EntryKind.COMMAND)
_FORMAT_1_COMMAND: Final = int(EntryKind.FORMAT_1_COMMAND)
COMMAND_KINDS: Final = frozenset((_COMMAND, _FORMAT_1_COMMAND))
_TURN_BYTES_MAX: Final = 4 * 1024 * 1024
_TURN_ENTRIES_MAX: Final = 16_384
"""The limits per turn, which keep heartbeats on time."""
_READ_BYTES_MAX: Final = 512 * 1024
"""A larger read from the log would not stay in the CPU cache until it is applied."""


class Applier:
    """Invariant: the state machine is at `applied_index`, and the backlog starts after it."""

    def __init__(
        self, application: Application, entries: EntrySource, applied_index: Index, membership: Membership
    ) -> None:
        self.applied_index = applied_index
        self.applied_time = application.sessions.time
        """The time of that entry. The state's is later while the next command is paused."""
        self.last_command: Index = 0
        """The last command that this process has applied."""
        self.audit = Audit()
        self.membership = membership
        """The newest membership among the applied entries."""
        self.bytes_since_snapshot = 0
        self.is_stalled = False
        """The next entry waits for its repair, or for the audit."""
        self.pending = PendingProposals()
        self.sessions = application.sessions
        self.application = application
        self._entries = entries
        self._backlog: deque[tuple[Index, Index]] = deque()
        self._begun: EntryFrames | None = None
        """A batch that the previous turn applied only in part."""

    def wakes_at(self) -> Time | None:
        """When the state machine next has something to do without a command."""
        return self.application.wakes_at()

    def __bool__(self) -> bool:
        """Whether there are committed entries to apply."""
        return bool(self._backlog)

    @property
    def is_at_rest(self) -> bool:
        """Whether the state is exactly that of `applied_index`, with no command begun."""
        return not self._backlog and self.applied_time == self.sessions.time

    @property
    def unapplied_entries(self) -> int:
        return sum(last - first + 1 for first, last in self._backlog) if self._backlog else 0

    def add(self, first: Index, last: Index) -> None:
        """Queue a committed range."""
        self._backlog.append((first, last))

    def replaced(self, meta: SnapshotMeta) -> None:
        """The state was replaced by the snapshot `meta`.

        Committed entries after it are applied next, for a second time if it is older than the
        previous state.
        """
        last = self._backlog[-1][1] if self._backlog else self.applied_index
        self._backlog = deque([(meta.index + 1, last)] if last > meta.index else [])
        self.applied_index = meta.index
        self.membership = meta.membership
        self.bytes_since_snapshot = 0
        self.application.replay_seconds = self.application.paused_seconds = 0.0
        self._begun = None
        self.applied_time, self.last_command = self.sessions.time, 0

    def apply_some(self) -> Iterator[Reply | ReplyGroup]:
        """Apply one turn's share of the committed entries. Yields the replies that are complete."""
        application = self.application
        application.begin_turn()
        self.is_stalled = False
        room_bytes, room_entries = _TURN_BYTES_MAX, _TURN_ENTRIES_MAX
        while self._backlog and room_bytes > 0 and room_entries > 0 and not application.is_turn_over:
            first, last = self._backlog[0]
            end = min(last, first + room_entries - 1)
            try:
                for frames in self._fetch(first, end, min(room_bytes, _READ_BYTES_MAX)):
                    done, self._begun = first - frames.first_index, None
                    yield from self._apply_frames(frames)
                    count = self.applied_index - frames.first_index + 1
                    applied_bytes = _bytes_upto(frames, count) - _bytes_upto(frames, done)
                    room_bytes -= applied_bytes
                    room_entries -= count - done
                    self.bytes_since_snapshot += applied_bytes
                    first = self.applied_index + 1
                    self._begun = frames if count < frames.count else None
                    if room_bytes <= 0 or self._begun is not None or (first <= end and application.is_turn_over):
                        break
            finally:
                self._backlog.popleft()
                if self.applied_index < last:
                    self._backlog.appendleft((self.applied_index + 1, last))
            if self.is_stalled and self.applied_index < last:
                return

    def _fetch(self, first: Index, last: Index, bytes_max: int) -> Iterator[EntryFrames]:
        """The entries from `first` on. A batch that the last turn began is not read again."""
        if self._begun is not None:
            yield self._begun
            first = self.applied_index + 1
        if first <= last:
            try:
                yield from self._entries.fetch(first, last, bytes_max)
            except EntriesUnreadable:
                self.is_stalled = True

    def _apply_frames(self, frames: EntryFrames) -> Iterator[Reply | ReplyGroup]:
        """Apply what is left of `frames`, or a part if the turn's time is over before."""
        begin = self.applied_index + 1
        assert frames.first_index <= begin <= frames.last_index
        terms, origins = frames.terms, frames.origins
        spans: Iterable[_Span]
        if len(terms) == 1 and len(origins) == 1:  # as nearly always
            spans = (_Span(begin, frames.last_index, terms[0][1], origins[0].time, origins),)
        else:
            spans = _spans(frames, begin)
        for span in spans:
            if span.first > begin and self.application.is_turn_over:
                return
            if span.time > self.sessions.time:
                if not self.application.prepare_advance(span.time):
                    return
                if (span.time ^ self.sessions.time) >> PERIOD_BITS:
                    self.audit.before_period(self.sessions.time, span.time)
                    self.sessions.tally.begin_window(self.applied_index)
                self.application.advance(span.time, span.first)
            low, high = span.first - frames.first_index, span.last - frames.first_index + 1
            kinds = frames.kinds[low:high]
            if kinds.count(_COMMAND) == len(kinds):
                yield from self._apply_commands(frames, low, high, span)
            else:
                start = low
                for at in range(low, high):
                    if frames.kinds[at] in COMMAND_KINDS:
                        continue
                    if start < at:
                        yield from self._apply_commands(frames, start, at, span)
                        if self.applied_index < frames.first_index + at - 1:
                            return
                    self._apply_internal(frames.first_index + at, span.term, frames.kinds[at], frames.payloads[at])
                    start = at + 1
                if start < high:
                    yield from self._apply_commands(frames, start, high, span)
            if self.applied_index < span.last:
                return

    def _apply_commands(self, frames: EntryFrames, low: int, high: int, span: _Span) -> Iterator[Reply | ReplyGroup]:
        """Apply the commands at the positions `low` to `high` - 1, or the first ones of them."""
        application, sessions, payloads, audit = self.application, self.sessions, frames.payloads, self.audit
        # One leader wrote the whole span, so its commands are all of one format.
        apply = application.apply_some if frames.kinds[low] == _COMMAND else application.apply_format_1
        while True:
            first = frames.first_index + low
            end = min(high, low + application.commands_at_once, low + audit.stop - first + 1)
            last = frames.first_index + end - 1
            if last > audit.barrier and not audit.may_apply(first, last):
                self.is_stalled = True
                return
            new_upto = sessions.new_upto(span.origins, first, last)
            if new_upto < first:
                results, are_bytes = self._apply_once(first, span, payloads[low]), False
            else:
                end = new_upto - frames.first_index + 1
                results, are_bytes = apply(first, span.term, self.sessions.time, payloads, low, end)
                if results and are_bytes:
                    joined = b"".join(results)  # type: ignore[arg-type]  # they are all bytes
                    sessions.applied(span.origins, first, results, len(joined))
                    if application.compares_results:
                        sessions.tally.add(joined)
                elif results:
                    sessions.applied(span.origins, first, results, size_of(results))
                    self._count(first, results)
            if not results:
                return  # a long command continues in the next turn
            self.last_command = first + len(results) - 1
            self._advance(self.last_command)
            if self.pending:
                yield from self.pending.applied(first, results, are_bytes=are_bytes)
            low += len(results)
            if low >= high or application.is_turn_over:
                return

    def _apply_once(self, index: Index, span: _Span, payload: bytes) -> list[Result]:
        """Apply a command unless it is a duplicate. Returns its result, or nothing if it paused."""
        origin = next(each for each in reversed(span.origins) if each.first_index <= index)
        number = index - origin.shift
        known = self.sessions.first_result(origin.session, number)
        if known is not None:
            self.sessions.without_effect.add(index)
            return [known]
        results, _ = self.application.apply_some(index, span.term, self.sessions.time, [payload], 0, 1)
        if results:
            self.sessions.late(origin.session, number, results[0])
            self._count(index, results)
        return results

    def _count(self, first: Index, results: Sequence[Result]) -> None:
        """Note the outcomes of commands, some of which may have failed."""
        application, sessions, start = self.application, self.sessions, first
        has_skipped = application.hooks._replog_has_skipped()
        for index, result in enumerate(results, first):
            if isinstance(result, CommandError):
                sessions.without_effect.add(index)
                if has_skipped and result.kind == UnknownCall.__name__:  # its outcome is not known here
                    sessions.tally, start = Tally.after(index), index + 1
        sessions.tally.add(outcomes(start, results[start - first :], with_results=application.compares_results))

    def _apply_internal(self, index: Index, term: Term, kind: int, payload: bytes) -> None:
        """Apply an entry that is not a command."""
        if kind == EntryKind.MEMBERSHIP:
            self.membership = decode_membership(payload)
        elif kind == EntryKind.SYSTEM:
            version = decode_cluster_version(payload, f"log entry {index}")
            if version is not None:
                if self.application.cluster_version < VERSION_6 <= version:
                    self.sessions.tally = Tally.after(index)  # until now each began at its own snapshot
                if version > self.application.cluster_version:
                    self.application.set_cluster_version(version, index)
            elif (floor := decode_recovery(payload)) is not None:
                self.application.after_recovery(floor, index)
            elif payload == END_SESSIONS:
                self.sessions.end_all()
            elif payload.startswith(VERSIONS):
                self.application.announce(payload[len(VERSIONS) :])
            else:
                self.sessions.change(decode_changes(payload))
        elif kind == EntryKind.NO_OP:
            self.application.begin_term(term, index)
        self._advance(index)
        if kind == EntryKind.NO_OP:
            self.audit.after_term(term)

    def _advance(self, index: Index) -> None:
        self.applied_index, self.applied_time = index, self.sessions.time
        if index == self.audit.stop:
            self.audit.at_stop(index, self.applied_time)


def _bytes_upto(frames: EntryFrames, count: int) -> int:
    """The size of the first `count` entries."""
    return int(frames.ends[count - 1]) if count else 0


def _spans(frames: EntryFrames, begin: Index) -> Iterator[_Span]:
    """The entries from `begin` on, cut where the term or the time changes."""
    terms, origins = frames.terms, frames.origins
    at_term = 0
    start = 0
    for position, origin in enumerate(origins):
        following = origins[position + 1] if position + 1 < len(origins) else None
        last = following.first_index - 1 if following is not None else frames.last_index
        if following is not None and following.time == origin.time:
            continue
        first, group = origins[start].first_index, origins[start : position + 1]
        start = position + 1
        while first <= last:
            while at_term + 1 < len(terms) and terms[at_term + 1][0] <= first:
                at_term += 1
            term_ends = terms[at_term + 1][0] - 1 if at_term + 1 < len(terms) else last
            end = min(last, term_ends)
            if end >= begin:
                yield _Span(max(first, begin), end, terms[at_term][1], origin.time, group)
            first = end + 1
