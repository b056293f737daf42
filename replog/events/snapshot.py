"""The snapshot of the event log. Equal states give equal bytes, and neither side holds them all.

::

    "REVL", and the format 1 as a byte
    a chunk with the `Head`
    chunks with lists of blocks, and then one with an empty list
    chunks with lists of (stream, version), and then one with an empty list
    the retained records, as frames of `replog.wal`

The snapshot that goes with the files (cluster version 14) begins with "REVF". It has no records,
and may leave out the streams whose version is in a retained record.

A chunk is a little-endian 32-bit length and a MessagePack value.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import islice
from typing import Any, BinaryIO, Final

from msgspec.msgpack import Decoder, decode

from replog.errors import FormatUnknown
from replog.events.head import Block, Head
from replog.events.protocol import encode
from replog.events.segments import CODEC, PIECE_BYTES, Place, entries_in
from replog.events.store import Store
from replog.events.values import Record
from replog.statemachine import StateFile

MAGIC: Final = b"REVL"
MAGIC_WITHOUT_FILES: Final = b"REVF"
FORMAT: Final = 1
_CHUNK_ITEMS: Final = 8192
_PIECE_RECORDS: Final = 8192
_RECORD: Final = Decoder(Record)


class Snapshot:
    """A `SnapshotWriter` of the state at its creation."""

    def __init__(self, head: Head, store: Store, *, has_records: bool = True) -> None:
        self._has_records = has_records
        self._head = encode(head)
        self._last_position = head.last_position
        self._frozen = store.frozen_view(head.oldest.position)

    def write(self, sink: BinaryIO) -> None:
        view, position = self._frozen.view, self._frozen.first_position
        try:
            sink.write((MAGIC if self._has_records else MAGIC_WITHOUT_FILES) + bytes([FORMAT]))
            _write_chunk(sink, self._head)
            streams = view.streams("") if self._has_records else view.expired_streams(position)
            for items in (view.blocks(position), streams):
                while some := list(islice(items, _CHUNK_ITEMS)):
                    _write_chunk(sink, encode(some))
                _write_chunk(sink, encode([]))
            while self._has_records and position <= self._last_position:
                entries = view.entries(position, min(_PIECE_RECORDS, self._last_position + 1 - position), PIECE_BYTES)
                sink.write(CODEC.encode_frames(entries)[0])
                position += len(entries)
        finally:
            self._frozen.close()


def restore(source: BinaryIO, store: Store, files: Sequence[StateFile] | None = None) -> Head:
    """Replace the contents of `store`, and return the head that belongs to them.

    The records are in `files` if those are given, and otherwise in `source`.
    """
    if source.read(len(MAGIC)) != (MAGIC if files is None else MAGIC_WITHOUT_FILES):
        raise ValueError("the snapshot is not from the event log")
    if (found := int.from_bytes(source.read(1))) != FORMAT:
        raise FormatUnknown("the snapshot", found, FORMAT, "event log format")
    head: Head = _read_chunk(source, Head)
    store.clear(Place(head.oldest.position, head.oldest.offset))
    while blocks := _read_chunk(source, list[Block]):
        store.load(blocks=blocks)
    while streams := _read_chunk(source, list[tuple[str, int]]):
        store.load(streams=streams)
    end, pieces = Place(head.last_position + 1, head.end_offset), iter(partial(source.read, PIECE_BYTES), b"")
    if files is not None:
        store.adopt(files, end)
        pieces = store.view.segments.pieces(head.oldest.offset, head.end_offset)
    for entries in entries_in(pieces):
        records = zip(map(_RECORD.decode, entries), entries, strict=True)
        store.add([(record.stream, record.version, entry) for record, entry in records])
        if store.is_buffer_full:
            store.load()
    store.load()
    if store.view.segments.end != end or store.view.buffers[-1].end != end.position:
        raise ValueError(f"the snapshot's records are not complete up to position {head.last_position}")
    return head


def _write_chunk(sink: BinaryIO, chunk: bytes) -> None:
    sink.write(len(chunk).to_bytes(4, "little") + chunk)


def _read_chunk(source: BinaryIO, kind: Any) -> Any:
    return decode(source.read(int.from_bytes(source.read(4), "little")), type=kind)
