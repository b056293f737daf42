"""Logs that record no cluster version, and the commands in them that are ambiguous.

Such a log is replayed under the rules of version 2. But the builds before that release wrote the
same bytes and had wider limits, so a command between the two limits was either acknowledged or
refused, and nothing in the directory says which. Either guess could lose a write or invent one, so
the node does not start. The check comes before the node logs anything, so that the build that wrote
the directory still opens it.
"""

from __future__ import annotations

from typing import Final

from replog.cluster_version import VERSION_2
from replog.errors import StorageError
from replog.replica.application import Application
from replog.replica.disk_state import StoredLog
from replog.storage.codec import decode_cluster_version, decode_recovery
from replog.storage.interface import Storage
from replog.types import EntryKind

_READ_BYTES: Final = 1 << 20


class AmbiguousLog(StorageError):
    """The log does not show whether a command took effect. The message says how to settle it."""


def check_unversioned_log(storage: Storage, application: Application, directory: str) -> None:
    """Raise `AmbiguousLog` if a command that is to be replayed is ambiguous."""
    found, machine = storage.recovered, application.hooks.formats
    if not application.is_built_in:
        return
    if found.cluster_version > VERSION_2 and not _was_just_recovered(storage):
        return  # a directory has passed this check before a leader raises its version
    index = found.snapshot.index + 1 if found.snapshot is not None else 1
    for frames in StoredLog(storage).fetch(index, found.last_index, _READ_BYTES):
        for at, (kind, payload) in enumerate(zip(frames.kinds, frames.payloads, strict=True), frames.first_index):
            if kind == EntryKind.SYSTEM and decode_cluster_version(payload, directory) is not None:
                return
            if kind == EntryKind.COMMAND and (reason := machine.ambiguity(payload)):
                raise AmbiguousLog(
                    f"{directory}: log entry {at} is ambiguous: {reason}. The release of data format 2 (see the "
                    "table in docs/reference/upgrades.md) refused such a command, "
                    "earlier builds applied it, and the log does not record which one wrote it. If it was that release "
                    "or a later one, start this node with the setting assume_version_2_log = true. Otherwise start the "
                    "build that wrote it, run `replog snapshot take` on each node, and upgrade again"
                )


def _was_just_recovered(storage: Storage) -> bool:
    """`replog recover` raises the version without a state machine, so it cannot check the log."""
    found = storage.recovered
    if found.last_index < found.first_index or (found.snapshot and found.snapshot.cluster_version > VERSION_2):
        return False
    last = storage.read_frames(found.last_index, found.last_index, 1)
    return last.kinds[0] == EntryKind.SYSTEM and decode_recovery(last.payloads[0]) is not None
