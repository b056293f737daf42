"""The interface to a backup store.

All calls block, and raise `BackupStoreFailed`. Names are relative to the store's location, with `/`
as the separator. The empty name is the location itself.
"""

from __future__ import annotations

import errno
from collections.abc import Sequence
from typing import Final, Protocol

LAST_NAME: Final = "\U0010ffff"


class Upload(Protocol):
    """A file that is being written. It is invisible until `commit`."""

    def write(self, data: bytes) -> None: ...

    def commit(self) -> None:
        """Publish the file atomically and durably."""

    def abort(self) -> None:
        """Discard the file, unless it was committed. Never raises."""


class ReadableStore(Protocol):
    """The part of a store that is needed to read a known file. Any thread may call it."""

    def describe(self, name: str = "") -> str:
        """The path or URL of `name`, for messages."""

    def read(self, name: str, offset: int, length: int) -> bytes: ...


class BackupStore(ReadableStore, Protocol):
    """A folder, or a prefix in a bucket."""

    def locate(self, name: str) -> str:
        """As `describe`, with the options that are needed to open it."""

    def children(self) -> tuple[dict[str, int], list[str]]:
        """The files (with their sizes) and the folders directly in the store."""

    def is_folder(self) -> bool:
        """Whether the location exists as a folder."""

    def files(self, folder: str, after: str = "", before: str = LAST_NAME) -> dict[str, int]:
        """The sizes of the files in `folder` between two names, by their base name."""

    def size(self, name: str) -> int | None:
        """The size of a file; None if there is no such file."""

    def keeps_versions(self, name: str) -> bool | None:
        """Whether the store would keep this file as an earlier version if it were deleted.

        None if the store shows no sign of that, but cannot rule it out.
        """

    def upload(self, name: str, *, replace: bool = True, size_hint: int = 0) -> Upload:
        """Begin a file. Without `replace`, its commit fails if the name is taken by then.

        `size_hint` estimates the size of a very large file.
        """

    def delete(self, names: Sequence[str]) -> None:
        """Delete files. A missing one is not an error."""


def is_out_of_space(error: Exception) -> bool:
    """Whether a store has failed because its volume is full or its quota is used up."""
    return isinstance(error.__cause__, OSError) and error.__cause__.errno in (errno.ENOSPC, errno.EDQUOT)


def put(store: BackupStore, name: str, data: bytes) -> None:
    """Publish a small file."""
    upload = store.upload(name)
    try:
        upload.write(data)
        upload.commit()
    finally:
        upload.abort()


def join(*names: str) -> str:
    """Join the names that are not empty."""
    return "/".join(filter(None, names))
