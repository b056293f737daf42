"""How the small files of a data directory are read, replaced and removed, and their errors."""

from __future__ import annotations

import errno
import json
import struct
import zlib
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from typing import Any, Final

from replog.errors import DiskFull, FormatUnknown, StorageError, StorageFailed
from replog.filesystem import File, FileSystem, is_disk_full, join, remove_if_present, write_all

_MEDIUM_ERRORS: Final = {errno.EIO, errno.EBADMSG, getattr(errno, "EUCLEAN", errno.EIO)}
"""Media errors: an unreadable sector, or corruption that the filesystem detected (btrfs, ZFS).

macOS has no EUCLEAN.
"""
CHECKSUM_BYTES: Final = 4
_JSON_BYTES_MAX: Final = 1 << 20


def storage_error(error: OSError, doing: str) -> StorageError:
    """Translate an `OSError` to `DiskFull` or `StorageFailed`."""
    return DiskFull(f"{doing}: no space left") if is_disk_full(error) else StorageFailed(f"{doing}: {error}")


@contextmanager
def storage_errors(doing: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise storage_error(error, doing) from error


def is_medium_error(error: OSError) -> bool:
    """Whether the error comes from the storage medium, rather than from permissions or the like."""
    return error.errno in _MEDIUM_ERRORS


class IgnoreMediumErrors(AbstractContextManager[object]):
    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> bool:
        return isinstance(error, OSError) and is_medium_error(error)


def is_unreadable(error: StorageError) -> bool:
    """Whether `error` was translated from a medium error."""
    cause = error.__cause__
    return isinstance(error, StorageFailed) and isinstance(cause, OSError) and is_medium_error(cause)


def read_file(fs: FileSystem, path: str, bytes_max: int) -> bytes:
    with closing(fs.open(path)) as file:
        return file.pread(bytes_max, 0)


def open_or_create(fs: FileSystem, path: str) -> File:
    return fs.open(path, writable=True) if fs.exists(path) else fs.create(path)


def replace_file(fs: FileSystem, directory: str, name: str, content: Callable[[File], bytes]) -> None:
    """Atomically and durably. `content` gets the new file. Raises `StorageError`."""
    path = join(directory, name)
    temporary = f"{path}.tmp"
    with storage_errors(f"{path}: writing"):
        remove_if_present(fs, temporary)
        with closing(fs.create(temporary)) as file:
            write_all(file, content(file), 0)
            file.sync()
        fs.rename(temporary, path)
        fs.sync_dir(directory)


def remove_file(fs: FileSystem, directory: str, name: str) -> None:
    """Durably, if it exists. Raises `OSError`."""
    if fs.exists(path := join(directory, name)):
        fs.remove(path)
        fs.sync_dir(directory)


def with_checksum(fields: bytes) -> bytes:
    return fields + zlib.crc32(fields).to_bytes(CHECKSUM_BYTES, "little")


def is_intact(data: bytes) -> bool:
    """Whether `data` ends with the checksum of the rest."""
    return data == with_checksum(data[:-CHECKSUM_BYTES])


class RecordFile:
    """A few numbers that are overwritten in place: magic, version u16 = 1, `fields`, CRC-32.

    The methods raise `OSError`.
    """

    def __init__(self, name: str, magic: bytes, fields: str) -> None:
        self._name = name
        self._head = magic + b"\1\0"
        self._fields = struct.Struct(f"<{fields}")

    def store(self, fs: FileSystem, directory: str, *values: int, syncs: bool) -> None:
        with closing(open_or_create(fs, join(directory, self._name))) as file:
            write_all(file, with_checksum(self._head + self._fields.pack(*values)), 0)
            if syncs:
                file.sync()

    def load(self, fs: FileSystem, directory: str) -> tuple[int, ...] | None:
        """None if the file is missing, corrupt or of another version."""
        size_bytes = len(self._head) + self._fields.size + CHECKSUM_BYTES
        with suppress(FileNotFoundError), IgnoreMediumErrors():
            data = read_file(fs, join(directory, self._name), size_bytes)
            if len(data) == size_bytes and data.startswith(self._head) and is_intact(data):
                return self._fields.unpack_from(data, len(self._head))
        return None


def store_json(fs: FileSystem, directory: str, name: str, key: str, value: object) -> None:
    """Replace a file by `{"version": 1, key: value, "crc32": ...}`. Raises `StorageError`."""
    content = {"version": 1, key: value, "crc32": _json_checksum(value)}
    replace_file(fs, directory, name, lambda _: json.dumps(content).encode() + b"\n")


def load_json(fs: FileSystem, path: str, key: str, format_name: str) -> Any:
    """The value of `store_json`; None if it is corrupt. Raises `FormatUnknown` or `OSError`."""
    with suppress(ValueError, LookupError, TypeError):
        content = json.loads(read_file(fs, path, _JSON_BYTES_MAX))
        if content["version"] > 1:
            raise FormatUnknown(path, content["version"], 1, format_name)
        if content["crc32"] == _json_checksum(content[key]):
            return content[key]
    return None


def _json_checksum(value: object) -> int:
    return zlib.crc32(json.dumps(value, sort_keys=True).encode())
