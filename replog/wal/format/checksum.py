"""CRC-32 and CRC-64, from the fastest installed library.

No library is fastest on every CPU, so the candidates are checked for correctness and timed at
import, on 100 and 1,000 bytes. On some CPUs isal slows down itself and zlib-ng until zlib-ng has
processed a long input. Each candidate is therefore timed after a long call, and the winner is
called last.

Both checksums can be chained, `crc(b, crc(a)) == crc(a + b)`, and have a constant residue: the CRC
of any data followed by its own CRC.
"""

from __future__ import annotations

import importlib
import timeit
import zlib
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

Crc = Callable[..., int]
"""``crc(data, value=0) -> int``, positional."""

_PROBE: Final = bytes(range(256)) * 4
_GO_ISO: Final = 0xD800000000000000


def _crc64_table() -> tuple[int, ...]:
    table = []
    for byte in range(256):
        value = byte
        for _ in range(8):
            value = (value >> 1) ^ (_GO_ISO if value & 1 else 0)
        table.append(value)
    return tuple(table)


_CRC64_TABLE: Final = _crc64_table()
_ALL_ONES: Final = 2**64 - 1


def crc64_go_iso(data: bytes | bytearray | memoryview, value: int = 0) -> int:
    """CRC-64/GO-ISO without any library. Slow."""
    table = _CRC64_TABLE
    value ^= _ALL_ONES
    for byte in data:
        value = table[(value ^ byte) & 0xFF] ^ (value >> 8)
    return value ^ _ALL_ONES


def _for_any_buffer(crc: Crc) -> Crc:
    """`crc`, adapted if it accepts only `bytes`, as fastcrc 0.3 does."""
    try:
        crc(memoryview(_PROBE))
    except TypeError:
        return lambda data, value=0: crc(bytes(data), value)
    return crc


def _optional(names: Iterable[tuple[str, str]]) -> dict[str, Crc]:
    """Those of the functions ``(module, attribute)`` that are installed."""
    found: dict[str, Crc] = {}
    for module, attribute in names:
        try:
            found[module] = _for_any_buffer(getattr(importlib.import_module(module), attribute))
        except (ImportError, AttributeError):
            continue
    return found


def _fastest(candidates: dict[str, Crc], reference: Crc) -> tuple[str, Crc]:
    """The fastest candidate that computes the same as `reference`, and its name."""
    best: tuple[float, str, Crc] | None = None
    expected = reference(_PROBE)
    for name, crc in candidates.items():
        if crc(_PROBE) != expected or crc(_PROBE[100:], crc(_PROBE[:100])) != expected:
            continue
        crc(_PROBE)
        taken = sum(
            min(timeit.repeat(partial(crc, data, 1), number=32, repeat=5)) for data in (_PROBE[:100], _PROBE[:1000])
        )
        if best is None or taken < best[0]:
            best = (taken, name, crc)
    assert best is not None
    best[2](_PROBE)
    return best[1], best[2]


def _choose_crc32() -> tuple[str, Crc]:
    libraries = _optional([("isal.isal_zlib", "crc32"), ("zlib_ng.zlib_ng", "crc32"), ("fastcrc.crc32", "iso_hdlc")])
    return _fastest({"zlib": zlib.crc32, **libraries}, zlib.crc32)


def _choose_crc64() -> tuple[str, Crc]:
    libraries = _optional([("fastcrc.crc64", "go_iso")])
    return _fastest(libraries, crc64_go_iso) if libraries else (__name__, crc64_go_iso)


CRC32_LIBRARY, crc32 = _choose_crc32()
CRC64_LIBRARY, crc64 = _choose_crc64()
"""The name of the module that each function comes from, and the function."""
