"""Bugs in the repair of a corrupt log, and the directed runs that find them."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from replog.raft.rules import repair
from replog.replica.audit.quarantine import Quarantine
from replog.replica.repair.coordinator import CorruptionRepair
from replog.replica.repair.donor import Donor
from replog.replica.repair.inquiry import Inquiry
from replog.replica.repair.rebuild import Rebuild
from replog.storage import applied_mark, extent
from replog.storage.corruption.survey import Survey
from replog.storage.data_directory import DiskStorage
from replog.testing.simulator.liveness import settle
from replog.testing.simulator.node import SimulatedNode
from replog.testing.simulator.simulator import Simulator
from tests.machinery.mutants.kills import Scenario
from tests.machinery.mutants.planting import Mutant, edit
from tests.machinery.mutants.replica import idle_cluster

WITHOUT_COMMIT_FLOOR: Final = edit(repair.require_entry, "max(state.commit_floor, entry)", "NOTHING")
"""The floor would hide these bugs wherever a node still knows that the entry was committed."""
_LAST_RESORT_SECONDS: Final = 4.0
_NOTE_SECONDS: Final = 10.5
"""Until the hard state records the end of the log, and the leader's term."""
_TO_THE_SNAPSHOT_BODY: Final = 5
"""From the end of the file."""
_TO_THE_PREVIOUS_ENTRY: Final = 50
"""From a payload back into the entry before it: here the first one of the new term."""


def _put(simulator: Simulator, leader: SimulatedNode, *numbers: int, seconds: float = 0.02) -> None:
    leader.propose_group([b"%d put k value%d" % (number, number) for number in numbers])
    simulator.seconds(seconds)


def _flip(node: SimulatedNode, number: int) -> None:
    """Flip a bit in the command with this number."""
    for path in node.disk.paths():
        if (at := node.disk.inodes[path].content.find(b"value%d" % number)) >= 0:
            node.disk.flip_bits(path, at, 1)


def _restart(simulator: Simulator, nodes: Iterable[SimulatedNode]) -> None:
    """Kill all nodes, and start these."""
    for node in simulator.nodes.values():
        node.stop(power=False)
    for node in nodes:
        simulator.start_node(node.node)
        simulator.seconds(0.001)


@idle_cluster()
def only_good_copy_is_down(simulator: Simulator, leader: SimulatedNode) -> None:
    """Two nodes have committed an entry. One is down, and the other's copy is corrupt."""
    corrupt, lagging = simulator.others(leader)
    lagging.stop(power=False)
    _put(simulator, leader, 1, 2, seconds=0.1)
    _flip(corrupt, 1)
    _restart(simulator, (corrupt, lagging))
    simulator.seconds(_LAST_RESORT_SECONDS)


@idle_cluster()
def entry_is_corrupt_on_every_node(simulator: Simulator, leader: SimulatedNode) -> None:
    """No node may lead, even if all are there to vote."""
    _put(simulator, leader, 1, 2, seconds=0.1)
    for node in simulator.nodes.values():
        _flip(node, 1)
    _restart(simulator, simulator.nodes.values())
    simulator.seconds(_LAST_RESORT_SECONDS)


@idle_cluster()
def last_entry_is_corrupt(simulator: Simulator, leader: SimulatedNode) -> None:
    """Nothing but its corrupt bytes shows that the node had it."""
    _put(simulator, leader, 1)
    _flip(leader, 1)
    _restart(simulator, simulator.nodes.values())
    settle(simulator)


@idle_cluster()
def peer_has_other_entries_at_those_indexes(simulator: Simulator, old: SimulatedNode) -> None:
    """The only peer that answers is a replaced leader, with entries that were never committed."""
    simulator.isolate(old)
    _put(simulator, old, 1, 2, 3, 4, seconds=1)
    new = simulator.require_leader()
    _put(simulator, new, 5, 6, 7, seconds=0.1)
    path = next(path for path in reversed(new.disk.paths()) if path.endswith(".wal"))
    new.disk.flip_bits(path, new.disk.inodes[path].content.index(b"5 put k") - _TO_THE_PREVIOUS_ENTRY, 1)
    simulator.reconnect()
    _restart(simulator, (old, new))
    simulator.seconds(1)


