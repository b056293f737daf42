"""Lists the commands in a backup, so that an operator can find the point before a mistake."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from datetime import datetime
from typing import Final, NamedTuple

from replog.backup import Catalog
from replog.kv.commands import (
    TO_THE_END,
    Compact,
    Delete,
    Grant,
    InvalidCommand,
    Put,
    Renew,
    Revoke,
    Transaction,
    decode_command,
    end_of,
)
from replog.kv.store import KeyValueStore
from replog.replica.sessions.code import CODE_SWITCH, CodeSwitch
from replog.statemachine.kinds import OBJECTS
from replog.storage.codec import decode_cluster_version, decode_code_version
from replog.text.escaping import escape, quote
from replog.types import Entry, EntryKind, Index

_SHOWN_MAX: Final = 200
_INVALID: Final = "(invalid)"
_ARRAY_OF_ONE: Final = b"\x91"
"""In MessagePack, the first byte of a call that has a tag and no arguments."""


class LoggedCommand(NamedTuple):
    index: Index  # type: ignore[assignment]  # shadows tuple.index
    time: datetime
    text: str
    """The field `command` of the JSON output. For objects and events, these are escaped bytes."""
    summary: str
    """What the table shows: `text`, or for objects and events the operation without its data."""
    code_version: str
    """The code that was in force; empty if the entries that were read do not record it."""


class CodeChange(NamedTuple):
    """The entry from which other code has decided the outcome of commands."""

    index: Index  # type: ignore[assignment]  # shadows tuple.index
    time: datetime
    code_version: str
    former_version: str
    """It is empty if the entries that were read do not record it."""

    @property
    def summary(self) -> str:
        former = f", in place of {self.former_version}" if self.former_version else ""
        return escape(f"---- from here on, the code is {self.code_version}{former} ----")


def logged_commands(
    source: str | os.PathLike[str] | Catalog,
    *,
    backup: str = "",
    since: datetime | None = None,
    until: datetime | None = None,
    containing: str = "",
) -> Iterator[LoggedCommand | CodeChange]:
    """Yield the commands of `backup`, by default of the newest one. Raises like `Catalog`.

    The changes of the code in that period come between them, whatever `containing` is.
    """
    catalog = source if isinstance(source, Catalog) else Catalog(source)
    found = catalog.newest(backup)
    machine = found.source.state_machine
    search = _SEARCHES.get(machine, _search_bytes)
    summarize = _describe_call if machine.startswith(OBJECTS) else _SUMMARIES.get(machine)
    code_version, is_founding = "", False
    for entry, time in catalog.entries(found, since, until):
        is_wanted = (since or time) <= time <= (until or time)
        is_founding = entry.index == 1 or (is_founding and entry.kind is not EntryKind.COMMAND)
        if entry.kind is EntryKind.SYSTEM and (version := _in_force_after(entry, code_version)) != code_version:
            if is_wanted and (code_version or not is_founding):
                yield CodeChange(entry.index, time, version, code_version)
            code_version = version
        if entry.kind is not EntryKind.COMMAND or not is_wanted:
            continue
        text, summary = search(entry.payload, containing), summarize(entry.payload) if summarize else None
        if text is None and summary is not None and containing in summary:
            text = _raw(entry.payload)
        if text is not None:
            shown = text if summary is None else escape(_shortened(summary))
            yield LoggedCommand(entry.index, time, text, shown, code_version)


def _in_force_after(entry: Entry, before: str) -> str:
    """Return the code version after a system entry. That of a cluster version records the first."""
    if entry.payload.startswith(CODE_SWITCH):
        return CodeSwitch.decode(entry.payload).version
    if not before and decode_cluster_version(entry.payload, f"log entry {entry.index}"):
        return decode_code_version(entry.payload)
    return before


def _search_bytes(payload: bytes, wanted: str) -> str | None:
    """The text to show for a command, or None if it does not contain `wanted`."""
    if wanted in (text := _raw(payload)):
        return text
    start = payload.find(wanted.encode(errors="surrogateescape"))  # the text is truncated and escaped
    return ("..." if start else "") + _raw(payload[start:]) if start >= 0 else None


def _raw(payload: bytes) -> str:
    return repr(payload[:_SHOWN_MAX])[2:-1] + ("..." if len(payload) > _SHOWN_MAX else "")


def _shortened(text: str) -> str:
    return text[:_SHOWN_MAX] + ("..." if len(text) > _SHOWN_MAX else "")


def _describe_call(payload: bytes) -> str | None:
    """Arguments are left out, like the values of keys."""
    from replog.objects.calls import EXACT, tag_of
    from replog.objects.evolution.versions import name_of

    tag = tag_of(payload)
    arguments = "" if payload.startswith(_ARRAY_OF_ONE) else "..."
    return f"{name_of(tag.removesuffix(EXACT))}({arguments})" if tag else None


def _describe_events(payload: bytes) -> str | None:
    """The operation with its streams or its consumer. The data of records is left out."""
    from replog.events import protocol

    try:
        command = protocol.unpack(protocol.COMMANDS, payload)
    except ValueError:
        return None
    match command:
        case protocol.Append(commit=commit) | protocol.AppendFull(commit=commit):
            streams = ", ".join(dict.fromkeys(record[0] for record in command.records))
            parts = [f"append {streams}"] if streams or commit is None else []
            return "; ".join([*parts, f"commit consumer {commit.consumer}"] if commit else parts)
        case protocol.SetRetention() | protocol.LimitExpiredStreams():
            return "set retention"
        case protocol.DeleteStream(stream, version):
            return f"delete stream {stream}" if version is None else f"truncate stream {stream} before {version}"
        case protocol.Erase():
            return "erase deleted records"
        case protocol.Take(source):
            return f"take from consumer {source.consumer}"
    return f"{type(command).__name__.removesuffix('Consumer').lower()} consumer {command.consumer}"


def _search_sql(payload: bytes, wanted: str) -> str | None:
    text = _describe_sql(payload)
    start = text.find(wanted)
    if start < 0 and wanted.encode(errors="surrogateescape") not in payload:  # nor in a parameter
        return None
    is_cut_off = start > 0 and start + len(wanted) > _SHOWN_MAX
    return escape("..." + _shortened(text[start:]) if is_cut_off else _shortened(text))


def _describe_sql(payload: bytes) -> str:
    """The statements on one line. Parameters are left out, like the values of keys."""
    import sqlite3  # not every Python has it

    from replog.sqlite import protocol

    try:
        command = protocol.unpack(protocol.COMMANDS, payload)
    except sqlite3.InterfaceError:
        return _INVALID
    if not isinstance(command, protocol.RunStatements | protocol.Stage):
        return type(command).__name__
    statements = [" ".join(each.sql.split()) for each in command.statements]
    if isinstance(command, protocol.Stage):
        return "stage " + "; ".join(statements)
    return "; ".join(["run the staged statements", *statements] if command.parts else statements)


def _search_store(payload: bytes, wanted: str) -> str | None:
    try:
        command = decode_command(payload)
    except InvalidCommand:
        return _INVALID if wanted in _INVALID else None
    if wanted in (text := _describe(command, lambda key: quote(_shortened(_text_of(key))))):
        return text
    whole = _describe(command, lambda key: quote(_text_of(key)))
    return whole if wanted in whole or wanted in _describe(command, _text_of) else None


def _describe(command: object, show: Callable[[bytes], str]) -> str:
    """Values are left out, and so are the fields of other commands, which may hold secrets."""
    match command:
        case Put(key):
            return f"put {show(key)}"
        case Delete(key, b""):
            return f"delete {show(key)}"
        case Delete(key, end) if end == end_of(key):
            return f"delete --prefix {show(key)}"
        case Delete(key, end):
            return f"delete range {show(key)} to {'the end' if end == TO_THE_END else show(end)}"
        case Transaction():
            branches = command.success, command.failure
            then, otherwise = ("; ".join(_describe(each, show) for each in branch) for branch in branches)
            return f"txn {then}" + (f" else {otherwise}" if otherwise else "")
        case Grant(lease) | Renew(lease) | Revoke(lease):
            return f"{type(command).__name__.lower()} lease {lease:x}"
        case Compact(revision):
            return f"compact {revision}"
    return type(command).__name__


def _text_of(key: bytes) -> str:
    return key.decode(errors="surrogateescape")


_SEARCHES: Final = {KeyValueStore.__name__: _search_store, "SQLService": _search_sql}
_SUMMARIES: Final = {"EventLogService": _describe_events}
