"""The rules by which the event log's commands are applied, for each cluster version.

An entry is applied by the rules of the cluster version at its index, so that an old log replays as
it ran. No other module of this package compares versions.
"""

from __future__ import annotations

from functools import cache
from typing import Final

from replog.cluster_version import VERSION_14, VERSION_15, VERSION_16
from replog.events import protocol

_COMMANDS: Final = (
    (VERSION_16, protocol.COMMANDS),
    (VERSION_15, protocol.COMMANDS_BEFORE_16),
    (VERSION_14, protocol.COMMANDS_BEFORE_15),
    (0, protocol.COMMANDS_BEFORE_14),
)


class Rules:
    """The rules of one cluster version. Get them from `rules_of`."""

    def __init__(self, version: int) -> None:
        self.commands: Final = next(decoder for since, decoder in _COMMANDS if version >= since)
        """Decodes the commands that exist. Any other one fails."""
        self.keeps_hashes: Final = version >= VERSION_14
        """The checkpoint has the hash of each file."""
        self.may_follow_oldest: Final = version >= VERSION_14
        """A consumer that is reset to the start follows the oldest record until it is claimed."""
        self.voids_holds_after_recovery: Final = version >= VERSION_14
        """A recovery ends the holds of all consumers."""
        self.tracks_setbacks: Final = version >= VERSION_15
        """Consumers count the records that expire unread. Shared ones also note failures, and
        redeliver dead letters.
        """
        self.notes_former_holders: Final = version >= VERSION_16
        """A record's former holders are remembered, so that its first commit wins."""
        self.lists_backoffs: Final = version >= VERSION_16
        """A consumer's description has the number of its records in backoff."""


@cache
def rules_of(version: int) -> Rules:
    return Rules(version)
