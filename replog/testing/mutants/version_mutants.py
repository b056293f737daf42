"""Bugs in how the cluster version is raised and recorded."""

from __future__ import annotations

from typing import Final

from replog.testing.mutants.kills import Seed
from replog.testing.mutants.planting import Edit, Mutant

_ANNOUNCER: Final = "replog.replica.announcer"

VERSIONS: tuple[Mutant, ...] = (
    Mutant(
        name="version raised without a silent member",
        breaks="the leader raises the cluster version although it has not heard from every member",
        edits=(Edit(_ANNOUNCER, "Announcer._common_version", "node in core.membership.members or ", ""),),
        kills=(Seed(profile="upgrades", seed=1, breaks=("S19",)),),
    ),
    Mutant(
        name="version left out of the snapshot",
        breaks="a node that starts from a snapshot applies the old rules again",
        edits=(
            Edit(
                "replog.replica.snapshots.policy", "Snapshots.describe", "cluster_version=version", "cluster_version=2"
            ),
        ),
        kills=(Seed(profile="snapshots", seed=5, breaks=("S19",)),),
    ),
    Mutant(
        name="version left out of the hard state",
        breaks="an older release would open a directory that it cannot replay",
        edits=(Edit("replog.storage.data_directory", "DiskStorage._append", "_SYSTEM in frames.kinds", "False"),),
        kills=(Seed(profile="calm", seed=1, breaks=("S19",)),),
    ),
)
