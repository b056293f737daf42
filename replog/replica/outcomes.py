"""Detects a command that failed on this node alone, even if the node restarts in between.

State digests (`replog.replica.guards.state_digest`) miss that case: a restarted node has no digest
of the interval that it applied only in part, while its snapshot or its durable state machine keeps
the damage. So a node records the commands that failed here (`replog.storage.suspects`), and asks
the voters for their outcome. If a majority succeeded, this node has diverged, and is repaired like
any other (`replog.replica.guards.state_repair`).

The same file remembers a divergence until it is repaired.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from replog.raft.core import RaftCore
from replog.replica.apply import Applier
from replog.replica.effects import Effect, Send
from replog.replica.guards.state_repair import StateRepair
from replog.replica.messages import OutcomeQuery, OutcomeReply
from replog.storage.suspects import FAILED_MAX, Suspects, SuspectsFile
from replog.types import Index, NodeId, Term

_ASK_TICKS: Final = 10


class Outcomes:
    def __init__(
        self,
        node_id: NodeId,
        core: RaftCore,
        applier: Applier,
        state_repair: StateRepair,
        file: SuspectsFile | None,
        *,
        is_durable: bool,
        understands: Callable[[NodeId], bool],
    ) -> None:
        """`is_durable`: the state machine has its own storage.

        `understands` says whether a peer is connected and knows these messages.
        """
        self._node_id = node_id
        self._core = core
        self._applier = applier
        self._state_repair = state_repair
        self._file = file
        self._is_durable = is_durable
        self._understands = understands
        self._stored = file.load() if file is not None else Suspects()
        # Later commands are applied again, and may succeed this time.
        self._failed = [index for index in self._stored.failed if index <= applier.applied_index]
        self._replies: dict[NodeId, OutcomeReply] = {}
        self._ask_tick = 0
        self._known_after = applier.applied_index if is_durable else 0
        """The session table lacks the failures of a durable state machine before its restart."""
        others = tuple(sorted(core.membership.all_voters - {node_id}))
        if self._stored.diverged_index and applier.applied_index and others:
            state_repair.diverged(self._stored.diverged_index, others)

    def note_failures(self) -> None:
        """Take over the applier's new failures."""
        failed, self._applier.new_failures = self._applier.new_failures, []
        if self._core.membership.all_voters != {self._node_id}:
            self._failed = [*self._failed, *failed][-FAILED_MAX:]
            if self._is_durable:
                self.save()  # otherwise only a snapshot preserves the damage, and that takes longer

    def restored(self, index: Index) -> None:
        """The state was replaced by another node's snapshot at `index`."""
        self._failed = []
        self._known_after = index if self._is_durable else 0
        self.save()

    def save(self) -> None:
        suspects = Suspects(tuple(self._failed), self._state_repair.wrong_since or 0)
        if suspects != self._stored and self._file is not None:
            self._stored = suspects
            self._file.store(suspects)

    def tick(self, now_ticks: int) -> Iterator[Effect]:
        if self._failed or self._state_repair.wrong_since is not None or any(self._stored):
            self.save()
        if not self._failed or now_ticks < self._ask_tick or self._state_repair.wrong_since is not None:
            return
        self._ask_tick = now_ticks + _ASK_TICKS
        term, indexes = self._durable_term(), tuple(self._failed)
        voters = filter(self._understands, sorted(self._core.membership.all_voters))
        queries = [OutcomeQuery(source=self._node_id, target=node, term=term, indexes=indexes) for node in voters]
        if queries:
            yield Send(queries)

    def _durable_term(self) -> Term:
        """The term for a message. The current one may not be on the disk yet."""
        return self._core.term_at(self._applier.applied_index) or 0

    def answer(self, query: OutcomeQuery) -> Iterator[Effect]:
        """Tell a peer how its failed commands ended here."""
        without_effect = self._applier.sessions.without_effect
        known_after = max(self._known_after, without_effect.complete_from)
        applied = [index for index in query.indexes if index <= self._applier.applied_index]
        known = [index for index in applied if index > known_after]
        if not applied:
            return
        reply = OutcomeReply(
            source=self._node_id,
            target=query.source,
            term=self._durable_term(),
            succeeded=tuple(index for index in known if index not in without_effect),
            failed=tuple(index for index in known if index in without_effect),
            forgotten=tuple(index for index in applied if index <= known_after),
        )
        yield Send([reply])

    def receive(self, reply: OutcomeReply) -> Iterator[Effect]:
        """Decide each failed command for which a majority has succeeded, or no longer can."""
        voters = self._core.membership.all_voters
        self._replies = {node: each for node, each in {**self._replies, reply.source: reply}.items() if node in voters}
        succeeded = {node: frozenset(each.succeeded) for node, each in sorted(self._replies.items())}
        excluded = [frozenset((*each.failed, *each.forgotten)) for each in self._replies.values()]
        majority, others = len(voters) // 2 + 1, len(voters - {self._node_id})
        self._failed = [index for index in self._failed if others - sum(index in each for each in excluded) >= majority]
        for index in self._failed:
            right = tuple(node for node, indexes in succeeded.items() if index in indexes)
            if len(right) >= majority and self._state_repair.wrong_since is None:
                yield from self._state_repair.outvoted(index, right, self._applier.applied_index)
                self.save()
                return
