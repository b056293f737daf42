"""Feeds committed entries to the state machine, and routes the results to their waiters.

Commands are applied in the batches in which they were framed. A batch is split at a change of term
or cluster time, at internal entries, where the `Audit` stops, and when the turn's time budget runs
out. A possible duplicate is checked individually (`replog.replica.sessions`).
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from operator import itemgetter
from typing import Final

from replog.cluster_version import VERSION_6, VERSION_14
from replog.errors import UnknownCall
from replog.replica.application import Application
from replog.replica.effects import Reply, Resolve, Result
from replog.replica.log.clock_records import CLOCK_RECORD, decode_clock_record
from replog.replica.log.entries import EntriesUnreadable, EntrySource
from replog.replica.pending import PendingProposals
from replog.replica.sessions.code import CODE_SWITCH, CodeSwitch
from replog.replica.sessions.format import VERSIONS, decode_changes
from replog.replica.sessions.session import size_of
from replog.replica.sessions.table import KEYED_NUMBER_MIN, uses_up_key
from replog.replica.sessions.tally import PERIOD_BITS, outcomes
from replog.storage.codec import (
    END_SESSIONS,
    decode_cluster_version,
    decode_code_version,
    decode_membership,
    decode_recovery,
)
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

    def may_advance(self, index: Index) -> bool:  # noqa: ARG002 - for subclasses
        """As `may_apply`, before the entry `index` runs the application's timers."""
        return True

    def before_commands(self, term: Term) -> None:
        """The next entry is the first command of `term` that this process applies."""

    def before_period(self, before: Time, after: Time) -> None:
        """The next entry advances the cluster time into another period."""

    def after_term(self, term: Term) -> None:
        """The first entry of `term` has been applied."""

    def may_switch(self, index: Index, switch: CodeSwitch) -> bool:  # noqa: ARG002 - for subclasses
        """The entry `index` is next. False: it waits until the state has been compared with it."""
        return True

    def after_switch(self) -> None:
        """An entry has put a code version in force."""

    def after_conversion(self, index: Index) -> None:
        """The application's code has converted the state to the schema in the entry `index`."""


NO_AUDIT: Final = Audit()
_COMMAND: Final = int(EntryKind.COMMAND)
_FORMAT_1_COMMAND: Final = int(EntryKind.FORMAT_1_COMMAND)
COMMAND_KINDS: Final = frozenset((_COMMAND, _FORMAT_1_COMMAND))
_find_internal: Final = re.compile(b"[^%b]" % re.escape(bytes(sorted(COMMAND_KINDS)))).search
_FIRST_INDEX: Final = itemgetter(0)
_TURN_BYTES_MAX: Final = 4 * 1024 * 1024
_TURN_ENTRIES_MAX: Final = 16_384
"""The limits per turn, which keep heartbeats on time."""
_READ_BYTES_MAX: Final = 512 * 1024
"""A larger read from the log would not stay in the CPU cache until it is applied."""


