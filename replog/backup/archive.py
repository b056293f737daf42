"""The format of a backup file.

::

    | magic "RBAK" | version u16 | CRC-32 of those u32 | record ... |
    record    | kind u8 | length u32 | data | CRC-32 of kind, length and data u32 |

    kind  count       data
    1     one         the manifest, as JSON
    2     any number  a block of the snapshot's body, compressed with zlib
    3     any number  whole log frames (`replog.storage.entry_frames`), compressed with zlib
    4     one         SHA-256 of all preceding bytes

Numbers are little-endian, and the records come in the order of their kinds. A file is written and
read in one pass, a block at a time, and is complete only with its last record.
"""

from __future__ import annotations

import hashlib
import struct
import zlib
from collections.abc import Iterator
from enum import IntEnum
from itertools import chain
from typing import Final

import msgspec
from msgspec.structs import replace

from replog.backup import encryption
from replog.backup.interface import ReadableStore, Upload
from replog.backup.keys import NO_IDENTITIES, Identities
from replog.backup.manifest import Manifest, Outline
from replog.cluster_version import check_supported
from replog.config import KIB, MIB
from replog.errors import BackupCorrupt, FormatUnknown, MalformedMessage, SnapshotCorrupt
from replog.storage.entry_frames import DATA_BYTES_MAX, EntryFrameCodec
from replog.storage.files import with_checksum
from replog.types import EntryFrames

try:
    from isal.isal_zlib import compress
except ImportError:
    from zlib import compress  # type: ignore[assignment, unused-ignore]

MAGIC: Final = b"RBAK"
VERSION: Final = 1
SUFFIX: Final = ".rbk"

_START: Final = struct.Struct("<4sH")
_HEAD: Final = struct.Struct("<BI")
_CHECK: Final = struct.Struct("<I")
_BLOCK_BYTES_MAX: Final = DATA_BYTES_MAX + 8 * MIB
_READ_BYTES_FIRST: Final = 96 * KIB
"""Enough for a manifest, also in the first chunk of an encrypted file."""
_READ_BYTES: Final = 4 * MIB


class _RecordKind(IntEnum):
    MANIFEST = 1
    SNAPSHOT = 2
    LOG = 3
    END = 4


class ArchiveWriter:
    """Writes one file: first the snapshot's body, if the manifest has one, and then the log."""

    def __init__(self, upload: Upload, manifest: Manifest | Outline, encoded: bytes = b"") -> None:
        """`encoded` is the whole manifest as JSON. It is required with an `Outline`."""
        assert encoded or isinstance(manifest, Manifest)
        self._encoded = encoded or msgspec.json.encode(manifest)
        self._upload = upload
        self._manifest = manifest
        self._hash = hashlib.sha256()
        self._snapshot_left = manifest.snapshot.size_bytes if manifest.snapshot is not None else 0
        self._snapshot_checksum = 0

    def begin(self) -> None:
        self._write(with_checksum(_START.pack(MAGIC, VERSION)))
        self._record(_RecordKind.MANIFEST, self._encoded)

    def add(self, block: bytes) -> None:
        """Add a block of the snapshot or, once that is complete, of whole frames."""
        kind = _RecordKind.SNAPSHOT if self._snapshot_left else _RecordKind.LOG
        if kind is _RecordKind.SNAPSHOT:
            self._snapshot_left -= len(block)
            self._snapshot_checksum = zlib.crc32(block, self._snapshot_checksum)
        self._record(kind, compress(block, 1))

    def commit(self) -> None:
        """Publish the file. Raises `SnapshotCorrupt` if the snapshot fails its checksum."""
        if self._snapshot_left or self._snapshot_checksum != self._manifest.snapshot_checksum:
            raise SnapshotCorrupt(
                f"the snapshot at index {self._manifest.base_index} on {self._manifest.source.node_id} is corrupt; "
                "use another node, or replace the snapshot with `replog scrub`"
            )
        self._record(_RecordKind.END, self._hash.digest())
        self._upload.commit()

    def _record(self, kind: _RecordKind, data: bytes) -> None:
        self._write(with_checksum(_HEAD.pack(kind, len(data)) + data))

    def _write(self, data: bytes) -> None:
        self._hash.update(data)
        self._upload.write(data)


def stored_bytes(store: ReadableStore, name: str, size_bytes: int) -> Iterator[bytes]:
    """A file in pieces, of which the first is small."""
    offset = 0
    while wanted := min(size_bytes - offset, _READ_BYTES if offset else _READ_BYTES_FIRST):
        if not (data := store.read(name, offset, wanted)):
            return
        offset += len(data)
        yield data


