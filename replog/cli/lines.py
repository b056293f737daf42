"""Splits standard input into the records of `replog events append`.

By default only the line ends are removed, since the bytes may be meant as they are. With `--text`,
the input is read as an editor has saved it, and converted to UTF-8.
"""

from __future__ import annotations

import codecs
import os
import shutil
import stat
import tempfile
from collections.abc import Iterable, Iterator
from io import BufferedIOBase
from typing import Final

from replog.cli.output import say
from replog.errors import ConfigError
from replog.text.decoding import wide_encoding

_PIECE_BYTES: Final = 256 << 10
_SAMPLE_BYTES: Final = 4096
_LINES_MAX: Final = 4096
_NOT_UNICODE: Final = "warning: standard input is not in UTF-8, so its bytes are stored as they are"
_LOOKS_EDITED: Final = (
    "warning: the file on standard input seems to have a byte order mark, UTF-16 or CR line ends, which are stored as"
    " they are; --text converts them"
)


def batches(source: BufferedIOBase, *, as_text: bool) -> Iterator[list[bytes]]:
    """The lines of `source`, in batches of those that have arrived. Raises `ConfigError`."""
    if not as_text:
        if _is_file(source) and _looks_edited(source):
            say(_LOOKS_EDITED, stderr=True)
        yield from _split(_pieces(source), b"\n")
    elif _is_file(source):
        yield from _text_batches(source)
    else:
        with tempfile.TemporaryFile() as copy:  # the conversion reads its input several times
            shutil.copyfileobj(source, copy)
            copy.seek(0)
            yield from _text_batches(copy)


def _looks_edited(source: BufferedIOBase) -> bool:
    start, sample = source.tell(), source.read(_SAMPLE_BYTES)
    source.seek(start)
    has_cr_ends = b"\r" in sample.rstrip() and b"\n" not in sample
    return has_cr_ends or sample.startswith(codecs.BOM_UTF8) or bool(_encoding_of(sample))


def _text_batches(source: BufferedIOBase) -> Iterator[list[bytes]]:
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
            allowed = "text; to append other bytes, leave out --text"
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
