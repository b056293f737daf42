"""Bugs in pulses: each takes a busy node for dead."""

from __future__ import annotations

from replog.node.driver.pulses import Pulses
from replog.raft.rules.busy import on_peer_busy
from replog.testing.mutants.kills import Seed
from replog.testing.mutants.planting import Mutant, edit

_SLOW_CALLS = (Seed(profile="slow-calls", seed=1, breaks=("L4",)),)
_SLOW_LINKS = (Seed(profile="slow-links", seed=1, breaks=("L4",)),)

PULSES: tuple[Mutant, ...] = (
    Mutant(
        name="no pulses from a blocked loop",
        breaks="a node is silent while its state machine runs",
        edits=(edit(Pulses._poll, "self._send(self._own(hold_ms=hold_ms))", "pass"),),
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
)
