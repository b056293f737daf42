"""Lists the commands in a backup, so that an operator can find the point before a mistake."""

from __future__ import annotations

import os
from collections.abc import Iterator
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
from replog.text.escaping import quote
from replog.types import EntryKind, Index

_SHOWN_BYTES_MAX: Final = 200


class LoggedCommand(NamedTuple):
    index: Index  # type: ignore[assignment]  # shadows tuple.index
    time: datetime
    text: str


def logged_commands(
    source: str | os.PathLike[str] | Catalog,
    *,
    backup: str = "",
    since: datetime | None = None,
    until: datetime | None = None,
    containing: str = "",
) -> Iterator[LoggedCommand]:
    """The commands of the backup named `backup`, by default the newest. Raises like `Catalog`."""
    catalog = source if isinstance(source, Catalog) else Catalog(source)
    found = catalog.newest(backup)
    is_store = found.source.state_machine == KeyValueStore.__name__
    wanted = containing.encode(errors="surrogateescape")
    for entry, time in catalog.entries(found, since, until):
        if entry.kind is EntryKind.COMMAND and (since or time) <= time <= (until or time):
            text = _decoded(entry.payload) if is_store else _raw(entry.payload)
            if containing in text:
                yield LoggedCommand(entry.index, time, text)
            elif not is_store and (start := entry.payload.find(wanted)) >= 0:  # the text is truncated and escaped
                yield LoggedCommand(entry.index, time, ("..." if start else "") + _raw(entry.payload[start:]))


def _raw(payload: bytes) -> str:
    return repr(payload[:_SHOWN_BYTES_MAX])[2:-1] + ("..." if len(payload) > _SHOWN_BYTES_MAX else "")


def _decoded(payload: bytes) -> str:
    try:
        return _describe(decode_command(payload))
    except InvalidCommand:
        return "(invalid)"


def _describe(command: object) -> str:
    """Values are left out, and so are the fields of other commands, which may hold secrets."""
    match command:
        case Put(key):
            return f"put {_key(key)}"
        case Delete(key, b""):
            return f"delete {_key(key)}"
        case Delete(key, end) if end == end_of(key):
            return f"delete --prefix {_key(key)}"
        case Delete(key, end):
            return f"delete range {_key(key)} to {'the end' if end == TO_THE_END else _key(end)}"
        case Transaction():
            then, otherwise = ("; ".join(map(_describe, each)) for each in (command.success, command.failure))
            return f"txn {then}" + (f" else {otherwise}" if otherwise else "")
        case Grant(lease) | Renew(lease) | Revoke(lease):
            return f"{type(command).__name__.lower()} lease {lease:x}"
        case Compact(revision):
            return f"compact {revision}"
    return type(command).__name__


def _key(key: bytes) -> str:
    return quote(key[:_SHOWN_BYTES_MAX].decode(errors="surrogateescape"))
