"""The digest that a snapshot carries of its own state, from cluster version 9 on.

If `snapshot` or `restore` omits a field, all nodes lose it at a restart, and still agree with each
other. Only the digest from before the snapshot shows that.

A mismatch does not stop the node, since it cannot be told from a `state_digest` that depends on
something immaterial, such as the order of a dict. The node reports it, and keeps the snapshot and
the log, from which corrected code can rebuild the state.
"""

from __future__ import annotations

import math
from typing import Final

import msgspec

from replog.errors import MalformedMessage
from replog.statemachine import Parts
from replog.types import Index

OWN_PART: Final = "the state digest"
"""The name of the part that the application's `state_digest` provides."""
_ALWAYS_SECONDS: Final = 0.05
_NEVER_SECONDS: Final = 0.5
_SHARE: Final = 0.02


class SnapshotDigest(msgspec.Struct, frozen=True, kw_only=True):
    """Its sweep is the snapshot's index."""

    code_version: str
    """That of the node that computed it."""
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
        """Other code may compute its `state_digest` differently, but not replog's own parts."""
        is_same_code = code_version == self.code_version
        return {name: value for name, value in self.parts.items() if is_same_code or name != OWN_PART}


def describe_mismatch(index: Index, stored: Parts, restored: Parts) -> str:
    """The report for the operator; empty if the parts that both digests have are equal."""
    part = next((name for name, value in stored.items() if restored.get(name, value) != value), None)
    if part is None:
        return ""
    return (
        f"the state restored from the snapshot at index {index} is not the one that was saved: {part!r:.200} differs."
        " Either `snapshot` or `restore` loses data, or `state_digest` differs between equal states. The node"
        " continues, and keeps its log. If data is missing, stop writing, fix the code, and follow"
        ' "A snapshot that does not match its digest" in docs/backup.md.'
    )


class DigestBudget:
    """Decides which snapshots get a digest, which delays both them and their restore."""

    def __init__(self) -> None:
        self.cost_seconds = 0.0
        """The duration of a digest, as the periodic comparisons have measured it."""
        self._taken_at = -math.inf

    def take(self, now: float) -> bool:
        if self.cost_seconds > min(_NEVER_SECONDS, max(_ALWAYS_SECONDS, _SHARE * (now - self._taken_at))):
            return False
        self._taken_at = now
        return True
