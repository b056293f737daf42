"""Bugs in pulses. Most take a busy node for dead."""

from __future__ import annotations

from replog.node.driver.pulses import Pulses
from replog.raft.messages import AppendEntries
from replog.raft.rules.busy import learn_commit, on_peer_busy
from replog.testing.simulator.profiles import FaultProfile
from replog.testing.simulator.simulator import Plan, Simulator
from tests.machinery.mutants.kills import Scenario, Seed
from tests.machinery.mutants.planting import Mutant, edit

_SLOW_CALLS = (Seed(profile="slow-calls", seed=1, breaks=("L4",)),)
_SLOW_LINKS = (Seed(profile="slow-links", seed=1, breaks=("L4",)),)


def _pulses_reach_a_deposed_leader() -> None:
    """The new leader gets busy before its appends have replaced the old one's last entries."""
    with Simulator(Plan(seed=1, faults=FaultProfile(nodes=3, clients=0))) as simulator:
        simulator.start_cluster()
        simulator.seconds(1)
        old = simulator.require_leader()
        simulator.cluster.network.part([old.node], [each.node for each in simulator.others(old)])
        old.propose_group([b"%d put k v" % number for number in range(1, 30)])
        simulator.seconds(1)
        new = simulator.require_leader()
        vars(simulator.messages)["passes"] = lambda each: each.target != old.node or type(each) is not AppendEntries
        simulator.cluster.network.heal()
        simulator.seconds(2)
        new.apply_us = 500_000
        new.propose_group([b"30 put k w"])
        simulator.seconds(1)


PULSES: tuple[Mutant, ...] = (
    Mutant(
        name="no pulses from a blocked loop",
        breaks="a node is silent while its state machine runs",
        edits=(edit(Pulses._poll, "self._send(self._own(hold_ms=hold_ms))", "pass"),),
        kills=_SLOW_CALLS,
    ),
    Mutant(
        name="commands count as the host program",
        breaks="a leader gives up during work that its successor has to repeat",
        edits=(edit(Pulses._poll_host_program, "not is_host_program(stack)", "not stack"),),
        kills=_SLOW_CALLS,
    ),
    Mutant(
        name="no pulses during a large message",
        breaks="a follower is silent while an append is arriving",
        edits=(edit(Pulses.on_tick, "self._send(self._own(is_receiving=True), peer)", "pass"),),
        kills=_SLOW_LINKS,
    ),
    Mutant(
        name="arriving bytes are no contact",
        breaks="a follower campaigns while its leader's pulses wait in the queue of a link",
        edits=(edit(Pulses.on_tick, "self._report_arrival(peer)", "pass"),),
        kills=_SLOW_LINKS,
    ),
    Mutant(
        name="busy followers are no quorum",
        breaks="a leader steps down although its followers are working",
        edits=(edit(on_peer_busy, "node in state.peers", "False"),),
        kills=_SLOW_LINKS,
    ),
    Mutant(
        name="a pulse commits any entry",
        breaks="a follower takes a busy leader's commit index for entries of an earlier leader",
        edits=(edit(learn_commit, "state.log.term_at(index) == state.term", "index <= state.log.last_index"),),
        kills=(Scenario(_pulses_reach_a_deposed_leader, breaks=("S5", "S15")),),
    ),
)
