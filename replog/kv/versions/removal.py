"""A deletion of very many keys.

Python takes a second to delete a million keys. So whoever asks finds them deleted at once, and the
deletions are made later, in steps between the batches::

    log     a1 b1 c1 ?  ?  ?  d2      b- and c- follow; their places are kept
    keys    a  b  c                   what was taken out of the order
    newest  a- b1 c1 d2               not true for b and c: `Removal.covers` says so

The state is what it would be without any steps, so it does not matter how far a node is.
"""

from __future__ import annotations

from typing import Final

from replog.kv.commands import is_within
from replog.kv.versions.order import KeyOrder
from replog.kv.versions.version import Version

LARGE_MIN: Final = 8_192
"""Fewer keys are deleted at once, which takes some 10 ms."""


class Removal:
    """All keys of a range or of a lease, as they are deleted by one command."""

    __slots__ = ("ahead", "blocks_done", "end", "keys", "leftover", "place", "revision", "whose")

    def __init__(self, revision: int, whose: tuple[bytes, bytes] | int, keys: KeyOrder, place: int) -> None:
        """`whose`: the range or the lease."""
        self.revision = revision
        self.whose = whose
        self.keys = keys
        """Those that were live."""
        self.place = place
        self.end = place + len(keys)
        """In the log, of the next deletion, and behind the last one."""
        self.blocks_done = 0
        """Of `keys`."""
        self.leftover: set[bytes] = set()
        """The key set of the lease. It is freed with the blocks: all at once takes too long."""
        self.ahead: dict[bytes, Version] = {}
        """Deletions that were made before it was their turn, as somebody has written to the key."""

    @property
    def begin(self) -> int:
        """In the log, of the first deletion."""
        return self.end - len(self.keys)

    def covers(self, version: Version) -> bool:
        """Whether this deletes `version`, which is the newest one that is known of its key."""
        # A put of the same revision came first: no transaction may put a key that it has deleted.
        if not version.version or version.revision > self.revision:
            return False
        return is_within(version.key, *self.whose) if isinstance(self.whose, tuple) else version.lease == self.whose
