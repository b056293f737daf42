"""Divides a process's memory limit among the buffers and caches whose size is fixed.

No deletion frees these, so refusing writes does not bound them. What is left, less the margin, is
for the state (`replog.replica.memory`).
"""

from __future__ import annotations

from typing import Final, Literal

Part = Literal["margin", "entry cache", "read cache", "proposals"]

_DIVISORS: Final[dict[Part, int]] = {
    "margin": 6,  # kept free for requests in flight, reads and deletions
    "entry cache": 32,
    "read cache": 16,  # of the store's disk engine
    "proposals": 8,  # an appended command must be applied, so those in flight must fit the margin
}


def fitted_bytes(part: Part, wanted_bytes: int, limit_bytes: int) -> int:
    """`wanted_bytes`, or the share of `part` if that is less. A limit of 0 is no limit."""
    return min(wanted_bytes, limit_bytes // _DIVISORS[part]) if limit_bytes else wanted_bytes
