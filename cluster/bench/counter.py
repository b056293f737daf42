"""The smallest state machine: it counts its commands, whatever they are.

With it, `bench --app counter` measures the log and not the application.
"""

from __future__ import annotations

from collections.abc import Sequence
from struct import Struct
from typing import BinaryIO, Final

from replog.errors import SnapshotCorrupt
from replog.statemachine import CommandError, StateMachine
from replog.types import Entry, Index, Term, Time

_pack_count: Final = Struct("<Q").pack


class CommandCounter(StateMachine):
    """Results, query responses and snapshots are the count: u64, little-endian."""

    def __init__(self) -> None:
        self.count = 0

    def apply(self, entry: Entry) -> bytes:  # noqa: ARG002 - any command counts as one
        self.count += 1
        return self.count.to_bytes(8, "little")

    def apply_batch(
        self,
        first_index: Index,  # noqa: ARG002 - the state machine's interface
        term: Term,  # noqa: ARG002 - as above
        time: Time,  # noqa: ARG002 - as above
        payloads: Sequence[bytes],
    ) -> list[bytes | CommandError]:
        start = self.count + 1
        self.count += len(payloads)
        return [*map(_pack_count, range(start, self.count + 1))]

    def query(self, request: bytes) -> bytes:  # noqa: ARG002 - there is only one query
        return self.count.to_bytes(8, "little")

    def snapshot(self) -> CounterSnapshot:
        return CounterSnapshot(self.count)

    def restore(self, source: BinaryIO) -> None:
        body = source.read()
        if len(body) != 8:
            raise SnapshotCorrupt(f"counter snapshot of {len(body)} bytes; expected 8")
        self.count = int.from_bytes(body, "little")


class CounterSnapshot:
    """The count at one index."""

    def __init__(self, count: int) -> None:
        self._count = count

    def write(self, sink: BinaryIO) -> None:
        sink.write(self._count.to_bytes(8, "little"))
