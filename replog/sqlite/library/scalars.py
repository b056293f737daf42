"""The functions on text and numbers, and random values. Each gets its `Caller` first."""

from __future__ import annotations

import hashlib
import math
from collections.abc import Callable
from datetime import datetime, timedelta
from functools import partial
from typing import Any, Final

from replog.sqlite.library.caller import Caller
from replog.sqlite.library.regexp import regexp

_EPOCH: Final = datetime.fromisoformat("1970-01-01")


def _repeat(caller: Caller, text: str, count: int) -> str:
    caller.reserve(len(text) * max(count, 0))
    return text * count


def _pad(caller: Caller, text: str, length: int, filler: str, *, at_start: bool) -> str:
    """Text that is too long loses its end, whichever side is padded."""
    missing = max(length - len(text), 0)
    padding = filler and _repeat(caller, filler, math.ceil(missing / len(filler)))[:missing]
    return (padding + text if at_start else text + padding)[:length]


def _hash(algorithm: str, _caller: Caller, value: str | bytes) -> str:
    data = value.encode() if isinstance(value, str) else value
    return hashlib.new(algorithm, data, usedforsecurity=False).hexdigest()


def _uuid(version: int, data: bytes) -> str:
    """Set the version and the variant of RFC 9562. Django stores a UUID without hyphens."""
    octets = bytearray(data)
    octets[6], octets[8] = octets[6] & 0x0F | version << 4, octets[8] & 0x3F | 0x80
    return octets.hex()


def _uuid7(caller: Caller) -> str:
    unix_ms = (caller.current_time() - _EPOCH) // timedelta(milliseconds=1)
    return _uuid(7, unix_ms.to_bytes(6) + caller.random_bytes(10))


SCALARS: Final[dict[tuple[str, int], Callable[..., Any]]] = {
    ("regexp", 2): regexp,
    ("repeat", 2): _repeat,
    ("lpad", 3): partial(_pad, at_start=True),
    ("rpad", 3): partial(_pad, at_start=False),
    ("reverse", 1): lambda _, text: text[::-1],
    **{(name, 1): partial(_hash, name) for name in ("md5", "sha1", "sha224", "sha256", "sha384", "sha512")},
    ("bitxor", 2): lambda _, left, right: left ^ right,
    ("cot", 1): lambda _, angle: 1 / math.tan(angle),
    ("rand", 0): lambda caller: (int.from_bytes(caller.random_bytes(7)) >> 3) / 2**53,
    ("uuidv4", 0): lambda caller: _uuid(4, caller.random_bytes(16)),
    ("uuidv7", 0): _uuid7,
}
"""The functions by their name and number of arguments. None of them is called with NULL."""
