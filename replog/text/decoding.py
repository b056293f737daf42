"""Decodes text files as editors save them."""

from __future__ import annotations

import codecs
import re
from typing import Final

_BYTE_ORDER_MARKS: Final = (
    (codecs.BOM_UTF32_LE, "utf-32"),  # it begins with that of UTF-16, so it comes first
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)


def wide_encoding(data: bytes) -> str:
    """The codec of text that begins with `data`, if it is in UTF-16 or UTF-32; otherwise empty."""
    encoding = next((name for mark, name in _BYTE_ORDER_MARKS if data.startswith(mark)), "")
    even, odd = data[0::2].count(0), data[1::2].count(0)
    if not encoding and abs(even - odd) > 0.4 * len(data):  # mostly ASCII, in UTF-16 without a mark
        return "utf-16-le" if odd > even else "utf-16-be"
    return encoding


def decode(data: bytes) -> str:
    """The text of a file in UTF-8, UTF-16 or UTF-32, with ``\\n`` as its line ending.

    Bytes that are not UTF-8 become lone surrogates, so a comment in another encoding does no harm.
    """
    encoding = wide_encoding(data)
    text = data.decode(encoding, "replace") if encoding else data.decode("utf-8", "surrogateescape")
    text = re.sub(r"\r+\n|\r", "\n", text).removesuffix("\x1a")
    return re.sub("(?m)^\ufeff+", "", text)  # concatenated files have one mark each
