"""Turns the bytes of a text file or a pipe into text.

All text is UTF-8, with or without a byte order mark, and its lines end with LF, CRLF or CR.
"""

from __future__ import annotations

import codecs
import io
import re
from collections.abc import Iterator
from typing import Final

_PIECE_BYTES: Final = 256 << 10
_NOT_TEXT: Final = re.compile("[\0\udc80-\udcff]")
"""A byte that is invalid in UTF-8, or a zero byte, of which UTF-16 has one in each ASCII letter."""


class NotText(ValueError):
    """The input is not UTF-8 text. The message has the place and the remedy, but not its name."""


def decode(data: bytes) -> str:
    """Return the text with ``\\n`` as its line end. Raises `NotText`."""
    return "".join(line for lines in batches(io.BytesIO(data)) for line in lines)


def batches(source: io.BufferedIOBase, *, keeps_line_ends: bool = False) -> Iterator[list[str]]:
    """Yield the lines as they arrive, each with ``\\n`` or with its own line end. Raises `NotText`.

    A source that can seek is checked as a whole first, so that no part of an invalid file is used.
    """
    if source.seekable():
        start = source.tell()
        for _ in _pieces(source, translates=True):
            pass
        source.seek(start)
    unfinished: list[str] = []
    for piece in _pieces(source, translates=not keeps_line_ends):
        lines = io.StringIO(piece, newline="").readlines()
        rest = [] if piece.endswith(("\n", "\r")) else [lines.pop()]
        if lines:
            lines[0], unfinished = "".join([*unfinished, lines[0]]), []
            yield lines
        unfinished += rest
    if unfinished:
        yield ["".join(unfinished)]


def _pieces(source: io.BufferedIOBase, *, translates: bool) -> Iterator[str]:
    """Yield the text in pieces that are not empty, and that do not divide a CRLF."""
    decoder = io.IncrementalNewlineDecoder(codecs.getincrementaldecoder("utf-8")("surrogateescape"), translates)
    line, is_first, is_over = 1, True, False
    while not is_over:
        is_over = not (data := source.read1(_PIECE_BYTES))
        text = decoder.decode(data, is_over)
        if is_first and text:
            text, is_first = text.removeprefix("\ufeff"), False
        if found := _NOT_TEXT.search(text):
            byte = ord(found[0]) & 0xFF
            kind = "UTF-16, UTF-32 or binary data" if byte in (0, 0xFE, 0xFF) else "Latin-1 or another code page"
            line += _count_line_ends(text[: found.start()])
            raise NotText(f"line {line} has the byte 0x{byte:02x}, as in {kind}; convert the text to UTF-8")
        line += _count_line_ends(text)
        if text:
            yield text


def _count_line_ends(text: str) -> int:
    return text.count("\n") + text.count("\r") - text.count("\r\n")
