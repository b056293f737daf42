"""Commands on their way into the log.

A leader frames them once, and gives the core only their range. Who proposed them then waits in
`replog.replica.pending.proposals`.

Commands have numbers, so that none is applied twice (`replog.replica.sessions`). A client sends its
own. Those that are proposed on this node get the next ones of the session of its term.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import chain
from typing import Final

from replog.config import NodeConfig
from replog.errors import Busy, MalformedMessage, NotLeader, ProposalTooLarge, ReplogError
from replog.raft.core import RaftCore
from replog.replica.apply import Applier
from replog.replica.clock import Clock
from replog.replica.effects import Fail, Waiter
from replog.replica.guards.quarantine import Quarantine
from replog.replica.inputs import Group
from replog.replica.log.entries import Entries
from replog.replica.sessions.format import Change, Operation, encode_changes
from replog.types import NO_NUMBERS, EntryId, EntryKind, Index, Numbers

_PAUSE_MS: Final = 1_000


class Proposals:
    def __init__(
        self,
        config: NodeConfig,
        core: RaftCore,
        entries: Entries,
        applier: Applier,
        quarantine: Quarantine,
        clock: Clock,
    ) -> None:
        self._unapplied_entries_max = config.unapplied_entries_max
        self._group_bytes_max = config.uncommitted_bytes_max
        """Of commands that are proposed together: they are all in memory, several times."""
        self._batch_bytes_max = config.append_bytes_max
        """Of groups that become one batch, so that it leaves in one message."""
        self._core = core
        self._entries = entries
        self._applier = applier
        self._quarantine = quarantine
        self._clock = clock
        self.screen: Callable[[Sequence[bytes]], Sequence[bytes]] | None = None
        """`BuiltInStateMachine.screen`, once the log has reached cluster version 3."""
        self._own = Numbers()
        """The next ones for what is proposed on this node, in the term that it leads."""
        self._settled: dict[int, int] = {}
        """By session: up to which number its client has everything.

        The log does not know it yet.
        """
        self._told: Index = 0
        """The entry that tells it; 0: there is none under way."""
        self._kept = 0
        """Results that were kept when the last one was applied."""
        self._untold_batches = 0
        """Batches of commands that were appended since the log was last told."""
        self._woken: Index = 0
        """The newest entry whose only purpose is that the time passes."""

    def propose(self, payloads: Sequence[bytes], waiters: list[Waiter]) -> Iterator[Fail]:
        """Append commands of which each has its own waiter."""
        numbers = self._append_own(payloads)
        if isinstance(numbers, Numbers):
            self._applier.pending.add(self._core.last_index - len(payloads) + 1, waiters, numbers, payloads)
        else:
            yield Fail(waiters, numbers, payloads)

    def propose_groups(self, groups: Sequence[Group]) -> Iterator[Fail]:
        """Append commands that have one waiter for each group.

        Groups whose numbers follow each other become one batch. So its framing, its way to the
        followers and its check there cost nothing for each group.
        """
        batch: list[Group] = []
        batch_bytes = 0
        for group in groups:
            payloads, waiter, _ = group
            size = sum(map(len, payloads))
            if size > self._group_bytes_max and len(payloads) > 1:
                yield Fail([waiter], ProposalTooLarge(size, self._group_bytes_max, "uncommitted_bytes_max"))
                continue
            if batch and (batch_bytes + size > self._batch_bytes_max or not _follows(batch[-1], group)):
                yield from self._propose_batch(batch)
                batch, batch_bytes = [], 0
            batch.append(group)
            batch_bytes += size
        if batch:
            yield from self._propose_batch(batch)

    def _propose_batch(self, groups: list[Group]) -> Iterator[Fail]:
        """Append groups whose numbers follow each other."""
        payloads, _, numbers = groups[0]
        if len(groups) > 1:
            payloads = list(chain.from_iterable([group[0] for group in groups]))
            if numbers is not None:
                numbers = numbers._replace(settled=max([group[2].settled for group in groups if group[2] is not None]))
        taken = self._append_own(payloads) if numbers is None else self._append_numbered(payloads, numbers)
        if not isinstance(taken, Numbers):
            yield Fail([waiter for _, waiter, _ in groups], taken)
            return
        index, number = self._core.last_index - len(payloads) + 1, taken.first
        for commands, waiter, _ in groups:
            theirs = taken if number == taken.first else taken._replace(first=number)
            self._applier.pending.add_group(index, len(commands), waiter, theirs)
            index += len(commands)
            number += len(commands)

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
        if numbers.opens and self._core.is_leader and session not in sessions:
            now = self._clock.now(self._core.term)
            change = Change(Operation.OPEN, session, numbers.drawn)
            refusal = sessions.refusal(session, numbers.drawn, now) or self._append(
                EntryKind.SYSTEM, [encode_changes([change])]
            )
            if refusal is not None:
                return refusal
        refusal = self._append(EntryKind.COMMAND, payloads, numbers)
        if refusal is not None:
            return refusal
        if numbers.settled and session in sessions:
            self._settled[session] = numbers.settled
        return numbers

    def _has_given(self, numbers: Numbers, count: int) -> bool:
        """Whether `count` commands that were proposed on this node have these numbers."""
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
        if self.screen is not None and kind is EntryKind.COMMAND:
            payloads = self.screen(payloads)
        frames = self._entries.encode(core.last_index + 1, core.term, kind, payloads, numbers)
        try:
            core.propose(count=frames.count, size_bytes=frames.size_bytes, frames=frames)
        except ReplogError as error:
            return error
        self._untold_batches += kind is EntryKind.COMMAND
        return None

    def announce(self, payload: bytes) -> EntryId:
        """Append a SYSTEM entry for `replog.replica.announcer`. Raises why nothing was appended."""
        refusal = self._append(EntryKind.SYSTEM, [payload])
        if refusal is not None:
            raise refusal
        return EntryId(self._core.term, self._core.last_index)

    def tick(self) -> None:
        """Tell the log what only its leader knows: what was settled, and that time passes."""
        self._settle()
        self._wake()

    def _settle(self) -> None:
        """Let the nodes forget results, when many have come since the last time."""
        applier = self._applier
        sessions = applier.sessions
        # The entry may be lost with an earlier term of this leader. Then the log may end before it.
        if self._told and applier.applied_index >= min(self._told, self._core.last_index):
            self._told, self._kept = 0, sessions.result_count
        self._kept = min(self._kept, sessions.result_count)
        has_many = sessions.result_count > self._kept + sessions.limits.untold_results
        if self._told or not (has_many or self._untold_batches > sessions.limits.untold_batches):
            return
        self._untold_batches = 0
        session, unused, *_ = self._own
        if session and session == self._core.term:  # those of an earlier term may be proposed again
            self._settled[session] = (applier.pending.first_number(session) or unused) - 1
        settled, self._settled = self._settled, {}
        changes = [Change(Operation.ACKNOWLEDGE, session, number) for session, number in settled.items()]
        if changes and self._append(EntryKind.SYSTEM, [encode_changes(changes)]) is None:
            self._told = self._core.last_index

    def _wake(self) -> None:
        """Append an entry when the state machine waits for the time, and for nothing else."""
        applier = self._applier
        wakes_at = applier.wakes_at()
        if wakes_at is None or applier.applied_index < min(self._woken, self._core.last_index):
            return
        # One that was woken in vain is woken again after a pause.
        due = wakes_at if wakes_at > applier.sessions.time else applier.sessions.time + _PAUSE_MS
        if self._clock.now(self._core.term) >= due and self._append(EntryKind.SYSTEM, [b""]) is None:
            self._woken = self._core.last_index

    def not_leader(self) -> NotLeader:
        """Where the leader is, as far as this node knows."""
        leader = self._core.leader
        if leader is None:
            return NotLeader()
        member = self._core.membership.members.get(leader)
        return NotLeader(leader, member.address if member is not None else None)


def _follows(group: Group, following: Group) -> bool:
    """Whether the numbers of `following` go on where those of `group` end."""
    payloads, _, before = group
    numbers = following[2]
    if before is None or numbers is None:
        return before is numbers  # both get the next ones of this node
    return (numbers.session, numbers.opens, numbers.first) == (
        before.session,
        before.opens,
        before.first + len(payloads),
    )