@idle_cluster()
def log_is_split_at_the_applied_mark(simulator: Simulator, leader: SimulatedNode) -> None:
    """The node has served the entry after its mark, which is now corrupt, and has no quorum."""
    _put(simulator, leader, 1)
    _flip(leader, 1)
    _restart(simulator, (leader,))
    simulator.seconds(1)


def _cut(node: SimulatedNode, number: int) -> None:
    """Truncate the log within the command with this number, and lose the files that show it."""
    for path in node.disk.paths():
        if path.endswith((f"/{applied_mark.FILE_NAME}", f"/{extent.FILE_NAME}")):
            node.disk.remove(path)
        elif (at := node.disk.inodes[path].content.find(b"value%d" % number)) >= 0:
            node.disk.tamper(path, node.disk.files()[path][:at])
            node.record.corrupted = True


@idle_cluster()
def last_leader_has_lost_its_end_too(simulator: Simulator, leader: SimulatedNode) -> None:
    """The only intact log is of a follower that lacks committed entries."""
    follower, lagging = simulator.others(leader)
    lagging.stop(power=False)
    _put(simulator, leader, 1, 2, seconds=_NOTE_SECONDS)
    for node in (leader, follower):
        _cut(node, 1)
    _restart(simulator, simulator.nodes.values())
    simulator.seconds(_LAST_RESORT_SECONDS)


@idle_cluster(without=("S14",))  # it would report the hidden loss itself
def crash_hides_what_the_leader_has_lost(simulator: Simulator, leader: SimulatedNode) -> None:
    """The leader takes its loss for a torn write. A follower has lost more; the other is down."""
    follower, _ = simulator.others(leader)
    _put(simulator, leader, 1, seconds=_NOTE_SECONDS)
    _put(simulator, leader, 2)
    _cut(leader, 2)
    _cut(follower, 1)
    _restart(simulator, (leader, follower))
    simulator.seconds(_LAST_RESORT_SECONDS)


@idle_cluster()
def snapshot_is_corrupt_on_arrival(simulator: Simulator, lagging: SimulatedNode) -> None:
    """The node's log now ends at a snapshot that it cannot restore, and it is asked to lead."""
    for node in simulator.others(lagging):
        node.configure_node(trailing_entries=0, trailing_bytes=0)
    _restart(simulator, simulator.others(lagging))
    simulator.seconds(2)
    leader = simulator.require_leader()
    for number in range(200):
        _put(simulator, leader, number, seconds=0.005)
    leader.take_snapshot()
    simulator.seconds(1)
    rename = lagging.disk.rename

    def rename_and_flip(source: str, target: str) -> None:
        rename(source, target)
        if target.endswith(".snap"):
            lagging.disk.flip_bits(target, lagging.disk.size(target) - _TO_THE_SNAPSHOT_BODY, 1)

    lagging.disk.rename = rename_and_flip  # type: ignore[method-assign]
    simulator.start_node(lagging.node)
    simulator.seconds(1)
    leader.transfer_leadership(lagging.node)
    simulator.seconds(1)


