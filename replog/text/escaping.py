"""Escaping of untrusted text for terminals, logs and shell commands.

Keys, names, paths and error messages come from users and from other servers. Printed as they are,
they could forge a line, reorder it (bidirectional overrides) or control the terminal.
"""

from __future__ import annotations

import shlex
import unicodedata
from typing import Final

from replog.system.interrupts import reraise_if_interrupt

_TEXT_CHARACTERS_MAX: Final = 1024
_UNSAFE_CATEGORIES: Final = frozenset({"Cc", "Cf", "Cs", "Zl", "Zp"})
"""Control and format characters, lone surrogates, and line and paragraph separators."""
_JOINERS: Final = "\u200c\u200d"
"""Format characters that Persian, Indic scripts and emoji need, and that control nothing."""


def is_unsafe(character: str) -> bool:
    """Whether a terminal would interpret or hide `character` instead of showing it."""
    return unicodedata.category(character) in _UNSAFE_CATEGORIES and character not in _JOINERS


def escape(text: str, *, keep: str = "") -> str:
    """`text` with every unsafe character, except those in `keep`, as a backslash escape."""
    if text.isprintable():
        return text
    return "".join([_escape(each) if is_unsafe(each) and each not in keep else each for each in text])


def _escape(character: str) -> str:
    if "\udc80" <= character <= "\udcff":  # a byte that was not UTF-8 (surrogateescape)
        return f"\\x{ord(character) - 0xDC00:02x}"
    return character.encode("unicode_escape").decode()


def quote(word: object) -> str:
    """`word` as one argument of a shell command. `escape` leaves the result unchanged.

    Unsafe characters need ``$'...'``, which bash, zsh and POSIX.1-2024 shells understand.
    """
    text = str(word)
    if escape(text) == text:
        return shlex.quote(text)
    return "$'" + "".join(map(_quote_character, text)) + "'"


def _quote_character(character: str) -> str:
    if not is_unsafe(character):
        return "\\" + character if character in "\\'" else character
    errors = "surrogateescape" if "\udc80" <= character <= "\udcff" else "surrogatepass"
    # Octal, because some shells let a hexadecimal escape swallow the digits that follow it.
    return "".join(f"\\{byte:03o}" for byte in character.encode(errors=errors))


def readable(value: object) -> str:
    """`str(value)`, truncated and encodable as UTF-8, even if its `__str__` raises."""
    try:
        text = str(value)
    except BaseException as error:  # noqa: BLE001 - an application's exception may fail in its own `__str__`
        reraise_if_interrupt(error)
        text = f"(a {type(value).__name__} without a text)"
    if len(text) > _TEXT_CHARACTERS_MAX:
        text = text[: _TEXT_CHARACTERS_MAX - 3] + "..."
    return text.encode(errors="backslashreplace").decode()
