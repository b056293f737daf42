"""Buffers new records, and moves them to the files at checkpoints.

The state machine's directory holds one *generation*, which a restore replaces with the next::

    events-1/index.sqlite3                        `replog.events.index`
    events-1/records/00000000000000000001.wal     `replog.events.segments`

Only the event loop changes the list of buffers. A flush reads the buffers that are frozen, and
marks them when they are durable. The event loop drops them later, so the threads need no lock.
"""

from __future__ import annotations

import os
import re
import shutil
import weakref
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from copy import copy
from dataclasses import replace
from typing import Final, NamedTuple
from zlib import crc32

from msgspec.msgpack import decode

from replog.errors import LocalFailure, RepairPending, StateCorrupt
from replog.events import ids
from replog.events.eraser import Eraser, Progress
from replog.events.failures import translated
from replog.events.head import Block, Extension, Head
from replog.events.index import Index
from replog.events.protocol import encode
from replog.events.segments import Place, Segments
from replog.events.streams import Deletion, StreamRow, key_of
from replog.events.view import Buffer, View
from replog.filesystem import OS_FILE_SYSTEM as FILES
from replog.filesystem import join, list_if_present
from replog.statemachine import Checkpoint, StateFile

BUFFER_BYTES = 16 << 20
"""A buffer that takes this much memory asks for a checkpoint."""
_RECORD_OVERHEAD_BYTES: Final = 100
_STREAM_OVERHEAD_BYTES: Final = 200
_DELETION_OVERHEAD_BYTES: Final = 4096
"""A deletion costs a flush two statements, so it counts for more than its memory."""
_SWEEP_SHARE: Final = 8
"""Forgotten streams are removed when the horizon has moved by 1/n of its distance from the end."""
_REPORTS_MAX: Final = 1024
_GENERATION: Final = re.compile(r"events-([0-9]+)")


