"""The file `outcomes`: what the commands since the last snapshot did when they were first applied.

::

    file    | 128 bytes | 64 slots of 128 bytes, for marks without parts | 64 slots of 1,024 bytes |
    slot    | version u8 = 1 | length u16 | CRC-32 of the mark u32 | a `Mark`, in msgpack |

See `replog.replica.audit.replay`. Slots are overwritten in place, such that recent marks are dense
and older ones ever sparser. Marks are not synced, and invalid slots count as empty: an older
mark is still true. The first slot holds a `Standing` in the form of a mark.
Releases that do not know the file ignore it.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, suppress
from itertools import count
from math import ceil
from typing import Final, NamedTuple
from zlib import crc32

import msgspec

from replog.errors import StorageError
from replog.filesystem import File, FileSystem, join, remove_if_present
from replog.storage.files import open_or_create, read_file, replace_file
from replog.types import Index, Term, Time

FILE_NAME: Final = "outcomes"
VERSION: Final = 1
PARTS_MAX: Final = 90
"""The number of parts that fit into a slot."""

_HEAD: Final = struct.Struct("<BHI")
_LEVELS: Final = 16
_SLOTS_PER_LEVEL: Final = 4
_SLOTS: Final = _LEVELS * _SLOTS_PER_LEVEL
_RINGS: Final = ((128, 128), (128 + 128 * _SLOTS, 1024))
"""The offset and the slot size."""


class Mark(msgspec.Struct, array_like=True, frozen=True):
    """The node's checksums after the entry `index`, which `term` and `time` identify."""

    index: Index
    term: Term
    time: Time
    tally: bytes
    sweep: int = 0
    """Selects the parts of a large state."""
    parts: dict[int, int] = {}
    """Checksums of the state, by the CRC-32 of their names."""


class Standing(NamedTuple):
    """How far the node's state and its marks can be relied on."""

    late_from: Index = 0
    """See `replog.replica.audit.verification`."""
    is_copy: bool = False
    led_term: Term = 0
    """The last term in which the node may have returned results."""
    provisional_from: Index = 0
    """As in `CodeRecord`, for a state machine that stores each command itself."""
    decided_term: Term = 0
    """From version 17 on, this and the next two fields serve `replog.replica.audit.yielding`."""
    yielded_index: Index = 0
    yielded_part: int = 0


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Mark).decode


def thinned(marks: Iterable[Mark], count_max: int = _SLOTS) -> list[Mark]:
    """At most `count_max` marks with parts and as many without, evenly spread, by index.

    The last of each kind is kept: it finds any difference, and the others only locate it.
    """
    by_index = {mark.index: mark for mark in sorted(marks, key=lambda mark: (mark.index, bool(mark.parts)))}
    kept: list[Mark] = []
    for has_parts in (False, True):
        if kind := [mark for mark in by_index.values() if bool(mark.parts) == has_parts]:
            kept += kind[:: -ceil(len(kind) / count_max)]
    return sorted(kept, key=lambda mark: mark.index)


def store_marks(fs: FileSystem, directory: str, marks: Iterable[Mark]) -> None:
    """Write the file with the marks of a backup. Raises `StorageError`.

    It is synced, because a restored node has no peer that knows the outcomes.
    """
    content, kept = bytearray(_RINGS[0][0]), thinned(marks)
    for ring, (_, size) in enumerate(_RINGS):
        slots = [_slot(_encode(mark)).ljust(size, b"\0") for mark in kept if bool(mark.parts) == ring]
        if any(len(slot) > size for slot in slots):
            raise StorageError(f"{directory}: a recorded outcome in the backup is larger than {size} bytes")
        content += b"".join(slots).rjust(size * _SLOTS, b"\0")  # the node reuses the last slots last
    replace_file(fs, directory, FILE_NAME, lambda _: bytes(content))


def _slot(data: bytes) -> bytes:
    return _HEAD.pack(VERSION, len(data), crc32(data)) + data


class OutcomesFile:
    """Failures are ignored: a node without the record relies on its peers."""

    def __init__(self, fs: FileSystem, directory: str) -> None:
        self._fs = fs
        self._directory = directory
        self._path = join(directory, FILE_NAME)
        self._file: File | None = None
        self._numbers = (count(1), count(1))

    def add(self, mark: Mark) -> None:
        ring = bool(mark.parts)
        (offset, size), number, data = _RINGS[ring], next(self._numbers[ring]), _encode(mark)
        # Level n takes every 2**n-th mark, so it reaches back twice as far as the one below.
        level = min((number & -number).bit_length(), _LEVELS)
        slot = (level - 1) * _SLOTS_PER_LEVEL + (number >> level) % _SLOTS_PER_LEVEL
        assert _HEAD.size + len(data) <= size
        self._write(data, offset + slot * size)

    def store_standing(self, standing: Standing, *, syncs: bool) -> None:
        late_from, is_copy, led_term, provisional_from, *more = standing
        parts = dict(enumerate(more)) if any(more) else {}
        self._write(_encode(Mark(late_from, int(is_copy), led_term, b"", provisional_from, parts)), 0)
        if syncs and self._file is not None:
            with suppress(OSError):
                self._file.sync()
                self._fs.sync_dir(self._directory)

    def _write(self, data: bytes, offset: int) -> None:
        try:
            if self._file is None:
                self._file = open_or_create(self._fs, self._path)
            self._file.pwrite(_slot(data), offset)
        except OSError:
            self.close()

    def load(self) -> list[Mark]:
        """One mark for each index, in ascending order."""
        starts = [offset + slot * size for offset, size in _RINGS for slot in range(_SLOTS)]
        found = {mark.index: mark for mark in self._read(starts)}  # those with parts come last
        return [found[index] for index in sorted(found)]

    def standing(self) -> Standing:
        found = (
            Standing(mark.index, bool(mark.term), mark.time, mark.sweep, *mark.parts.values())
            for mark in self._read([0])
        )
        return next(found, Standing())

    def _read(self, starts: Sequence[int]) -> Iterator[Mark]:
        try:
            content = read_file(self._fs, self._path, starts[-1] + _RINGS[-1][1])
        except OSError:
            return
        for start in starts:
            with suppress(struct.error, msgspec.DecodeError):
                version, length, checksum = _HEAD.unpack_from(content, start)
                data = content[start + _HEAD.size : start + _HEAD.size + length]
                if (version, checksum) == (VERSION, crc32(data)):
                    yield _decode(data)

    def clear_marks(self) -> None:
        """They describe a state that was wrong. The first slot stays."""
        offset = _RINGS[0][0]
        with suppress(OSError), closing(self._fs.open(self._path, writable=True)) as file:
            file.truncate(min(offset, file.size()))
            file.sync()

    def clear(self) -> None:
        self.close()
        with suppress(OSError):
            remove_if_present(self._fs, self._path)

    def close(self) -> None:
        file, self._file = self._file, None
        if file is not None:
            with suppress(OSError):
                file.close()
