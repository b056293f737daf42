"""`UsedKeys`: the idempotency keys whose commands have run, from cluster version 17 on.

A key is never forgotten before its time, since a retry would then run its command again. There can
be a million, so each is one `bytes` object, which the garbage collector ignores and a snapshot
copies as it is::

    | used u64 | drawn u64 | number u64 | the result, as in a session; absent once it is dropped |
"""

from __future__ import annotations

import struct
from collections import deque
from collections.abc import Iterator
from typing import Final, NamedTuple

from replog.replica.sessions.format import pack_result, unpack_result
from replog.replica.sessions.session import Result, size_of
from replog.types import Time

_HEAD: Final = struct.Struct("<QQQ")


class UsedKey(NamedTuple):
    used: Time
    """The cluster time of the command."""
    drawn: Time
    """As in `Session`."""
    number: int
    """The fingerprint of the call."""
    result: Result | None
    """None if the result is no longer kept."""


def _unpack(record: bytes) -> UsedKey:
    result = unpack_result(record[_HEAD.size :]) if len(record) > _HEAD.size else None
    used, drawn, number = _HEAD.unpack_from(record)
    return UsedKey(used, drawn, number, result)


class UsedKeys:
    """Maps the session of each key to its command, in the order of their use."""

    def __init__(self, records: dict[int, bytes] | None = None) -> None:
        self.records = records or {}
        self._order = deque(self.records)
        """A dict finds its first item ever more slowly as items are removed from its front."""
        self._with_results = deque(key for key, record in self.records.items() if len(record) > _HEAD.size)
        self._result_bytes = sum(size_of((each,)) for each in self.results())

    def __len__(self) -> int:
        return len(self.records)

    def get(self, session: int) -> UsedKey | None:
        record = self.records.get(session)
        return None if record is None else _unpack(record)

    def results(self) -> Iterator[Result]:
        return (unpack_result(self.records[each][_HEAD.size :]) for each in self._with_results)

    @property
    def first_used(self) -> Time | None:
        """When the oldest key was used; None if there is none."""
        return _HEAD.unpack_from(self.records[self._order[0]])[0] if self._order else None

    def add(self, session: int, key: UsedKey, result_bytes_max: int) -> None:
        """Remember a key. The oldest results are dropped until all fit `result_bytes_max`."""
        self._order.append(session)
        self.records[session] = _HEAD.pack(key.used, key.drawn, key.number)
        if key.result is not None:
            self.records[session] += pack_result(key.result)
            self._with_results.append(session)
            self._result_bytes += size_of((key.result,))
        while self._result_bytes > result_bytes_max and len(self._with_results) > 1:
            self._drop_oldest_result()

    def pop_oldest(self) -> UsedKey:
        if self._with_results and self._with_results[0] == self._order[0]:
            self._drop_oldest_result()
        return _unpack(self.records.pop(self._order.popleft()))

    def drop_results(self) -> None:
        while self._with_results:
            self._drop_oldest_result()

    def _drop_oldest_result(self) -> None:
        session = self._with_results.popleft()
        record = self.records[session]
        self._result_bytes -= size_of((unpack_result(record[_HEAD.size :]),))
        self.records[session] = record[: _HEAD.size]
