"""Recognising a data directory that was replaced by an older copy of itself.

Such a node has forgotten votes and acknowledgements, but its directory has the right number
(`replog.replica.guards.incarnations`). It is recognised by one of these::

    its files   a copied file has another number on the disk (`replog.storage.hard_state`)
    its runs    each start of the process is counted and draws a key. Who met run 7 believes a run 8
                only if that one had the same run 7 before it
    its log     the leader knows what the node has acknowledged in this term. And the hard state
                says from time to time how far the log reached

Runs and log are for whole disks that were set back, such as that of a virtual machine. Each node
keeps the newest run of the others on its disk, so it knows them after a restart too.

A node that learns of a promise it lacks gives its directory a new number at once. Then it comes
back like a node that was wiped: as a learner.

Nobody notices a disk that was set back if no node can be reached that met a later run of it, or has
led since.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from replog.raft.core import RaftCore
from replog.storage.interface import Recovered, Write
from replog.storage.process_runs import Met, Promises, Run
from replog.types import Index, NodeId

_NOTE_END_MS: Final = 10_000
"""While the log grows, the hard state says so often how far it reaches."""


def _ignore(_incarnation: int) -> None:
    return


class ProcessRuns:
    """What this node has promised, and the newest run of each other node."""

    def __init__(self, core: RaftCore, found: Recovered, *, tick_ms: int) -> None:
        self._core = core
        self._run = found.run
        self._maybe_promised = found.maybe_promised
        self._met = {one.node: one for one in found.met}
        self._unsaved: dict[NodeId, Met] = {}
        """Runs of other nodes that are not on this node's disk yet."""
        self._noted_end: Index = found.last_index
        """The log's end as the hard state has it."""
        self._note_end_every_ticks = _NOTE_END_MS // tick_ms
        self._note_end_tick = 0
        self._is_end_due = False
        self.restored = ""
        """Why this directory needs a new number; empty if it does not."""
        self._is_renumbered = False
        self.on_renumbered: Callable[[int], None] = _ignore
        """Called with the directory's new number, before this node sends anything more."""

    def own(self) -> Promises:
        """What this node shows of itself."""
        return Promises(self._run, self._core.term, max(self._core.last_index, self._maybe_promised))

    def broken_promise(self, node: NodeId, incarnation: int, shown: Promises) -> tuple[str, str, str] | None:
        """(field, found, expected) of a promise that `node` has forgotten.

        None if it has kept all. Its run is remembered then.
        """
        met = self._met.get(node)
        run = shown.run
        if met is not None and met.incarnation == incarnation:
            if not run.follows(met.run):
                return "run", _name(run), f"{_name(met.run)} or one that follows it"
            if run.number == met.run.number:
                return None  # it has not started again since, so it has lost nothing
        forgotten = self._forgotten(node, shown)
        if forgotten is None and run.keys:
            self._met[node] = self._unsaved[node] = Met(node, incarnation, Run(run.number, run.keys[:1]))
        return forgotten

    def _forgotten(self, node: NodeId, shown: Promises) -> tuple[str, str, str] | None:
        """As `broken_promise`, for what `node` has acknowledged to this leader.

        A follower that has met a later term is not asked: it may have dropped the entry by right.
        """
        core = self._core
        if not core.is_leader or shown.term > core.term:
            return None
        acknowledged = next((peer.match_index for peer in core.status().peers if peer.node == node), 0)
        if not acknowledged or (shown.term == core.term and shown.last_index >= acknowledged):
            return None
        return "acknowledged", f"index {shown.last_index}, term {shown.term}", f"index {acknowledged}, term {core.term}"

    def tick(self, now_ticks: int) -> None:
        """While the log grows, its end is noted now and then."""
        end = self._core.persisted_index
        if now_ticks >= self._note_end_tick and end > self._noted_end:
            self._note_end_tick = now_ticks + self._note_end_every_ticks
            self._noted_end = end
            self._is_end_due = True

    @property
    def has_notes(self) -> bool:
        """Whether the next write has to take something along."""
        return self._is_end_due or bool(self._unsaved)

    def add_notes(self, write: Write) -> Write:
        """`write` with what helps to notice a loss later.

        So this is durable before the promises that leave behind that write.
        """
        met, self._unsaved = tuple(self._unsaved.values()), {}
        is_end_due, self._is_end_due = self._is_end_due, False
        return replace(write, met=met, record_durable_index=is_end_due)

    def on_restored(self, node: NodeId, reason: str) -> None:
        """`node`, a member with its own directory, knows of a promise that this one lacks.

        The only voter keeps its number. Nobody else could lead, so the others follow what it has.
        """
        core = self._core
        is_only_voter = core.membership.all_voters == {core.status().node}
        if not self._is_renumbered and not is_only_voter:
            self.restored = f"{node}: {reason}"

    def renumbered(self, incarnation: int) -> None:
        """This directory has its new number, durably."""
        self.restored, self._is_renumbered = "", True
        self.on_renumbered(incarnation)


def _name(run: Run) -> str:
    """For people."""
    return f"{run.number}-{run.keys[0]:08x}" if run.keys else str(run.number)
