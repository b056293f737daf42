"""A key-value map as a replicated object.

Compare `bench --app objects` with `bench --app kv` to see the overhead of the object layer.
"""

from __future__ import annotations

import replog


class Pairs(replog.Replicated):
    """The calls of the benchmark's load."""

    def __init__(self) -> None:
        self.values: dict[bytes, bytes] = {}

    @replog.command
    def put(self, key: bytes, value: bytes) -> int:
        self.values[key] = value
        return len(self.values)

    @replog.query
    def get(self, key: bytes) -> bytes | None:
        return self.values.get(key)
