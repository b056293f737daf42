"""Records in the log how cluster time maps to UTC, and a seed for random values.

Cluster time stops during outages, so it cannot serve as a timestamp. Before a leader appends an
entry that runs the application's code, it records the offset of its wall clock, unless its last
record still holds. That is one entry per term in a healthy cluster, and no bytes per command.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import Final

from replog.cluster_version import VERSION_10
from replog.errors import MalformedMessage
from replog.replica.capabilities import Capabilities
from replog.storage.codec import SystemEntry
from replog.types import Term, Time

CLOCK_RECORD: Final = bytes((SystemEntry.CLOCK_RECORD,))
_LAYOUT: Final = struct.Struct("<cq16s")
"""The prefix, Unix time minus cluster time in milliseconds, and the seed."""
_DRIFT_MS_MAX: Final = 100


def decode_clock_record(payload: bytes) -> tuple[int, bytes]:
    """The offset and the seed. Raises `MalformedMessage`."""
    if len(payload) != _LAYOUT.size:
        raise MalformedMessage(f"clock record of {len(payload)} bytes")
    _, offset_ms, seed = _LAYOUT.unpack(payload)
    return offset_ms, seed


class ClockRecords:
    def __init__(self, capabilities: Capabilities, unix_ms: Callable[[], int], random_bits: Callable[[], int]) -> None:
        self._capabilities = capabilities
        self._unix_ms = unix_ms
        self._random_bits = random_bits
        self._term: Term = 0
        self._offset_ms = 0

    def due(self, term: Term, time: Time) -> bytes | None:
        """The record that must precede an entry with this term and time, if any."""
        offset_ms = self._unix_ms() - time
        is_current = term == self._term and abs(offset_ms - self._offset_ms) <= _DRIFT_MS_MAX
        if is_current or self._capabilities.required_version() < VERSION_10:
            return None
        return _LAYOUT.pack(CLOCK_RECORD, offset_ms, self._random_bits().to_bytes(16))

    def appended(self, term: Term, record: bytes) -> None:
        self._term, self._offset_ms = term, decode_clock_record(record)[0]
