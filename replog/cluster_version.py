"""Cluster versions. The version in force at a log index selects the rules that apply its entry.

The version is recorded in the log and in snapshots. The leader raises it
(`replog.replica.served_version`), and it never goes back. The rules of a released version are
frozen: a change to what `apply` does, or a new command, needs a new version.
"""

from __future__ import annotations

from typing import Final

from replog.errors import FormatUnknown

VERSION_2: Final = 2
"""In force until a log records another one, which logs of formats 1 and 2 never do."""
VERSION_3: Final = 3
"""Request limits are checked before a command is proposed, and not in `apply`."""
VERSION_4: Final = 4
"""Members repair each other, and replicated objects record their schema."""
VERSION_5: Final = 5
"""The cluster's history has a final id, in hard states and snapshots (`replog.history`)."""
VERSION_6: Final = 6
"""Snapshots and checkpoints carry the checksums of results (`replog.replica.sessions.tally`)."""
VERSION_7: Final = 7
"""A follower compares a sample of its log with each leader (`replog.replica.log.sampling`)."""
VERSION_8: Final = 8
"""SQLite commands have limits on large values and on the triggers of virtual tables."""
VERSION_9: Final = 9
"""The log and snapshots record the application's code version (`replog.replica.rollout`)."""
VERSION_10: Final = 10
"""Members follow each other to new addresses (`replog.replica.peers.routes`)."""
VERSION_11: Final = 11
"""SQL commands can turn foreign keys off as SQLite does."""
VERSION_12: Final = 12
"""A SQL database may hold rows that lack their parent (`replog.sqlite.foreign_keys`)."""
VERSION_13: Final = 13
"""No foreign key hinders a SQL statement while keys are off (`replog.sqlite.hidden_keys`)."""
VERSION_14: Final = 14
"""A schema takes effect together with its code (`replog.objects.evolution.switches`)."""
VERSION_15: Final = 15
"""A node's objects form one state, and shared consumers retry and redeliver records."""
VERSION_16: Final = 16
"""A client's commands keep their order, a record's first commit wins, and removals are recorded."""
VERSION_17: Final = 17
"""Each call of an object is a transaction, and no idempotency key is evicted before its time."""
NEWEST_VERSION: Final = VERSION_17
"""The newest one that this release supports."""
OLDEST_SERVED_VERSION: Final = VERSION_16
"""Earlier versions are only replayed, and peers that lack this one are refused."""


def check_supported(version: int, where: str) -> int:
    """Return `version`, which was found in `where`. Raises `FormatUnknown`."""
    if not VERSION_2 <= version <= NEWEST_VERSION:
        raise FormatUnknown(where, version, NEWEST_VERSION, "cluster version")
    return version
