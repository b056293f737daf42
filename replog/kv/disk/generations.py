"""Which database in the state directory is the current one.

::

    engine.json    {"format": 1, "generation": 3}
    kv-3/          the current database
    kv-4/          a snapshot that is being restored

A new database becomes current after its first checkpoint. So a crash during a restore leaves the
old state, and a missing file is never mistaken for an empty store.
"""

from __future__ import annotations

import errno
import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from threading import Lock
from typing import Final

import msgspec

from replog.errors import DiskFull, FormatUnknown, LocalFailure, StateCorrupt
from replog.filesystem import OsFileSystem, write_all
from replog.kv.disk.rows import FORMAT

_NAME: Final = "engine.json"


class _Versioned(msgspec.Struct):
    format: int


class _Pointer(_Versioned):
    generation: int


class Generations:
    """The databases of one directory. All methods raise `DiskFull` or `LocalFailure`."""

    def __init__(self, directory: str) -> None:
        """Raises `StateCorrupt` or `FormatUnknown`."""
        self._directory = Path(directory)
        self._switching = Lock()
        self._last_number = 0
        """No path is used twice: a read in flight may keep a removed database open and locked."""
        with self._reporting():
            number = self._last_number = self._read()
            self.current = self._path(number) if number else None

    def _read(self) -> int:
        path = self._directory / _NAME
        try:
            text = path.read_bytes()
            version = msgspec.json.decode(text, type=_Versioned).format
            if version != FORMAT:
                raise FormatUnknown(str(path), version, FORMAT, "disk engine format")
            return msgspec.json.decode(text, type=_Pointer).generation
        except FileNotFoundError:
            return 0
        except (msgspec.MsgspecError, UnicodeError) as error:
            raise StateCorrupt(f"{path}: the file is corrupt ({error})") from None

    def _path(self, number: int) -> str:
        return str(self._directory / f"kv-{number}")

    def _all(self) -> list[str]:
        return [str(path) for path in self._directory.glob("kv-*") if path.name[3:].isdecimal()]

    def add(self) -> str:
        """Make the directory of a new database."""
        with self._reporting():
            self._last_number = 1 + max([self._last_number, *map(_number_of, self._all())])
            path = self._path(self._last_number)
            Path(path).mkdir(0o700)
        return path

    def switch_to(self, path: str) -> None:
        """Durably make `path` current unless a newer one is, and remove the older databases."""
        fs, number, temporary = OsFileSystem(), _number_of(path), self._directory / f"{_NAME}.tmp"
        with self._switching, self._reporting():
            if self.current is not None and _number_of(self.current) >= number:
                return
            temporary.unlink(missing_ok=True)
            with closing(fs.create(str(temporary))) as file:
                write_all(file, msgspec.json.encode(_Pointer(FORMAT, number)), 0)
                file.sync()
            fs.sync_dir(str(self._directory))
            temporary.replace(self._directory / _NAME)
            fs.sync_dir(str(self._directory))
            self.current = path
            for other in self._all():
                if _number_of(other) < number:  # a newer one is being restored
                    self.remove(other)

    def remove_all(self) -> None:
        """Durably leave no database, so that the next start restores the node's snapshot."""
        with self._switching, self._reporting():
            (self._directory / _NAME).unlink(missing_ok=True)
            OsFileSystem().sync_dir(str(self._directory))
            self.current = None
            self.remove_others()

    def remove_others(self) -> None:
        """Call this at a start, once the current database is known to be intact."""
        for path in self._all():
            if path != self.current:
                self.remove(path)

    def remove(self, path: str) -> None:
        """What cannot be removed now is tried again at the next start."""
        shutil.rmtree(path, ignore_errors=True)

    @contextmanager
    def _reporting(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            kind = DiskFull if error.errno in (errno.ENOSPC, errno.EDQUOT) else LocalFailure
            raise kind(f"{error.filename or self._directory}: {error.strerror}") from error


def _number_of(path: str) -> int:
    return int(path.rpartition("-")[2])
