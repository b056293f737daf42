"""Buffers new records, and moves them to the files at checkpoints.

The state machine's directory holds one *generation*, which a restore replaces with the next::

    events-1/index.sqlite3                        `replog.events.index`
    events-1/records/00000000000000000001.wal     `replog.events.segments`

Only the event loop changes the list of buffers. A flush reads the buffers that are frozen, and
marks them when they are durable. The event loop drops them later, so the threads need no lock.
"""

from __future__ import annotations

import re
import shutil
import weakref
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import replace
from typing import Final, NamedTuple
from zlib import crc32

from msgspec.msgpack import decode

from replog.errors import RepairPending, StateCorrupt
from replog.events.failures import translated
from replog.events.head import Block, Head
from replog.events.index import Index
from replog.events.protocol import encode
from replog.events.segments import Place, Segments
from replog.events.view import Buffer, View
from replog.filesystem import OS_FILE_SYSTEM as FILES
from replog.filesystem import join, list_if_present
from replog.statemachine import StateFile

BUFFER_BYTES = 16 << 20
"""A buffer that takes this much memory asks for a checkpoint."""
_RECORD_OVERHEAD_BYTES: Final = 100
_STREAM_OVERHEAD_BYTES: Final = 200
_REPORTS_MAX: Final = 1024
_GENERATION: Final = re.compile(r"events-([0-9]+)")


class _StoredPlace(NamedTuple):
    """The start of a file, or the end of the last one. A missing hash is not stored."""

    position: int
    offset: int
    sha256: bytes = b""


class FrozenView:
    """A view that later flushes and restores leave alone, until `close` or garbage collection."""

    def __init__(self, view: View, first_position: int) -> None:
        self.view = view
        self.first_position = first_position
        self.close = weakref.finalize(self, view.index.close)


