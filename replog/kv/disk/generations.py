"""Which database in the state directory is the current one.

::

    state/engine.json    {"format": 1, "generation": 3}
    state/kv-3/          the current database
    state/kv-4/          a snapshot that is being restored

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
        """Raises `StateCorrupt` or `FormatUnknown`. Removes unfinished databases."""
        self._directory = Path(directory)
        with self._reporting():
            number = self._read()
            self.current = self._path(number) if number else None
            self._last = number
            self._remove_others()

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
        self._last += 1
        with self._reporting():
            os.mkdir(self._path(self._last), 0o700)
        return self._path(self._last)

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
            self._remove_others()

    def _remove_others(self) -> None:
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
