"""The file `applied`: how far the node had applied its log, as a hint for the next start.

::

    | magic "RPAM" | version u16 = 1 | final u16 |                               little-endian
    | incarnation u64 | run u64 | term u64 | index u64 | CRC-32 of all before it u32 |

The commit index is not part of Raft's durable state, so a node that restarts without a quorum could
not replay its log. With this mark it can (`replog.replica.read_floor`).

The file is overwritten in place and never synced. An older mark is still true, and a node without
a valid one waits for a leader. A log that ends before the mark has lost committed entries
(`replog.storage.corruption.startup`). Releases that do not know the file ignore it.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from replog.filesystem import FileSystem, join
from replog.storage.changes import AppliedMark
from replog.storage.files import (
    RecordFile,
    remove_file,
    storage_errors,
)
from replog.storage.hard_state import StoredHardState
from replog.types import EntryId

FILE_NAME: Final = "applied"
_FILE: Final = RecordFile(FILE_NAME, b"RPAM", "HQQQQ")


def store(fs: FileSystem, directory: str, owner: StoredHardState, mark: AppliedMark) -> None:
    """Write the mark for the current run of `owner`. Failures are ignored: it is only a hint."""
    with suppress(OSError):
        _FILE.store(fs, directory, mark.is_final, owner.incarnation, owner.run.number, *mark.entry, syncs=False)


def load(fs: FileSystem, directory: str, owner: StoredHardState) -> AppliedMark | None:
    """The mark that an earlier run of `owner` left; None if there is no valid one.

    Raises `StorageFailed` if an outdated mark cannot be removed.
    """
    try:
        fields = _FILE.load(fs, directory)
    except OSError:
        return None
    if fields is None or fields[1] != owner.incarnation:
        return None
    is_final, _, run, term, index = fields
    if is_final and run == owner.run.number:
        # The disk was too full to record this run, so the next would think that we wrote the mark.
        remove(fs, directory)
    # A run in between, perhaps of a release without marks, may have applied more.
    return AppliedMark(EntryId(term, index), is_final=bool(is_final) and run + 1 == owner.run.number)


def remove(fs: FileSystem, directory: str) -> None:
    """Remove the mark durably, if there is one. Raises `StorageFailed`."""
    with storage_errors(f"{join(directory, FILE_NAME)}: removing"):
        remove_file(fs, directory, FILE_NAME)