class Store:
    """The records of one node. `open` or `clear` must be called first."""

    view: View
    """The current state, for the event loop."""

    def __init__(self, directory: str) -> None:
        self._directory = directory
        self._generation = max(self._generations(), default=0)
        self._connections: list[Index] = []
        self._frozen_views = weakref.WeakSet[FrozenView]()
        self.keeps_hashes = False
        """From cluster version 14 on, the checkpoint has the hash of each file."""
        self.files: tuple[StateFile, ...] = ()
        self.index_bytes = 0
        self._has_unhashed = False
        """Some file lacks its hash, and is not known to be corrupt."""
        self._unhashable: set[Place] = set()
        self._corrupt: deque[StateFile] = deque(maxlen=_REPORTS_MAX)
        self._is_repaired_by_node = False

    # -- opening and closing --

    def open(self) -> tuple[bytes, Head] | None:
        """The node's record and the head, as of the last checkpoint. None: the store is empty."""
        with translated(self._directory):
            stored = self._read_checkpoint() if self._generation else None
            if stored is None:
                self.clear(Place(1, 0))
                return None
            record, head, places = stored
            *starts, end = decode(places, type=list[_StoredPlace])
            segments = Segments(
                self._path("records"),
                tuple(Place(*each[:2]) for each in starts),
                Place(*end[:2]),
                tuple(each.sha256 for each in starts),
            )
            self._corrupt += segments.recover()
            self._begin(segments)
            self._remove_older_generations()
        return record, decode(head, type=Head)

    def _read_checkpoint(self) -> tuple[bytes, bytes, bytes] | None:
        index = self._connect()
        if not index.exists():
            if list_if_present(FILES, self._path("records")):
                raise StateCorrupt(f"{index.path} is missing or empty")
            return None
        if (row := index.checkpoint()) is None:
            return None
        if crc32(encode(row[:3])) != row[3]:
            raise StateCorrupt(f"{index.path}: the checkpoint does not match its checksum")
        return row[:3]

    def clear(self, first: Place) -> None:
        """Durably begin a generation without records and without a checkpoint."""
        self.close()
        self._generation += 1
        with translated(self._directory):
            FILES.make_dirs(self._path("records"))
            self._begin(Segments(self._path("records"), (), first))
            FILES.sync_dir(self._path(""))
            if not self._views_in_use():
                self._remove_older_generations()

    def adopt(self, files: Sequence[StateFile], end: Place) -> None:
        """After `clear`, take these files. The caller indexes them with `add` and `load`."""
        starts = tuple(Place.of(each.name) for each in files)
        segments = Segments(self._path("records"), starts, end, tuple(each.sha256 for each in files))
        if [each.size_bytes for each in segments.files()] != [each.size_bytes for each in files]:
            raise ValueError(f"the snapshot's files do not end at position {end.position - 1}")
        with translated(self._directory, writes=True):
            for start, file in zip(starts, files, strict=True):
                shutil.move(file.path, segments.path(start), _copy_durably)
            FILES.sync_dir(segments.directory)
        self._publish(segments)

    def _publish(self, segments: Segments) -> None:
        self.view.segments, self.files = segments, segments.files()
        self.index_bytes = self._writer.used_bytes()
        self._has_unhashed = bool(set(self._unhashed(segments).values()) - self._unhashable)

    def _begin(self, segments: Segments) -> None:
        self.close()
        self._writer = self._connect()
        self._writer.prepare_to_write()
        self._buffer = Buffer(segments.end.position)
        self.view = View(self._connect(), segments, [self._buffer], self._on_corrupt)
        self._unhashable = set()
        self._publish(segments)

    def _connect(self) -> Index:
        self._connections.append(Index(self._path("index.sqlite3")))
        return self._connections[-1]

    def close(self) -> None:
        """Release the files. What is buffered is lost, and the node replays it from its log."""
        while self._connections:
            self._connections.pop().close()

    def _path(self, name: str) -> str:
        return join(self._directory, f"events-{self._generation}/{name}")

    def _generations(self) -> list[int]:
        return [int(found[1]) for name in FILES.list(self._directory) if (found := _GENERATION.fullmatch(name))]

    def _remove_older_generations(self) -> None:
        for generation in self._generations():
            if generation < self._generation:
                shutil.rmtree(join(self._directory, f"events-{generation}"), ignore_errors=True)

    # -- corruption --

    def take_corrupt_files(self) -> list[StateFile]:
        """The first call shows that the node repairs files, so that it need not stop for them."""
        self._is_repaired_by_node = True
        return [self._corrupt.popleft() for _ in range(len(self._corrupt))]

    def _on_corrupt(self, file: StateFile) -> None:
        if self._is_repaired_by_node:
            self._corrupt.append(file)
            raise RepairPending(f"{file.path} is corrupt, and is not repaired yet; try again, or use another node")

    @staticmethod
    def _unhashed(segments: Segments) -> dict[int, Place]:
        return {number: segments.starts[number] for number, each in enumerate(segments.hashes) if not each}

    @property
    def has_files_to_hash(self) -> bool:
        return self.keeps_hashes and self._has_unhashed

    def _with_another_hash(self, segments: Segments) -> Segments:
        """Hash one file of an earlier release. One that was corrupt is tried last, and again."""
        unhashed = sorted(self._unhashed(segments).items(), key=lambda each: each[1] in self._unhashable)
        for number, start in unhashed:
            if (hashed := segments.with_hash(number)) is not None:
                return hashed
            self._unhashable.add(start)
            self._corrupt.append(segments.file(number))
        return segments

    # -- appending --

    def add_block(self, block: Block) -> None:
        self._buffer.blocks.append(block)

    def add(self, records: Sequence[tuple[str, int, bytes]]) -> None:
        """Buffer the next records. Each is given as its stream, its version and its encoding."""
        buffer = self._buffer
        entries, versions, positions = buffer.entries, buffer.versions, buffer.positions
        added_bytes = len(records) * _RECORD_OVERHEAD_BYTES
        for position, (stream, version, entry) in enumerate(records, buffer.end):
            entries.append(entry)
            versions[stream] = version
            added_bytes += len(entry)
            if stream in positions:
                positions[stream].append(position)
            else:
                positions[stream] = [position]
                added_bytes += _STREAM_OVERHEAD_BYTES
        buffer.memory_bytes += added_bytes

    @property
    def is_buffer_full(self) -> bool:
        return self._buffer.memory_bytes >= BUFFER_BYTES

    @property
    def buffered_bytes(self) -> int:
        return sum(each.memory_bytes for each in self.view.buffers if not each.is_flushed)

    # -- checkpoints --

    def drop_flushed_buffers(self) -> None:
        self.view.buffers = [each for each in self.view.buffers if not each.is_flushed]

    def has_files_to_remove(self, first_position: int) -> bool:
        """The node asks after every turn, so the usual answer must not need a look at the views."""
        count_before = self.view.segments.count_before
        return count_before(first_position) > 0 and count_before(self._first_needed(first_position)) > 0

    def _views_in_use(self) -> list[FrozenView]:
        return [each for each in self._frozen_views if each.close.alive]

    def _first_needed(self, first_position: int) -> int:
        return min([first_position, *(each.first_position for each in self._views_in_use())])

    def _freeze_buffers(self) -> list[Buffer]:
        """Begin a new buffer. Returns the earlier ones, including any whose flush has failed."""
        self.drop_flushed_buffers()
        if self._buffer.entries:
            self._buffer = Buffer(self._buffer.end)
            self.view.buffers.append(self._buffer)
        return self.view.buffers[:-1]

    def checkpoint(self, head: Head, encode_record: Callable[[], bytes]) -> Callable[[], None]:
        """Freeze the state, and return the function that stores it with the node's record."""
        assert self._buffer.end == head.last_position + 1, "a restore has failed halfway"
        buffers, frozen_head = self._freeze_buffers(), encode(head)
        first_needed, has_views = self._first_needed(head.oldest.position), bool(self._views_in_use())

        def flush() -> None:
            self._write(buffers, first_needed, (encode_record(), frozen_head))
            # Only now would a restart no longer look for the files that retention has emptied.
            with translated(self._directory):
                self.view.segments.remove_other_files()
                if not has_views:
                    self._remove_older_generations()

        return flush

    def _write(self, buffers: Sequence[Buffer], first_needed: int, checkpoint: tuple[bytes, bytes] | None) -> None:
        buffers = [each for each in buffers if not each.is_flushed]
        segments = self.view.segments
        with translated(segments.directory, writes=True):
            for buffer in buffers:
                if buffer.end > segments.end.position:  # otherwise its records are from adopted files
                    segments = segments.append(buffer.entries, keeps_hashes=self.keeps_hashes)
            segments = segments.without_before(first_needed)
            if self.keeps_hashes and checkpoint is not None:
                segments = self._with_another_hash(segments)
        with self._writer.transaction():
            for buffer in buffers:
                self._writer.add_blocks(buffer.blocks)
                self._writer.add_runs(buffer.versions, buffer.positions)
            self._writer.remove_before(first_needed)
            if checkpoint is not None:
                starts = [
                    (*at, each) if each else at for at, each in zip(segments.starts, segments.hashes, strict=True)
                ]
                row = (*checkpoint, encode([*starts, segments.end]))
                self._writer.set_checkpoint(*row, crc32(encode(row)))
        self._publish(segments)
        for buffer in buffers:
            buffer.is_flushed = True

    # -- snapshots --

    def frozen_view(self, first_position: int) -> FrozenView:
        """A view for another thread, which keeps the files from `first_position` on."""
        buffers = [*self._freeze_buffers(), Buffer(self._buffer.first)]
        view = replace(self.view, index=Index(self._writer.path), buffers=buffers)
        frozen = FrozenView(view, first_position)
        view.index.freeze()
        self._frozen_views.add(frozen)
        return frozen

    def load(self, blocks: Sequence[Block] = (), streams: Sequence[tuple[str, int]] = ()) -> None:
        """During a restore, write these rows and the buffer. Only a checkpoint makes them count."""
        with self._writer.transaction():
            self._writer.add_blocks(blocks)
            self._writer.add_streams([(name, version, None) for name, version in streams])
        self._write(self._freeze_buffers(), 0, None)


def _copy_durably(source: str, target: str) -> None:
    """For `shutil.move`, if the state machine's directory is a filesystem of its own."""
    shutil.copyfile(source, target)
    with closing(FILES.open(target, writable=True)) as file:
        file.sync()
