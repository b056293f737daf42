"""Callers that wait for an entry to be applied: proposals, reads and membership changes."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from heapq import heapify, heappop, heappush

from msgspec import Struct

from replog.errors import OutcomeUnknown, ReplogError, Unavailable
from replog.raft.core import RaftCore
from replog.raft.ready import ReadReady
from replog.replica.effects import Fail, Reply, Resolve, Result, Waiter
from replog.replica.inputs import CommandGroup
from replog.replica.sessions.table import CLIENT_SESSION_MIN
from replog.types import EntryId, Index, Numbers


class Interrupted(OutcomeUnknown):
    """Leadership was lost before these commands were applied locally.

    They have sequence numbers, so they can safely be proposed again.
    """

    def __init__(self, reason: str, numbers: Numbers, waiters: Sequence[Waiter]) -> None:
        super().__init__(f"{reason}; it may yet be committed")
        self._numbers = numbers
        self._waiters = waiters
        self._positions: dict[int, int] = {}

    def numbers_of(self, waiter: Waiter) -> Numbers:
        """The sequence numbers of `waiter`'s commands, or empty ones without a session."""
        if not self._positions:
            self._positions = {id(each): position for position, each in enumerate(self._waiters)}
        session, first, *_ = self._numbers
        return Numbers(session, first + self._positions[id(waiter)]) if session else Numbers()


class _Run(Struct):
    """The pending entries of a `CommandGroup`: those after `after_index`, up to `last_index`."""

    after_index: Index
    last_index: Index
    waiter: Waiter
    numbers: Numbers
    commands: Sequence[bytes]
    """Only of individual callers, and like their `numbers` only the pending ones."""
    results: list[Result]
    """A single waiter's results so far."""


class PendingProposals:
    """Runs of proposals in log order, so that there is no per-entry cost.

    All belong to the leader's current term, and are interrupted when it loses leadership.
    Invariant: runs ascend without overlap, and each ends after the applied index.
    """

    def __init__(self) -> None:
        self.runs: deque[_Run] = deque()
        self._interrupted: tuple[int, int] = (0, 0)
        """This node's latest session with interrupted commands, and their lowest number.

        Their outcome is unknown, so they may be proposed again.
        """

    def __len__(self) -> int:
        """The number of pending entries."""
        return sum(run.last_index - run.after_index for run in self.runs)

    def add(self, index: Index, numbers: Numbers, groups: Sequence[CommandGroup]) -> None:
        """`groups` were appended after `index`, with consecutive `numbers`."""
        count = 0
        for commands, waiter, _ in groups:
            if count:
                index, numbers = index + count, numbers._replace(first=numbers.first + count)
            count = len(commands)
            self.runs.append(_Run(index, index + count, waiter, numbers, commands if type(waiter) is list else (), []))

    def applied(self, first_index: Index, results: list[Result], *, are_bytes: bool = False) -> list[Reply | Resolve]:
        """The replies that are complete now that the commands from `first_index` on gave `results`.

        `are_bytes`: whether no result is an error.
        """
        runs, base = self.runs, first_index - 1
        last_index = base + len(results)
        replies: list[Reply | Resolve] = []
        while runs and (run := runs[0]).after_index < last_index:
            assert run.after_index >= base
            part = results[run.after_index - base : run.last_index - base]
            if run.last_index <= last_index:
                runs.popleft()
                replies.append(
                    Reply(run.waiter, part, are_bytes) if run.commands else Resolve([run.waiter], run.results + part)
                )
            elif run.commands:
                count = len(part)
                replies.append(Reply(run.waiter[:count], part, are_bytes))
                del run.waiter[:count]
                run.commands, run.numbers = run.commands[count:], run.numbers._replace(first=run.numbers.first + count)
            else:
                run.results += part
            run.after_index = last_index
        return replies

    def interrupt(self, reason: str) -> Iterator[Fail]:
        """Fail all pending proposals with `Interrupted`."""
        runs, self.runs = self.runs, deque()
        for run in runs:
            waiters = run.waiter if run.commands else [run.waiter]
            session, first, *_ = run.numbers
            if self._interrupted[0] < session < CLIENT_SESSION_MIN:
                self._interrupted = session, first
            yield Fail(waiters, Interrupted(reason, run.numbers, waiters), run.commands)

    def first_number(self, session: int) -> int | None:
        """The lowest number in `session` that is pending or may be retried."""
        if session == self._interrupted[0]:
            return self._interrupted[1]
        return next((run.numbers.first for run in self.runs if run.numbers.session == session), None)


