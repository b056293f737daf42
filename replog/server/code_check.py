"""For `replog check`: finds the code version in force, and compares that of new code with it."""

from __future__ import annotations

from contextlib import closing, suppress
from io import BytesIO
from pathlib import Path

from replog import wal
from replog.errors import ConfigError, MalformedMessage, StateCorrupt
from replog.filesystem import OS_FILE_SYSTEM, join
from replog.replica.application.checkpoint_record import decode_record
from replog.replica.sessions.code import CODE_SWITCH, CodeSwitch
from replog.replica.sessions.table import Sessions
from replog.storage import hard_state, state_directory
from replog.storage.codec import decode_cluster_version, decode_code_version
from replog.storage.entry_frames import DATA_BYTES_MAX, EntryFrameCodec
from replog.storage.snapshots import files
from replog.storage.snapshots.format import snapshot_name
from replog.storage.snapshots.store import newest_usable
from replog.storage.staging import SNAPSHOT_DIRECTORY, WAL_DIRECTORY
from replog.types import EntryKind, Index


def version_notes(new: str, embedded: str, in_force: str) -> list[str]:
    """What to tell about deploying the code version `new`; nothing if it is in force already.

    `embedded` is the version that the same machine has without the modules that MACHINE names.
    """
    if not in_force:
        return ["no code version in force was found, so it is unknown whether behaviour may change"]
    if new != in_force == embedded:
        note = (
            f"in a program that embeds the node, this code has version {in_force}, which is in force. With"
            f" `replog serve`, the module in MACHINE counts too, and gives version {new}"
        )
        return [note]
    change = f"behaviour may change: this code has version {new}, and {in_force} is in force"
    return [] if new == in_force else [f"{change}. Clean restarts deploy it, and keep the acknowledged results"]


def version_in_directory(directory: str) -> str:
    """The code version in force at the end of the log; empty if unknown. The node may be running.

    Raises `ConfigError` or `StorageError` if the directory cannot be read.
    """
    if not hard_state.exists(OS_FILE_SYSTEM, directory):
        raise ConfigError("data directory", directory, "the data directory of a node, with a file hard_state")
    index, version = max(_in_snapshot(directory), _in_database(directory))
    with wal.Reader(join(directory, WAL_DIRECTORY), entry_bytes_max=DATA_BYTES_MAX) as reader:
        while (frames := reader.read_batch()) is not None:
            if frames.next_sequence <= index + 1:
                continue
            entries = EntryFrameCodec(frames.codec.length_encoding, frames.codec.checksum_type).from_wal(frames)
            for kind, payload in zip(entries.kinds, entries.payloads, strict=True):
                if kind == EntryKind.SYSTEM and payload.startswith(CODE_SWITCH):
                    version = CodeSwitch.decode(payload).version
                elif kind == EntryKind.SYSTEM and not version and decode_cluster_version(payload, directory):
                    version = decode_code_version(payload)
    return version


def _in_snapshot(directory: str) -> tuple[Index, str]:
    snapshots, sessions = join(directory, SNAPSHOT_DIRECTORY), Sessions()
    meta = newest_usable(OS_FILE_SYSTEM, snapshots) if OS_FILE_SYSTEM.exists(snapshots) else None
    if meta is None or meta.is_checkpoint:
        return 0, ""
    path = join(snapshots, snapshot_name(meta.index, meta.term))
    with closing(OS_FILE_SYSTEM.open(path)) as file, suppress(MalformedMessage):  # format 1 has no session table
        sessions.restore(files.reader(file, files.read_header(file)), meta.index)
    return meta.index, sessions.code.version


def _in_database(directory: str) -> tuple[Index, str]:
    """From the checkpoint of a SQLite state. Other states on disk have formats of their own."""
    try:
        import sqlite3
    except ImportError:  # not every Python has it
        return 0, ""
    from replog.sqlite.files import FILE_NAME
    from replog.sqlite.screening import RECORD_TABLE
    from replog.system import sqlite_connection

    # With `immutable`, SQLite takes no lock and creates no file. A torn read fails the checksum.
    uri = f"{Path(directory, state_directory.NAME, FILE_NAME).absolute().as_uri()}?mode=ro&immutable=1"
    with suppress(sqlite3.Error, StateCorrupt), closing(sqlite_connection.connect(uri, uri=True)) as connection:
        for (record,) in connection.execute(f"SELECT record FROM {RECORD_TABLE}").fetchall():  # noqa: S608 - a constant
            checkpoint, sessions = decode_record(record, directory), Sessions()
            sessions.restore(BytesIO(checkpoint.sessions), checkpoint.last_index)
            return checkpoint.last_index, sessions.code.version
    return 0, ""
