"""A backup store in a local folder."""

from __future__ import annotations

import os
import secrets
import stat
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final

from replog.backup.interface import LAST_NAME, Upload
from replog.errors import BackupStoreFailed
from replog.system import platform

_PARTIAL_SUFFIX: Final = ".partial"
_ABANDONED_SECONDS: Final = 3600
"""A partial file that was not written to for this long belongs to a process that has died."""
_SYNC_BYTES: Final = 4 << 20
"""The sync interval of an upload. A log on the same disk would stall behind one large sync."""


@contextmanager
def _translated(path: str, doing: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise BackupStoreFailed(f"{path}: cannot {doing}: {error.strerror or error}") from error


class FolderStore:
    """A `BackupStore` in the filesystem. What it creates is readable only by the current user."""

    def __init__(self, path: str) -> None:
        self._path = path

    def describe(self, name: str = "") -> str:
        return os.path.join(self._path, name) if name else self._path

    def locate(self, name: str) -> str:
        return self.describe(name)

    def children(self) -> tuple[dict[str, int], list[str]]:
        return self._scan("", "", LAST_NAME)

    def is_folder(self) -> bool:
        return os.path.isdir(self._path)

    def files(self, folder: str, after: str = "", before: str = LAST_NAME) -> dict[str, int]:
        return self._scan(folder, after, before)[0]

    def _scan(self, folder: str, after: str, before: str) -> tuple[dict[str, int], list[str]]:
        files: dict[str, int] = {}
        folders: list[str] = []
        path = self.describe(folder)
        with _translated(path, "list"), suppress(FileNotFoundError), os.scandir(path) as entries:
            for entry in (each for each in entries if after < each.name < before):
                with suppress(FileNotFoundError):  # deleted meanwhile
                    if entry.is_dir():
                        folders.append(entry.name)
                    elif entry.is_file() and not entry.name.endswith(_PARTIAL_SUFFIX):
                        files[entry.name] = entry.stat().st_size
        return files, folders

    def size(self, name: str) -> int | None:
        path = self.describe(name)
        with _translated(path, "read"), suppress(FileNotFoundError):
            found = os.stat(path)
            if stat.S_ISREG(found.st_mode):
                return found.st_size
            if not stat.S_ISDIR(found.st_mode):
                raise BackupStoreFailed(f"{path}: not a regular file or a folder; pipes and devices are not supported")
        return None

    def keeps_versions(self, name: str) -> bool:  # noqa: ARG002
        return False

    def read(self, name: str, offset: int, length: int) -> bytes:
        path = self.describe(name)
        with _translated(path, "read"), open(path, "rb") as file:
            file.seek(offset)
            return file.read(length)

    def upload(self, name: str, *, replace: bool = True, size_hint: int = 0) -> Upload:  # noqa: ARG002
        with _translated(self.describe(name), "write"):
            return _FileUpload(self.describe(name), replace=replace)

    def delete(self, names: Sequence[str]) -> None:
        for path in map(self.describe, names):
            with _translated(path, "delete"), suppress(FileNotFoundError):
                os.remove(path)
        for folder in {os.path.dirname(self.describe(name)) for name in names}:
            _remove_abandoned(folder)


class _FileUpload:
    def __init__(self, path: str, *, replace: bool) -> None:
        self._path = path
        self._replace = replace
        self._folder = os.path.dirname(os.path.abspath(path))
        _make_folders(self._folder)
        self._partial = os.path.join(self._folder, f".replog-{secrets.token_hex(8)}{_PARTIAL_SUFFIX}")
        self._file = os.fdopen(os.open(self._partial, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb")
        self._unsynced_bytes = 0

    def write(self, data: bytes) -> None:
        with _translated(self._path, "write"):
            self._unsynced_bytes += self._file.write(data)
            if self._unsynced_bytes >= _SYNC_BYTES:
                self._sync()

    def _sync(self) -> None:
        self._file.flush()
        os.fsync(self._file.fileno())
        self._unsynced_bytes = 0

    def commit(self) -> None:
        with _translated(self._path, "write"):
            self._sync()
            self._file.close()
            if not self._replace and os.path.lexists(self._path):
                raise BackupStoreFailed(f"{self._path}: cannot write: the file exists")
            platform.replace(self._partial, self._path)
            platform.sync_directory(self._folder)

    def abort(self) -> None:
        with suppress(OSError):
            self._file.close()
        with suppress(OSError):
            os.remove(self._partial)


def _make_folders(path: str) -> None:
    if not os.path.exists(path):
        _make_folders(os.path.dirname(path))
        with suppress(FileExistsError):
            os.mkdir(path, 0o700)
        platform.sync_directory(os.path.dirname(path))


def _remove_abandoned(folder: str) -> None:
    with suppress(OSError), os.scandir(folder) as entries:
        for entry in entries:
            if entry.name.endswith(_PARTIAL_SUFFIX) and time.time() - entry.stat().st_mtime > _ABANDONED_SECONDS:
                os.remove(entry.path)
