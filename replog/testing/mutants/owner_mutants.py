"""Bugs in the asyncio shell: the owner task, and what a node does while its disk is slow."""

from __future__ import annotations

from typing import Final

from replog.node.driver.owner import Owner
from replog.replica.guards.slow_disk import SlowDisk
from replog.testing.mutants.cluster_scenarios import replaced_leader_returns_during_a_slow_sync
from replog.testing.mutants.kills import Scenario, Seed
from replog.testing.mutants.planting import Edit, Mutant

_OWNER: Final = Owner.__module__

OWNER: tuple[Mutant, ...] = (
    Mutant(
        name="owner does not wait for the sync",
        breaks="the owner continues a turn, and acknowledges, while its write is still in the persist thread",
        edits=(
            Edit(
                _OWNER,
                "Owner._carry_out_slowly",
                "await self.disk.persist(effect.write)",
                "asyncio.ensure_future(self.disk.persist(effect.write))",
            ),
        ),
        kills=(Seed(profile="calm", seed=1, breaks=("S8",)),),
    ),
    Mutant(
        name="owner ignores a failed write",
        breaks="an error of the persist thread does not stop the node",
        edits=(
            Edit(
                _OWNER,
                "Owner._carry_out_slowly",
                "await self.disk.persist(effect.write)",
                "await asyncio.gather(self.disk.persist(effect.write), return_exceptions=True)",
            ),
        ),
        kills=(Seed(profile="failing-disks", seed=1, breaks=("S7", "S8")),),
    ),
    Mutant(
        name="keepalive commits beyond what matched",
        breaks="heartbeats during a slow sync carry the leader's commit index to any follower",
        edits=(
            Edit(
                SlowDisk.__module__,
                "SlowDisk.keepalive",
                "min(peer.match_index, status.committed_index)",
                "status.committed_index",
            ),
            # The old leader would ignore them until it has the new one's claim.
            Edit("replog.replica.admission.admission", "Admission._understands", "return ", "return False and "),
        ),
        kills=(Scenario(replaced_leader_returns_during_a_slow_sync, ("S5",)),),
    ),
)
