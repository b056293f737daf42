"""What `replog moved` does to the identity of a stopped node's directory.

A directory's *incarnation* is the number by which the cluster recognizes it. A copy may lack votes
and entries that its original has acknowledged. So a node that starts on a copy takes a new
incarnation, and keeps the original's in the field `copied_from`. One of two things follows:

- An operator confirms that the copy was a move. The directory gets the original's incarnation back.
- The cluster readmits the node under the new incarnation, and records that in the log.

After a readmission, `copied_from` remains in the hard state until the node's next start. A
confirmation must not restore it then, because the cluster no longer knows that incarnation. Only
the membership in the log tells the two cases apart.
"""

from __future__ import annotations

from dataclasses import replace

from replog.errors import StorageError
from replog.filesystem import FileSystem
from replog.storage import migration
from replog.storage.files import storage_errors
from replog.storage.hard_state import StoredHardState
from replog.storage.opening import claim_copy
from replog.storage.quorum_recovery import StoppedDirectory


def load_identity(fs: FileSystem, directory: str) -> StoredHardState:
    """Return the hard state, without a `copied_from` that a readmission has outdated.

    The caller holds the directory's lock. Raises `HardStateCorrupt` or `StorageFailed`.
    """
    stored = migration.load_hard_state(fs, directory)
    if stored.copied_from and _is_readmitted(fs, directory, stored):
        return replace(stored, copied_from=0)
    return stored


def _is_readmitted(fs: FileSystem, directory: str, stored: StoredHardState) -> bool:
    """Whether the directory's log lists the node under the incarnation that it has now."""
    try:
        with storage_errors(f"{directory}: reading the data directory"):
            membership = StoppedDirectory(fs, directory, with_moves=False).membership
    except StorageError:
        return False  # a corrupt log must not prevent the move, after which the peers repair it
    if membership is None:
        return False  # the node has never received a membership
    member = membership.members.get(stored.node_id)
    return member is not None and member.incarnation == stored.incarnation


def confirm_copy(fs: FileSystem, directory: str) -> StoredHardState:
    """Give a copied directory the incarnation under which its original last took part.

    The caller holds the directory's lock. Raises `HardStateCorrupt`, `DiskFull` or `StorageFailed`.
    """
    keeps_incarnation = not load_identity(fs, directory).copied_from
    return claim_copy(fs, directory, is_readmitted=keeps_incarnation)
