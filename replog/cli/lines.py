"""Splits standard input into the records of `replog events append`."""

from __future__ import annotations

from collections.abc import Iterator
from io import BufferedIOBase
from typing import Final

from replog.errors import ConfigError
from replog.text import decoding

_LINES_MAX: Final = 4096


def batches(source: BufferedIOBase) -> Iterator[list[bytes]]:
    """The lines of `source`, in batches of those that have arrived. Raises `ConfigError`."""
    count = 0
    try:
        for lines in decoding.batches(source):
            for first in range(0, len(lines), _LINES_MAX):
                yield [line.removesuffix("\n").encode() for line in lines[first : first + _LINES_MAX]]
            count += len(lines)
    except decoding.NotText as error:
        done = f"Only the first {count} lines were appended" if count else "Nothing was appended"
        allowed = f"text in UTF-8; {error}, or store its bytes as one record with --whole. {done}"
        raise ConfigError("standard input", "another encoding", allowed) from None
