"""How much of the past is kept."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import astuple

from replog.kv.commands import HISTORY_BYTES_MAX


class History(Struct, array_like=True):
    """Measures what was written, and says when to forget some of it.

    It remembers one point of the past. When half of what is allowed was written since, all that is
    older than that point is forgotten, and the next point is now. So this takes no list of sizes.
    """

    revisions_max: int = 0
    """0: no limit."""
    bytes_max: int = HISTORY_BYTES_MAX
    written_bytes: int = 0
    """Since the store was made."""
    middle_revision: int = 0
    middle_bytes: int = 0

    def forgets(self, revision: int) -> int:
        """Compact at this revision, if it is not 0. `revision`: the newest one."""
        is_long = self.revisions_max and 2 * (revision - self.middle_revision) > self.revisions_max
        is_large = self.bytes_max and 2 * (self.written_bytes - self.middle_bytes) > self.bytes_max
        if not is_long and not is_large:
            return 0
        forgotten, self.middle_revision, self.middle_bytes = self.middle_revision, revision, self.written_bytes
        return forgotten

    def copy(self) -> History:
        return History(*astuple(self))
