"""The digest that a snapshot carries of its own state, from cluster version 9 on.

If `snapshot` or `restore` omits a field, all nodes lose it at a restart, and still agree with each
other. Only the digest from before the snapshot shows that.

A node never serves a state that does not match, unless an operator accepts it. It refuses before it
writes anything, so corrected code can still rebuild the state from the snapshot or the log.
"""

from __future__ import annotations

import math
from typing import Final

import msgspec

from replog.errors import MalformedMessage
from replog.statemachine.digests import Parts
from replog.types import Index

OWN_PART: Final = "the state digest"
"""The name of the part that the application's `state_digest` provides."""
SAME_CODE: Final = (
    " Nothing was changed. Copy the data directories, and leave the nodes that still serve running. Then fix the code,"
    ' and follow "A snapshot that does not match its digest" in docs/reference/backups.md'
)
"""The advice for a snapshot that its own code cannot restore."""
OTHER_CODE: Final = (
    " Nothing was changed. Start code version {}, which wrote the snapshot. To change how a type is stored, register"
    " a new class beside the old one, and convert the values in a migration with `previous`. To keep the values as"
    " this code loads them, stop all nodes, and run `replog accept DATA_DIR` for each node"
)
"""The advice for objects that new code loads differently."""
_ALWAYS_SECONDS: Final = 0.05
_NEVER_SECONDS: Final = 0.5
_BLOCKING_SECONDS_MAX: Final = 1.0
"""A longer `state_digest`, on top of `snapshot`, could make the caller's connection time out."""
_SHARE: Final = 0.02


class SnapshotDigest(msgspec.Struct, frozen=True, kw_only=True):
    """The digest of a snapshot's state. A sampled digest uses the snapshot's index as its sweep."""

    code_version: str
    """The code version of the node that computed the digest."""
    parts: dict[str, int]

    def pack(self) -> bytes:
        return msgspec.msgpack.encode(self)

    @classmethod
    def unpack(cls, packed: bytes) -> SnapshotDigest:
        """Raises `MalformedMessage`."""
        try:
            return msgspec.msgpack.decode(packed, type=cls)
        except (ValueError, msgspec.DecodeError, RecursionError) as error:
            raise MalformedMessage(f"digest of the snapshot: {error}") from None

    def comparable(self, code_version: str) -> Parts:
        """The parts that `code_version` must reproduce. Other code may change `state_digest`."""
        is_same_code = code_version == self.code_version
        return {name: value for name, value in self.parts.items() if is_same_code or name != OWN_PART}


def describe_mismatch(index: Index, stored: Parts, restored: Parts) -> str:
    """The finding for the operator; empty if the parts that both digests have are equal."""
    part = next((name for name, value in stored.items() if restored.get(name, value) != value), None)
    return "" if part is None else describe_difference(index, part)


def describe_difference(index: Index, part: str) -> str:
    cause = (
        "Either `snapshot` or `restore` loses data, or `state_digest` differs between equal states"
        if part == OWN_PART
        else "Saving or loading changes the data, as the functions of a registered type can"
    )
    return (
        f"the state restored from the snapshot at index {index} is not the one that was saved: {part!r:.200} differs."
        f" {cause}."
    )


class DigestBudget:
    """Decides which snapshots get a digest, which delays both them and their restore."""

    def __init__(self) -> None:
        self.cost_seconds = 0.0
        """The duration of a digest, as the periodic comparisons have measured it."""
        self.blocking_seconds = 0.0
        """How long the application's last `state_digest` blocked the node."""
        self.is_requested = False
        """A caller, such as a backup, has asked for the next snapshot, and waits for a digest."""
        self._taken_at = -math.inf

    def note_cost(self, seconds: float) -> None:
        self.cost_seconds = seconds

    def note_blocking(self, seconds: float) -> None:
        self.blocking_seconds = seconds

    def prepare(self, *, is_requested: bool) -> None:
        """A snapshot is about to be taken."""
        self.is_requested = is_requested

    def take(self, now: float) -> bool:
        is_requested, self.is_requested = self.is_requested and self.blocking_seconds <= _BLOCKING_SECONDS_MAX, False
        seconds_max = min(_NEVER_SECONDS, max(_ALWAYS_SECONDS, _SHARE * (now - self._taken_at)))
        if self.cost_seconds > seconds_max and not is_requested:
            return False
        self._taken_at = now
        return True
