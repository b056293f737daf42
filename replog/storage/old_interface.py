"""Adapts an implementation of `Storage` that was written for an earlier release."""

from __future__ import annotations

from typing import Any, Final, cast

from replog.deprecated.aliases import warn
from replog.storage.interface import Storage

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