class Applier:
    """Invariant: the state machine is at `applied_index`."""

    def __init__(
        self, application: Application, entries: EntrySource, applied_index: Index, membership: Membership
    ) -> None:
        self.applied_index = applied_index
        self.applied_time = application.sessions.time
        """The time of that entry. The state's is later while the next command is paused."""
        self.last_command: Index = 0
        """The last entry for which this process has run the application's code."""
        self._command_term: Term = 0
        self.restored_at: Index = 0
        """The last applied entry that marks the end of a restored backup."""
        self.audit = NO_AUDIT
        """The argument of the latest `apply_some`."""
        self.membership = membership
        """The newest membership among the applied entries."""
        self.bytes_since_snapshot = 0
        self.is_stalled = False
        """The next entry waits for its repair, or for the audit."""
        self.pending = PendingProposals()
        self.sessions = application.sessions
        self.application = application
        self._commands = application.commands
        self._entries = entries
        self.unapplied_entries = 0
        """The number of committed entries that wait."""
        self._replies: list[Reply | Resolve] = []
        self._committed_index = applied_index
        self._begun: EntryFrames | None = None
        """A batch that the previous turn applied only in part."""
        self._begun_bytes = 0

    @property
    def is_at_rest(self) -> bool:
        """Whether the state is exactly that of `applied_index`, with no command begun."""
        return not self.unapplied_entries and self.applied_time == self.sessions.time

    def add(self, first: Index, last: Index) -> None:
        """Queue a committed range. It follows the last one, or a snapshot yet to be restored."""
        self.unapplied_entries += last - first + 1
        self._committed_index = last

    def replaced(self, meta: SnapshotMeta) -> None:
        """The state was replaced by the snapshot `meta`.

        Committed entries after it are applied next, for a second time if it is older than the
        previous state.
        """
        self._committed_index = max(self._committed_index, meta.index)
        self.unapplied_entries = self._committed_index - meta.index
        self.applied_index = meta.index
        self.membership = meta.membership
        self.bytes_since_snapshot = 0
        self._commands.state_replaced()
        self._begun, self._begun_bytes = None, 0
        self.applied_time, self.last_command = self.sessions.time, 0

    def replay(self, last: Index, audit: Audit) -> None:
        """Apply all entries up to `last` now, outside of any turn."""
        self.add(self.applied_index + 1, last)
        while self.unapplied_entries:
            self.apply_some(audit, [])

    def begin_interval(self) -> None:
        """A snapshot has begun, so `bytes_since_snapshot` counts from here."""
        self.bytes_since_snapshot = 0

    def stall(self) -> None:
        """No turn is due for the waiting entries until an input arrives."""
        self.is_stalled = True

    def unstall(self) -> None:
        self.is_stalled = False

    def apply_some(self, audit: Audit, replies: list[Reply | Resolve]) -> None:
        """Apply one turn's share of the committed entries, of which there must be some.

        The replies for the callers are added to `replies`, so that they survive an exception.
        """
        self.audit, self._replies = audit, replies
        self._commands.begin_turn()
        self.is_stalled = False
        end = min(self._committed_index, self.applied_index + _TURN_ENTRIES_MAX)
        end_bytes = self.bytes_since_snapshot + _TURN_BYTES_MAX
        try:
            while True:
                frames = self._begun or self._entries.piece(self.applied_index + 1, end, _READ_BYTES_MAX)
                self._begun, before = frames, self.applied_index
                self._apply_frames(frames)
                if self.applied_index == before:
                    # The command may wait for something that only the node can do. An SQL write
                    # waits for the next request of a reader, or for a checkpoint.
                    return
                if self.applied_index == frames.last_index:
                    self.bytes_since_snapshot += frames.size_bytes - self._begun_bytes
                    self._begun, self._begun_bytes = None, 0
                elif self.applied_index >= frames.first_index:
                    done_bytes = frames.ends[self.applied_index - frames.first_index]
                    self.bytes_since_snapshot += done_bytes - self._begun_bytes
                    self._begun_bytes = done_bytes
                if self.applied_index >= end or self.is_stalled:
                    return
                if self.bytes_since_snapshot >= end_bytes or self._commands.is_turn_over:
                    return
        except EntriesUnreadable:
            self.is_stalled = True
        finally:
            self.unapplied_entries = self._committed_index - self.applied_index

    def _apply_frames(self, frames: EntryFrames) -> None:
        """Apply what is left of `frames`, or a part if the turn's time is over before."""
        assert frames.first_index <= self.applied_index + 1 <= frames.last_index
        if len(frames.terms) == 1 == len(frames.origins):  # as nearly always
            self._apply_span(frames, frames.last_index, frames.terms[0][1], frames.origins)
            return
        for last, term, origins in _spans(frames, self.applied_index + 1):
            self._apply_span(frames, last, term, origins)
            if self.applied_index < last or self._commands.is_turn_over:
                return

    def _apply_span(self, frames: EntryFrames, last: Index, term: Term, origins: Sequence[Origin]) -> None:
        """Apply the entries up to `last`, which have one term and one time, or the first ones."""
        time, before = origins[0].time, self.sessions.time
        if time > before:
            if not self.application.prepare_advance(time):
                return
            if self.application.has_timers:
                if not self.audit.may_advance(self.applied_index + 1):
                    self.is_stalled = True
                    return
                self.last_command = self.applied_index + 1
            if (time ^ before) >> PERIOD_BITS:
                self.audit.before_period(before, time)
                self.application.begin_window(self.applied_index)
            self.application.advance(time, self.applied_index + 1)
        base = frames.first_index
        while internal := _find_internal(frames.kinds, self.applied_index + 1 - base, last + 1 - base):
            at = internal.start()
            self._apply_commands(frames, base + at - 1, term, origins)
            if self.applied_index < base + at - 1:
                return
            self._apply_internal(base + at, term, frames.kinds[at], frames.payloads[at])
            if self.is_stalled:
                return
        self._apply_commands(frames, last, term, origins)

    def _apply_commands(self, frames: EntryFrames, upto: Index, term: Term, origins: Sequence[Origin]) -> None:
        """Apply the commands up to the index `upto`, or the first ones of them."""
        commands, sessions, audit = self._commands, self.sessions, self.audit
        while self.applied_index < upto:
            first = self.applied_index + 1
            last = min(upto, self.applied_index + commands.batch_size, audit.stop)
            if last > audit.barrier and not audit.may_apply(first, last):
                self.is_stalled = True
                return
            if term != self._command_term:
                self._command_term = term
                audit.before_commands(term)
            at, count = first - frames.first_index, sessions.new_upto(origins, first, last) - self.applied_index
            if not count:
                results, are_bytes = self._apply_once(first, term, origins, frames.payloads[at]), False
            else:
                # One leader wrote the whole span, so its commands are all of one format.
                apply = commands.apply if frames.kinds[at] == _COMMAND else commands.apply_format_1
                results, are_bytes = apply(first, term, sessions.time, frames.payloads[at : at + count])
                if results and are_bytes:
                    joined = b"".join(results)  # type: ignore[arg-type]  # they are all bytes
                    sessions.applied(origins, first, results, len(joined))
                    if self.application.compares_results:
                        sessions.tally.add(joined)
                elif results:
                    sessions.applied(origins, first, results, size_of(results))
                    self._count(first, results)
            if not results:
                return  # a long command continues in the next turn
            self.last_command = last = self.applied_index + len(results)
            self._advance(last)
            if self.pending.runs:
                self._replies += self.pending.applied(first, results, are_bytes=are_bytes)
            if last == upto or commands.is_turn_over:
                return

    def _apply_once(self, index: Index, term: Term, origins: Sequence[Origin], payload: bytes) -> list[Result]:
        """Apply a command unless it is a duplicate. Returns its result, or nothing if it paused."""
        origin = next(each for each in reversed(origins) if each.first_index <= index)
        number = index - origin.shift
        is_keyed = number >= KEYED_NUMBER_MIN and self.application.cluster_version >= VERSION_14
        known = self.sessions.first_result(origin.session, number)
        if is_keyed and known is None:
            known = self.sessions.key_conflict(origin.session, number)
        if known is not None:
            self.sessions.without_effect.add(index)
            return [known]
        results, _ = self._commands.apply(index, term, self.sessions.time, [payload])
        if results:
            if not is_keyed or uses_up_key(results[0]):
                self.sessions.late(origin.session, number, results[0])
            self._count(index, results)
        return results

    def _count(self, first: Index, results: Sequence[Result]) -> None:
        """Note the outcomes of commands, some of which may have failed."""
        application, sessions, start = self.application, self.sessions, first
        has_skipped = application.versioned is not None and application.versioned._replog_has_skipped()
        for index, result in enumerate(results, first):
            if isinstance(result, CommandError):
                sessions.without_effect.add(index)
                if has_skipped and result.kind == UnknownCall.__name__:  # its outcome is not known here
                    sessions.restart_tally(index)
                    start = index + 1
        sessions.tally.add(outcomes(start, results[start - first :], with_results=application.compares_results))

    def _apply_internal(self, index: Index, term: Term, kind: int, payload: bytes) -> None:
        """Apply an entry that is not a command."""
        if kind == EntryKind.MEMBERSHIP:
            self.membership = decode_membership(payload)
        elif kind == EntryKind.SYSTEM:
            version = decode_cluster_version(payload, f"log entry {index}")
            if version is not None:
                if self.application.cluster_version < VERSION_6 <= version:
                    self.sessions.restart_tally(index)  # before this version, each began at its own snapshot
                if version > self.application.cluster_version:
                    self.application.set_cluster_version(version, index)
                    if not self.sessions.code.version and (code_version := decode_code_version(payload)):
                        self._switch(index, CodeSwitch(version=code_version))
            elif payload.startswith(CODE_SWITCH):
                if not self.audit.may_switch(index, switch := CodeSwitch.decode(payload)):
                    self.is_stalled = True
                    return
                self._switch(index, switch)
            elif (floor := decode_recovery(payload)) is not None:
                self.application.after_recovery(floor, index)
            elif payload == END_SESSIONS:
                self.sessions.end_all()
                self.restored_at = index
            elif payload.startswith(CLOCK_RECORD):
                self.application.set_wall_clock(*decode_clock_record(payload), index)
            elif payload.startswith(VERSIONS):
                if self.application.announce(payload[len(VERSIONS) :], index):
                    self.last_command = index
                    self.audit.after_conversion(index)
            else:
                self.sessions.change(decode_changes(payload))
        elif kind == EntryKind.NO_OP:
            self.application.begin_term(term, index)
        self._advance(index)
        if kind == EntryKind.NO_OP:
            self.audit.after_term(term)

    def _switch(self, index: Index, switch: CodeSwitch) -> None:
        code = self.sessions.code
        if code.version != switch.version:
            if self.application.versioned is not None:
                self.application.versioned._replog_code_changed()
            self.application.code.review()
        if switch.drops_results:
            self.sessions.forget_results()
        code.put_in_force(switch, index)
        self.audit.after_switch()

    def _advance(self, index: Index) -> None:
        self.applied_index, self.applied_time = index, self.sessions.time
        if index == self.audit.stop:
            self.audit.at_stop(index, self.applied_time)


def _spans(frames: EntryFrames, begin: Index) -> Iterator[tuple[Index, Term, Sequence[Origin]]]:
    """Cut the entries from `begin` on where the term or time changes. Each part has its end."""
    terms, origins = frames.terms, frames.origins
    while begin <= frames.last_index:
        next_term = bisect_right(terms, begin, key=_FIRST_INDEX)
        start = end = bisect_right(origins, begin, key=_FIRST_INDEX) - 1
        while end < len(origins) and origins[end].time == origins[start].time:
            end += 1
        begin = origins[end].first_index if end < len(origins) else frames.last_index + 1
        if next_term < len(terms):
            begin = min(begin, terms[next_term][0])
        yield begin - 1, terms[next_term - 1][1], origins[start:end]
