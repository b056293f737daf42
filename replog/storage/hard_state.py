"""The `hard_state` file: term and vote, the node's identity, and the log's durable index.

::

    | magic "RPHS" | version u16 = 4 | cluster version u16 |                       little-endian
    | term u64 | incarnation u64 | epoch u64 | durable u64 | maybe promised u64 |
    | installing index u64 | installing term u64 |
    | copied from u64 | file number u64 | run u64 |
    | keys: count u8, each u32 |                              of this run and earlier ones
    | vote: length u8, text | cluster id: length u8, text | node id: length u8, text |
    | met: count u8, each: length u8, node id | incarnation u64 | run u64 | key u32 |
    | CRC-32 of all preceding bytes u32 |                     end of file

From cluster version 4 on, the file holds that record twice, so that one corrupt sector loses
nothing. Each also has `lease promise u32 | led term u64 | reclaimable u64` after `met`, and is
padded with zeros before its checksum to a whole number of sectors::

    | record | record | CRC-32 of both u32 |

From cluster version 5 on, `length u16 | JSON` of a `HistoryRecord` precedes the zeros.

The file is replaced atomically (write `hard_state.tmp`, sync, rename, sync the directory). An
invalid record is therefore corrupt. If no valid one is left, the node must not vote again under its
incarnation (`replog.storage.corruption.lost_hard_state`).

`durable` detects the loss of the log's tail, which the log cannot detect itself. It is raised
occasionally (at rollover, compaction and clean close), and lowered before any deliberate
truncation. Invariant: the log or a snapshot reaches at least `durable`.

At cluster version 2 the file is written as version 3, with zero in place of the cluster version.
The previous release thus opens the directory exactly as long as it can read all of it.

The file stores its own `replog.filesystem.file_number`. A copy has a different one, which reveals a
copied directory.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Iterable
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from io import BytesIO
from typing import Final

from replog import history
from replog.cluster_version import VERSION_2, VERSION_4, VERSION_5, check_supported
from replog.errors import DiskFull, FormatUnknown, HardStateCorrupt, MalformedMessage
from replog.filesystem import SECTOR_BYTES, FileSystem, file_number, join
from replog.history import NO_RECORD, HistoryRecord
from replog.storage.changes import LogWrite, Notes, Reclaimed
from replog.storage.files import is_intact, is_medium_error, replace_file, storage_error, with_checksum
from replog.storage.process_runs import NO_RUN, PeerRun, Run
from replog.types import INDEX_MAX, TERM_MAX, HardState, Index, NodeId, Term

FILE_NAME: Final = "hard_state"
MAGIC: Final = b"RPHS"
VERSION: Final = 4
_WITHOUT_CLUSTER_VERSION: Final = 3
KEYS_MAX: Final = 64
"""The keys reveal a copy for this many runs after it was made."""
MET_MAX: Final = 255

_BEGINNING: Final = struct.Struct("<4sH")
_FIXED: Final = struct.Struct("<4sHHQQQQQQQQQQ")
_KEY: Final = struct.Struct("<I")
_MET: Final = struct.Struct("<QQI")
_LEASE: Final = struct.Struct("<I")
_REPAIR: Final = struct.Struct("<QQ")
_HISTORY: Final = struct.Struct("<H")
_HISTORY_BYTES_MAX: Final = 8192
_CHECK: Final = struct.Struct("<I")
_FILE_BYTES_MIN: Final = _FIXED.size + 1 + 3 + 1 + _CHECK.size
_FILE_BYTES_MAX: Final = _FILE_BYTES_MIN + KEYS_MAX * _KEY.size + 3 * 255 + MET_MAX * (256 + _MET.size)
_RECORD_BYTES_MAX: Final = _FILE_BYTES_MAX + _LEASE.size + _REPAIR.size + _HISTORY_BYTES_MAX + SECTOR_BYTES
_READ_BYTES_MAX: Final = 1 << 20
"""The file of a newer release may be longer than `_FILE_BYTES_MAX`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredHardState:
    """The contents of the file."""

    cluster_id: str
    node_id: NodeId
    incarnation: int
    """Never 0."""
    hard_state: HardState = field(default_factory=HardState)
    epoch: int = 0
    """The highest cluster epoch seen."""
    durable_index: Index = 0
    """The log or a snapshot was durable at least up to this index."""
    maybe_promised: Index = 0
    """After recovery truncated the log: the highest index that may have been acknowledged, or 0."""
    installing: tuple[Index, Term] | None = None
    """The snapshot that is being installed. While it is set, the log may be outdated."""
    copied_from: int = 0
    """For a copied directory, the incarnation of the original; otherwise 0."""
    run: Run = NO_RUN
    met: tuple[PeerRun, ...] = ()
    """The latest known run of each peer."""
    cluster_version: int = VERSION_2
    """No entry or snapshot in the directory has a higher one. Raised before either is written."""
    lease_promise_ms: int = 0
    """No run has an outstanding promise that is longer (`replog.replica.peers.settings`)."""
    led_term: Term = 0
    """A term that this incarnation has led; not necessarily the last one."""
    reclaimable: int = 0
    """The incarnation that was lost with an earlier file, if it may be resumed; otherwise 0."""
    history: HistoryRecord = NO_RECORD
    """Anything else needs cluster version 5."""
    is_copy: bool = field(default=False, compare=False)
    """Whether the file that was loaded is a copy of the one that was stored."""
    corruption: str = field(default="", compare=False)
    """What was wrong with the file that was loaded, if one of its records was still valid."""


