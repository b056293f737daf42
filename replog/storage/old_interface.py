"""Keeps the released form of `Storage` working: the flat `Write`, and fewer members."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any, Final, cast

from msgspec.structs import asdict

from replog.deprecated.aliases import warn
from replog.storage.changes import AppliedMark, Change, CompleteMove, LogWrite, Notes, Reclaimed, Renumber, RepairStep
from replog.storage.interface import Storage, Write

_LATER_MEMBERS: Final[dict[str, object]] = {"repairs": (), "trailing_index": lambda _size_bytes: 0}
"""What `Storage` has gained since the first release, with defaults that keep the old behaviour."""


class _WithDefaults:
    def __init__(self, storage: Storage, missing: list[str]) -> None:
        self._storage = storage
        vars(self).update({name: _LATER_MEMBERS[name] for name in missing})

    def __getattr__(self, name: str) -> Any:
        return getattr(self._storage, name)


def completed(storage: Storage) -> Storage:
    """An application's `storage`, with defaults for the members that it was written without."""
    cls = type(storage)
    missing = [
        name for name in _LATER_MEMBERS if not hasattr(storage, name) or getattr(cls, name, None) is vars(Storage)[name]
    ]
    if not missing:
        return storage
    warn(f"{cls.__name__} without {' and '.join(missing)}", "implement all of replog.storage.interface.Storage")
    return cast("Storage", _WithDefaults(storage, missing))


def as_write(change: Change) -> Write:
    match change:
        case LogWrite():
            fields = asdict(change)
            notes = fields.pop("notes")
            return Write(**fields, **(asdict(notes) if notes is not None else {}))
        case Notes():
            return Write(**asdict(change))
        case AppliedMark():
            return Write(applied=change)
        case Reclaimed():
            return Write(reclaimed=change, history=change.history)
        case RepairStep():
            return Write(repair=change)
        case Renumber() | CompleteMove():
            return Write(is_restored=change == Renumber(), is_move_complete=change == CompleteMove())


def changes_in(write: Write) -> Iterator[Change]:
    """The inverse of `as_write`. An application may combine several changes."""
    fields = {name: getattr(write, name) for name in Write.__struct_fields__}
    if write.reclaimed is not None:
        yield replace(write.reclaimed, history=fields.pop("history"))
    if write.is_restored:
        yield Renumber()
    notes = Notes(**{name: fields[name] for name in Notes.__struct_fields__ if name in fields})
    fields["notes"] = notes if notes != Notes() else None
    if (entries := LogWrite(**{name: fields[name] for name in LogWrite.__struct_fields__})) != LogWrite():
        yield entries
    yield from filter(None, (write.repair, write.applied))
    if write.is_move_complete:
        yield CompleteMove()
