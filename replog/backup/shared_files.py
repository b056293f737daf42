"""The files of a `HasStateFiles` state machine, which a continuous backup stores only once.

::

    files/KEY-SERIAL-INDEX-RANDOM.gz                the contents as gzip, perhaps inside an age file
    files/KEY-SERIAL-INDEX-RANDOM.gz.SIZE-SHA256    its receipt, which is published first

`KEY` identifies the contents and the recipients, and `INDEX` the snapshot for which the copy was
uploaded. No name is used twice, so a late deletion cannot hit a later upload. Readers take the copy
with the highest `SERIAL`, so a new copy of a corrupt file also repairs the earlier snapshots.
"""

from __future__ import annotations

import hashlib
import hmac
import re
import secrets
import zlib
from collections.abc import Iterator
from itertools import chain
from typing import Final, NamedTuple

from replog.backup import encryption
from replog.backup.archive import stored_bytes
from replog.backup.interface import BackupStore, ReadableStore, Upload, join, put
from replog.backup.keys import Identities, Recipients
from replog.backup.layout import FILES, BackupPart
from replog.backup.manifest import SharedFile
from replog.config import MIB
from replog.errors import BackupCorrupt
from replog.types import Index

try:
    from isal.isal_zlib import compressobj
except ImportError:
    from zlib import compressobj  # type: ignore[assignment, unused-ignore]

_GZIP: Final = 16 + zlib.MAX_WBITS
_NAME: Final = re.compile(
    r"(?P<copy>(?P<key>[0-9a-f]{32})-(?P<serial>[0-9]{1,9})-(?P<index>[0-9]{1,20})-[0-9a-f]{16}\.gz)"
    r"(?:\.(?P<size>[0-9]{1,20})-(?P<sha256>[0-9a-f]{64}))?"
)


class Copy(NamedTuple):
    """One upload of a shared file. A later copy of the same file sorts after an earlier one."""

    key: str
    serial: int
    snapshot_index: Index
    name: str
    size_bytes: int
    sha256: str
    """The hash of the stored bytes. It is empty unless the copy has a receipt with its size."""

    @property
    def part(self) -> BackupPart:
        return BackupPart(0, 0, 0, self.name, self.size_bytes)


class Stored(NamedTuple):
    """A copy or a receipt."""

    key: str
    snapshot_index: Index
    name: str


def key_of(sha256: bytes, recipients: Recipients) -> str:
    """Return the key under which the store keeps the file with the hash `sha256`.

    The key depends on the recipients' public keys, which are not in the store. Someone who can only
    read the store therefore cannot test a guess of an encrypted file's contents.
    """
    secret = " ".join(["replog shared file", *sorted(map(str, recipients.keys))])
    return hmac.digest(secret.encode(), sha256, "sha256").hex()[:32]


def _listing(store: BackupStore, folder: str) -> list[tuple[re.Match[str], int]]:
    return [
        (found, size) for name, size in store.files(join(folder, FILES)).items() if (found := _NAME.fullmatch(name))
    ]


def list_stored(store: BackupStore, folder: str) -> list[Stored]:
    return [
        Stored(each["key"], int(each["index"]), join(folder, FILES, each[0])) for each, _ in _listing(store, folder)
    ]


def list_copies(store: BackupStore, folder: str) -> dict[str, Copy]:
    """The latest copy of each file, by its key."""
    listing = _listing(store, folder)
    hashes = {(each["copy"], int(each["size"])): each["sha256"] for each, _ in listing if each["sha256"]}
    copies = (
        Copy(
            each["key"],
            int(each["serial"]),
            int(each["index"]),
            join(folder, FILES, each[0]),
            size,
            hashes.get((each[0], size), ""),
        )
        for each, size in listing
        if not each["sha256"]
    )
    return {copy.key: copy for copy in sorted(copies)}


def new_copy_name(folder: str, key: str, index: Index, former: Copy | None) -> str:
    return join(folder, FILES, f"{key}-{former.serial + 1 if former else 0}-{index}-{secrets.token_hex(8)}.gz")


class _ReceiptedCopy:
    def __init__(self, store: BackupStore, name: str, size_hint: int) -> None:
        self.size_bytes = 0
        self._store, self._name, self._hash = store, name, hashlib.sha256()
        self._upload = store.upload(name, size_hint=size_hint)

    def write(self, data: bytes) -> None:
        self.size_bytes += len(data)
        self._hash.update(data)
        self._upload.write(data)

    def commit(self) -> None:
        put(self._store, f"{self._name}.{self.size_bytes}-{self._hash.hexdigest()}", b"\n")
        self._upload.commit()

    def abort(self) -> None:
        self._upload.abort()


class CopyUpload:
    """An `Upload` that compresses and encrypts the contents of a shared file."""

    def __init__(self, store: BackupStore, name: str, size_hint: int, recipients: Recipients) -> None:
        self._stored = _ReceiptedCopy(store, name, size_hint)
        self._upload: Upload = encryption.EncryptedUpload(self._stored, recipients) if recipients.keys else self._stored
        self._stream = compressobj(1, zlib.DEFLATED, _GZIP)

    @property
    def size_bytes(self) -> int:
        return self._stored.size_bytes

    def write(self, data: bytes) -> None:
        self._upload.write(self._stream.compress(data))

    def commit(self) -> None:
        self._upload.write(self._stream.flush())
        self._upload.commit()

    def abort(self) -> None:
        self._upload.abort()


def missing_file(store: ReadableStore, snapshot: BackupPart, key: str) -> BackupCorrupt:
    path = store.describe(join(snapshot.folder, FILES, f"{key}-*.gz"))
    return BackupCorrupt(f"{store.describe(snapshot.name)}: the backup is incomplete: its file {path} is missing")


def read_copy(store: ReadableStore, copy: Copy, file: SharedFile, identities: Identities) -> Iterator[bytes]:
    """The contents of `file`. The last piece is yielded only if they match the manifest's hash.

    Raises `BackupCorrupt`, `BackupKeyMismatch` or `BackupStoreFailed`.
    """
    path, stored = store.describe(copy.name), stored_bytes(store, copy.name, copy.size_bytes)
    corrupt = BackupCorrupt(f"{path}: the backup is corrupt: this shared file does not match its snapshot's hash")
    start = next(stored, b"")
    if start.startswith(encryption.MAGIC):
        pieces = encryption.decrypt(path, start, stored, identities)
    else:
        encryption.check_unencrypted_allowed(path, identities)
        pieces = chain([start], stored)
    stream, found, left_bytes, held = zlib.decompressobj(_GZIP), hashlib.sha256(), file.size_bytes, b""
    for piece in pieces:
        data = piece
        while data:
            try:
                block = stream.decompress(data, MIB)
            except zlib.error:
                raise corrupt from None
            data, left_bytes = stream.unconsumed_tail, left_bytes - len(block)
            if left_bytes < 0 or stream.unused_data:
                raise corrupt
            found.update(block)
            if block and held:
                yield held
            held = block or held
    if not stream.eof or found.hexdigest() != file.sha256:
        raise corrupt
    if held:
        yield held
