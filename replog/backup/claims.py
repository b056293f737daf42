"""Claims: which shared files a snapshot needs, readable without the private key.

The claim `snapshots/INDEX-HASH.claim` is JSON. It is published before any file of its snapshot, and
protects them until the retention period has passed its index, even if the snapshot never follows.

A store has no locks, and a deposed leader can pause between deciding on a deletion and making it.
So an upload must never rely on a copy that someone may have decided to delete:

- Pruning deletes the expired snapshots, and then lists the copies, the snapshots and the claims, in
  that order. It deletes a copy only if no claim has its key, and it was uploaded for an index that
  the newest snapshot has reached.
- An upload publishes its claim, and then lists the snapshots. It reuses a copy only if one of the
  newest snapshots needs it, or it was uploaded for a later index than all of them.

If pruning misses a claim, the upload sees every snapshot that pruning saw. It then reuses none of
the copies that pruning deletes, and its own copies have names that pruning did not list.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Sequence
from typing import Final

import msgspec

from replog.backup.interface import BackupStore, join, put
from replog.backup.layout import SNAPSHOTS, BackupPart
from replog.errors import BackupCorrupt
from replog.types import Index

_NAME: Final = re.compile(r"([0-9]{20})-[0-9a-f]{16}\.claim")


class Claim(msgspec.Struct, frozen=True, kw_only=True):
    history_id: str
    """Identifies the cluster in a folder that has no snapshot yet."""
    keys: tuple[str, ...]


def _digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()[:16]


def _name(folder: str, index: Index, digest: str) -> str:
    return join(folder, SNAPSHOTS, f"{index:020d}-{digest}.claim")


def publish_claim(store: BackupStore, folder: str, index: Index, claim: Claim) -> str:
    """Returns the hash by which the snapshot's manifest refers to the claim."""
    data = msgspec.json.encode(claim)
    put(store, _name(folder, index, _digest(data)), data)
    return _digest(data)


def list_claims(store: BackupStore, folder: str) -> dict[str, Index]:
    """The index of each claim, by its name."""
    names = store.files(join(folder, SNAPSHOTS))
    return {join(folder, SNAPSHOTS, name): int(found[1]) for name in names if (found := _NAME.fullmatch(name))}


def read_claim(store: BackupStore, name: str) -> Claim:
    """Raises `BackupCorrupt` if it is missing or was modified."""
    data = store.read(name, 0, size) if (size := store.size(name)) else b""
    try:
        if name.endswith(f"-{_digest(data)}.claim"):
            return msgspec.json.decode(data, type=Claim)
    except (msgspec.DecodeError, UnicodeError):
        pass
    raise BackupCorrupt(f"{store.describe(name)}: the backup is corrupt: this list of files is missing or was modified")


def claim_of(store: BackupStore, snapshot: BackupPart) -> str:
    """The name of a snapshot's claim; empty if it shares no files. Raises `BackupCorrupt`."""
    shared = snapshot.inspect(store).manifest.shared_files
    return _name(snapshot.folder, snapshot.last_index, shared.claim) if shared is not None else ""


def keys_of(store: BackupStore, snapshot: BackupPart) -> Sequence[str]:
    """The keys of the shared files that a snapshot needs. Raises `BackupCorrupt`."""
    return read_claim(store, name).keys if (name := claim_of(store, snapshot)) else ()
