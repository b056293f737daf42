"""Memory that goes bad."""

from __future__ import annotations

import ctypes


def flip_bit(held: bytes, at: int) -> None:
    """Flip a bit of byte `at` where it lies, for all who hold this very object."""
    data_begins = id(held) + bytes.__basicsize__ - 1  # CPython: the head of the object, then its bytes and a zero
    cell = ctypes.c_ubyte.from_address(data_begins + at % len(held))
    assert cell.value == held[at]
    cell.value ^= 1
