"""Sizes the statements in which an ORM writes many rows, so that each fits a log entry."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

_BATCH_BYTES_MAX: Final = 2 << 20
"""This is a quarter of the default `entry_bytes_max`, because the sizes are estimates."""


def rows_per_batch(sizes: Sequence[int], count_max: int) -> int:
    """Return how many consecutive rows of these sizes fit, wherever their batch begins."""
    start = total = 0
    for end, size in enumerate(sizes):
        total += size
        while total > _BATCH_BYTES_MAX and start < end:
            count_max = min(count_max, end - start)
            total -= sizes[start]
            start += 1
    return count_max


def parameter_bytes(value: object) -> int:
    """Count only text and blobs. The limit on the number of parameters bounds the others."""
    if isinstance(value, str):
        return len(value.encode(errors="replace"))
    return len(value) if isinstance(value, bytes | bytearray | memoryview) else 0
