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

import struct
from contextlib import closing, suppress
from typing import Final

from replog.filesystem import FileSystem, join, write_all
from replog.storage.changes import AppliedMark
from replog.storage.files import (
    CHECKSUM_BYTES,
    has_checksum,
    open_or_create,
    read_file,
    remove_file,
    storage_errors,
    with_checksum,
)
from replog.storage.hard_state import StoredHardState
from replog.types import EntryId

FILE_NAME: Final = "applied"
MAGIC: Final = b"RPAM"
VERSION: Final = 1

_FIELDS: Final = struct.Struct("<4sHHQQQQ")


def store(fs: FileSystem, directory: str, owner: StoredHardState, mark: AppliedMark) -> None:
    """Write the mark for the current run of `owner`. Failures are ignored: it is only a hint."""
    fields = _FIELDS.pack(MAGIC, VERSION, mark.is_final, owner.incarnation, owner.run.number, *mark.entry)
    with suppress(OSError), closing(open_or_create(fs, join(directory, FILE_NAME))) as file:
        write_all(file, with_checksum(fields), 0)


def load(fs: FileSystem, directory: str, owner: StoredHardState) -> AppliedMark | None:
    """The mark that an earlier run of `owner` left; None if there is no valid one.

    Raises `StorageFailed` if an outdated mark cannot be removed.
    """
    try:
        data = read_file(fs, join(directory, FILE_NAME), _FIELDS.size + CHECKSUM_BYTES)
    except OSError:
        return None
    if not has_checksum(data, _FIELDS.size):
        return None
    magic, version, is_final, incarnation, run, term, index = _FIELDS.unpack_from(data)
    if (magic, version, incarnation) != (MAGIC, VERSION, owner.incarnation):
        return None
    if is_final and run == owner.run.number:
        # The disk was too full to record this run, so the next would think that we wrote the mark.
        remove(fs, directory)
    # A run in between, perhaps of a release without marks, may have applied more.
    return AppliedMark(EntryId(term, index), is_final=bool(is_final) and run + 1 == owner.run.number)


def remove(fs: FileSystem, directory: str) -> None:
    """Remove the mark durably, if there is one. Raises `StorageFailed`."""
    with storage_errors(f"{join(directory, FILE_NAME)}: removing"):
        remove_file(fs, directory, FILE_NAME)
