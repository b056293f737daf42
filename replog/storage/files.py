"""How the small files of a data directory are read, replaced and removed, and their errors."""

from __future__ import annotations

import errno
import json
import zlib
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from typing import Final

from replog.errors import DiskFull, StorageError, StorageFailed
from replog.filesystem import File, FileSystem, is_disk_full, join, remove_if_present, write_all

_MEDIUM_ERRORS: Final = {errno.EIO, errno.EBADMSG, getattr(errno, "EUCLEAN", errno.EIO)}
"""Media errors: an unreadable sector, or corruption that the filesystem detected (btrfs, ZFS).

macOS has no EUCLEAN.
"""
CHECKSUM_BYTES: Final = 4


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


def has_checksum(data: bytes, size_bytes: int) -> bool:
    """Whether `data` begins with that many bytes and their checksum."""
    return data.startswith(with_checksum(data[:size_bytes]))


def json_checksum(value: object) -> int:
    return zlib.crc32(json.dumps(value, sort_keys=True).encode())