def encode(state: StoredHardState, number: int = 0) -> bytes:
    """Encode the file whose file number is `number`."""
    assert state.incarnation
    assert len(state.run.keys) <= KEYS_MAX
    assert len(state.met) <= MET_MAX
    installing = state.installing or (0, 0)
    fixed = _FIXED.pack(
        MAGIC,
        *((_WITHOUT_CLUSTER_VERSION, 0) if state.cluster_version == VERSION_2 else (VERSION, state.cluster_version)),
        state.hard_state.term,
        state.incarnation,
        state.epoch,
        state.durable_index,
        state.maybe_promised,
        *installing,
        state.copied_from,
        number,
        state.run.number,
    )
    keys = bytes((len(state.run.keys),)) + b"".join(map(_KEY.pack, state.run.keys))
    texts = map(_text, (state.hard_state.vote or "", state.cluster_id, state.node_id))
    met = [_text(one.node) + _MET.pack(one.incarnation, one.run.number, one.run.keys[0]) for one in state.met]
    head = fixed + keys + b"".join(texts) + bytes((len(met),)) + b"".join(met)
    if state.cluster_version < VERSION_4:
        return with_checksum(head)
    head += _LEASE.pack(state.lease_promise_ms) + _REPAIR.pack(state.led_term, state.reclaimable)
    if state.cluster_version >= VERSION_5:
        record = history.encode(state.history)
        head += _HISTORY.pack(len(record)) + record
    return with_checksum(2 * with_checksum(head + bytes(-(len(head) + _CHECK.size) % SECTOR_BYTES)))


def _text(text: str) -> bytes:
    encoded = text.encode()
    return bytes((len(encoded),)) + encoded


class _Fields(BytesIO):
    """Reads variable-length fields in order. Raises `EOFError`."""

    def take(self, length: int) -> bytes:
        if len(data := self.read(length)) < length:
            raise EOFError
        return data

    def byte(self) -> int:
        return self.take(1)[0]

    def numbers(self, form: struct.Struct) -> tuple[int, ...]:
        return form.unpack(self.take(form.size))

    def text(self) -> str:
        return self.take(self.byte()).decode("utf-8", "replace")


def decode(data: bytes, path: str, number: int = 0) -> StoredHardState:
    """Decode the file whose file number is `number`. Raises `HardStateCorrupt`, `FormatUnknown`."""
    if len(data) > _BEGINNING.size + _CHECK.size and data.startswith(MAGIC) and is_intact(data):
        version = _BEGINNING.unpack_from(data)[1]  # magic, version and checksum never move
        if version not in (_WITHOUT_CLUSTER_VERSION, VERSION):
            raise FormatUnknown(path, version, VERSION)
        if version == VERSION and len(data) > _FIXED.size:
            check_supported(_FIXED.unpack_from(data)[2], path)  # a newer one may have another layout
    for size in range(SECTOR_BYTES, min(len(data), _RECORD_BYTES_MAX) + 1, SECTOR_BYTES):  # it may be truncated
        for record in (data[:size], data[size : 2 * size]):
            if len(record) == size and is_intact(record):
                state = _decode_record(record, path, number)
                if state.cluster_version >= VERSION_4:
                    is_whole = data == with_checksum(2 * record)
                    return state if is_whole else replace(state, corruption=f"{path}: checksum mismatch")
    return _decode_record(data, path, number)


