"""The state machine that opens the data directories which were written with ``app = "counter"``."""

from __future__ import annotations

from typing import BinaryIO

from replog.errors import SnapshotCorrupt
from replog.statemachine import BytesSnapshot, StateMachine
from replog.types import Entry


class CommandCounter(StateMachine):
    """Counts its commands. Results, responses and snapshots are the count: u64, little-endian."""

    def __init__(self) -> None:
        self.count = 0

    def apply(self, _entry: Entry) -> bytes:
        self.count += 1
        return self.query(b"")

    def query(self, _request: bytes) -> bytes:
        return self.count.to_bytes(8, "little")

    def snapshot(self) -> BytesSnapshot:
        return BytesSnapshot(self.query(b""))

    def restore(self, source: BinaryIO) -> None:
        body = source.read()
        if len(body) != 8:
            raise SnapshotCorrupt(f"counter snapshot has {len(body)} bytes, expected 8")
        self.count = int.from_bytes(body, "little")
