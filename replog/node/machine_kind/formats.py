"""Recognizes the kind of state machine from which a command, a snapshot or a file comes.

This is needed only if a data directory records no kind, or another than the running one. The
formats of the built-in kinds are frozen. Their signatures are repeated here, so that a node need
not import the kinds that it does not run.
"""

from __future__ import annotations

import re
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, Final

from replog.errors import MalformedMessage
from replog.replica.application.file_list import read_file_list
from replog.replica.sessions.format import read_table
from replog.statemachine.kinds import MachineKind

_COMMANDS: Final = (
    # `replog.sqlite.protocol`: the format, a connection, and an array that begins with its tag.
    (MachineKind.SQL_SERVICE, re.compile(rb"(?s)\x01.{16}(\x91\x00\Z|[\x92-\x96][\x01-\x03][\x90-\x9f\xc4\xdc\xdd])")),
    # `replog.events.protocol`: the prefix, and an array that begins with its tag.
    (MachineKind.EVENT_LOG, re.compile(rb"EV\x01[\x91-\x9f][\x01-\x0f]")),
    # `replog.kv.commands`: the kind of command.
    (MachineKind.KEY_VALUE, re.compile(rb"[\x01-\x03]")),
    # `replog.objects.calls`: an array that begins with a string such as "Flags.put:1f0c3a".
    (MachineKind.OBJECTS, re.compile(rb"(?s)([\x91-\x9f]|\xdc..)[\xa0-\xbf\xd9\xda].{3,999}?:[0-9a-f]{6}")),
)
_OBJECTS_SNAPSHOT: Final = re.compile(rb"[\x81-\x8f]\xa6format.\xa8versions")
_SQLITE_MAGIC: Final = b"SQLite format 3\0"
_SQLITE_HEADER_BYTES: Final = 100
_INTERIOR_PAGE: Final = b"\x05"
_TREE_DEPTH_MAX: Final = 8


def kind_of_command(payload: bytes) -> MachineKind:
    """The commands of a `SQLiteStateMachine` are the application's own, so they count as custom."""
    return next((kind for kind, pattern in _COMMANDS if pattern.match(payload)), MachineKind.CUSTOM)


def kinds_of_snapshot(body: BinaryIO) -> set[MachineKind]:
    """The kinds that may have written the body of a full snapshot."""
    try:
        read_table(body)
    except MalformedMessage:  # data format 1 had no session table
        body.seek(0)
    with suppress(MalformedMessage):
        if (listing := read_file_list(body)) is not None and listing.has_contents:
            body.seek(listing.size_bytes, 1)
    start, head = body.tell(), body.read(32)
    if head.startswith(_SQLITE_MAGIC):
        return _kinds_of_database(body, start)
    if head.startswith((b"REVL\x01", b"REVF\x01", b"REVL\x02", b"REVF\x02")):
        return {MachineKind.EVENT_LOG}
    if head.startswith(b"RKV"):
        return {MachineKind.KEY_VALUE}
    return {MachineKind.OBJECTS if _OBJECTS_SNAPSHOT.match(head) else MachineKind.CUSTOM}


def kinds_of_files(directory: str) -> set[MachineKind]:
    """The built-in kinds that may have left files in the directory of a `DiskStateMachine`.

    Call it before the state machine opens them: closing a file releases SQLite's locks on it.
    """
    kinds = set()
    with suppress(OSError):
        if any(Path(directory).glob("kv-[0-9]*")):
            kinds.add(MachineKind.KEY_VALUE)
        if any(Path(directory).glob("events-[0-9]*/records")):
            kinds.add(MachineKind.EVENT_LOG)
        with Path(directory, "state.sqlite3").open("rb") as file:
            kinds |= _kinds_of_database(file, 0)
    return kinds


def _kinds_of_database(file: BinaryIO, start: int) -> set[MachineKind]:
    """replog creates its own tables first, so they are on the first page of the schema."""
    schema = _first_schema_page(file, start)
    if b"_replog_sql_version" in schema:
        return {MachineKind.SQL_SERVICE}
    if b"_replog_checkpoint" in schema:
        return {MachineKind.SQLITE}
    return {MachineKind.SQL_SERVICE, MachineKind.SQLITE}  # it is empty until the first checkpoint


def _first_schema_page(file: BinaryIO, start: int) -> bytes:
    """The leftmost leaf of the B-tree on page 1 of the database that begins at offset `start`."""
    file.seek(start)
    page_bytes = int.from_bytes(file.read(_SQLITE_HEADER_BYTES)[16:18])
    number, header_at = 1, _SQLITE_HEADER_BYTES
    for _ in range(_TREE_DEPTH_MAX):
        file.seek(start + max(number - 1, 0) * page_bytes)
        page = file.read(page_bytes)
        header = page[header_at : header_at + 14]
        if not header.startswith(_INTERIOR_PAGE):
            return page
        has_cells = any(header[3:5])
        child_at = int.from_bytes(header[12:14]) if has_cells else header_at + 8
        number, header_at = int.from_bytes(page[child_at : child_at + 4]), 0
    return b""
