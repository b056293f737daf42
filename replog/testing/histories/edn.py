"""A reader for the part of EDN (Clojure's data notation) that Jepsen's histories use.

It knows maps, vectors, lists, sets, text, keywords and numbers. Keywords become text without their
colon. Tags are dropped: ``#jepsen.history.Op{...}`` is the map. ``nil`` becomes None, and ``#_``
hides the value after it.
"""

from __future__ import annotations

import re
from typing import Any, Final

_TOKEN: Final = re.compile(
    r"""(?P<open>\#?\{|\[|\()|(?P<text>"(?:[^"\\]|\\.)*")|(?P<tag>\#[\w./:-]+)|(?P<atom>[^\s,"\[\](){};]+)"""
)
_BLANK: Final = re.compile(r"[\s,]+|;[^\n]*|\#_")
_CLOSING: Final = {"{": "}", "#{": "}", "[": "]", "(": ")"}
_ESCAPES: Final = {"n": "\n", "t": "\t", "r": "\r"}
_DEPTH_MAX: Final = 50


class EdnMalformed(ValueError):
    """The text is not EDN. The message names the offset."""


def parse_edn(text: str) -> Any:
    """The one value in `text`. Raises `EdnMalformed`."""
    value, offset = _value(text, 0, 0)
    if _skip(text, offset) < len(text):
        raise EdnMalformed(f"offset {offset}: more than one value")
    return value


def parse_edn_forms(text: str) -> list[tuple[int, Any]]:
    """All values in `text`, each with the number of the line it begins in.

    Raises `EdnMalformed`, which names the line.
    """
    forms: list[tuple[int, Any]] = []
    line, counted = 1, 0
    offset = _skip(text, 0)
    while offset < len(text):
        line, counted = line + text.count("\n", counted, offset), offset
        try:
            value, offset = _value(text, offset, 0)
        except EdnMalformed as error:
            raise EdnMalformed(f"in the value that begins in line {line}: {error}") from None
        forms.append((line, value))
        offset = _skip(text, offset)
    return forms


def _skip(text: str, offset: int, depth: int = 0) -> int:
    """The offset of the next token: after blanks, comments and what ``#_`` hides."""
    while match := _BLANK.match(text, offset):
        offset = _value(text, match.end(), depth + 1)[1] if match[0] == "#_" else match.end()
    return offset


def _value(text: str, offset: int, depth: int) -> tuple[Any, int]:
    if depth > _DEPTH_MAX or not (match := _TOKEN.match(text, _skip(text, offset, depth))):
        raise EdnMalformed(f"offset {offset}: a value is expected")
    offset = match.end()
    if match["tag"]:
        return _value(text, offset, depth + 1)
    if match["text"]:
        return re.sub(r"\\(.)", lambda escape: _ESCAPES.get(escape[1], escape[1]), match["text"][1:-1]), offset
    if match["atom"]:
        return _atom(match["atom"]), offset
    return _collection(text, offset, match["open"], depth + 1)


def _collection(text: str, offset: int, opening: str, depth: int) -> tuple[Any, int]:
    items: list[Any] = []
    while _TOKEN.match(text, following := _skip(text, offset, depth)):
        item, offset = _value(text, following, depth)
        items.append(item)
    closing = text[following : following + 1]
    if closing not in _CLOSING.values():
        raise EdnMalformed(f"offset {offset}: {opening} is never closed")
    if closing != _CLOSING[opening]:
        raise EdnMalformed(f"offset {following}: {closing} closes {opening}")
    offset = following + 1
    if opening != "{":
        return items, offset
    if len(items) % 2:
        raise EdnMalformed(f"offset {offset}: a map with {len(items)} forms")
    return {str(key): value for key, value in zip(items[::2], items[1::2], strict=True)}, offset


def _atom(atom: str) -> Any:
    named = {"nil": None, "true": True, "false": False}
    if atom in named:
        return named[atom]
    if atom.startswith(":"):
        return atom[1:]
    for number in (int, float):
        try:
            return number(atom.rstrip("NM"))
        except ValueError:
            continue
    return atom
