"""The rules by which the store's commands are applied, for each cluster version.

An entry is applied by the rules of the cluster version at its index, so that an old log replays as
it ran. No other module of this package compares versions.
"""

from __future__ import annotations

from functools import cache
from typing import Final

from replog.cluster_version import VERSION_3, VERSION_6


class Rules:
    """The rules of one cluster version. Get them from `rules_of`."""

    def __init__(self, version: int) -> None:
        self.screens_commands: Final = version >= VERSION_3
        """The leader checks a request's limits before it logs the command or its refusal. Otherwise
        `apply` checks them.
        """
        self.counts_stored_bytes: Final = version >= VERSION_3
        """The size of the history counts what was stored, and not the size of the commands."""
        self.spreads_expiries: Final = version >= VERSION_3
        """Leases that expire together end over consecutive entries."""
        self.extends_only_expiring_leases: Final = version >= VERSION_6
        """A new leader extends only the leases that are about to expire, and a recovery renews all.
        Otherwise each new leader renews all.
        """


@cache
def rules_of(version: int) -> Rules:
    return Rules(version)