REPAIR: tuple[Mutant, ...] = (
    Mutant(
        name="split log votes freely",
        breaks="a node that lacks entries that it has acknowledged votes for a candidate without them",
        edits=(
            WITHOUT_COMMIT_FLOOR,
            edit(Rebuild._limit_votes, "    core = self._core\n", "    return\n"),
        ),
        kills=(Scenario(only_good_copy_is_down, ("S4",)),),
    ),
    Mutant(
        name="unanimous vote gives up corrupt entries",
        breaks="nodes that have all lost a committed entry elect a leader without it",
        edits=(
            WITHOUT_COMMIT_FLOOR,
            edit(Rebuild._limit_votes, "self._is_covered_by_others()", "True"),
        ),
        kills=(Scenario(entry_is_corrupt_on_every_node, ("S4",)),),
    ),
    Mutant(
        name="corrupt peer counts as a witness",
        breaks="a peer that has lost an entry too is taken as proof that it was never committed",
        edits=(
            WITHOUT_COMMIT_FLOOR,
            edit(Rebuild._is_covered_by_others, " if not reply.is_damaged", ""),
        ),
        kills=(Scenario(entry_is_corrupt_on_every_node, ("S4",)),),
    ),
    Mutant(
        name="corrupt entry counts as a torn write",
        breaks="durable entries are given up like a torn tail once no peer has them",
        edits=(
            WITHOUT_COMMIT_FLOOR,
            edit(Rebuild._limit_votes, "required = certain if", "required = _NOTHING if"),
        ),
        kills=(Scenario(entry_is_corrupt_on_every_node, ("S4",)),),
    ),
    Mutant(
        name="salvage is closed early",
        breaks="the entries after a corrupt one are given up before the log has them again",
        edits=(
            WITHOUT_COMMIT_FLOOR,
            edit(Rebuild._close_superseded, "salvage.plan.possible", "salvage.plan.base"),
        ),
        kills=(Scenario(only_good_copy_is_down, ("S4",)),),
    ),
    Mutant(
        name="corrupt last entry is forgotten",
        breaks="the former log is taken to end at its last intact entry",
        edits=(edit(Survey._ends, "end_index = seen + count if", "end_index = seen if"),),
        kills=(Scenario(last_entry_is_corrupt, ("S14",)),),
    ),
    Mutant(
        name="repair matches entries by index",
        breaks="a hole is filled with a peer's entries, without proof that they are of the same log",
        edits=(
            edit(Donor.find, "lineage.shared_with(wanted)", "max(lineage.entries(0))"),
            edit(Inquiry.accept, "lineage.shared_with(reply.lineage)", "reply.last"),
            edit(Rebuild._continues, "salvage.lineage.has(self._core.last_entry)", "True"),
        ),
        kills=(Scenario(peer_has_other_entries_at_those_indexes, ("S3",)),),
    ),
    Mutant(
        name="corrupt leader bounds lost entries",
        breaks="a former leader's log counts as the end of its term, although it has lost entries too",
        edits=(
            WITHOUT_COMMIT_FLOOR,
            edit(CorruptionRepair._has_led_last_term, " and not core.may_have_lost_entries", ""),
        ),
        kills=(Scenario(last_leader_has_lost_its_end_too, ("S4",)),),
    ),
    Mutant(
        name="follower bounds lost entries",
        breaks="a follower's intact log counts as the end of its term",
        edits=(
            WITHOUT_COMMIT_FLOOR,
            edit(CorruptionRepair._has_led_last_term, "0 < led_term == core.last_entry.term and ", ""),
        ),
        kills=(Scenario(last_leader_has_lost_its_end_too, ("S4",)),),
    ),
    Mutant(
        name="restarted leader bounds lost entries alone",
        breaks="a crashed leader's log counts as the end of its term before every member has answered",
        edits=(edit(Rebuild._note_ends, ">= set(self.inquiry.peers)", ">= set()"),),
        kills=(Scenario(crash_hides_what_the_leader_has_lost, ("S4",)),),
    ),
    Mutant(
        name="node leads without its snapshot",
        breaks="a node that could not restore the snapshot at the end of its log sets the cluster's clock back",
        edits=(edit(Quarantine._bar_while_time_is_unknown, "=is_unknown", "=False"),),
        kills=(Scenario(snapshot_is_corrupt_on_arrival, ("S17",)),),
    ),
    Mutant(
        name="split log trusts its applied mark",
        breaks="a node serves the state at its mark, although the corrupt rest of its log was served too",
        edits=(edit(DiskStorage.__init__, "not mark.is_final", "False"),),
        kills=(Scenario(log_is_split_at_the_applied_mark, ("S18",)),),
    ),
)
