"""Migration of a data directory of format 1, in place, under the directory's lock.

Each file is converted beside its original, so the directory, ``wal`` and ``snapshots`` may be mount
points. Only step 1 needs free space. Each step is durable before the next one begins::

    step                                                 after a crash
    1  verify; write the converted NAME.migrated         still format 1; begin again
    2  replace hard_state by a marker                    every other release refuses it; resume
    3  rename each original to NAME.format-1             resume
    4  rename each NAME.migrated to NAME, hard_state last   resume; after the last one, migrated
    5  once the result has opened, remove NAME.format-1  the next open removes the rest

Step 1 also copies the old hard state to ``hard_state.unmigrated``. Renaming that copy ends step 3,
so while it exists, every file under a regular name is an original.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from dataclasses import replace
from itertools import chain
from typing import Final

from replog import wal
from replog.errors import (
    CommittedEntriesLost,
    DiskFull,
    MalformedMessage,
    SnapshotCorrupt,
    WalCorrupt,
    WalEntriesLost,
    WalMissing,
)
from replog.filesystem import FILE_MODE, File, FileSystem, OsFile, file_number, join, remove_if_present, write_all
from replog.storage import format_1
from replog.storage import hard_state as hard_state_file
from replog.storage.consistency import check_ends, check_identity, check_terms, extend_terms
from replog.storage.entry_frames import EntryFrameCodec, memberships_in
from replog.storage.files import storage_error, storage_errors, with_checksum
from replog.storage.hard_state import StoredHardState
from replog.storage.snapshots.files import BUFFER_BYTES, verify
from replog.storage.snapshots.format import encode_header, parse_part_name, snapshot_name, snapshots_among
from replog.storage.snapshots.store import check_name
from replog.storage.staging import SNAPSHOT_DIRECTORY, WAL_DIRECTORY
from replog.storage.truncation_bound import possible_end
from replog.system.ownership import inherit_owner
from replog.text.loggers import named_logger
from replog.types import Index, SnapshotMeta, Term
from replog.wal.format.header import HEADER_BYTES, Header, decode_header
from replog.wal.format.header import encode_header as encode_segment_header
from replog.wal.recovery.inspect import Inspection, check
from replog.wal.segment import Segment, parse_reset_name, parse_segment_name, segment_name
from replog.wal.segment_set import Frames

logger = named_logger("replog.storage")

_STAGED: Final = ".migrated"
_RETIRED: Final = ".format-1"
_HARD_STATE: Final = hard_state_file.FILE_NAME
_OLD_HARD_STATE: Final = _HARD_STATE + ".unmigrated"
_STAGED_MARKER: Final = "marker" + _STAGED
_MARKER_VERSION: Final = 0x8001
_MARKER_TEXT: Final = struct.pack("<4sH", hard_state_file.MAGIC, _MARKER_VERSION) + b"migration from format 1\n"
_MARKER: Final = with_checksum(_MARKER_TEXT)


def migrate(fs: FileSystem, directory: str, cluster_id: str, node_id: str, options: wal.WalOptions) -> bool:
    """Migrate the directory, or finish an interrupted migration. False if it needs neither.

    Raises `StorageError`. Corruption, a wrong identity and a full disk leave it as it was.
    """
    if format_1.hard_state_version(fs, directory) != format_1.VERSION:
        return resume(fs, directory)
    stored = format_1.load_hard_state(fs, directory)
    check_identity(directory, stored, cluster_id, node_id)
    logger.info("%s: migrating from data format 1", directory)
    try:
        _discard_staged(fs, directory)
        _stage(fs, directory, stored, options)
    except BaseException as error:
        with suppress(OSError):  # the next attempt removes what is left
            _discard_staged(fs, directory)
        if not isinstance(error, OSError):
            raise
        named = storage_error(error, f"{directory}: migrating from data format 1")
        if isinstance(named, DiskFull):
            named = DiskFull(f"{named}; the migration needs space for a second copy of the data; nothing was changed")
        raise named from error
    with storage_errors(f"{directory}: migrating from data format 1"):
        fs.rename(join(directory, _STAGED_MARKER), join(directory, _HARD_STATE))
    return resume(fs, directory)


def resume(fs: FileSystem, directory: str) -> bool:
    """Do steps 3 and 4 if step 2 is done. Returns whether it was. Raises `StorageError`."""
    if format_1.hard_state_version(fs, directory) != _MARKER_VERSION:
        return False
    with storage_errors(f"{directory}: finishing the migration from data format 1"):
        fs.sync_dir(directory)  # also for a process that was killed between a rename and its sync
        if fs.exists(join(directory, _OLD_HARD_STATE)):
            _retire_originals(fs, directory)
        _install_staged(fs, directory)
    logger.warning("%s: migrated from data format 1; the release that wrote it can no longer open it", directory)
    return True


def remove_originals(fs: FileSystem, directory: str) -> None:
    """Step 5, for a directory that has just been opened and verified. Raises OSError."""
    last = join(directory, _HARD_STATE + _RETIRED)
    if fs.exists(last):
        for parent in _subdirectories(directory):
            _remove_suffixed(fs, parent, _RETIRED)
            fs.sync_dir(parent)
        fs.remove(last)


# -- for offline commands, which must not migrate a directory just to read it --


def is_format_1(fs: FileSystem, directory: str) -> bool:
    return format_1.hard_state_version(fs, directory) == format_1.VERSION


def load_hard_state(fs: FileSystem, directory: str) -> StoredHardState:
    """As `hard_state.load`, in either format."""
    return (format_1.load_hard_state if is_format_1(fs, directory) else hard_state_file.load)(fs, directory)


def store_hard_state(fs: FileSystem, directory: str, state: StoredHardState) -> None:
    """As `hard_state.store`, in the format that the directory has."""
    if not is_format_1(fs, directory):
        hard_state_file.store(fs, directory, state)
        return
    path = join(directory, _HARD_STATE)
    with storage_errors(f"{path}: writing"):
        _write(fs, f"{path}.tmp", [format_1.encode_hard_state(state)])
        fs.rename(f"{path}.tmp", path)
        fs.sync_dir(directory)


# -- step 1 --


def _stage(fs: FileSystem, directory: str, stored: StoredHardState, options: wal.WalOptions) -> None:
    """Write the converted files, and check all that opening them will check."""
    log_path, snapshots_path = _subdirectories(directory)
    try:
        inspection = wal.inspect(fs, log_path, options)
    except WalMissing:
        raise CommittedEntriesLost(f"{log_path}: the log is missing, but {_HARD_STATE} exists") from None
    check(inspection, None)
    fs.make_dirs(snapshots_path)
    newest, corrupt = _stage_snapshots(fs, snapshots_path)
    first, last, terms = _stage_log(fs, inspection, options)
    try:
        if newest is None or stored.durable_index > newest.index:
            check(inspection, stored.durable_index + 1)
        if newest is not None and stored.installing == (newest.index, newest.term):
            # Opening finishes the installation, and discards the log if it does not fit.
            check_terms(directory, stored, newest, ())
        else:
            check_ends(log_path, first, last, newest, None)
            check_terms(directory, stored, newest, terms)
    except (WalEntriesLost, CommittedEntriesLost) as error:
        raise CommittedEntriesLost("; ".join(map(str, (error, *corrupt)))) from error
    if inspection.cut is not None:
        logger.warning("%s: leaving out a torn write after index %d", inspection.cut.path, last)
    promised = possible_end(fs, log_path, options, entry_head_bytes=format_1.ENTRY_HEAD_BYTES)
    converted = replace(stored, maybe_promised=max(stored.maybe_promised, promised))
    with closing(_create(fs, join(directory, _HARD_STATE + _STAGED))) as file:
        _fill(file, [hard_state_file.encode(converted, file_number(file))])
    _write(fs, join(directory, _OLD_HARD_STATE), [format_1.encode_hard_state(stored)])
    _write(fs, join(directory, _STAGED_MARKER), [_MARKER])
    for parent in (log_path, snapshots_path, directory):
        fs.sync_dir(parent)


def _stage_snapshots(fs: FileSystem, directory: str) -> tuple[SnapshotMeta | None, list[SnapshotCorrupt]]:
    """The newest intact snapshot, and what is wrong with the corrupt ones.

    Those stay as they are. Opening falls back to an older snapshot, and reports it.
    """
    newest, corrupt = None, []
    for key in snapshots_among(fs.list(directory)):
        path = join(directory, snapshot_name(*key))
        with closing(fs.open(path)) as file:
            try:
                header = verify(file)
                check_name(header.meta, path, key)
            except SnapshotCorrupt as error:
                corrupt.append(error)
                continue
            converted = format_1.convert_snapshot_header(file, header)
            head = encode_header(converted.meta, converted.body_checksum) + format_1.NO_SESSIONS
            body = (file.pread(BUFFER_BYTES, at) for at in range(header.body_offset, file.size(), BUFFER_BYTES))
            _write(fs, path + _STAGED, chain([head], body))
        newest = header.meta
    return newest, corrupt


def _stage_log(
    fs: FileSystem, inspection: Inspection, options: wal.WalOptions
) -> tuple[Index, Index, tuple[tuple[Index, Term], ...]]:
    """Convert each segment up to its last intact entry. Returns both ends and the runs of terms."""
    directory, segments = inspection.directory, inspection.segments
    if not segments:
        return _stage_reset(fs, directory, options)
    terms: list[tuple[Index, Term]] = []
    with wal.Reader(directory, segments[0].first_sequence, entry_bytes_max=options.entry_bytes_max, fs=fs) as reader:
        for segment in segments:
            preallocation = options.preallocation if segment is segments[-1] else 0
            _write(fs, segment.path + _STAGED, _converted_segment(reader, segment, terms), preallocation)
    return segments[0].first_sequence, segments[-1].next_sequence - 1, tuple(terms)


def _converted_segment(reader: wal.Reader, segment: Segment, terms: list[tuple[Index, Term]]) -> Iterator[bytes]:
    codec = segment.codec
    entries = EntryFrameCodec(codec.length_encoding, codec.checksum_type)
    yield encode_segment_header(Header(codec.length_encoding, codec.checksum_type, segment.first_sequence))
    offset = HEADER_BYTES
    while (index := reader.next_sequence) < segment.next_sequence:
        batch = reader.read_batch()
        if batch is None:
            raise WalCorrupt(segment.path, offset, index, "the segment changed during the migration")
        try:
            buffer, ends = codec.encode_frames([format_1.convert_entry(data) for data in batch.datas()])
            frames = entries.from_wal(Frames(first_sequence=index, buffer=buffer, ends=ends, codec=codec))
            extend_terms(terms, frames.terms)
            memberships_in(frames)
        except MalformedMessage as error:
            raise WalCorrupt(segment.path, offset, index, f"in the block that begins there: {error}") from None
        offset += len(batch.buffer)
        yield buffer


def _stage_reset(fs: FileSystem, directory: str, options: wal.WalOptions) -> tuple[Index, Index, tuple[()]]:
    """A crash interrupted a reset of the log: the reset file is the whole log, and is empty."""
    path = join(directory, max(name for name in fs.list(directory) if parse_reset_name(name) is not None))
    with closing(fs.open(path)) as file:
        head = file.pread(HEADER_BYTES, 0)
    header = decode_header(head)
    if not isinstance(header, Header):
        raise WalCorrupt(path, 0, None, header[1])
    _write(fs, join(directory, segment_name(header.first_sequence) + _STAGED), [head], options.preallocation)
    return header.first_sequence, header.first_sequence - 1, ()


# -- steps 3 and 4 --


def _retire_originals(fs: FileSystem, directory: str) -> None:
    """This includes files that have no successor, such as a partly received snapshot."""
    for parent in _subdirectories(directory):
        names = fs.list(parent)
        replaced = {name.removesuffix(_STAGED) for name in names if name.endswith(_STAGED)}
        for name in names:
            parsed = (parse_segment_name(name), parse_reset_name(name), parse_part_name(name))
            if name in replaced or any(each is not None for each in parsed):
                fs.rename(join(parent, name), join(parent, name + _RETIRED))
        fs.sync_dir(parent)
    fs.rename(join(directory, _OLD_HARD_STATE), join(directory, _HARD_STATE + _RETIRED))
    fs.sync_dir(directory)


def _install_staged(fs: FileSystem, directory: str) -> None:
    for parent in _subdirectories(directory):
        for name in fs.list(parent):
            if name.endswith(_STAGED):
                fs.rename(join(parent, name), join(parent, name.removesuffix(_STAGED)))
        fs.sync_dir(parent)
    fs.rename(join(directory, _HARD_STATE + _STAGED), join(directory, _HARD_STATE))
    fs.sync_dir(directory)


# -- files --


def _subdirectories(directory: str) -> tuple[str, str]:
    return join(directory, WAL_DIRECTORY), join(directory, SNAPSHOT_DIRECTORY)


def _write(fs: FileSystem, path: str, pieces: Iterable[bytes], preallocation: int = 0) -> None:
    with closing(_create(fs, path)) as file:
        _fill(file, pieces, preallocation)


def _create(fs: FileSystem, path: str) -> File:
    """A private file with the owner of the one that it replaces, also if root migrates."""
    remove_if_present(fs, path)
    file = fs.create(path)
    if isinstance(file, OsFile):
        with suppress(OSError):  # a filesystem without owners or modes
            inherit_owner(file.descriptor, path.removesuffix(_STAGED), FILE_MODE)
    return file


def _fill(file: File, pieces: Iterable[bytes], preallocation: int = 0) -> None:
    offset = 0
    for piece in pieces:
        write_all(file, piece, offset)
        offset += len(piece)
    if preallocation > offset:
        file.allocate(preallocation)
    file.sync()


def _discard_staged(fs: FileSystem, directory: str) -> None:
    for name in (_STAGED_MARKER, _OLD_HARD_STATE, _HARD_STATE + _STAGED):
        remove_if_present(fs, join(directory, name))
    for parent in filter(fs.exists, _subdirectories(directory)):
        _remove_suffixed(fs, parent, _STAGED)


def _remove_suffixed(fs: FileSystem, directory: str, suffix: str) -> None:
    for name in fs.list(directory):
        if name.endswith(suffix):
            fs.remove(join(directory, name))
