"""Which database in the state directory is the current one.

::

    engine.json    {"format": 1, "generation": 3}
    kv-3/          the current database
    kv-4/          a snapshot that is being restored

A new database becomes current after its first checkpoint. So a crash during a restore leaves the
old state, and a missing file is never mistaken for an empty store.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import msgspec

from replog.errors import FormatUnknown, LocalFailure, StateCorrupt
from replog.filesystem import OsFileSystem, private
from replog.kv.disk.rows import FORMAT

_NAME: Final = "engine.json"


class _Versioned(msgspec.Struct):
    format: int


class _Pointer(_Versioned):
    generation: int


class Generations:
    """The databases of one directory. All methods raise `LocalFailure` if the disk fails."""

    def __init__(self, directory: str) -> None:
        """Raises `StateCorrupt` or `FormatUnknown`."""
        self._directory = Path(directory)
        with self._reporting():
            number = self._read()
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

    def add(self) -> str:
        """Make the directory of a new database."""
        with self._reporting():
            numbers = [each.name[3:] for each in self._directory.glob("kv-*")]
            path = self._path(1 + max((int(each) for each in numbers if each.isdecimal()), default=0))
            os.mkdir(path, 0o700)
        return path

    def switch_to(self, path: str) -> None:
        """Durably make `path` current, and remove the other databases."""
        if path == self.current:
            return
        temporary, sync_directory = self._directory / f"{_NAME}.tmp", OsFileSystem().sync_dir
        with self._reporting():
            with open(temporary, "wb", opener=private) as file:
                file.write(msgspec.json.encode(_Pointer(FORMAT, int(path.rpartition("-")[2]))))
                file.flush()
                os.fsync(file.fileno())
            sync_directory(str(self._directory))
            temporary.replace(self._directory / _NAME)
            sync_directory(str(self._directory))
            self.current = path
            self.remove_others()

    def remove_others(self) -> None:
        """Call this only when the current database is known to be intact."""
        for path in self._directory.glob("kv-*"):
            if str(path) != self.current:
                self.remove(str(path))

    def remove(self, path: str) -> None:
        """What cannot be removed now is tried again at the next start."""
        shutil.rmtree(path, ignore_errors=True)

    @contextmanager
    def _reporting(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise LocalFailure(f"{error.filename or self._directory}: {error.strerror}") from error
