"""The snapshot of the event log. Equal states give equal bytes, and neither side holds them all.

::

    "REVL", and the format 1 as a byte
    a chunk with the `Head`
    chunks with lists of blocks, and then one with an empty list
    chunks with lists of (stream, version), and then one with an empty list
    the retained records, as frames of `replog.wal`

The snapshot that goes with the files (cluster version 14) begins with "REVF". It has no records,
and may leave out the streams whose version is in a retained record.

A log with an `Extension` has format 2. Each stream then has its newest position as a third item,
and two parts precede the records: chunks with lists of (key, `Deletion`) up to an empty list, and
the entries of the remembered ids, whose number follows from the head.

A chunk is a little-endian 32-bit length and a MessagePack value.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from itertools import groupby, islice
from typing import Any, BinaryIO, Final

from msgspec.msgpack import decode

from replog.errors import FormatUnknown
from replog.events import ids
from replog.events.head import Block, Head
from replog.events.pages import RECORD
from replog.events.protocol import encode
from replog.events.segments import CODEC, PIECE_BYTES, Place, entries_in
from replog.events.store import Store
from replog.events.streams import Deletion, StreamRow
from replog.statemachine import StateFile

MAGIC: Final = b"REVL"
MAGIC_WITHOUT_FILES: Final = b"REVF"
FORMAT: Final = 2
_CHUNK_ITEMS: Final = 8192
_PIECE_RECORDS: Final = 8192


class Snapshot:
    """A `SnapshotWriter` of the state at its creation."""

    def __init__(self, head: Head, store: Store, *, has_records: bool = True) -> None:
        self._has_records = has_records
        self._head = head.encode()
        self._last_position = head.last_position
        self._frozen = store.frozen_view(head.oldest.position)

    def write(self, sink: BinaryIO) -> None:
        view, position = self._frozen.view, self._frozen.first_position
        try:
            sink.write(
                (MAGIC if self._has_records else MAGIC_WITHOUT_FILES) + bytes([1 if view.extension is None else FORMAT])
            )
            _write_chunk(sink, self._head)
            streams = view.streams("") if self._has_records else view.expired_streams(position)
            _write_items(sink, view.blocks(position))
            if view.extension is None:
                _write_items(sink, (each[:2] for each in streams))
            else:
                _write_items(sink, streams)
                _write_items(sink, view.all_deletions())
                sink.writelines(view.id_entries())
            while self._has_records and position <= self._last_position:
                entries = view.entries(position, min(_PIECE_RECORDS, self._last_position + 1 - position), PIECE_BYTES)
                sink.write(CODEC.encode_frames(view.erased(entries))[0])
                position += len(entries)
        finally:
            self._frozen.close()


def restore(source: BinaryIO, store: Store, files: Sequence[StateFile] | None = None) -> Head:
    """Replace the contents of `store`, and return the head that belongs to them.

    The records are in `files` if those are given, and otherwise in `source`.
    """
    if source.read(len(MAGIC)) != (MAGIC if files is None else MAGIC_WITHOUT_FILES):
        raise ValueError("the snapshot is not from the event log")
    if (found := int.from_bytes(source.read(1))) not in (1, FORMAT):
        raise FormatUnknown("the snapshot", found, FORMAT, "event log format")
    head: Head = _read_chunk(source, Head)
    store.clear(Place(head.oldest.position, head.oldest.offset), head.extension)
    while blocks := _read_chunk(source, list[Block]):
        store.load(blocks=blocks)
    if head.extension is None:
        while streams := _read_chunk(source, list[tuple[str, int]]):
            store.load(streams=[(name, version, 0) for name, version in streams])
    else:
        _load_extended(source, store, head.extension.id_count)
    end, pieces = Place(head.last_position + 1, head.end_offset), iter(partial(source.read, PIECE_BYTES), b"")
    if files is not None:
        store.adopt(files, end)
        pieces = store.view.segments.pieces(head.oldest.offset, head.end_offset)
    for entries in entries_in(pieces):
        _load_records(store, entries)
        if store.is_buffer_full:
            store.load()
    store.load()
    if store.view.segments.end != end or store.view.buffers[-1].end != end.position:
        raise ValueError(f"the snapshot's records are not complete up to position {head.last_position}")
    return head


def _load_extended(source: BinaryIO, store: Store, id_count: int) -> None:
    while streams := _read_chunk(source, list[StreamRow]):
        store.load(streams=streams)
    while deletions := _read_chunk(source, list[tuple[bytes, Deletion]]):
        store.load(deletions=deletions)
    for left_bytes in range(min(id_count, ids.WINDOW) * ids.ENTRY.size, 0, -PIECE_BYTES):
        if len(entries := source.read(min(left_bytes, PIECE_BYTES))) != min(left_bytes, PIECE_BYTES):
            raise ValueError("the snapshot's ids are not complete")
        store.add_ids(entries)
        store.load()


def _load_records(store: Store, entries: list[bytes]) -> None:
    visible = set(store.view.visible(entries))
    for is_visible, run in groupby(entries, visible.__contains__):
        if is_visible:
            store.add([((record := RECORD.decode(entry)).stream, record.version, entry) for entry in run])
        else:
            store.add_deleted(list(run))


def _write_chunk(sink: BinaryIO, chunk: bytes) -> None:
    sink.write(len(chunk).to_bytes(4, "little") + chunk)


def _write_items(sink: BinaryIO, items: Iterator[object]) -> None:
    while some := list(islice(items, _CHUNK_ITEMS)):
        _write_chunk(sink, encode(some))
    _write_chunk(sink, encode([]))


def _read_chunk(source: BinaryIO, kind: Any) -> Any:
    return decode(source.read(int.from_bytes(source.read(4), "little")), type=kind)