def _decode_record(data: bytes, path: str, number: int) -> StoredHardState:
    if len(data) < _FILE_BYTES_MIN:
        raise HardStateCorrupt(f"{path}: file is truncated ({len(data)} bytes)")
    if len(data) > _RECORD_BYTES_MAX:
        raise HardStateCorrupt(f"{path}: file is larger than {_RECORD_BYTES_MAX} bytes")
    magic, version, cluster_version, *numbers = _FIXED.unpack_from(data)
    term, incarnation, epoch, durable, promised, index, index_term, copied, stored_number, run = numbers
    if magic != MAGIC:
        raise HardStateCorrupt(f"{path}: magic is {magic!r}, expected {MAGIC!r}")
    if version not in (_WITHOUT_CLUSTER_VERSION, VERSION):
        raise HardStateCorrupt(f"{path}: version is {version}, known: {VERSION}")
    (stored,) = _CHECK.unpack_from(data, len(data) - _CHECK.size)
    found = zlib.crc32(data[: -_CHECK.size])
    if found != stored:
        raise HardStateCorrupt(f"{path}: checksum mismatch: computed {found:#010x}, stored {stored:#010x}")
    if version == VERSION:
        check_supported(cluster_version, path)
    fields = _Fields(variable := data[_FIXED.size : -_CHECK.size])
    try:
        keys = tuple(fields.numbers(_KEY)[0] for _ in range(fields.byte()))
        vote, cluster_id, node_id = fields.text(), fields.text(), fields.text()
        met = []
        for _ in range(fields.byte()):
            node, (its_incarnation, its_run, its_key) = fields.text(), fields.numbers(_MET)
            met.append(PeerRun(node, its_incarnation, Run(its_run, (its_key,))))
        has_lease = cluster_version >= VERSION_4 and fields.tell() < len(variable)
        (lease_promise_ms,) = fields.numbers(_LEASE) if has_lease else (0,)
        has_repair = has_lease and fields.tell() + _REPAIR.size <= len(variable)
        led_term, reclaimable = fields.numbers(_REPAIR) if has_repair else (0, 0)
        record = NO_RECORD
        if version == VERSION and cluster_version >= VERSION_5:
            record = history.decode(fields.take(*fields.numbers(_HISTORY)), HistoryRecord)
    except MalformedMessage as error:
        raise HardStateCorrupt(f"{path}: {error}") from None
    except EOFError:
        raise HardStateCorrupt(f"{path}: a field extends past the end of the file") from None
    padding = fields.read()
    if (
        (any(padding) if cluster_version >= VERSION_4 else padding)
        or len(keys) > KEYS_MAX
        or (version != VERSION and cluster_version)
        or not incarnation
        or max(term, index_term, led_term) > TERM_MAX
        or max(durable, promised, index) > INDEX_MAX
    ):
        raise HardStateCorrupt(f"{path}: a field is out of range")
    return StoredHardState(
        cluster_id=cluster_id,
        node_id=node_id,
        incarnation=incarnation,
        hard_state=HardState(term=term, vote=vote or None),
        epoch=epoch,
        durable_index=durable,
        maybe_promised=promised,
        installing=(index, index_term) if index else None,
        copied_from=copied,
        run=Run(run, keys),
        met=tuple(met),
        cluster_version=cluster_version or VERSION_2,
        lease_promise_ms=lease_promise_ms,
        led_term=led_term,
        reclaimable=reclaimable,
        history=record,
        is_copy=number > 1 and stored_number > 1 and number != stored_number,
    )


def exists(fs: FileSystem, directory: str) -> bool:
    return fs.exists(join(directory, FILE_NAME))


def load(fs: FileSystem, directory: str) -> StoredHardState:
    """Read and verify the file.

    Raises `HardStateCorrupt` (also if missing or unreadable), `FormatUnknown` or `StorageFailed`.
    """
    data, number = read(fs, directory)
    return decode(data, join(directory, FILE_NAME), number)


def read(fs: FileSystem, directory: str) -> tuple[bytes, int]:
    """The bytes in any format, and the file number. Raises `HardStateCorrupt`, `StorageFailed`."""
    path = join(directory, FILE_NAME)
    try:
        with closing(fs.open(path)) as file:
            return file.pread(min(file.size(), _READ_BYTES_MAX), 0), file_number(file)
    except FileNotFoundError:
        raise HardStateCorrupt(f"{path}: missing") from None
    except OSError as error:
        if is_medium_error(error):
            raise HardStateCorrupt(f"{path}: {error.strerror}") from error
        raise storage_error(error, f"{path}: reading") from error


def store(fs: FileSystem, directory: str, state: StoredHardState) -> None:
    """Replace the file atomically and durably. Raises `DiskFull` or `StorageFailed`."""
    # Store a wrong file number for an unresolved copy, so that it is still detected.
    replace_file(fs, directory, FILE_NAME, lambda file: encode(state, file_number(file) ^ state.is_copy))


