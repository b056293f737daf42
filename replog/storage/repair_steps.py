"""The changes that repair an open data directory, as values for `Write.repair`."""

from __future__ import annotations

from msgspec import Struct

from replog.types import EntryFrames, Index, SnapshotMeta


class Patch(Struct, frozen=True):
    """Restore the header and size of the segment with a hole at `index`, and write `frames`."""

    index: Index
    frames: EntryFrames | None = None


class DropThrough(Struct, frozen=True):
    """Compact the log through the hole at `index`. A snapshot covers the entries up to `upto`."""

    index: Index
    upto: Index


class CloseSalvage(Struct, frozen=True):
    """Record that the log has replaced a salvage. Its files stay."""

    number: int


class RemoveSalvage(Struct, frozen=True):
    """Delete a closed salvage whose entries the log provably has."""

    number: int


class KeepSalvage(Struct, frozen=True):
    """Leave the files of a closed salvage to the operator; see `Salvage.keep`."""

    number: int
    tail_from: Index


class SetAside(Struct, frozen=True):
    """Stop using a corrupt snapshot."""

    meta: SnapshotMeta


class PublishReceived(Struct, frozen=True):
    """Use a received snapshot whose last entry is in the log, and leave the log as it is."""

    meta: SnapshotMeta


class RewriteHardState(Struct, frozen=True):
    """Write the hard state again, from memory."""


RepairStep = (
    Patch | DropThrough | CloseSalvage | RemoveSalvage | KeepSalvage | SetAside | PublishReceived | RewriteHardState
)