class PendingReads:
    """Resolves or fails each waiter exactly once."""

    def __init__(self) -> None:
        self.fresh_tick: int | None = None
        """The start tick of the latest completed read, at which the state was known to be
        current.
        """
        self._contexts: dict[int, tuple[list[Waiter], int]] = {}
        """Reads whose index is not confirmed yet, and the tick at which they began."""
        self._reads: list[tuple[Index, int, list[Waiter], int]] = []
        """Heap of reads whose index is confirmed and not applied yet."""
        self._changes: list[tuple[EntryId, Waiter]] = []
        self.next_context = 1

    def __bool__(self) -> bool:
        return bool(self._contexts or self._reads or self._changes)

    def begin_read(self, waiters: list[Waiter], verb: Callable[[int], None], now_ticks: int) -> Iterator[Fail]:
        """Request a read index from the core through `verb`, shared by all `waiters`."""
        try:
            verb(self.next_context)
        except ReplogError as error:
            yield Fail(waiters, error)
        else:
            self.add(waiters, now_ticks)

    def add(self, waiters: list[Waiter], now_ticks: int) -> None:
        """Register `waiters` for the read that the core has just started as `next_context`."""
        self._contexts[self.next_context] = (waiters, now_ticks)
        self.next_context += 1

    def confirmed(self, reads: Sequence[ReadReady], applied_index: Index = -1) -> list[Resolve | Fail]:
        """Process the core's confirmed or failed reads.

        Those up to `applied_index` are resolved now, and the rest by `release`.
        """
        effects: list[Resolve | Fail] = []
        for read in reads:
            pending = self._contexts.pop(read.context, None)
            if pending is None:
                continue
            waiters, began = pending
            if read.index is None:
                error = Unavailable("the read could not be confirmed by a leader; try again")
                effects.append(Fail(waiters, error))
            elif read.index <= applied_index:
                effects.append(self._answer(waiters, read.index, began))
            else:
                heappush(self._reads, (read.index, read.context, waiters, began))
        return effects

    def _answer(self, waiters: list[Waiter], index: Index, began: int) -> Resolve:
        if self.fresh_tick is None or began > self.fresh_tick:
            self.fresh_tick = began
        return Resolve(waiters, index)

    def add_change(self, entry_id: EntryId, waiter: Waiter) -> None:
        """`waiter` waits until the change at `entry_id` is applied."""
        self._changes.append((entry_id, waiter))

    @property
    def highest_index(self) -> Index:
        """The index that the state must reach for all confirmed reads; 0 if there is none."""
        return max((index for index, *_ in self._reads), default=0)

    def has_reached(self, applied_index: Index) -> bool:
        """Whether a confirmed read could be answered at `applied_index`."""
        return bool(self._reads) and self._reads[0][0] <= applied_index

    def release(self, readable_index: Index, applied_index: Index, core: RaftCore) -> Iterator[Resolve | Fail]:
        """Answer the reads whose index is readable, and the changes that are applied."""
        while self._reads and self._reads[0][0] <= readable_index:
            index, _, waiters, began = heappop(self._reads)
            yield self._answer(waiters, index, began)
        if self._reads and core.is_cut_off:
            yield from self._fail_reads_behind(core.committed_index)
        if self._changes:
            yield from self._release_changes(applied_index, core)

    def _release_changes(self, applied_index: Index, core: RaftCore) -> Iterator[Resolve | Fail]:
        """A change is done when its own entry is applied, and not another leader's at its index."""
        pending: list[tuple[EntryId, Waiter]] = []
        for entry_id, waiter in self._changes:
            held = core.holds(entry_id)
            unknown = ""
            if held is None:
                unknown = "a snapshot replaced that part of the log, so its outcome is unknown"
            elif not held:
                unknown = "another leader's entry has replaced it here"
            elif entry_id.index > core.committed_index and not core.is_leader:
                unknown = "leadership was lost before it was committed here"
            if unknown:
                what = f"the change at index {entry_id.index} of term {entry_id.term}"
                yield Fail([waiter], OutcomeUnknown(f"{what}: {unknown}; check the membership before retrying"))
            elif entry_id.index <= applied_index:
                yield Resolve([waiter], entry_id)
            else:
                pending.append((entry_id, waiter))
        self._changes = pending

    def _fail_reads_behind(self, committed_index: Index) -> Iterator[Fail]:
        """Fail the reads beyond `committed_index`, which no leader can now deliver."""
        lost = [read for read in self._reads if read[0] > committed_index]
        self._reads = [read for read in self._reads if read[0] <= committed_index]
        heapify(self._reads)
        for index, _, waiters, _ in lost:
            yield Fail(
                waiters,
                Unavailable(f"entry {index} has not arrived, and no leader is reachable; try again"),
            )

    def forget_freshness(self) -> None:
        self.fresh_tick = None

    def fail_reads(self, error: ReplogError) -> Iterator[Fail]:
        """Fail all reads with `error`. Membership changes stay pending."""
        for waiters in [
            *(waiters for waiters, _ in self._contexts.values()),
            *(waiters for _, _, waiters, _ in self._reads),
        ]:
            yield Fail(waiters, error)
        self._contexts.clear()
        self._reads.clear()

    def fail(self, error: ReplogError) -> Iterator[Fail]:
        """The node is stopping: fail reads with `error`, and changes with `OutcomeUnknown`."""
        changes, self._changes = self._changes, []
        if changes:
            unknown = OutcomeUnknown("the node stopped before the change was applied here")
            unknown.__cause__ = error
            yield Fail([waiter for _, waiter in changes], unknown)
        yield from self.fail_reads(error)