def next_run(state: StoredHardState, key: int) -> StoredHardState:
    """The state for the next run of the process."""
    return replace(state, run=Run(state.run.number + 1, (key, *state.run.keys)[:KEYS_MAX]))


def renumbered(state: StoredHardState, incarnation: int, *, copied_from: int) -> StoredHardState:
    """The state of a directory that has turned out to be a copy, whose log proves nothing."""
    return replace(state, incarnation=incarnation, copied_from=copied_from, led_term=0, reclaimable=0)


def remember(state: StoredHardState, met: Iterable[PeerRun]) -> StoredHardState:
    """Record the peers' latest runs, keeping the `MET_MAX` most recently seen peers."""
    newest = {one.node: one for one in state.met}
    for one in met:
        newest.pop(one.node, None)
        newest[one.node] = one
    return replace(state, met=tuple(newest.values())[-MET_MAX:])


def resumed(state: StoredHardState, reclaimed: Reclaimed) -> StoredHardState:
    """The state of a directory that takes its former incarnation again."""
    state = replace(state, incarnation=reclaimed.incarnation, reclaimable=0, copied_from=0, run=reclaimed.run)
    state = replace(state, hard_state=HardState(term=reclaimed.term), maybe_promised=reclaimed.maybe_promised)
    return _with_history(state, reclaimed.history)


def _with_history(state: StoredHardState, record: HistoryRecord | None) -> StoredHardState:
    return replace(state, history=record, cluster_version=max(state.cluster_version, VERSION_5)) if record else state


def changed(state: StoredHardState, write: LogWrite, last_index: Index) -> StoredHardState:
    """The hard state that must be durable before the rest of `write`.

    `last_index` is the end of the log. `durable_index` is lowered before a truncation, so that a
    crash in between does not look like data loss.
    """
    if write.hard_state is not None:
        state = replace(state, hard_state=write.hard_state)
    if (notes := write.notes) is not None:
        state = _with_history(remember(state, notes.met), notes.history)
        if notes.record_durable_index:
            state = replace(state, durable_index=last_index, led_term=notes.led_term or state.led_term)
        if notes.lease_promise_ms:
            state = replace(state, lease_promise_ms=notes.lease_promise_ms)
    if write.install is not None:
        meta = write.install
        state = replace(state, installing=(meta.index, meta.term), durable_index=min(state.durable_index, meta.index))
        state = replace(state, cluster_version=max(state.cluster_version, meta.cluster_version))
    if write.discard_from is not None:
        state = replace(state, durable_index=min(state.durable_index, write.discard_from - 1))
    return state


class HardStateFile:
    """The hard state of an open directory, in memory and in its file."""

    def __init__(self, fs: FileSystem, directory: str, state: StoredHardState, epoch: int) -> None:
        self._fs = fs
        self._directory = directory
        self.state = state
        """The file's current contents."""
        self.epoch = epoch
        """The highest cluster epoch seen. It is persisted with the next write."""
        self._met_later: dict[NodeId, PeerRun] = {}
        self._history_later: HistoryRecord | None = None

    def write(self, state: StoredHardState, last_index: Index) -> None:
        """Store `state` if it has changed. `last_index` is the end of the log.

        Raises `DiskFull` or `StorageFailed`.
        """
        if state.maybe_promised and state.maybe_promised <= last_index:
            state = replace(state, maybe_promised=0)
        if state.epoch != (epoch := max(self.epoch, state.history.epoch)):
            state = replace(state, epoch=epoch)
        if state == self.state:
            return
        state = remember(state, self._met_later.values())
        if state.history is self.state.history:
            state = _with_history(state, self._history_later)
        store(self._fs, self._directory, state)
        self.state = state
        self._met_later.clear()
        self._history_later = None

    def record_durable(self, last_index: Index) -> None:
        """Record that the log is durable up to `last_index`, so that a later loss is detected."""
        self.write(replace(self.state, durable_index=last_index), last_index)

    def note_durable(self, last_index: Index) -> None:
        """Like `record_durable`, but a full disk keeps the older bound, which is still true."""
        with suppress(DiskFull):
            self.record_durable(last_index)

    def record_cluster_version(self, version: int, last_index: Index) -> None:
        """Call it before an entry that raises the cluster version is written."""
        self.write(replace(self.state, cluster_version=max(self.state.cluster_version, version)), last_index)

    def remember_later(self, notes: Notes) -> None:
        """Defer the runs and the history in `notes` to the next write, because the disk is full."""
        self._met_later.update((one.node, one) for one in notes.met)
        self._history_later = notes.history or self._history_later
