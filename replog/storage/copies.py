"""What `replog moved` does to the identity of a stopped node's directory.

A copy that starts takes a new incarnation, and keeps its original's in `copied_from` so that an
operator can still confirm the move. That ends when the cluster readmits the copy, but the field is
cleared only at the next start. So only the log tells whether the field still applies.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace

from replog.errors import StorageError
from replog.filesystem import FileSystem
from replog.storage import migration
from replog.storage.files import storage_errors
from replog.storage.hard_state import StoredHardState
from replog.storage.opening import claim_copy
from replog.storage.quorum_recovery import StoppedDirectory


def load_identity(fs: FileSystem, directory: str) -> StoredHardState:
    """The hard state, without `copied_from` if the log records the directory's own incarnation.

    The caller holds the lock. Raises `HardStateCorrupt` or `StorageFailed`.
    """
    stored = migration.load_hard_state(fs, directory)
    if stored.copied_from:
        # A corrupt log must not prevent the move, after which the peers repair it.
        with suppress(StorageError), storage_errors(f"{directory}: reading the data directory"):
            membership = StoppedDirectory(fs, directory, with_moves=False).membership
            member = membership.members.get(stored.node_id) if membership is not None else None
            if member is not None and member.incarnation == stored.incarnation:
                return replace(stored, copied_from=0)
    return stored


def confirm_copy(fs: FileSystem, directory: str) -> StoredHardState:
    """Give a copied directory the incarnation under which its original last took part.

    The caller holds the lock. Raises `HardStateCorrupt`, `DiskFull` or `StorageFailed`.
    """
    return claim_copy(fs, directory, is_readmitted=not load_identity(fs, directory).copied_from)
