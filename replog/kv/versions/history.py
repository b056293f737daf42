"""The policy for automatic compaction."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import astuple

from replog.kv.commands import HISTORY_BYTES_MAX


class History(Struct, array_like=True):
    """Tracks the volume of writes and decides when to compact.

    It remembers one checkpoint. Once half of a limit has been written since then, the store
    compacts at the checkpoint, and the present becomes the new one. This needs no per-revision
    sizes.
    """

    revisions_max: int = 0
    """0: no limit."""
    bytes_max: int = HISTORY_BYTES_MAX
    written_bytes: int = 0
    """Since the store was made."""
    middle_revision: int = 0
    middle_bytes: int = 0

    def forgets(self, revision: int) -> int:
        """The revision to compact at, or 0 for none. `revision` is the current one."""
        is_long = self.revisions_max and 2 * (revision - self.middle_revision) > self.revisions_max
        is_large = self.bytes_max and 2 * (self.written_bytes - self.middle_bytes) > self.bytes_max
        if not is_long and not is_large:
            return 0
        forgotten, self.middle_revision, self.middle_bytes = self.middle_revision, revision, self.written_bytes
        return forgotten

    def copy(self) -> History:
        return History(*astuple(self))
