"""Tells the operator which commands of a restore the node cannot verify when it replays them."""

from __future__ import annotations

from collections.abc import Sequence

from replog.storage.outcomes import Mark
from replog.types import Index


def coverage_notes(marks: Sequence[Mark], snapshot_index: Index, last_command: Index) -> tuple[str, ...]:
    """The warnings for a replay from the snapshot to `last_command`, or 0 if it has none."""
    results_upto = max((mark.index for mark in marks), default=snapshot_index)
    state_upto = max((mark.index for mark in marks if mark.parts), default=results_upto)
    if last_command <= state_upto:
        return ()
    if last_command > results_upto:
        finding = f"{results_upto + 1} to {last_command} is unverified: the backup does not record their outcomes"
    else:
        finding = f"{state_upto + 1} to {last_command} is verified by results only: the backup has no digest after them"
    remedy = "Start the node with the application code, Python and SQLite that wrote the backup"
    alternative = f", or restore with --to-index {state_upto}" if marks else ""
    return (f"! the replay of entries {finding}. {remedy}{alternative}",)
