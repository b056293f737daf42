"""Streams files to and from the age format (https://age-encryption.org/v1).

An encrypted backup file is one age file, whose plaintext is an ordinary backup file.
"""

from __future__ import annotations

import io
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from itertools import chain
from queue import SimpleQueue
from threading import Thread
from typing import Any, Final

from replog.backup.interface import Upload
from replog.backup.keys import Identities, Recipients
from replog.errors import BackupCorrupt, BackupKeyMismatch

MAGIC: Final = b"age-encryption.org/"
_END_OF_HEADER: Final = b"\n--- "


class EncryptedUpload:
    """An `Upload` that encrypts into another."""

    def __init__(self, upload: Upload, recipients: Recipients) -> None:
        import pyrage

        self._upload = upload
        self._filter = _Filter(pyrage.encrypt_io, recipients.keys)

    def write(self, data: bytes) -> None:
        if data:
            self._upload.write(self._filter.feed(data))

    def commit(self) -> None:
        self._upload.write(self._filter.feed(b""))
        self._upload.commit()

    def abort(self) -> None:
        self._filter.close()
        self._upload.abort()


def check_unencrypted_allowed(path: str, identities: Identities) -> None:
    """A reader with a key expects encryption, and anyone could have written a plain file."""
    if not identities.allows_unencrypted:
        raise BackupKeyMismatch(
            f"{path}: the file is not encrypted, although a key was given, so it may have been replaced; "
            "if it was written without encryption, pass --allow-unencrypted"
        )


def decrypt(path: str, start: bytes, rest: Iterator[bytes], identities: Identities) -> Iterator[bytes]:
    """The plaintext of a file whose header is in `start`. Each piece is authenticated first."""
    if not identities.keys:
        raise BackupKeyMismatch(f"{path}: the backup is encrypted; pass its private key with --identity FILE")
    import pyrage

    corrupt = f"{path}: the backup is corrupt: it does not decrypt, so it is truncated or was modified"
    if _END_OF_HEADER not in start:  # the library would buffer a header of any size
        raise BackupCorrupt(corrupt)
    with closing(_Filter(pyrage.decrypt_io, identities.keys)) as stream:
        for data in chain([start], rest, [b""]):
            try:
                plaintext = stream.feed(data)
            except (pyrage.DecryptError, OSError) as error:
                if "No matching keys" not in str(error):
                    raise BackupCorrupt(corrupt) from None
                raise BackupKeyMismatch(
                    f"{path}: the backup is encrypted to another key than those given, or its header is corrupt; "
                    "after a key rotation, repeat --identity for each key"
                ) from None
            if plaintext:
                yield plaintext


class _Filter:
    """Makes the library's `copy(source, sink, keys)` incremental.

    The copy runs in a thread, but only while a caller waits in `feed`, so nothing piles up.
    """

    def __init__(self, copy: Callable[[Any, Any, list[Any]], None], keys: Sequence[Any]) -> None:
        self._inputs: SimpleQueue[bytes] = SimpleQueue()
        self._pauses: SimpleQueue[BaseException | None] = SimpleQueue()
        self._input, self._output = io.BytesIO(), list[bytes]()
        self._is_at_end = self._is_done = False
        Thread(target=self._run, args=(copy, list(keys)), name="replog-backup-age", daemon=True).start()

    def feed(self, data: bytes) -> bytes:
        """The output that `data` completes. Empty data ends the input."""
        if self._is_done:
            if data:
                raise OSError("data follows the end of the stream")
            return b""
        self._inputs.put(data)
        if (error := self._pauses.get()) is not None:
            raise error
        output, self._output = self._output, []
        return b"".join(output)

    def close(self) -> None:
        if not sys.is_finalizing():  # the thread could no longer respond
            with suppress(Exception):
                self.feed(b"")

    # -- in the thread ----------------------------------------------------------------------------

    def _run(self, copy: Callable[[Any, Any, list[Any]], None], keys: list[Any]) -> None:
        failure = None
        try:
            self._await_input()
            copy(self, self, keys)
        except BaseException as error:  # noqa: BLE001 - raised in the caller
            failure = error
        self._is_done = True
        self._pauses.put(failure)

    def _await_input(self) -> None:
        data = self._inputs.get()
        self._input, self._is_at_end = io.BytesIO(data), not data

    def read(self, size: int) -> bytes:
        while not (data := self._input.read(size)) and size and not self._is_at_end:
            self._pauses.put(None)
            self._await_input()
        return data

    def write(self, data: bytes) -> int:
        self._output.append(data)
        return len(data)

    def flush(self) -> None:
        pass
