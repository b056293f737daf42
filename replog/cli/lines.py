"""Splits standard input into the records of `replog events append`.

A file was probably saved by an editor, so it is read as text and converted to UTF-8. A pipe carries
what a program has chosen to write, so only its line ends are removed.
"""

from __future__ import annotations

import codecs
import os
import stat
from collections.abc import Iterable, Iterator
from io import BufferedIOBase
from typing import Final

from replog.cli.output import say
from replog.errors import ConfigError
from replog.text.decoding import wide_encoding

_PIECE_BYTES: Final = 256 << 10
_SAMPLE_BYTES: Final = 4096
_LINES_MAX: Final = 4096
_NOT_UNICODE: Final = "warning: the file on standard input is not in UTF-8, so its bytes are stored as they are"


def batches(source: BufferedIOBase) -> Iterator[list[bytes]]:
    """The lines of `source`, in batches of those that have arrived. Raises `ConfigError`."""
    if not _is_file(source):
        yield from _split(_pieces(source), b"\n")
        return
    start, sample = source.tell(), source.read(_SAMPLE_BYTES)
    encoding = _encoding_of(sample)
    if sample.startswith(codecs.BOM_UTF8):  # an empty file has it too
        start += len(codecs.BOM_UTF8)

    def in_utf_8() -> Iterable[bytes]:
        source.seek(start)
        return map(str.encode, codecs.iterdecode(_pieces(source), encoding)) if encoding else _pieces(source)

    try:
        for _ in codecs.iterdecode(in_utf_8(), "utf-8"):  # so that an invalid file appends nothing
            pass
    except UnicodeError:
        if not encoding:
            say(_NOT_UNICODE, stderr=True)
        else:
            found = f"a file that begins as {encoding[:6].upper()}, but is not valid in it"
            allowed = "text; to append other bytes, pipe them or use --whole"
            raise ConfigError("standard input", found, allowed) from None
    ending = b"\n" if any(b"\n" in piece for piece in in_utf_8()) else b"\r"
    for batch in _split(in_utf_8(), ending):
        yield [line.removeprefix(codecs.BOM_UTF8) for line in batch]  # concatenated files have a mark each


def _is_file(source: BufferedIOBase) -> bool:
    try:
        return stat.S_ISREG(os.fstat(source.fileno()).st_mode) and source.seekable()
    except OSError:
        return False


def _encoding_of(sample: bytes) -> str:
    """Without a byte order mark, control characters tell binary data from UTF-16."""
    encoding = wide_encoding(sample)
    is_unmarked = encoding.endswith(("-le", "-be"))
    if is_unmarked and any(each < " " and each not in "\t\r\n" for each in sample.decode(encoding, "ignore")):
        return ""
    return encoding


def _pieces(source: BufferedIOBase) -> Iterator[bytes]:
    while piece := source.read1(_PIECE_BYTES):
        yield piece


def _split(pieces: Iterable[bytes], ending: bytes) -> Iterator[list[bytes]]:
    rest = b""
    for piece in pieces:
        *lines, rest = (rest + piece).split(ending)
        for first in range(0, len(lines), _LINES_MAX):
            yield [line.removesuffix(b"\r") for line in lines[first : first + _LINES_MAX]]
    if rest:
        yield [rest]