class _StoredPlace(NamedTuple):
    """The start of a file, or the end of the last one. Defaults are not stored."""

    position: int
    offset: int
    sha256: bytes = b""
    erasure: int = 0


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
        """See `replog.events.rules.Rules.keeps_hashes`."""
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
            record, encoded_head, places = stored
            head = decode(encoded_head, type=Head)
            *starts, end = decode(places, type=list[_StoredPlace])
            segments = Segments(
                self._path("records"),
                tuple(Place(*each[:2]) for each in starts),
                Place(*end[:2]),
                tuple(each.sha256 for each in starts),
                {Place(*each[:2]): each.erasure for each in starts if each.erasure},
            )
            self._corrupt += segments.recover()
            self._begin(segments, head.extension)
            self._remove_older_generations()
        return record, head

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

    def clear(self, first: Place, extension: Extension | None = None) -> None:
        """Durably begin a generation without records and without a checkpoint."""
        self.close()
        self._generation += 1
        with translated(self._directory):
            FILES.make_dirs(self._path("records"))
            self._begin(Segments(self._path("records"), (), first), extension)
            FILES.sync_dir(self._path(""))
            if not self._views_in_use():
                self._remove_older_generations()

    def adopt(self, files: Sequence[StateFile], end: Place) -> None:
        """After `clear`, take these files. The caller indexes them with `add` and `load`."""
        starts = tuple(Place.of(each.name) for each in files)
        erasures = {Place.of(each.name): int(number) for each in files for number in each.name.split("-")[2:]}
        segments = Segments(self._path("records"), starts, end, tuple(each.sha256 for each in files), erasures)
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

    def _begin(self, segments: Segments, extension: Extension | None) -> None:
        self.close()
        self._writer = self._connect()
        self._writer.prepare_to_write()
        self._buffer = Buffer(segments.end.position)
        self.view = View(self._connect(), segments, [self._buffer], self._on_corrupt, extension)
        self.ids, self.eraser = ids.IdTable(), Eraser(Progress(*self._writer.erasure_progress()))
        self._swept_horizon = 0
        if extension is not None:
            self._writer.extend()
        for entries in self.view.id_entries():
            self.ids.add(entries)
        for key, _ in self._writer.deletions():
            self.view.deletion_filter.add(key)
        self._unhashable = set()
        self._publish(segments)

    def _connect(self) -> Index:
        self._connections.append(Index(self._path("index.sqlite3")))
        return self._connections[-1]

    def close(self) -> None:
        """Release the files. What is buffered is lost, and the node replays it from its log."""
        while self._connections:
            self._connections.pop().close()

    @property
    def index_file_bytes(self) -> int:
        """The size of the index on disk, with its free pages and its write-ahead log."""
        size_bytes = 0
        for name in ("index.sqlite3", "index.sqlite3-wal"):
            with suppress(FileNotFoundError):
                size_bytes += os.path.getsize(self._path(name))
        return size_bytes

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
        """Hash one file from before cluster version 14. A corrupt one is tried last, and again."""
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

    def add_deleted(self, entries: Sequence[bytes]) -> None:
        """During a restore, buffer records that the index must not have."""
        self._buffer.entries += entries
        self._buffer.memory_bytes += sum(map(len, entries)) + len(entries) * _RECORD_OVERHEAD_BYTES

    def add_ids(self, entries: bytes) -> None:
        self.ids.add(entries)
        self._buffer.ids += entries
        self._buffer.memory_bytes += len(entries)

    def add_deletion(self, stream: str, deletion: Deletion) -> None:
        self.view.deletion_filter.add(key := key_of(stream))
        self._buffer.deletions[key] = stream, deletion
        self._buffer.memory_bytes += _DELETION_OVERHEAD_BYTES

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
        if self._buffer.memory_bytes:
            self._buffer = Buffer(self._buffer.end)
            self.view.buffers.append(self._buffer)
        return self.view.buffers[:-1]

    def checkpoint(self, head: Head, checkpoint: Checkpoint) -> Callable[[], None]:
        """Freeze the state, and return the function that stores it with the node's record."""
        assert self._buffer.end == head.last_position + 1, "a restore has failed halfway"
        buffers, frozen_head, extension = self._freeze_buffers(), head.encode(), copy(head.extension)
        first_needed, has_views = self._first_needed(head.oldest.position), bool(self._views_in_use())

        def flush() -> None:
            stored = checkpoint.encode(), frozen_head
            if extension is not None:
                self._writer.extend()
            self._write(buffers, first_needed, stored)
            # Only now would a restart no longer look for the files that retention has emptied.
            with translated(self._directory):
                self.view.segments.remove_other_files()
                if not has_views:
                    self._remove_older_generations()
            if extension is not None:
                if (
                    extension.horizon - self._swept_horizon
                ) * _SWEEP_SHARE > self.view.segments.end.position - extension.horizon:
                    self._sweep(extension.horizon)
                # A view from before a deletion must not find that record erased.
                if not (has_views or self.eraser.has_completed(extension.erasure.number)):
                    self._erase_some(extension, stored, checkpoint.index)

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
                if buffer.ids:
                    self._writer.add_ids(bytes(buffer.ids), ids.WINDOW)
                self._writer.add_deletions((key, deletion) for key, (_, deletion) in buffer.deletions.items())
                for stream, deletion in buffer.deletions.values():
                    self._writer.remove_deleted(stream, deletion, first_needed)
            self._writer.remove_before(first_needed)
            if checkpoint is not None:
                self._set_checkpoint(checkpoint, segments)
        self._publish(segments)
        for buffer in buffers:
            buffer.is_flushed = True

    def _set_checkpoint(self, checkpoint: tuple[bytes, bytes], segments: Segments) -> None:
        starts = [
            (*at, sha256, segments.erasures[at]) if at in segments.erasures else (*at, sha256) if sha256 else at
            for at, sha256 in zip(segments.starts, segments.hashes, strict=True)
        ]
        row = (*checkpoint, encode([*starts, segments.end]))
        self._writer.set_checkpoint(*row, crc32(encode(row)))

    def _sweep(self, horizon: int) -> None:
        with self._writer.transaction():
            self._writer.remove_forgotten(horizon)
        self._swept_horizon, self.index_bytes = horizon, self._writer.used_bytes()

    # -- erasing --

    @property
    def has_files_to_erase(self) -> bool:
        extension, eraser = self.view.extension, self.eraser
        return not (
            extension is None
            or eraser.has_completed(extension.erasure.number)
            or eraser.is_paused
            or self._views_in_use()
        )

    def _erase_some(self, extension: Extension, checkpoint: tuple[bytes, bytes], index: int) -> None:
        """Continue the erasure after a flush, when the index and the files have the whole state."""
        eraser, view = self.eraser, replace(self.view, index=self._writer, buffers=[], extension=extension)
        segments, progress, problem = eraser.rewrite_some(view, extension.erasure)
        with self._writer.transaction():
            self._set_checkpoint(checkpoint, segments)
            self._writer.set_erasure_progress(progress)
        try:
            segments.install_replacements()
        except OSError as error:  # the files no longer match the checkpoint, until the next start
            raise LocalFailure(f"{segments.directory}: {error}") from error
        self._publish(segments)
        eraser.progress = progress
        if progress.position > extension.erasure.last_position:
            self._sweep(extension.horizon)
            if not (problem := self._writer.vacuum()):
                with self._writer.transaction():
                    self._writer.set_erasure_progress(progress := progress._replace(completed_index=index))
                eraser.progress, self.index_bytes = progress, self._writer.used_bytes()
        eraser.problem, eraser.is_paused = problem, bool(problem)

    # -- snapshots --

    def frozen_view(self, first_position: int) -> FrozenView:
        """A view for another thread, which keeps the files from `first_position` on."""
        buffers = [*self._freeze_buffers(), Buffer(self._buffer.first)]
        view = replace(self.view, index=Index(self._writer.path), buffers=buffers, extension=copy(self.view.extension))
        frozen = FrozenView(view, first_position)
        view.index.freeze()
        self._frozen_views.add(frozen)
        return frozen

    def load(
        self,
        blocks: Sequence[Block] = (),
        streams: Sequence[StreamRow] = (),
        deletions: Sequence[tuple[bytes, Deletion]] = (),
    ) -> None:
        """During a restore, write these rows and the buffer. Only a checkpoint makes them count."""
        with self._writer.transaction():
            self._writer.add_blocks(blocks)
            self._writer.add_streams([(name, version, None, last) for name, version, last in streams])
            self._writer.add_deletions(deletions)
        for key, _ in deletions:
            self.view.deletion_filter.add(key)
        self._write(self._freeze_buffers(), 0, None)
        self.drop_flushed_buffers()  # their erased records are zeros, which no reader of buffers expects


def _copy_durably(source: str, target: str) -> None:
    """For `shutil.move`, if the state machine's directory is a filesystem of its own."""
    shutil.copyfile(source, target)
    with closing(FILES.open(target, writable=True)) as file:
        file.sync()
