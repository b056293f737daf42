"""What a node knows of an encrypted file in a continuous backup, without the private key.

The receipt of `NAME` is the JSON file `NAME.ID.json`, where `ID` is a hash of the file's random
first bytes. It is published before the file. So each file has its own receipt at all times, even if
an upload is interrupted, or two nodes write the same name. A restore never reads receipts.
"""

from __future__ import annotations

import hashlib
from typing import Final

import msgspec

from replog.backup import encryption
from replog.backup.interface import BackupStore, Upload, put
from replog.backup.manifest import EntryMark, Manifest, SharedFiles
from replog.config import MIB
from replog.errors import BackupCorrupt
from replog.types import Membership, SnapshotMeta

SUFFIX_PATTERN: Final = r"\.[0-9a-f]{16}\.json"
_START_BYTES: Final = 128


class Receipt(msgspec.Struct, frozen=True, kw_only=True):
    manifest: Manifest
    """Without addresses, and without hashes of the data, against which a guess could be tested."""
    recipients: str = ""
    """Their fingerprint; empty for a file that is not encrypted."""
    sha256: str = ""
    """Of the encrypted file."""


class ReceiptedUpload:
    """An `Upload` of encrypted bytes that also publishes their receipt."""

    def __init__(self, upload: Upload, store: BackupStore, name: str, manifest: Manifest, recipients: str) -> None:
        self._upload, self._store, self._name = upload, store, name
        self._manifest, self._recipients = _public(manifest), recipients
        self._start, self._hash = b"", hashlib.sha256()

    def write(self, data: bytes) -> None:
        self._start += data[: _START_BYTES - len(self._start)]
        self._hash.update(data)
        self._upload.write(data)

    def commit(self) -> None:
        receipt = Receipt(manifest=self._manifest, recipients=self._recipients, sha256=self._hash.hexdigest())
        put(self._store, _name_of(self._name, self._start), msgspec.json.encode(receipt))
        self._upload.commit()

    def abort(self) -> None:
        self._upload.abort()


def read_receipt(store: BackupStore, name: str, size_bytes: int) -> Receipt | None:
    """The receipt of a file; None if the file is not encrypted. Raises `BackupCorrupt`."""
    start = store.read(name, 0, min(size_bytes, _START_BYTES)) if size_bytes else b""
    if not start.startswith(encryption.MAGIC):
        return None
    size = store.size(receipt := _name_of(name, start))
    try:
        return msgspec.json.decode(store.read(receipt, 0, min(size, MIB)) if size else b"", type=Receipt)
    except (msgspec.DecodeError, UnicodeError):
        defect = "the file was modified, or its receipt is missing or invalid"
        raise BackupCorrupt(f"{store.describe(name)}: the backup is corrupt: {defect}") from None


def _name_of(name: str, start: bytes) -> str:
    return f"{name}.{hashlib.sha256(start).hexdigest()[:16]}.json"


def _public(manifest: Manifest) -> Manifest:
    meta, shared = manifest.snapshot, manifest.shared_files
    return msgspec.structs.replace(
        manifest,
        base_mark=EntryMark(manifest.base_mark.term, nonce=manifest.base_mark.nonce),
        last_mark=EntryMark(manifest.last_mark.term, nonce=manifest.last_mark.nonce),
        snapshot=None if meta is None else SnapshotMeta(index=meta.index, term=meta.term, membership=Membership()),
        snapshot_checksum=0,
        outcomes=(),
        shared=msgspec.UNSET if shared is None else SharedFiles(claim=shared.claim),
    )
