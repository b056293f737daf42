"""Deferred deletion of very many keys.

Deleting a million keys takes Python a second. So readers see the keys as deleted immediately, and
the tombstones are created later, in steps between batches::

    log     a1 b1 c1 ?  ?  ?  d2      slots reserved for the tombstones
    keys    a  b  c                   taken out of the key order
    newest  a- b1 c1 d2               outdated for b and c, as `Removal.covers` tells

The observable state does not depend on how far a node has got.
"""

from __future__ import annotations

from typing import Final

from replog.kv.commands import is_within
from replog.kv.versions.order import KeyOrder
from replog.kv.versions.version import Version

LARGE_MIN: Final = 8_192
"""Fewer keys are deleted immediately, which takes about 10 ms."""


class Removal:
    """The pending deletion of all keys of a range or a lease by one command."""

    __slots__ = ("ahead", "blocks_done", "end", "keys", "leftover", "position", "revision", "scope")

    def __init__(self, revision: int, scope: tuple[bytes, bytes] | int, keys: KeyOrder, position: int) -> None:
        """`scope`: the range or the lease."""
        self.revision = revision
        self.scope = scope
        self.keys = keys
        """The keys that were live."""
        self.position = position
        self.end = position + len(keys)
        """The log positions of the next tombstone (`position`) and after the last one (`end`)."""
        self.blocks_done = 0
        """The number of blocks of `keys` that are done."""
        self.leftover: set[bytes] = set()
        """The key set of the lease. It is freed with the blocks: all at once takes too long."""
        self.ahead: dict[bytes, Version] = {}
        """Tombstones created early, because their keys were written again."""

    @property
    def begin(self) -> int:
        """The log position of the first tombstone."""
        return self.end - len(self.keys)

    def covers(self, version: Version) -> bool:
        """Whether this deletes `version`, which is the newest one that is known of its key."""
        # A put of the same revision came first: no transaction may put a key that it has deleted.
        if not version.version or version.revision > self.revision:
            return False
        return is_within(version.key, *self.scope) if isinstance(self.scope, tuple) else version.lease == self.scope
