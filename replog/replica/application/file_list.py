"""The part of a snapshot that lists the files of a `HasStateFiles` state machine.

From cluster version 14 on, such a body is as follows, with little-endian numbers::

    | session table | "\\x89replog files\\r\\n\\x01" | has contents u8 | count u32 |
    | for each file: size u64 | SHA-256 | name bytes u16 | name in UTF-8 |
    | if it has contents: the bytes of each file, in that order |
    | what `snapshot_without_files` has written |

A node's own snapshots have no contents (`SnapshotMeta.needs_files`). A backup has them, and is
thus as self-contained as any other snapshot.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence
from typing import BinaryIO, Final, NamedTuple

from replog.errors import MalformedMessage
from replog.statemachine import StateFile
from replog.storage.file_pool import PIECE_BYTES

MAGIC: Final = b"\x89replog files\r\n\x01"
_HEAD: Final = struct.Struct("<?I")
_FILE: Final = struct.Struct("<Q32sH")


class FileList(NamedTuple):
    files: Sequence[StateFile]
    """A decoded list has no paths."""
    has_contents: bool = False

    @property
    def size_bytes(self) -> int:
        return sum(each.size_bytes for each in self.files)

    def encode(self) -> bytes:
        parts = [MAGIC, _HEAD.pack(self.has_contents, len(self.files))]
        for file in self.files:
            name = file.name.encode()
            parts += [_FILE.pack(file.size_bytes, file.sha256, len(name)), name]
        return b"".join(parts)


def read_file_list(source: BinaryIO) -> FileList | None:
    """Read the list that follows the session table. Without one, `source` stays where it is.

    Raises `MalformedMessage`.
    """
    start = source.tell()
    if source.read(len(MAGIC)) != MAGIC:
        source.seek(start)
        return None
    return read_after_magic(source)


def read_after_magic(source: BinaryIO) -> FileList:
    """As `read_file_list`, for a stream from which the caller has read `MAGIC`."""
    has_contents, count = _HEAD.unpack(_read(source, _HEAD.size))
    files = []
    for _ in range(count):
        size_bytes, digest, name_bytes = _FILE.unpack(_read(source, _FILE.size))
        name = _read(source, name_bytes).decode(errors="replace")
        files.append(StateFile(name=name, path="", size_bytes=size_bytes, sha256=digest))
    return FileList(files, has_contents)


def read_contents(source: BinaryIO, file: StateFile) -> Iterator[bytes]:
    """The pieces of `file`, which comes next in `source`. Raises `MalformedMessage`."""
    for offset in range(0, file.size_bytes, PIECE_BYTES):
        yield _read(source, min(PIECE_BYTES, file.size_bytes - offset))


def _read(source: BinaryIO, size_bytes: int) -> bytes:
    if len(data := source.read(size_bytes)) != size_bytes:
        raise MalformedMessage("the snapshot ends within its list of files")
    return data
