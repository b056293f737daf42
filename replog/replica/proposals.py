"""Appends proposed commands to the log.

The leader frames them once, and gives the core only their range. The callers then wait in
`replog.replica.pending`.

Sequence numbers make commands exactly-once (`replog.replica.sessions`). Remote clients supply their
own, and local proposals use the session of the leader's term.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import chain
from typing import Final

from replog.cluster_version import NEWEST_VERSION
from replog.errors import Busy, DiskFull, MalformedMessage, NotLeader, ProposalTooLarge, ReplogError, StateMachineFailed
from replog.raft.ready import EntriesToWrite
from replog.replica.admission.admission import Admission
from replog.replica.audit.trust import Use
from replog.replica.context import ReplicaContext
from replog.replica.disk_space import SpaceGuard
from replog.replica.effects import Fail
from replog.replica.inputs import CommandGroup
from replog.replica.log.clock_records import ClockRecords
from replog.replica.sessions.format import VERSIONS, SessionChange, SessionOperation, encode_changes
from replog.replica.sessions.order import LoggedNumbers
from replog.replica.sessions.table import KEYED_NUMBER_MIN
from replog.replica.state import ReplicatedState
from replog.statemachine import ScreensCommands
from replog.storage.codec import encode_membership
from replog.types import MISSING_PREDECESSOR, NO_NUMBERS, EntryFrames, EntryId, EntryKind, Index, Numbers

_PAUSE_MS: Final = 1_000
_FRAME_BYTES_MAX: Final = 64
"""An upper bound on what an entry takes in the log beside its payload."""
_HELD_COMMAND_BYTES: Final = 256
"""The memory that a waiting caller takes beside its command."""


class Proposals:
    def __init__(
        self,
        context: ReplicaContext,
        state: ReplicatedState,
        space: SpaceGuard,
        admission: Admission,
        clock_records: ClockRecords | None,
    ) -> None:
        """`clock_records` is None unless the state machine needs the wall clock."""
        config = context.config
        self._unapplied_entries_max = config.unapplied_entries_max
        self._group_bytes_max = config.uncommitted_bytes_max
        """The limit on one group, which is held in memory several times over."""
        self._batch_bytes_max = config.append_bytes_max
        """The limit on groups that are merged into a batch, so that it fits one message."""
        self._core = context.core
        self._entries = context.log
        self._applier = state.applier
        self._application = state.application
        self._quarantine = state.quarantine
        self._clock = context.log.clock
        self._space = space
        self._auditor = state.auditor
        self._trust = state.trust
        self._served_version = state.served_version
        self.is_paused = False
        """The log must stand still for a change of code (`replog.replica.rollout`)."""
        self.held: list[Sequence[CommandGroup]] = []
        """The batches that wait for that pause, a leader that decides, or the cluster version."""
        self._held_bytes = 0
        self._screen: Callable[[Sequence[bytes]], Sequence[bytes]] | None = None
        """`ScreensCommands.screen`. replog's own implementations need cluster version 3."""
        self._entry_bytes_max = context.cluster.entry_bytes_max
        if state.application.may_change and not _has_built_in_screen(state.application.state_machine):
            self.begin_screening()
        self._admission = admission
        self._capabilities = context.capabilities
        self._clock_records = clock_records
        self._own = Numbers()
        """The next sequence numbers for local proposals in the current term."""
        self._logged = LoggedNumbers(state.applier.sessions)
        self._settled: dict[int, int] = {}
        """By session: the client's acknowledged number, not yet recorded in the log."""
        self._recording: Index = 0
        """The index of the pending entry that records acknowledgements, or 0."""
        self._kept = 0
        """The number of cached results when the last such entry was applied."""
        self._unrecorded_batches = 0
        """The batches appended since acknowledgements were last recorded."""
        self._woken: Index = 0
        """The latest entry that only advances the cluster time."""

    def propose(self, groups: Sequence[CommandGroup]) -> list[Fail]:
        """Append groups whose numbers follow each other, as one batch."""
        may_wait = (
            self.is_paused
            or not self._auditor.barrier
            or self._application.code.is_switch_due
            or self._application.cluster_version < NEWEST_VERSION
        )
        if self.held or (may_wait and self.must_hold):
            return self._hold(groups)
        payloads, _, numbers = groups[0]
        if len(groups) > 1:
            payloads = list(chain.from_iterable([group[0] for group in groups]))
            if numbers is not None:
                numbers = numbers._replace(settled=max([group[2].settled for group in groups if group[2] is not None]))
        taken = self._append_own(payloads) if numbers is None else self._append_numbered(payloads, numbers)
        if isinstance(taken, Numbers):
            self._applier.pending.add(self._core.last_index - len(payloads), taken, groups)
            return []
        # Some of the commands may free space, or pass their screening.
        if isinstance(taken, DiskFull | StateMachineFailed) and len(requests := _separate(groups)) > 1:
            return [fail for each in requests for fail in self.propose([each])]
        if isinstance(taken, DiskFull):
            self._space.count_refused(len(payloads))
        return _failures(groups, taken)

    def pause(self) -> None:
        self.is_paused = True

    def resume(self) -> None:
        self.is_paused = False

    @property
    def _is_waiting(self) -> bool:
        """Whether commands wait, and other entries keep the last time.

        No timer may fire between a digest and its entry, under code that is not in force, or under
        a cluster version that is not served.
        """
        if self._application.cluster_version < NEWEST_VERSION and self._served_version.holds_commands():
            return True
        return self.is_paused or not self._trust.allows(Use.PROPOSE)

    @property
    def must_hold(self) -> bool:
        return self._is_waiting and self._core.is_leader and self._quarantine.reason() is None

    def _hold(self, groups: Sequence[CommandGroup]) -> list[Fail]:
        if self._held_bytes > self._group_bytes_max:
            return _failures(
                groups, Busy("bytes that wait for a change of code or version", self._held_bytes, self._group_bytes_max)
            )
        self._held_bytes += sum(_HELD_COMMAND_BYTES + len(each) for group in groups for each in group[0])
        self.held.append(groups)
        return []

    def release(self, error: ReplogError | None = None) -> Iterator[Fail]:
        """Propose the held batches unless they must wait longer, or fail them with `error`."""
        if error is None and self.must_hold:
            return
        held, self.held, self._held_bytes = self.held, [], 0
        for groups in held:
            yield from self.propose(groups) if error is None else _failures(groups, error)

    def propose_groups(self, groups: Sequence[CommandGroup]) -> Iterator[Fail]:
        """Append groups of commands, each with one waiter.

        Groups with consecutive numbers are merged into one batch, so framing, replication and
        verification have no per-group cost.
        """
        batch: list[CommandGroup] = []
        batch_bytes = 0
        for group in groups:
            payloads, waiter, _ = group
            size = sum(map(len, payloads))
            if size > self._group_bytes_max and len(payloads) > 1:
                yield Fail([waiter], ProposalTooLarge(size, self._group_bytes_max, "uncommitted_bytes_max"))
                continue
            if batch and (batch_bytes + size > self._batch_bytes_max or not _follows(batch[-1], group)):
                yield from self.propose(batch)
                batch, batch_bytes = [], 0
            batch.append(group)
            batch_bytes += size
        if batch:
            yield from self.propose(batch)

    def _append_own(self, payloads: Sequence[bytes]) -> Numbers | ReplogError:
        """The numbers that the commands got, or why nothing was appended."""
        term = self._core.term
        numbers = self._own if self._own.session == term else Numbers(term, 1)
        refusal = self._append(EntryKind.COMMAND, payloads, numbers)
        if refusal is not None:
            return refusal
        self._own = Numbers(term, numbers.first + len(payloads))
        return numbers

    def _append_numbered(self, payloads: Sequence[bytes], numbers: Numbers) -> Numbers | ReplogError:
        sessions, session = self._applier.sessions, numbers.session
        if self._core.is_leader and session == self._core.term and not self._has_given(numbers, len(payloads)):
            return MalformedMessage(f"session {session} belongs to the leader, which never issued {numbers.first}")
        highest = self._logged.highest(session, self._core.term)
        is_ordered = numbers.is_ordered and self._core.is_leader
        has_gap = is_ordered and numbers.first - 1 > highest
        # A full disk causes a gap with each refusal. Neither the entry that would close the gap nor
        # the wait for the predecessor is of use to commands that are refused next.
        if has_gap and (no_space := self._lack_of_space(payloads)) is not None:
            return no_space
        if is_ordered and numbers.after > highest:
            return Busy(MISSING_PREDECESSOR, numbers.after, highest)
        if numbers.opens and self._core.is_leader and session not in sessions:
            now = self._clock.now(self._core.term)
            change = SessionChange(SessionOperation.OPEN, session, numbers.drawn)
            is_restored = bool(self._applier.membership.origin)
            refusal = (
                sessions.refusal(session, numbers.drawn, now, is_restored=is_restored)
                or (sessions.key_refusal(now) if numbers.first >= KEYED_NUMBER_MIN else None)
                or self._append(EntryKind.SYSTEM, [encode_changes([change])])
            )
            if refusal is not None:
                return refusal
        if has_gap:
            change = SessionChange(SessionOperation.ABANDON, session, numbers.first - 1)
            if (refusal := self._append(EntryKind.SYSTEM, [encode_changes([change])])) is not None:
                return refusal
        refusal = self._append(EntryKind.COMMAND, payloads, numbers)
        if refusal is not None:
            return refusal
        self._logged.appended(session, max(highest, numbers.first + len(payloads) - 1), self._core.last_index)
        if numbers.settled and session in sessions:
            self._settled[session] = numbers.settled
        return numbers

    def _lack_of_space(self, payloads: Sequence[bytes]) -> ReplogError | None:
        """Predict the refusal of `_append` for lack of space, without framing the commands."""
        size_bytes = sum(map(len, payloads)) + _FRAME_BYTES_MAX * (len(payloads) + 2)
        return self._space.refusal(payloads, size_bytes) if size_bytes > self._space.budget_bytes else None

    def _has_given(self, numbers: Numbers, count: int) -> bool:
        """Whether this node has issued these `count` numbers to local proposals."""
        return self._own.session == numbers.session and numbers.first + count <= self._own.first

    def _append(self, kind: EntryKind, payloads: Sequence[bytes], numbers: Numbers = NO_NUMBERS) -> ReplogError | None:
        """None, or why nothing was appended."""
        core = self._core
        if not core.is_leader:
            return self.not_leader()
        unapplied = self._applier.unapplied_entries
        if unapplied > self._unapplied_entries_max:
            return Busy("committed but unapplied entries", unapplied, self._unapplied_entries_max)
        doubt = self._quarantine.reason()
        if doubt is not None:
            return doubt
        if self._clock_records is not None and (refusal := self._record_clock(self._clock_records, kind, payloads)):
            return refusal
        unlogged_bytes = 0
        if self._screen is not None and kind is EntryKind.COMMAND:
            try:
                payloads = self._screen(payloads)
            except StateMachineFailed as failure:
                return failure.with_traceback(None)
            # A copy costs half as much as data in a command, since it is not in the log too.
            unlogged_bytes = self._applier.application.hooks.space._replog_copied_bytes // 2
        keeps_time = kind is not EntryKind.COMMAND and self._is_waiting
        frames = self._entries.encode(core.last_index + 1, core.term, kind, payloads, numbers, keeps_time=keeps_time)
        size_bytes, space = frames.size_bytes + unlogged_bytes, self._space
        if (
            not space.spend(size_bytes)
            and kind is EntryKind.COMMAND
            and (no_space := space.refusal(payloads, size_bytes)) is not None
        ):
            return no_space
        try:
            core.propose(count=frames.count, size_bytes=frames.size_bytes, frames=frames)
        except ReplogError as error:
            # The traceback leads to the callers' frames, which keep the error. That cycle would
            # hold the refused commands until a collection, and those are rare in a server.
            return error.with_traceback(None)
        if unlogged_bytes:
            space.note_unlogged(core.last_index, unlogged_bytes)
        self._unrecorded_batches += kind is EntryKind.COMMAND
        return None

    def encode_own(self, entry: EntriesToWrite) -> EntryFrames:
        """Encode an entry that the core has created: a membership, or the first of a term."""
        term, membership = entry.terms[0][1], entry.membership
        payload = encode_membership(membership) if membership is not None else self._admission.begin_term(term)
        return self._entries.encode(entry.first_index, term, entry.kind, [payload], keeps_time=self._is_waiting)

    def begin_screening(self) -> None:
        if isinstance(machine := self._application.state_machine, ScreensCommands):
            guarded = partial(self._application.screen, entry_bytes_max=self._entry_bytes_max)
            self._screen = machine.screen if _has_built_in_screen(machine) else guarded

    def _record_clock(self, records: ClockRecords, kind: EntryKind, payloads: Sequence[bytes]) -> ReplogError | None:
        """Besides commands, an announcement can run a migration, and an empty entry a timer."""
        term, runs_application = self._core.term, kind is EntryKind.COMMAND or payloads[0][:1] in (VERSIONS, b"")
        if not runs_application or (record := records.due(term, self._clock.now(term))) is None:
            return None
        if (refusal := self._append(EntryKind.SYSTEM, [record])) is None:
            records.appended(term, record)
        return refusal

    def announce(self, payload: bytes) -> EntryId:
        """Append a SYSTEM entry. Raises why it was refused."""
        refusal = self._append(EntryKind.SYSTEM, [payload])
        if refusal is not None:
            raise refusal
        return EntryId(self._core.term, self._core.last_index)

    def tick(self) -> None:
        """Log what only the leader knows: clients' acknowledgements, and the passage of time."""
        self._logged.forget_applied(self._applier.applied_index)
        if not self.must_hold:
            self._settle()
            self._wake()

    def _settle(self) -> None:
        """Log the clients' acknowledgements once many results are cached, so that nodes drop
        them.
        """
        applier = self._applier
        sessions = applier.sessions
        # The entry may have been truncated after an earlier term, so the log may end before it.
        if self._recording and applier.applied_index >= min(self._recording, self._core.last_index):
            self._recording, self._kept = 0, sessions.result_count
        self._kept = min(self._kept, sessions.result_count)
        has_many = sessions.result_count > self._kept + sessions.limits.unrecorded_results
        if self._recording or not (has_many or self._unrecorded_batches > sessions.limits.unrecorded_batches):
            return
        self._unrecorded_batches = 0
        session, unused, *_ = self._own
        if session and session == self._core.term:  # those of earlier terms may be retried
            self._settled[session] = (applier.pending.first_number(session) or unused) - 1
        settled, self._settled = self._settled, {}
        changes = [SessionChange(SessionOperation.ACKNOWLEDGE, session, number) for session, number in settled.items()]
        if changes and self._append(EntryKind.SYSTEM, [encode_changes(changes)]) is None:
            self._recording = self._core.last_index

    def _wake(self) -> None:
        """Append an empty entry at the state machine's `wakes_at` time, and regularly before it."""
        applier = self._applier
        wakes_at = applier.application.wakes_at()
        if wakes_at is None or applier.applied_index < min(self._woken, self._core.last_index):
            return
        clock, term = self._clock, self._core.term
        if wakes_at <= applier.sessions.time:  # the last wake-up had no effect
            is_due = clock.now(term) >= applier.sessions.time + _PAUSE_MS
        else:  # a distant timer must not use up the reserve of a full disk
            is_due = clock.now(term) >= wakes_at or (self._space.budget_bytes > 0 and clock.is_record_due(term))
        if is_due and self._append(EntryKind.SYSTEM, [b""]) is None:
            self._woken = self._core.last_index

    def extend_to(self, index: Index) -> None:
        """Append an empty entry if the log ends before `index`, which a snapshot must reach."""
        if self._core.last_index < index:
            self._append(EntryKind.SYSTEM, [b""])

    def not_leader(self) -> NotLeader:
        """A `NotLeader` error that names the leader, if it is known."""
        leader = self._core.leader
        if leader is None:
            return NotLeader()
        return NotLeader(leader, self._admission.routes.address_of(leader))


def _failures(groups: Sequence[CommandGroup], error: ReplogError) -> list[Fail]:
    return [
        Fail(waiter, error, commands) if type(waiter) is list else Fail([waiter], error)
        for commands, waiter, _ in groups
    ]


def _separate(groups: Sequence[CommandGroup]) -> Sequence[CommandGroup]:
    """One group for each caller."""
    commands, waiters, _ = groups[0]
    if type(waiters) is not list:
        return groups
    return [([command], [waiter], None) for command, waiter in zip(commands, waiters, strict=True)]


def _follows(group: CommandGroup, following: CommandGroup) -> bool:
    """Whether the numbers of `following` directly follow those of `group`."""
    payloads, _, before = group
    numbers = following[2]
    if before is None or numbers is None:
        return before is numbers  # both use this node's session
    return (numbers.session, numbers.opens, numbers.is_ordered, numbers.first) == (
        before.session,
        before.opens,
        before.is_ordered,
        before.first + len(payloads),
    )


def _has_built_in_screen(machine: object) -> bool:
    return isinstance(machine, ScreensCommands) and str(getattr(machine.screen, "__module__", "")).startswith("replog.")