class ArchiveReader:
    """Reads one file, once. Nothing is yielded before the checksum of its block is verified.

    Raises `BackupCorrupt`, `BackupKeyMismatch`, `FormatUnknown` or `BackupStoreFailed`.
    """

    def __init__(
        self, store: ReadableStore, name: str, size_bytes: int, identities: Identities = NO_IDENTITIES
    ) -> None:
        self.path = store.describe(name)
        stored = stored_bytes(store, name, size_bytes)
        start = next(stored, b"")
        is_encrypted = start.startswith(encryption.MAGIC)
        self._pieces = (
            encryption.decrypt(self.path, start, stored, identities) if is_encrypted else chain([start], stored)
        )
        self._buffer = bytearray()
        self._position = 0
        self._hash = hashlib.sha256()
        self._check_version()
        if not is_encrypted:
            encryption.check_unencrypted_allowed(self.path, identities)
        self.manifest = self._read_manifest()
        self._snapshot_left = self.manifest.snapshot.size_bytes if self.manifest.snapshot is not None else 0

    def snapshot(self) -> Iterator[bytes]:
        """The snapshot's body. Its last block is yielded only if the whole body is intact."""
        checksum = 0
        while self._snapshot_left:
            kind, data = self._read_record()
            if kind != _RecordKind.SNAPSHOT:
                raise self._corrupt(f"{self._snapshot_left} bytes of the snapshot are missing")
            block = self._decompress(data)
            checksum = zlib.crc32(block, checksum)
            self._snapshot_left -= len(block)
            if self._snapshot_left < 0 or (not self._snapshot_left and checksum != self.manifest.snapshot_checksum):
                raise self._corrupt("the snapshot does not match its checksum")
            yield block

    def entries(self) -> Iterator[EntryFrames]:
        """The log. It verifies the whole file, including an unread snapshot, before it ends."""
        for _ in self.snapshot():
            pass
        manifest, index = self.manifest, self.manifest.base_index
        try:
            codec = EntryFrameCodec(manifest.source.length_encoding, manifest.source.checksum_type)
        except KeyError as error:
            raise self._corrupt(f"unknown log encoding {error}") from None
        for kind, data in iter(self._read_record, (_RecordKind.END, b"")):
            if kind != _RecordKind.LOG:
                raise self._corrupt(f"unexpected record of kind {kind}")
            try:
                frames = codec.decode(self._decompress(data), index + 1)
            except MalformedMessage as error:
                raise self._corrupt(str(error)) from None
            index = frames.last_index
            yield frames
        if index != manifest.last_index:
            raise self._corrupt(f"the log ends at index {index}, but the manifest says {manifest.last_index}")

    def _check_version(self) -> None:
        self._fill(1)
        if not MAGIC.startswith(self._buffer[: len(MAGIC)]):
            raise BackupCorrupt(f"{self.path}: not a replog backup, or its first bytes are corrupt")
        start = self._take(_START.size)
        if start + self._take(_CHECK.size) != with_checksum(start):
            raise self._corrupt("checksum mismatch in the header")
        if (version := _START.unpack(start)[1]) != VERSION:
            raise FormatUnknown(self.path, version, VERSION, "backup format")

    def _read_manifest(self) -> Manifest:
        kind, data = self._read_record()
        try:
            # The version comes first, since the rest of a newer manifest may have another form.
            outline = msgspec.json.decode(data if kind == _RecordKind.MANIFEST else b"", type=Outline)
            check_supported(outline.source.cluster_version, self.path)
            manifest = msgspec.json.decode(data, type=Manifest)
        except msgspec.DecodeError as error:
            raise self._corrupt(f"invalid manifest: {error}") from None
        if manifest.snapshot is not None and manifest.snapshot.cluster_version > manifest.source.cluster_version:
            # A file that a client before 0.11.0 has copied understates the version.
            version = check_supported(manifest.snapshot.cluster_version, self.path)
            return replace(manifest, source=replace(manifest.source, cluster_version=version))
        return manifest

    def _read_record(self) -> tuple[int, bytes]:
        """The next kind and data. The last record is verified, and returned without data."""
        position, digest = self._position, self._hash.digest()
        head = self._take(_HEAD.size)
        kind, length = _HEAD.unpack(head)
        if length > _BLOCK_BYTES_MAX:
            raise self._corrupt(f"invalid length of the record at byte {position}")
        data = self._take(length)
        if self._take(_CHECK.size) != _CHECK.pack(zlib.crc32(data, zlib.crc32(head))):
            raise self._corrupt(f"checksum mismatch in the record at byte {position}")
        if kind != _RecordKind.END:
            return kind, data
        if data != digest:
            raise self._corrupt("the file does not match its SHA-256")
        if extra := len(self._buffer) + sum(map(len, self._pieces)):
            raise self._corrupt(f"{extra} bytes follow its end")
        return kind, b""

    def _decompress(self, data: bytes) -> bytes:
        stream = zlib.decompressobj()
        try:
            block = stream.decompress(data, _BLOCK_BYTES_MAX)
        except zlib.error:
            block = b""
        if not block or not stream.eof:
            raise self._corrupt(f"the block before byte {self._position} does not decompress")
        return block

    def _fill(self, length: int) -> None:
        while len(self._buffer) < length:
            if not (data := next(self._pieces, b"")):
                offset = self._position + len(self._buffer)
                raise BackupCorrupt(f"{self.path}: the backup is truncated: it ends after {offset} bytes")
            self._buffer += data

    def _take(self, length: int) -> bytes:
        self._fill(length)
        data = bytes(self._buffer[:length])
        del self._buffer[:length]
        self._position += length
        self._hash.update(data)
        return data

    def _corrupt(self, defect: str) -> BackupCorrupt:
        return BackupCorrupt(f"{self.path}: the backup is corrupt: {defect}")
