"""The error by which a read of the log reports corruption that the node repairs."""

from __future__ import annotations

from replog.errors import Unavailable


class EntriesUnreadable(Unavailable):
    """Entries are corrupt on this node's disk, and are being repaired."""
