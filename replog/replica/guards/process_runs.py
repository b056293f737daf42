"""Detects a data directory that was rolled back to an older copy of itself.

Such a node has forgotten votes and acknowledgements, but still has the right incarnation
(`replog.replica.guards.incarnations`). Three things reveal it::

    its files   a copied file has a different file number (`replog.storage.hard_state`)
    its runs    each process start is counted and gets a random key. A peer that has seen run 7
                accepts run 8 only if it descends from that same run 7
    its log     the leader knows what the node acknowledged in this term, and the hard state
                periodically records the end of the log

The last two cover rollbacks of a whole disk, such as a virtual machine's snapshot. Each node
persists its peers' latest runs, so the check survives restarts.

A node that learns of such a loss immediately takes a new incarnation, and rejoins as a learner,
like a wiped node. A rollback goes undetected only if no reachable node has seen a later run of it
or has been the leader since.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from replog.raft.core import RaftCore
from replog.storage.interface import Recovered, Write
from replog.storage.process_runs import DurableHistory, PeerRun, Run
from replog.types import Index, NodeId

_NOTE_END_MS: Final = 10_000
"""How often the hard state records the end of a growing log."""


def _ignore(_incarnation: int) -> None:
    return


class ProcessRuns:
    """This node's history, and the latest run of each peer."""

    def __init__(self, core: RaftCore, found: Recovered, *, tick_ms: int) -> None:
        self._core = core
        self._run = found.run
        self._maybe_promised = max(found.maybe_promised, found.salvaged_upto)
        self._met = {one.node: one for one in found.met}
        self._unsaved: dict[NodeId, PeerRun] = {}
        """Peers' runs that are not yet persisted."""
        self._noted_end: Index = found.last_index
        """The end of the log as recorded in the hard state."""
        self._note_end_every_ticks = _NOTE_END_MS // tick_ms
        self._note_end_tick = 0
        self._is_end_due = False
        self.restored = ""
        """Why this directory needs a new incarnation; empty if it does not."""
        self._is_renumbered = False
        self.on_renumbered: Callable[[int], None] = _ignore
        """Called with the new incarnation, before this node sends anything else."""

    def own(self) -> DurableHistory:
        """The history that this node presents in handshakes."""
        return DurableHistory(self._run, self._core.term, max(self._core.last_index, self._maybe_promised))

    def broken_promise(self, node: NodeId, incarnation: int, shown: DurableHistory) -> tuple[str, str, str] | None:
        """Evidence that `node` was rolled back, as (field, found, expected).

        Returns None, and records its run, if there is none.
        """
        met = self._met.get(node)
        run = shown.run
        if met is not None and met.incarnation == incarnation:
            if not run.follows(met.run):
                return "run", _name(run), f"{_name(met.run)} or one that follows it"
            if run.number == met.run.number:
                return None  # it has not restarted, so it has lost nothing
        forgotten = self._forgotten(node, shown)
        if forgotten is None and run.keys:
            self._met[node] = self._unsaved[node] = PeerRun(node, incarnation, Run(run.number, run.keys[:1]))
        return forgotten

    def _forgotten(self, node: NodeId, shown: DurableHistory) -> tuple[str, str, str] | None:
        """Like `broken_promise`, for the entries that `node` has acknowledged to this leader.

        A follower with a higher term is exempt, since it may have truncated them legitimately.
        """
        core = self._core
        if not core.is_leader or shown.term > core.term:
            return None
        acknowledged = next((peer.match_index for peer in core.status().peers if peer.node == node), 0)
        if not acknowledged or (shown.term == core.term and shown.last_index >= acknowledged):
            return None
        return "acknowledged", f"index {shown.last_index}, term {shown.term}", f"index {acknowledged}, term {core.term}"

    def tick(self, now_ticks: int) -> None:
        """Periodically schedule recording the end of a growing log."""
        end = self._core.persisted_index
        if now_ticks >= self._note_end_tick and end > self._noted_end:
            self._note_end_tick = now_ticks + self._note_end_every_ticks
            self._noted_end = end
            self._is_end_due = True

    @property
    def has_notes(self) -> bool:
        """Whether the next write must carry metadata from `add_notes`."""
        return self._is_end_due or bool(self._unsaved)

    def add_notes(self, write: Write) -> Write:
        """Add the metadata for rollback detection to `write`.

        It is thus durable before the votes and acknowledgements that follow that write.
        """
        met, self._unsaved = tuple(self._unsaved.values()), {}
        is_end_due, self._is_end_due = self._is_end_due, False
        led_term = self._core.term if self._core.is_leader else 0
        return replace(write, met=met, record_durable_index=is_end_due, led_term=led_term)

    def on_restored(self, node: NodeId, reason: str) -> None:
        """The verified member `node` reports that this directory was rolled back.

        A sole voter keeps its incarnation: no other node could lead, so they follow its log.
        """
        core = self._core
        is_only_voter = core.membership.all_voters == {core.status().node}
        if not self._is_renumbered and not is_only_voter:
            self.restored = f"{node}: {reason}"

    def renumbered(self, incarnation: int) -> None:
        """The directory's new incarnation is durable."""
        self.restored, self._is_renumbered = "", True
        self.on_renumbered(incarnation)

    def last_met(self, node: NodeId) -> int:
        """The number of the latest known run of `node`, or 0."""
        return self._met[node].run.number if node in self._met else 0

    def after(self, number: int) -> Run:
        """This run, numbered so that it follows any run up to `number`."""
        return Run(max(number, self._run.number) + 1, self._run.keys[:1])

    def reclaimed(self, incarnation: int, run: Run) -> None:
        """The directory has durably resumed its former incarnation, as this `run`."""
        self._run = run
        self.on_renumbered(incarnation)


def _name(run: Run) -> str:
    return f"{run.number}-{run.keys[0]:08x}" if run.keys else str(run.number)
